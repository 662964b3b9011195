//! Fetch: waits until partitions have records, and then reads them.
//!
//! A waiting request has no memory for records. Its response shares their bytes with the journal's cache.

mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quipu_kafka::{ErrorCode, Records, Uuid, fetch};
use quipu_protocol::batch::PlacedBatch;

use super::call::Call;
use super::failure::Failure;
use crate::services::read_buffers::Buffer;
use session::Fetched;

pub(super) use session::Session;

/// Size limit of the records in one response, unless its first batch is larger.
const MAX_RESPONSE_BYTES: u64 = 8 << 20;
/// Longest wait for records.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Time that even a request without a wait allows for the confirmation of new partitions.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// Interval at which records are counted again, while they are fewer than the request's `min_bytes`.
const COUNT_INTERVAL: Duration = Duration::from_millis(20);

/// The batches of a response, by the position of their partition in the session.
type Batches = BTreeMap<usize, Vec<PlacedBatch>>;

/// Also returns the size of the records, and their memory.
pub(super) async fn fetch(
    call: &Call,
    session: &mut Session,
    request: fetch::Request,
) -> (fetch::Response, Option<(u64, Buffer)>) {
    let [max_wait_ms, min_bytes, max_bytes] =
        [request.max_wait_ms, request.min_bytes, request.max_bytes].map(|limit| u64::try_from(limit).unwrap_or(0));
    let mut named = match session.update(request) {
        Ok(named) => named,
        Err(error_code) => return (fetch::Response { error_code, ..Default::default() }, None),
    };
    let max_bytes = max_bytes.min(MAX_RESPONSE_BYTES);
    let max_wait = if min_bytes == 0 { Duration::ZERO } else { Duration::from_millis(max_wait_ms).min(MAX_WAIT) };
    let mut ready = wait(call, session, &mut named, min_bytes.min(max_bytes), max_wait).await;
    let (mut batches, memory) = read(call, &mut session.partitions, &ready, max_bytes).await;

    ready.sort_by_key(|at| batches.contains_key(at));
    for at in &ready {
        session.make_due(*at);
    }
    named.extend(ready);
    named.sort_unstable();
    named.dedup();
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for at in named {
        let fetched = &mut session.partitions[at];
        topics
            .entry(fetched.topic.clone())
            .or_default()
            .push(answer(fetched, &batches.remove(&at).unwrap_or_default()));
    }
    let responses = topics.into_iter().map(|(key, partitions)| fetch::ResponseTopic {
        topic: key.name.clone(),
        topic_id: Uuid(key.id),
        partitions,
    });
    (fetch::Response { session_id: session.id, responses: responses.collect(), ..Default::default() }, memory)
}

/// Returns the partitions with records or an error, once they are worth a response or the time is up.
async fn wait(
    call: &Call,
    session: &mut Session,
    named: &mut Vec<usize>,
    min_bytes: u64,
    max_wait: Duration,
) -> Vec<usize> {
    let began = call.clock().monotonic();
    let mut ready = Vec::new();
    loop {
        session.examine(call, &mut ready, named).await;
        let limit = if session.confirming > 0 && ready.is_empty() { max_wait.max(CONFIRMATION_WAIT) } else { max_wait };
        let left = (began + limit).saturating_sub(call.clock().monotonic());
        if left.is_zero()
            || (!ready.is_empty() && (min_bytes <= 1 || has_enough(&session.partitions, &ready, min_bytes).await))
        {
            return ready;
        }
        if ready.is_empty() {
            let _ = call.clock().timeout(left, session.changed()).await;
        } else {
            call.clock().sleep(left.min(COUNT_INTERVAL)).await;
        }
    }
}

async fn has_enough(partitions: &[Fetched], ready: &[usize], min_bytes: u64) -> bool {
    let mut bytes = 0;
    for at in ready {
        let Fetched { opened: Some(partition), error: None, offset, max_bytes, .. } = &partitions[*at] else {
            return true;
        };
        bytes += partition.bytes_from(*offset).await.map_or(min_bytes, |bytes| bytes.min(*max_bytes));
    }
    bytes >= min_bytes
}

/// Reads within the node's memory for answers.
async fn read(
    call: &Call,
    partitions: &mut [Fetched],
    ready: &[usize],
    max_bytes: u64,
) -> (Batches, Option<(u64, Buffer)>) {
    if ready.is_empty() {
        return Default::default();
    }
    let buffers = &call.services.0.read_buffers;
    let limit =
        max_bytes.min(ready.iter().map(|at| partitions[*at].max_bytes).sum()).min(call.directory.answer_limit());
    let mut needed = limit;
    loop {
        let buffer = buffers.reserve(needed).await;
        let (batches, bytes) = read_up_to(partitions, ready, limit).await;
        match buffers.resize(buffer, bytes) {
            Some(buffer) => return (batches, Some((bytes, buffer))),
            // A reader that waits for memory must have none.
            None => needed = bytes,
        }
    }
}

async fn read_up_to(partitions: &mut [Fetched], ready: &[usize], limit: u64) -> (Batches, u64) {
    let mut batches = Batches::new();
    let mut total = 0;
    for at in ready {
        let fetched = &mut partitions[*at];
        let (Some(partition), None) = (&fetched.opened, fetched.error) else { continue };
        let room = fetched.max_bytes.min(limit.saturating_sub(total));
        if total > 0 && room == 0 {
            break;
        }
        // Only the first batch may exceed the limits.
        match partition.read(fetched.offset, room, if total == 0 { u64::MAX } else { room }).await {
            // This partition is the first one next time.
            Ok(None) => break,
            Ok(Some(read)) => {
                total += read.batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
                fetched.range = fetched.range.filter(|known| known.end() >= read.range.end()).or(Some(read.range));
                batches.insert(*at, read.batches);
            }
            Err(error) => {
                fetched.error = Some(Failure::from(error).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code);
            }
        }
    }
    (batches, total)
}

/// An unknown offset is −1, never 0.
fn answer(fetched: &mut Fetched, batches: &[PlacedBatch]) -> fetch::ResponsePartition {
    let error = fetched.error.take();
    if error.is_some() {
        fetched.opened = None;
        fetched.range = None;
    }
    fetched.sent = fetched.range;
    fetched.has_news = false;
    let [start, stable_end, end] = fetched.range.map_or([-1; 3], |range| {
        [range.start(), range.stable_end, range.end()].map(|offset| offset.get().cast_signed())
    });
    fetch::ResponsePartition {
        partition_index: fetched.number,
        error_code: error.unwrap_or_default(),
        high_watermark: end,
        last_stable_offset: stable_end,
        log_start_offset: start,
        // Markers have replaced their batches.
        aborted_transactions: Some(Vec::new()),
        records: Records(pieces(batches)),
        ..Default::default()
    }
}

fn pieces(batches: &[PlacedBatch]) -> Vec<Bytes> {
    let mut fronts = BytesMut::with_capacity(16 * batches.len());
    let pieces = batches.iter().map(PlacedBatch::without_epoch).flat_map(|(front, rest)| {
        fronts.extend_from_slice(&front);
        [fronts.split().freeze(), rest]
    });
    pieces.collect()
}
