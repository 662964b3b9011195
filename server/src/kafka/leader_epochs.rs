//! Lets consumers notice that records which they have read are gone (KIP-320). [`LeaderEpoch`] names a log's history.
//!
//! 1. Metadata and each fetched batch carry the partition's present epoch. A consumer keeps it with its position, and
//!    commits it with its offset.
//! 2. A request with an older epoch is refused, so that the consumer fetches new metadata.
//! 3. The consumer asks where the epoch of its position has ended. If that is before the position, it goes back, or
//!    reports the truncation to its program.
//!
//! An election keeps the epoch. Clients accept another leader in the same epoch from Metadata, but not from the hint in an
//! error (KIP-951), so responses have no such hints.
//!
//! An epoch of another cluster says nothing about this log, and must not stop its client. One of Apache Kafka, or one
//! from the future, therefore counts as the present epoch.

use futures_util::FutureExt as _;
use quipu_kafka::{ErrorCode, offset_for_leader_epoch as epoch};
use quipu_protocol::Offset;
use quipu_protocol::access::Action;
use quipu_state::LeaderEpoch;

use super::call::{Call, respond};
use super::failure::{Close, Failure};
use crate::security::Need;
use crate::services::Partition;

/// The value of a field without an epoch.
pub(super) const NO_EPOCH: i32 = -1;

/// Compares the epoch that the client knows from its metadata with that of `partition`, and returns the latter.
pub(super) async fn check_epoch(call: &Call, partition: &Partition, known: i32) -> Result<LeaderEpoch, Failure> {
    let present = partition.leader_epoch()?;
    let Some(known) = LeaderEpoch::new(known) else { return Ok(present) };
    if known < present {
        return Err(Failure::from_code(ErrorCode::FENCED_LEADER_EPOCH));
    }
    if known > present {
        // This node may not know yet that the log was replaced. If the log still exists, the epoch is of another cluster.
        Box::pin(call.directory.refresh()).await?;
        partition.leader_epoch()?;
    }
    Ok(present)
}

/// Returns the epoch to store with an offset that a client commits for `partition`.
///
/// An epoch above the present one is dropped. A Java consumer that starts from such an offset would ignore all metadata
/// as outdated, and never fetch.
pub(super) fn epoch_to_commit(partition: &Partition, sent: i32) -> Option<i32> {
    let present = partition.leader_epoch().ok()?;
    (0..=present.get()).contains(&sent).then_some(sent)
}

/// Answers OffsetForLeaderEpoch.
pub(super) async fn offset_for_leader_epoch(call: &Call, request: epoch::Request) -> Result<epoch::Response, Close> {
    let mut requested = Vec::new();
    for topic in request.topics {
        let questions = topic.partitions.into_iter().map(|question| (question.partition, question));
        requested.push((topic.topic.into(), questions.collect()));
    }

    let find = |partition, question| end_of_epoch(call, partition, question).boxed();
    // Kafka's brokers send this request too, and need no permission on the topics.
    let is_like_broker = call.directory.has(&Need::Cluster(Action::ClusterAction));
    let actions: &[Action] = if is_like_broker { &[Action::ClusterAction] } else { &[Action::Describe] };
    let outcomes = call.for_partitions(actions, requested, find).await;

    let partition = |partition, outcome: Result<(i32, Offset), _>| {
        let error_code = Failure::of(&outcome).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code;
        let (leader_epoch, end_offset) = match outcome {
            Ok((leader_epoch, end)) => (leader_epoch, end.get().cast_signed()),
            Err(_) => (NO_EPOCH, -1),
        };
        epoch::ResponsePartition { error_code, partition, leader_epoch, end_offset }
    };
    let topics = respond(outcomes, partition, |key, partitions| epoch::ResponseTopic { topic: key.name, partitions });
    Ok(epoch::Response { topics, ..Default::default() })
}

/// Returns an epoch that is not above the requested one, and the highest position of that epoch that is still valid.
async fn end_of_epoch(
    call: &Call,
    partition: Partition,
    question: epoch::RequestPartition,
) -> Result<(i32, Offset), Failure> {
    let present = check_epoch(call, &partition, question.current_leader_epoch).await?;
    let shared_end = match LeaderEpoch::new(question.leader_epoch) {
        Some(epoch) => partition.shared_end(epoch).await?,
        None => None,
    };
    let end = match shared_end {
        Some(shared_end) => shared_end,
        None => partition.confirmed_range().await?.end(),
    };
    Ok((question.leader_epoch.min(present.get()), end))
}
