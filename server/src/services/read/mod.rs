//! Reads: the start and the end of a log, and its batches from an offset on.
//!
//! 1. [`Reader::open`] determines the log's range. A linearizable read waits for a read barrier of the leader, while a
//!    local read uses this node's replica as it is. It then fixes the first offset, and the [`Stop`] at which the read
//!    ends.
//! 2. Each [`Reader::answer`] reserves memory, and takes the next batches from a [`LogReader`]. The first answer is sent
//!    even without records, because it contains the reader's position.
//! 3. At the last stable offset, the read [waits for more](Reader::wait_for_more), unless it has reached its stop.
//!
//! Only background reads read ahead. Any other read creates an answer only once the connection has accepted the
//! previous one, so a slow reader occupies memory for at most two answers. All readers share the node's [read
//! buffers](super::read_buffers).

mod stop;

use std::sync::Arc;
use std::time::Duration;

use quipu_node::{GrowthCredit, LogReader};
use quipu_protocol::access::Action;
use quipu_protocol::batch::PlacedBatch;
use quipu_protocol::v1::read_request::From as Start;
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{LogName, Offset, OffsetRange, Timestamp, v1};
use quipu_raft::StopReason;
use quipu_state::{ReadError, ReadResult, SeekResult};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::log::{Log, open_local};
use super::permit::Permit;
use super::read_ahead::ReadAhead;
use super::read_buffers::{Buffered, SMALL_ANSWER_BYTES};
use super::resync::{self, SessionRead};
use super::staleness::{self, Consistency, ReadConditions};
use super::{SharedNode, background, error_mapping, shutting_down, unless_disk_hangs};
use crate::security::{Caller, Need, Traffic};
use stop::Stop;

/// Interval at which a linearizable read that waits at the end checks that its replica has the newest records. Without
/// this check, a read from a replica that is cut off from the others would wait for ever.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval of empty answers while a read without `follow` waits. Without them, the client would time out.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(250);

/// Number of answers into which one second of a read quota is divided. An answer is at most that large, unless it is a
/// single batch.
const ANSWERS_PER_SECOND: u64 = 8;

/// Returns the start and end offsets of a log.
pub(super) async fn offsets(permit: &Permit, request: v1::OffsetsRequest) -> Result<v1::OffsetsResponse, v1::Error> {
    let consistency = Consistency::of(request.consistency)?;
    let (replica, mut range) = settled_range(permit, request.log_id, consistency).await?;
    let mut staleness = None;
    if consistency == Consistency::Local {
        // The staleness is determined before the range, which can only be newer then.
        staleness = Some(staleness::of(permit.shared(), replica.staleness()));
        range = replica.view().range();
    }
    let log_id = replica.view().key().group.get();
    let stable_end = replica.view().log_range().stable_end.min(range.end()).get();
    Ok(v1::OffsetsResponse { stable_end, start: range.start().get(), end: range.end().get(), log_id, staleness })
}

/// Finds the first record at or after a time.
pub(super) async fn offset_at(
    permit: &Permit,
    request: v1::OffsetAtRequest,
) -> Result<v1::OffsetAtResponse, v1::Error> {
    let (mut replica, _) = settled_range(permit, request.log_id, Consistency::of(request.consistency)?).await?;
    let max_decompressed_bytes = usize::try_from(permit.shared().settings.max_decompressed_bytes).unwrap_or(usize::MAX);
    let sought = replica.seek(Timestamp::new(request.timestamp), max_decompressed_bytes).await;
    let name = permit.log(request.log_id).name;
    let SeekResult { record, range } =
        sought.map_err(|error| refusal(permit.shared(), name, &replica, Offset::ZERO, error))?;
    Ok(v1::OffsetAtResponse {
        offset: record.map_or(range.end(), |(offset, _)| offset).get(),
        timestamp: record.map(|(_, timestamp)| timestamp.get()),
        start: range.start().get(),
        end: range.end().get(),
        log_id: replica.view().key().group.get(),
    })
}

