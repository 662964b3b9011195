//! Outcomes of batches: reports them to the callers, and releases buffer space.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::OffsetRange;

use super::{Batch, BatchState, SendQueue, Sent};
use crate::{AppendError, AppendId, SendError};

impl SendQueue {
    /// Fails all batches that have reached `delivery_timeout`: first those that were sent, then those that still wait.
    pub(in crate::producer) fn expire(&mut self, now: Duration) {
        if self.config.idempotent {
            self.expire_sent_in_order(now);
        } else {
            self.expire_sent_one_by_one(now);
        }
        self.expire_unsent(now);
        self.fail_successors();
        self.signal_flushes();
    }

    fn is_expired(&self, accepted_at: Duration, now: Duration) -> bool {
        now.saturating_sub(accepted_at) >= self.config.delivery_timeout
    }

    /// Expires batches with sequences. They end from the front, since each failure begins a new epoch.
    fn expire_sent_in_order(&mut self, now: Duration) {
        while let Some(oldest) = self.sent.front()
            && self.is_expired(oldest.batch.accepted_at, now)
        {
            if oldest.unconfirmed > 0 {
                self.unknown_outcome(0, now);
            } else {
                let error = self.unavailable(&oldest.batch, now);
                self.settle(0, BatchState::Gap, Err(error));
                self.clear_front();
            }
        }
    }

    /// Expires batches without sequences, which do not affect each other.
    fn expire_sent_one_by_one(&mut self, now: Duration) {
        for position in 0..self.sent.len() {
            let sent = &self.sent[position];
            if sent.is_unsettled() && self.is_expired(sent.batch.accepted_at, now) {
                self.unknown(position, now);
            }
        }
        self.clear_front();
    }

    fn expire_unsent(&mut self, now: Duration) {
        if self.open_batch.since().is_some_and(|since| self.is_expired(since, now)) {
            self.close_open_batch();
        }
        while self.ready.front().is_some_and(|batch| self.is_expired(batch.accepted_at, now)) {
            let Some(batch) = self.ready.pop_front() else { break };
            let error = self.unavailable(&batch, now);
            self.fail_unsent(batch, &error);
        }
    }

    /// Returns the earliest time at which [`expire`](Self::expire) may have something to do.
    pub(in crate::producer) fn expires_at(&self, now: Duration) -> Duration {
        let unanswered = self.sent.iter().find(|sent| sent.is_unsettled());
        let oldest = unanswered.map(|sent| sent.batch.accepted_at);
        let oldest = oldest.or(self.ready.front().map(|batch| batch.accepted_at)).or(self.open_batch.since());
        oldest.unwrap_or(now) + self.config.delivery_timeout
    }

    /// Fails all batches: with `error` if they were certainly not appended, else with an unknown
    /// outcome. With sequences, nothing is appended after a batch that was not.
    pub(in crate::producer) fn fail_all(&mut self, error: &AppendError, now: Duration) {
        self.close_open_batch();
        let mut follows_gap = false;
        for position in 0..self.sent.len() {
            let Sent { state, unconfirmed, .. } = self.sent[position];
            match state {
                BatchState::InFlight | BatchState::Pending if unconfirmed > 0 && !follows_gap => {
                    self.unknown(position, now);
                }
                BatchState::InFlight | BatchState::Pending => {
                    self.settle(position, BatchState::Gap, Err(error.clone()));
                }
                BatchState::Done | BatchState::Gap => {}
            }
            follows_gap |= self.config.idempotent && self.sent[position].state == BatchState::Gap;
        }
        while let Some(batch) = self.ready.pop_front() {
            self.fail_unsent(batch, error);
        }
        if !self.sent.is_empty() {
            self.next_epoch();
        }
        self.signal_flushes();
    }

    /// Fails all batches, since the log does not exist.
    pub(in crate::producer) fn fail_unknown_log(&mut self, now: Duration) {
        self.fail_all(&AppendError::UnknownLog { log: self.log.clone() }, now);
    }

