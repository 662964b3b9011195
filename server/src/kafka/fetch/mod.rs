//! Fetch: waits until partitions have records, and then reads them.
//!
//! 1. **Update.** The request changes the connection's [`Session`]: the partitions that it wants, and their offsets.
//! 2. **Examine.** The session [opens](Session::examine) each new partition, and has its range confirmed by
//!    [`Partition::confirmed_range`]: by a barrier of the leader, or by a majority of a sleeping log's replicas.
//! 3. **Wait.** A partition without records at its offset waits in [`Partition::wait_for_change`], which does not wake its
//!    log. [`wait`] ends once enough records are there, or the request's time is up.
//! 4. **Read.** [`read`] reserves memory, and calls [`Partition::read`] for each partition with records. That uses a
//!    [`LogReader`](quipu_node::LogReader), which takes the batches from the journal or the archive. For a reader of
//!    committed records, it stops at the last stable offset, and replaces aborted batches with markers.
//! 5. **Respond.** [`respond`] names the partitions with records, an error or a new range.
//!
//! A waiting request has no memory for records. Its response shares their bytes with the journal's cache.
//!
//! [`Partition::confirmed_range`]: crate::services::Partition::confirmed_range
//! [`Partition::wait_for_change`]: crate::services::Partition::wait_for_change
//! [`Partition::read`]: crate::services::Partition::read

mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quipu_kafka::{ErrorCode, Records, Uuid, fetch};
use quipu_protocol::Offset;
use quipu_protocol::batch::PlacedBatch;

use super::call::Call;
use super::failure::Failure;
use crate::services::read_buffers::Buffer;
use session::{Fetched, Findings};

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

/// The node's memory that the records of a response take until they are sent.
pub(super) struct Memory {
    pub(super) bytes: u64,
    pub(super) buffer: Buffer,
}

/// The limits that a request sets, within those of the node.
struct Limits {
    max_wait: Duration,
    min_bytes: u64,
    max_bytes: u64,
}

impl Limits {
    fn of(request: &fetch::Request) -> Self {
        let unsigned = |limit: i32| u64::try_from(limit).unwrap_or(0);
        let min_bytes = unsigned(request.min_bytes);
        let max_bytes = unsigned(request.max_bytes).min(MAX_RESPONSE_BYTES);
        let max_wait_ms = if min_bytes == 0 { 0 } else { unsigned(request.max_wait_ms) };
        Self {
            max_wait: Duration::from_millis(max_wait_ms).min(MAX_WAIT),
            min_bytes: min_bytes.min(max_bytes),
            max_bytes,
        }
    }
}

/// Answers a request. The caller keeps the memory until the response is sent.
pub(super) async fn fetch(
    call: &Call,
    session: &mut Session,
    request: fetch::Request,
) -> (fetch::Response, Option<Memory>) {
    let limits = Limits::of(&request);
    let mut findings = match session.update(request) {
        Ok(added) => Findings { ready: Vec::new(), named: added },
        Err(error_code) => return (fetch::Response { error_code, ..Default::default() }, None),
    };
    wait(call, session, &mut findings, &limits).await;
    if findings.ready.is_empty() {
        return (respond(session, findings, Batches::new()), None);
    }
    let (batches, memory) = read(call, &mut session.partitions, &findings.ready, limits.max_bytes).await;
    (respond(session, findings, batches), Some(memory))
}

/// Collects `findings` until they are worth a response, or the time is up.
async fn wait(call: &Call, session: &mut Session, findings: &mut Findings, limits: &Limits) {
    let clock = call.clock();
    let began = clock.monotonic();
    loop {
        session.examine(call, findings).await;
        let has_nothing = findings.ready.is_empty();
        let max_wait = if has_nothing && session.confirming > 0 {
            limits.max_wait.max(CONFIRMATION_WAIT)
        } else {
            limits.max_wait
        };
        let left = (began + max_wait).saturating_sub(clock.monotonic());
        if left.is_zero() {
            return;
        }
        if has_nothing {
            let _ = clock.timeout(left, session.changed()).await;
        } else if has_enough(&session.partitions, &findings.ready, limits.min_bytes).await {
            return;
        } else {
            clock.sleep(left.min(COUNT_INTERVAL)).await;
        }
    }
}

/// Returns true if the `ready` partitions have `min_bytes` of records, or one of them has an error.
async fn has_enough(partitions: &[Fetched], ready: &[usize], min_bytes: u64) -> bool {
    if min_bytes <= 1 {
        return true;
    }
    let mut bytes = 0;
    for position in ready {
        let fetched = &partitions[*position];
        let Some(partition) = fetched.readable() else { return true };
        bytes += match partition.bytes_from(fetched.offset).await {
            Some(available) => available.min(fetched.max_bytes),
            // Records of an unknown size count as enough.
            None => min_bytes,
        };
    }
    bytes >= min_bytes
}