/// Opens this node's replica of a log. Also returns the log's readable range, with the given consistency.
async fn settled_range(
    permit: &Permit,
    id: u64,
    consistency: Consistency,
) -> Result<(LogReader, OffsetRange), v1::Error> {
    if consistency == Consistency::Local {
        let replica = open_local(permit, id).await?;
        let range = replica.view().range();
        return Ok((replica, range));
    }
    Log::open(permit, id).await?.into_reader().await
}

/// Converts the error of a read. If the replica has stopped meanwhile, its data may have been deleted. A storage error
/// is then no sign of damage, and the client is referred to another node.
pub(super) fn refusal(
    shared: &SharedNode,
    name: &LogName,
    replica: &LogReader,
    at: Offset,
    error: ReadError,
) -> v1::Error {
    match error {
        ReadError::Storage(reason) | ReadError::Unavailable(reason) if replica.is_outdated() => {
            tracing::debug!(log = %name, %reason, "a replica that was read from has stopped");
            error_mapping::of_stopped(&shared.node, name, &StopReason::Shutdown)
        }
        error => error_mapping::of_read(shared.node_id, at, error),
    }
}

/// Size limit of an answer, by the caller's quota and the node's free memory.
pub(super) fn answer_limit(shared: &SharedNode, caller: &Caller) -> u64 {
    let share = caller.rate(Traffic::Read).map_or(u64::MAX, |rate| rate.div_ceil(ANSWERS_PER_SECOND));
    if shared.read_buffers.is_short() { share.min(SMALL_ANSWER_BYTES as u64) } else { share }
}

/// One answer of a read.
pub(super) type Records = Buffered<v1::ReadResponse>;

/// A read that was accepted.
pub struct Reader {
    shared: SharedNode,
    caller: Caller,
    name: LogName,
    replica: LogReader,
    /// Offset of the next record to send.
    next: Offset,
    stop: Stop,
    max_bytes: u64,
    /// Size of the last answer. The next read reserves at least this much, because a single batch may exceed
    /// `max_bytes`.
    last_bytes: u64,
    consistency: Consistency,
    conditions: ReadConditions,
    progress: Progress,
    /// Size limit of the next answer of a background read; `None` for other reads.
    background_bytes: Option<u64>,
    /// Used by background reads only.
    ahead: ReadAhead,
    /// Reports the progress of a read that belongs to a resync session.
    session: Option<SessionRead>,
    /// Paces a resync session that yields to appends; `None` for other reads.
    credit: Option<GrowthCredit>,
    _busy: TaskTrackerToken,
}

#[derive(PartialEq)]
enum Progress {
    /// Before the first answer.
    NotStarted,
    Running,
    Failed,
}

impl Reader {
    /// Checks a request, and determines its first offset.
    pub(super) async fn open(permit: &Permit, request: v1::ReadRequest) -> Result<Self, v1::Error> {
        let v1::ReadRequest { log_id, max_records, max_bytes, follow, background, .. } = request;
        let shared = permit.shared();
        let name = permit.log(log_id).name;
        let consistency = Consistency::of(request.consistency)?;
        let missing = || v1::Error::invalid_argument("from", "expected an offset, the start or the end");
        let start = request.from.ok_or_else(missing)?;
        let conditions =
            ReadConditions::new(consistency, Offset::new(request.at_least), request.wait_ms, request.max_age_ms)?;
        let session = resync::check_report(request.session)?;
        permit.caller().pace(Traffic::Read, 0).await?;
        let (mut replica, _) = settled_range(permit, log_id, consistency).await?;
        conditions.wait_until_applied(shared, name, &mut replica).await?;
        conditions.check_age(shared, &mut replica).await?;
        let range = replica.view().log_range();
        let next = match start {
            Start::Offset(offset) => Offset::new(offset),
            Start::Start(_) => range.start(),
            Start::End(_) => range.stable_end,
        };
        if next < range.start() || next > range.end() {
            return Err(v1::Error::out_of_range(next, *range));
        }
        // The read ends at the last stable offset, or at `at_least` if that is higher, but never beyond the log's end.
        // In the second case, it waits for the open transactions before that offset to end.
        let required_end = range.end().min(Offset::new(request.at_least));
        let end = required_end.max(range.stable_end).max(next);
        let end = if follow { None } else { Some(end) };
        let max_records = if max_records == 0 { None } else { Some(max_records) };
        let response_limit = shared.settings.read_response_bytes;
        let phase = if follow { Phase::Live } else { Phase::Records };
        let yields = session.as_ref().is_some_and(|session| session.yields);
        Ok(Self {
            background_bytes: background.then_some(background::BUSY_ANSWER_BYTES),
            ahead: ReadAhead::new(Arc::clone(&shared.read_ahead)),
            credit: yields.then(|| GrowthCredit::new(replica.view())),
            session: session.and_then(|report| SessionRead::open(permit, report, phase)),
            shared: Arc::clone(shared),
            caller: permit.caller().clone(),
            name: name.clone(),
            replica,
            next,
            stop: Stop::of(max_records, next, end),
            max_bytes: if max_bytes == 0 { response_limit } else { response_limit.min(max_bytes.into()) },
            last_bytes: 0,
            consistency,
            conditions,
            progress: Progress::NotStarted,
            _busy: shared.active_requests.token(),
        })
    }

