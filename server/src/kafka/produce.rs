//! Produce, and the ids of idempotent producers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quipu_kafka::{ErrorCode, Records, Uuid, encode_response, init_producer_id, produce};
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Offset, Timestamp, v1};

use super::call::{ByPartition, Call, TopicKey};
use super::failure::{Close, Failure};
use super::transactions;
use super::unconfirmed::{BatchId, Received, Unconfirmed};
use crate::services::{PendingAppend, Position};

/// Bounds of a request's timeout, in ms.
const MIN_TIMEOUT_MS: i32 = 1_000;
const MAX_TIMEOUT_MS: i32 = 300_000;

/// The result of proposing one batch: the log's start offset and the future outcome of the append, or an immediate
/// refusal.
type Proposal = Result<(Offset, PendingAppend), Failure>;

/// Proposes the batches of a request. Returns the future of its response, which is empty with `acks=0`.
///
/// 1. A transactional request adds its partitions to its transaction.
/// 2. `unconfirmed` notes each batch of an idempotent producer, and finds its position among that producer's batches.
/// 3. Each batch is proposed to its partition. The connection may read its next request after this step.
/// 4. The returned future awaits all outcomes, and encodes them.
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
    let transaction = &transaction;

    let timeout_ms = request.timeout_ms.clamp(MIN_TIMEOUT_MS, MAX_TIMEOUT_MS);
    let now = call.clock().monotonic();
    let deadline = now + Duration::from_millis(timeout_ms.unsigned_abs().into());
    let (batches, received) = receive(request.topic_data, unconfirmed, now);

    let proposals = call.for_partitions(&[Action::Append], batches, |partition, (batch, position)| {
        Box::pin(async move {
            let key = match transaction {
                Ok(Some(enlisted)) => Some(enlisted.key_for(partition.id())?),
                Ok(None) => None,
                Err(failure) => return Err(failure.clone()),
            };
            Ok(partition.append(batch, position, key, deadline).await?)
        })
    });
    let mut proposals = proposals.await;
    // Kafka reports a denied transactional id for every partition, also for those with an error of their own.
    if let Err(denial @ Failure { code: ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, .. }) = transaction {
        for (_, proposal) in proposals.iter_mut().flat_map(|(_, partitions)| partitions) {
            *proposal = Err(denial.clone());
        }
    }

    let unconfirmed = Arc::clone(unconfirmed);
    let header = call.header;
    let acks = request.acks;
    Box::pin(async move {
        let responses = respond_to_all(proposals, received, unconfirmed).await;
        if acks == 0 {
            check_all_stored(responses)?;
            return Ok(Vec::new());
        }
        let response = produce::Response { responses, throttle_time_ms: 0 };
        Ok(encode_response::<produce::Request>(&header, &response))
    })
}

/// Closes the connection if a batch with `acks=0` has failed. The client reads no response, so only a closed connection
/// makes it look up the partition's leader again.
fn check_all_stored(responses: Vec<produce::ResponseTopic>) -> Result<(), Close> {
    let mut partitions = responses.into_iter().flat_map(|topic| topic.partition_responses);
    match partitions.find_map(|partition| partition.error_message) {
        Some(message) => Err(Close(format!("a batch with acks=0 has failed: {message}"))),
        None => Ok(()),
    }
}

/// Registers the batches of a request in `unconfirmed`.
///
/// Returns the batches, each with its position among its producer's unconfirmed batches. Also returns a [`Received`]
/// for each batch, in the same order, which is `None` for a batch without a producer id.
fn receive(
    topics: Vec<produce::RequestTopic>,
    unconfirmed: &Unconfirmed,
    now: Duration,
) -> (ByPartition<(Bytes, Position)>, Vec<Option<Received>>) {
    let mut batches = Vec::new();
    let mut all_received = Vec::new();
    for topic in topics {
        let key = TopicKey { name: topic.name, id: topic.topic_id.0 };
        let mut partitions = Vec::new();
        for produce::RequestPartition { index, records: Records(mut records) } in topic.partition_data {
            let batch = records.pop().unwrap_or_default();
            let mut position = Position::Oldest;
            let mut received = None;
            if let Some(id) = BatchId::of(&key, index, &batch) {
                let noted = unconfirmed.on_received(id, now);
                position = noted.position;
                received = Some(noted);
            }
            partitions.push((index, (batch, position)));
            all_received.push(received);
        }
        batches.push((key, partitions));
    }
    (batches, all_received)
}

/// Waits for the outcomes of all batches.
async fn respond_to_all(
    proposed: ByPartition<Proposal>,
    received: Vec<Option<Received>>,
    unconfirmed: Arc<Unconfirmed>,
) -> Vec<produce::ResponseTopic> {
    let mut received = received.into_iter();
    let mut topics = Vec::new();
    for (key, partitions) in proposed {
        let partitions = partitions.into_iter().zip(&mut received);
        let responses =
            partitions.map(|((index, proposal), received)| respond(index, proposal, received, &unconfirmed));
        topics.push(join_all(responses).map(move |partition_responses| produce::ResponseTopic {
            name: key.name,
            topic_id: Uuid(key.id),
            partition_responses,
        }));
    }
    join_all(topics).await
}

/// Waits for the outcome of one batch.
async fn respond(
    index: i32,
    proposal: Proposal,
    received: Option<Received>,
    unconfirmed: &Unconfirmed,
) -> produce::ResponsePartition {
    let log_start_offset = proposal.as_ref().map_or(-1, |(start, _)| start.get().cast_signed());
    let mut outcome = match proposal {
        Ok((_, pending)) => pending.await.map_err(Failure::from),
        Err(failure) => Err(failure),
    };
    if let Some(received) = received {
        outcome = unconfirmed.on_outcome(received, outcome);
    }
    let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
    let appended = outcome.ok();
    produce::ResponsePartition {
        index,
        error_code,
        error_message,
        base_offset: appended.map_or(-1, |appended| appended.range.start().get().cast_signed()),
        log_append_time_ms: appended.and_then(|appended| appended.append_time).map_or(-1, Timestamp::get),
        log_start_offset,
        ..Default::default()
    }
}

/// Answers InitProducerId. Each request without a transactional id gets a new id, as in Kafka.
pub(super) async fn init_producer_id(
    call: &Call,
    request: init_producer_id::Request,
) -> Result<init_producer_id::Response, Close> {
    let refused = |error_code| init_producer_id::Response { error_code, producer_epoch: -1, ..Default::default() };
    if let Some(id) = request.transactional_id.as_ref().filter(|id| !id.is_empty()) {
        return Ok(transactions::init(call, id, &request).await.unwrap_or_else(refused));
    }
    let allocated = call.services.allocate_idempotent_producer(call.sender.clone()).await;
    let response = match allocated {
        Ok(allocated) => init_producer_id::Response { producer_id: allocated.producer_id, ..Default::default() },
        Err(v1::Error { kind: Some(v1::error::Kind::PermissionDenied(_)), .. }) => {
            refused(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
        }
        Err(_) => refused(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
    };
    Ok(response)
}
