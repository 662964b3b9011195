//! The rate that all rewrites and backups of a node share while it replicates appends.

use std::time::Duration;

use quipu_state::log::LogView;

use super::Archives;

/// For each byte that is appended to a log, a rewrite or backup of that log may read this many bytes on top of the
/// rate. So it keeps up with any rate of appends.
const CREDIT_PER_APPENDED_BYTE: u64 = 4;

/// Longest pause. A client would take a longer one for a failure.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The bytes that one rewrite or backup may read without a pause, because its log has grown since it began.
#[derive(Debug)]
pub struct GrowthCredit {
    /// The part of [`earned`](Self::earned) that is spent, or that was earned before the work began.
    used: u64,
}

impl GrowthCredit {
    /// Begins without credit.
    pub fn new(log: &LogView) -> Self {
        Self { used: Self::earned(log) }
    }

    /// Uses the credit for up to `bytes`. Returns the bytes that it has covered.
    fn spend(&mut self, log: &LogView, bytes: u64) -> u64 {
        let covered = Self::earned(log).saturating_sub(self.used).min(bytes);
        self.used += covered;
        covered
    }

    fn earned(log: &LogView) -> u64 {
        log.appended_bytes().saturating_mul(CREDIT_PER_APPENDED_BYTE)
    }
}

impl Archives {
    /// Charges `bytes` that were read from `log`, and returns the time for which the caller has to pause. That is zero
    /// if `credit` covers the bytes, or if the node is not busy.
    pub fn pause_for(&self, log: &LogView, credit: &mut GrowthCredit, bytes: u64) -> Duration {
        let charged = bytes - credit.spend(log, bytes);
        let now = self.context.clock().monotonic();
        if charged == 0 || !self.context.peers().copy_pace().is_busy(now) {
            return Duration::ZERO;
        }
        let mut pace = self.pace.lock();
        // The debt stops growing once it exceeds the longest pause, since no caller would wait for it.
        if pace.wait(now, MAX_PAUSE).is_zero() {
            pace.charge(now, charged, self.options().busy_bytes_per_second);
        }
        pace.wait(now, Duration::ZERO).min(MAX_PAUSE)
    }
}
