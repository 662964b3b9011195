//! The requests that commit, fetch and delete the offsets of consumer groups.
//!
//! An offset is stored under the id of the partition's log, not under the topic's name. So a topic that is deleted and
//! created again begins without offsets.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::ready;
use quipu_formats::stored::consumer_group_command::{Action as GroupAction, DeleteOffsets};
use quipu_formats::stored::{CommittedOffset, ConsumerId};
use quipu_kafka::{
    ErrorCode, offset_commit as commit, offset_delete as delete, offset_fetch as fetch, txn_offset_commit as txn,
};
use quipu_node::Enlistment;
use quipu_protocol::LogId;
use quipu_protocol::access::Action;
use quipu_protocol::v1::TransactionalProducer;
use quipu_state::ConsumerGroup;

use super::call::{ByPartition, Call, TopicKey, check_count, int, respond, successes};
use super::failure::{Close, Failure};
use super::leader_epochs::{NO_EPOCH, epoch_to_commit};
use crate::security::Need;
use crate::services::{ConsumerGroupHandle, MAX_OFFSET_METADATA_BYTES};

/// The offset in a response for a partition that has no committed offset.
const NO_OFFSET: i64 = -1;

/// The offset in a response for a partition whose offset an open transaction may still change.
///
/// librdkafka reads this value as "ask the coordinator". [`NO_OFFSET`] would not do: if the assignment has changed
/// during the request, librdkafka ignores the error code, and would conclude that nothing was committed.
const UNSTABLE_OFFSET: i64 = -1_000;

/// An offset that a client wants to commit.
struct SentOffset {
    offset: i64,
    leader_epoch: i32,
    metadata: String,
}

/// Answers OffsetCommit, which stores offsets outside of a transaction.
pub(super) async fn offset_commit(call: &Call, request: commit::Request) -> Result<commit::Response, Close> {
    let offset = |partition: commit::RequestPartition| {
        let sent = SentOffset {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.unwrap_or_default(),
        };
        (partition.partition_index, sent)
    };
    let requested = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partitions.into_iter().map(offset).collect()))
        .collect();
    let sender = ConsumerId {
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
    };
    // A client that has assigned its partitions itself is no member, and sends a negative generation.
    let is_member = sender.generation >= 0;
    let sender = is_member.then_some(sender);
    let store = |offsets| async {
        let group = call.group(&request.group_id).await?;
        Ok(group.commit(sender, offsets, None).await?)
    };
    let topics = match denial_of_group(call, &request.group_id).await {
        Some(denial) => refuse_all(requested, denial),
        None => commit_with(call, requested, store).await,
    };
    Ok(commit::Response { topics, throttle_time_ms: 0 })
}

/// Stores offsets as part of a transaction. The coordinator of the consumer group takes part in it like a log: it keeps
/// the offsets pending until the transaction's marker arrives.
pub(super) async fn txn_offset_commit(call: &Call, request: txn::Request) -> Result<txn::Response, Close> {
    let offset = |partition: txn::RequestPartition| {
        let sent = SentOffset {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata.unwrap_or_default(),
        };
        (partition.partition_index, sent)
    };
    let requested = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partitions.into_iter().map(offset).collect()))
        .collect();
    let sender = ConsumerId {
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id,
    };
    let is_member = sender.generation >= 0 || !sender.member.is_empty();
    let sender = is_member.then_some(sender);
    let producer = TransactionalProducer { id: request.producer_id, epoch: request.producer_epoch.into() };
    let store = |offsets| async {
        let transaction = call.transaction(&request.transactional_id).await?;
        let group = call.group(&request.group_id).await?;
        let coordinator = ConsumerGroupHandle::coordinator(&call.directory, Action::Read, &request.group_id)
            .await
            .map_err(Failure::of_group)?;
        let knows_abortable = call.header.version >= 4;
        // Version 5 belongs to transaction protocol 2, in which the client sends no AddOffsetsToTxn first.
        let enlistment = if call.header.version >= 5 { Enlistment::Add } else { Enlistment::Verify };
        let key = transaction
            .enlist(producer, &[coordinator], enlistment)
            .await
            .map_err(|error| Failure::of_enlisting(error, knows_abortable))?;
        let stored = group.commit(sender, offsets, Some(key)).await;
        stored.map_err(|error| {
            Failure::from(error).replacing(ErrorCode::STALE_MEMBER_EPOCH, ErrorCode::ILLEGAL_GENERATION)
        })
    };
    let denial = match call.transaction(&request.transactional_id).await {
        Err(Failure { code: code @ ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, .. }) => Some(code),
        _ => denial_of_group(call, &request.group_id).await,
    };
    let topics = match denial {
        Some(denial) => refuse_all(requested, denial),
        None => commit_with(call, requested, store).await,
    };
    Ok(txn::Response { topics, throttle_time_ms: 0 })
}

/// Returns an error code if the sender may not commit in the group. Kafka reports that before any error of a topic.
async fn denial_of_group(call: &Call, group_id: &str) -> Option<ErrorCode> {
    let need = Need::ConsumerGroup(Action::Read, group_id.parse().ok()?);
    let error = call.directory.require(need).await.err()?;
    Some(Failure::of_group(error).code)
}