/// Reads the `ready` partitions, within the node's memory for answers.
async fn read(call: &Call, partitions: &mut [Fetched], ready: &[usize], max_bytes: u64) -> (Batches, Memory) {
    let buffers = &call.services.0.read_buffers;
    let wanted_bytes = ready.iter().map(|position| partitions[*position].max_bytes).sum();
    let limit = max_bytes.min(wanted_bytes).min(call.directory.answer_limit());
    let mut needed = limit;
    loop {
        let buffer = buffers.reserve(needed).await;
        let (batches, bytes) = read_up_to(partitions, ready, limit).await;
        if let Some(buffer) = buffers.resize(buffer, bytes) {
            return (batches, Memory { bytes, buffer });
        }
        // The first batch exceeds the reservation. A reader that waits for memory must have none, so it reads again.
        needed = bytes;
    }
}

/// Reads one partition after the other, until `limit` bytes are reached. Returns the batches and their size.
async fn read_up_to(partitions: &mut [Fetched], ready: &[usize], limit: u64) -> (Batches, u64) {
    let mut batches = Batches::new();
    let mut total = 0;
    for position in ready {
        let fetched = &mut partitions[*position];
        let Some(partition) = fetched.readable() else { continue };
        let is_first = total == 0;
        let room = fetched.max_bytes.min(limit.saturating_sub(total));
        if !is_first && room == 0 {
            break;
        }
        // Only the first batch may exceed the limits. Otherwise a large one would stop its consumer for good.
        let hard_limit = if is_first { u64::MAX } else { room };
        match partition.read(fetched.offset, room, hard_limit).await {
            // Its batches do not fit. It comes before the partitions that were read in the next response.
            Ok(None) => break,
            Ok(Some(read)) => {
                total += read.batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
                if fetched.range.is_none_or(|known| known.end() < read.range.end()) {
                    fetched.range = Some(read.range);
                }
                batches.insert(*position, read.batches);
            }
            Err(error) => {
                fetched.error = Some(Failure::from(error).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code);
            }
        }
    }
    (batches, total)
}

/// Builds the response, and makes the ready partitions due for the next request.
fn respond(session: &mut Session, findings: Findings, mut batches: Batches) -> fetch::Response {
    let Findings { mut ready, mut named } = findings;
    // The partitions that were read queue behind the others, so that none starves.
    ready.sort_by_key(|position| batches.contains_key(position));
    for position in &ready {
        session.make_due(*position);
    }

    named.extend(ready);
    named.sort_unstable();
    named.dedup();
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for position in named {
        let fetched = &mut session.partitions[position];
        let partition = answer(fetched, &batches.remove(&position).unwrap_or_default());
        topics.entry(fetched.topic.clone()).or_default().push(partition);
    }
    assert!(batches.is_empty(), "{} partitions were read, and are not in the response", batches.len());

    let responses = topics.into_iter().map(|(key, partitions)| fetch::ResponseTopic {
        topic: key.name.clone(),
        topic_id: Uuid(key.id),
        partitions,
    });
    fetch::Response { session_id: session.id, responses: responses.collect(), ..Default::default() }
}

/// Returns the part of the response for one partition, and records that the client has it.
fn answer(fetched: &mut Fetched, batches: &[PlacedBatch]) -> fetch::ResponsePartition {
    let error = fetched.error.take();
    if error.is_some() {
        // The next request opens and confirms the partition again.
        fetched.opened = None;
        fetched.range = None;
    }
    fetched.sent = fetched.range;
    fetched.has_news = false;
    let range = fetched.range;
    fetch::ResponsePartition {
        partition_index: fetched.number,
        error_code: error.unwrap_or_default(),
        high_watermark: wire_offset(range.map(|range| range.end())),
        last_stable_offset: wire_offset(range.map(|range| range.stable_end)),
        log_start_offset: wire_offset(range.map(|range| range.start())),
        // Markers have replaced the aborted batches, so the client has nothing to filter.
        aborted_transactions: Some(Vec::new()),
        records: Records(pieces(batches)),
        ..Default::default()
    }
}

/// An unknown offset is −1, never 0.
fn wire_offset(offset: Option<Offset>) -> i64 {
    offset.map_or(-1, |offset| offset.get().cast_signed())
}

/// Returns two pieces for each batch: a copy of the front of its header, with its offset, and the shared rest.
fn pieces(batches: &[PlacedBatch]) -> Vec<Bytes> {
    let mut fronts = BytesMut::with_capacity(16 * batches.len());
    let mut pieces = Vec::with_capacity(2 * batches.len());
    for batch in batches {
        let (front, rest) = batch.without_epoch();
        fronts.extend_from_slice(&front);
        pieces.push(fronts.split().freeze());
        pieces.push(rest);
    }
    pieces
}
