//! Consumer groups and share groups of Kafka's clients, at the coordinators that store them.

mod administration;
mod shares;

use quipu_formats::stored::consumer_group_command::{Action, Commit, Join, Reconcile};
use quipu_formats::stored::{CommittedOffset, Consumer, ConsumerId, MemberProgress, NamedBytes};
use quipu_protocol::access::Action as Operation;
use quipu_protocol::{ConsumerGroupId, LogId, v1};
use quipu_state::{
    ConsumerGroup, CoordinatorError, CoordinatorReplica, ExpectedProtocol, JoinedGeneration, Owner, SyncedAssignment,
};

use super::directory::Directory;
use super::error_mapping::of_coordinator_lookup;
use super::parse;
use super::permit::Permit;
use crate::security::Need;

pub(crate) use administration::group_lags;
pub(super) use administration::{
    delete_consumer_group, describe_consumer_group, list_consumer_groups, seek_consumer_group,
};
pub(crate) use shares::{QueueChanges, SharedTopics, describe_share_queues};
pub(super) use shares::{forget_shared_topics, seek_share_group};

/// Largest size of the text that a consumer stores with an offset, as in Kafka.
pub(crate) const MAX_OFFSET_METADATA_BYTES: usize = 4_096;

/// Error of a request to a consumer group.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsumerGroupError {
    /// The request has not reached the coordinator.
    #[error("{}", .0.message)]
    Request(v1::Error),
    /// The coordinator has refused the request, or cannot answer it.
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
}

/// A handle to a consumer group on which the caller may perform an operation. The group need not exist. Each method that
/// changes the group checks the permission for that itself.
pub(crate) struct ConsumerGroupHandle {
    permit: Permit,
    id: ConsumerGroupId,
    /// The operation that a change needs: `delete` if the handle was opened for that, and else `read`.
    changing: Operation,
    replica: CoordinatorReplica,
}

impl ConsumerGroupHandle {
    /// Returns the id of the coordinator of a consumer group. Creates the coordinators if there are none.
    pub(crate) async fn coordinator(directory: &Directory, operation: Operation, id: &str) -> Result<LogId, v1::Error> {
        let id: ConsumerGroupId = parse("group", id)?;
        let permit = directory.permit.for_need(Need::ConsumerGroup(operation, id.clone())).await?;
        let coordinator = permit.node().coordinator_id(id.stable_hash()).await;
        coordinator.ok_or_else(|| v1::Error::unavailable("the coordinators cannot be created now"))
    }

    /// Checks that the caller may perform `operation` on the group `id`, and finds this node's replica of its coordinator.
    pub(crate) async fn open(directory: &Directory, operation: Operation, id: &str) -> Result<Self, v1::Error> {
        let id: ConsumerGroupId = parse("group", id)?;
        let permit = directory.permit.for_need(Need::ConsumerGroup(operation, id.clone())).await?;
        let replica = Box::pin(permit.node().coordinator_of_shard(id.stable_hash())).await;
        let replica = replica.map_err(|error| of_coordinator_lookup(error).unwrap_or_else(|| unknown(&id)))?;
        let changing = if operation == Operation::Delete { operation } else { Operation::Read };
        Ok(Self { permit, id, changing, replica })
    }

