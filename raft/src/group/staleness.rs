//! Age of a replica's state, measured without comparing two clocks.
//!
//! ```text
//!   leader   ──────┬─ echo s, majority m ago, log end e ─▶
//!                  ▲                                      │ once e is applied:
//!   replica  ── answer, stamp s                           ▼ fresh as of s − m
//! ```
//!
//! The leader sent its message after stamp `s` was given, and a majority had followed it `m`
//! before that. No later leader had been elected by `s − m`. Everything that was acknowledged
//! anywhere until then is therefore below `e`. A message that is delayed or repeated has an old
//! stamp, and proves no more than that stamp does.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_formats::peer::Heartbeat;

/// Answers within this interval share a stamp. The state may then seem older than it is, never
/// younger.
const STAMP_INTERVAL: Duration = Duration::from_millis(10);
/// Number of stamps that are kept. An echo of an older one is ignored.
const STAMPS: usize = 256;
/// Largest number of the leader's log ends that wait until they are applied here.
const PENDING: usize = 64;

/// Age of a replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staleness {
    /// Highest log end that a leader has reported, or the replica's own if that is higher.
    pub reach: u64,
    /// Everything that was acknowledged anywhere before this moment has been applied here. A
    /// moment of this node's monotonic clock; `None` if unknown.
    pub as_of: Option<Duration>,
}

/// Derives the age of a replica's state from the messages of its leaders since its start.
#[derive(Debug)]
pub(super) struct StalenessTracker {
    /// Number of the next stamp.
    next: u64,
    /// The latest stamps, oldest first, each with the moment at which it was first given out.
    stamps: VecDeque<(u64, Duration)>,
    /// Log ends that are not applied here yet, each with the moment as of which the state is
    /// complete once the end is applied.
    pending: VecDeque<(u64, Duration)>,
    /// Everything that was acknowledged anywhere before this moment is applied here.
    as_of: Option<Duration>,
    /// Highest log end that a leader has reported.
    furthest: u64,
    last_heartbeat: Option<Duration>,
}

impl StalenessTracker {
    /// Begins without any message. Stamps start at a random number, so that none of an earlier
    /// start is accepted.
    pub(super) fn new(random: u64) -> Self {
        // 0 means no stamp.
        let next = (random >> 1) + 1;
        Self { next, stamps: VecDeque::new(), pending: VecDeque::new(), as_of: None, furthest: 0, last_heartbeat: None }
    }

    /// Returns the stamp for an answer that is sent at `now`.
    pub(super) fn stamp(&mut self, now: Duration) -> u64 {
        if let Some((stamp, given)) = self.stamps.back()
            && now.saturating_sub(*given) < STAMP_INTERVAL
        {
            return *stamp;
        }
        if self.stamps.len() == STAMPS {
            self.stamps.pop_front();
        }
        let stamp = self.next;
        self.next += 1;
        self.stamps.push_back((stamp, now));
        self.last_heartbeat = self.last_heartbeat.max(Some(now));
        stamp
    }

    pub(super) fn furthest(&self) -> u64 {
        self.furthest
    }

    /// Time of the last stamp or claim.
    pub(super) fn last_heartbeat(&self) -> Option<Duration> {
        self.last_heartbeat
    }

    /// Processes a leader's message. `reach` is the end of this replica's applied log.
    pub(super) fn on_heartbeat(&mut self, heartbeat: Heartbeat, reach: u64) {
        let given = self.stamps.iter().rfind(|(stamp, _)| *stamp == heartbeat.echo).map(|(_, given)| *given);
        // Moments before the start of the clock are ignored.
        let as_of = given.and_then(|given| given.checked_sub(Duration::from_millis(heartbeat.majority_ms)));
        self.on_report(heartbeat.end, as_of, reach);
    }

    /// Processes a claim that has arrived at `now`: everything that was acknowledged until `as_of` is below `end`.
    pub(super) fn on_claim(&mut self, now: Duration, end: u64, as_of: Option<Duration>, reach: u64) {
        self.last_heartbeat = self.last_heartbeat.max(Some(now));
        self.on_report(end, as_of, reach);
    }

