//! A local replica as its peers and its node see it, whatever its state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use openraft::ChangeMembers;
use openraft::raft::{
    AppendEntriesRequest, Precondition, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use quipu_formats::peer::{Claim, Heartbeat, Retained};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Index, ReplicaId, Term};
use quipu_storage::journal::{EntryId, LowSpace};

use super::appends;
use super::error::EndpointError;
use crate::group::{ElectionState, Group, GroupStatus, ImplausibleRequest, MembershipChange, Readers, SpareFollower};
use crate::log_store::CopyRead;
use crate::machine::Machine;
use crate::peers::framing::convert::RaftSnapshot;
use crate::types::{self, AppendAnswer, Member, TypeConfig, Volume, Vote};

/// Interface of a local replica for its peers, whatever its state machine.
pub trait Endpoint: Send + Sync {
    /// Handles a single append, which is a heartbeat.
    fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> ReplyFuture<AppendAnswer>;
    /// Handles appends in order, pipelined. Ends after the first one that fails.
    fn append_all(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<AppendAnswer, EndpointError>>;
    fn vote(&self, request: VoteRequest<TypeConfig>) -> ReplyFuture<VoteResponse<TypeConfig>>;
    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> ReplyFuture<VoteResponse<TypeConfig>>;
    fn install(&self, vote: Vote, snapshot: RaftSnapshot) -> ReplyFuture<SnapshotResponse<TypeConfig>>;
    /// Returns the reason if the transfer was not accepted.
    fn transfer(&self, request: TransferLeaderRequest<TypeConfig>) -> ReplyFuture<Option<String>>;
    /// Campaigns as if the leader had transferred its leadership to this replica, `me`. Has no effect if
    /// the vote has changed since `state`.
    fn succeed(&self, state: ElectionState, me: ReplicaId) -> ReplyFuture<Option<String>> {
        self.transfer(TransferLeaderRequest::new(state.vote, me.get(), None))
    }
    /// Progress that this replica reports to a follower whose last stamp was `echo`.
    fn heartbeat(&self, echo: u64) -> Option<Heartbeat>;
    /// Processes the progress that the leader reports, and its commit index.
    fn on_heartbeat(&self, heartbeat: Heartbeat, commit: u64);
    /// Returns true if this replica follows the leader of `claim`, by the rules of [`Group::accept_claim`].
    fn accept_claim(&self, claim: &Claim, majority_as_of: Option<Duration>, now: Duration) -> bool;
    /// Readers that wait for the replica's commits.
    fn readers(&self) -> &Readers;
    /// State of the pauses in which this replica, as a leader, holds back entries from its slowest follower.
    fn spare_follower(&self) -> Arc<SpareFollower>;
    /// True while the replica's disk completes no writes.
    fn is_stalled(&self) -> bool;
    /// Waits until the replica accepts commands, or knows another leader that is not lost.
    fn leader_known(&self) -> BoxFuture<'_, ()>;
    /// The shortage of the replica's disk, if that is nearly full.
    fn low_space(&self) -> Option<LowSpace>;
    /// Data that the group still needs, for a follower whose disk is nearly full.
    fn retained(&self) -> Option<Retained>;
    /// Frees the data that the leader does not report as needed.
    fn on_retained(&self, retained: Retained);
    /// Stamp for an answer to the leader.
    fn stamp(&self) -> u64;
    /// Status of the group, as the replica knows it.
    fn status(&self) -> GroupStatus;
    /// True if the replica has answered a heartbeat since it started.
    fn has_followed(&self) -> bool;
    /// Upper bound of the time since each replica last followed this one as its leader.
    fn follower_ages(&self) -> BTreeMap<ReplicaId, Duration>;
    /// Changes the group's membership, as its leader. Voters are changed only within `term`.
    fn change_membership(&self, change: MembershipChange, term: Term) -> ReplyFuture<()>;
    /// Returns the volume that was appended since this replica was started, if its copy to `to` is paced: this replica
    /// leads, `to` is its learner, and [`Machine::PACES_COPIES`] is true.
    fn growth_for_learner(&self, to: ReplicaId) -> Option<Volume>;
    /// Announces that the next read from `index` on is for a learner, and may yield the disk to commits.
    fn expect_copy_from(&self, index: u64, read: CopyRead);
    /// Completes when the status may have changed since this call.
    fn status_changes(&self) -> BoxFuture<'static, ()>;
    /// Sends heartbeats now, as a leader.
    fn send_heartbeats(&self);
    /// Confirms with a majority that this replica leads.
    fn confirm_leadership(&self) -> ReplyFuture<()>;
    /// Transfers leadership to `to`.
    fn hand_over(&self, to: ReplicaId) -> ReplyFuture<()>;
    /// Allows or forbids the replica to start elections.
    fn stand_for_elections(&self, stands: bool);
    /// Records that a voter is still saving its vote in `term`. Returns false if that vote is no longer needed.
    fn on_vote_pending(&self, term: Term) -> bool;
    /// Vote and last entry, after all requests that the replica has received.
    fn election_state(&self) -> ReplyFuture<ElectionState>;
    /// Records that the process of the leader of `term` has ended.
    fn on_leader_lost(&self, term: Term);
}

/// Future of a replica's answer, or of the reason for which it cannot answer any more.
pub(crate) type ReplyFuture<T> = BoxFuture<'static, Result<T, EndpointError>>;

/// Answer to a request that no other replica can have sent.
fn refused_as_malformed<T: Send + 'static>(why: ImplausibleRequest) -> ReplyFuture<T> {
    tracing::error!(why = why.to_string(), "a peer's request is refused");
    Box::pin(std::future::ready(Err(why.into())))
}

