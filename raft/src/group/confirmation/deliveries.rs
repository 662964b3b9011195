//! Notices followers that answer heartbeats, while the entries for them get lost.
//!
//! A network that drops only large packets has that effect. A slow link does not, as long as it delivers a piece of
//! some append every two seconds.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::Term;

use super::Quorum;

/// Number of appends in a row that have to time out. After a single one, a new connection may help.
const MAX_TIMEOUTS: u32 = 2;

/// The appends of one leader that have timed out.
#[derive(Default)]
pub(super) struct Deliveries {
    term: Term,
    /// Number of timeouts for each follower since entries last reached it.
    timeouts: BTreeMap<u64, u32>,
}

impl Deliveries {
    pub(super) fn on_delivered(&mut self, replica: u64) {
        self.timeouts.remove(&replica);
    }

    /// Counts a timeout of the leader of `term`. A later term starts the counts anew, and an earlier one is
    /// ignored.
    pub(super) fn on_timeout(&mut self, term: Term, replica: u64) {
        if term > self.term {
            *self = Self { term, timeouts: BTreeMap::new() };
        }
        if term == self.term {
            let timeouts = self.timeouts.entry(replica).or_default();
            *timeouts += 1;
            if *timeouts == MAX_TIMEOUTS {
                tracing::warn!(
                    replica,
                    "entries do not reach a follower that answers heartbeats: the network drops large packets, or is too slow"
                );
            }
        }
    }

    pub(super) fn has_timeouts(&self) -> bool {
        !self.timeouts.is_empty()
    }

    /// Returns true if the voters that the leader's entries may still reach are no majority.
    pub(super) fn miss_a_majority(&self, quorum: Quorum<'_>) -> bool {
        let is_reached = |voter: &&u64| self.timeouts.get(voter).is_none_or(|timeouts| *timeouts < MAX_TIMEOUTS);
        let has_majority = |voters: &BTreeSet<u64>| voters.iter().filter(is_reached).count() > voters.len() / 2;
        quorum.term == self.term && !quorum.voters.iter().all(has_majority)
    }
}
