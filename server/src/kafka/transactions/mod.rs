//! The requests of transactional producers.
//!
//! 1. [`init`] gives the producer its id and epoch, and fences its predecessors.
//! 2. Each partition and consumer group joins the transaction, as in the table below. Produce calls [`enlist`] to get
//!    the [`TransactionKey`], which tells a log the transaction that a batch belongs to.
//! 3. [`end_txn()`] asks the coordinator to commit or abort, through
//!    [`TransactionHandle::end`](crate::services::TransactionHandle::end). The client is answered once the coordinator
//!    has decided. Each partition later gets a marker with the decision. It is stored as a control batch only if the
//!    transaction has records in that partition.
//!
//! | transaction protocol | a partition or a group joins a transaction | the producer epoch |
//! |---|---|---|
//! | 1 | by a request to the coordinator | lasts for many transactions |
//! | 2 (KIP-890) | by its first write | is raised after every transaction, which fences late requests |

pub(super) mod administration;

use std::collections::BTreeSet;

use quipu_formats::stored::transaction_command::End;
use quipu_kafka::{
    ErrorCode, add_offsets_to_txn as add_offsets, add_partitions_to_txn as add_partitions, end_txn, init_producer_id,
    produce,
};
use quipu_node::Enlistment;
use quipu_protocol::LogId;
use quipu_protocol::access::Action;
use quipu_protocol::batch::{BatchHeader, Producer};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::v1::{self, TransactionKey, TransactionalProducer};
use quipu_state::TransactionAnswer;

use super::call::{ByPartition, Call, TopicKey, respond, successes};
use super::failure::{Close, Failure};
use crate::services::{ANY_CONNECTION, ConsumerGroupHandle};

/// First version of InitProducerId whose clients know PRODUCER_FENCED.
const FENCED_SINCE_INIT: i16 = 4;
/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn whose clients know PRODUCER_FENCED.
const FENCED_SINCE: i16 = 2;
/// First version of Produce whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE_PRODUCE: i16 = 11;
/// First version of Produce that uses transaction protocol 2.
const V2_SINCE_PRODUCE: i16 = 12;
/// First version of EndTxn that uses transaction protocol 2.
const V2_SINCE_END_TXN: i16 = 5;
/// Kafka's InitProducerId carries no id by which the coordinator could recognize a retry.
const NO_REQUEST_ID: u64 = 0;

/// Answers InitProducerId for the transactional id `id`.
pub(super) async fn init(
    call: &Call,
    id: &str,
    request: &init_producer_id::Request,
) -> Result<init_producer_id::Response, ErrorCode> {
    // A producer that has no id yet sends a negative one.
    let sender = (request.producer_id >= 0).then(|| producer(request.producer_id, request.producer_epoch));
    // A negative timeout becomes 0, which is refused as invalid.
    let timeout_ms = request.transaction_timeout_ms.try_into().unwrap_or(0);
    match init_producer(call, id, sender, timeout_ms).await {
        Ok(next) => Ok(init_producer_id::Response {
            producer_id: next.id,
            producer_epoch: epoch_of(next),
            ..Default::default()
        }),
        Err(failure) => Err(code_for_client(call, failure, FENCED_SINCE_INIT)),
    }
}

/// Asks the coordinator of `id` for the next producer id and epoch.
async fn init_producer(
    call: &Call,
    id: &str,
    sender: Option<TransactionalProducer>,
    timeout_ms: u64,
) -> Result<TransactionalProducer, Failure> {
    let transaction = call.transaction(id).await?;
    transaction.init(sender, timeout_ms, NO_REQUEST_ID).await.map_err(Failure::of_transaction)
}

