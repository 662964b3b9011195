//! Keeps a replica whose disk has lost its last writes from electing a leader without them.
//!
//! Peers refuse a disk that lacks a commit which it has reported. But a leader acknowledges records before it reports
//! their commit, and a peer that crashes forgets the last reports. Such a loss looks like a crash before the write.
//!
//! So after a start of its node, a replica is *unconfirmed*: its own log does not prove that a candidate has all
//! committed entries. Before it votes, for itself or for another candidate, it asks the remaining voters. Each of
//! them can veto the vote.
//!
//! ```text
//!   A  1 2      has lost 3, which A and B have committed
//!   B  1 2 3    vetoes each candidate without 3, and wins the election
//!   C  1 2      would win with A's vote
//! ```
//!
//! A late answer counts as a veto: the start of many logs makes nodes slow just when the answers matter.
//!
//! A veto only withholds a vote, so it cannot break a rule of Raft. Neither can it keep a majority from electing a
//! leader for long. A node that is down or silent has no veto, and vetoes stop counting after [`MAX_DELAY`].

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::{NodeId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};

use crate::group::GroupStatus;

/// Total time for which vetoes can delay a replica's vote, as a multiple of the deadline of control requests. It is
/// 20 s by default.
const MAX_DELAY: u32 = 50;

/// Time after a question without any message from a node, after which the node counts as absent. It is a multiple
/// of the deadline of control requests, and about as long as a failover.
const MAX_SILENCE: u32 = 4;

/// Most that one veto adds to a replica's delay, as a multiple of the deadline of control requests. If two vetoes
/// are further apart, no candidate was waiting in between.
const MAX_PAUSE: u32 = 5;

/// Reason for which a vote is withheld.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Veto {
    #[error("node {0} has a newer log than the candidate")]
    NewerLog(NodeId),
    #[error("node {0} has not answered, and may have a newer log than the candidate")]
    NoAnswer(NodeId),
}

/// The unconfirmed replicas of a node.
pub(crate) struct Vetoes {
    /// Deadline of a request for a vote.
    deadline: Duration,
    unconfirmed: BTreeMap<ReplicaKey, Unconfirmed>,
    silences: BTreeMap<NodeId, Silence>,
}

/// Time without a message of a node.
struct Silence {
    /// Time of the first question since the node's last message.
    since: Duration,
    is_absent: bool,
}

#[derive(Default)]
struct Unconfirmed {
    /// Term at the start of the node.
    term: Term,
    /// Last entry of a candidate that each voter has accepted.
    accepted: BTreeMap<ReplicaId, Option<EntryId>>,
    /// Time of the last veto.
    vetoed_at: Option<Duration>,
    /// Total time for which vetoes have delayed this replica's vote.
    delay: Duration,
}

impl Vetoes {
    /// Takes the replicas that the node has started with, and their terms.
    pub(crate) fn new(deadline: Duration, replicas: impl Iterator<Item = (ReplicaKey, Term)>) -> Self {
        let unconfirmed = replicas.map(|(key, term)| (key, Unconfirmed { term, ..Unconfirmed::default() })).collect();
        Self { deadline, unconfirmed, silences: BTreeMap::new() }
    }

    /// Returns the voters that `key` has to ask about a candidate whose log ends with `last`. `has_followed` is true
    /// if it has answered a heartbeat.
    pub(super) fn voters_to_ask(
        &mut self,
        key: ReplicaKey,
        status: &GroupStatus,
        has_followed: bool,
        last: Option<EntryId>,
    ) -> Vec<(ReplicaId, NodeId)> {
        let Some(replica) = self.unconfirmed.get(&key) else { return Vec::new() };
        // A replica is confirmed once it has an entry of the current term, in two cases. A leader of a later term
        // has all committed entries before its own. A leader from before the start would have refused a disk
        // that lost entries.
        let has_entry_of_term = status.last.is_some_and(|own| own.term == status.term);
        let has_same_leader = has_followed && status.leader.is_some_and(|(leader, _)| leader != key.replica);
        if has_entry_of_term && (status.term > replica.term || has_same_leader) {
            self.unconfirmed.remove(&key);
            return Vec::new();
        }
        // The candidate's log is older than this replica's, so openraft refuses the vote anyway.
        if last < status.last {
            return Vec::new();
        }
        let may_veto = |id: ReplicaId| {
            let has_accepted = replica.accepted.get(&id).is_some_and(|accepted| *accepted <= last);
            id != key.replica && status.membership.is_voter(id) && !has_accepted
        };
        status.membership.replicas.iter().map(|(id, node)| (*id, *node)).filter(|(id, _)| may_veto(*id)).collect()
    }