    /// Reports the `outcome` of the batch at `position` to its callers, and releases its buffer space.
    pub(super) fn settle(&mut self, position: usize, state: BatchState, outcome: Result<OffsetRange, AppendError>) {
        if self.sent[position].state == BatchState::InFlight {
            self.off_stream(position);
        }
        if let Err(error) = &outcome {
            self.note_failed(self.sent[position].batch.ticket, error);
        }
        let sent = &mut self.sent[position];
        debug_assert_eq!(sent.state, BatchState::Pending, "a batch is settled once");
        sent.batch.waiter.notify(outcome);
        sent.batch.bytes = Bytes::new();
        sent.state = state;
        self.freed += std::mem::take(&mut sent.batch.buffer_bytes);
    }

    /// Ends the batch at `position` without a response. Its outcome is unknown only if a copy is unconfirmed.
    pub(super) fn unknown(&mut self, position: usize, now: Duration) {
        let batch = &self.sent[position].batch;
        let error = if self.sent[position].unconfirmed > 0 {
            AppendError::OutcomeUnknown {
                append: AppendId::of(self.log_id, &batch.bytes),
                waited: now.saturating_sub(batch.accepted_at),
                last: self.last_failure.clone(),
            }
        } else {
            self.unavailable(batch, now)
        };
        self.settle(position, BatchState::Done, Err(error));
    }

    pub(super) fn unavailable(&self, batch: &Batch, now: Duration) -> AppendError {
        AppendError::Unavailable { waited: now.saturating_sub(batch.accepted_at), last: self.last_failure.clone() }
    }

    /// Gives an unknown outcome to every unsettled batch with an unconfirmed copy. The other batches continue in the
    /// next epoch. Without idempotence, batches are independent, and only the one at `cause_position` ends.
    pub(super) fn unknown_outcome(&mut self, cause_position: usize, now: Duration) {
        if !self.config.idempotent {
            self.unknown(cause_position, now);
            self.clear_front();
            return;
        }
        for position in 0..self.sent.len() {
            let sent = &self.sent[position];
            if sent.is_unsettled() && sent.unconfirmed > 0 {
                self.unknown(position, now);
            }
        }
        self.next_epoch();
    }

    /// Removes settled batches from the front. A gap that reaches the front starts a new epoch.
    pub(super) fn clear_front(&mut self) {
        self.fail_successors();
        while let Some(state) = self.sent.front().map(|sent| sent.state) {
            match state {
                BatchState::InFlight | BatchState::Pending => break,
                BatchState::Gap if self.config.idempotent => {
                    self.next_epoch();
                    break;
                }
                BatchState::Done | BatchState::Gap => {
                    self.sent.pop_front();
                    self.cursor = self.cursor.saturating_sub(1);
                }
            }
        }
        self.signal_flushes();
    }

    /// Fails a batch that was removed from `ready`.
    fn fail_unsent(&mut self, mut batch: Batch, error: &AppendError) {
        self.note_failed(batch.ticket, error);
        batch.waiter.notify(Err(error.clone()));
        self.freed += batch.buffer_bytes;
    }

    fn note_failed(&mut self, ticket: u64, error: &AppendError) {
        self.unreported.add(ticket, error);
        self.first_failed = Some(self.first_failed.map_or(ticket, |first| first.min(ticket)));
    }

    /// True if the producer is gapless and a batch has failed: nothing after it is sent.
    pub(in crate::producer) fn is_stopped(&self) -> bool {
        self.config.gapless && self.first_failed.is_some()
    }

    /// Fails all batches after the first failed one, if the producer is gapless. None of them was
    /// or will be appended: the log accepts no sequence before its predecessor, and batches whose
    /// predecessor may have been appended have an unknown outcome already.
    pub(super) fn fail_successors(&mut self) {
        let Some(failed) = self.first_failed.filter(|_| self.config.gapless) else { return };
        let error = AppendError::NotSent(SendError::EarlierFailure);
        for position in 0..self.sent.len() {
            let sent = &self.sent[position];
            if sent.batch.ticket > failed && sent.is_unsettled() {
                self.settle(position, BatchState::Gap, Err(error.clone()));
            }
        }
        self.close_open_batch();
        let successors = self.ready.partition_point(|batch| batch.ticket <= failed);
        for batch in self.ready.split_off(successors) {
            self.fail_unsent(batch, &error);
        }
    }
}
