//! Sends fewer, larger appends to a follower that the majority does not need.
//!
//! ```text
//!   faster follower   1   2   3   4   5   6   7      commits
//!   spare follower    1   2 ··········· 3-5 ······
//! ```
//!
//! A small append costs a follower as much as one with several entries. If the faster follower stalls, commits wait for
//! the end of the pause, once: the spare one is needed then, and gets each entry at once.

use std::time::Duration;

/// Pause after an append to a spare follower.
const PAUSE: Duration = Duration::from_millis(2);
/// A larger append is worth its cost. Its follower may be catching up.
const SMALL_BYTES: usize = 256 << 10;

/// Pace of one stream of appends.
#[derive(Default)]
pub(super) struct SparePace {
    /// Index of the last entry that the follower has acknowledged.
    matched: Option<u64>,
    paused_until: Option<Duration>,
}

impl SparePace {
    pub(super) const fn on_acknowledged(&mut self, index: Option<u64>) {
        self.matched = index;
    }

    /// Records an append with so many `bytes` of commands, and the leader's `commit` index.
    pub(super) fn on_append(&mut self, bytes: usize, commit: Option<u64>, now: Duration) {
        let is_spare = self.matched.is_some() && self.matched < commit;
        self.paused_until = (is_spare && (1..SMALL_BYTES).contains(&bytes)).then_some(now + PAUSE);
    }

    /// End of the present pause.
    pub(super) const fn paused_until(&self) -> Option<Duration> {
        self.paused_until
    }

    pub(super) const fn resume(&mut self) {
        self.paused_until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_appends_to_a_follower_behind_the_commit_are_followed_by_a_pause() {
        let mut pace = SparePace::default();
        pace.on_acknowledged(Some(5));
        let pauses = [(100, 6), (100, 5), (SMALL_BYTES, 6), (0, 6)].map(|(bytes, commit)| {
            pace.on_append(bytes, Some(commit), Duration::ZERO);
            pace.paused_until()
        });
        assert_eq!(pauses, [Some(PAUSE), None, None, None]);
    }
}