    /// Returns true if an answer of `node` has to be awaited. The silence is measured for the node, so an absent
    /// node causes one wait in total, not one for each log.
    pub(super) fn awaits(&mut self, node: NodeId, last_message: Option<Duration>, now: Duration) -> bool {
        if self.silences.get(&node).is_none_or(|silence| last_message >= Some(silence.since)) {
            self.silences.insert(node, Silence { since: now, is_absent: false });
        }
        if now >= self.silences[&node].since + self.deadline * MAX_SILENCE {
            self.on_absent(node);
        }
        !self.silences[&node].is_absent
    }

    /// Stops waiting for `node` until its next message.
    pub(super) fn on_absent(&mut self, node: NodeId) {
        if let Some(silence) = self.silences.get_mut(&node)
            && !silence.is_absent
        {
            silence.is_absent = true;
            tracing::warn!(peer = node.get(), "peer is absent; restarted replicas vote without its veto");
        }
    }

    /// Records that `voter` has no entry after `last`.
    pub(super) fn on_accepted(&mut self, key: ReplicaKey, voter: ReplicaId, last: Option<EntryId>) {
        if let Some(replica) = self.unconfirmed.get_mut(&key) {
            replica.accepted.insert(voter, last);
        }
    }

    /// Records a veto. Returns true if it was the last one that counts.
    pub(super) fn on_veto(&mut self, key: ReplicaKey, now: Duration) -> bool {
        let Some(replica) = self.unconfirmed.get_mut(&key) else { return false };
        let pause = now.saturating_sub(replica.vetoed_at.unwrap_or(now));
        replica.vetoed_at = Some(now);
        replica.delay += pause.min(self.deadline * MAX_PAUSE);
        let has_expired = replica.delay >= self.deadline * MAX_DELAY;
        if has_expired {
            self.unconfirmed.remove(&key);
        }
        has_expired
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{Index, LogId};

    use super::*;
    use crate::group::{Membership, Role};

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(7), replica: ReplicaId::new(1) };

    fn at(term: u64, index: u64) -> Option<EntryId> {
        Some(EntryId { term: Term::new(term), index: Index::new(index) })
    }

    fn started_in_term_5() -> Vetoes {
        Vetoes::new(Duration::from_millis(400), [(KEY, Term::new(5))].into_iter())
    }

    /// Replicas 1 to 3 vote, and 4 is a learner.
    fn status(term: u64, leader: u64, last: Option<EntryId>) -> GroupStatus {
        let place = |id| (ReplicaId::new(id), NodeId::new(id));
        let voters = vec![[1, 2, 3].map(ReplicaId::new).into()];
        GroupStatus {
            role: Role::Follower,
            term: Term::new(term),
            leader: Some(place(leader)),
            last,
            durable: last,
            committed: None,
            applied: None,
            membership: Membership { set_at: None, voters, replicas: [1, 2, 3, 4].map(place).into() },
            membership_committed: true,
            matched: BTreeMap::new(),
        }
    }

    fn asked(vetoes: &mut Vetoes, last: Option<EntryId>) -> Vec<u64> {
        vetoes.voters_to_ask(KEY, &status(5, 1, at(5, 2)), false, last).iter().map(|(id, _)| id.get()).collect()
    }

    #[test]
    fn replica_asks_until_a_leader_has_confirmed_its_log() {
        let asks = |status, followed| !started_in_term_5().voters_to_ask(KEY, &status, followed, at(9, 9)).is_empty();
        assert!(asks(status(5, 2, at(5, 2)), false));
        assert!(asks(status(5, 1, at(5, 2)), true), "it was the leader itself");
        assert!(asks(status(7, 2, at(6, 3)), true), "it still catches up");
        assert!(!asks(status(5, 2, at(5, 2)), true));
        assert!(!asks(status(6, 2, at(6, 4)), false));
    }

    #[test]
    fn voter_is_asked_again_only_about_a_shorter_log() {
        let mut vetoes = started_in_term_5();
        vetoes.on_accepted(KEY, ReplicaId::new(2), at(5, 3));
        assert_eq!(asked(&mut vetoes, at(5, 3)), [3]);
        assert_eq!(asked(&mut vetoes, at(5, 2)), [2, 3]);
    }

    #[test]
    fn silent_node_is_awaited_once_until_its_next_message() {
        let (mut vetoes, ms) = (started_in_term_5(), Duration::from_millis);
        let mut awaits = |(message, now)| vetoes.awaits(NodeId::new(2), Some(ms(message)), ms(now));
        assert_eq!([(0, 1_000), (0, 2_599), (0, 2_600), (0, 5_000)].map(&mut awaits), [true, true, false, false]);
        assert_eq!([(6_000, 9_000), (9_500, 11_000), (11_500, 13_000)].map(awaits), [true; 3], "it is only slow");
    }

    #[test]
    fn vetoes_expire_after_twenty_seconds_of_campaigns() {
        let mut vetoes = started_in_term_5();
        let last = [0].into_iter().chain(100..200).find(|now| vetoes.on_veto(KEY, Duration::from_secs(*now)));
        assert_eq!(last, Some(118), "the pause counts as two seconds");
        assert!(asked(&mut vetoes, at(5, 2)).is_empty());
    }
}
