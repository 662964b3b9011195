//! Splits batches over the log's `max_batch_bytes`. Records of `send` are sent again in smaller
//! batches, since they need not stay together.
//!
//! ```text
//!   refused │ stamped with later sequences │ not yet sent
//!   [B1]      [B2] [B3]                      [B4]        ──► ready: [B1a] [B1b] [B2a] [B2b] …
//! ```
//!
//! The rejected batch leaves a gap, but its records are not lost. Batches after it cannot be
//! appended with their present sequences. All of them are sent under the next epoch, from sequence
//! 0, which keeps order and uniqueness as after any gap. For the same reason a batch is split only
//! after all batches before it are acknowledged.
//!
//! A gapless producer also splits a batch that is rejected for the timestamp of a record. All
//! records before that one are appended, and only its own caller gets the refusal.

use quipu_protocol::v1;

use super::{Batch, BatchState, SendQueue, Sent};

impl SendQueue {
    /// True if the batch at `position`, rejected for `bound`, can be sent in parts.
    pub(super) fn can_split(&self, position: usize, bound: &v1::TooLarge) -> bool {
        bound.bound == "max_batch_bytes" && self.sent[position].batch.can_split()
    }

    /// True if the batch at `position`, rejected for the timestamp of a record, is sent in parts to
    /// find that record. Only a gapless producer does so, which stops at the first one. Any other
    /// producer would send up to `2n` parts for a batch with `n` such records.
    pub(super) fn can_isolate(&self, position: usize, refusal: &v1::NotAccepted) -> bool {
        let is_of_a_record = refusal.setting.starts_with("max_timestamp_");
        self.config.gapless && is_of_a_record && self.sent[position].batch.can_split()
    }

    /// Splits the batch at `position` once those before it are answered.
    pub(super) fn split_in_turn(&mut self, position: usize, limit: u64) {
        if position == 0 || !self.config.idempotent {
            self.split(position, limit);
        } else {
            self.postpone(position);
        }
    }

    /// Splits the rejected batch at `position`, and sends no larger ones from now on.
    fn split(&mut self, position: usize, limit: u64) {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        self.open_batch.limit_bytes(limit);
        if self.config.idempotent {
            self.split_with_successors(position, limit);
        } else {
            self.split_alone(position, limit);
        }
    }

    /// Replaces the batch at `position` by its parts. Without sequences, other batches are not affected.
    fn split_alone(&mut self, position: usize, limit: usize) {
        let Some(Sent { batch: refused, .. }) = self.sent.remove(position) else { return };
        if position < self.cursor {
            self.cursor -= 1;
        }
        // The queue may already hold parts of an earlier batch, which stay in front.
        let place = self.ready.partition_point(|batch| batch.ticket < refused.ticket);
        for part in refused.split(limit, self.config.compression).into_iter().rev() {
            self.ready.insert(place, part);
        }
    }

    /// Splits the batch at `position` and all later ones over `limit`, and queues them all for the next epoch.
    fn split_with_successors(&mut self, position: usize, limit: usize) {
        assert_eq!(position, 0, "batches before the refused one are answered");
        self.all_off_stream();
        let unanswered = self.sent.drain(..).filter(|sent| sent.state == BatchState::Pending).map(|sent| sent.batch);
        let batches: Vec<Batch> = unanswered.chain(self.ready.drain(..)).collect();
        for (index, batch) in batches.into_iter().enumerate() {
            let is_refused = index == 0;
            if is_refused || batch.bytes.len() > limit {
                self.ready.extend(batch.split(limit, self.config.compression));
            } else {
                self.ready.push_back(batch);
            }
        }
        self.next_epoch();
    }
}