/// Adds the partitions of a Produce request to its transaction (protocol 2), or verifies that the client has added them
/// (protocol 1). One call to the coordinator covers all partitions. Returns `None` if no batch names a producer.
pub(super) async fn enlist(
    call: &Call,
    id: &str,
    topics: &[produce::RequestTopic],
) -> Result<Option<Enlisted>, Failure> {
    let transaction = call.transaction(id).await?;
    let Some(sender) = first_producer(topics) else { return Ok(None) };

    let mut requested = Vec::new();
    for topic in topics {
        let key = TopicKey { name: topic.name.clone(), id: topic.topic_id.0 };
        requested.push((key, topic.partition_data.iter().map(|partition| partition.index).collect()));
    }
    // A partition that cannot be opened is left out. Produce reports its error when it opens the partition again.
    let logs = successes(&call.logs_of(&[Action::Append], requested).await);

    let enlistment = if call.header.version >= V2_SINCE_PRODUCE { Enlistment::Add } else { Enlistment::Verify };
    match transaction.enlist(sender.into(), &logs, enlistment).await {
        Ok(key) => Ok(Some(Enlisted { key, logs: logs.into_iter().collect() })),
        Err(error) => {
            let failure = Failure::of_enlisting(error, call.header.version >= ABORTABLE_SINCE_PRODUCE);
            // Clients do not expect errors about coordinators in a Produce response, but retry after this one.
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

/// The transaction of a Produce request, and the request's logs that the coordinator has accepted as part of it.
pub(super) struct Enlisted {
    key: TransactionKey,
    logs: BTreeSet<LogId>,
}

impl Enlisted {
    /// Returns the key under which to append to `log`.
    ///
    /// Fails if `log` was not enlisted, for example because it was created after [`enlist`] ran. The coordinator would
    /// never send it a marker.
    pub(super) fn key_for(&self, log: LogId) -> Result<TransactionKey, Failure> {
        if !self.logs.contains(&log) {
            return Err(Failure::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, "the topic has changed"));
        }
        Ok(self.key.clone())
    }
}

/// Answers AddPartitionsToTxn. If one partition cannot be opened, none is added.
pub(super) async fn add_partitions_to_txn(
    call: &Call,
    request: add_partitions::Request,
) -> Result<add_partitions::Response, Close> {
    let sender = producer(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
    let requested =
        request.v3_and_below_topics.into_iter().map(|topic| (topic.name.into(), topic.partitions)).collect();
    let logs = call.logs_of(&[Action::Append], requested).await;
    let added = add_logs(call, &request.v3_and_below_transactional_id, sender, &logs).await;
    let partition = |partition_index, log: Result<LogId, Failure>| {
        // A partition's own error takes precedence over that of the whole request, unless the id is denied.
        let outcome = match &added {
            Err(Failure { code: ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, .. }) => added.clone(),
            _ => log.and(added.clone()),
        };
        let partition_error_code = code_for_client(call, Failure::of(&outcome), FENCED_SINCE);
        add_partitions::ResponsePartition { partition_index, partition_error_code }
    };
    let topic =
        |key: TopicKey, results_by_partition| add_partitions::ResponseTopic { name: key.name, results_by_partition };
    Ok(add_partitions::Response { results_by_topic_v3_and_below: respond(logs, partition, topic), throttle_time_ms: 0 })
}

/// Adds `logs` to the transaction of `id`, unless the lookup of one of them has failed.
async fn add_logs(
    call: &Call,
    id: &str,
    sender: TransactionalProducer,
    logs: &ByPartition<Result<LogId, Failure>>,
) -> Result<(), Failure> {
    let transaction = call.transaction(id).await?;
    let any_lookup_failed = logs.iter().any(|(_, partitions)| partitions.iter().any(|(_, log)| log.is_err()));
    if any_lookup_failed {
        return Err(Failure::from_code(ErrorCode::OPERATION_NOT_ATTEMPTED));
    }
    transaction.add(sender, &successes(logs), call.connection).await.map_err(Failure::of_transaction)?;
    Ok(())
}

/// Answers AddOffsetsToTxn, after which the transaction can commit offsets of a consumer group.
pub(super) async fn add_offsets_to_txn(
    call: &Call,
    request: add_offsets::Request,
) -> Result<add_offsets::Response, Close> {
    let added = add_group(call, &request).await;
    let error_code = code_for_client(call, Failure::of(&added), FENCED_SINCE);
    Ok(add_offsets::Response { error_code, throttle_time_ms: 0 })
}

/// Adds the coordinator of the request's consumer group to the transaction, as if it were a partition.
async fn add_group(call: &Call, request: &add_offsets::Request) -> Result<(), Failure> {
    let transaction = call.transaction(&request.transactional_id).await?;
    let coordinator = ConsumerGroupHandle::coordinator(&call.directory, Action::Read, &request.group_id)
        .await
        .map_err(Failure::of_group)?;
    let sender = producer(request.producer_id, request.producer_epoch);
    transaction.add(sender, &[coordinator], call.connection).await.map_err(Failure::of_transaction)?;
    Ok(())
}

/// Commits or aborts a transaction. The answer does not wait for the markers.
pub(super) async fn end_txn(call: &Call, request: end_txn::Request) -> Result<end_txn::Response, Close> {
    let sender = producer(request.producer_id, request.producer_epoch);
    let raises_epoch = call.header.version >= V2_SINCE_END_TXN;
    // Kafka refuses a commit while no transaction is open, so its clients get the same refusal here.
    let end = End { commit: request.committed, raises_epoch, refuses_empty_commit: true };
    // Protocol 1 keeps the epoch. So only the connection distinguishes a delayed EndTxn from the next transaction's.
    let connection = if raises_epoch { ANY_CONNECTION } else { call.connection };

    let next = match call.transaction(&request.transactional_id).await {
        Ok(transaction) => match transaction.end(sender, end, connection).await {
            Ok(ended) => next_producer(sender, end, ended).map_err(Failure::from_code),
            // The request may belong to an earlier transaction, so the connection is closed. A client that still waits
            // for the answer repeats its request on a new one.
            Err(error) if is_delayed(&error) => return Err(Close::from(error)),
            Err(error) => Err(Failure::of_transaction(error)),
        },
        Err(failure) => Err(failure),
    };
    Ok(match next {
        Ok(next) => end_txn::Response { producer_id: next.id, producer_epoch: epoch_of(next), ..Default::default() },
        Err(failure) => {
            end_txn::Response { error_code: code_for_client(call, failure, FENCED_SINCE), ..Default::default() }
        }
    })
}

fn is_delayed(error: &v1::Error) -> bool {
    matches!(&error.kind, Some(Kind::TransactionRefused(refused)) if refused.reason() == Reason::Delayed)
}

/// The way in which a transaction ends.
#[derive(Clone, Copy)]
enum Outcome {
    Commit,
    Abort,
}

/// The fate of the epoch under which an EndTxn was sent.
#[derive(Clone, Copy)]
enum Epoch {
    /// The sender continues with it.
    Unchanged,
    /// It has ended, by an EndTxn of protocol 2 or by the coordinator's own abort. This producer follows.
    Raised(TransactionalProducer),
    /// The transactional id has passed to another client, or to a later epoch that the sender may not learn.
    Lost,
}

/// Returns the producer id and epoch for the next transaction of `sender`, if its transaction has `ended` as requested.
///
/// The transaction may have ended before this request: by a timeout, by a new producer, or by an earlier attempt of the
/// request whose answer was lost in a failover.
fn next_producer(
    sender: TransactionalProducer,
    request: End,
    ended: TransactionAnswer,
) -> Result<TransactionalProducer, ErrorCode> {
    use Outcome::{Abort, Commit};

    let requested = if request.commit { Commit } else { Abort };
    let actual = if ended.is_committed { Commit } else { Abort };
    let epoch = match ended.next {
        Some(next) if next == sender => Epoch::Unchanged,
        Some(next) => Epoch::Raised(next),
        None => Epoch::Lost,
    };
    match (requested, actual, epoch) {
        (Commit, Commit, Epoch::Raised(next)) => Ok(next),
        // Flink repeats a commit after a restart, when its id may have a new producer.
        (Commit, Commit, Epoch::Unchanged | Epoch::Lost) => Ok(sender),
        (Abort, Abort, Epoch::Unchanged) => Ok(sender),
        (Abort, Abort, Epoch::Raised(next)) if request.raises_epoch => Ok(next),
        // The client is fenced: another one has its id, or the coordinator has aborted its transaction.
        (_, _, Epoch::Lost) | (_, Abort, Epoch::Raised(_)) => Err(ErrorCode::INVALID_PRODUCER_EPOCH),
        // The client itself has asked for the opposite outcome before.
        (Abort, Commit, _) | (Commit, Abort, Epoch::Unchanged) => Err(ErrorCode::INVALID_TXN_STATE),
    }
}

fn producer(id: i64, epoch: i16) -> TransactionalProducer {
    TransactionalProducer { id, epoch: epoch.into() }
}

/// Returns the producer's epoch for a response. It always fits, because a coordinator raises no epoch beyond
/// `i16::MAX`.
fn epoch_of(producer: TransactionalProducer) -> i16 {
    producer.epoch.try_into().unwrap_or(i16::MAX)
}

/// Returns the error code that the client understands for `failure`. Clients know PRODUCER_FENCED only if their request
/// has at least the version `fenced_since`.
fn code_for_client(call: &Call, failure: Failure, fenced_since: i16) -> ErrorCode {
    match failure.or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE).code {
        ErrorCode::INVALID_PRODUCER_EPOCH if call.header.version >= fenced_since => ErrorCode::PRODUCER_FENCED,
        code => code,
    }
}
