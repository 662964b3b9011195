//! The tasks that keep the chunks of this node complete and intact.
//!
//! ```text
//!   watch:        the state of a log has changed ─┐
//!   count_files:  a chunk has disappeared ────────┼▶ schedule ─▶ run_checks: one log at a time
//!   scrub:        a chunk is damaged ─────────────┘                 └▶ run_copies: one new replica at a time
//! ```

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::LogId;
use quipu_raft::RateLimiter;
use quipu_state::log::ChunkOwners;

use super::check::Role;
use super::schedule::Next;
use super::{ChunkError, ChunkReplication};
use crate::config::MIN_SCRUB_INTERVAL;

/// Interval at which the running replicas are examined for changes of their checkpoints and archives.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Pause before a failed check is repeated. It doubles with each further failure, up to [`MAX_RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Pause between two counts of the files of all logs.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

/// Pause after the files of one log were counted.
const DELAY_PER_LOG: Duration = Duration::from_millis(50);
/// Increase of that pause for each file.
const DELAY_PER_FILE: Duration = Duration::from_micros(100);

impl ChunkReplication {
    /// Passes the state of each running replica to [`Chunks::follow`](super::Chunks::follow) at intervals. A sleeping
    /// replica is passed there when the node examines it.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            self.context.clock().sleep(WATCH_INTERVAL).await;
            let running: Vec<_> =
                self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
            for replica in &running {
                self.chunks.follow(replica);
            }
        }
    }

    /// Runs the checks that are due, one at a time. Passes those of new replicas to [`run_copies`](Self::run_copies).
    pub(super) async fn run_checks(self: Arc<Self>) {
        let chunks = &self.chunks;
        let clock = self.context.clock();
        match chunks.on_disk(|store| store.logs()).await {
            Ok(logs) => {
                for log in logs {
                    chunks.track(log);
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list the directories of chunks"),
        }
        loop {
            let next = chunks.schedule.lock().next(clock.monotonic());
            match next {
                Next::Due(log) => self.check_or_queue_copy(log).await,
                Next::Wait(left) => {
                    let _ = clock.timeout(left, chunks.is_due.notified()).await;
                }
                Next::Idle => chunks.is_due.notified().await,
            }
        }
    }

    async fn check_or_queue_copy(&self, log: LogId) {
        let role = self.role(log);
        if role == Role::New {
            self.chunks.schedule.lock().queue_copy(log);
            self.chunks.has_copy.notify_one();
            return;
        }
        let state = self.chunks.schedule.lock().begin(log);
        if let Some(state) = state {
            self.check_or_retry_later(log, &state, role).await;
        }
    }

    /// Runs the checks of new replicas, one at a time and at the copy rate.
    pub(super) async fn run_copies(self: Arc<Self>) {
        let chunks = &self.chunks;
        loop {
            let next = chunks.schedule.lock().begin_copy();
            let Some((log, state)) = next else {
                chunks.has_copy.notified().await;
                continue;
            };
            self.check_or_retry_later(log, &state, Role::New).await;
            chunks.schedule.lock().end_copy();
            // The turn may have scheduled a further check.
            chunks.is_due.notify_one();
        }
    }

    async fn check_or_retry_later(&self, log: LogId, state: &ChunkOwners, role: Role) {
        match self.check(log, state, role).await {
            Ok(()) => self.chunks.update(log, |tracked| tracked.retry_delay = Duration::ZERO),
            Err(error) => self.retry_later(log, &error),
        }
    }

    /// Schedules another check of `log` after `error`, with exponential backoff.
    fn retry_later(&self, log: LogId, error: &ChunkError) {
        let mut delay = Duration::ZERO;
        self.chunks.update(log, |tracked| {
            delay = (tracked.retry_delay * 2).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
            tracked.retry_delay = delay;
        });
        // The first failures need no warning. Their usual reason is a state that is behind.
        if delay == MAX_RETRY_DELAY {
            tracing::warn!(log = self.catalog.log_name(log), %error, "cannot complete the chunks of a log");
        }
        self.chunks.schedule.lock().add(log, self.context.clock().monotonic() + delay);
    }

    /// Counts the files of each log again and again, to notice chunks that were removed from outside.
    pub(super) async fn count_files(self: Arc<Self>) {
        let chunks = &self.chunks;
        let clock = self.context.clock();
        let expected = |log| chunks.schedule.lock().expected_files(log);
        loop {
            clock.sleep(COUNT_INTERVAL).await;
            let logs = chunks.schedule.lock().logs();
            for log in logs {
                if expected(log) == 0 {
                    continue;
                }
                // A directory that cannot be listed counts as empty, so that a check looks into it.
                let files = chunks.on_disk(move |store| store.list(log)).await.map_or(0, |files| files.len());
                if files < expected(log) {
                    chunks.check_soon(log);
                }
                clock.sleep(DELAY_PER_LOG + DELAY_PER_FILE * u32::try_from(files).unwrap_or(u32::MAX)).await;
            }
        }
    }

    /// Reads all chunks again and again, at the rate and the interval of the journal's scrub.
    pub(crate) async fn scrub(self: Arc<Self>) {
        let rate = self.context.config().storage.scrub_bytes_per_second;
        let clock = self.context.clock();
        if rate == 0 {
            return;
        }
        let mut limiter = RateLimiter::default();
        loop {
            let due = clock.monotonic() + self.context.config().storage.scrub_interval.max(MIN_SCRUB_INTERVAL);
            // The scrub skips a directory that cannot be listed, and tries it again in the next round.
            for log in self.chunks.on_disk(|store| store.logs()).await.unwrap_or_default() {
                let fetcher = self.fetcher(log);
                for hash in self.chunks.on_disk(move |store| store.list(log)).await.unwrap_or_default() {
                    // The read schedules a check if it finds damage.
                    let bytes = match fetcher.read_here(hash).await {
                        Ok(Some(data)) => data.len() as u64,
                        Ok(None) | Err(_) => 0,
                    };
                    limiter.pace(clock, bytes, rate).await;
                }
                // A late request may have left the directory of a deleted log, which only a check removes.
                self.chunks.track(log);
            }
            clock.sleep(due.saturating_sub(clock.monotonic())).await;
        }
    }
}
