//! Chooses the successor of a leader whose process has ended.
//!
//! Every follower decides for itself, from the states that the others report. They come to the
//! same result, so that one of them campaigns and the votes are not split.
//!
//! This affects only how soon an election starts. The election itself follows the rules of Raft.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::ReplicaId;

use crate::types::{RaftLogId, Vote};

/// The parts of a replica's state that decide who can win an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionState {
    /// Newest vote of the replica.
    pub vote: Vote,
    /// Last entry of its log.
    pub(crate) last: Option<RaftLogId>,
}

/// Returns true if `me` should campaign at once. `states` has the replicas that have lost the
/// leader's node, `me` included. `voters` is one set, or two during a change of the membership.
pub fn is_successor(
    me: ReplicaId,
    voters: &[BTreeSet<ReplicaId>],
    states: &BTreeMap<ReplicaId, ElectionState>,
) -> bool {
    let Some(own) = states.get(&me) else { return false };
    if states.values().any(|state| state.vote.leader_id.term > own.vote.leader_id.term) {
        // An election has begun.
        return false;
    }
    let follows = |replica: &&ReplicaId| states.get(replica).is_some_and(|state| state.vote == own.vote);
    let has_majority = voters.iter().all(|set| set.iter().filter(follows).count() * 2 > set.len());
    let best = voters.iter().flatten().filter(follows).max_by_key(|replica| (states[replica].last, rank(**replica)));
    has_majority && best == Some(&me)
}

/// Decides between equal logs. Fibonacci hashing spreads the groups of the lost node over the
/// others. The factor is odd, so that no two replicas have the same rank.
pub(super) fn rank(replica: ReplicaId) -> u64 {
    replica.get().wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower of replica 1 in term 5, with this last entry.
    fn at(term: u64, index: u64) -> ElectionState {
        ElectionState { vote: Vote::new_committed(5, 1), last: Some(RaftLogId::new_term_index(term, index)) }
    }

    /// The replicas that campaign.
    fn successors(voters: &[&[u64]], states: &[(u64, ElectionState)]) -> Vec<u64> {
        let voters: Vec<_> = voters.iter().map(|set| set.iter().copied().map(ReplicaId::new).collect()).collect();
        let states: BTreeMap<_, _> = states.iter().map(|(replica, state)| (ReplicaId::new(*replica), *state)).collect();
        states.keys().filter(|me| is_successor(**me, &voters, &states)).map(|me| me.get()).collect()
    }

    #[test]
    fn only_the_voter_with_the_newest_log_campaigns() {
        assert_eq!(successors(&[&[1, 2, 3]], &[(2, at(5, 9)), (3, at(5, 8))]), [2]);
        assert_eq!(successors(&[&[1, 2, 3]], &[(2, at(4, 9)), (3, at(5, 8)), (7, at(5, 9))]), [3]);
    }

    #[test]
    fn equal_logs_have_one_successor_that_differs_between_groups() {
        let first_wins = |first: &u64| {
            let won = successors(&[&[1, *first, first + 1]], &[(*first, at(5, 9)), (first + 1, at(5, 9))]);
            assert_eq!(won.len(), 1);
            won[0] == *first
        };
        let wins = (2..302).step_by(3).filter(first_wins).count();
        assert!((30..70).contains(&wins), "{wins} of 100");
    }

    #[test]
    fn campaign_needs_a_majority_of_each_set_of_voters() {
        let two = [(2, at(5, 9)), (3, at(5, 8))];
        assert!(successors(&[&[1, 2, 3]], &two[..1]).is_empty());
        assert!(successors(&[&[1, 2, 3, 4]], &two).is_empty());
        assert!(successors(&[&[1, 2, 3], &[1, 2, 4]], &two).is_empty());
    }

    #[test]
    fn running_election_is_not_disturbed() {
        let candidate = ElectionState { vote: Vote::new(6, 5), ..at(5, 9) };
        let states = [(2, at(5, 9)), (3, at(5, 8)), (4, at(5, 8)), (5, candidate)];
        assert!(successors(&[&[1, 2, 3, 4, 5]], &states).is_empty());
    }
}