fn refuse_all<T>(requested: ByPartition<T>, error_code: ErrorCode) -> Vec<commit::ResponseTopic> {
    let partition = |partition_index, _| commit::ResponsePartition { partition_index, error_code };
    respond(requested, partition, |key, partitions| commit::ResponseTopic { name: key.name, partitions })
}

/// Checks each offset with its metadata, and passes the valid ones to `store`.
///
/// If `store` fails, its error is also reported for the partitions whose metadata is too large. The error may be the
/// only sign to a member that it must join its group again.
async fn commit_with<F: Future<Output = Result<usize, Failure>>>(
    call: &Call,
    requested: ByPartition<SentOffset>,
    store: impl FnOnce(Vec<CommittedOffset>) -> F,
) -> Vec<commit::ResponseTopic> {
    let outcomes = call.for_partitions(&[Action::Read], requested, |partition, sent| {
        let SentOffset { offset, leader_epoch, metadata } = sent;
        let leader_epoch = epoch_to_commit(&partition, leader_epoch);
        let fits = metadata.len() <= MAX_OFFSET_METADATA_BYTES;
        let offset =
            CommittedOffset { log: partition.id().get(), offset, leader_epoch, metadata, ..Default::default() };
        // `None` marks an offset whose metadata is too large. It is not stored.
        Box::pin(ready(Ok(fits.then_some(offset))))
    });
    let outcomes = outcomes.await;
    let offsets = successes(&outcomes);
    let committed = if offsets.is_empty() { Ok(0) } else { store(offsets.into_iter().flatten().collect()).await };
    let committed = committed
        .map_err(|failure| failure.replacing(ErrorCode::GROUP_MAX_SIZE_REACHED, ErrorCode::INVALID_COMMIT_OFFSET_SIZE));
    let partition = |partition_index, outcome: Result<Option<CommittedOffset>, Failure>| {
        let error_code = match outcome {
            Err(_) => code_of(&outcome),
            Ok(None) if committed.is_ok() => ErrorCode::OFFSET_METADATA_TOO_LARGE,
            Ok(_) => code_of(&committed),
        };
        commit::ResponsePartition { partition_index, error_code }
    };
    respond(outcomes, partition, |key, partitions| commit::ResponseTopic { name: key.name, partitions })
}

/// Answers OffsetFetch. A request names one consumer group before version 8, and a list of groups from then on.
pub(super) async fn offset_fetch(call: &Call, request: fetch::Request) -> Result<fetch::Response, Close> {
    if call.header.version < 8 {
        let fetch::ResponseGroup { topics, error_code, .. } =
            fetch_group_offsets(call, request.group_id, request.topics, request.require_stable).await;
        return Ok(fetch::Response { topics, error_code, ..Default::default() });
    }
    check_count(request.groups.len())?;
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group in request.groups {
        if seen.insert(group.group_id.clone()) {
            groups.push(fetch_group_offsets(call, group.group_id, group.topics, request.require_stable).await);
        }
    }
    Ok(fetch::Response { groups, ..Default::default() })
}

/// The offsets of a consumer group at one moment.
#[derive(Default)]
struct Offsets {
    committed: BTreeMap<LogId, CommittedOffset>,
    /// Logs with a pending offset, if the client wants only stable ones.
    unstable: BTreeSet<LogId>,
}

/// Returns the offsets of one consumer group for the `requested` partitions. If that is `None`, returns all its offsets
/// in the topics that the sender may see.
async fn fetch_group_offsets(
    call: &Call,
    group_id: String,
    requested: Option<Vec<fetch::RequestTopic>>,
    requires_stable: bool,
) -> fetch::ResponseGroup {
    let offsets = read_offsets(call, &group_id, requires_stable).await;
    let error_code = code_of(&offsets);
    let offsets = offsets.unwrap_or_default();
    let logs = match requested {
        Some(requested) => call.logs_of(&[Action::Describe], distinct_partitions(requested)).await,
        None => partitions_with_offsets(call, &offsets),
    };
    let partition = |partition_index, log| fetched_partition(partition_index, &log, &offsets, error_code);
    let topics = respond(logs, partition, |key, partitions| fetch::ResponseTopic { name: key.name, partitions });
    fetch::ResponseGroup { group_id, topics, error_code }
}

async fn read_offsets(call: &Call, group_id: &str, requires_stable: bool) -> Result<Offsets, Failure> {
    // In an outdated catalog, a topic's name could still refer to a deleted log. The client would then get the deleted
    // log's offset for the new topic of the same name.
    let refreshed = call.directory.refresh().await;
    let read = |group: &ConsumerGroup| {
        let mut unstable = BTreeSet::new();
        if requires_stable {
            unstable = group.pending.keys().map(|(_, log)| *log).collect();
        }
        Offsets { committed: group.offsets.clone(), unstable }
    };
    let group = call.group_for(Action::Describe, group_id).await?;
    let offsets = group.look(|group| group.map(read).unwrap_or_default()).await?;
    // This node is the coordinator, so the client has only to wait for the catalog. After any other code, librdkafka does
    // not ask again, and leaves the partitions unread until the next rebalance.
    refreshed.map_err(|error| Failure::from(error).or_retry_with(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS))?;
    Ok(offsets)
}

