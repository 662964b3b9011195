//! Consumer groups of Kafka's clients, at the coordinators that store them.

mod administration;

use quipu_formats::stored::consumer_group_command::{Action, Commit, Join, Reconcile};
use quipu_formats::stored::{CommittedOffset, Consumer, ConsumerId, MemberProgress, NamedBytes};
use quipu_protocol::{ConsumerGroupId, LogId, v1};
use quipu_state::{
    ConsumerGroup, CoordinatorError, CoordinatorReplica, ExpectedProtocol, JoinedGeneration, SyncedAssignment,
};

use super::directory::Directory;
use super::parse;
use super::permit::Permit;
use super::reader_groups::of_lookup;
use crate::security::Need;

pub(crate) use administration::group_lags;
pub(super) use administration::{
    delete_consumer_group, describe_consumer_group, list_consumer_groups, seek_consumer_group,
};

/// Largest size of the text that a consumer stores with an offset, as in Kafka.
pub(crate) const MAX_OFFSET_METADATA_BYTES: usize = 4_096;

/// Error of a request to a group.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GroupError {
    /// The request has not reached the coordinator.
    #[error("{}", .0.message)]
    Request(v1::Error),
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
}

/// A group that the caller may see. It need not exist. Changes check their own permission.
pub(crate) struct GroupHandle {
    permit: Permit,
    id: ConsumerGroupId,
    replica: CoordinatorReplica,
}

impl GroupHandle {
    /// Id of the coordinator of a group. Creates the coordinators if there are none.
    pub(crate) async fn coordinator(directory: &Directory, id: &str) -> Result<LogId, v1::Error> {
        let id: ConsumerGroupId = parse("group", id)?;
        let permit = directory.permit.for_need(Need::SeeConsumerGroup(id.clone())).await?;
        permit
            .node()
            .coordinator_id(id.stable_hash())
            .await
            .ok_or_else(|| v1::Error::unavailable("the coordinators cannot be created now"))
    }

    pub(crate) async fn open(directory: &Directory, id: &str) -> Result<Self, v1::Error> {
        let id: ConsumerGroupId = parse("group", id)?;
        let permit = directory.permit.for_need(Need::SeeConsumerGroup(id.clone())).await?;
        let replica = Box::pin(permit.node().coordinator_of_shard(id.stable_hash())).await;
        let replica = replica.map_err(|error| of_lookup(error).unwrap_or_else(|| unknown(&id)))?;
        Ok(Self { permit, id, replica })
    }

    /// The groups that this node coordinates and the caller may see, without their lags.
    pub(crate) async fn list_local(directory: &Directory) -> Result<Vec<v1::ConsumerGroupSummary>, GroupError> {
        directory.confirm_rules().await.map_err(GroupError::Request)?;
        let mut listed = Vec::new();
        for replica in directory.permit.node().local_coordinators() {
            match replica
                .consumer_groups(|groups| listed.extend(groups.iter().map(|(id, group)| summary(id, group))))
                .await
            {
                Ok(()) | Err(CoordinatorError::NotLeader { leader: Some(_) }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        listed.retain(|group| sees(&directory.permit, &group.group));
        Ok(listed)
    }

    /// Calls `look` with the group as of now.
    pub(crate) async fn look<T>(&self, look: impl FnOnce(Option<&ConsumerGroup>) -> T) -> Result<T, GroupError> {
        Ok(self.replica.consumer_groups(|groups| look(groups.get(self.id.as_str()))).await?)
    }

    pub(crate) async fn issue_member_id(&self, client: &str) -> Result<String, GroupError> {
        Ok(self.for_change().await?.issue_member_id(client).await?)
    }

    pub(crate) async fn join(&self, join: Join) -> Result<JoinedGeneration, GroupError> {
        Ok(self.for_change().await?.join_consumer(self.id.as_str(), &self.permit.caller().owner(), join).await?)
    }

    pub(crate) async fn sync(
        &self,
        sender: &ConsumerId,
        expected: &ExpectedProtocol,
        assignments: Vec<NamedBytes>,
    ) -> Result<SyncedAssignment, GroupError> {
        Ok(self
            .for_change()
            .await?
            .sync_consumer(self.id.as_str(), &self.permit.caller().owner(), sender, expected, assignments)
            .await?)
    }

    pub(crate) async fn heartbeat(&self, sender: &ConsumerId) -> Result<(), GroupError> {
        Ok(self.for_change().await?.renew_consumer(self.id.as_str(), sender).await?)
    }

    pub(crate) async fn renew_member(&self, sender: &ConsumerId) -> Result<Consumer, GroupError> {
        Ok(self.for_change().await?.renew_member(self.id.as_str(), sender).await?)
    }

    pub(crate) async fn reconcile(
        &self,
        sender: &ConsumerId,
        heartbeat: Reconcile,
    ) -> Result<(MemberProgress, v1::ConsumerGroupState), GroupError> {
        Ok(self
            .for_change()
            .await?
            .reconcile_member(self.id.as_str(), &self.permit.caller().owner(), sender, heartbeat)
            .await?)
    }

    pub(crate) async fn commit(
        &self,
        sender: Option<ConsumerId>,
        mut offsets: Vec<CommittedOffset>,
        transaction: Option<v1::TransactionKey>,
    ) -> Result<usize, GroupError> {
        let now = self.permit.shared().environment.clock.wall();
        for offset in &mut offsets {
            offset.committed_at = now.get();
        }
        let retention_ms = self.permit.shared().settings.kafka_offsets_retention_ms;
        self.change(sender, Action::Commit(Commit { offsets, retention_ms, transaction })).await
    }

    pub(crate) async fn change(&self, sender: Option<ConsumerId>, action: Action) -> Result<usize, GroupError> {
        let _busy = self.permit.shared().active_requests.token();
        Ok(self
            .for_change()
            .await?
            .change_consumers(self.id.as_str(), &self.permit.caller().owner(), sender, action)
            .await?)
    }

    async fn for_change(&self) -> Result<&CoordinatorReplica, GroupError> {
        self.permit
            .for_need(Need::ConsumerGroup(self.id.clone()))
            .await
            .map(|_| &self.replica)
            .map_err(GroupError::Request)
    }
}

pub(super) fn sees(permit: &Permit, group: &str) -> bool {
    group.parse().is_ok_and(|id| permit.caller().may(&Need::SeeConsumerGroup(id)))
}

fn unknown(id: &ConsumerGroupId) -> v1::Error {
    v1::Error { message: format!("there is no consumer group {id}"), ..v1::Error::unknown_reader_group(id.as_str()) }
}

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
