//! Produce, and the ids of idempotent producers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quipu_kafka::{ErrorCode, Records, Uuid, encode_response, init_producer_id, produce};
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Offset, v1};
use quipu_raft::Appended;

use super::call::{Call, TopicKey};
use super::failure::{Close, Failure};
use super::transactions;
use super::unconfirmed::{BatchId, Unconfirmed};
use crate::services::{PendingAppend, Position};

/// Bounds of a request's timeout, in ms.
const TIMEOUT_MS: (i32, i32) = (1_000, 300_000);

/// Proposes the batches of a request. Returns the future of its response, which is empty with `acks=0`.
pub(super) async fn produce(
    call: Call,
    request: produce::Request,
    unconfirmed: &Arc<Unconfirmed>,
) -> BoxFuture<'static, Result<Vec<Bytes>, Close>> {
    let transaction = match (request.acks, &request.transactional_id) {
        (-1..=1, Some(id)) if !id.is_empty() => transactions::enlist(&call, id, &request.topic_data).boxed().await,
        (-1..=1, _) => Ok(None),
        (acks, _) => Err(Failure::new(ErrorCode::INVALID_REQUIRED_ACKS, format!("acks={acks}: expected 0, 1 or all"))),
    };
    let timeout = Duration::from_millis(request.timeout_ms.clamp(TIMEOUT_MS.0, TIMEOUT_MS.1).unsigned_abs().into());
    let (transaction, now) = (&transaction, call.clock().monotonic());
    let batches = request.topic_data.into_iter().map(|topic| {
        let key = TopicKey { name: topic.name, id: topic.topic_id.0 };
        let receive = |produce::RequestPartition { index, records: Records(mut batch) }| {
            let batch = batch.pop().unwrap_or_default();
            let id = BatchId::of(&key, index, &batch);
            (index, (batch, id, id.map_or(Position::Oldest, |id| unconfirmed.on_received(id, now))))
        };
        let partitions = topic.partition_data.into_iter().map(receive).collect();
        (key, partitions)
    });
    let proposed = call.for_partitions(&[Action::Append], batches.collect(), |partition, (batch, id, position)| {
        Box::pin(async move {
            let key = transaction
                .as_ref()
                .map_err(Failure::clone)?
                .as_ref()
                .map(|it| it.key_for(partition.id()))
                .transpose()?;
            let (start, pending) = partition.append(batch, position, key, now + timeout).await?;
            Ok((start, confirm(pending, id, position, Arc::clone(unconfirmed))))
        })
    });
    let topics = join_all(proposed.await.into_iter().map(|(topic, partitions)| {
        let responses = join_all(partitions.into_iter().map(|(index, proposed)| outcome_of(index, proposed)));
        responses.map(move |partition_responses| produce::ResponseTopic {
            name: topic.name,
            topic_id: Uuid(topic.id),
            partition_responses,
        })
    }));
    let (header, acks) = (call.header, request.acks);
    Box::pin(topics.map(move |responses| {
        if acks != 0 {
            return Ok(encode_response::<produce::Request>(
                &header,
                &produce::Response { responses, throttle_time_ms: 0 },
            ));
        }
        // Nothing else makes the client look for the leader again.
        match responses.into_iter().flat_map(|topic| topic.partition_responses).find_map(|it| it.error_message) {
            Some(message) => Err(Close(format!("a batch with acks=0 has failed: {message}"))),
            None => Ok(Vec::new()),
        }
    }))
}

async fn confirm(
    pending: PendingAppend,
    id: Option<BatchId>,
    position: Position,
    unconfirmed: Arc<Unconfirmed>,
) -> Result<Appended, Failure> {
    match (pending.await.map_err(Failure::from), id) {
        (Ok(appended), Some(id)) => {
            unconfirmed.on_stored(id);
            Ok(appended)
        }
        // With this code, clients repeat the batch after the earlier one.
        (Err(Failure { code: ErrorCode::UNKNOWN_PRODUCER_ID, .. }), _) if position == Position::Later => {
            Err(Failure::new(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, "an earlier batch is not stored: send it first"))
        }
        (outcome, _) => outcome,
    }
}

async fn outcome_of(
    index: i32,
    proposed: Result<(Offset, impl Future<Output = Result<Appended, Failure>>), Failure>,
) -> produce::ResponsePartition {
    let log_start_offset = proposed.as_ref().map_or(-1, |(start, _)| start.get().cast_signed());
    let outcome = async { proposed?.1.await }.await;
    let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
    let base_offset = outcome.map_or(-1, |appended| appended.range.start().get().cast_signed());
    produce::ResponsePartition { index, error_code, error_message, base_offset, log_start_offset, ..Default::default() }
}

/// Each request without a transactional id gets a new id, as in Kafka.
pub(super) async fn init_producer_id(
    call: &Call,
    request: init_producer_id::Request,
) -> Result<init_producer_id::Response, Close> {
    let refused = |error_code| init_producer_id::Response { error_code, producer_epoch: -1, ..Default::default() };
    if let Some(id) = request.transactional_id.as_ref().filter(|id| !id.is_empty()) {
        return Ok(transactions::init(call, id, &request).await.unwrap_or_else(refused));
    }
    Ok(match call.services.allocate_producer(call.sender.clone(), v1::AllocateProducerRequest::default()).await {
        Ok(allocated) => init_producer_id::Response { producer_id: allocated.producer_id, ..Default::default() },
        Err(v1::Error { kind: Some(v1::error::Kind::PermissionDenied(_)), .. }) => {
            refused(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
        }
        Err(_) => refused(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
    })
}
