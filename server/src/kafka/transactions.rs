//! Transactional producers, and the administration of their ids.
//!
//! | version | a partition or a group joins a transaction | the producer epoch |
//! |---|---|---|
//! | 1 | by a request to the coordinator | lasts for many transactions |
//! | 2 (KIP-890) | by its first write | ends with each one, which fences late requests |

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::transaction_command::End;
use quipu_kafka::{
    ErrorCode, add_offsets_to_txn as add_offsets, add_partitions_to_txn as add, describe_producers as producers,
    describe_transactions as describe, end_txn, init_producer_id, list_transactions as list, produce,
};
use quipu_protocol::access::Action;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::v1::{TransactionDescription, TransactionKey, TransactionState as State, TransactionalProducer};
use quipu_protocol::{LogId, Sequence};
use quipu_state::ProducerState;

use super::call::{Call, TopicKey, check_count, int, respond, successes};
use super::failure::{Close, Failure};
use super::regex;
use crate::services::{GroupHandle, TransactionHandle};

/// Number of producers after which a response describes no further partition.
const MAX_PRODUCERS: usize = 250_000;

/// Kafka's names of the states, in the order of their numbers here. Only Kafka has the last two.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

pub(super) async fn init(
    call: &Call,
    id: &str,
    request: &init_producer_id::Request,
) -> Result<init_producer_id::Response, ErrorCode> {
    let sender = (request.producer_id >= 0).then(|| producer(request.producer_id, request.producer_epoch));
    let timeout_ms = request.transaction_timeout_ms.try_into().unwrap_or(0);
    let next =
        async { call.transaction(id).await?.init(sender, timeout_ms, 0).await.map_err(Failure::of_transaction) }.await;
    let next = next.as_ref().map_err(|_| code_of(&next, call.header.version >= 4))?;
    Ok(init_producer_id::Response { producer_id: next.id, producer_epoch: epoch_of(*next), ..Default::default() })
}

/// Returns the transaction of a Produce request, with one call for all partitions. `None` if no batch has a producer.
pub(super) async fn enlist(
    call: &Call,
    id: &str,
    topics: &[produce::RequestTopic],
) -> Result<Option<Enlisted>, Failure> {
    let transaction = call.transaction(id).await?;
    let sender = topics
        .iter()
        .flat_map(|topic| &topic.partition_data)
        .find_map(|partition| BatchHeader::parse(partition.records.0.first()?).ok()?.producer);
    let Some(sender) = sender else { return Ok(None) };
    let numbers = |topic: &produce::RequestTopic| {
        (
            TopicKey { name: topic.name.clone(), id: topic.topic_id.0 },
            topic.partition_data.iter().map(|partition| partition.index).collect(),
        )
    };
    let logs = successes(&call.logs_of(&[Action::Append], topics.iter().map(numbers).collect()).await);
    let key = transaction.enlist(sender.into(), &logs, call.header.version >= 12).await;
    let key = key.map_err(|error| {
        Failure::of_enlisting(error, call.header.version >= 11)
            .replacing(ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::NOT_ENOUGH_REPLICAS)
    })?;
    Ok(Some(Enlisted { key, logs: logs.into_iter().collect() }))
}

/// A transaction, and the logs of a request that its coordinator knows.
pub(super) struct Enlisted {
    key: TransactionKey,
    logs: BTreeSet<LogId>,
}

impl Enlisted {
    /// Fails for a partition that has appeared since. It would get no marker.
    pub(super) fn key_for(&self, log: LogId) -> Result<TransactionKey, Failure> {
        self.logs
            .contains(&log)
            .then(|| self.key.clone())
            .ok_or_else(|| Failure::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, "the topic has changed"))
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
        partition_error_code: code_of(&log.and(added.clone()), call.header.version >= 2),
    };
    let topic = |key: TopicKey, results_by_partition| add::ResponseTopic { name: key.name, results_by_partition };
    Ok(add::Response { results_by_topic_v3_and_below: respond(logs, partition, topic), throttle_time_ms: 0 })
}

