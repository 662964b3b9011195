//! A group's part in the [heartbeats between nodes](crate::peers::heartbeats), which bypass openraft.
//!
//! A claim is the heartbeat of one leader for one follower. A beat is one tick of the node's heartbeat timer.
//!
//! ```text
//!   leader    claim: "I lead in term 7, entry 90 is committed" ─▶ follower: is that still my vote?
//!             counts the follower as of the claim ◀───────────── accepted
//!             sends a heartbeat of openraft ◀─────────────────── refused
//! ```
//!
//! # Invariant
//! A follower accepts a claim only if its journal has the leader's vote after the claim has arrived. A later vote is
//! in the journal before its grant is sent. So an accepted claim [proves](super::confirmation) as much as an append.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quipu_formats::peer::{self, Claim};
use quipu_protocol::{Index, NodeId, ReplicaId, Term, point};
use quipu_storage::journal::{self, EntryId};
use smallvec::SmallVec;
use tokio::task::coop::unconstrained;

use super::Group;
use super::confirmation::{AckTracker, Request, Silence};
use crate::machine::Machine;
use crate::points::replica_point;
use crate::types::{self, Vote};

/// A claim that is about to be sent.
pub(crate) struct PendingClaim {
    /// Node of the follower.
    pub(crate) node: NodeId,
    pub(crate) claim: Claim,
    /// Latest moment at which a majority is known to have followed.
    pub(crate) majority_as_of: Duration,
    acks: Arc<AckTracker>,
    request: Request,
}

/// Cached values of a replica's progress, and its last claims. With many idle replicas, a beat that read the real
/// values would miss the processor's cache for each replica.
#[derive(Default)]
pub(super) struct Seen {
    /// Lower bound of the end of the applied log ([`Machine::reach`]).
    reach: AtomicU64,
    /// Lower bound of the commit index that this follower knows.
    commit: AtomicU64,
    /// End of the group's log at the last call of [`Group::has_grown`].
    end: AtomicU64,
    claims: Mutex<LastClaims>,
}

/// Claims of a leader's last beat, without their log end.
#[derive(Default)]
struct LastClaims {
    made_at: Duration,
    /// Version of openraft's metrics from which the claims were made. The claims can be reused until it changes.
    version: u64,
    /// Node of each follower, and the claim for that follower.
    to: SmallVec<(NodeId, Claim), 2>,
}

impl PendingClaim {
    /// Counts the follower as of the moment at which the claim was made.
    pub(crate) fn on_accepted(&self) {
        self.acks.on_answer(Term::new(self.claim.term), self.claim.to, self.request);
    }
}

impl<M: Machine> Group<M> {
    /// Passes a claim for each follower of this leader to `send`. `now` is a present or past moment.
    ///
    /// Returns false if no claims can be made yet, so that the caller has to send openraft's heartbeats instead.
    /// Returns true without sending anything if the leader has stopped, hands over, or is deliberately silent.
    ///
    /// 1. It finds the last moment at which a majority followed, and checks its lease against that.
    /// 2. It reads the end of the log, which the claims report.
    /// 3. It repeats the claims of the last beat, or makes new ones if openraft's metrics have changed.
    pub(crate) fn make_claims(&self, now: Duration, mut send: impl FnMut(PendingClaim)) -> bool {
        let mut last = self.inner.seen.claims.lock();
        let version = self.inner.metrics.version();
        if last.version != version {
            last.to.clear();
        }
        let accepted = self.accepted_by_all(&last);
        let confirmed = accepted.or_else(|| self.quorum_as_of(now));
        // Once all claims are accepted, no answer is overdue, however long ago they were made.
        let followed_at = if accepted.is_some() { Some(now) } else { confirmed };
        let silence = self.check_quorum(now, followed_at);
        if self.is_stopped() || silence == Some(Silence::ToAll) || self.is_transferring() {
            return true;
        }
        let Some(majority_as_of) = confirmed else { return false };
        // The end is read after the majority, so that it covers everything that was acknowledged until then.
        let end = self.view(M::reach);
        self.inner.seen.reach.store(end, Ordering::Relaxed);
        let request = self.inner.acks.on_send_at(now);
        if last.to.is_empty() {
            let Some(to) = self.current_claims() else { return false };
            last.to = to;
        }
        last.made_at = now;
        last.version = version;
        for &(node, claim) in &last.to {
            if silence.is_some() && self.inner.acks.is_silent_to(Term::new(claim.term), claim.to) {
                continue;
            }
            let acks = Arc::clone(&self.inner.acks);
            send(PendingClaim { node, claim: Claim { end, ..claim }, majority_as_of, acks, request });
        }
        true
    }

