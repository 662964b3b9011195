//! Consumer groups for operators: the calls of `quipu.v1`, and lags for metrics.

use std::collections::BTreeMap;

use quipu_formats::stored::consumer_group_command::Action;
use quipu_formats::stored::{Blank, CommittedOffset, Consumer};
use quipu_node::{Locations, RaftNode};
use quipu_protocol::access::Action::{Delete, Describe, Read};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, v1};
use quipu_raft::Role;
use quipu_state::{ConsumerGroup, CoordinatorError, Refused};

use super::shares::{delete_queues, progress_of_groups};
use super::{ConsumerGroupError, ConsumerGroupHandle, MAX_OFFSET_METADATA_BYTES, sees, summary, unknown};
use crate::services::directory::Directory;
use crate::services::error_mapping::{of_coordinator, of_coordinator_lookup};
use crate::services::permit::Permit;
use crate::services::{check_length, page_size};

/// The committed offsets of a consumer group, each with its log.
type Offsets = Vec<(LogId, u64)>;

/// Lists a page of the consumer groups of one coordinator. Their lags count only the logs that the caller may see.
pub(in crate::services) async fn list_consumer_groups(
    permit: &Permit,
    request: v1::ListConsumerGroupsRequest,
) -> Result<v1::ListConsumerGroupsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    let directory = Directory::of(permit).await?;
    let (replica, coordinators) = match permit.node().coordinator_numbered(request.coordinator as usize).await {
        Ok(numbered) => numbered,
        Err(error) => match of_coordinator_lookup(error) {
            Some(error) => return Err(error),
            None => return Ok(v1::ListConsumerGroupsResponse::default()),
        },
    };
    let listed = replica.consumer_groups(|groups| {
        let mut remaining = groups.iter().filter(|(id, _)| **id > request.after && sees(permit, id));
        let listed: Vec<_> = remaining.by_ref().take(limit).collect();
        let page: Vec<_> = listed.iter().map(|(id, group)| (summary(id, group), offsets_of(group))).collect();
        (page, shared_topics_of(listed), remaining.next().is_some())
    });
    let (mut page, shared_topics, more) =
        listed.await.map_err(|error| of_coordinator(permit.node(), &replica, error))?;
    for (_, offsets) in &mut page {
        offsets.retain(|(log, _)| directory.name_of(*log).is_some());
    }
    let ranges = ranges_of(permit.node(), &page).await;
    let shared = progress_of_groups(&directory, &shared_topics).await;
    let with_lag = |(summary, offsets): (v1::ConsumerGroupSummary, Offsets)| {
        if let Some(queues) = shared.get(&summary.group) {
            let lag = queues.values().map(|progress| progress.lag).sum();
            return v1::ConsumerGroupSummary { partitions: queues.len() as u64, lag, ..summary };
        }
        v1::ConsumerGroupSummary {
            partitions: offsets.len() as u64,
            lag: offsets.into_iter().filter_map(|(log, offset)| lag(&ranges, log, offset)).sum(),
            ..summary
        }
    };
    let coordinators = coordinators.try_into().unwrap_or(u32::MAX);
    Ok(v1::ListConsumerGroupsResponse { groups: page.into_iter().map(with_lag).collect(), more, coordinators })
}

/// Describes a consumer group, with each partition that has an offset or is assigned to a member.
pub(in crate::services) async fn describe_consumer_group(
    permit: &Permit,
    request: v1::DescribeConsumerGroupRequest,
) -> Result<v1::DescribeConsumerGroupResponse, v1::Error> {
    let directory = Directory::of(permit).await?;
    let handle = ConsumerGroupHandle::open(&directory, Describe, &request.group).await?;
    let copy_of = |group: Option<&ConsumerGroup>| group.cloned().ok_or_else(|| unknown(&handle.id));
    let found = handle.look(copy_of).await.map_err(|error| refusal(&handle, error))?;
    let group = found?;
    let offsets: BTreeMap<_, _> = offsets_of(&group).into_iter().collect();
    let holders = holders(permit.node(), &group);
    let logs = offsets.keys().chain(holders.keys()).copied().collect();
    let ranges = permit.node().leaders().locate_with_ranges(&logs).await;
    let describe = |log: LogId| {
        let (topic, partition) = directory.name_of(log)?;
        let offset = offsets.get(&log).copied();
        Some(v1::ConsumedPartition {
            topic: topic.to_string(),
            partition,
            offset,
            end: ranges.logs.get(&log)?.range.map(|range| range.end().get()),
            lag: offset.and_then(|offset| lag(&ranges, log, offset)),
            member: holders.get(&log).cloned().unwrap_or_default(),
        })
    };
    let mut partitions: Vec<_> = logs.into_iter().filter_map(describe).collect();
    let mut summary = summary(&request.group, &group);
    if group.is_share_group() {
        partitions = shared_partitions(&directory, &request.group, &group).await;
        summary.partitions = partitions.len() as u64;
    }
    partitions.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    summary.lag = partitions.iter().filter_map(|partition| partition.lag).sum();
    let members = group.members.into_values().map(describe_member).collect();
    Ok(v1::DescribeConsumerGroupResponse { group: Some(summary), protocol: group.protocol, members, partitions })
}

