//! Key compaction: the newest offset of each key, and the records that stay. Does no I/O.
//!
//! Invariants:
//! - A record is removed only for a newer one of its key before [`KeyMap::end`], or as an expired tombstone.
//! - The last record or marker stays. Otherwise a reader would never reach the log's end.
//! - A marker for lost records stays. Otherwise a state would be built without them, and without an error.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_formats::stored::{self, TombstoneMark};
use quipu_protocol::batch::{self, BatchHeader, BatchKind, Marker, RecordSummary};
use quipu_protocol::{Digest, Offset, Timestamp, point};

/// Maximum number of marks of an archive. With more, some tombstones stay longer.
const MAX_MARKS: usize = 32;

/// The state of one key compaction.
pub(super) struct KeyMap {
    newest: HashMap<[u8; 16], Offset>,
    max_keys: usize,
    /// Keeps clients from choosing keys with equal hashes.
    salt: [u8; 8],
    /// The new records. A full map shortens them.
    new: Range<Offset>,
    /// First new record that stays because its key is unknown.
    first_without_key: Option<Offset>,
    expired: Offset,
    /// True once a batch has stayed whole. Its old values would come back without their tombstones.
    keeps_tombstones: bool,
    /// Offsets after the last tombstone that was removed, and after the last one that has to wait.
    removed_end: Offset,
    waiting_end: Offset,
}

impl KeyMap {
    pub(super) fn new(new: Range<Offset>, expired: Offset, max_keys: usize, salt: u64) -> Self {
        Self {
            newest: HashMap::new(),
            max_keys,
            salt: salt.to_le_bytes(),
            new,
            first_without_key: None,
            expired,
            keeps_tombstones: false,
            removed_end: Offset::ZERO,
            waiting_end: Offset::ZERO,
        }
    }

    pub(super) fn end(&self) -> Offset {
        self.new.end
    }

    /// Notes the keys of the next batch.
    pub(super) fn add(&mut self, batch: &Bytes) {
        // Possible without `log.check_records`.
        let is_malformed = batch::visit(batch, |record| self.add_record(record)).is_err();
        if is_malformed || Marker::is_loss(batch) {
            self.first_without_key = Some(self.new.start);
        }
    }

    fn add_record(&mut self, record: RecordSummary<'_>) {
        if !self.new.contains(&record.offset) {
            return;
        }
        let Some(key) = record.key.map(|key| self.hash(key)) else {
            self.first_without_key.get_or_insert(record.offset);
            return;
        };
        if let Some(newest) = self.newest.get_mut(&key) {
            *newest = record.offset;
        } else if self.newest.len() < self.max_keys {
            self.newest.insert(key, record.offset);
        } else {
            point!("key-map-full");
            self.new.end = record.offset;
        }
    }

    /// No new record before this offset stays.
    pub(super) fn first_survivor(&self) -> Offset {
        self.newest.values().copied().chain(self.first_without_key).min().unwrap_or(self.new.start)
    }

    /// The records of `batch` that stay, as batches of at most `max_bytes`. A batch that cannot be rewritten stays whole.
    pub(super) fn filter(&mut self, batch: &Bytes, max_bytes: usize) -> Vec<Bytes> {
        let is_old_marker = |header: BatchHeader| header.kind == BatchKind::Control && header.end() < self.new.end;
        if BatchHeader::parse_sparse(batch).is_ok_and(is_old_marker) && !Marker::is_loss(batch) {
            return Vec::new();
        }
        let kept = batch::retain(batch, max_bytes, |record| self.keeps(record));
        kept.unwrap_or_else(|_| {
            self.keeps_tombstones = true;
            vec![batch.clone()]
        })
    }

    fn keeps(&mut self, RecordSummary { offset, key, is_tombstone, .. }: RecordSummary<'_>) -> bool {
        let Some(key) = key.filter(|_| offset.next() < self.new.end) else { return true };
        if self.newest.get(&self.hash(key)).is_some_and(|newest| *newest > offset) {
            return false;
        }
        if is_tombstone && offset < self.expired && !self.keeps_tombstones {
            point!("tombstone-removed");
            self.removed_end = offset.next();
            return false;
        }
        if is_tombstone {
            self.waiting_end = offset.next();
        }
        true
    }

    /// Records the result in the `archive` that is proposed at the log time `now`.
    pub(super) fn describe(&self, archive: &mut stored::Archive, now: Timestamp) {
        let end = self.new.end.get();
        archive.end = archive.end.max(end);
        let compaction = archive.compaction.get_or_insert_default();
        compaction.compacted_end = end;
        compaction.gaps_end = compaction.gaps_end.max(end);
        compaction.tombstones_from = compaction.tombstones_from.max(self.removed_end.get());
        let marks = &mut archive.tombstones;
        marks.retain(|mark| mark.end > self.expired.get());
        if self.waiting_end.get() > marks.last().map_or(0, |last| last.end) {
            marks.push(TombstoneMark { end, time: now.get() });
        }
        if marks.len() > MAX_MARKS {
            let closest = (1..MAX_MARKS).min_by_key(|at| marks[at + 1].time.saturating_sub(marks[at - 1].time));
            marks.remove(closest.unwrap_or(1));
        }
    }

    fn hash(&self, key: &[u8]) -> [u8; 16] {
        let hash = Digest::of_fields([Some(&self.salt[..]), Some(key)]);
        std::array::from_fn(|at| hash.as_bytes()[at])
    }
}
