//! Queue of a producer's batches. Makes all decisions about order, retries and duplicates. Does no
//! I/O.
//!
//! ```text
//!   open_batch       ready             sent
//!   one open batch   closed batches    with producer id, epoch and sequence
//!   [r r r]    ──►   [B9] [B8]   ──►   [B7] [B6] │ [B5] [B4]   ──► acknowledged
//!                                      to send   │ in flight
//!                                      again     cursor     oldest
//! ```
//!
//! **Order and duplicates.** Batches get their sequences in the order of `sent`. The log accepts a
//! producer's batches only in this order, and each one once. After a stream is lost, all
//! unacknowledged batches are sent again unchanged. For a batch that it already has, the log
//! returns the original offsets. At most [`ProducerConfig::MAX_IN_FLIGHT`] batches lie between the
//! oldest unacknowledged one and the newest, since the log remembers as many.
//!
//! **A failed batch leaves a gap** in the sequences. Batches after it, with later sequences, can
//! never be appended. They get new sequences, from 0, under the *next epoch* of the producer id. A
//! new epoch fences the old one, so that this happens only after all batches before the gap are
//! acknowledged.
//!
//! **Unconfirmed copies** of a batch were sent and not answered. If a batch has none and is not
//! acknowledged, it was certainly not appended.
//!
//! **Unknown outcomes.** An unconfirmed copy may still arrive when its batch has to end, for
//! example at a deadline. The batch then ends as [`AppendError::OutcomeUnknown`]. So do all later
//! batches with unconfirmed copies, which can be appended if it is. Other batches continue under
//! the next epoch. Once one of those is appended, no copy from the old epoch can be. Therefore the
//! order is kept, and no batch that was reported as failed is ever found in the log.
//!
//! A batch of `send` that exceeds the log's limit leaves a gap as well. Its records are sent again
//! in smaller batches ([`splitting`]).
//!
//! A *gapless* producer stops at its first failure. Batches after it cannot be appended, for the
//! same reason, and fail instead of getting new sequences.
//!
//! **Each new stream carries one batch until that is acknowledged.** The node may not lead the log.
//! If it got several batches, their copies would be unconfirmed, and a later refusal by the leader
//! would leave an unknown outcome. Without idempotence several are sent, and all responses of such
//! a node are awaited.
//!
//! Without idempotence there are no sequences. If a stream is lost, a batch with an unconfirmed
//! copy has an unknown outcome at once, and the order is kept only as long as nothing fails.

#[cfg(test)]
mod conditions;
#[cfg(test)]
mod faults;
mod identity;
mod outcomes;
mod responses;
mod splitting;
mod unreported;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::batch::Record;
use quipu_protocol::{LogId, LogName, Offset, OffsetRange};
use tokio::sync::oneshot;

use super::batch::{Batch, Waiter};
use super::open_batch::OpenBatch;
use crate::{AppendError, FailedAttempt, ProducerConfig, SendError};
use identity::Identity;
use unreported::{FlushBound, UnreportedFailures};

/// Queue of a producer's batches; see the [module](self).
pub(super) struct SendQueue {
    log: LogName,
    /// The log's id, once it is known. Keeps batches from a later log of the same name.
    log_id: Option<LogId>,
    config: ProducerConfig,
    open_batch: OpenBatch,
    ready: VecDeque<Batch>,
    sent: VecDeque<Sent>,
    /// `sent[..cursor]` are on the stream or answered.
    cursor: usize,
    identity: Option<Identity>,
    /// True after a batch on the stream was declined: no more are sent on it.
    paused: bool,
    /// True if the stream was crowded when it last asked for a request.
    is_crowded: bool,
    /// Time at which the stream asks again by itself.
    asks_at: Option<Duration>,
    /// Time of the last request.
    sent_at: Duration,
    /// True if several batches may be in flight on the stream. With sequences, this requires that
    /// one was acknowledged on it.
    is_pipelined: bool,
    /// Number of batches in flight on the stream, and their bytes.
    in_flight: usize,
    in_flight_bytes: usize,
    /// Time of the stream's last response, or since which it has batches in flight.
    progress_at: Duration,
    next_request: u64,
    next_ticket: u64,
    freed: usize,
    flushes: Vec<(u64, oneshot::Sender<()>)>,
    unreported: UnreportedFailures,
    last_failure: Option<FailedAttempt>,
    /// Ticket of the first batch that failed.
    first_failed: Option<u64>,
}

