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

use super::call::{ByPartition, Call, TopicKey};
use super::failure::{Close, Failure};
use super::transactions;
use super::unconfirmed::{BatchId, Received, Unconfirmed};
use crate::services::{PendingAppend, Position};

/// Bounds of a request's timeout, in ms.
const TIMEOUT_MS: (i32, i32) = (1_000, 300_000);

/// The start of a log and the future outcome of a batch, unless that was refused at once.
type Proposal = Result<(Offset, PendingAppend), Failure>;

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
    let transaction = &transaction;
    let now = call.clock().monotonic();
    let (batches, received) = receive(request.topic_data, unconfirmed, now);
    let proposed = call.for_partitions(&[Action::Append], batches, |partition, (batch, position)| {
        Box::pin(async move {
            let enlisted = transaction.as_ref().map_err(Failure::clone)?;
            let key = enlisted.as_ref().map(|enlisted| enlisted.key_for(partition.id())).transpose()?;
            Ok(partition.append(batch, position, key, now + timeout).await?)
        })
    });
    let topics = respond_to_all(proposed.await, received, Arc::clone(unconfirmed));
    let header = call.header;
    let acks = request.acks;
    Box::pin(topics.map(move |responses| {
        if acks != 0 {
            return Ok(encode_response::<produce::Request>(
                &header,
                &produce::Response { responses, throttle_time_ms: 0 },
            ));
        }
        // Nothing else makes the client look for the leader again.
        match responses
            .into_iter()
            .flat_map(|topic| topic.partition_responses)
            .find_map(|partition| partition.error_message)
        {
            Some(message) => Err(Close(format!("a batch with acks=0 has failed: {message}"))),
            None => Ok(Vec::new()),
        }
    }))
}

/// Returns the batches of a request. Also returns, in the same order, those of idempotent producers as `unconfirmed`
/// knows them.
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
            let received = BatchId::of(&key, index, &batch).map(|id| unconfirmed.on_received(id, now));
            partitions.push((index, (batch, received.map_or(Position::Oldest, |received| received.position))));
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
