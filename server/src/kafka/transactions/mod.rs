//! The requests of transactional producers.
//!
//! 1. [`init`] gives the producer its id and epoch, and fences its predecessors.
//! 2. Each partition and group joins the transaction, as in the table below. Produce asks [`enlist`] for the key under
//!    which it appends.
//! 3. [`end_txn()`] has the coordinator decide, in [`TransactionHandle::end`](crate::services::TransactionHandle::end).
//!    The client gets its answer then. The markers follow without a further request.
//!
//! | version | a partition or a group joins a transaction | the producer epoch |
//! |---|---|---|
//! | 1 | by a request to the coordinator | lasts for many transactions |
//! | 2 (KIP-890) | by its first write | ends with each one, which fences late requests |

pub(super) mod administration;

use std::collections::BTreeSet;

use quipu_formats::stored::transaction_command::End;
use quipu_kafka::{
    ErrorCode, add_offsets_to_txn as add_offsets, add_partitions_to_txn as add, end_txn, init_producer_id, produce,
};
use quipu_node::Enlistment;
use quipu_protocol::LogId;
use quipu_protocol::access::Action;
use quipu_protocol::batch::{BatchHeader, Producer};
use quipu_protocol::v1::{TransactionKey, TransactionalProducer};

use super::call::{Call, TopicKey, respond, successes};
use super::failure::{Close, Failure};
use crate::services::{ANY_CONNECTION, ConsumerGroupHandle};

/// First version of InitProducerId whose clients know PRODUCER_FENCED.
const FENCED_SINCE_INIT: i16 = 4;
/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn whose clients know PRODUCER_FENCED.
const FENCED_SINCE: i16 = 2;
/// First version of Produce whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE_PRODUCE: i16 = 11;
/// First version of Produce that belongs to version 2 of transactions.
const V2_SINCE_PRODUCE: i16 = 12;
/// First version of EndTxn that belongs to version 2 of transactions.
const V2_SINCE_END_TXN: i16 = 5;

/// Answers InitProducerId for the transactional id `id`.
pub(super) async fn init(
    call: &Call,
    id: &str,
    request: &init_producer_id::Request,
) -> Result<init_producer_id::Response, ErrorCode> {
    let sender = (request.producer_id >= 0).then(|| producer(request.producer_id, request.producer_epoch));
    let timeout_ms = request.transaction_timeout_ms.try_into().unwrap_or(0);
    let initialized = async {
        let transaction = call.transaction(id).await?;
        transaction.init(sender, timeout_ms, 0).await.map_err(Failure::of_transaction)
    };
    match initialized.await {
        Ok(next) => Ok(init_producer_id::Response {
            producer_id: next.id,
            producer_epoch: epoch_of(next),
            ..Default::default()
        }),
        failed => Err(code_of(call, &failed, FENCED_SINCE_INIT)),
    }
}

/// Returns the transaction of a Produce request, with one call for all partitions. `None` if no batch has a producer.
pub(super) async fn enlist(
    call: &Call,
    id: &str,
    topics: &[produce::RequestTopic],
) -> Result<Option<Enlisted>, Failure> {
    let transaction = call.transaction(id).await?;
    let Some(sender) = first_producer(topics) else { return Ok(None) };

    let mut asked = Vec::new();
    for topic in topics {
        let key = TopicKey { name: topic.name.clone(), id: topic.topic_id.0 };
        asked.push((key, topic.partition_data.iter().map(|partition| partition.index).collect()));
    }
    let logs = successes(&call.logs_of(&[Action::Append], asked).await);

    let enlistment = if call.header.version >= V2_SINCE_PRODUCE { Enlistment::Add } else { Enlistment::Verify };
    match transaction.enlist(sender.into(), &logs, enlistment).await {
        Ok(key) => Ok(Some(Enlisted { key, logs: logs.into_iter().collect() })),
        Err(error) => {
            let failure = Failure::of_enlisting(error, call.header.version >= ABORTABLE_SINCE_PRODUCE);
            Err(failure.replacing(ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::NOT_ENOUGH_REPLICAS))
        }
    }
}

/// The producer of the first batch that names one.
fn first_producer(topics: &[produce::RequestTopic]) -> Option<Producer> {
    let partitions = topics.iter().flat_map(|topic| &topic.partition_data);
    let mut batches = partitions.filter_map(|partition| partition.records.0.first());
    batches.find_map(|batch| BatchHeader::parse(batch).ok()?.producer)
}

/// A transaction, and the logs of a request that its coordinator knows.
pub(super) struct Enlisted {
    key: TransactionKey,
    logs: BTreeSet<LogId>,
}

impl Enlisted {
    /// Fails for a partition that has appeared since. It would get no marker.
    pub(super) fn key_for(&self, log: LogId) -> Result<TransactionKey, Failure> {
        if !self.logs.contains(&log) {
            return Err(Failure::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, "the topic has changed"));
        }
        Ok(self.key.clone())
    }
}