struct Sent {
    batch: Batch,
    request: u64,
    state: BatchState,
    unconfirmed: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchState {
    /// On the stream, not answered.
    InFlight,
    /// To be sent, or sent again.
    Pending,
    /// Reported as appended, or as of unknown outcome.
    Done,
    /// Reported as not appended. Leaves a gap in the sequences.
    Gap,
}

/// Next step of the stream.
pub(super) enum Next {
    /// Send this request.
    Request { request: u64, log: Option<LogId>, batch: Bytes, expected_end: Option<Offset>, cursors: Bytes },
    /// Nothing to send before this time, unless the queue changes.
    At(Duration),
    /// Nothing to send until the queue changes.
    Nothing,
}

impl SendQueue {
    pub(super) fn new(log: LogName, config: ProducerConfig) -> Self {
        Self {
            log,
            log_id: None,
            open_batch: OpenBatch::new(&config),
            config,
            ready: VecDeque::new(),
            sent: VecDeque::new(),
            cursor: 0,
            identity: None,
            paused: false,
            is_crowded: false,
            asks_at: None,
            sent_at: Duration::ZERO,
            is_pipelined: true,
            in_flight: 0,
            in_flight_bytes: 0,
            progress_at: Duration::ZERO,
            next_request: 1,
            next_ticket: 0,
            freed: 0,
            flushes: Vec::new(),
            unreported: UnreportedFailures::default(),
            last_failure: None,
            first_failed: None,
        }
    }

    // Accepting records.

    /// Adds a record to the open batch.
    pub(super) fn push_record(
        &mut self,
        record: &Record,
        buffer_bytes: usize,
        waiter: oneshot::Sender<Result<Offset, AppendError>>,
        now: Duration,
    ) -> Result<(), SendError> {
        if self.open_batch.has_no_room_for(record) {
            self.close_open_batch();
        }
        let ticket = self.next_ticket;
        self.open_batch
            .add(record, buffer_bytes, waiter, ticket, now)
            .map_err(|reason| SendError::Unencodable { reason })?;
        self.next_ticket += 1;
        Ok(())
    }

    /// Adds a batch, after everything that was accepted before.
    pub(super) fn push_batch(
        &mut self,
        (bytes, count): (Bytes, u32),
        (expected_end, cursors): (Option<Offset>, Bytes),
        buffer_bytes: usize,
        waiter: oneshot::Sender<Result<OffsetRange, AppendError>>,
        now: Duration,
    ) {
        self.close_open_batch();
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let waiter = Waiter::Append(waiter);
        self.ready.push_back(Batch {
            ticket,
            bytes,
            count,
            expected_end,
            cursors,
            buffer_bytes,
            accepted_at: now,
            waiter,
        });
    }

    /// Returns a signal that everything accepted so far is acknowledged or has failed; `None` if it
    /// is already. Closes the open batch, so that nothing lingers.
    pub(super) fn flush(&mut self) -> Option<oneshot::Receiver<()>> {
        self.close_open_batch();
        self.oldest_ticket()?;
        let (sender, receiver) = oneshot::channel();
        self.flushes.push((self.next_ticket, sender));
        Some(receiver)
    }

    /// Returns a bound after everything accepted so far, for [`take_failure`](Self::take_failure).
    /// Closes the open batch, so that no batch crosses the bound.
    pub(super) fn flush_bound(&mut self) -> FlushBound {
        self.close_open_batch();
        self.unreported.bound_at(self.next_ticket)
    }

    /// Returns the first unreported failure before `bound`. All of them count as reported then.
    pub(super) fn take_failure(&mut self, bound: &FlushBound) -> Option<AppendError> {
        self.unreported.take(bound)
    }

    fn close_open_batch(&mut self) {
        if let Some(batch) = self.open_batch.close() {
            self.ready.push_back(batch);
        }
    }

    // Sending.

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.ready.is_empty() && self.open_batch.is_empty()
    }