    /// Returns the next answer; `None` if the read is complete or has failed. The first answer
    /// always contains the reader's position.
    pub async fn answer(&mut self) -> Option<Result<Records, v1::Error>> {
        match self.progress {
            Progress::Failed => return None,
            Progress::Running if self.stop.reached(self.next) => return None,
            Progress::NotStarted | Progress::Running => {}
        }
        let answer = if self.caller.is_unchecked() { self.read().await } else { Box::pin(self.read_checked()).await };
        if let Ok(records) = &answer {
            self.pace(records).await;
        }
        self.shared.metrics.read_answer(&answer);
        self.progress = if answer.is_ok() { Progress::Running } else { Progress::Failed };
        Some(answer)
    }

    /// Delays the answer of a read that yields to appends, and reports the progress of a session.
    async fn pace(&mut self, records: &Records) {
        if self.background_bytes.is_none() && self.session.is_none() {
            return;
        }
        let bytes = size_of_batches(&records.batches);
        if let Some(limit) = &mut self.background_bytes {
            *limit = background::admit(&self.shared, bytes, records.batches.len() as u64).await;
        }
        if let Some(credit) = &mut self.credit {
            let pause = self.shared.node.archives().pause_for(self.replica.view(), credit, bytes);
            if !pause.is_zero() {
                self.shared.environment.clock.sleep(pause).await;
            }
        }
        if let Some(session) = &self.session {
            let unread = OffsetRange::new(self.next, self.next.max(Offset::new(records.end)));
            session.on_answer(bytes, unread);
        }
    }

    /// Reads within the caller's quota, and only as long as it has the permission.
    async fn read_checked(&mut self) -> Result<Records, v1::Error> {
        let caller = self.caller.clone();
        let need = Need::Log(&[Action::Read], self.name.clone());
        caller.pace(Traffic::Read, 0).await?;
        let outcome = tokio::select! {
            biased;
            records = self.read() => Some(records),
            () = caller.until_denied(&need) => None,
        };
        caller.authorize(&need).await?;
        let Some(outcome) = outcome else {
            return Err(v1::Error::unavailable("the user's permissions have changed: read again"));
        };
        let records = outcome?;
        caller.charge(Traffic::Read, size_of_batches(&records.batches));
        Ok(records)
    }

    /// Reads the next answer. Fails if the disk hangs, because the replica then gets no new records, and may not notice
    /// that another one has become leader.
    async fn read(&mut self) -> Result<Records, v1::Error> {
        let shared = Arc::clone(&self.shared);
        unless_disk_hangs(&shared, self.read_or_wait()).await
    }

