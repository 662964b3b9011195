//! Responses of the log, and their effects on the waiting batches.

use std::time::Duration;

use quipu_protocol::refusals::Changed;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Offset, OffsetRange, WriterEpoch, v1};

use super::{BatchState, SendQueue};
use crate::cluster::Refusal;
use crate::{AppendError, SendError};

impl SendQueue {
    /// Handles an acknowledgement of `request`. Returns an error if it cannot be true.
    pub(in crate::producer) fn on_appended(
        &mut self,
        request: u64,
        range: OffsetRange,
        now: Duration,
    ) -> Result<(), InvalidAcknowledgement> {
        let Some(position) = self.take_answered(request, now) else { return Ok(()) };
        let count = self.sent[position].batch.count;
        if range.count() != u64::from(count) {
            self.last_failure = None;
            self.unknown_outcome(position, now);
            return Err(InvalidAcknowledgement { range, count });
        }
        self.is_pipelined = true;
        self.settle(position, BatchState::Done, Ok(range));
        self.clear_front();
        Ok(())
    }

    /// Handles a response that `request` was not accepted now. Another node may accept it, or this
    /// one later.
    pub(in crate::producer) fn on_declined(&mut self, request: u64, maybe_done: bool, now: Duration) {
        let Some(position) = self.take_answered(request, now) else { return };
        if maybe_done && !self.config.idempotent {
            self.unknown(position, now);
        } else if !maybe_done {
            self.sent[position].unconfirmed -= 1;
        }
        self.paused = true;
        self.clear_front();
    }