    /// True if [`next`](Self::next) would return a request, or another time than it did last.
    pub(super) fn may_send(&self) -> bool {
        let has_news = || self.open_batch_due_at().is_some_and(|at| self.asks_at != Some(at));
        !self.paused
            && self.has_turn()
            && (!self.config.idempotent || self.identity.is_some())
            && (self.cursor < self.sent.len()
                || (self.sent.len() < self.config.in_flight && (!self.ready.is_empty() || has_news())))
    }

    pub(super) const fn set_crowded(&mut self, is_crowded: bool) {
        self.is_crowded = is_crowded;
    }

    /// Time from which on the open batch may be sent; `None` while it is empty or too small.
    ///
    /// Behind two batches in flight, the open one grows until it has half of their bytes. So a steady load is
    /// divided into about three batches, whatever its rate and the latency. On a crowded stream it grows behind any batch,
    /// until that is [`CROWDED_INTERVAL`] old.
    fn open_batch_due_at(&self) -> Option<Duration> {
        let at = self.open_batch.linger_ends_at()?;
        if self.is_crowded && self.in_flight > 0 {
            return Some(at.max(self.sent_at + CROWDED_INTERVAL));
        }
        (self.in_flight < 2 || 2 * self.open_batch.buffer_bytes() >= self.in_flight_bytes).then_some(at)
    }

    pub(super) fn needs_identity(&self) -> bool {
        self.config.idempotent && self.identity.is_none()
    }

    /// True if another batch may join those in flight on the stream.
    const fn has_turn(&self) -> bool {
        self.is_pipelined || self.in_flight == 0
    }

    /// Returns the next request for the stream.
    pub(super) fn next(&mut self, now: Duration) -> Next {
        self.asks_at = None;
        if self.paused || self.needs_identity() || !self.has_turn() {
            return Next::Nothing;
        }
        let gap = self.first_gap();
        while self.cursor < gap.unwrap_or(self.sent.len()) {
            self.cursor += 1;
            if self.sent[self.cursor - 1].state == BatchState::Pending {
                return self.put_on_stream(self.cursor - 1, now);
            }
        }
        if gap.is_some() || self.sent.len() >= self.config.in_flight {
            return Next::Nothing;
        }
        if self.ready.is_empty() {
            match self.open_batch_due_at() {
                None => return Next::Nothing,
                Some(at) if now < at => return Next::At(*self.asks_at.insert(at)),
                Some(_) => self.close_open_batch(),
            }
        }
        let Some(mut batch) = self.ready.pop_front() else { return Next::Nothing };
        if let Some(identity) = &mut self.identity {
            identity.stamp(&mut batch);
        }
        self.sent.push_back(Sent { batch, request: 0, state: BatchState::Pending, unconfirmed: 0 });
        self.cursor = self.sent.len();
        self.put_on_stream(self.cursor - 1, now)
    }

    fn put_on_stream(&mut self, position: usize, now: Duration) -> Next {
        if self.in_flight == 0 {
            self.progress_at = now;
        }
        self.sent_at = now;
        let sent = &mut self.sent[position];
        sent.request = self.next_request;
        sent.state = BatchState::InFlight;
        sent.unconfirmed += 1;
        self.next_request += 1;
        self.in_flight += 1;
        self.in_flight_bytes += sent.batch.bytes.len();
        let Batch { bytes, expected_end, cursors, .. } = &sent.batch;
        let batch = bytes.clone();
        let cursors = cursors.clone();
        Next::Request { request: sent.request, log: self.log_id, batch, expected_end: *expected_end, cursors }
    }

    /// Handles the start of a stream, which has no batches in flight.
    pub(super) fn stream_begins(&mut self, now: Duration) {
        self.progress_at = now;
        self.asks_at = None;
        self.is_pipelined = !self.config.idempotent;
    }

    /// Handles a stream that the node has refused as a whole, without processing any batch.
    pub(super) fn stream_refused(&mut self) {
        for position in 0..self.sent.len() {
            if self.sent[position].state == BatchState::InFlight {
                self.off_stream(position);
                self.sent[position].unconfirmed -= 1;
            }
        }
    }

