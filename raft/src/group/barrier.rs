//! Confirms that a leader still has a majority, for linearizable reads and for the age of local
//! reads. [`confirmation`] explains why this is safe.
//!
//! [`confirmation`]: super::confirmation

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{RaftMetrics, ReadPolicy, ServerState};
use quipu_protocol::{NodeId, ReplicaId, Term};
use quipu_storage::journal::CHECK_PROGRESS_EVERY;

use super::confirmation::{Mark, Quorum};
use super::{BarrierError, Group, status, stop_reason};
use crate::machine::Machine;
use crate::types::{self, TypeConfig};

/// Result of the check that a majority has answered requests that the leader sent after a [`Mark`].
enum MajorityCheck {
    Passed,
    Pending,
    /// The replica does not lead any more, or leads in another term.
    LeadershipLost,
}

impl<M: Machine> Group<M> {
    /// Waits until this replica has applied everything that was acknowledged anywhere before
    /// the call. Only the leader can do that. It first confirms its majority, which takes at
    /// most the longest election timeout.
    ///
    /// # Errors
    /// [`BarrierError::NotLeader`] if this replica does not lead, or waits for a disk that hangs;
    /// [`BarrierError::Unavailable`] if no majority answers in time.
    pub async fn barrier(&self) -> Result<(), BarrierError> {
        // While openraft saves a vote, for example the vote for this replica's successor, it answers no call. If
        // the disk hangs then, the barrier would hang too, so the disk is watched meanwhile.
        let disk_hangs = async {
            loop {
                self.inner.environment.clock.sleep(CHECK_PROGRESS_EVERY).await;
                if self.inner.journal.stalled().is_some() {
                    return Err(BarrierError::NotLeader { leader: self.other_leader() });
                }
            }
        };
        tokio::select! {
            biased;
            confirmed = self.confirm_and_apply() => confirmed,
            refused = disk_hangs => refused,
        }
    }

    /// Returns a future that completes once another replica has replaced this one as the leader. It never completes
    /// if this replica does not lead at the time of the call.
    pub fn is_succeeded(&self) -> impl Future<Output = ()> + Send + use<M> {
        let mut metrics = self.inner.raft.server_metrics();
        let leads = metrics.borrow_watched().state == ServerState::Leader;
        async move {
            while leads && metrics.changed().await.is_ok() {
                let metrics = metrics.borrow_watched();
                if metrics.current_leader.is_some_and(|leader| leader != metrics.id) {
                    return;
                }
            }
            std::future::pending::<()>().await;
        }
    }