/// Returns the topics of those of `groups` that are share groups.
fn shared_topics_of<'a>(
    groups: impl IntoIterator<Item = (&'a String, &'a ConsumerGroup)>,
) -> BTreeMap<String, Vec<LogId>> {
    let share_groups = groups.into_iter().filter(|(_, group)| group.is_share_group());
    share_groups.map(|(id, group)| (id.clone(), group.shared_topics.iter().copied().collect())).collect()
}

/// Describes the partitions in which the share group `id` has a queue. Its offset is the first unfinished one.
async fn shared_partitions(directory: &Directory, id: &str, group: &ConsumerGroup) -> Vec<v1::ConsumedPartition> {
    let topics = shared_topics_of([(&id.to_owned(), group)]);
    let mut partitions = Vec::new();
    for (log, progress) in progress_of_groups(directory, &topics).await.into_values().flatten() {
        let Some((topic, partition)) = directory.name_of(log) else { continue };
        partitions.push(v1::ConsumedPartition {
            topic: topic.to_string(),
            partition,
            offset: Some(progress.position),
            end: Some(progress.end),
            lag: Some(progress.lag),
            member: String::new(),
        });
    }
    partitions
}

fn describe_member(member: Consumer) -> v1::ConsumerDescription {
    v1::ConsumerDescription { member: member.id, instance: member.instance, client: member.client, host: member.host }
}

/// Sets offsets of a consumer group without members. Creates it if it does not exist.
pub(in crate::services) async fn seek_consumer_group(
    permit: &Permit,
    request: v1::SeekConsumerGroupRequest,
) -> Result<v1::ConsumerGroupChanged, v1::Error> {
    let directory = Directory::of(permit).await?;
    let mut offsets = Vec::new();
    for v1::PartitionOffset { topic, partition, offset, metadata } in request.offsets {
        check_length("metadata", metadata.len(), 0..=MAX_OFFSET_METADATA_BYTES)?;
        let offset = offset
            .try_into()
            .map_err(|_| v1::Error::too_large("the largest offset", i64::MAX.cast_unsigned(), offset))?;
        let topic = directory.topic(Read, &topic).await?;
        let log = directory.partition(&[Read], &topic, partition).await?.id().get();
        offsets.push(CommittedOffset { log, offset, metadata, ..Default::default() });
    }
    // The coordinators may not exist yet, and this creates them.
    ConsumerGroupHandle::coordinator(&directory, Read, &request.group).await?;
    let handle = ConsumerGroupHandle::open(&directory, Read, &request.group).await?;
    handle.commit(None, offsets, None).await.map_err(|error| refusal(&handle, error))?;
    Ok(v1::ConsumerGroupChanged { changed: true })
}

/// Deletes a consumer group that is not in use, or a share group with its queues. It is no error if there is none.
pub(in crate::services) async fn delete_consumer_group(
    permit: &Permit,
    request: v1::DeleteConsumerGroupRequest,
) -> Result<v1::ConsumerGroupChanged, v1::Error> {
    let handle = match ConsumerGroupHandle::open(&Directory::of(permit).await?, Delete, &request.group).await {
        Err(v1::Error { kind: Some(Kind::UnknownReaderGroup(_)), .. }) => {
            return Ok(v1::ConsumerGroupChanged::default());
        }
        opened => opened?,
    };
    // A group with pending offsets cannot be deleted. Their transaction may have ended already, without its marker
    // having arrived here. So the outstanding markers are fetched first.
    let has_pending_offsets = handle.look(|group| group.is_some_and(|group| !group.pending.is_empty())).await;
    if has_pending_offsets.unwrap_or(false) {
        permit.node().transactions().resolve_open_in(handle.replica.group().key().group).await;
    }
    let is_share_group = handle.look(|group| group.is_some_and(ConsumerGroup::is_share_group)).await;
    if is_share_group.map_err(|error| refusal(&handle, error))? {
        let outcomes = Box::pin(delete_queues(&handle, |_| true)).await.map_err(|error| refusal(&handle, error))?;
        outcomes.into_values().collect::<Result<(), _>>()?;
    }
    let changed = match handle.change(None, Action::Delete(Blank {})).await {
        Err(ConsumerGroupError::Coordinator(CoordinatorError::Refused(Refused::UnknownGroup | Refused::OtherKind))) => {
            false
        }
        deleted => deleted.map_err(|error| refusal(&handle, error))? > 0,
    };
    Ok(v1::ConsumerGroupChanged { changed })
}

