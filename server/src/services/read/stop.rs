//! The offset at which a read ends.
//!
//! A client limits its read by a number of records. Markers and the gaps of key compaction take offsets but are no
//! records, so the end moves while the read advances.

use quipu_protocol::Offset;
use quipu_protocol::batch::{BatchHeader, BatchKind};
use quipu_state::ReadResult;

/// End of a read.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    /// Offset after the last of the requested records, unless there are further gaps before it.
    counted: Option<Offset>,
    /// End of the log for this read; `None` if it follows the log.
    end: Option<Offset>,
}

impl Stop {
    /// Computes the end of a read of `max_records` from `from` on, which ends at `end` at the latest.
    pub(super) fn of(max_records: Option<u64>, from: Offset, end: Option<Offset>) -> Self {
        // A count beyond the last offset is no limit.
        let counted = max_records.and_then(|count| from.get().checked_add(count)).map(Offset::new);
        Self { counted, end }
    }

    /// Returns true if the read waits for new records at the end of the log.
    pub(super) fn follows(self) -> bool {
        self.end.is_none()
    }

    /// Returns the first offset that is not sent; `None` if the read has no end.
    pub(super) fn before(self) -> Option<Offset> {
        self.counted.into_iter().chain(self.end).min()
    }

    /// Returns true if a read whose next offset is `next` is complete.
    pub(super) fn reached(self, next: Offset) -> bool {
        self.before().is_some_and(|before| next >= before)
    }

    /// Moves the stop forward by the number of offsets in `read` that hold no record. `next` is the offset at which
    /// `read` began.
    pub(super) fn skip_gaps(&mut self, mut next: Offset, read: &ReadResult) {
        if let Some(compaction) = read.compaction
            && next.get() < compaction.gaps_end
        {
            // Compaction has removed records that newer ones with the same key replace. Those may lie beyond the read's
            // end, so the read is extended to include them.
            self.end = self.end.map(|end| end.max(Offset::new(compaction.gaps_end)));
        }
        for batch in &read.batches {
            let Some(counted) = self.counted else { break };
            if self.reached(next) {
                break;
            }
            let Ok(base) = batch.base_offset() else { break };
            let Ok(header) = BatchHeader::parse_sparse(batch.shared()) else { break };
            let records = if header.kind == BatchKind::Control { 0 } else { header.count };
            let gap_before = base.get().saturating_sub(next.get());
            let gaps_within = u64::from(header.span - records);
            self.counted = counted.get().checked_add(gap_before + gaps_within).map(Offset::new);
            next = base.advance(header.span.into());
        }
    }
}
