//! The rate that all rewrites and backups of a node share while it replicates appends.

use std::time::Duration;

use quipu_state::log::LogView;

use super::Archives;

/// Work on a log reads so many times the bytes that the log gains, beyond the rate. So it keeps up with any appends.
const CREDIT_PER_APPENDED_BYTE: u64 = 4;

/// Longest pause. A client would take a longer one for a failure.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The bytes that one rewrite or backup may read without a pause, because its log has grown since it began.
#[derive(Debug)]
pub struct GrowthCredit {
    used: u64,
}

impl GrowthCredit {
    /// Begins without credit.
    pub fn new(log: &LogView) -> Self {
        Self { used: Self::earned(log) }
    }

    fn earned(log: &LogView) -> u64 {
        log.appended_bytes().saturating_mul(CREDIT_PER_APPENDED_BYTE)
    }
}

impl Archives {
    /// Returns the pause after `bytes` of `log` were read.
    pub fn pause_for(&self, log: &LogView, credit: &mut GrowthCredit, bytes: u64) -> Duration {
        let free = GrowthCredit::earned(log).saturating_sub(credit.used).min(bytes);
        credit.used += free;
        let now = self.context.clock().monotonic();
        if free == bytes || !self.context.peers().copy_pace().is_busy(now) {
            return Duration::ZERO;
        }
        let mut pace = self.pace.lock();
        if pace.wait(now, MAX_PAUSE).is_zero() {
            pace.charge(now, bytes - free, self.options().busy_bytes_per_second);
        }
        pace.wait(now, Duration::ZERO).min(MAX_PAUSE)
    }
}
