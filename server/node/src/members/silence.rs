//! Measures for how long the disks of nodes have not answered the catalog's leader.
//!
//! Only time in which a running disk would have answered counts: this node led the catalog, and had its majority. Such
//! periods add up while the catalog has no other leader. Otherwise a third node that keeps failing would restart the
//! measurement each time, and a lost disk would not be replaced just when the cluster needs it most.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::{Incarnation, NodeId, Term};

/// Interval at which the catalog's leader checks which disks are silent.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time between two checks of one silence. After a longer one, this node itself was paused.
const MAX_GAP: Duration = CHECK_INTERVAL.saturating_mul(2);

/// The nodes whose disk has sent no message since some check.
#[derive(Debug, Default)]
pub(super) struct SilentNodes(BTreeMap<NodeId, Silence>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    /// Monotonic time at which the check began.
    pub(super) began: Duration,
    /// Term in which this node leads the catalog; `None` if it does not, or lacks a majority.
    pub(super) led_term: Option<Term>,
}

#[derive(Debug)]
struct Silence {
    disk: Incarnation,
    /// Monotonic time at which the first unanswered check began.
    since: Duration,
    /// The part of the time from then until the latest check that counts.
    length: Duration,
    latest: Check,
}

impl SilentNodes {
    /// Records that `disk` of `node` did not answer `check`, and returns the length of its silence before that check. The
    /// silence starts anew if the node has another disk now, if the disk has sent a message, or if this node was paused.
    pub(super) fn record(
        &mut self,
        node: NodeId,
        disk: Incarnation,
        check: Check,
        was_active_since: impl FnOnce(Duration) -> bool,
    ) -> Duration {
        let fresh = || Silence { disk, since: check.began, length: Duration::ZERO, latest: check };
        let silence = self.0.entry(node).or_insert_with(fresh);
        let was_paused = check.began > silence.latest.began + MAX_GAP;
        if silence.disk != disk || was_paused || was_active_since(silence.since) {
            *silence = fresh();
        }
        // Checks overlap, so one that began earlier can end later.
        let Some(gap) = check.began.checked_sub(silence.latest.began) else { return silence.length };
        let has_led = check.led_term.is_some() && check.led_term == silence.latest.led_term;
        if has_led {
            silence.length += gap;
        }
        silence.latest = check;
        silence.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(2);
    const DISK: Incarnation = Incarnation::new(10);

    fn check(second: u64, led_term: Option<u64>) -> Check {
        Check { began: Duration::from_secs(second), led_term: led_term.map(Term::new) }
    }

    #[test]
    fn silence_counts_from_the_first_check_after_the_last_message_of_the_disk() {
        let mut silent = SilentNodes::default();
        let mut length_at =
            |second, disk, was_active| silent.record(NODE, disk, check(second, Some(3)), |_| was_active).as_secs();
        assert_eq!([length_at(1, DISK, false), length_at(3, DISK, false)], [0, 2]);
        assert_eq!([length_at(4, DISK, true), length_at(5, DISK, false)], [0, 1]);
        assert_eq!(length_at(6, Incarnation::new(11), false), 0);
    }

    #[test]
    fn only_periods_in_which_a_disk_could_have_answered_add_up() {
        let mut silent = SilentNodes::default();
        let mut length_at = |second, term| silent.record(NODE, DISK, check(second, term), |_| false).as_secs();
        assert_eq!([length_at(1, Some(3)), length_at(2, Some(3))], [0, 1]);
        let around_lost_majority = [length_at(3, None), length_at(4, None), length_at(5, Some(3))];
        assert_eq!(around_lost_majority, [1, 1, 1]);
        assert_eq!(length_at(6, Some(5)), 1, "an election lies between the checks");
        assert_eq!([length_at(5, Some(5)), length_at(7, Some(5))], [1, 2]);
        assert_eq!(length_at(10, Some(5)), 0, "this node was paused");
    }
}
