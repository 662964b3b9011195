//! The abort of a transaction that an operator has found in a partition.
//!
//! Kafka writes the requested marker into that partition alone, so that the rest of the transaction may still commit.
//! Here the coordinator aborts the whole transaction, unless it has committed it. A client never chooses a marker.

use std::collections::BTreeMap;

use quipu_kafka::{ErrorCode, write_txn_markers as write};
use quipu_protocol::LogId;
use quipu_protocol::v1::TransactionKey;

use crate::kafka::call::{ByPartition, Call, check_count, respond, successes};
use crate::kafka::failure::{Close, Failure};
use crate::security::Need;
use crate::services::{OpenTransaction, Partition};

/// Answers WriteTxnMarkers.
pub(in crate::kafka) async fn write_txn_markers(
    call: &Call,
    request: write::Request,
) -> Result<write::Response, Close> {
    check_count(request.markers.len())?;
    let mut markers = Vec::new();
    for marker in request.markers {
        let producer_id = marker.producer_id;
        let partition = |partition_index, error_code| write::ResponsePartition { partition_index, error_code };
        let topics = respond(abort(call, marker).await, partition, |key, partitions| write::ResponseTopic {
            name: key.name,
            partitions,
        });
        markers.push(write::ResponseMarker { producer_id, topics });
    }
    Ok(write::Response { markers })
}

/// Aborts the transactions that the producer of `marker` has open in its partitions.
///
/// 1. The transaction of each partition is looked up. That comes first, because one abort ends it in all of them.
/// 2. Each transaction is aborted once.
/// 3. Each partition gets the outcome of its transaction.
async fn abort(call: &Call, marker: write::RequestMarker) -> ByPartition<ErrorCode> {
    let write::RequestMarker { producer_id, producer_epoch, transaction_result: commits, topics, .. } = marker;
    let requested = topics
        .into_iter()
        .map(|topic| (topic.name.into(), topic.partition_indexes.into_iter().map(|number| (number, ())).collect()));
    let found = call.operate_partitions(Need::Markers, requested.collect(), |partition, ()| {
        Box::pin(async move {
            if commits {
                return Err(Failure::from_code(ErrorCode::INVALID_REQUEST));
            }
            find_transaction(&partition, producer_id, producer_epoch).await
        })
    });
    let found = found.await;

    // A producer's transactions differ in their numbers.
    let mut transactions = BTreeMap::new();
    for (log, key) in successes(&found) {
        let open = transactions.entry(key.number).or_insert(OpenTransaction { key, logs: Default::default() });
        open.logs.insert(log);
    }
    let mut codes = BTreeMap::new();
    for (number, open) in transactions {
        let code = match Box::pin(call.services.cancel_transaction(call.sender.clone(), &open)).await {
            Ok(true) => ErrorCode::NONE,
            Ok(false) => ErrorCode::INVALID_TXN_STATE,
            Err(error) => {
                Failure::of_transaction(error)
                    .replacing(
                        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
                        ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
                    )
                    .code
            }
        };
        codes.insert(number, code);
    }

    let outcome = |(number, found): (i32, Result<(LogId, TransactionKey), Failure>)| match found {
        Ok((_, key)) => (number, codes[&key.number]),
        Err(failure) => (number, failure.code),
    };
    found.into_iter().map(|(topic, partitions)| (topic, partitions.into_iter().map(outcome).collect())).collect()
}

/// Returns the partition's log, and the transaction that a producer has open in it.
async fn find_transaction(partition: &Partition, id: i64, epoch: i16) -> Result<(LogId, TransactionKey), Failure> {
    // Without an open transaction, a success would claim an abort although the last one may have been committed.
    let key = partition.transaction_of(id).await?.ok_or(Failure::from_code(ErrorCode::INVALID_TXN_STATE))?;
    if key.producer.is_none_or(|producer| producer.epoch != i32::from(epoch)) {
        return Err(Failure::from_code(ErrorCode::INVALID_PRODUCER_EPOCH));
    }
    Ok((partition.id(), key))
}