pub(super) async fn add_offsets_to_txn(
    call: &Call,
    request: add_offsets::Request,
) -> Result<add_offsets::Response, Close> {
    let added = async {
        let transaction = call.transaction(&request.transactional_id).await?;
        let coordinator =
            GroupHandle::coordinator(&call.directory, &request.group_id).await.map_err(Failure::of_group)?;
        transaction
            .add(producer(request.producer_id, request.producer_epoch), &[coordinator], call.connection)
            .await
            .map_err(Failure::of_transaction)
    };
    Ok(add_offsets::Response { error_code: code_of(&added.await, call.header.version >= 2), throttle_time_ms: 0 })
}

pub(super) async fn end_txn(call: &Call, request: end_txn::Request) -> Result<end_txn::Response, Close> {
    let sender = producer(request.producer_id, request.producer_epoch);
    let raises_epoch = call.header.version >= 5;
    let next = async {
        let end = End { commit: request.committed, raises_epoch, refuses_empty_commit: true };
        let connection = if raises_epoch { 0 } else { call.connection };
        let ended = call
            .transaction(&request.transactional_id)
            .await?
            .end(sender, end, connection)
            .await
            .map_err(Failure::of_transaction)?;
        match (request.committed, ended.is_committed, ended.next) {
            // Flink repeats a commit after a restart, when its id may have a new producer.
            (true, true, next) => Ok(next.unwrap_or(sender)),
            (false, false, Some(next)) if raises_epoch || next == sender => Ok(next),
            (.., Some(next)) if ended.is_committed || next == sender => {
                Err(Failure::new(ErrorCode::INVALID_TXN_STATE, ""))
            }
            _ => Err(Failure::new(ErrorCode::INVALID_PRODUCER_EPOCH, "")),
        }
    };
    match next.await {
        Ok(next) => {
            Ok(end_txn::Response { producer_id: next.id, producer_epoch: epoch_of(next), ..Default::default() })
        }
        // A client that still waits for the answer repeats its request on a new connection.
        Err(Failure { code: ErrorCode::NETWORK_EXCEPTION, message }) => Err(Close(message.unwrap_or_default())),
        failed => {
            Ok(end_txn::Response { error_code: code_of(&failed, call.header.version >= 2), ..Default::default() })
        }
    }
}

pub(super) async fn describe_producers(call: &Call, request: producers::Request) -> Result<producers::Response, Close> {
    let asked = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partition_indexes.into_iter().map(|number| (number, ())).collect()));
    let total = &tokio::sync::Mutex::new(0);
    let outcomes = call.for_partitions(&[Action::Read], asked.collect(), |partition, ()| {
        Box::pin(async move {
            // One at a time, so that none is copied once the limit is reached.
            let mut total = total.lock().await;
            if *total > MAX_PRODUCERS {
                return Err(Failure::new(
                    ErrorCode::POLICY_VIOLATION,
                    format!("more than {MAX_PRODUCERS} producers: ask for fewer partitions"),
                ));
            }
            let producers = partition.producers().await?;
            *total += producers.len();
            Ok(producers)
        })
    });
    let producer = |state: ProducerState| producers::Producer {
        producer_id: state.id.get(),
        producer_epoch: state.epoch.get().into(),
        last_sequence: state.last_sequence.map_or(-1, Sequence::get),
        last_timestamp: state.last_append.get(),
        coordinator_epoch: -1,
        current_txn_start_offset: state.transaction_start.map_or(-1, |start| start.get().cast_signed()),
    };
    let partition = |partition_index, outcome: Result<Vec<_>, _>| {
        let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
        producers::ResponsePartition {
            partition_index,
            error_code,
            error_message,
            active_producers: outcome.into_iter().flatten().map(producer).collect(),
        }
    };
    let topics =
        respond(outcomes.await, partition, |key, partitions| producers::ResponseTopic { name: key.name, partitions });
    Ok(producers::Response { topics, throttle_time_ms: 0 })
}