    /// Returns the consumer groups that this node coordinates and the caller may see, without their lags. As in
    /// Kafka, `describe` on the cluster lists all of them.
    pub(crate) async fn list_local(directory: &Directory) -> Result<Vec<v1::ConsumerGroupSummary>, ConsumerGroupError> {
        directory.confirm_rules().await.map_err(ConsumerGroupError::Request)?;
        let mut listed = Vec::new();
        for replica in directory.permit.node().local_coordinators() {
            let summaries = replica
                .consumer_groups(|groups| groups.iter().map(|(id, group)| summary(id, group)).collect::<Vec<_>>());
            match summaries.await {
                Ok(summaries) => listed.extend(summaries),
                // Another node leads this coordinator, and lists its groups.
                Err(CoordinatorError::NotLeader { leader: Some(_) }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if !directory.has(&Need::Cluster(Operation::Describe)) {
            listed.retain(|summary| sees(&directory.permit, &summary.group));
        }
        Ok(listed)
    }

    /// Calls `look` with the consumer group, including everything that was acknowledged before the call.
    pub(crate) async fn look<T>(
        &self,
        look: impl FnOnce(Option<&ConsumerGroup>) -> T,
    ) -> Result<T, ConsumerGroupError> {
        Ok(self.replica.consumer_groups(|groups| look(groups.get(self.id.as_str()))).await?)
    }

    /// Returns an id with which `client` can join as a new member.
    pub(crate) async fn issue_member_id(&self, client: &str) -> Result<String, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.issue_member_id(client).await?)
    }

    /// Joins in the classic protocol, and waits until all members have joined.
    pub(crate) async fn join(&self, join: Join) -> Result<JoinedGeneration, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.join_consumer(self.id.as_str(), &self.owner(), join).await?)
    }

    /// Waits for a member's assignment in the classic protocol. The leading member brings the `assignments` of all.
    pub(crate) async fn sync(
        &self,
        sender: &ConsumerId,
        expected: &ExpectedProtocol,
        assignments: Vec<NamedBytes>,
    ) -> Result<SyncedAssignment, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.sync_consumer(self.id.as_str(), &self.owner(), sender, expected, assignments).await?)
    }

    /// Renews a member's session in the classic protocol. Returns the member if the coordinator assigns its partitions.
    pub(crate) async fn heartbeat(&self, sender: &ConsumerId) -> Result<Option<Consumer>, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.renew_consumer(self.id.as_str(), sender).await?)
    }

    /// Renews a member's session under `group.protocol=consumer`, and returns the member.
    pub(crate) async fn renew_member(&self, sender: &ConsumerId) -> Result<Consumer, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.renew_member(self.id.as_str(), sender).await?)
    }

    /// Applies a heartbeat under `group.protocol=consumer`.
    pub(crate) async fn reconcile(
        &self,
        sender: &ConsumerId,
        heartbeat: Reconcile,
    ) -> Result<(MemberProgress, v1::ConsumerGroupState), ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.reconcile_member(self.id.as_str(), &self.owner(), sender, heartbeat).await?)
    }

    /// Applies the heartbeat of a `member` of a share group. Returns the member with its epoch.
    pub(crate) async fn update_sharer(
        &self,
        sender: &ConsumerId,
        member: Consumer,
    ) -> Result<Consumer, ConsumerGroupError> {
        self.authorize_change().await?;
        Ok(self.replica.update_sharer(self.id.as_str(), &self.owner(), sender, member).await?)
    }

    /// Stores offsets with the present time. Those of a `transaction` stay pending until its marker arrives.
    pub(crate) async fn commit(
        &self,
        sender: Option<ConsumerId>,
        mut offsets: Vec<CommittedOffset>,
        transaction: Option<v1::TransactionKey>,
    ) -> Result<usize, ConsumerGroupError> {
        let now = self.permit.shared().environment.clock.wall();
        for offset in &mut offsets {
            offset.committed_at = now.get();
        }
        let retention_ms = self.permit.shared().settings.kafka_offsets_retention_ms;
        self.change(sender, Action::Commit(Commit { offsets, retention_ms, transaction })).await
    }

    /// Applies any action except a join. Returns the number of changes that the coordinator reports; 0 if nothing has
    /// changed.
    pub(crate) async fn change(&self, sender: Option<ConsumerId>, action: Action) -> Result<usize, ConsumerGroupError> {
        let _busy = self.permit.shared().active_requests.token();
        self.authorize_change().await?;
        Ok(self.replica.change_consumers(self.id.as_str(), &self.owner(), sender, action).await?)
    }

    async fn authorize_change(&self) -> Result<(), ConsumerGroupError> {
        self.permit
            .for_need(Need::ConsumerGroup(self.changing, self.id.clone()))
            .await
            .map_err(ConsumerGroupError::Request)?;
        Ok(())
    }

    fn owner(&self) -> Owner {
        self.permit.caller().owner()
    }
}

/// Returns true if the caller may see the consumer group with the id `group`.
pub(super) fn sees(permit: &Permit, group: &str) -> bool {
    group.parse().is_ok_and(|id| permit.caller().may(&Need::ConsumerGroup(Operation::Describe, id)))
}

fn unknown(id: &ConsumerGroupId) -> v1::Error {
    v1::Error { message: format!("there is no consumer group {id}"), ..v1::Error::unknown_reader_group(id.as_str()) }
}

/// Summarizes a consumer group. The lag is left at 0, because it needs the ends of the logs.
fn summary(id: &str, group: &ConsumerGroup) -> v1::ConsumerGroupSummary {
    let mut pending_producers: Vec<i64> = group.pending.keys().map(|(producer, _)| *producer).collect();
    pending_producers.dedup();
    v1::ConsumerGroupSummary {
        group: id.to_owned(),
        state: group.state.into(),
        protocol_type: group.protocol_type.clone(),
        generation: group.generation,
        members: group.members.len() as u64,
        partitions: group.offsets.len() as u64,
        lag: 0,
        is_server_assigned: group.is_server_assigned,
        pending_producers,
        owner: group.owner.user().to_owned(),
    }
}
