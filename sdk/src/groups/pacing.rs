//! Limits the claims and commits that a member has in flight. Each call may have to wake a sleeping log. Thousands of
//! calls at once would time out, and would delay the member's heartbeats on the same connection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{Generation, LogId, LogName, Position};
use tokio::sync::Semaphore;

use super::{PositionError, Positions};

/// Largest number of claims in flight, apart from those of unavailable logs.
const MAX_CLAIMS: usize = 64;

/// If no claim ends for this long, the claims in flight are taken to wait for unavailable logs, and give their permits
/// to other claims. As long as some claims end, the cluster is merely slow, and more claims would make it slower.
const STALL: Duration = Duration::from_secs(1);

/// Largest number of commits in flight. Each may wait for a second to share an entry. A connection
/// carries 1,024 calls.
const MAX_COMMITS: usize = 512;

/// Positions whose calls wait for their turn.
pub(super) struct PacedPositions {
    positions: Arc<dyn Positions>,
    clock: Arc<dyn Clock>,
    claims: Arc<Semaphore>,
    /// Number of claims that have ended.
    ended_claims: Arc<AtomicU64>,
    commits: Arc<Semaphore>,
}

impl PacedPositions {
    pub(super) fn new(positions: Arc<dyn Positions>, clock: Arc<dyn Clock>) -> Self {
        let claims = Arc::new(Semaphore::new(MAX_CLAIMS));
        let commits = Arc::new(Semaphore::new(MAX_COMMITS));
        Self { positions, clock, claims, ended_claims: Arc::default(), commits }
    }
}

impl Positions for PacedPositions {
    fn claim(
        &self,
        log: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
        let positions = Arc::clone(&self.positions);
        let log = log.clone();
        let claims = Arc::clone(&self.claims);
        let clock = Arc::clone(&self.clock);
        let ended = Arc::clone(&self.ended_claims);
        Box::pin(async move {
            let permit = claims.acquire().await;
            let mut claim = pin!(positions.claim(&log, id, generation));
            // The claim keeps its permit as long as other claims end in each `STALL`.
            let mut ended_before = None;
            loop {
                let ended_now = Some(ended.load(Ordering::Relaxed));
                if ended_now == ended_before {
                    break;
                }
                ended_before = ended_now;
                if let Ok(claimed) = clock.timeout(STALL, &mut claim).await {
                    ended.fetch_add(1, Ordering::Relaxed);
                    return claimed;
                }
            }
            drop(permit);
            let claimed = claim.await;
            ended.fetch_add(1, Ordering::Relaxed);
            claimed
        })
    }

    fn commit(
        &self,
        log: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>> {
        let positions = Arc::clone(&self.positions);
        let log = log.clone();
        let commits = Arc::clone(&self.commits);
        Box::pin(async move {
            let _permit = commits.acquire().await;
            positions.commit(&log, generation, position).await
        })
    }
}
