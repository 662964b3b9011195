//! Decides which replicas of a node may campaign. Pure.
//!
//! An election costs more than many heartbeats. If every log whose heartbeats are late began one, the
//! heartbeats would be later still, and no election would end. So:
//!
//! - The leaders of a node that is slow, but alive, get more time.
//! - [`MAX_ELECTIONS`] logs campaign at a time, those with clients first. They take turns, so
//!   that logs without a majority do not keep the others waiting.
//! - Each election that has ended since the last beat allows one more. So the number grows for as long as the nodes keep up.
//!
//! A node that keeps failing lets the other followers campaign first.

use std::collections::BTreeMap;

use quipu_protocol::{LogId, NodeId, point};
use quipu_raft::group::{GroupOptions, Standing};

use crate::leadership::MAX_ELECTIONS;

/// A node counts as slow if this many of its leaders are overdue, while heartbeats of its other leaders arrive. Fewer
/// overdue leaders may just have stopped or fallen asleep.
const MIN_OVERDUE_OF_SLOW_NODE: usize = 8;

/// Factor by which the election timeout of a slow node's followers grows.
const SLOW_NODE_PATIENCE: u64 = 4;

/// Factor by which the election timeout grows on a node that keeps failing.
const UNRELIABLE_NODE_PATIENCE: u64 = 2;

/// Largest number of logs that campaign at a time while their elections end quickly.
const MAX_QUICK_ELECTIONS: usize = 8 * MAX_ELECTIONS;

/// State of the nodes that lead this node's replicas, at one beat.
pub(super) struct LeaderNodes {
    nodes: BTreeMap<NodeId, LeaderNode>,
    /// Number of missed beats after which a leader on a slow node is replaced, too.
    patience: u64,
    /// Number of missed beats before which this node leaves the replacement of a leader to other nodes.
    deference: u64,
}

#[derive(Default)]
struct LeaderNode {
    /// True if a heartbeat of one of the node's leaders has arrived within the last two intervals.
    is_alive: bool,
    /// Number of local replicas whose leader on that node is overdue.
    overdue: usize,
}

impl LeaderNodes {
    /// `is_unreliable` is true if this node keeps failing.
    pub(crate) fn new(options: &GroupOptions, is_unreliable: bool) -> Self {
        let timeout = options.beats_until_election();
        let deference = if is_unreliable { timeout.saturating_mul(UNRELIABLE_NODE_PATIENCE) } else { 0 };
        Self { nodes: BTreeMap::new(), patience: timeout.saturating_mul(SLOW_NODE_PATIENCE), deference }
    }

    /// Counts the standing of one local replica towards the node of its leader.
    pub(super) fn record(&mut self, standing: Standing) {
        match standing {
            Standing::Following { leader: Some(node), missed: 0 | 1 } => {
                self.nodes.entry(node).or_default().is_alive = true;
            }
            Standing::Overdue { leader: Some(node), .. } => self.nodes.entry(node).or_default().overdue += 1,
            Standing::Leading | Standing::Following { .. } | Standing::Overdue { leader: None, .. } => {}
        }
    }

    /// Returns true if a replica with this `standing` should campaign. All replicas must have been
    /// [recorded](Self::record) before.
    pub(super) fn needs_election(&self, standing: Standing) -> bool {
        let Standing::Overdue { leader, missed } = standing else { return false };
        if leader.is_some() && missed < self.deference {
            return false;
        }
        let node = leader.and_then(|node| self.nodes.get(&node));
        let is_slow = node.is_some_and(|node| node.is_alive && node.overdue >= MIN_OVERDUE_OF_SLOW_NODE);
        if is_slow && missed < self.patience {
            point!("slow-leader-kept");
            return false;
        }
        true
    }
}

/// A log that needs an election.
#[derive(Clone, Copy)]
pub(super) struct Contender {
    pub(super) log: LogId,
    /// True if a client has used it recently.
    pub(super) is_used: bool,
}

/// The logs that campaign, and those that wait.
pub(super) struct Elections {
    /// Length of a turn, in beats: enough for an election timeout and an election.
    turn: u64,
    places: BTreeMap<LogId, Place>,
}

/// Place of a log in the queue. The smaller of two places has priority. `since` is the number of a beat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Admitted { since: u64 },
    Waiting { is_unused: bool, since: u64 },
}

impl Elections {
    pub(crate) fn new(options: &GroupOptions) -> Self {
        Self { turn: options.beats_until_election(), places: BTreeMap::new() }
    }

