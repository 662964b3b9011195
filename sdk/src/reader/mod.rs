//! Reader: reads one log.
//!
//! ```text
//!   position known? ─no─► request it ─────────┐
//!        │yes                                 │
//!        ▼                                    ▼
//!   stream open? ─no─► find a node, open one at the position
//!        │yes                                 ▲
//!        ▼                                    │ any failure
//!   responses ─► RecordDecoder ─► records ────┘
//! ```
//!
//! The reader holds all state, including a stream that is being opened. If a call of `next` is
//! dropped halfway, nothing is lost, not even its progress. A reader holds at most one response,
//! and the data that its stream's flow control allows (4 MiB). A reader that is not polled does not
//! block others.

mod opener;
mod record_decoder;
pub(crate) mod saved_position;

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::{Either, select};
use quipu_protocol::batch::{BatchHeader, Header, PlacedBatch, Record};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Digest, LogId, LogName, Offset, Position, Timestamp, v1};

use crate::cluster::Cluster;
use crate::cluster::error_class::{self, Failure};
use crate::wire::FromMessage;
use crate::{LogRef, OnTrimmed, ReadError, ReadFrom, ReaderConfig, Staleness};
use opener::{OpenStream, StreamOpener};
use record_decoder::{DecodeError, RecordDecoder};
use saved_position::Validity;

pub(crate) use opener::read_error;
pub(crate) use record_decoder::Step;

/// Reads one log, record by record. It gets only committed records of transactions, and none after the first one
/// of an open transaction.
#[derive(derive_more::Debug)]
#[debug("Reader {{ log_id: {log_id:?}, follow: {follow:?}, .. }}")]
pub struct Reader {
    cluster: Arc<Cluster>,
    /// A copy of the opener's log id, since the future that opens a stream owns the opener.
    log_id: Option<LogId>,
    /// Saved position at which it begins, until that is checked.
    unchecked: Option<(LogName, Position)>,
    check: Option<BoxFuture<'static, Result<Validity, ReadError>>>,
    follow: bool,
    max_records: Option<u64>,
    /// Decodes the responses; `None` until the first position is known.
    decoder: Option<RecordDecoder>,
    /// `None` while a stream is being opened: the future in `opening` then owns the opener.
    opener: Option<StreamOpener>,
    opening: Option<Opening>,
    stream: Option<OpenStream>,
    /// The log's end in the first response. Without `follow`, the reader continues at least to this
    /// offset, even on other streams.
    until: Option<Offset>,
    /// The end of the barrier in the reader's configuration; 0 without one. It may lie beyond the last stable offset.
    at_least: Offset,
    /// Highest end of the log in any response.
    end: Option<Offset>,
    on_trimmed: OnTrimmed,
    /// Offset of the first trimmed record, until the next position is known.
    skipped_from: Option<Offset>,
    skipped: u64,
    staleness: Option<Staleness>,
    done: bool,
    /// Set if the caller builds a state, and so must miss no tombstone that it needs. Tombstones before this offset may
    /// be missed: they delete no record that the caller has. It starts at `u64::MAX` for an empty state and at 0 for
    /// any other, and each response lowers it to the end of the compacted records.
    safe_before: Option<Offset>,
}

/// The state that a reader's caller has before the first record that it reads.
#[derive(Clone, Copy)]
pub(crate) enum CallerState {
    Empty,
    HasRecords,
}

impl CallerState {
    /// Returns the kind of a state that includes the records before `next`.
    pub(crate) fn at(next: Offset) -> Self {
        if next == Offset::ZERO { Self::Empty } else { Self::HasRecords }
    }
}

type Decode<T> = fn(&mut RecordDecoder) -> Result<Option<T>, DecodeError>;

type Opening = BoxFuture<'static, (StreamOpener, Result<OpenStream, ReadError>)>;