    /// Reads the next batches, and waits for some unless an empty answer is due.
    async fn read_or_wait(&mut self) -> Result<Records, v1::Error> {
        // The first answer contains the reader's position, even at the end.
        let mut is_due = self.progress == Progress::NotStarted;
        loop {
            if self.shared.shutdown.is_cancelled() {
                return Err(shutting_down());
            }

            let max_bytes = self.max_bytes.min(answer_limit(&self.shared, &self.caller));
            // The staleness is determined before the read, whose data can only be newer then.
            let staleness = self.conditions.check_age(&self.shared, &mut self.replica).await?;
            let buffer = self.shared.read_buffers.reserve(max_bytes.max(self.last_bytes)).await;
            let read = match self.background_bytes {
                Some(limit) => {
                    self.ahead.is_node_busy = self.shared.node.is_busy();
                    self.ahead.read(&mut self.replica, self.next, limit.min(max_bytes)).await
                }
                None => self.replica.read(self.next, max_bytes).await,
            };
            let read = read.map_err(|error| refusal(&self.shared, &self.name, &self.replica, self.next, error))?;
            self.last_bytes = size_of_batches(&read.batches);
            let Some(buffer) = self.shared.read_buffers.resize(buffer, self.last_bytes) else {
                // The batches exceed the reservation, and no more memory is free. Readers that wait for memory while
                // they hold some could deadlock. So the batches are dropped, and read again with a larger reservation.
                self.ahead = ReadAhead::new(Arc::clone(&self.shared.read_ahead));
                continue;
            };
            if !read.batches.is_empty() || is_due || self.stop.reached(self.next) {
                let is_local = self.consistency == Consistency::Local;
                let staleness = is_local.then(|| staleness::of(&self.shared, staleness));
                let ReadResult { batches, next, range, compaction } = self.take(read);
                let start = range.start().get();
                let end = range.stable_end.get();
                let log_id = self.replica.view().key().group.get();
                let message = v1::ReadResponse { batches, start, end, next: next.get(), log_id, staleness, compaction };
                return Ok(Buffered { message, buffer });
            }
            self.wait_for_more().await?;
            // A read that does not follow answers after each wait, so that its client sees that it is alive.
            is_due = !self.stop.follows();
        }
    }

    /// Drops the batches at or after the read's stop, and advances `self.next` past the remaining ones.
    fn take(&mut self, read: ReadResult) -> ReadResult {
        self.stop.skip_gaps(self.next, &read);
        let ReadResult { mut batches, mut next, range, compaction } = read;
        assert!(next >= self.next, "a read went back: from {} to {next}", self.next);
        if let Some(before) = self.stop.before()
            && next > before
        {
            batches.retain(|batch| starts_before(batch, before));
            next = before;
        }
        self.next = next;
        ReadResult { batches, next, range, compaction }
    }

    /// Waits until the log has grown beyond the reader's position. Also returns after an interval without growth. A
    /// linearizable read then checks that its replica is still up to date, and fails otherwise.
    async fn wait_for_more(&mut self) -> Result<(), v1::Error> {
        let Self { shared, name, replica, .. } = self;
        let is_local = self.consistency == Consistency::Local;
        let is_succeeded = replica.is_succeeded();
        let interval = if self.stop.follows() { LEADER_CHECK_INTERVAL } else { KEEP_ALIVE_INTERVAL };
        tokio::select! {
            biased;
            grown = shared.shutdown.run_until_cancelled(replica.wait_past(self.next)) => {
                let grown = grown.ok_or_else(shutting_down)?;
                return grown.map_err(|reason| error_mapping::of_stopped(&shared.node, name, &reason));
            }
            () = is_succeeded, if !is_local => {}
            () = shared.environment.clock.sleep(interval) => {}
        }
        if is_local {
            return Ok(());
        }
        // This future is boxed, because it is large and rare.
        let confirmed = Box::pin(replica.confirm_newest()).await;
        confirmed.map_err(|error| error_mapping::of_range(&shared.node, name, error))
    }
}

fn size_of_batches(batches: &[PlacedBatch]) -> u64 {
    batches.iter().map(|batch| batch.len() as u64).sum()
}

fn starts_before(batch: &PlacedBatch, before: Offset) -> bool {
    // Batches of the log were validated. If one cannot be parsed nevertheless, it is sent, so that
    // the client can report it.
    batch.base_offset().map_or(true, |base| base < before)
}