    /// Returns the time of the `last` claims if every follower has answered since then. That proves a majority
    /// without counting one.
    fn accepted_by_all(&self, last: &LastClaims) -> Option<Duration> {
        let (_, first) = last.to.first()?;
        let term = Term::new(first.term);
        let are_accepted =
            last.to.iter().all(|(_, claim)| self.inner.acks.has_answered_since(last.made_at, term, claim.to));
        (are_accepted && self.holds_own_vote(term)).then_some(last.made_at)
    }

    /// Builds the claim for each follower from openraft's metrics. Returns `None` if this replica does not lead, or
    /// openraft does not replicate to exactly the members.
    fn current_claims(&self) -> Option<SmallVec<(NodeId, Claim), 2>> {
        let metrics = self.inner.metrics.borrow_watched();
        let replication = metrics.replication.as_ref().filter(|_| metrics.state == ServerState::Leader)?;
        let members = metrics.membership_config.membership();
        if !replication.keys().eq(members.nodes().map(|(id, _)| id)) {
            return None;
        }
        let followers = members.nodes().zip(replication.values()).filter(|((to, _), _)| **to != metrics.id);
        let claims = followers.map(|((&to, member), &matched)| {
            let claim = Claim {
                group: self.key().group.get(),
                from: metrics.id,
                to,
                term: metrics.current_term,
                commit: metrics.local_committed.map_or(0, |id| id.index),
                matched: matched
                    .min(metrics.local_committed)
                    .map(|id| peer::EntryId { term: id.leader_id.term, index: id.index }),
                ..Claim::default()
            };
            (member.node, claim)
        });
        Some(claims.collect())
    }

    /// Accepts `claim` as a heartbeat, and returns true, if this replica follows its sender and has the entry that
    /// it reports as committed. A majority has followed the sender at `majority_as_of` or later.
    pub(crate) fn accept_claim(&self, claim: &Claim, majority_as_of: Option<Duration>, now: Duration) -> bool {
        let claimed =
            journal::Vote { term: Term::new(claim.term), voted_for: Some(ReplicaId::new(claim.from)), committed: true };
        if self.inner.journal.vote(self.key()) != Some(claimed) {
            return false;
        }
        // A replica that has received no heartbeat since its start refuses the claim. The leader then sends a
        // regular heartbeat, from which openraft learns who leads.
        if self.is_stopped() || self.last_heartbeat().is_none() || claim.from == claim.to {
            return false;
        }
        let vote = Vote::new_committed(claim.term, claim.from);
        let matched = claim.matched.map(|id| EntryId { term: Term::new(id.term), index: Index::new(id.index) });
        if let Some(commit) = matched
            && commit.index.get() > self.inner.seen.commit.load(Ordering::Relaxed)
        {
            let has_entry = self.learn_commit(vote, commit);
            if !has_entry {
                return false;
            }
        }
        self.inner.missed_beats.reset();
        self.inner.lease.grant(vote, now);
        self.inner.reported_commit.fetch_max(claim.commit, Ordering::Relaxed);
        if self.inner.seen.reach.load(Ordering::Relaxed) < claim.end {
            self.inner.seen.reach.store(self.view(M::reach), Ordering::Relaxed);
        }
        let reach = self.inner.seen.reach.load(Ordering::Relaxed);
        self.inner.staleness.lock().on_claim(now, claim.end, majority_as_of, reach);
        self.inner.heartbeats.notify_waiters();
        replica_point!("heartbeat-answered", self.key(), None::<EntryId>);
        true
    }

    /// Returns true if the leader's log has grown since the last call. The progress of a copy does not count.
    pub fn has_grown(&self) -> bool {
        let end = self.inner.staleness.lock().furthest().max(self.inner.seen.reach.load(Ordering::Relaxed));
        let before = self.inner.seen.end.swap(end, Ordering::Relaxed);
        // The end is 0 until a leader has reported one.
        before != 0 && before < end
    }

    /// Reports a commit to openraft. Returns false if this replica lacks that entry.
    fn learn_commit(&self, vote: Vote, commit: EntryId) -> bool {
        let known =
            [self.inner.shared.last_applied(), self.inner.journal.replica(self.key()).and_then(|held| held.committed)];
        if known.into_iter().flatten().any(|own| own.index >= commit.index) {
            self.inner.seen.commit.store(commit.index.get(), Ordering::Relaxed);
            return true;
        }
        if !self.inner.journal.entry_id(self.key(), commit.index).is_ok_and(|own| own == Some(commit)) {
            return false;
        }
        point!("commit-learned-from-a-claim");
        let commit = Some(types::log_id(commit));
        let notice = AppendEntriesRequest { vote, prev_log_id: commit, leader_commit: commit, entries: Vec::new() };
        // If openraft's queue is full, the notice is dropped. The next claim repeats it.
        let _ = unconstrained(self.inner.raft.append_entries(notice)).now_or_never();
        true
    }
}
