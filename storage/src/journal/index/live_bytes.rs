//! Live bytes of each segment.
//!
//! These numbers decide which segments are relocated. They do not decide if a segment can be reclaimed: for that,
//! the rows of its frames are read.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::{self, Indexed, SegmentUsage};
use super::{FrameRef, ROWS, keys};
use crate::kv::{Batch, Kv, KvError, Space};

/// Usage of every sealed segment, according to the rows.
#[derive(Debug, Default)]
pub(in crate::journal) struct LiveBytes {
    usages: BTreeMap<u64, SegmentUsage>,
    /// Segments whose usage has changed since it was last written.
    changed: BTreeSet<u64>,
}

impl LiveBytes {
    /// Loads the usage from `kv`.
    pub(in crate::journal) fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let mut loaded = Self::default();
        let mut start = keys::segment(b's', 0).to_vec();
        loop {
            let page = kv.scan(Space::Index, &start, b"t", ROWS)?;
            let usages = page.iter().filter_map(|(key, row)| Some((keys::read_segment(key)?, rows::read_usage(row)?)));
            loaded.usages.extend(usages);
            match page.last() {
                Some((last, _)) if page.len() == ROWS => start = [&last[..], &[0]].concat(),
                _ => return Ok(loaded),
            }
        }
    }

    /// Usage of segment `id`.
    pub(in crate::journal) fn usage(&self, id: u64) -> SegmentUsage {
        self.usages.get(&id).copied().unwrap_or_default()
    }

    /// Bytes of all frames that have a row.
    pub(in crate::journal) fn bytes(&self) -> u64 {
        self.usages.values().map(|usage| usage.live_bytes).sum()
    }

    /// Returns whether the index covers segment `id`.
    pub(in crate::journal) fn has(&self, id: u64) -> bool {
        self.usages.contains_key(&id)
    }

    /// Records that a segment was sealed.
    pub(super) fn sealed(&mut self, indexed: &Indexed) {
        let usage = self.usages.entry(indexed.segment).or_default();
        usage.entry_bytes = indexed.entry_bytes;
        usage.last_commit = indexed.sequence;
        self.changed.insert(indexed.segment);
    }

    /// Adds a frame that got its row.
    pub(super) fn add(&mut self, frame: &FrameRef) {
        let usage = self.usages.entry(frame.place.segment).or_default();
        usage.live_bytes += u64::from(frame.length);
        self.changed.insert(frame.place.segment);
    }

    /// Subtracts a frame that lost its row.
    pub(super) fn remove(&mut self, frame: &FrameRef) {
        let Some(usage) = self.usages.get_mut(&frame.place.segment) else { return };
        usage.live_bytes = usage.live_bytes.saturating_sub(frame.length.into());
        self.changed.insert(frame.place.segment);
    }

    /// Forgets the segments through `id`.
    pub(super) fn drop_through(&mut self, id: u64) {
        self.usages = self.usages.split_off(&(id + 1));
        self.changed = self.changed.split_off(&(id + 1));
    }

    /// Adds the rows of changed segments to `batch`, so that they are written together
    /// with the change.
    pub(super) fn put_changed(&mut self, batch: &mut Batch) {
        for id in std::mem::take(&mut self.changed) {
            batch.put(Space::Index, keys::segment(b's', id), rows::usage(self.usage(id)));
        }
    }
}
