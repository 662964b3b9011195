//! Consumer groups for operators: the calls of `quipu.v1`, and lags for metrics.

use std::collections::BTreeMap;

use quipu_formats::stored::consumer_group_command::Action;
use quipu_formats::stored::{Blank, CommittedOffset};
use quipu_node::{Locations, RaftNode};
use quipu_protocol::access::Action::Read;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, v1};
use quipu_raft::Role;
use quipu_state::{ConsumerGroup, CoordinatorError, Refused};

use super::{GroupError, GroupHandle, MAX_OFFSET_METADATA_BYTES, sees, summary, unknown};
use crate::services::directory::Directory;
use crate::services::permit::Permit;
use crate::services::reader_groups::{of_coordinator, of_lookup};
use crate::services::{check_length, page_size};

/// The committed offsets of a group.
type Offsets = Vec<(LogId, u64)>;

pub(in crate::services) async fn list_consumer_groups(
    permit: &Permit,
    request: v1::ListConsumerGroupsRequest,
) -> Result<v1::ListConsumerGroupsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    let directory = Directory::of(permit).await?;
    let (replica, coordinators) = match permit.node().coordinator_numbered(request.coordinator as usize).await {
        Ok(numbered) => numbered,
        Err(error) => return of_lookup(error).map_or_else(|| Ok(v1::ListConsumerGroupsResponse::default()), Err),
    };
    let listed = replica.consumer_groups(|groups| {
        let mut later = groups.iter().filter(|(id, _)| **id > request.after && sees(permit, id));
        let page: Vec<_> =
            later.by_ref().take(limit).map(|(id, group)| (summary(id, group), offsets_of(group))).collect();
        (page, later.next().is_some())
    });
    let (mut page, more) = listed.await.map_err(|error| of_coordinator(permit.node(), &replica, error))?;
    for (_, offsets) in &mut page {
        offsets.retain(|(log, _)| directory.name_of(*log).is_some());
    }
    let ranges = ranges_of(permit.node(), &page).await;
    let with_lag = |(summary, offsets): (_, Offsets)| v1::ConsumerGroupSummary {
        partitions: offsets.len() as u64,
        lag: offsets.into_iter().filter_map(|(log, offset)| lag(&ranges, log, offset)).sum(),
        ..summary
    };
    let coordinators = coordinators.try_into().unwrap_or(u32::MAX);
    Ok(v1::ListConsumerGroupsResponse { groups: page.into_iter().map(with_lag).collect(), more, coordinators })
}

pub(in crate::services) async fn describe_consumer_group(
    permit: &Permit,
    request: v1::DescribeConsumerGroupRequest,
) -> Result<v1::DescribeConsumerGroupResponse, v1::Error> {
    let directory = Directory::of(permit).await?;
    let handle = GroupHandle::open(&directory, &request.group).await?;
    let group = handle
        .look(|group| group.cloned().ok_or_else(|| unknown(&handle.id)))
        .await
        .map_err(|error| refusal(&handle, error))??;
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
    partitions.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    Ok(v1::DescribeConsumerGroupResponse {
        group: Some(v1::ConsumerGroupSummary {
            lag: partitions.iter().filter_map(|partition| partition.lag).sum(),
            ..summary(&request.group, &group)
        }),
        protocol: group.protocol,
        members: group
            .members
            .into_values()
            .map(|member| v1::ConsumerDescription {
                member: member.id,
                instance: member.instance,
                client: member.client,
                host: member.host,
            })
            .collect(),
        partitions,
    })
}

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
        let log = directory.partition(&[Read], &*directory.topic(Read, &topic).await?, partition).await?.id().get();
        offsets.push(CommittedOffset { log, offset, metadata, ..Default::default() });
    }
    GroupHandle::coordinator(&directory, &request.group).await?;
    let handle = GroupHandle::open(&directory, &request.group).await?;
    handle.commit(None, offsets, None).await.map_err(|error| refusal(&handle, error))?;
    Ok(v1::ConsumerGroupChanged { changed: true })
}

