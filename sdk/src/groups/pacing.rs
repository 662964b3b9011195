//! Limits the claims and commits that a member has in flight. Each may have to wake its log. Thousands
//! at once would reach their timeouts, and delay the member's own heartbeats on the same connection.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{Generation, LogId, LogName, Position};
use tokio::sync::Semaphore;

use super::{PositionError, Positions};

/// Largest number of claims that have been in flight for less than [`SLOW_CLAIM`].
const MAX_CLAIMS: usize = 64;

/// A claim that lasts this long stops counting, so that unavailable logs do not block the others.
const SLOW_CLAIM: Duration = Duration::from_secs(1);

/// Largest number of commits in flight. Each may wait for a second to share an entry. A connection
/// carries 1,024 calls.
const MAX_COMMITS: usize = 512;

/// Positions whose calls wait for their turn.
pub(super) struct PacedPositions {
    positions: Arc<dyn Positions>,
    clock: Arc<dyn Clock>,
    claims: Arc<Semaphore>,
    commits: Arc<Semaphore>,
}

impl PacedPositions {
    pub(super) fn new(positions: Arc<dyn Positions>, clock: Arc<dyn Clock>) -> Self {
        let (claims, commits) = (Arc::new(Semaphore::new(MAX_CLAIMS)), Arc::new(Semaphore::new(MAX_COMMITS)));
        Self { positions, clock, claims, commits }
    }
}

impl Positions for PacedPositions {
    fn claim(
        &self,
        log: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
        let (positions, log) = (Arc::clone(&self.positions), log.clone());
        let (claims, clock) = (Arc::clone(&self.claims), Arc::clone(&self.clock));
        Box::pin(async move {
            let permit = claims.acquire().await;
            let mut claim = pin!(positions.claim(&log, id, generation));
            if let Ok(claimed) = clock.timeout(SLOW_CLAIM, &mut claim).await {
                return claimed;
            }
            drop(permit);
            claim.await
        })
    }

    fn commit(
        &self,
        log: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>> {
        let (positions, log, commits) = (Arc::clone(&self.positions), log.clone(), Arc::clone(&self.commits));
        Box::pin(async move {
            let _permit = commits.acquire().await;
            positions.commit(&log, generation, position).await
        })
    }
}