/// Merges the topics and partitions that a request names more than once.
fn distinct_partitions(requested: Vec<fetch::RequestTopic>) -> Vec<(TopicKey, Vec<i32>)> {
    let mut distinct = BTreeMap::<_, BTreeSet<i32>>::new();
    for topic in requested {
        distinct.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    distinct.into_iter().map(|(name, numbers)| (name.into(), numbers.into_iter().collect())).collect()
}

/// Returns the partitions that have a committed offset, as far as the caller may see them.
fn partitions_with_offsets(call: &Call, offsets: &Offsets) -> ByPartition<Result<LogId, Failure>> {
    let mut topics = BTreeMap::<TopicKey, Vec<_>>::new();
    for log in offsets.committed.keys() {
        if let Some((topic, number)) = call.directory.name_of(*log) {
            topics.entry(topic.to_string().into()).or_default().push((int(number), Ok(*log)));
        }
    }
    topics.into_iter().collect()
}

/// Builds the response for one partition. The partition's own error takes precedence over `group_code`, the error of
/// the whole consumer group.
fn fetched_partition(
    partition_index: i32,
    log: &Result<LogId, Failure>,
    offsets: &Offsets,
    group_code: ErrorCode,
) -> fetch::ResponsePartition {
    let answer = |committed_offset, metadata: &str, error_code| fetch::ResponsePartition {
        partition_index,
        committed_offset,
        metadata: Some(metadata.to_owned()),
        error_code,
        ..Default::default()
    };
    let error_code = match code_of(log) {
        // An unknown partition merely has no offset.
        ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => group_code,
        code => code,
    };
    let Ok(log) = log else { return answer(NO_OFFSET, "", error_code) };
    if offsets.unstable.contains(log) {
        return answer(UNSTABLE_OFFSET, "", ErrorCode::UNSTABLE_OFFSET_COMMIT);
    }
    match offsets.committed.get(log) {
        Some(committed) => fetch::ResponsePartition {
            committed_leader_epoch: committed.leader_epoch.unwrap_or(NO_EPOCH),
            ..answer(committed.offset, &committed.metadata, error_code)
        },
        None => answer(NO_OFFSET, "", error_code),
    }
}

/// Answers OffsetDelete.
pub(super) async fn offset_delete(call: &Call, request: delete::Request) -> Result<delete::Response, Close> {
    let requested = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partitions.iter().map(|partition| partition.partition_index).collect()))
        .collect();
    let deleted = delete_offsets(call, &request.group_id, requested).await;
    let error_code = code_of(&deleted);
    let partition = |partition_index, log| delete::ResponsePartition { partition_index, error_code: code_of(&log) };
    let topic = |key: TopicKey, partitions| delete::ResponseTopic { name: key.name, partitions };
    let topics = respond(deleted.unwrap_or_default(), partition, topic);
    Ok(delete::Response { error_code, topics, throttle_time_ms: 0 })
}

/// Deletes the offsets of the `requested` partitions, except in topics that a member reads. Returns each partition's
/// outcome.
async fn delete_offsets(
    call: &Call,
    group_id: &str,
    requested: Vec<(TopicKey, Vec<i32>)>,
) -> Result<ByPartition<Result<LogId, Failure>>, Failure> {
    let group = call.group_for(Action::Delete, group_id).await?;
    let subscribed = group.look(subscriptions).await??;
    let mut logs = call.logs_of(&[Action::Read], requested).await;
    for (topic, partitions) in &mut logs {
        if !subscribed.contains(&topic.name) {
            continue;
        }
        for (_, log) in partitions.iter_mut().filter(|(_, log)| log.is_ok()) {
            *log = Err(Failure::new(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC, "a member reads the topic"));
        }
    }
    let deletion = DeleteOffsets { logs: successes(&logs).into_iter().map(LogId::get).collect() };
    group.change(None, GroupAction::DeleteOffsets(deletion)).await?;
    Ok(logs)
}

/// Returns the topics that the members of a consumer group read. Fails if the group does not exist, or if its members
/// are not consumers, so that their topics are unknown.
fn subscriptions(group: Option<&ConsumerGroup>) -> Result<BTreeSet<String>, Failure> {
    match group {
        None => Err(Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, "there is no such group")),
        Some(group) if !group.members.is_empty() && group.protocol_type != "consumer" => {
            Err(Failure::new(ErrorCode::NON_EMPTY_GROUP, "the group has members"))
        }
        Some(group) => Ok(group.members.values().flat_map(|member| &member.topics).cloned().collect()),
    }
}

/// Returns the error code for `outcome`. An unavailable node is reported as an unavailable coordinator.
fn code_of<T>(outcome: &Result<T, Failure>) -> ErrorCode {
    Failure::of(outcome).or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE).code
}