/// Returns `(group id, topic, lag in records)` for each topic of each consumer group that this node coordinates.
pub(crate) async fn group_lags(node: &RaftNode) -> Vec<(String, String, u64)> {
    let mut groups = Vec::new();
    for replica in node.local_coordinators() {
        if !replica.has_consumer_groups() || replica.group().status().role != Role::Leader {
            continue;
        }
        let offsets = replica
            .consumer_groups(|all| all.iter().map(|(id, group)| (id.clone(), offsets_of(group))).collect::<Vec<_>>());
        // An error means that this node cannot confirm its leadership. The coordinator's next leader reports these
        // groups.
        if let Ok(offsets) = offsets.await {
            groups.extend(offsets);
        }
    }
    let ranges = ranges_of(node, &groups).await;
    let mut lags = BTreeMap::<_, u64>::new();
    for (id, offsets) in &groups {
        for (log, offset) in offsets {
            if let Some((topic, _)) = node.topic_of(*log)
                && let Some(lag) = lag(&ranges, *log, *offset)
            {
                *lags.entry((id, topic.name.to_string())).or_default() += lag;
            }
        }
    }
    lags.into_iter().map(|((id, topic), lag)| (id.clone(), topic, lag)).collect()
}

/// Returns the committed offsets without the negative ones, which are no positions in a log.
fn offsets_of(group: &ConsumerGroup) -> Offsets {
    group.offsets.iter().filter_map(|(log, committed)| Some((*log, committed.offset.try_into().ok()?))).collect()
}

/// Looks up the start and end offsets of all logs in which `groups` have offsets.
async fn ranges_of<T>(node: &RaftNode, groups: &[(T, Offsets)]) -> Locations {
    let logs = groups.iter().flat_map(|(_, offsets)| offsets).map(|(log, _)| *log).collect();
    if groups.is_empty() { Locations::default() } else { Box::pin(node.leaders().locate_with_ranges(&logs)).await }
}

/// Returns the number of offsets from `offset` to the end of `log`. Trimmed offsets do not count. Returns `None` if the
/// log's range is unknown.
fn lag(ranges: &Locations, log: LogId, offset: u64) -> Option<u64> {
    let range = ranges.logs.get(&log)?.range?;
    let next = offset.max(range.start().get());
    Some(range.end().get().saturating_sub(next))
}

/// Returns the id of the member to which each partition is assigned.
fn holders(node: &RaftNode, group: &ConsumerGroup) -> BTreeMap<LogId, String> {
    let mut holders = BTreeMap::new();
    // Other kinds of members, such as those of Kafka Connect, are not assigned partitions.
    if group.protocol_type != "consumer" {
        return holders;
    }
    for member in group.members.values() {
        for log in assigned_logs(node, member) {
            holders.insert(log, member.id.clone());
        }
    }
    holders
}

/// Returns the logs that are assigned to `member`. Under `group.protocol=consumer`, the coordinator keeps the
/// assignment in `progress`. In the classic protocol, the group's leader has encoded it in `assignment`.
fn assigned_logs(node: &RaftNode, member: &Consumer) -> Vec<LogId> {
    let mut logs = Vec::new();
    for partition in member.progress.iter().flat_map(|progress| &progress.assigned) {
        if let Some((topic, _)) = node.topic_of(LogId::new(partition.topic))
            && let Some(log) = topic.partitions.get(partition.number as usize)
        {
            logs.push(*log);
        }
    }
    for (name, numbers) in quipu_kafka::consumer::assigned_partitions(&member.assignment).unwrap_or_default() {
        let Some(topic) = node.topic(&name) else { continue };
        for number in numbers {
            if let Ok(number) = usize::try_from(number)
                && let Some(log) = topic.partitions.get(number)
            {
                logs.push(*log);
            }
        }
    }
    logs
}

fn refusal(handle: &ConsumerGroupHandle, error: ConsumerGroupError) -> v1::Error {
    match error {
        ConsumerGroupError::Request(error) => error,
        ConsumerGroupError::Coordinator(error) => of_coordinator(handle.permit.node(), &handle.replica, error),
    }
}
