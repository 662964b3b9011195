//! Connections of a node: limited in number, and closed when the node ends.
//!
//! ```text
//!   accept ──▶ below the limit? ──▶ tonic (a client that sends nothing for 10 s is cut off)
//!     │               └ no: closed at once, with a warning
//!     └ error, such as no file descriptors: a warning, and another attempt soon
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use quipu_protocol::environment::{Clock, Environment, Listener};
use quipu_protocol::transport::{self, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Time between a failed accept and the next one. The reason rarely disappears at once.
const RETRY_ACCEPT_AFTER: Duration = Duration::from_millis(100);
/// Time for a client to send its first bytes. HTTP/2 clients send them as soon as they are
/// connected.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A listener that is bound to its address, before its accept loop has started.
pub(crate) struct Bound {
    pub(crate) listener: Box<dyn Listener>,
    pub(crate) address: std::net::SocketAddr,
}

/// Limit for the number of open connections.
#[derive(Clone)]
pub(crate) struct ConnectionLimit {
    free: Arc<Semaphore>,
    /// Setting with the limit.
    bound: &'static str,
    max_connections: usize,
}

impl ConnectionLimit {
    /// Allows `max_connections` at a time, which is the value of the setting `bound`.
    pub(crate) fn new(bound: &'static str, max_connections: u64) -> Self {
        let max_connections = usize::try_from(max_connections).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(max_connections)), bound, max_connections }
    }

    /// Number of open connections.
    pub(crate) fn open(&self) -> usize {
        self.max_connections - self.free.available_permits()
    }

    /// Counts one more connection until the result is dropped; `None` at the limit.
    pub(crate) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }
}

/// Connections that have not yet shown what they are for, and make room for new ones at a limit. They are numbered in
/// the order of their arrival.
#[derive(Default)]
pub(crate) struct Newcomers {
    by_address: BTreeMap<IpAddr, BTreeSet<u64>>,
    count: u64,
}

impl Newcomers {
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn count_from(&self, address: IpAddr) -> u64 {
        self.by_address.get(&address).map_or(0, |numbers| numbers.len() as u64)
    }

    pub(crate) fn oldest_from(&self, address: IpAddr) -> Option<u64> {
        self.by_address.get(&address)?.first().copied()
    }

    /// Returns the oldest connection of the address that has the most. So a flood displaces its own connections, and
    /// not the single one of a probe or of a real client.
    pub(crate) fn first_to_close(&self) -> Option<u64> {
        let busiest = self.by_address.values().min_by_key(|numbers| (Reverse(numbers.len()), numbers.first()))?;
        busiest.first().copied()
    }

    pub(crate) fn insert(&mut self, address: IpAddr, number: u64) {
        let is_new = self.by_address.entry(address).or_default().insert(number);
        self.count += u64::from(is_new);
    }

    pub(crate) fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(numbers) = self.by_address.get_mut(&address) else { return };
        let was_present = numbers.remove(&number);
        self.count -= u64::from(was_present);
        if numbers.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

/// Returns the connections that arrive at `listener`, within the limit of `permits`. All of them
/// fail once `severed` is cancelled.
pub(crate) fn connections(
    listener: Box<dyn Listener>,
    environment: &Environment,
    permits: ConnectionLimit,
    severed: CancellationToken,
) -> impl Stream<Item = io::Result<Incoming>> + Send + 'static {
    let clock = Arc::clone(&environment.clock);
    let warnings = Warnings::new(Arc::clone(&clock));
    let incoming = Box::pin(transport::incoming(listener));
    let state = (incoming, warnings);
    futures_util::stream::unfold(state, move |(mut incoming, mut warnings)| {
        let clock = Arc::clone(&clock);
        let permits = permits.clone();
        let severed = severed.clone();
        async move {
            loop {
                let connection = match incoming.next().await? {
                    Ok(connection) => connection,
                    Err(error) => {
                        warnings.warn(|| tracing::warn!(%error, "cannot accept connections"));
                        clock.sleep(RETRY_ACCEPT_AFTER).await;
                        continue;
                    }
                };
                let Some(permit) = permits.admit() else {
                    let ConnectionLimit { bound, max_connections, .. } = permits;
                    warnings.warn(|| {
                        tracing::warn!(
                            bound,
                            max_connections,
                            "the maximum number of connections is open: closing further ones"
                        );
                    });
                    continue;
                };
                let end = async move {
                    // Released when the connection is dropped.
                    let _permit = permit;
                    severed.cancelled().await;
                };
                let deadline = clock.sleep(FIRST_BYTES_TIMEOUT);
                let connection = connection.close_if_silent_until(deadline).close_when(Box::pin(end));
                return Some((Ok(connection), (incoming, warnings)));
            }
        }
    })
}

/// Logs warnings at a limited rate.
pub(crate) struct Warnings {
    clock: Arc<dyn Clock>,
    last: Option<Duration>,
}

impl Warnings {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last: None }
    }

    /// Calls `log`, unless it was called less than [`WARNING_INTERVAL`] ago.
    pub(crate) fn warn(&mut self, log: impl FnOnce()) {
        let now = self.clock.monotonic();
        if self.last.is_none_or(|last| now.saturating_sub(last) >= WARNING_INTERVAL) {
            self.last = Some(now);
            log();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_displaces_its_own_connections_first() {
        let probe = IpAddr::from([10, 0, 0, 1]);
        let flood = IpAddr::from([10, 0, 0, 2]);
        let mut newcomers = Newcomers::default();
        newcomers.insert(probe, 1);
        newcomers.insert(flood, 2);
        newcomers.insert(flood, 3);
        assert_eq!(newcomers.first_to_close(), Some(2));

        newcomers.remove(flood, 2);
        assert_eq!(newcomers.count(), 2);
        assert_eq!(newcomers.first_to_close(), Some(1), "among equal addresses, the oldest connection goes");
    }
}