impl<M: Machine> Endpoint for Group<M> {
    fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> ReplyFuture<AppendAnswer> {
        if let Err(why) = self.admission().check_append(&request) {
            return refused_as_malformed(why);
        }
        let raft = self.raft().clone();
        let missed_beats = self.missed_beats();
        Box::pin(self.scope(async move {
            let outcome = appends::append(&raft, request).await;
            if let Ok(answer) = &outcome {
                missed_beats.on_answer(answer);
            }
            outcome
        }))
    }

    fn append_all(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<AppendAnswer, EndpointError>> {
        let admission = self.admission().clone();
        // The stream ends at the first implausible append. The sender then begins another stream.
        let requests = requests.take_while(move |request| {
            let admitted = admission.check_append(request);
            if let Err(why) = &admitted {
                tracing::error!(why = why.to_string(), "a peer's append is refused");
            }
            std::future::ready(admitted.is_ok())
        });
        appends::handle(self, requests.boxed())
    }

    fn vote(&self, request: VoteRequest<TypeConfig>) -> ReplyFuture<VoteResponse<TypeConfig>> {
        if let Err(why) = self.admission().check_vote(&request.vote) {
            return refused_as_malformed(why);
        }
        if let Some(refusal) = self.refuse_for_lease(&request) {
            return Box::pin(std::future::ready(Ok(refusal)));
        }
        let raft = self.raft().clone();
        Box::pin(self.scope(async move { raft.vote(request).await.map_err(EndpointError::raft) }))
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> ReplyFuture<VoteResponse<TypeConfig>> {
        if let Err(why) = self.admission().check_vote(&request.vote) {
            return refused_as_malformed(why);
        }
        if let Some(refusal) = self.refuse_for_lease(&request).or_else(|| self.refuse_for_slow_votes()) {
            return Box::pin(std::future::ready(Ok(refusal)));
        }
        self.on_pre_vote(request.last_log_id.as_ref());
        let raft = self.raft().clone();
        Box::pin(self.scope(async move { raft.pre_vote(request).await.map_err(EndpointError::raft) }))
    }

    fn install(&self, vote: Vote, snapshot: RaftSnapshot) -> ReplyFuture<SnapshotResponse<TypeConfig>> {
        if let Err(why) = self.admission().check_snapshot(&vote, snapshot.meta.last_log_id.as_ref()) {
            return refused_as_malformed(why);
        }
        if self.diverges_from(snapshot.meta.last_log_id.as_ref()) {
            quipu_protocol::point!("snapshot-over-another-branch");
        }
        let raft = self.raft().clone();
        let installed = async move { raft.install_full_snapshot(vote, snapshot).await };
        Box::pin(self.scope(async move { installed.await.map_err(EndpointError::raft) }))
    }

    fn transfer(&self, request: TransferLeaderRequest<TypeConfig>) -> ReplyFuture<Option<String>> {
        self.end_lease(request.from_leader());
        let raft = self.raft().clone();
        Box::pin(self.scope(async move {
            match raft.handle_transfer_leader(request).await {
                Ok(accepted) => Ok(accepted.err().map(|why| why.to_string())),
                Err(fatal) => Err(EndpointError::raft(fatal)),
            }
        }))
    }

    fn heartbeat(&self, echo: u64) -> Option<Heartbeat> {
        Self::heartbeat(self, echo)
    }

    fn on_heartbeat(&self, heartbeat: Heartbeat, commit: u64) {
        Self::on_heartbeat(self, heartbeat, commit);
    }

    fn accept_claim(&self, claim: &Claim, majority_as_of: Option<Duration>, now: Duration) -> bool {
        Self::accept_claim(self, claim, majority_as_of, now)
    }

    fn readers(&self) -> &Readers {
        Self::readers(self)
    }

    fn spare_follower(&self) -> Arc<SpareFollower> {
        Arc::clone(self.spare())
    }

    fn is_stalled(&self) -> bool {
        self.space_gate().journal().stalled().is_some()
    }

    fn leader_known(&self) -> BoxFuture<'_, ()> {
        Box::pin(Self::leader_known(self))
    }

    fn low_space(&self) -> Option<LowSpace> {
        self.space_gate().journal().low_space()
    }

    fn retained(&self) -> Option<Retained> {
        self.state().still_needed()
    }

    fn on_retained(&self, retained: Retained) {
        self.state().on_report(retained);
    }

    fn stamp(&self) -> u64 {
        Self::stamp(self)
    }

    fn status(&self) -> GroupStatus {
        Self::status(self)
    }

    fn has_followed(&self) -> bool {
        self.last_heartbeat().is_some()
    }

    fn follower_ages(&self) -> BTreeMap<ReplicaId, Duration> {
        Self::follower_ages(self)
    }

    fn growth_for_learner(&self, to: ReplicaId) -> Option<Volume> {
        let is_paced = M::PACES_COPIES && self.leads_learner(to);
        is_paced.then(|| self.copies().appended())
    }

    fn expect_copy_from(&self, index: u64, read: CopyRead) {
        self.copies().expect_read(index, read);
    }

    fn status_changes(&self) -> BoxFuture<'static, ()> {
        Box::pin(Self::status_changes(self))
    }