pub(in crate::services) async fn delete_consumer_group(
    permit: &Permit,
    request: v1::DeleteConsumerGroupRequest,
) -> Result<v1::ConsumerGroupChanged, v1::Error> {
    let handle = match GroupHandle::open(&Directory::of(permit).await?, &request.group).await {
        Err(v1::Error { kind: Some(Kind::UnknownReaderGroup(_)), .. }) => {
            return Ok(v1::ConsumerGroupChanged::default());
        }
        opened => opened?,
    };
    // The offsets of an open transaction keep a group in use.
    if let Ok(true) = handle.look(|group| group.is_some_and(|group| !group.pending.is_empty())).await {
        permit.node().transactions().fetch_markers(handle.replica.group().key().group).await;
    }
    let changed = match handle.change(None, Action::Delete(Blank {})).await {
        Err(GroupError::Coordinator(CoordinatorError::Refused(Refused::UnknownGroup | Refused::OtherKind))) => false,
        deleted => deleted.map_err(|error| refusal(&handle, error))? > 0,
    };
    Ok(v1::ConsumerGroupChanged { changed })
}

/// Group, topic and lag, for the groups that this node coordinates.
pub(crate) async fn group_lags(node: &RaftNode) -> Vec<(String, String, u64)> {
    let mut groups = Vec::new();
    for replica in node.local_coordinators() {
        if replica.has_consumer_groups() && replica.group().status().role == Role::Leader {
            // After an error, another node reports them.
            let _ = replica
                .consumer_groups(|all| groups.extend(all.iter().map(|(id, group)| (id.clone(), offsets_of(group)))))
                .await;
        }
    }
    let ranges = ranges_of(node, &groups).await;
    let mut lags = BTreeMap::<_, u64>::new();
    for (group, offsets) in &groups {
        for ((topic, _), lag) in
            offsets.iter().filter_map(|(log, offset)| node.topic_of(*log).zip(lag(&ranges, *log, *offset)))
        {
            *lags.entry((group, topic.name.to_string())).or_default() += lag;
        }
    }
    lags.into_iter().map(|((group, topic), lag)| (group.clone(), topic, lag)).collect()
}

fn offsets_of(group: &ConsumerGroup) -> Offsets {
    group.offsets.iter().filter_map(|(log, committed)| Some((*log, committed.offset.try_into().ok()?))).collect()
}

async fn ranges_of<T>(node: &RaftNode, groups: &[(T, Offsets)]) -> Locations {
    let logs = groups.iter().flat_map(|(_, offsets)| offsets).map(|(log, _)| *log).collect();
    if groups.is_empty() { Locations::default() } else { Box::pin(node.leaders().locate_with_ranges(&logs)).await }
}

fn lag(ranges: &Locations, log: LogId, offset: u64) -> Option<u64> {
    ranges.logs.get(&log)?.range.map(|range| range.end().get().saturating_sub(offset.max(range.start().get())))
}

/// The member to which each partition is assigned.
fn holders(node: &RaftNode, group: &ConsumerGroup) -> BTreeMap<LogId, String> {
    let mut holders = BTreeMap::new();
    for member in group.members.values().filter(|_| group.protocol_type == "consumer") {
        let assigned = member.progress.iter().flat_map(|progress| &progress.assigned);
        let logs = assigned.filter_map(|partition| {
            node.topic_of(LogId::new(partition.topic))?.0.partitions.get(partition.number as usize).copied()
        });
        holders.extend(logs.map(|log| (log, member.id.clone())));
        for (topic, numbers) in quipu_kafka::consumer::assigned_partitions(&member.assignment).unwrap_or_default() {
            let Some(topic) = node.topic(&topic) else { continue };
            let logs = numbers.into_iter().filter_map(|number| topic.partitions.get(usize::try_from(number).ok()?));
            holders.extend(logs.map(|log| (*log, member.id.clone())));
        }
    }
    holders
}

fn refusal(handle: &GroupHandle, error: GroupError) -> v1::Error {
    match error {
        GroupError::Request(error) => error,
        GroupError::Coordinator(error) => of_coordinator(handle.permit.node(), &handle.replica, error),
    }
}
