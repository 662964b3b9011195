//! Administration of the consumer groups of Kafka's clients. This library does not join them.

use quipu_protocol::v1::consumer_groups_client::ConsumerGroupsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::{ConsumedPartition, ConsumerDescription, ConsumerGroupSummary, PartitionOffset};
use quipu_protocol::{ConsumerGroupId, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, NodeResponse, Target};
use crate::{Client, GroupError, RequestError};

/// A consumer group with its members and offsets. Its texts may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    /// The group.
    pub group: ConsumerGroupSummary,
    /// Assignor on which the members have agreed, such as `range`.
    pub protocol: String,
    /// Its members.
    pub members: Vec<ConsumerDescription>,
    /// Partitions with an offset or a member, by topic and number, as far as the user may see them.
    pub partitions: Vec<ConsumedPartition>,
}

impl Client {
    /// Lists all consumer groups, sorted by id.
    pub async fn consumer_groups(&self) -> Result<Vec<ConsumerGroupSummary>, RequestError> {
        let mut groups = Vec::<ConsumerGroupSummary>::new();
        let mut coordinator = 0;
        let mut after = String::new();
        loop {
            let request = || v1::ListConsumerGroupsRequest { coordinator, after: after.clone(), limit: 0 };
            let call = |channel| async { service(channel).list_consumer_groups(request()).await };
            let page = self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?.value;
            // A page without new ids would be requested forever.
            if let Some(last) = page.groups.last().filter(|last| page.more && last.group > after) {
                after = last.group.clone();
            } else {
                coordinator += 1;
                after = String::new();
            }
            groups.extend(page.groups);
            if coordinator >= page.coordinators {
                groups.sort_by(|one, other| one.group.cmp(&other.group));
                return Ok(groups);
            }
        }
    }

    /// Describes a consumer group; `None` if there is none. Wakes no log.
    pub async fn describe_consumer_group(
        &self,
        group: &ConsumerGroupId,
    ) -> Result<Option<ConsumerGroupDescription>, RequestError> {
        let request = || v1::DescribeConsumerGroupRequest { group: group.to_string() };
        let call = |channel| async { service(channel).describe_consumer_group(request()).await };
        let found = if_known(self.cluster().call(Target::Any, call).await)?;
        Ok(found.and_then(|v1::DescribeConsumerGroupResponse { group, protocol, members, partitions }| {
            Some(ConsumerGroupDescription { group: group?, protocol, members, partitions })
        }))
    }

    /// Sets offsets of a consumer group, which is created if it does not exist. Fails if it has members.
    /// May be repeated.
    pub async fn seek_consumer_group(
        &self,
        group: &ConsumerGroupId,
        offsets: &[PartitionOffset],
    ) -> Result<(), GroupError> {
        let request = || v1::SeekConsumerGroupRequest { group: group.to_string(), offsets: offsets.to_vec() };
        let call = |channel| async { service(channel).seek_consumer_group(request()).await };
        self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?;
        Ok(())
    }

    /// Deletes a consumer group with its offsets. Returns false if there was none. Fails if it has members.
    /// May be repeated.
    pub async fn delete_consumer_group(&self, group: &ConsumerGroupId) -> Result<bool, GroupError> {
        let request = || v1::DeleteConsumerGroupRequest { group: group.to_string() };
        let call = |channel| async { service(channel).delete_consumer_group(request()).await };
        Ok(if_known(self.cluster().call(Target::Any, call).await)?.is_some_and(|answer| answer.changed))
    }
}

fn service(channel: Channel) -> ConsumerGroupsClient {
    ConsumerGroupsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Returns the response; `None` if the group is unknown.
fn if_known<T>(answer: Result<NodeResponse<T>, CallError>) -> Result<Option<T>, RequestError> {
    match answer {
        Ok(answer) => Ok(Some(answer.value)),
        Err(CallError::Refused { refusal, .. }) if matches!(refusal.error.kind, Some(Kind::UnknownReaderGroup(_))) => {
            Ok(None)
        }
        Err(error) => Err(error.into_request_error()),
    }
}
