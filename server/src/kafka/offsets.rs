//! Requests about the start and the end of partitions. All use confirmed ranges: Connect and Streams read up
//! to an end, and then trust their state.

use futures_util::FutureExt as _;
use quipu_kafka::{ErrorCode, delete_records, list_offsets, offset_for_leader_epoch as epoch};
use quipu_protocol::access::Action;
use quipu_protocol::{Offset, Timestamp, v1};
use quipu_state::Isolation;

use super::call::{Call, isolation, respond};
use super::failure::{Close, Failure};
use crate::services::Partition;

/// Timestamps with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_RECORD: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

pub(super) async fn list_offsets(call: &Call, request: list_offsets::Request) -> Result<list_offsets::Response, Close> {
    let asked = request.topics.into_iter().map(|topic| {
        (
            topic.name.into(),
            topic.partitions.iter().map(|partition| (partition.partition_index, partition.timestamp)).collect(),
        )
    });
    let outcomes = call
        .for_partitions(&[Action::Monitor], asked.collect(), |partition, at| {
            offset_at(partition, at, isolation(request.isolation_level)).boxed()
        })
        .await;
    let partition = |partition_index, outcome: Result<Option<(Offset, Timestamp)>, _>| {
        let error_code = Failure::of(&outcome).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code;
        let (offset, timestamp) =
            outcome.ok().flatten().map_or((-1, -1), |(offset, at)| (offset.get().cast_signed(), at.get()));
        list_offsets::ResponsePartition { partition_index, error_code, offset, timestamp, ..Default::default() }
    };
    let topics =
        respond(outcomes, partition, |key, partitions| list_offsets::ResponseTopic { name: key.name, partitions });
    Ok(list_offsets::Response { topics, ..Default::default() })
}

async fn offset_at(
    partition: Partition,
    at: i64,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Failure> {
    let range = partition.confirmed_range().await?;
    let end = range.end_for(isolation);
    Ok(match at {
        LATEST => Some((end, Timestamp::new(-1))),
        EARLIEST => Some((range.start(), Timestamp::new(-1))),
        EARLIEST_LOCAL => Some((partition.tiered_end().await?.max(range.start()), Timestamp::new(-1))),
        LATEST_TIERED => {
            let tiered = range.start().get()..partition.tiered_end().await?.get();
            tiered.max().map(|last| (Offset::new(last), Timestamp::new(-1)))
        }
        _ if range.count() == 0 => None,
        NEWEST_RECORD => newest_record(&partition).await?.filter(|(offset, _)| *offset < end),
        0.. => partition.seek(Timestamp::new(at)).await?.filter(|(offset, _)| *offset < end),
        _ => None,
    })
}

/// Bisects the times. A search above the newest one reads nothing.
async fn newest_record(partition: &Partition) -> Result<Option<(Offset, Timestamp)>, v1::Error> {
    let mut newest = None;
    let mut low = -1;
    let mut high = i64::MAX;
    while low < high {
        let middle = i64::midpoint(low + 1, high);
        match partition.seek(Timestamp::new(middle)).await? {
            Some(record) => {
                newest = Some(record);
                low = record.1.get();
            }
            None => high = middle - 1,
        }
    }
    Ok(newest)
}

/// No epoch has ended before the log's end, since clients read only committed records.
pub(super) async fn offset_for_leader_epoch(call: &Call, request: epoch::Request) -> Result<epoch::Response, Close> {
    let asked = request.topics.into_iter().map(|topic| {
        (
            topic.topic.into(),
            topic.partitions.iter().map(|partition| (partition.partition, partition.leader_epoch)).collect(),
        )
    });
    let end = |partition: Partition, epoch| {
        partition.confirmed_range().map(move |range| Ok((epoch, range?.end().get().cast_signed()))).boxed()
    };
    let outcomes = call.for_partitions(&[Action::Monitor], asked.collect(), end).await;
    let partition = |partition, outcome: Result<(i32, i64), _>| {
        let error_code = Failure::of(&outcome).code;
        let (leader_epoch, end_offset) = outcome.unwrap_or((-1, -1));
        epoch::ResponsePartition { error_code, partition, leader_epoch, end_offset }
    };
    let topics = respond(outcomes, partition, |key, partitions| epoch::ResponseTopic { topic: key.name, partitions });
    Ok(epoch::Response { topics, ..Default::default() })
}

pub(super) async fn delete_records(
    call: &Call,
    request: delete_records::Request,
) -> Result<delete_records::Response, Close> {
    let asked = request.topics.into_iter().map(|topic| {
        (
            topic.name.into(),
            topic.partitions.iter().map(|partition| (partition.partition_index, partition.offset)).collect(),
        )
    });
    let outcomes = call
        .for_partitions(&[Action::Delete], asked.collect(), |partition, to| trim(call, partition, to).boxed())
        .await;
    let partition = |partition_index, outcome: Result<u64, _>| delete_records::ResponsePartition {
        partition_index,
        error_code: Failure::of(&outcome).code,
        low_watermark: outcome.map_or(-1, u64::cast_signed),
    };
    let topics =
        respond(outcomes, partition, |key, partitions| delete_records::ResponseTopic { name: key.name, partitions });
    Ok(delete_records::Response { topics, ..Default::default() })
}

/// Returns the new start.
async fn trim(call: &Call, partition: Partition, to: i64) -> Result<u64, Failure> {
    let range = partition.confirmed_range().await?;
    match if to == LATEST { range.end().get() } else { to.cast_unsigned() } {
        to if to > range.end().get() => {
            Err(Failure::new(ErrorCode::OFFSET_OUT_OF_RANGE, "the offset is above the end"))
        }
        // Kafka Streams repeats its last request, which must not keep the log awake.
        to if to <= range.start().get() => Ok(range.start().get()),
        to => {
            let request = v1::TrimRequest {
                log: partition.name().to_string(),
                log_id: partition.id().get(),
                to,
                ..Default::default()
            };
            Ok(Box::pin(call.services.trim(call.sender.clone(), request)).await?.start)
        }
    }
}
