//! Group time: the clock by which a group expires things. A log expires its producers, cursors,
//! holds and old records by it, and a coordinator its empty reader groups.
//!
//! ```text
//!   leader's clock   1  2  3  │ off │  8  9  │ a year ahead │  13  14
//!   group's time     1  2  3           3  4    4  5  6  7      7   8
//! ```
//!
//! Only time that passed while a leader was running counts. Each entry contains the time of its
//! leader's clock, and for how long that clock has run without a jump ([`Stamp`]):
//!
//!   time += min(stamp - last stamp, steady)
//!
//! Therefore a clock that is set a year ahead and back again changes no expiry, neither meanwhile nor afterwards.
//! The price is that time without a leader does not count, because it cannot be distinguished from a clock that is
//! ahead. A group's time begins at the first stamp. From then on, it lags behind the clock by the sum of all time
//! that did not count.
//!
//! # Invariant
//! The time never decreases. One entry advances it by no more than its leader has been running.

use quipu_protocol::Timestamp;

use crate::clocks::Stamp;

/// A stamp that is more than this many milliseconds behind the last one means that the clock was set back. Time is
/// then measured from the new stamp. The clocks of two healthy leaders differ by less. The value is part of the
/// stored format.
const PUT_BACK_MS: i64 = 60_000;

/// The time of one group; the default is that of a group without commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupTime {
    now: Timestamp,
    /// Stamp from which the next entry's advance is measured.
    last_stamp: Timestamp,
}

impl GroupTime {
    /// The time as of the last entry.
    pub fn now(self) -> Timestamp {
        self.now
    }

    /// Stamp of an entry that does not advance the time.
    pub fn standstill(self) -> Stamp {
        Stamp { at: self.last_stamp, steady_ms: 0 }
    }

    /// Applies the stamp of an entry.
    pub fn advance(&mut self, stamp: Stamp) {
        let now = self.at(stamp);
        assert!(now >= self.now, "group time went back from {:?} to {now:?}", self.now);
        if *self != Self::default() {
            quipu_protocol::point!("group-time-advanced", ms = now.get().abs_diff(self.now.get()));
        }
        self.now = now;
        if stamp.at > self.last_stamp || self.is_put_back(stamp) {
            self.last_stamp = stamp.at;
        }
    }

    /// Returns true if the clock was set back since the last entry. The time stands still until
    /// the next one.
    pub fn is_put_back(self, stamp: Stamp) -> bool {
        self.last_stamp.get().saturating_sub(stamp.at.get()) > PUT_BACK_MS
    }

    /// Time after an entry with this stamp.
    pub fn at(self, stamp: Stamp) -> Timestamp {
        if self == Self::default() {
            return self.now.max(stamp.at);
        }
        let passed = stamp.at.get().saturating_sub(self.last_stamp.get()).max(0);
        let counted = passed.min(i64::try_from(stamp.steady_ms).unwrap_or(i64::MAX));
        Timestamp::new(self.now.get().saturating_add(counted))
    }

    /// Converts a group time to the leader's clock.
    pub fn by_clock(self, time: Timestamp) -> Timestamp {
        let ahead = self.last_stamp.get().saturating_sub(self.now.get());
        Timestamp::new(time.get().saturating_add(ahead))
    }

    /// Encodes the time and the last stamp for a snapshot.
    pub fn snapshot(self) -> (i64, i64) {
        (self.now.get(), self.last_stamp.get())
    }

    /// Decodes the result of [`snapshot`](Self::snapshot).
    pub fn from_snapshot(time: i64, last_stamp: i64) -> Self {
        Self { now: Timestamp::new(time), last_stamp: Timestamp::new(last_stamp) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_700_000_000_000;
    const DAY: i64 = 24 * 60 * 60 * 1000;
    const YEAR: i64 = 365 * DAY;

    /// The time, relative to [`NOW`], after each of these stamps: what the clock shows,
    /// relative to [`NOW`], and for how long it has been steady.
    fn after<const N: usize>(stamps: [(i64, i64); N]) -> [i64; N] {
        let mut time = GroupTime::default();
        stamps.map(|(at, steady)| {
            let stamp = Stamp { at: Timestamp::new(NOW + at), steady_ms: steady.unsigned_abs() };
            let expected = time.at(stamp);
            time.advance(stamp);
            assert_eq!(time.now(), expected);
            time.now().get() - NOW
        })
    }

    #[test]
    fn log_time_follows_the_leaders_steady_clock() {
        assert_eq!(after([(0, 0), (5, 5), (5, 5), (3 * DAY, 3 * DAY)]), [0, 5, 5, 3 * DAY]);
        // The next leader has been running for longer than the group was idle.
        assert_eq!(after([(0, 9), (DAY, 2 * DAY)]), [0, DAY]);
    }

    #[test]
    fn clock_that_is_set_ahead_and_back_does_not_advance_log_time() {
        let jump = [(0, 1_000), (YEAR, 0), (YEAR + 7, 7), (10, 0), (15, 5)];
        assert_eq!(after(jump), [0, 0, 7, 7, 12]);
        // The same holds if the group is created meanwhile.
        assert_eq!(after([(YEAR, 0), (0, 0), (5, 5)]), [YEAR, YEAR, YEAR + 5]);
    }

    #[test]
    fn time_without_a_leader_does_not_count() {
        assert_eq!(after([(0, DAY), (YEAR, 3_000), (YEAR + 10, 3_010)]), [0, 3_000, 3_010]);
    }

    #[test]
    fn time_is_not_counted_twice_by_leaders_with_different_clocks() {
        assert_eq!(after([(10_000, DAY), (0, DAY), (5_000, DAY), (10_001, DAY)]), [10_000, 10_000, 10_000, 10_001]);
    }

    #[test]
    fn extreme_timestamps_cause_no_panic() {
        let ends = [i64::MIN, -1, 0, i64::MAX];
        for (now, last_stamp) in ends.into_iter().flat_map(|now| ends.map(|last| (now, last))) {
            for at in ends {
                let mut time = GroupTime { now: Timestamp::new(now), last_stamp: Timestamp::new(last_stamp) };
                time.advance(Stamp { at: Timestamp::new(at), steady_ms: u64::MAX });
                assert!(time.now().get() >= now);
                time.by_clock(Timestamp::new(at));
            }
        }
    }
}
