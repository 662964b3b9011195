//! Fetch: waits until partitions have records, and then reads them.
//!
//! 1. **Update.** The request changes the connection's [`Session`]: the partitions that it wants, and their offsets.
//! 2. **Examine.** The session [opens](Session::examine) each new partition, and confirms with
//!    [`Partition::confirmed_range`] that its start and end offsets are up to date. That takes a read barrier of the
//!    leader, or, if the log sleeps, the agreement of a majority of its replicas. A consumer of another zone is then
//!    referred to a replica in its own, if there is one: see [`racks`].
//! 3. **Wait.** A partition without records at its offset waits in [`Partition::wait_for_change`], which does not wake
//!    its log. [`wait`] ends once enough records are there, or the request's time is up.
//! 4. **Read.** [`read`] reserves memory, and calls [`Partition::read`] for each partition with records. That uses a
//!    [`LogReader`](quipu_node::LogReader), which takes the batches from the journal or the archive. For a reader of
//!    committed records, it stops at the last stable offset, and replaces each aborted batch with a placeholder, a
//!    control batch that clients skip. If records lie scattered in the journal, the partitions are [`announce`]d first,
//!    so that they share their reads of the disk.
//! 5. **Respond.** [`respond`] names the partitions with records, an error, a referral or a new range.
//!
//! A request reserves memory for records only after its wait. The response does not copy large batches: it shares
//! their bytes with the journal's cache. Small batches are copied once, and records from the archive when they are read.
//!
//! [`Partition::confirmed_range`]: crate::services::Partition::confirmed_range
//! [`Partition::wait_for_change`]: crate::services::Partition::wait_for_change
//! [`Partition::read`]: crate::services::Partition::read

mod racks;
mod session;
mod tracked;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quipu_kafka::{Records, Uuid, fetch};
use quipu_protocol::Offset;
use quipu_protocol::batch::PlacedBatch;
use quipu_state::LeaderEpoch;

use super::call::{Call, int};
use super::leader_epochs::NO_EPOCH;
use crate::services::ReadLimit;
use crate::services::read_buffers::Buffer;
use racks::Locality;
use session::ResponsePartitions;
use tracked::{Read, Report};

pub(super) use session::Session;

/// Size limit of the records in one response, unless its first batch is larger.
const MAX_RESPONSE_BYTES: u64 = 8 << 20;
/// Longest wait for records.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Time for which a request waits for the ranges of new partitions to be confirmed, even if its `max_wait_ms` is
/// shorter. It applies only while no partition has records to return.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// Interval at which records are counted again, while they are fewer than the request's `min_bytes`.
const COUNT_INTERVAL: Duration = Duration::from_millis(20);

/// Time after which a request begins to read no further partition. Each read from an object store that hangs takes
/// seconds to fail, and the client gives up on a response that takes too long.
const MAX_READ_TIME: Duration = Duration::from_secs(1);
/// Time after which a request announces no further partition. The next request continues with these.
const MAX_ANNOUNCEMENT_TIME: Duration = Duration::from_millis(250);

/// Size from which a response shares the bytes of a batch. Copying a smaller one costs less than writing it separately.
const MIN_SHARED_BYTES: usize = 4 << 10;

/// The batches of a response, by the position of their partition in the session. A failed read has an empty entry.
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
        // A negative limit counts as 0.
        let unsigned = |limit: i32| u64::try_from(limit).unwrap_or(0);
        let min_bytes = unsigned(request.min_bytes);
        let max_bytes = unsigned(request.max_bytes).min(MAX_RESPONSE_BYTES);
        // An empty response already has a minimum of 0 bytes, so such a request does not wait for records.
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
    mut request: fetch::Request,
) -> (fetch::Response, Option<Memory>) {
    let limits = Limits::of(&request);
    let locality = Locality::of(&request.rack_id, call.shared().node.zone());
    let rack = std::mem::take(&mut request.rack_id);
    let mut selected = match session.update(request, locality) {
        Ok(added) => ResponsePartitions { ready: Vec::new(), to_report: added },
        Err(error_code) => return (fetch::Response { error_code, ..Default::default() }, None),
    };
    wait(call, session, &rack, &mut selected, &limits).await;
    if selected.ready.is_empty() {
        return (respond(session, selected, Batches::new()), None);
    }
    let (batches, memory) = read(call, session, &selected.ready, limits.max_bytes).await;
    if locality == Locality::SameZone {
        session.refer_stuck_to_leaders(call, &selected.ready).await;
    }
    locality.count(&call.shared().metrics, memory.bytes);
    (respond(session, selected, batches), Some(memory))
}

