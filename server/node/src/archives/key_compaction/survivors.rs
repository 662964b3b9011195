//! The second step of key compaction: decides which records stay. Does no I/O.
//!
//! Invariants:
//! - A record is removed only for a newer one of its key before [`KeyMap::end`], or as an expired tombstone.
//! - The last record or control batch of the compacted range stays. It may be the last one of the log, and without it a
//!   reader would never reach the log's end.
//! - A placeholder for lost records stays. Otherwise a reader that builds its state from the log would miss these
//!   records, and get no error.

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::batch::{self, BatchHeader, BatchKind, RecordSummary, placeholder};
use quipu_protocol::{Offset, Timestamp};

use super::key_map::KeyMap;
use super::tombstones::Tombstones;

/// Filters the batches of one key compaction, in the order of their offsets.
pub(super) struct SurvivorFilter {
    keys: KeyMap,
    tombstones: Tombstones,
    max_batch_bytes: usize,
}

/// The records that stay of some batches.
pub(super) struct Survivors {
    pub(super) batches: Vec<Bytes>,
    /// True if these are the original batches, byte for byte.
    pub(super) is_unchanged: bool,
}

/// The facts about a key compaction that its archive records.
pub(super) struct CompactionOutcome {
    compacted_end: Offset,
    tombstones: Tombstones,
}

impl SurvivorFilter {
    /// Removes the records that `keys` supersede, and the tombstones before `expired_end`.
    pub(super) fn new(keys: KeyMap, expired_end: Offset, max_batch_bytes: usize) -> Self {
        Self { keys, tombstones: Tombstones::new(expired_end), max_batch_bytes }
    }

    /// Filters the next `batches`.
    pub(super) fn apply(&mut self, batches: &[Bytes]) -> Survivors {
        let mut survivors = Vec::new();
        for batch in batches {
            if self.is_obsolete_control_batch(batch) {
                continue;
            }
            match batch::retain(batch, self.max_batch_bytes, |record| self.keeps(record)) {
                Ok(filtered) => survivors.extend(filtered),
                // The batch cannot be rewritten, and stays whole. It may contain deleted values, so all later
                // tombstones have to stay too.
                Err(_) => {
                    self.tombstones.keep_all();
                    survivors.push(batch.clone());
                }
            }
        }
        Survivors { is_unchanged: survivors == batches, batches: survivors }
    }

    pub(super) fn into_outcome(self) -> CompactionOutcome {
        CompactionOutcome { compacted_end: self.keys.end(), tombstones: self.tombstones }
    }

    /// Returns true for the marker of a transaction and for the placeholder of aborted records, unless it is the last
    /// batch. A rewrite reads only committed records, so no reader of the archive needs to learn an outcome. A
    /// placeholder for lost records has to stay.
    fn is_obsolete_control_batch(&self, batch: &Bytes) -> bool {
        let Ok(header) = BatchHeader::parse_sparse(batch) else { return false };
        header.kind == BatchKind::Control && header.end() < self.keys.end() && !placeholder::is_loss(batch)
    }

    fn keeps(&mut self, record: RecordSummary<'_>) -> bool {
        let Some(key) = record.key else { return true };
        // Batches and extents are read whole, so records after the compacted range arrive here too.
        let is_last_or_beyond_range = record.offset.next() >= self.keys.end();
        if is_last_or_beyond_range {
            return true;
        }
        if self.keys.supersedes(key, record.offset) {
            return false;
        }
        if record.is_tombstone {
            return self.tombstones.keeps(record.offset);
        }
        true
    }
}

impl CompactionOutcome {
    /// Adds these facts to the `archive` that is proposed at the log time `now`.
    pub(super) fn record_in(&self, archive: &mut stored::Archive, now: Timestamp) {
        let end = self.compacted_end.get();
        let removed_end = self.tombstones.removed_end().get();
        assert!(removed_end <= end, "tombstones were removed up to {removed_end}, beyond the compacted end {end}");
        archive.end = archive.end.max(end);
        let compaction = archive.compaction.get_or_insert_default();
        compaction.compacted_end = end;
        // Readers have to expect gaps up to here.
        compaction.gaps_end = compaction.gaps_end.max(end);
        // A reader that is before this offset may have missed a removed tombstone.
        compaction.tombstones_from = compaction.tombstones_from.max(removed_end);
        // `archive.tombstones` has no records. It has *marks*, which say when the tombstones before an offset were
        // compacted. Their retention counts from that time.
        self.tombstones.update_marks(&mut archive.tombstones, self.compacted_end, now);
    }
}
