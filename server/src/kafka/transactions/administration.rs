//! The requests with which operators inspect transactions and producers.

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::{
    ErrorCode, describe_producers as producers, describe_transactions as describe, list_transactions as list,
};
use quipu_protocol::Sequence;
use quipu_protocol::access::Action;
use quipu_protocol::v1::{TransactionDescription, TransactionState as State};
use quipu_state::ProducerState;

use super::epoch_of;
use crate::kafka::call::{Call, check_count, int, respond};
use crate::kafka::failure::{Close, Failure};
use crate::kafka::regex;
use crate::services::TransactionHandle;

/// Number of producers after which a response describes no further partition.
const MAX_PRODUCERS: usize = 250_000;

/// Kafka's names of the transaction states, indexed by [`State`]. The last two never occur in Quipu, but are valid in a
/// request's filter.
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

/// Answers DescribeProducers with the producers that each partition remembers.
pub(in crate::kafka) async fn describe_producers(
    call: &Call,
    request: producers::Request,
) -> Result<producers::Response, Close> {
    let requested = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partition_indexes.into_iter().map(|number| (number, ())).collect()));
    let total = &tokio::sync::Mutex::new(0);
    let outcomes = call.for_partitions(&[Action::Read], requested.collect(), |partition, ()| {
        Box::pin(async move {
            // The lock makes the partitions take turns, so that no further list of producers is copied once the limit
            // is exceeded.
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

/// Answers DescribeTransactions.
pub(in crate::kafka) async fn describe_transactions(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    check_count(request.transactional_ids.len())?;
    let mut transaction_states = Vec::new();
    for transactional_id in BTreeSet::from_iter(request.transactional_ids) {
        transaction_states.push(describe_transaction(call, transactional_id).await);
    }
    Ok(describe::Response { transaction_states, throttle_time_ms: 0 })
}

async fn describe_transaction(call: &Call, transactional_id: String) -> describe::Transaction {
    let outcome = match call.visible_transaction(&transactional_id).await {
        Ok(transaction) => transaction.describe().await.map_err(Failure::of_transaction),
        Err(failure) => Err(failure),
    };
    let failure =
        Failure::of(&outcome).replacing(ErrorCode::INVALID_PRODUCER_ID_MAPPING, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
    let found = outcome.unwrap_or_default();
    let topics = topics_of(call, &found.logs);
    let began_at = call.clock().wall().get().saturating_sub_unsigned(found.age_ms);
    describe::Transaction {
        error_code: failure.code,
        transactional_id,
        transaction_state: name_of(found.state()).to_owned(),
        transaction_timeout_ms: int(found.timeout_ms),
        transaction_start_time_ms: if found.state().is_unfinished() { began_at } else { -1 },
        producer_id: found.producer.map_or(-1, |producer| producer.id),
        producer_epoch: found.producer.map_or(-1, epoch_of),
        topics,
    }
}

/// Converts log names to partition numbers, grouped by topic. Skips logs that no longer exist or that the sender may
/// not see.
fn topics_of(call: &Call, logs: &[String]) -> Vec<describe::Topic> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for log in logs {
        let Ok(name) = log.parse() else { continue };
        let Some(id) = call.shared().node.log_id(&name) else { continue };
        let Some((topic, number)) = call.directory.name_of(id) else { continue };
        topics.entry(topic.to_string()).or_default().push(int(number));
    }
    topics.into_iter().map(|(topic, partitions)| describe::Topic { topic, partitions }).collect()
}

/// Answers ListTransactions with the transactional ids that this node coordinates. Clients ask every node, and merge
/// the answers.
pub(in crate::kafka) async fn list_transactions(call: &Call, request: list::Request) -> Result<list::Response, Close> {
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
        let state_matches = states.is_empty() || states.contains(state);
        let producer_matches = producers.is_empty() || producers.contains(&producer_id);
        let is_old_enough = age_ms.cast_signed() > request.duration_filter;
        let passes_filters = state_matches && producer_matches && is_old_enough;
        if passes_filters && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&transactional_id)) {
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
