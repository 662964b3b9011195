//! Tracks the running reads of a copy. A copy cannot apply commits during a read, so it should not become the primary
//! during a long one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_sdk::environment::Clock;
use tokio::sync::watch;

use crate::limits::{GRACE, LONG_READ};

/// The closures that hold the file of a copy at present.
pub(crate) struct Reads {
    clock: Arc<dyn Clock>,
    /// Number of the next read. Numbers ascend, so the first entry of `running` is the oldest read.
    next: AtomicU64,
    /// The reads by their numbers.
    running: watch::Sender<BTreeMap<u64, Running>>,
}

#[derive(Clone, Copy)]
struct Running {
    /// Monotonic time of its start.
    began: Duration,
    time_limit: Duration,
}

/// A read that runs until this is dropped.
pub(crate) struct Read<'a> {
    reads: &'a Reads,
    number: u64,
}

impl Reads {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, next: AtomicU64::new(0), running: watch::Sender::default() }
    }

    /// Registers a read, until the returned guard is dropped.
    pub(crate) fn begin(&self, time_limit: Duration) -> Read<'_> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let read = Running { began: self.clock.monotonic(), time_limit };
        self.running.send_modify(|running| {
            running.insert(number, read);
        });
        Read { reads: self, number }
    }

    /// Returns the time limit of a closure that has exceeded it by more than [`GRACE`], if there is one.
    pub(crate) fn exceeded_limit(&self) -> Option<Duration> {
        let now = self.clock.monotonic();
        let is_overdue = |read: &&Running| now.saturating_sub(read.began) > read.time_limit.saturating_add(GRACE);
        self.running.borrow().values().find(is_overdue).map(|read| read.time_limit)
    }

    /// Completes once a read has run for [`LONG_READ`].
    pub(crate) async fn long(&self) {
        let mut running = self.running.subscribe();
        loop {
            // Neither fallback is reached: the map is not empty, and the sender is a field of `self`.
            let oldest_began = match running.wait_for(|reads| !reads.is_empty()).await {
                Ok(reads) => reads.values().next().map_or(Duration::ZERO, |oldest| oldest.began),
                Err(_) => Duration::ZERO,
            };
            let remaining = (oldest_began + LONG_READ).saturating_sub(self.clock.monotonic());
            if remaining.is_zero() {
                return;
            }
            self.clock.sleep(remaining).await;
        }
    }

    /// Completes once the reads that run now have ended.
    pub(crate) async fn ended(&self) {
        let first_later = self.next.load(Ordering::Relaxed);
        let mut running = self.running.subscribe();
        // The sender is a field of `self`, so that this cannot fail.
        let _ = running.wait_for(|reads| reads.range(..first_later).next().is_none()).await;
    }
}

impl Drop for Read<'_> {
    fn drop(&mut self) {
        self.reads.running.send_modify(|running| {
            running.remove(&self.number);
        });
    }
}
