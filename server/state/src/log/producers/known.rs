//! The state of one producer in a log: its last appends in the present epoch and in the previous epoch.

use std::collections::VecDeque;

use quipu_protocol::{Offset, OffsetRange, ProducerEpoch, Resolution, Sequence, Timestamp};
use quipu_raft::types;

use super::accounts::{Account, PRODUCER_SLOTS};

/// A producer that the log remembers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Known {
    /// The user whose share of the slots this producer uses.
    pub(super) account: Account,
    pub(super) epoch: ProducerEpoch,
    /// Log time of the producer's last append. After a batch with future timestamps, this is in the future too, which
    /// delays forgetting the producer.
    pub(super) last_append: Timestamp,
    /// While `last_append` is in the future, the producer's future timestamps reach back from it by this many ms.
    pub(super) ahead_span_ms: u32,
    /// Last appends of this epoch, oldest first. Empty only if the epoch was raised without an
    /// append.
    pub(super) appends: VecDeque<Remembered>,
    /// The last epoch that has ended. It is kept so that the outcome of its appends can still be resolved.
    pub(super) ended: Option<EndedEpoch>,
}

/// An epoch under which nothing can be appended any more.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EndedEpoch {
    pub(super) epoch: ProducerEpoch,
    /// The sequence that the next append of this epoch would have had.
    pub(super) next: Sequence,
    pub(super) appends: VecDeque<Remembered>,
}

/// An append: the sequences of its first and last record, and its first offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Remembered {
    pub(super) first: Sequence,
    pub(super) last: Sequence,
    pub(super) base: Offset,
}

impl Known {
    /// A producer that the log first sees at `now`.
    pub(super) fn new(account: Account, epoch: ProducerEpoch, now: Timestamp, appends: VecDeque<Remembered>) -> Self {
        Self { account, epoch, last_append: now, ahead_span_ms: 0, appends, ended: None }
    }

    pub(super) fn slots(&self) -> usize {
        PRODUCER_SLOTS + self.appends.len() + self.ended.as_ref().map_or(0, |ended| ended.appends.len())
    }

    /// Settles the outcome of the append that begins with `sequence`. If it was not applied, `epoch` ends.
    pub(super) fn resolve(&mut self, epoch: ProducerEpoch, sequence: Sequence) -> Resolution {
        if let Some(ended) = self.ended.as_ref().filter(|ended| ended.epoch == epoch) {
            return resolve_in_epoch(&ended.appends, ended.next, sequence);
        }
        if epoch < self.epoch {
            // Nothing was appended between the remembered epoch and this one.
            let nothing_appended = self.ended.as_ref().is_none_or(|ended| epoch > ended.epoch);
            return if nothing_appended { Resolution::NotAppended } else { Resolution::Forgotten };
        }
        if epoch > self.epoch {
            // Nothing was appended under this epoch, and nothing may be from now on.
            self.end_epoch();
            self.epoch = epoch;
            self.raise_epoch();
            return Resolution::NotAppended;
        }
        let resolved = resolve_in_epoch(&self.appends, self.next(), sequence);
        if resolved == Resolution::NotAppended {
            self.raise_epoch();
        }
        resolved
    }

    /// Returns the sequence that the producer's next append must have.
    pub(super) fn next(&self) -> Sequence {
        self.appends.back().map_or(Sequence::new(0), |append| append.last.advance(1))
    }

    /// Offsets of the remembered append that `append` repeats.
    pub(super) fn repeats(&self, append: Remembered) -> Option<OffsetRange> {
        // Most appends follow the last one and need no further check: far fewer appends are
        // remembered than there are sequences.
        if append.first == self.next() {
            return None;
        }
        let has_same_sequences = |earlier: &&Remembered| (earlier.first, earlier.last) == (append.first, append.last);
        let earlier = self.appends.iter().rev().find(has_same_sequences)?;
        quipu_protocol::point!("append-repeated");
        Some(earlier.range())
    }

    /// Returns true if nothing can be appended under `epoch` any more. The highest possible epoch
    /// ends without a newer one.
    pub(super) fn is_over(&self, epoch: ProducerEpoch) -> bool {
        epoch < self.epoch || self.ended.as_ref().is_some_and(|ended| ended.epoch == epoch)
    }

    /// Remembers the epoch as ended, with its appends. An epoch without appends does not replace
    /// the previous one, unless it is the highest possible epoch.
    pub(super) fn end_epoch(&mut self) {
        if self.appends.is_empty() && self.ended.is_some() && self.epoch != ProducerEpoch::new(i16::MAX) {
            return;
        }
        let next = self.next();
        let appends = std::mem::take(&mut self.appends);
        self.ended = Some(EndedEpoch { epoch: self.epoch, next, appends });
    }

    /// Ends the epoch: nothing can be appended under it any more. After the highest possible
    /// epoch, the producer cannot append at all.
    pub(super) fn raise_epoch(&mut self) {
        quipu_protocol::point!("producer-epoch-raised");
        self.end_epoch();
        self.epoch = ProducerEpoch::new(self.epoch.get().saturating_add(1));
    }
}

impl Remembered {
    pub(super) fn range(&self) -> OffsetRange {
        // Sequences have 31 bits, and wrap around.
        let count = (i64::from(self.last.get()) - i64::from(self.first.get())) & 0x7fff_ffff;
        types::range(self.base, count.cast_unsigned() + 1)
    }
}

/// Outcome of the append that begins with `sequence`, in an epoch with the last appends `appends`
/// and the next expected sequence `next`.
fn resolve_in_epoch(appends: &VecDeque<Remembered>, next: Sequence, sequence: Sequence) -> Resolution {
    if let Some(append) = appends.iter().rev().find(|append| append.first == sequence) {
        return Resolution::Appended(append.range());
    }
    // Sequences wrap around: one that is less than half of them ahead was not appended yet.
    let ahead = (i64::from(sequence.get()) - i64::from(next.get())) & 0x7fff_ffff;
    if ahead < 1 << 30 { Resolution::NotAppended } else { Resolution::Forgotten }
}
