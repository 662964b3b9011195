//! Outcomes of batches: reports them to the callers, and releases buffer space.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::OffsetRange;

use super::{Batch, BatchState, SendQueue, Sent};
use crate::{AppendError, AppendId, SendError};

impl SendQueue {
    /// Fails all batches that have reached `delivery_timeout`.
    pub(in crate::producer) fn expire(&mut self, now: Duration) {
        let limit = self.config.delivery_timeout;
        let expired = |batch: &Batch| now.saturating_sub(batch.accepted_at) >= limit;
        if self.config.idempotent {
            while self.sent.front().is_some_and(|sent| expired(&sent.batch)) {
                if self.sent[0].unconfirmed > 0 {
                    self.unknown_outcome(0, now);
                } else {
                    self.settle(0, BatchState::Gap, Err(self.unavailable(&self.sent[0].batch, now)));
                    self.clear_front();
                }
            }
        } else {
            for position in 0..self.sent.len() {
                let sent = &self.sent[position];
                if matches!(sent.state, BatchState::InFlight | BatchState::Pending) && expired(&sent.batch) {
                    self.unknown(position, now);
                }
            }
            self.clear_front();
        }
        if self.open_batch.since().is_some_and(|since| now.saturating_sub(since) >= limit) {
            self.close_open_batch();
        }
        while self.ready.front().is_some_and(expired) {
            let Some(batch) = self.ready.pop_front() else { break };
            let error = self.unavailable(&batch, now);
            self.fail_unsent(batch, &error);
        }
        self.fail_successors();
        self.signal_flushes();
    }

    /// Returns the earliest time at which [`expire`](Self::expire) may have something to do.
    pub(in crate::producer) fn expires_at(&self, now: Duration) -> Duration {
        let unanswered = self.sent.iter().find(|sent| matches!(sent.state, BatchState::InFlight | BatchState::Pending));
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

    /// Gives an unknown outcome to the oldest batch, and to all later ones with an unconfirmed
    /// copy. The others continue in the next epoch. (Without idempotence, only the batch at `of` is
    /// affected.)
    pub(super) fn unknown_outcome(&mut self, of: usize, now: Duration) {
        if !self.config.idempotent {
            self.unknown(of, now);
            return self.clear_front();
        }
        for position in 0..self.sent.len() {
            let sent = &self.sent[position];
            if matches!(sent.state, BatchState::InFlight | BatchState::Pending) && sent.unconfirmed > 0 {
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
            if sent.batch.ticket > failed && matches!(sent.state, BatchState::InFlight | BatchState::Pending) {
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
