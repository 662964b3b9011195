//! Drives the journal's sorting, which brings the small entries of each log together.
//!
//! The journal takes one short step for each request. The pause after a step is a multiple of the time that the step
//! took. So the sorting has a bounded share of the disk and of one core, however fast or busy these are. Beside appends,
//! that share starts small and grows with the number of segments that wait, so that it is no larger than it must be.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogConfig, LogId};
use quipu_storage::journal::{ExpiresSoon, MAX_EXPIRY_WAIT, SortProgress};
use tokio::sync::oneshot;

use super::Replicas;

/// Pause while no segment is due.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Pause while the sorting waits for a commit or for reads.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);

/// Ratio of a pause to the step before it while appends arrive and no other segment is due. The sorting then works for
/// 3 % of the time.
const PAUSE_BESIDE_APPENDS: u32 = 32;

/// That ratio while the journal is quiet, and its lower bound. The sorting then works for half of the time.
const SHORT_PAUSE: u32 = 1;

/// Longest pause after a step. A step may seem long only because it has waited for other background work.
const MAX_PAUSE: Duration = Duration::from_secs(1);

impl Replicas {
    /// Sorts the journal's segments while the node runs.
    pub(crate) async fn sort_journal(self: Arc<Self>) {
        let journal = self.context.journal();
        let clock = self.context.clock();
        let expires_soon = self.expiry_of_logs();
        let mut commits = journal.counters().commits;
        loop {
            let began = clock.monotonic();
            let (done, stepped) = oneshot::channel();
            journal.sort(began, Arc::clone(&expires_soon), Box::new(move |progress| _ = done.send(progress)));
            // The journal has ended if it drops the callback.
            let Ok(progress) = stepped.await else { return };
            let commits_before = std::mem::replace(&mut commits, journal.counters().commits);
            let took = clock.monotonic().saturating_sub(began);
            clock.sleep(pause_after(progress, took, commits > commits_before)).await;
        }
    }

    /// Returns the function with which the journal finds the logs whose entries are not worth sorting.
    fn expiry_of_logs(&self) -> ExpiresSoon {
        // The journal may keep the function for longer than the node runs.
        let catalog = Arc::downgrade(&self.catalog);
        let segment_bytes = self.context.config().storage.journal.segment_bytes;
        Arc::new(move |log: LogId| {
            let log = catalog.upgrade().and_then(|catalog| catalog.log(log));
            log.is_some_and(|log| expires_soon(&log.config, segment_bytes))
        })
    }
}

/// Returns the pause after a step that `took` this long.
fn pause_after(progress: SortProgress, took: Duration, has_appends: bool) -> Duration {
    let ratio = match progress {
        SortProgress::Idle => return IDLE_INTERVAL,
        SortProgress::Waiting => return WAIT_INTERVAL,
        SortProgress::Advanced { due_segments } if has_appends => {
            let unfinished_segments = u32::try_from(due_segments + 1).unwrap_or(u32::MAX);
            (PAUSE_BESIDE_APPENDS / unfinished_segments).max(SHORT_PAUSE)
        }
        SortProgress::Advanced { .. } => SHORT_PAUSE,
    };
    took.saturating_mul(ratio).min(MAX_PAUSE)
}

/// Returns whether a log keeps its records in the journal only for minutes, or keeps less than a segment of them.
fn expires_soon(config: &LogConfig, segment_bytes: u64) -> bool {
    let mut times = [config.retention_ms, config.local_retention_ms].into_iter().flatten();
    let mut sizes = [config.retention_bytes, config.local_retention_bytes].into_iter().flatten();
    times.any(|ms| Duration::from_millis(ms) < MAX_EXPIRY_WAIT) || sizes.any(|bytes| bytes <= segment_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_of_the_sorting_beside_appends_grows_with_its_backlog() {
        let took = Duration::from_millis(10);
        let advanced = |due_segments| SortProgress::Advanced { due_segments };
        let pauses = [0, 1, 7, 1_000].map(|due_segments| pause_after(advanced(due_segments), took, true));
        assert_eq!(pauses, [took * 32, took * 16, took * 4, took]);
        assert_eq!(pause_after(advanced(1), took, false), took);
        assert_eq!(pause_after(advanced(1), Duration::from_secs(30), true), MAX_PAUSE);
    }

    #[test]
    fn only_a_short_retention_delays_the_sorting() {
        let expires = |config: LogConfig| expires_soon(&config, 256 << 20);
        assert!(!expires(LogConfig::default()));
        assert!(!expires(LogConfig { retention_ms: Some(3_600_000), ..LogConfig::default() }));
        assert!(!expires(LogConfig { retention_bytes: Some(1 << 30), ..LogConfig::default() }));
        assert!(expires(LogConfig { retention_ms: Some(60_000), ..LogConfig::default() }));
        assert!(expires(LogConfig { local_retention_bytes: Some(64 << 20), ..LogConfig::default() }));
    }
}
