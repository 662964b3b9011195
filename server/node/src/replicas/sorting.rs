//! Drives the journal's sorting, which brings the small entries of each log together.
//!
//! The journal takes one short step for each request. The pause after a step is a multiple of the time that the step
//! took. So the sorting has a bounded share of the disk and of one core, however fast or busy these are.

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

/// Ratio of a pause to the step before it while appends arrive. The sorting then works for a tenth of the time.
const PAUSE_BESIDE_APPENDS: u32 = 9;

/// That ratio while the journal is quiet, or the sorting is behind. It then works for half of the time.
const SHORT_PAUSE: u32 = 1;

/// Number of due segments from which the sorting is behind.
const SEGMENTS_BEHIND: usize = 8;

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
        SortProgress::Advanced { due_segments } if has_appends && due_segments < SEGMENTS_BEHIND => {
            PAUSE_BESIDE_APPENDS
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
    fn sorting_takes_a_tenth_of_the_time_beside_appends_unless_it_is_behind() {
        let took = Duration::from_millis(10);
        let advanced = |due_segments| SortProgress::Advanced { due_segments };
        assert_eq!(pause_after(advanced(1), took, true), took * 9);
        assert_eq!(pause_after(advanced(1), took, false), took);
        assert_eq!(pause_after(advanced(SEGMENTS_BEHIND), took, true), took);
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