    /// Handles a refusal of `request` that a retry cannot change. Returns an error if the producer
    /// is fenced: then all batches have failed, and no more may be accepted.
    ///
    /// The first case that applies decides:
    ///
    /// 1. If the outcome of earlier batches may change the answer, the batch is sent again after them.
    /// 2. If an earlier copy of it may have been appended, its outcome is unknown.
    /// 3. If some of its records may be accepted without the others, it is split.
    /// 4. Otherwise it fails with the error of the refusal. Some refusals prove that no copy can be appended, and make it
    ///    fail even if one is unconfirmed.
    pub(in crate::producer) fn on_refused(
        &mut self,
        request: u64,
        refusal: &Refusal,
        now: Duration,
    ) -> Result<(), SendError> {
        let Some(position) = self.take_answered(request, now) else { return Ok(()) };
        let is_oldest = position == 0;
        let kind = refusal.error.kind.as_ref();
        let expected_end = self.sent[position].batch.expected_end;
        if refusal.error.effect() == Changed::Nothing {
            self.sent[position].unconfirmed -= 1;
        }
        // An earlier copy of the batch got no definite answer, and may have been appended.
        let unconfirmed = self.sent[position].unconfirmed > 0;
        match kind {
            // These errors may be caused by the outcome of earlier batches: send the batch again
            // after them.
            Some(Kind::OutOfSequence(_) | Kind::UnknownProducer(_)) if !is_oldest => self.postpone(position),
            Some(Kind::OffsetMismatch(v1::OffsetMismatch { end }))
                if !is_oldest
                    && self.config.idempotent
                    && expected_end.is_some_and(|expected| *end < expected.get()) =>
            {
                self.postpone(position);
            }
            // The position of a cursor may depend on earlier batches.
            Some(Kind::CursorRefused(_)) if !is_oldest && self.config.idempotent => self.postpone(position),
            // An earlier copy may have been appended. Decide once the batch is the oldest: until
            // then, an unknown outcome would also apply to those before it.
            Some(Kind::InvalidArgument(_) | Kind::TooLarge(_) | Kind::NotAccepted(_) | Kind::PermissionDenied(_))
                if unconfirmed && !is_oldest && self.config.idempotent =>
            {
                self.postpone(position);
            }
            // The log does not know the producer, or no longer: get a new id.
            Some(Kind::UnknownProducer(_)) => {
                if unconfirmed {
                    self.last_failure = Some(refusal.attempt());
                    self.unknown_outcome(position, now);
                }
                self.identity = None;
            }
            // An earlier copy may have been appended: the log's settings may have been different,
            // or the records not as old.
            Some(Kind::OutOfSequence(_) | Kind::InvalidArgument(_) | Kind::TooLarge(_) | Kind::NotAccepted(_))
                if unconfirmed =>
            {
                self.last_failure = Some(refusal.attempt());
                self.unknown_outcome(position, now);
            }
            // No copy was appended, and the records may be sent in parts, after the batches before
            // them.
            Some(Kind::TooLarge(too_large)) if self.can_split(position, too_large) => {
                self.split_in_turn(position, too_large.limit);
            }
            // Split it into halves until the rejected record is alone.
            Some(Kind::NotAccepted(not_accepted)) if self.can_isolate(position, not_accepted) => {
                self.split_in_turn(position, u64::MAX);
            }
            // A log's writer epoch and its end only grow. Once they have passed the epoch or the expected end of the
            // batch, the log refuses every copy of it, including an unconfirmed one.
            Some(Kind::Fenced(v1::Fenced { current_epoch, holder })) => {
                let current = WriterEpoch::new(*current_epoch);
                let holder = holder.clone();
                self.settle(position, BatchState::Gap, Err(AppendError::WriterFenced { current, holder }));
            }
            Some(Kind::WriterRequired(_)) => {
                self.settle(position, BatchState::Gap, Err(AppendError::WriterRequired));
            }
            Some(Kind::OffsetMismatch(v1::OffsetMismatch { end }))
                if !unconfirmed || expected_end.is_some_and(|expected| expected.get() < *end) =>
            {
                let expected = expected_end.unwrap_or_default();
                let end = Offset::new(*end);
                self.settle(position, BatchState::Gap, Err(AppendError::OffsetMismatch { expected, end }));
            }
            Some(Kind::EpochAhead(v1::EpochAhead { current_epoch })) if !unconfirmed => {
                let current = WriterEpoch::new(*current_epoch);
                self.settle(position, BatchState::Gap, Err(AppendError::EpochAhead { current }));
            }
            // This refusal is final only if no copy is unconfirmed. The cursor may be deleted, or the log may grow, and
            // then a delayed copy could still be accepted.
            Some(Kind::CursorRefused(refused)) if !unconfirmed && refused.refusal().is_some() => {
                if let Some(refusal) = refused.refusal() {
                    let cursor = refused.cursor.clone();
                    self.settle(position, BatchState::Gap, Err(AppendError::CursorRefused { cursor, refusal }));
                }
            }
            Some(Kind::ProducerFenced(fenced)) => {
                let current_epoch = fenced.current_epoch;
                self.fail_all(&AppendError::Fenced { current_epoch }, now);
                return Err(SendError::Fenced { current_epoch });
            }
            Some(Kind::TooLarge(v1::TooLarge { bound, limit, actual })) => {
                let error = AppendError::TooLarge { bound: bound.clone(), limit: *limit, actual: *actual };
                self.settle(position, BatchState::Gap, Err(error));
            }
            Some(Kind::NotAccepted(v1::NotAccepted { setting })) => {
                let setting = setting.clone();
                let message = refusal.error.message.clone();
                self.settle(position, BatchState::Gap, Err(AppendError::NotAccepted { setting, message }));
            }
            // No copy can be appended: none is unconfirmed, or the batch is malformed.
            kind if !unconfirmed || matches!(kind, Some(Kind::BadBatch(_))) => {
                let error = AppendError::refused(refusal);
                self.settle(position, BatchState::Gap, Err(error));
            }
            // An earlier copy may still be appended.
            _ => {
                self.last_failure = Some(refusal.attempt());
                self.unknown_outcome(position, now);
            }
        }
        self.clear_front();
        Ok(())
    }

    /// Sends the batch at `position` again once those before it are answered. This needs another
    /// stream, unless one of them has failed and a new epoch begins on this one.
    pub(super) fn postpone(&mut self, position: usize) {
        self.paused |= self.first_gap().is_none_or(|gap| gap > position);
    }

    /// Takes the batch of `request` off the stream, and returns its index. `None` for a late
    /// response: the batch has failed, or was sent again.
    pub(super) fn take_answered(&mut self, request: u64, now: Duration) -> Option<usize> {
        self.progress_at = now;
        let position =
            self.sent.iter().position(|sent| sent.request == request && sent.state == BatchState::InFlight)?;
        self.off_stream(position);
        Some(position)
    }
}

/// An acknowledgement that does not match its batch.
#[derive(Debug, thiserror::Error)]
#[error("an append of {count} records was acknowledged as {range}")]
pub(in crate::producer) struct InvalidAcknowledgement {
    range: OffsetRange,
    count: u32,
}