    /// Passes a read barrier.
    ///
    /// 1. openraft sends heartbeats, and names the entry that has to be applied.
    /// 2. A majority answers requests that were sent after this call began. openraft's own count does not prove that.
    /// 3. The named entry is applied.
    async fn confirm_and_apply(&self) -> Result<(), BarrierError> {
        let raft = &self.inner.raft;
        let clock = &self.inner.environment.clock;
        let started_at = clock.monotonic();
        let mark = self.inner.acks.mark();
        // The barrier may be for a read on a follower, so no follower's entries are held back any longer.
        self.inner.spare.release();
        let linearizer =
            self.scope(raft.get_read_linearizer(ReadPolicy::ReadIndex)).await.map_err(|error| match error {
                RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                    BarrierError::NotLeader { leader: status::forwarded(&forward) }
                }
                RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => BarrierError::Unavailable,
                RaftError::Fatal(fatal) => BarrierError::Stopped(stop_reason(&fatal)),
            })?;
        let term = types::entry_id(linearizer.read_log_id().log_id()).term;
        let left = (started_at + self.inner.quorum_timeout).saturating_sub(clock.monotonic());
        clock.timeout(left, self.wait_for_majority(term, mark)).await.map_err(|_| BarrierError::Unavailable)??;
        let ready = self.scope(linearizer.await_ready(raft)).await;
        ready.map(drop).map_err(|fatal| BarrierError::Stopped(stop_reason(&fatal)))
    }

    /// Waits until a majority has followed this leader of `term` since `mark`.
    async fn wait_for_majority(&self, term: Term, mark: Mark) -> Result<(), BarrierError> {
        let mut answers = self.inner.acks.changes();
        let mut metrics = self.inner.raft.metrics();
        loop {
            // The answers are marked as seen before the check, so that a change during the check wakes this task.
            answers.mark_unchanged();
            let check = self.check_majority(&metrics.borrow_and_update(), term, mark);
            match check {
                MajorityCheck::Passed => return Ok(()),
                MajorityCheck::Pending => {}
                MajorityCheck::LeadershipLost => return Err(BarrierError::NotLeader { leader: self.other_leader() }),
            }
            tokio::select! {
                // The sender exists as long as this replica.
                _ = answers.changed() => {}
                changed = metrics.changed() => if changed.is_err() {
                    return Err(BarrierError::Stopped(self.stopped().await));
                }
            }
        }
    }

    fn check_majority(&self, metrics: &RaftMetrics<TypeConfig>, term: Term, mark: Mark) -> MajorityCheck {
        if !self.holds_own_vote(term) {
            return MajorityCheck::LeadershipLost;
        }
        match metrics.state {
            ServerState::Leader if metrics.current_term == term.get() => {}
            // openraft updates the metrics after the fact.
            ServerState::Leader | ServerState::Candidate => return MajorityCheck::Pending,
            _ if metrics.current_term < term.get() => return MajorityCheck::Pending,
            _ => return MajorityCheck::LeadershipLost,
        }
        if self.inner.acks.has_majority_since(mark, quorum(metrics)) {
            MajorityCheck::Passed
        } else {
            MajorityCheck::Pending
        }
    }

    /// Latest moment at which a majority is known to have followed this leader. The result is at most `now`, which
    /// is a present or past moment of the node's monotonic clock.
    ///
    /// Returns `None` unless this replica leads and has applied everything that earlier leaders acknowledged.
    pub(crate) fn quorum_as_of(&self, now: Duration) -> Option<Duration> {
        let applied = self.inner.shared.last_applied()?;
        let metrics = self.inner.metrics.borrow_watched();
        // An entry of the leader's own term comes after everything that earlier leaders
        // acknowledged.
        if metrics.state != ServerState::Leader || applied.term.get() != metrics.current_term {
            return None;
        }
        let as_of = self.inner.acks.majority_as_of(now, quorum(&metrics));
        as_of.filter(|_| self.holds_own_vote(applied.term))
    }

    /// Upper bound of the time since a majority last followed this replica. Returns `None` unless this replica
    /// leads and has applied an entry of its own term.
    pub fn majority_age(&self) -> Option<Duration> {
        let now = self.inner.environment.clock.monotonic();
        Some(now.saturating_sub(self.quorum_as_of(now)?))
    }

    /// Upper bound of the time since each replica last followed this one as its leader. Empty
    /// unless this replica leads.
    pub(crate) fn follower_ages(&self) -> BTreeMap<ReplicaId, Duration> {
        let now = self.inner.environment.clock.monotonic();
        let metrics = self.inner.metrics.borrow_watched();
        let term = Term::new(metrics.current_term);
        if metrics.state != ServerState::Leader || !self.holds_own_vote(term) {
            return BTreeMap::new();
        }
        self.inner.acks.follower_ages(now, term)
    }

    /// True if this replica has granted no other vote since its election in `term`. A vote is
    /// in the journal before its grant is sent.
    pub(super) fn holds_own_vote(&self, term: Term) -> bool {
        let vote = self.inner.journal.vote(self.inner.key);
        vote.is_some_and(|vote| vote.term == term && vote.voted_for == Some(self.inner.key.replica))
    }

    /// The current leader, if it is known and not this replica.
    fn other_leader(&self) -> Option<(ReplicaId, NodeId)> {
        self.status().leader.filter(|(leader, _)| *leader != self.inner.key.replica)
    }
}

/// The voters that have to follow a leader with these metrics.
pub(super) fn quorum(metrics: &RaftMetrics<TypeConfig>) -> Quorum<'_> {
    let voters = metrics.membership_config.membership().get_joint_config();
    Quorum { leader: metrics.id, term: Term::new(metrics.current_term), voters }
}