/// Adds all partitions, or none.
pub(super) async fn add_partitions_to_txn(call: &Call, request: add::Request) -> Result<add::Response, Close> {
    let asked = request.v3_and_below_topics.into_iter().map(|topic| (topic.name.into(), topic.partitions)).collect();
    let logs = call.logs_of(&[Action::Append], asked).await;
    let added = async {
        let transaction = call.transaction(&request.v3_and_below_transactional_id).await?;
        if logs.iter().any(|(_, partitions)| partitions.iter().any(|(_, log)| log.is_err())) {
            return Err(Failure::new(ErrorCode::OPERATION_NOT_ATTEMPTED, ""));
        }
        let sender = producer(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        transaction.add(sender, &successes(&logs), call.connection).await.map_err(Failure::of_transaction)
    };
    let added = added.await;
    let partition = |partition_index, log: Result<_, _>| add::ResponsePartition {
        partition_index,
        partition_error_code: code_of(call, &log.and(added.clone()), FENCED_SINCE),
    };
    let topic = |key: TopicKey, results_by_partition| add::ResponseTopic { name: key.name, results_by_partition };
    Ok(add::Response { results_by_topic_v3_and_below: respond(logs, partition, topic), throttle_time_ms: 0 })
}

/// Adds the coordinator of a consumer group, so that the transaction can commit offsets of that group.
pub(super) async fn add_offsets_to_txn(
    call: &Call,
    request: add_offsets::Request,
) -> Result<add_offsets::Response, Close> {
    let added = async {
        let transaction = call.transaction(&request.transactional_id).await?;
        let coordinator =
            ConsumerGroupHandle::coordinator(&call.directory, &request.group_id).await.map_err(Failure::of_group)?;
        let sender = producer(request.producer_id, request.producer_epoch);
        transaction.add(sender, &[coordinator], call.connection).await.map_err(Failure::of_transaction)
    };
    Ok(add_offsets::Response { error_code: code_of(call, &added.await, FENCED_SINCE), throttle_time_ms: 0 })
}

/// Commits or aborts a transaction. The answer does not wait for the markers.
pub(super) async fn end_txn(call: &Call, request: end_txn::Request) -> Result<end_txn::Response, Close> {
    match decide(call, &request).await {
        Ok(next) => {
            Ok(end_txn::Response { producer_id: next.id, producer_epoch: epoch_of(next), ..Default::default() })
        }
        // A client that still waits for the answer repeats its request on a new connection.
        Err(Failure { code: ErrorCode::NETWORK_EXCEPTION, message }) => Err(Close(message.unwrap_or_default())),
        failed => Ok(end_txn::Response { error_code: code_of(call, &failed, FENCED_SINCE), ..Default::default() }),
    }
}

/// Has the coordinator decide. Returns the producer for the next transaction if the outcome is the requested one.
async fn decide(call: &Call, request: &end_txn::Request) -> Result<TransactionalProducer, Failure> {
    let sender = producer(request.producer_id, request.producer_epoch);
    let raises_epoch = call.header.version >= V2_SINCE_END_TXN;
    let end = End { commit: request.committed, raises_epoch, refuses_empty_commit: true };
    // In version 1, only its connection distinguishes a late request from that of the next transaction.
    let connection = if raises_epoch { ANY_CONNECTION } else { call.connection };
    let transaction = call.transaction(&request.transactional_id).await?;
    let ended = transaction.end(sender, end, connection).await.map_err(Failure::of_transaction)?;

    if request.committed && ended.is_committed {
        // Flink repeats a commit after a restart, when its id may have a new producer.
        return Ok(ended.next.unwrap_or(sender));
    }
    let fenced = || Failure::new(ErrorCode::INVALID_PRODUCER_EPOCH, "");
    let next = ended.next.ok_or_else(fenced)?;
    let is_aborted_as_requested = !request.committed && !ended.is_committed;
    if is_aborted_as_requested && (raises_epoch || next == sender) {
        return Ok(next);
    }
    if ended.is_committed || next == sender {
        // The transaction had the opposite outcome before this request.
        return Err(Failure::new(ErrorCode::INVALID_TXN_STATE, ""));
    }
    Err(fenced())
}

fn producer(id: i64, epoch: i16) -> TransactionalProducer {
    TransactionalProducer { id, epoch: epoch.into() }
}

fn epoch_of(producer: TransactionalProducer) -> i16 {
    producer.epoch.try_into().unwrap_or(i16::MAX)
}

/// The code for `outcome`. Clients know PRODUCER_FENCED only from the version `fenced_since` of the request on.
fn code_of<T>(call: &Call, outcome: &Result<T, Failure>, fenced_since: i16) -> ErrorCode {
    match Failure::of(outcome).or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE).code {
        ErrorCode::INVALID_PRODUCER_EPOCH if call.header.version >= fenced_since => ErrorCode::PRODUCER_FENCED,
        code => code,
    }
}