    /// Chooses among all logs that need an election at this `beat`.
    ///
    /// 1. A log keeps its admission until its turn is over, and then joins the end of the queue.
    /// 2. Each admitted log that needs no election any more adds a place for this beat.
    /// 3. Free places go to the waiting logs: those with clients first, then those that have waited longest.
    pub(crate) fn admit(&mut self, beat: u64, contenders: Vec<Contender>) {
        let admitted = self.places.values().filter(|place| matches!(place, Place::Admitted { .. })).count();
        let unfinished = contenders.iter().filter(|contender| self.is_admitted(contender.log)).count();
        let places = MAX_QUICK_ELECTIONS.min(MAX_ELECTIONS + admitted.saturating_sub(unfinished));
        let place = |Contender { log, is_used }| match self.places.get(&log) {
            Some(Place::Admitted { since }) if beat - since < self.turn => (Place::Admitted { since: *since }, log),
            Some(Place::Waiting { since, .. }) => (Place::Waiting { is_unused: !is_used, since: *since }, log),
            Some(Place::Admitted { .. }) | None => (Place::Waiting { is_unused: !is_used, since: beat }, log),
        };
        let mut queue: Vec<(Place, LogId)> = contenders.into_iter().map(place).collect();
        queue.sort_unstable();
        for (place, _) in queue.iter_mut().take(places) {
            if matches!(place, Place::Waiting { .. }) {
                *place = Place::Admitted { since: beat };
            }
        }
        self.places = queue.into_iter().map(|(place, log)| (log, place)).collect();
    }

    pub(super) fn is_admitted(&self, log: LogId) -> bool {
        matches!(self.places.get(&log), Some(Place::Admitted { .. }))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Logs that may campaign at `beat`, if all of `logs` need an election.
    fn admitted(elections: &mut Elections, beat: u64, logs: Range<u64>, used_from: u64) -> Vec<u64> {
        let contender = |log| Contender { log: LogId::new(log), is_used: log >= used_from };
        elections.admit(beat, logs.clone().map(contender).collect());
        logs.filter(|log| elections.is_admitted(LogId::new(*log))).collect()
    }

    #[test]
    fn admission_to_elections_rotates_among_waiting_logs() {
        let mut elections = Elections::new(&GroupOptions::DEFAULT);
        assert_eq!(admitted(&mut elections, 0, 0..64, 0), Vec::from_iter(0..32));
        assert_eq!(admitted(&mut elections, 9, 0..64, 0), Vec::from_iter(0..32));
        assert_eq!(admitted(&mut elections, 10, 0..64, 0), Vec::from_iter(32..64));
    }

    #[test]
    fn elected_log_makes_room_for_a_used_one_first() {
        let mut elections = Elections::new(&GroupOptions::DEFAULT);
        assert_eq!(admitted(&mut elections, 0, 0..40, 40), Vec::from_iter(0..32));
        assert_eq!(admitted(&mut elections, 1, 1..41, 40), Vec::from_iter((1..33).chain([40])));
    }

    #[test]
    fn more_logs_campaign_only_while_elections_end_within_a_beat() {
        let mut elections = Elections::new(&GroupOptions::DEFAULT);
        let mut elected = 0;
        let mut at_a_time = Vec::new();
        for beat in 0..10 {
            let count = admitted(&mut elections, beat, elected..10_000, 0).len();
            elected += count as u64;
            at_a_time.push(count);
        }
        assert_eq!(at_a_time, [32, 64, 96, 128, 160, 192, 224, 256, 256, 256]);
        assert_eq!(
            admitted(&mut elections, 10, elected - 200..10_000, 0).len(),
            200,
            "no log joins the unfinished ones"
        );
    }

    #[test]
    fn unreliable_node_lets_the_other_followers_campaign_first() {
        let leaders = LeaderNodes::new(&GroupOptions::DEFAULT, true);
        let overdue = |missed| Standing::Overdue { leader: Some(NodeId::new(2)), missed };
        assert_eq!([10, 19, 20].map(|missed| leaders.needs_election(overdue(missed))), [false, false, true]);
    }

    #[test]
    fn leaders_of_a_slow_node_get_more_time_than_those_of_a_silent_one() {
        let leader = Some(NodeId::new(2));
        let mut leaders = LeaderNodes::new(&GroupOptions::DEFAULT, false);
        let overdue = |missed| Standing::Overdue { leader, missed };
        (0..MIN_OVERDUE_OF_SLOW_NODE).for_each(|_| leaders.record(overdue(10)));
        leaders.record(Standing::Following { leader, missed: 7 });
        assert!(leaders.needs_election(overdue(10)));
        leaders.record(Standing::Following { leader, missed: 1 });
        assert_eq!([10, 39, 40].map(|missed| leaders.needs_election(overdue(missed))), [false, false, true]);
    }

    #[test]
    fn single_silent_leader_of_a_healthy_node_is_replaced_in_time() {
        let leader = Some(NodeId::new(2));
        let mut leaders = LeaderNodes::new(&GroupOptions::DEFAULT, false);
        leaders.record(Standing::Following { leader, missed: 0 });
        leaders.record(Standing::Overdue { leader, missed: 8 });
        assert!(leaders.needs_election(Standing::Overdue { leader, missed: 8 }));
    }
}