/// Examines the session's partitions until they have `min_bytes` of records, one has an error, or the request's time is
/// up. Adds the partitions that belong in the response to `selected`.
async fn wait(call: &Call, session: &mut Session, rack: &str, selected: &mut ResponsePartitions, limits: &Limits) {
    let clock = call.clock();
    let began = clock.monotonic();
    loop {
        session.examine(call, rack, selected).await;
        let has_nothing = selected.ready.is_empty();
        let max_wait = if has_nothing && session.is_confirming() {
            limits.max_wait.max(CONFIRMATION_WAIT)
        } else {
            limits.max_wait
        };
        let time_left = (began + max_wait).saturating_sub(clock.monotonic());
        if time_left.is_zero() {
            return;
        }
        if has_nothing {
            let _ = clock.timeout(time_left, session.handle_next_event()).await;
        } else if has_enough(session, &selected.ready, limits.min_bytes).await {
            return;
        } else {
            clock.sleep(time_left.min(COUNT_INTERVAL)).await;
        }
    }
}

/// Returns true if the `ready` partitions have `min_bytes` of records, or one of them has an error or a referral.
async fn has_enough(session: &mut Session, ready: &[usize], min_bytes: u64) -> bool {
    if min_bytes <= 1 {
        return true;
    }
    let mut bytes = 0;
    for position in ready {
        let tracked = session.partition(*position);
        if tracked.is_turned_away() {
            return true;
        }
        // Records of an unknown size count as enough.
        bytes += tracked.available_bytes().await.unwrap_or(min_bytes);
    }
    bytes >= min_bytes
}

/// Reads the `ready` partitions, within the node's memory for answers.
async fn read(call: &Call, session: &mut Session, ready: &[usize], max_bytes: u64) -> (Batches, Memory) {
    let buffers = &call.shared().read_buffers;
    let wanted_bytes = ready.iter().map(|position| session.partition(*position).max_bytes()).sum();
    let response_limit = max_bytes.min(wanted_bytes).min(call.directory.answer_limit());
    let mut bytes_to_reserve = response_limit;
    loop {
        let buffer = buffers.reserve(bytes_to_reserve).await;
        let (batches, bytes) = read_up_to(call, session, ready, response_limit).await;
        if let Some(buffer) = buffers.resize(buffer, bytes) {
            return (batches, Memory { bytes, buffer });
        }
        // The first batch is larger than the reservation, and no more memory is free. Readers that wait for memory
        // while they hold some could deadlock. So the batches are dropped, and read again with a larger reservation.
        bytes_to_reserve = bytes;
    }
}

/// Reads one partition after the other, until `response_limit` bytes or [`MAX_READ_TIME`] are reached. Returns the
/// batches and their size.
async fn read_up_to(call: &Call, session: &mut Session, ready: &[usize], response_limit: u64) -> (Batches, u64) {
    let mut batches = Batches::new();
    let mut response_bytes = 0;
    let deadline = call.clock().monotonic() + MAX_READ_TIME;
    let mut has_announced = false;
    for (ordinal, position) in ready.iter().enumerate() {
        if !has_announced && call.shared().node.journal().has_scattered_reads() {
            has_announced = true;
            let announcements = Box::pin(announce(session, &ready[ordinal..]));
            let _ = call.clock().timeout(MAX_ANNOUNCEMENT_TIME, announcements).await;
        }
        let tracked = session.partition(*position);
        if tracked.is_turned_away() {
            continue;
        }
        let partition_limit = tracked.max_bytes().min(response_limit.saturating_sub(response_bytes));
        let limit = if response_bytes == 0 {
            // The first batch may exceed the limits. Otherwise a large one would stop its consumer for good.
            ReadLimit::Soft(partition_limit)
        } else if partition_limit > 0 {
            ReadLimit::Hard(partition_limit)
        } else {
            break;
        };
        match tracked.read(limit).await {
            Read::Batches(read) => {
                response_bytes += read.iter().map(|batch| batch.len() as u64).sum::<u64>();
                batches.insert(*position, read);
            }
            // The next response reads this partition before those that were read now.
            Read::TooLarge => break,
            // This partition has had its turn too, so the next response begins with the others.
            Read::Failed => {
                batches.insert(*position, Vec::new());
            }
        }
        if call.clock().monotonic() >= deadline {
            break;
        }
    }
    (batches, response_bytes)
}