/// A record with its offset.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadRecord {
    /// Its offset.
    pub offset: Offset,
    /// Time that its producer has set.
    pub timestamp: Timestamp,
    /// Its key, if it has one.
    pub key: Option<Bytes>,
    /// Its value, if it has one.
    pub value: Option<Bytes>,
    /// Its headers, in order. Keys may repeat.
    pub headers: Vec<Header>,
}

impl Reader {
    pub(crate) fn new(cluster: Arc<Cluster>, log: LogRef<'_>, config: ReaderConfig) -> Self {
        let decoder = match config.from {
            ReadFrom::Offset(offset) => Some(RecordDecoder::new(offset, config.max_records)),
            ReadFrom::Start | ReadFrom::End | ReadFrom::Time(_) => None,
        };
        Self {
            log_id: log.id(),
            unchecked: None,
            check: None,
            follow: config.follow,
            at_least: config.after.map_or(Offset::ZERO, |barrier| barrier.end),
            max_records: config.max_records,
            on_trimmed: config.on_trimmed,
            skipped_from: None,
            skipped: 0,
            safe_before: None,
            staleness: None,
            done: config.max_records == Some(0),
            decoder,
            opener: Some(StreamOpener::new(Arc::clone(&cluster), log, config)),
            opening: None,
            stream: None,
            until: None,
            end: None,
            cluster,
        }
    }

    /// Makes this reader check the saved `position` at which it begins, before it reads.
    pub(crate) fn checking(self, log: &LogName, position: Position) -> Self {
        Self { unchecked: Some((log.clone(), position)), ..self }
    }

    /// Makes this reader a part of a resync session. Unless it follows its log, its reads are
    /// background reads, preferably from followers.
    pub(crate) fn in_session(mut self, report: v1::SessionReport) -> Self {
        if let Some(opener) = &mut self.opener {
            opener.join_session(report.clone());
        }
        self
    }

    /// Makes this reader suitable for building a state. It fails with [`ReadError::BelowStart`] if key compaction has
    /// removed a tombstone that the state may need. It ignores `max_records` once it meets offsets from which key
    /// compaction has removed records. It fails with [`ReadError::Lost`] at lost records that were given up, unless it
    /// reads whole batches.
    pub(crate) fn for_state(self, state: CallerState) -> Self {
        let safe_before = match state {
            CallerState::Empty => Offset::new(u64::MAX),
            CallerState::HasRecords => Offset::ZERO,
        };
        Self { safe_before: Some(safe_before), ..self }
    }

    /// Returns the end of the part of the log, as far as this reader has met it, from which key compaction may have
    /// removed records; 0 if there is none. A state that is built from the records is complete only once the reader has
    /// reached this offset.
    pub fn gaps_end(&self) -> Offset {
        self.decoder.as_ref().map_or(Offset::ZERO, RecordDecoder::gaps_end)
    }

    /// Makes this reader return an error after `retry_timeout`, even if it follows its log.
    pub(crate) fn with_time_limit(mut self) -> Self {
        if let Some(opener) = &mut self.opener {
            opener.limit_time();
        }
        self
    }