    fn send_heartbeats(&self) {
        Self::send_heartbeats(self);
    }

    fn confirm_leadership(&self) -> ReplyFuture<()> {
        let group = self.clone();
        Box::pin(async move { Ok(group.barrier().await?) })
    }

    fn change_membership(&self, change: MembershipChange, term: Term) -> ReplyFuture<()> {
        let raft = self.raft().clone();
        let group = self.clone();
        Box::pin(self.scope(async move {
            // A new leader refuses changes until a majority has acknowledged it.
            group.wait_for_leader().await;
            group.renew_lease().await?;
            group.spare().release();
            drop(group);
            let ids = |set: BTreeSet<ReplicaId>| set.into_iter().map(ReplicaId::get).collect::<BTreeSet<u64>>();
            // The `false` arguments below mean: do not wait for a learner to catch up, and do not keep removed
            // voters as learners.
            let done = match change {
                MembershipChange::AddLearner { replica, node } => {
                    raft.add_learner(replica.get(), Member { node }, false).await
                }
                MembershipChange::SetVoters { voters } => {
                    let committed_leader_id =
                        *types::log_id(EntryId { term, index: Index::new(0) }).committed_leader_id();
                    raft.change_membership_if(
                        ids(voters),
                        false,
                        [Precondition::CommittedLeaderId { committed_leader_id }],
                    )
                    .await
                }
                MembershipChange::RemoveLearners { learners } => {
                    raft.change_membership(ChangeMembers::RemoveNodes(ids(learners)), false).await
                }
            };
            done.map(drop).map_err(EndpointError::raft)
        }))
    }

    fn on_vote_pending(&self, term: Term) -> bool {
        Group::on_vote_pending(self, term)
    }

    fn stand_for_elections(&self, stands: bool) {
        Self::stand_for_elections(self, stands);
    }

    fn election_state(&self) -> ReplyFuture<ElectionState> {
        let raft = self.raft().clone();
        Box::pin(self.scope(async move {
            let state = raft.with_raft_state(|state| ElectionState {
                vote: *state.vote_ref(),
                last: state.log_ids.last().copied(),
            });
            state.await.map_err(EndpointError::raft)
        }))
    }

    fn on_leader_lost(&self, term: Term) {
        Self::on_leader_lost(self, term);
    }

    fn hand_over(&self, to: ReplicaId) -> ReplyFuture<()> {
        let group = self.clone();
        Box::pin(async move { Ok(group.begin_transfer(to).await?) })
    }
}