/// Announces the reads of this response and of the next ones: those of the `ready` partitions, and of those that will
/// be ready once their ranges are confirmed.
async fn announce(session: &mut Session, ready: &[usize]) {
    let partitions = [ready, &session.unconfirmed()].concat();
    if partitions.len() < 2 {
        return;
    }
    for position in partitions {
        session.partition(position).announce_read().await;
    }
}

/// Builds the response. Queues the ready partitions, so that the next request examines them again.
fn respond(session: &mut Session, selected: ResponsePartitions, mut batches: Batches) -> fetch::Response {
    let ResponsePartitions { mut ready, mut to_report } = selected;
    // The partitions that were read queue behind the others, so that none starves.
    ready.sort_by_key(|position| batches.contains_key(position));
    for position in &ready {
        session.make_due(*position);
    }

    to_report.extend(ready);
    to_report.sort_unstable();
    to_report.dedup();
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for position in to_report {
        let report = session.partition(position).report();
        let partition = answer(&report, &batches.remove(&position).unwrap_or_default());
        topics.entry(report.topic).or_default().push(partition);
    }
    assert!(batches.is_empty(), "{} partitions were read, and are not in the response", batches.len());

    let responses = topics.into_iter().map(|(key, partitions)| fetch::ResponseTopic {
        topic: key.name.clone(),
        topic_id: Uuid(key.id),
        partitions,
    });
    fetch::Response { session_id: session.id(), responses: responses.collect(), ..Default::default() }
}

/// Returns the part of the response for one partition.
fn answer(report: &Report, batches: &[PlacedBatch]) -> fetch::ResponsePartition {
    let range = report.range;
    fetch::ResponsePartition {
        partition_index: report.number,
        error_code: report.error.unwrap_or_default(),
        high_watermark: wire_offset(range.map(|range| range.end())),
        last_stable_offset: wire_offset(range.map(|range| range.stable_end)),
        log_start_offset: wire_offset(range.map(|range| range.start())),
        // Placeholders have replaced the aborted batches, so the client has nothing to filter.
        aborted_transactions: Some(Vec::new()),
        preferred_read_replica: report.referred_to.map_or(-1, |node| int(node.get())),
        records: Records(pieces(batches, report.leader_epoch.map_or(NO_EPOCH, LeaderEpoch::get))),
    }
}

/// Converts an offset for a response. An unknown offset becomes −1, because the client would take 0 for a real offset.
fn wire_offset(offset: Option<Offset>) -> i64 {
    offset.map_or(-1, |offset| offset.get().cast_signed())
}

/// Encodes batches as pieces of a response. The first header fields of each batch are copied, because they contain its
/// offset. The rest of a small batch is copied too, while that of a large one becomes a piece of its own.
///
/// Old batches get the present `leader_epoch` too: it names the history in which the consumer has read them.
fn pieces(batches: &[PlacedBatch], leader_epoch: i32) -> Vec<Bytes> {
    let is_shared = |batch: &PlacedBatch| batch.len() >= MIN_SHARED_BYTES;
    let copied_bytes =
        batches.iter().map(|batch| if is_shared(batch) { PlacedBatch::FRONT_BYTES } else { batch.len() });
    let mut copied = BytesMut::with_capacity(copied_bytes.sum());
    let mut pieces = Vec::new();
    for batch in batches {
        copied.extend_from_slice(&batch.front_with_epoch(leader_epoch));
        if is_shared(batch) {
            pieces.push(copied.split().freeze());
            pieces.push(batch.shared().slice(PlacedBatch::FRONT_BYTES..));
        } else {
            copied.extend_from_slice(&batch.shared()[PlacedBatch::FRONT_BYTES..]);
        }
    }
    if !copied.is_empty() {
        pieces.push(copied.freeze());
    }
    pieces
}
