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
mod sending;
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

pub(super) use sending::Next;

/// Queue of a producer's batches; see the [module](self).
pub(super) struct SendQueue {
    log: LogName,
    /// The log's id, once it is known. Keeps batches from a later log of the same name.
    log_id: Option<LogId>,
    config: ProducerConfig,
    open_batch: OpenBatch,
    /// Closed batches that wait for their sequences and their first request, oldest first.
    ready: VecDeque<Batch>,
    /// Batches that were sent, oldest first. A batch stays until it and all batches before it have an outcome.
    sent: VecDeque<Sent>,
    /// `sent[..cursor]` are on the stream or answered.
    cursor: usize,
    /// The producer id and epoch for new batches. `None` until an id is allocated, and without idempotence.
    identity: Option<Identity>,
    /// True after a batch on the stream was declined: no more are sent on it.
    paused: bool,
    /// True if the stream was crowded when it last asked for a request.
    is_crowded: bool,
    /// Time at which the stream's timer makes it ask for a request again, without being woken.
    asks_at: Option<Duration>,
    /// Time of the last request.
    sent_at: Duration,
    /// True if several batches may be in flight on the stream. With sequences, this requires that
    /// one was acknowledged on it.
    is_pipelined: bool,
    /// Number of batches in flight on the stream, and their bytes.
    in_flight: usize,
    in_flight_bytes: usize,
    /// Time of the stream's last response, or of the request that ended an idle period. Stalls are measured from then.
    progress_at: Duration,
    next_request: u64,
    /// The ticket for the next `send` or `append`. Tickets number the calls in the order of their acceptance.
    next_ticket: u64,
    /// Bytes of buffer space that were released since [`take_freed`](Self::take_freed).
    freed: usize,
    flushes: Vec<Flush>,
    unreported: UnreportedFailures,
    last_failure: Option<FailedAttempt>,
    /// Ticket of the first batch that failed.
    first_failed: Option<u64>,
}

struct Sent {
    batch: Batch,
    request: u64,
    state: BatchState,
    /// Number of its copies that were sent and may have been appended.
    unconfirmed: u32,
}

impl Sent {
    /// True until its outcome is reported.
    const fn is_unsettled(&self) -> bool {
        matches!(self.state, BatchState::InFlight | BatchState::Pending)
    }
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

/// A caller that waits until all batches before a ticket have an outcome.
struct Flush {
    before_ticket: u64,
    done: oneshot::Sender<()>,
}

/// The records of one `append`, encoded as a batch, and its conditions.
pub(super) struct EncodedAppend {
    pub(super) bytes: Bytes,
    pub(super) count: u32,
    /// The log must end there; `None` for any end.
    pub(super) expected_end: Option<Offset>,
    /// Commits of cursors that are part of the append.
    pub(super) cursors: Bytes,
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
        append: EncodedAppend,
        buffer_bytes: usize,
        waiter: oneshot::Sender<Result<OffsetRange, AppendError>>,
        now: Duration,
    ) {
        self.close_open_batch();
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let EncodedAppend { bytes, count, expected_end, cursors } = append;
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
        self.flushes.push(Flush { before_ticket: self.next_ticket, done: sender });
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

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.ready.is_empty() && self.open_batch.is_empty()
    }

    /// Time since the oldest batch without an outcome was accepted.
    pub(super) fn waited_for(&self, now: Duration) -> Duration {
        (now + self.config.delivery_timeout).saturating_sub(self.expires_at(now))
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

    /// Returns the index in `sent` of the first failed batch that leaves a gap in the sequences. Without idempotence
    /// there are no sequences, and so no gaps.
    fn first_gap(&self) -> Option<usize> {
        if !self.config.idempotent {
            return None;
        }
        self.sent.iter().position(|sent| sent.state == BatchState::Gap)
    }

    /// Returns the lowest ticket that has no outcome yet; `None` if all have one.
    fn oldest_ticket(&self) -> Option<u64> {
        let unanswered = self.sent.iter().filter(|sent| sent.is_unsettled());
        // Without sequences, later batches overtake the parts of one that is split.
        let batches = unanswered.map(|sent| &sent.batch).chain(self.ready.front());
        batches.map(|batch| batch.ticket).chain(self.open_batch.ticket()).min()
    }

    /// Completes each flush whose batches all have an outcome.
    fn signal_flushes(&mut self) {
        if self.flushes.is_empty() {
            return;
        }
        let oldest = self.oldest_ticket().unwrap_or(u64::MAX);
        for flush in self.flushes.extract_if(.., |flush| flush.before_ticket <= oldest) {
            let _ = flush.done.send(());
        }
    }
}
