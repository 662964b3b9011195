//! Replaces the timestamps of batches by the time of their append, which Kafka calls `LogAppendTime`.
//!
//! The leader writes the time into the batch before it proposes it. So the journal, archives and backups all have the
//! final bytes, and no read has to change them. One task proposes all entries of a log, and therefore the times ascend
//! with the offsets as long as the leader's clock does.

use quipu_formats::stored;
use quipu_protocol::Timestamp;
use quipu_protocol::batch::{BatchHeader, with_append_time};

use super::{QueuedAppend, Timestamps};

/// The batches of one entry that get an append time, by their positions in the entry.
#[derive(Debug, Default)]
pub(super) struct AppendTimes {
    /// Sorted. Empty in a log that keeps the timestamps of its producers.
    ordinals: Vec<usize>,
    time: Timestamp,
}

impl AppendTimes {
    /// Selects the appends among `taken` that ask for an append time, which will be `time`.
    pub(super) fn of(taken: &[QueuedAppend], time: Timestamp) -> Self {
        let asks = |ordinal: &usize| taken[*ordinal].conditions.timestamps == Timestamps::OfAppend;
        Self { ordinals: (0..taken.len()).filter(asks).collect(), time }
    }

    /// Writes the time into the selected batches of `entry`.
    ///
    /// A log keeps a producer for longer if its timestamps lie in the future, and so has to know of those. They are
    /// noted in the conditions of the batch.
    pub(super) fn write_into(&self, entry: &mut stored::AppendBatches) {
        if self.ordinals.is_empty() {
            return;
        }
        // Each selected batch has conditions in the entry, since its `AppendConditions` are not the default.
        for conditions in &mut entry.conditions {
            let ordinal = conditions.ordinal as usize;
            if self.time_of(ordinal).is_none() {
                continue;
            }
            let batch = &mut entry.batches[ordinal];
            // A malformed batch stays as it is, and is refused when it is applied.
            let Ok(header) = BatchHeader::parse(batch) else { continue };
            if header.max_timestamp > self.time {
                conditions.replaced_timestamp = Some(header.max_timestamp.get());
            }
            *batch = with_append_time(std::mem::take(batch), self.time);
        }
    }

    /// Returns the append time of the batch at `ordinal`, if that gets one.
    pub(super) fn time_of(&self, ordinal: usize) -> Option<Timestamp> {
        self.ordinals.binary_search(&ordinal).is_ok().then_some(self.time)
    }
}
