//! Detects a stalled disk: writes neither complete nor fail.
//!
//! ```text
//!   a write is waited for ── 2 s without a commit ──▶ stalled ── a commit ──▶ as before
//! ```
//!
//! Writes that prepare a segment count as progress while commits wait for that segment: a
//! slow disk takes seconds for it.

use std::time::Duration;

/// A disk that completes nothing for this long, while a commit is waited for, is
/// stalled.
pub const STALLED_AFTER: Duration = Duration::from_secs(2);

/// Time between two checks. If a check comes later, after a pause of the process or the machine, only this much
/// time counts towards a stall.
pub const CHECK_PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// Progress of the disk between checks.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::journal) struct Progress {
    /// Number of completed operations at the last check.
    completed: u64,
    /// Time of the last check.
    checked: Duration,
    /// Time for which a write has been awaited and nothing was completed.
    silent: Duration,
}

impl Progress {
    /// Records at `now` whether a write is awaited, and the number of completed
    /// operations. Returns how long the disk has been stalled.
    pub(in crate::journal) fn check(&mut self, now: Duration, is_awaited: bool, completed: u64) -> Option<Duration> {
        let passed = now.saturating_sub(self.checked).min(CHECK_PROGRESS_EVERY);
        let is_silent = is_awaited && completed == self.completed;
        self.silent = if is_silent { self.silent + passed } else { Duration::ZERO };
        self.completed = completed;
        self.checked = now;
        self.stalled()
    }

    /// Duration of the stall, as of the last check.
    pub(in crate::journal) fn stalled(&self) -> Option<Duration> {
        (self.silent >= STALLED_AFTER).then_some(self.silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_stalled_if_no_awaited_write_completes() {
        let at = Duration::from_millis;
        let mut progress = Progress::default();
        assert_eq!(progress.check(at(10_000), false, 5), None);
        assert_eq!(progress.check(at(10_500), true, 5), None);
        assert_eq!(progress.check(at(11_000), true, 6), None);
        for now in [11_500, 12_000, 12_500] {
            assert_eq!(progress.check(at(now), true, 6), None);
        }
        assert_eq!(progress.check(at(13_000), true, 6), Some(at(2000)));
        assert_eq!(progress.stalled(), Some(at(2000)));
        assert_eq!(progress.check(at(13_500), false, 7), None);
        assert_eq!(progress.stalled(), None);
    }

    #[test]
    fn suspended_machine_has_no_stalled_disk() {
        let at = Duration::from_secs;
        let mut progress = Progress::default();
        assert_eq!(progress.check(at(3600), true, 0), None, "nothing was checked before");
        assert_eq!(progress.check(at(3601), false, 5), None);
        assert_eq!(progress.check(at(7200), true, 5), None, "the first write after it is on its way");
        assert_eq!(progress.check(at(10_800), true, 5), None, "it was on its way before");
    }
}
