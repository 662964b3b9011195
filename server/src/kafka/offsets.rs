//! Requests about the start and the end of partitions.
//!
//! Each first confirms that this node's range includes every acknowledged record. An outdated end would do harm: Kafka
//! Connect and Kafka Streams read up to the end, and then assume that their state is complete.

use futures_util::FutureExt as _;
use quipu_kafka::{ErrorCode, delete_records, list_offsets};
use quipu_protocol::access::Action;
use quipu_protocol::{Offset, Timestamp, v1};
use quipu_state::{Isolation, LeaderEpoch};

use super::call::{Call, isolation, respond};
use super::failure::{Close, Failure};
use super::leader_epochs::{NO_EPOCH, check_epoch};
use crate::services::Partition;

/// Values of a request's timestamp that ask for a particular offset instead of a time.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_RECORD: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Timestamp in a response whose offset was not found by a time.
const NO_TIMESTAMP: Timestamp = Timestamp::new(-1);

/// Answers ListOffsets.
pub(super) async fn list_offsets(call: &Call, request: list_offsets::Request) -> Result<list_offsets::Response, Close> {
    let isolation = isolation(request.isolation_level);
    let mut requested = Vec::new();
    for topic in request.topics {
        let questions = topic.partitions.into_iter().map(|question| (question.partition_index, question));
        requested.push((topic.name.into(), questions.collect()));
    }

    let find = |partition: Partition, question: list_offsets::RequestPartition| {
        async move {
            let epoch = check_epoch(call, &partition, question.current_leader_epoch).await?;
            let found = offset_at(partition, question.timestamp, isolation).await?;
            Ok(found.map(|(offset, at)| (offset, at, epoch)))
        }
        .boxed()
    };
    let outcomes = call.for_partitions(&[Action::Describe], requested, find).await;

    let partition = |partition_index, outcome: Result<Option<(Offset, Timestamp, LeaderEpoch)>, _>| {
        let error_code = Failure::of(&outcome).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code;
        let (offset, timestamp, leader_epoch) = match outcome {
            Ok(Some((offset, at, epoch))) => (offset.get().cast_signed(), at.get(), epoch.get()),
            Ok(None) | Err(_) => (-1, -1, NO_EPOCH),
        };
        list_offsets::ResponsePartition { partition_index, error_code, offset, timestamp, leader_epoch }
    };
    let topics =
        respond(outcomes, partition, |key, partitions| list_offsets::ResponseTopic { name: key.name, partitions });
    Ok(list_offsets::Response { topics, ..Default::default() })
}

/// Resolves the timestamp field `at` of a request, which is a time or a special value such as [`LATEST`].
///
/// Returns the offset, with the record's time if the offset was found by time. Returns `None` if no readable record
/// matches.
async fn offset_at(
    partition: Partition,
    at: i64,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Failure> {
    let range = partition.confirmed_range().await?;
    let end = range.end_for(isolation);
    let is_visible = |(offset, _): &(Offset, Timestamp)| *offset < end;
    let found = match at {
        LATEST => Some((end, NO_TIMESTAMP)),
        EARLIEST => Some((range.start(), NO_TIMESTAMP)),
        EARLIEST_PENDING_UPLOAD if !partition.is_tiered() => None,
        // A record leaves the nodes with its upload, so the first local one is the next to be uploaded.
        EARLIEST_LOCAL | EARLIEST_PENDING_UPLOAD => {
            let tiered_end = partition.tiered_end().await?;
            Some((tiered_end.max(range.start()), NO_TIMESTAMP))
        }
        LATEST_TIERED => {
            let tiered_end = partition.tiered_end().await?;
            if tiered_end > range.start() { Some((Offset::new(tiered_end.get() - 1), NO_TIMESTAMP)) } else { None }
        }
        _ if range.count() == 0 => None,
        NEWEST_RECORD => newest_record(&partition).await?.filter(is_visible),
        0.. => partition.seek(Timestamp::new(at)).await?.filter(is_visible),
        _ => None,
    };
    Ok(found)
}

/// Finds the record with the newest timestamp, by a binary search over the times.
///
/// Invariant: `newest` has the time `low` (-1 before the first find), and no record is newer than `high`. Probing a
/// time above the newest record is cheap, because it reads no batch.
async fn newest_record(partition: &Partition) -> Result<Option<(Offset, Timestamp)>, v1::Error> {
    let mut newest = None;
    let mut low = -1;
    let mut high = i64::MAX;
    while low < high {
        let middle = i64::midpoint(low + 1, high);
        match partition.seek(Timestamp::new(middle)).await? {
            Some((offset, at)) => {
                newest = Some((offset, at));
                low = at.get();
            }
            None => high = middle - 1,
        }
    }
    Ok(newest)
}

/// Answers DeleteRecords, which trims the logs of partitions.
pub(super) async fn delete_records(
    call: &Call,
    request: delete_records::Request,
) -> Result<delete_records::Response, Close> {
    let mut requested = Vec::new();
    for topic in request.topics {
        let offsets = topic.partitions.iter().map(|partition| (partition.partition_index, partition.offset));
        requested.push((topic.name.into(), offsets.collect()));
    }
    let outcomes =
        call.for_partitions(&[Action::Delete], requested, |partition, to| trim(call, partition, to).boxed()).await;
    let partition = |partition_index, outcome: Result<u64, _>| delete_records::ResponsePartition {
        partition_index,
        error_code: Failure::of(&outcome).code,
        low_watermark: outcome.map_or(-1, u64::cast_signed),
    };
    let topics =
        respond(outcomes, partition, |key, partitions| delete_records::ResponseTopic { name: key.name, partitions });
    Ok(delete_records::Response { topics, ..Default::default() })
}

/// Deletes the records before the offset `to`. Returns the new start.
async fn trim(call: &Call, partition: Partition, to: i64) -> Result<u64, Failure> {
    let range = partition.confirmed_range().await?;
    let to = if to == LATEST { range.end().get() } else { to.cast_unsigned() };
    if to > range.end().get() {
        return Err(Failure::new(ErrorCode::OFFSET_OUT_OF_RANGE, "the offset is above the end"));
    }
    // Kafka Streams repeats its last request periodically. Answering without a proposal lets an idle log stay asleep.
    if to <= range.start().get() {
        return Ok(range.start().get());
    }

    let request =
        v1::TrimRequest { log: partition.name().to_string(), log_id: partition.id().get(), to, ..Default::default() };
    let trimmed = Box::pin(call.services.trim(call.sender.clone(), request)).await?;
    Ok(trimmed.start)
}