pub(super) async fn describe_transactions(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    check_count(request.transactional_ids.len())?;
    let mut transaction_states = Vec::new();
    for transactional_id in BTreeSet::from_iter(request.transactional_ids) {
        let found =
            async { call.transaction(&transactional_id).await?.describe().await.map_err(Failure::of_transaction) }
                .await;
        let error_code = Failure::of(&found)
            .replacing(ErrorCode::INVALID_PRODUCER_ID_MAPPING, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
            .code;
        let found = found.unwrap_or_default();
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (topic, number) in
            found.logs.iter().filter_map(|log| call.directory.name_of(call.services.0.node.log_id(&log.parse().ok()?)?))
        {
            topics.entry(topic.to_string()).or_default().push(int(number));
        }
        let began_at = call.clock().wall().get().saturating_sub_unsigned(found.age_ms);
        transaction_states.push(describe::Transaction {
            error_code,
            transactional_id,
            transaction_state: name_of(found.state()).to_owned(),
            transaction_timeout_ms: int(found.timeout_ms),
            transaction_start_time_ms: if found.state().is_unfinished() { began_at } else { -1 },
            producer_id: found.producer.map_or(-1, |producer| producer.id),
            producer_epoch: found.producer.map_or(-1, epoch_of),
            topics: topics.into_iter().map(|(topic, partitions)| describe::Topic { topic, partitions }).collect(),
        });
    }
    Ok(describe::Response { transaction_states, throttle_time_ms: 0 })
}

/// Clients ask every node, and each lists the ids that it coordinates.
pub(super) async fn list_transactions(call: &Call, request: list::Request) -> Result<list::Response, Close> {
    let refused = |error_code| Ok(list::Response { error_code, ..Default::default() });
    let Ok(pattern) = regex::compile(&request.transactional_id_pattern.unwrap_or_default()) else {
        return refused(ErrorCode::INVALID_REGULAR_EXPRESSION);
    };
    let Ok(all) = TransactionHandle::list_local(&call.directory).await else {
        return refused(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    };
    let states = BTreeSet::from_iter(request.state_filters);
    let producers = BTreeSet::from_iter(request.producer_id_filters);
    let mut transaction_states = Vec::new();
    for transaction in all {
        tokio::task::consume_budget().await;
        let state = name_of(transaction.state());
        let producer_id = transaction.producer.unwrap_or_default().id;
        let TransactionDescription { transactional_id, age_ms, .. } = transaction;
        if (states.is_empty() || states.contains(state))
            && (producers.is_empty() || producers.contains(&producer_id))
            && age_ms.cast_signed() > request.duration_filter
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&transactional_id))
        {
            transaction_states.push(list::Transaction {
                transactional_id,
                producer_id,
                transaction_state: state.to_owned(),
            });
        }
    }
    let unknown_state_filters = states.into_iter().filter(|state| !STATES.contains(&state.as_str())).collect();
    Ok(list::Response { transaction_states, unknown_state_filters, ..Default::default() })
}

const fn name_of(state: State) -> &'static str {
    STATES[state as usize]
}

fn producer(id: i64, epoch: i16) -> TransactionalProducer {
    TransactionalProducer { id, epoch: epoch.into() }
}

fn epoch_of(producer: TransactionalProducer) -> i16 {
    producer.epoch.try_into().unwrap_or(i16::MAX)
}

/// Only newer versions of a request know PRODUCER_FENCED.
fn code_of<T>(outcome: &Result<T, Failure>, knows_fenced: bool) -> ErrorCode {
    match Failure::of(outcome).or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE).code {
        ErrorCode::INVALID_PRODUCER_EPOCH if knows_fenced => ErrorCode::PRODUCER_FENCED,
        code => code,
    }
}