    /// Records a leader's report that everything acknowledged until `as_of` is below `end`. The report takes effect
    /// once this replica has applied its log up to `end`.
    fn on_report(&mut self, end: u64, as_of: Option<Duration>, reach: u64) {
        self.settle(reach);
        self.furthest = self.furthest.max(end);
        let Some(as_of) = as_of.filter(|as_of| Some(*as_of) > self.as_of) else { return };
        if end <= reach {
            self.as_of = Some(as_of);
            return;
        }
        if self.pending.len() == PENDING {
            // The newest report is replaced, because the older ones will be reached sooner.
            self.pending.pop_back();
        }
        self.pending.push_back((end, as_of));
    }

    /// Returns the age of the state of a replica whose applied log ends at `reach`.
    pub(super) fn staleness(&mut self, reach: u64) -> Staleness {
        self.settle(reach);
        Staleness { reach: self.furthest.max(reach), as_of: self.as_of }
    }

    /// Advances `as_of` by the pending log ends that are applied now, and removes these.
    fn settle(&mut self, reach: u64) {
        let as_of = &mut self.as_of;
        self.pending.retain(|(end, moment)| {
            let reached = *end <= reach;
            if reached {
                *as_of = (*as_of).max(Some(*moment));
            }
            !reached
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn heartbeat(echo: u64, majority_ms: u64, end: u64) -> Heartbeat {
        Heartbeat { echo, majority_ms, end }
    }

    #[test]
    fn staleness_counts_from_the_stamp_minus_the_age_of_the_majority() {
        let mut tracker = StalenessTracker::new(77);
        assert_eq!(tracker.staleness(5), Staleness { reach: 5, as_of: None });
        let stamp = tracker.stamp(MS(1_000));
        tracker.on_heartbeat(heartbeat(stamp, 30, 9), 5);
        assert_eq!(tracker.staleness(8), Staleness { reach: 9, as_of: None }, "the reported end is not applied yet");
        assert_eq!(tracker.staleness(9), Staleness { reach: 9, as_of: Some(MS(970)) });
    }

    #[test]
    fn late_echo_proves_freshness_only_as_of_its_sending() {
        let mut tracker = StalenessTracker::new(0);
        let (first, second) = (tracker.stamp(MS(1_000)), tracker.stamp(MS(2_000)));
        assert_ne!(first, second);
        tracker.on_heartbeat(heartbeat(second, 0, 3), 3);
        tracker.on_heartbeat(heartbeat(first, 0, 2), 3);
        assert_eq!(tracker.staleness(3).as_of, Some(MS(2_000)));
    }

    #[test]
    fn unknown_echoes_and_those_before_a_restart_are_ignored() {
        let mut tracker = StalenessTracker::new(u64::MAX);
        let stamp = tracker.stamp(MS(20));
        for unknown in [0, stamp + 1, stamp - 1] {
            tracker.on_heartbeat(heartbeat(unknown, 0, 1), 1);
        }
        tracker.on_heartbeat(heartbeat(stamp, 21, 1), 1);
        assert_eq!(tracker.staleness(1).as_of, None);
        tracker.on_heartbeat(heartbeat(stamp, 20, 1), 1);
        assert_eq!(tracker.staleness(1).as_of, Some(MS(0)));
    }

    #[test]
    fn lagging_replica_keeps_a_bounded_number_of_stamps() {
        let mut tracker = StalenessTracker::new(5);
        for second in 1..=10_000 {
            let stamp = tracker.stamp(MS(1_000 * second));
            tracker.on_heartbeat(heartbeat(stamp, 0, 10 * second), 0);
        }
        assert!(tracker.pending.len() <= PENDING && tracker.stamps.len() <= STAMPS);
        assert_eq!(tracker.staleness(29), Staleness { reach: 100_000, as_of: Some(MS(2_000)) });
        assert_eq!(tracker.staleness(100_000).as_of, Some(MS(10_000_000)));
    }

    #[test]
    fn echoes_within_a_stamp_interval_share_the_earliest_stamp() {
        let mut tracker = StalenessTracker::new(5);
        let first = tracker.stamp(MS(100));
        assert_eq!(tracker.stamp(MS(109)), first);
        tracker.on_heartbeat(heartbeat(first, 0, 0), 0);
        assert_eq!(tracker.staleness(0).as_of, Some(MS(100)));
    }
}