    /// Size of the batches whose records were returned, also in part, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.decoder.as_ref().map_or(0, RecordDecoder::bytes)
    }

    /// Returns the next record. Returns `None` at the log's end if `follow` is false, and after
    /// `max_records`.
    ///
    /// Retries failures. Without `follow`, returns an error after `retry_timeout` without progress.
    /// With `follow`, retries have no time limit, even before the first response:
    /// [`Client::silence`](crate::Client::silence) shows an outage. Dropping the future loses nothing,
    /// so that the caller can set a limit of its own.
    ///
    /// After a [retryable](ReadError::is_retryable) error, call it again: the reader continues where it
    /// was. With `follow`, the only such errors are [`TooStale`](ReadError::TooStale) and
    /// [`NotYetApplied`](ReadError::NotYetApplied): the chosen `node` has exceeded `max_age` or
    /// `after_wait`.
    pub async fn next(&mut self) -> Result<Option<ReadRecord>, ReadError> {
        self.next_by(RecordDecoder::next).await
    }

    /// Like [`next`](Self::next), for whole batches.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<(BatchHeader, Bytes)>, ReadError> {
        self.next_by(RecordDecoder::next_batch).await
    }

    /// Like [`next`](Self::next), and also returns when only the position has moved.
    pub(crate) async fn step(&mut self) -> Result<Option<Step>, ReadError> {
        self.next_by(RecordDecoder::step).await
    }

    async fn next_by<T>(&mut self, decode: Decode<T>) -> Result<Option<T>, ReadError> {
        self.check_position().await?;
        loop {
            if self.done {
                return Ok(None);
            }
            if let Some(record) = self.arrived(decode)? {
                return Ok(Some(record));
            }
            if self.decoder.as_ref().is_some_and(RecordDecoder::is_full) {
                self.stream = None;
                self.done = true;
                return Ok(None);
            }
            let outcome = if self.stream.is_some() { self.receive().await } else { self.open().await };
            match outcome {
                Ok(()) => {}
                Err(ReadError::BelowStart { offset, start }) if self.on_trimmed != OnTrimmed::Fail => {
                    self.continue_after(offset, start);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the log's id; `None` before the first response, unless the reader was created with it. The
    /// reader never reads a later log of the same name.
    pub fn log_id(&self) -> Option<LogId> {
        self.log_id
    }

    /// Returns the position after the records that were returned so far; `None` until the log's id and
    /// the first offset are known. [`Client::reader_at`](crate::Client::reader_at) continues there.
    pub fn position(&self) -> Option<Position> {
        match &self.unchecked {
            Some((_, saved)) => Some(*saved),
            None => Some(Position { cluster: self.cluster.id()?, log: self.log_id?, next: self.next_offset()? }),
        }
    }

    /// Returns the highest end of the log in any response so far; `None` before the first one. Its
    /// distance from [`position`](Self::position) is the reader's lag as of that response. Only
    /// [`next`](Self::next) processes responses.
    pub const fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Offset of the next record; `None` until it is known.
    pub(crate) fn next_offset(&self) -> Option<Offset> {
        self.decoder.as_ref().map(RecordDecoder::position)
    }

    /// Returns the number of records that were skipped because they were trimmed before they were
    /// read. Always 0 with [`OnTrimmed::Fail`].
    pub const fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Returns an upper bound for the age of the last response. `None` before the first one, and
    /// for linearizable reads.
    pub const fn staleness(&self) -> Option<Staleness> {
        self.staleness
    }

    /// Checks the saved position at which the reader begins, or continues to check it.
    async fn check_position(&mut self) -> Result<(), ReadError> {
        let Some((log, position)) = &self.unchecked else { return Ok(()) };
        if self.check.is_none() {
            let cluster = Arc::clone(&self.cluster);
            let log = log.clone();
            let position = *position;
            let follow = self.follow;
            self.check = Some(Box::pin(async move {
                loop {
                    match saved_position::check(&cluster, &log, position).await {
                        Err(error) if error.is_retryable() && follow => {}
                        checked => return checked,
                    }
                    cluster.back_off().await;
                }
            }));
        }
        let Some(check) = &mut self.check else { return Ok(()) };
        let checked = check.await;
        self.check = None;
        match checked? {
            Validity::Valid => self.unchecked = None,
            Validity::Unconfirmed(why) | Validity::Invalid(why) => return Err(ReadError::Diverged(why)),
        }
        Ok(())
    }

    /// Continues after the record at `offset` was trimmed. The log starts at `start`.
    fn continue_after(&mut self, offset: Offset, start: Offset) {
        let remaining = self.decoder.as_ref().map_or(self.max_records, RecordDecoder::remaining);
        self.max_records = remaining;
        self.stream = None;
        self.skipped_from.get_or_insert(offset);
        if let Some(opener) = &mut self.opener {
            opener.starts_at(start);
        }
        if self.on_trimmed == OnTrimmed::End {
            self.decoder = None;
            if let Some(opener) = &mut self.opener {
                opener.begin_at_end();
            }
        } else {
            self.begin_at(start);
        }
    }

    /// Sets the position of the next record, and counts skipped ones.
    fn begin_at(&mut self, position: Offset) {
        if let Some(skipped_from) = self.skipped_from.take() {
            self.skipped += position.get().saturating_sub(skipped_from.get());
        }
        self.decoder = Some(RecordDecoder::new(position, self.max_records));
    }

    /// Returns the records as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Result<ReadRecord, ReadError>> + Send {
        futures_util::stream::unfold(self, |mut reader| async {
            let next = reader.next().await.transpose()?;
            Some((next, reader))
        })
    }

    /// Returns the next record that has arrived.
    fn arrived<T>(&mut self, decode: Decode<T>) -> Result<Option<T>, ReadError> {
        let Some(decoder) = &mut self.decoder else { return Ok(None) };
        let error = match decode(decoder) {
            Ok(record) => return Ok(record),
            Err(error) => error,
        };
        let offset = decoder.position();
        let address = self.stream.take().map(|open| open.address).unwrap_or_default();
        decoder.begin_stream();
        Err(match error {
            DecodeError::Corrupt(source) => ReadError::Corrupt { address, offset, source },
            DecodeError::NotContiguous { found } => ReadError::NotContiguous { address, expected: offset, found },
            DecodeError::Lost { offsets } => ReadError::Lost { offsets },
        })
    }

    /// Opens a stream at the position, or continues to open one.
    async fn open(&mut self) -> Result<(), ReadError> {
        if let Some(mut opener) = self.opener.take() {
            opener.set_received(self.bytes());
            let position = self.decoder.as_ref().map(RecordDecoder::position);
            let remaining = self.decoder.as_ref().map_or(self.max_records, RecordDecoder::remaining);
            self.opening = Some(Box::pin(opener.open(position, remaining)));
        }
        let Some(opening) = &mut self.opening else {
            unreachable!("the reader has either its opener or the future that owns it");
        };
        let (opener, opened) = opening.await;
        self.log_id = opener.log_id();
        self.opener = Some(opener);
        self.opening = None;
        let open = opened?;
        if let (None, Some(position)) = (&self.decoder, open.position) {
            self.begin_at(position);
        }
        if let Some(decoder) = &mut self.decoder {
            decoder.begin_stream();
        }
        self.stream = Some(open);
        Ok(())
    }

    /// Waits for the stream's next response, and processes it.
    async fn receive(&mut self) -> Result<(), ReadError> {
        let Some(open) = &mut self.stream else { return Ok(()) };
        let limit = self.cluster.config.request_timeout;
        if !self.follow {
            self.cluster.silence.on_request(self.cluster.now());
        }
        let timeout = async {
            if self.follow {
                // Silence is no failure if no records are appended. Probes detect a dead
                // connection.
                std::future::pending::<()>().await;
            } else {
                self.cluster.environment.clock.sleep(limit).await;
            }
        };
        let answer = match select(pin!(open.answers.message()), pin!(timeout)).await {
            Either::Left((answer, _)) => Some(answer),
            Either::Right(((), _)) => None,
        };
        if matches!(answer, Some(Ok(_))) {
            self.cluster.silence.on_response(None);
        }
        match answer {
            Some(Ok(Some(answer))) => self.on_response(answer),
            Some(Ok(None)) if self.reached_end() => {
                self.stream = None;
                self.done = true;
                Ok(())
            }
            // A node that shuts down may end its streams early.
            Some(Ok(None)) => self.lost(error_class::ended),
            Some(Err(status)) => self.lost(|address| error_class::of_status(address, &status)),
            None => {
                let Some(OpenStream { address, connection, .. }) = &self.stream else { return Ok(()) };
                self.cluster.discard_reading_channel(address, connection);
                self.lost(|address| error_class::timed_out(address, limit))
            }
        }
    }

    /// Takes the log's offsets from a response, checks that no needed tombstone is missing, and queues the batches for
    /// decoding.
    fn on_response(&mut self, answer: v1::ReadResponse) -> Result<(), ReadError> {
        let Some(open) = &self.stream else { return Ok(()) };
        if let Some(opener) = &mut self.opener {
            opener.succeeded(&open.address, !answer.batches.is_empty());
            opener.set_log_id(answer.log_id);
            self.log_id = opener.log_id();
        }
        self.staleness = answer.staleness.map(FromMessage::of);
        self.until.get_or_insert(Offset::new(answer.end).max(self.at_least));
        // The replica of a later stream may lag behind.
        self.end = self.end.max(Some(Offset::new(answer.end)));
        let start = Offset::new(answer.start);
        let max_records = self.max_records;
        let decoder = self.decoder.get_or_insert_with(|| RecordDecoder::new(start, max_records));
        let v1::KeyCompaction { gaps_end, compacted_end, tombstones_from } = answer.compaction.unwrap_or_default();
        let offset = decoder.position();
        if let Some(safe_before) = &mut self.safe_before {
            // Key compaction may have removed the tombstones before `tombstones_from`.
            let needs_tombstones_from = offset.max(*safe_before);
            if tombstones_from > needs_tombstones_from.get() {
                self.stream = None;
                return Err(ReadError::BelowStart { offset, start: Offset::new(tombstones_from) });
            }
            *safe_before = Offset::new(compacted_end).min(*safe_before);
            decoder.stop_at_losses();
        }
        if offset.get() < gaps_end {
            decoder.allow_gaps(Offset::new(gaps_end));
            self.until = self.until.max(Some(Offset::new(gaps_end)));
            if self.safe_before.is_some() {
                decoder.remove_bound();
            }
        }
        decoder.add(answer.batches.into_iter().map(PlacedBatch::into_bytes));
        Ok(())
    }

    /// True if a stream may end now: everything up to the first known end was read.
    fn reached_end(&self) -> bool {
        let position = self.decoder.as_ref().map(RecordDecoder::position);
        !self.follow && self.until.is_some_and(|until| position.is_some_and(|position| position >= until))
    }

    /// Handles the loss of the stream. The next one continues at the position.
    fn lost(&mut self, failure: impl FnOnce(&str) -> Failure) -> Result<(), ReadError> {
        let position = self.decoder.as_ref().map(RecordDecoder::position);
        match (self.stream.take(), &mut self.opener) {
            (Some(open), Some(opener)) => opener.failed(&open.address, failure(&open.address), position),
            _ => Ok(()),
        }
    }
}

impl ReadRecord {
    /// Creates the record that a reader returns for `record` at `offset`. Tests of a
    /// [`StateMachine`](crate::StateMachine) need this.
    pub fn new(offset: Offset, record: Record) -> Self {
        let Record { timestamp, key, value, headers } = record;
        Self { offset, timestamp, key, value, headers }
    }

    /// The [hash of these fields](Digest::of_fields): offset and timestamp as 8 bytes each,
    /// little-endian, key, value, and the key and value of each header.
    pub fn digest(&self) -> Digest {
        let offset = self.offset.get().to_le_bytes();
        let timestamp = self.timestamp.get().to_le_bytes();
        let headers = self.headers.iter().flat_map(|header| [Some(header.key.as_bytes()), header.value.as_deref()]);
        let fields = [Some(&offset[..]), Some(&timestamp[..]), self.key.as_deref(), self.value.as_deref()];
        Digest::of_fields(fields.into_iter().chain(headers))
    }
}