    /// Handles the end of a stream. Batches in flight are sent again. Without sequences the log
    /// could not detect duplicates, and their outcome is unknown.
    pub(super) fn stream_ended(&mut self, now: Duration) {
        for position in 0..self.sent.len() {
            if self.sent[position].state == BatchState::InFlight {
                self.off_stream(position);
                if !self.config.idempotent {
                    self.unknown(position, now);
                }
            }
        }
        self.cursor = 0;
        self.paused = false;
        self.clear_front();
    }

    /// True if the next batch can only be sent on another stream.
    pub(super) fn wants_new_stream(&self) -> bool {
        if self.needs_identity() {
            return true;
        }
        let front_is_due = || self.sent.front().is_some_and(|sent| sent.state == BatchState::Pending);
        self.paused && (self.in_flight == 0 || (self.config.idempotent && front_is_due()))
    }

    /// Returns the time from `now` on for which the stream may stay silent. It is 0 once a response
    /// is overdue: `limit` has passed, and the time to transfer the bytes in flight.
    pub(super) fn time_until_stalled(&self, limit: Duration, now: Duration) -> Duration {
        if self.in_flight == 0 {
            return limit;
        }
        let transfer = Duration::from_secs((self.in_flight_bytes / SLOWEST_BYTES_PER_SECOND) as u64);
        (self.progress_at + limit + transfer).saturating_sub(now)
    }

    /// Time for which a response has been awaited without any progress.
    pub(super) fn silent_for(&self, now: Duration) -> Duration {
        if self.awaits_answer() { now.saturating_sub(self.progress_at) } else { Duration::ZERO }
    }

    /// Time since the oldest batch without an outcome was accepted.
    pub(super) fn waited_for(&self, now: Duration) -> Duration {
        (now + self.config.delivery_timeout).saturating_sub(self.expires_at(now))
    }

    /// True if a response is awaited.
    pub(super) const fn awaits_answer(&self) -> bool {
        self.in_flight > 0
    }

    /// Stores the last failure, for error messages.
    pub(super) fn note_failure(&mut self, failure: Option<FailedAttempt>) {
        self.last_failure = failure;
    }

    pub(super) const fn last_failure(&self) -> Option<&FailedAttempt> {
        self.last_failure.as_ref()
    }

    /// Returns the bytes of buffer space that were released since the last call.
    pub(super) fn take_freed(&mut self) -> usize {
        std::mem::take(&mut self.freed)
    }

    fn off_stream(&mut self, position: usize) {
        let sent = &mut self.sent[position];
        debug_assert_eq!(sent.state, BatchState::InFlight, "only what is on the stream leaves it");
        sent.state = BatchState::Pending;
        self.in_flight -= 1;
        self.in_flight_bytes -= sent.batch.bytes.len();
    }

    /// Returns the index of the first gap; `None` if there is none.
    fn first_gap(&self) -> Option<usize> {
        if !self.config.idempotent {
            return None;
        }
        self.sent.iter().position(|sent| sent.state == BatchState::Gap)
    }

    fn oldest_ticket(&self) -> Option<u64> {
        let unanswered =
            self.sent.iter().filter(|sent| matches!(sent.state, BatchState::InFlight | BatchState::Pending));
        // Without sequences, later batches overtake the parts of one that is split.
        let batches = unanswered.map(|sent| &sent.batch).chain(self.ready.front());
        batches.map(|batch| batch.ticket).chain(self.open_batch.ticket()).min()
    }

    fn signal_flushes(&mut self) {
        if self.flushes.is_empty() {
            return;
        }
        let oldest = self.oldest_ticket().unwrap_or(u64::MAX);
        for (_, waiter) in self.flushes.extract_if(.., |(before, _)| *before <= oldest) {
            let _ = waiter.send(());
        }
    }
}

/// Slowest transfer that does not count as a stall. A stream gets more time to respond, according
/// to the bytes in flight.
const SLOWEST_BYTES_PER_SECOND: usize = 1 << 20;

/// Time between the unanswered batches of a log on a crowded stream. They share an entry if the first still waits for
/// its log's turn on the node. If the second waited for the answer, each record of an overloaded log would take two turns.
const CROWDED_INTERVAL: Duration = Duration::from_millis(250);
