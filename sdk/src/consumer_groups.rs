//! Administration of the consumer groups of Kafka's clients. This library does not join them.

use quipu_protocol::v1::consumer_groups_client::ConsumerGroupsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ConsumerGroupId, Offset, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, NodeResponse, Target};
use crate::options::setters;
use crate::wire::FromMessage;
use crate::{Client, GroupError, RequestError};

/// A consumer group with its members and offsets. Its texts may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

/// A consumer group, without its members and offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerGroupSummary {
    /// Its id: 1 to 1,024 bytes of any characters.
    pub group: String,
    /// Its state.
    pub state: ConsumerGroupState,
    /// Kind of its members, such as `consumer` or `connect`; empty if the group has only ever stored offsets.
    pub protocol_type: String,
    /// Its generation.
    pub generation: i32,
    /// Number of its members.
    pub members: u64,
    /// Number of partitions with a committed offset.
    pub partitions: u64,
    /// Records after the committed offsets, in the partitions that are available.
    pub lag: u64,
    /// User against whose quotas it counts; empty if there is none.
    pub owner: String,
    /// True with `group.protocol=consumer` (KIP-848).
    pub is_server_assigned: bool,
    /// Producers whose open transactions have offsets of the group. Its consumers cannot start meanwhile.
    pub pending_producers: Vec<i64>,
}

/// State of a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ConsumerGroupState {
    /// It has no members.
    #[default]
    Empty,
    /// It waits for its members to join again.
    PreparingRebalance,
    /// It waits for the assignments of its leading member.
    CompletingRebalance,
    /// Each member has its assignment.
    Stable,
    /// A state of a later release, which this client does not know.
    Unknown,
}

/// A member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerDescription {
    /// Its member id.
    pub member: String,
    /// Its instance id, if it is a static member.
    pub instance: Option<String>,
    /// Its client id.
    pub client: String,
    /// Host from which it connects.
    pub host: String,
}

/// Progress of a consumer group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumedPartition {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// Offset of the next record to consume; `None` before the first commit.
    pub offset: Option<Offset>,
    /// End of the log; `None` if no replica is available.
    pub end: Option<Offset>,
    /// Number of existing records from `offset` on; `None` if `offset` or `end` is.
    pub lag: Option<u64>,
    /// Member to which it is assigned; empty for none.
    pub member: String,
}

/// An offset for [`Client::seek_consumer_group`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionOffset {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// Offset of the next record to consume.
    pub offset: Offset,
    /// Text that consumers get with the offset, of at most 4,096 bytes. Default: empty.
    pub metadata: String,
}

setters!(PartitionOffset { metadata: impl Into<String> });

impl PartitionOffset {
    /// Creates an offset without metadata.
    pub fn new(topic: impl Into<String>, partition: u32, offset: Offset) -> Self {
        Self { topic: topic.into(), partition, offset, metadata: String::new() }
    }

    fn on_wire(&self) -> v1::PartitionOffset {
        let Self { topic, partition, offset, metadata } = self.clone();
        v1::PartitionOffset { topic, partition, offset: offset.get(), metadata }
    }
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
            groups.extend(page.groups.into_iter().map(ConsumerGroupSummary::of));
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
            Some(ConsumerGroupDescription {
                group: FromMessage::of(group?),
                protocol,
                members: FromMessage::of(members),
                partitions: FromMessage::of(partitions),
            })
        }))
    }

    /// Sets offsets of a consumer group, which is created if it does not exist. Fails if it has members.
    /// May be repeated.
    pub async fn seek_consumer_group(
        &self,
        group: &ConsumerGroupId,
        offsets: &[PartitionOffset],
    ) -> Result<(), GroupError> {
        let offsets: Vec<_> = offsets.iter().map(PartitionOffset::on_wire).collect();
        let request = || v1::SeekConsumerGroupRequest { group: group.to_string(), offsets: offsets.clone() };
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
