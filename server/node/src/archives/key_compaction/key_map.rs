//! The first step of key compaction: the newest offset of each key among the dirty records. Does no I/O.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch::{self, RecordSummary, placeholder};
use quipu_protocol::{Digest, Offset, point};

/// A hash stands for its key, so that the size of the map does not depend on the size of the keys.
type KeyHash = [u8; 16];

/// The newest offset of each key.
///
/// Invariant: The map has the key of every record in `dirty`, apart from those in malformed batches.
pub(super) struct KeyMap {
    newest: HashMap<KeyHash, Offset>,
    max_keys: usize,
    /// Keeps clients from choosing keys with equal hashes.
    salt: [u8; 8],
    /// Offsets of the records that no compaction has covered yet. The end is lowered when the map is full.
    dirty: Range<Offset>,
    /// Upper limit of [`Self::superseded_end`], because a record here may survive without being in the map. It is the
    /// first record without a key, or the start of `dirty` if a batch is malformed or stands for lost records.
    skip_limit: Option<Offset>,
}

impl KeyMap {
    pub(super) fn new(dirty: Range<Offset>, max_keys: usize, salt: u64) -> Self {
        assert!(dirty.start <= dirty.end, "the dirty records begin at {}, after their end {}", dirty.start, dirty.end);
        Self { newest: HashMap::new(), max_keys, salt: salt.to_le_bytes(), dirty, skip_limit: None }
    }

    /// Offset up to which the log can be compacted with this map.
    pub(super) fn end(&self) -> Offset {
        self.dirty.end
    }

    /// Adds the keys of the next batch, unless it is malformed, which is possible without `log.check_records`.
    pub(super) fn add(&mut self, batch: &Bytes) {
        // Clients may be unable to decode any record of a malformed batch, so none of them may supersede another. The
        // batch is parsed twice, because a list of its keys could take several times its uncompressed size.
        let is_well_formed = batch::visit(batch, |_| {}).is_ok();
        if is_well_formed {
            batch::visit(batch, |record| self.add_record(record)).expect("the batch was parsed before");
        }
        // A malformed batch stays, like a placeholder for lost records.
        if !is_well_formed || placeholder::is_loss(batch) {
            self.skip_limit = Some(self.dirty.start);
        }
        assert!(self.newest.len() <= self.max_keys, "{} keys exceed the limit of {}", self.newest.len(), self.max_keys);
    }

    /// Returns true if a dirty record after `offset` has this `key`.
    pub(super) fn supersedes(&self, key: &[u8], offset: Offset) -> bool {
        self.newest.get(&self.hash(key)).is_some_and(|newest| *newest > offset)
    }

    /// Returns an offset before which every dirty record is superseded. Takes time linear in the number of keys.
    pub(super) fn superseded_end(&self) -> Offset {
        let survivors = self.newest.values().copied().chain(self.skip_limit);
        survivors.min().unwrap_or(self.dirty.start)
    }

    fn add_record(&mut self, record: RecordSummary<'_>) {
        if !self.dirty.contains(&record.offset) {
            return;
        }
        let Some(key) = record.key else {
            self.skip_limit.get_or_insert(record.offset);
            return;
        };
        let key = self.hash(key);
        if let Some(newest) = self.newest.get_mut(&key) {
            *newest = record.offset;
        } else if self.newest.len() < self.max_keys {
            self.newest.insert(key, record.offset);
        } else {
            // The compaction ends before this record, because the map must have the key of every dirty record. Otherwise
            // a tombstone whose key is missing could expire while an older value of that key stays.
            point!("key-map-full");
            self.dirty.end = record.offset;
        }
    }

    fn hash(&self, key: &[u8]) -> KeyHash {
        let hash = Digest::of_fields([Some(&self.salt[..]), Some(key)]);
        std::array::from_fn(|at| hash.as_bytes()[at])
    }
}
