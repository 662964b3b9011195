//! The way from one machine to another, on which bytes can be delayed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Maximum number of bytes that a link transfers at once.
const MAX_CHUNK_BYTES: usize = 16 << 10;

/// Two machines, in no particular order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair([String; 2]);

impl Pair {
    pub(super) fn new(one: &str, other: &str) -> Self {
        Self([one.min(other).to_owned(), one.max(other).to_owned()])
    }

    pub(super) fn contains(&self, machine: &str) -> bool {
        self.0.iter().any(|end| end == machine)
    }
}

/// Faults that delay bytes until the test ends them.
#[derive(Default)]
pub(super) struct Holds {
    /// Machines that reach only themselves.
    pub(super) isolated: BTreeSet<String>,
    /// Size of the largest chunk that passes between two machines. Other pairs have no limit.
    pub(super) max_chunk_bytes: BTreeMap<Pair, usize>,
}

/// The speed of all links. Like a wire, each link transfers one chunk at a time, in the order of their arrival.
#[derive(Default)]
pub(super) struct Bandwidth {
    bytes_per_second: Option<u64>,
    /// Time at which each link is free again, by its source and its target.
    free_at: BTreeMap<(String, String), Instant>,
}

impl Bandwidth {
    pub(super) fn limit(&mut self, bytes_per_second: u64) {
        self.bytes_per_second = Some(bytes_per_second);
    }

    /// Reserves a link for `bytes`, and returns the time of their arrival. Returns `None` if the speed has no limit.
    #[expect(clippy::disallowed_methods, reason = "the environment is where time comes from")]
    fn reserve(&mut self, source: &str, target: &str, bytes: usize) -> Option<Instant> {
        let transfer = Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.bytes_per_second?);
        let now = Instant::now();
        let free_at = self.free_at.entry((source.to_owned(), target.to_owned())).or_insert(now);
        *free_at = now.max(*free_at) + transfer;
        Some(*free_at)
    }
}

/// One direction between two machines.
pub(super) struct Link {
    source: String,
    target: String,
    holds: watch::Receiver<Holds>,
    bandwidth: Arc<Mutex<Bandwidth>>,
}

impl Link {
    pub(super) fn new(
        source: &str,
        target: &str,
        holds: watch::Receiver<Holds>,
        bandwidth: Arc<Mutex<Bandwidth>>,
    ) -> Self {
        Self { source: source.to_owned(), target: target.to_owned(), holds, bandwidth }
    }

    /// Copies one direction of a connection to its end.
    ///
    /// The other direction ends by itself, so that the last bytes of a side that has closed still arrive.
    pub(super) async fn copy(mut self, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
        let mut chunk = vec![0; MAX_CHUNK_BYTES];
        while let Ok(bytes @ 1..) = from.read(&mut chunk).await {
            self.wait_while_held(bytes).await;
            let arrival = self.bandwidth.lock().reserve(&self.source, &self.target, bytes);
            if let Some(arrival) = arrival {
                sleep_until(arrival).await;
            }
            if to.write_all(&chunk[..bytes]).await.is_err() {
                break;
            }
        }
        self.wait_while_isolated().await;
        let _ = to.shutdown().await;
    }

    /// Waits until neither end is isolated from the other.
    pub(super) async fn wait_while_isolated(&mut self) {
        // No limit on the size of chunks holds an empty one back.
        self.wait_while_held(0).await;
    }

    /// Waits until a chunk of `bytes` may pass.
    async fn wait_while_held(&mut self, bytes: usize) {
        let ends = Pair::new(&self.source, &self.target);
        let is_local = self.source == self.target;
        let passes = |holds: &Holds| {
            let is_isolated = !is_local && holds.isolated.iter().any(|machine| ends.contains(machine));
            let is_too_large = holds.max_chunk_bytes.get(&ends).is_some_and(|max_bytes| bytes > *max_bytes);
            !is_isolated && !is_too_large
        };
        // The wait fails only if the network was dropped, which also aborts the tasks of its links.
        let _ = self.holds.wait_for(passes).await;
    }
}
