//! The frames that a pass has yet to relocate: their order, and the size of their portions.
//!
//! A pass has to free a segment in the time in which appends fill one. Two things make it fast enough:
//!
//! - Large frames are taken in the order of the file, so that they share large reads. Small frames are taken replica
//!   by replica, so that their copies lie together.
//! - Portions grow with the entries that are appended between two of them, up to an eighth of a segment. So an append
//!   waits for a large portion only while the pass would otherwise fall behind.
//!
//! An [emergency round](super::emergency) does neither. It has computed the room for its copies from the order of the
//! index, and from portions of a fixed size.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_protocol::Index;

use crate::journal::entry::ReplicaKey;
use crate::journal::index::{self, FrameRef};
use crate::journal::manifest::Segment;
use crate::journal::{JournalConfig, Shared};
use crate::kv::KvError;

/// Size of a portion, in percent of the entries that were appended since the last one. Logs with very different
/// retention times need up to 140 %.
const PERCENT_OF_APPENDED: u64 = 150;

/// Portions grow up to the length of a segment divided by this number.
const MAX_PORTION_FRACTION: u64 = 8;

/// Length of the frames whose rows are read at once, in bytes.
const PAGE_BYTES: u64 = 4 << 20;

/// Speed at which a pass relocates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Frames keep the order of the index, and each portion has [`JournalConfig::rewrite_bytes`].
    Fixed,
    /// The pass keeps up with the appends.
    WithAppends,
}

/// The frames of a segment that remain to be relocated. A clone is cheap.
#[derive(Clone, Debug)]
pub(super) struct PendingFrames {
    segment: u64,
    pace: Pace,
    /// Replica and first index of each frame. A row may change during the pass, so it is read again for its portion.
    frames: Arc<Vec<(ReplicaKey, Index)>>,
    /// Number of the frames that earlier portions have covered.
    taken: usize,
    last_portion_bytes: u64,
    /// Value of the journal's counter of appended bytes at the time of the last portion.
    appended_bytes: u64,
}

impl PendingFrames {
    /// Lists the frames of `segment` that the index names.
    pub(super) fn list(shared: &Shared, segment: Segment, pace: Pace) -> Result<Self, KvError> {
        // In a sorted segment, the order of the index is that of the file.
        let reorders = pace == Pace::WithAppends && segment.sorting.is_none();
        let mut frames = Vec::new();
        let mut large_frames = BTreeMap::new();
        let mut at = None;
        loop {
            let page = shared.live_frames(segment.id, at, PAGE_BYTES)?;
            for (key, row) in page.frames {
                if reorders && !row.is_small() {
                    large_frames.insert((row.place, key), row.first);
                } else {
                    frames.push((key, row.first));
                }
            }
            at = page.next;
            if at.is_none() {
                break;
            }
        }
        frames.extend(large_frames.into_iter().map(|((_, key), first)| (key, first)));
        let appended_bytes = shared.lock().counters.payload_bytes;
        Ok(Self {
            segment: segment.id,
            pace,
            frames: Arc::new(frames),
            taken: 0,
            last_portion_bytes: 0,
            appended_bytes,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.taken == self.frames.len()
    }

    /// Removes the frames of the next portion. Returns the present rows of those that still lie in the segment.
    pub(super) fn take_portion(&mut self, shared: &Shared) -> Result<Vec<(ReplicaKey, FrameRef)>, KvError> {
        let appended_bytes = shared.lock().counters.payload_bytes;
        let limit = self.next_portion_bytes(appended_bytes - self.appended_bytes, &shared.config);
        self.appended_bytes = appended_bytes;
        self.last_portion_bytes = limit;

        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < limit && !self.is_empty() {
            let (key, first) = self.frames[self.taken];
            self.taken += 1;
            let row = index::frames_from(shared.kv.as_ref(), key, first, first.next(), 1)?.pop();
            if let Some(row) = row.filter(|row| row.place.segment == self.segment) {
                bytes += u64::from(row.length);
                rows.push((key, row));
            }
        }
        Ok(rows)
    }

    /// Size of the next portion in bytes, after `newly_appended_bytes`.
    fn next_portion_bytes(&self, newly_appended_bytes: u64, config: &JournalConfig) -> u64 {
        if self.pace == Pace::Fixed {
            return config.rewrite_bytes;
        }
        let keeps_up = newly_appended_bytes.saturating_mul(PERCENT_OF_APPENDED) / 100;
        // One portion may be late because of other background work. That must not make the next one huge.
        let max_bytes = (2 * self.last_portion_bytes).min(config.segment_bytes / MAX_PORTION_FRACTION);
        keeps_up.min(max_bytes).max(config.rewrite_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn portion_after(pace: Pace, last_portion_bytes: u64, newly_appended_bytes: u64) -> u64 {
        let pending =
            PendingFrames { segment: 1, pace, frames: Arc::default(), taken: 0, last_portion_bytes, appended_bytes: 0 };
        pending.next_portion_bytes(newly_appended_bytes, &JournalConfig::DEFAULT)
    }

    #[test]
    fn portions_follow_the_appends_within_their_bounds() {
        let usual = JournalConfig::DEFAULT.rewrite_bytes;
        assert_eq!(portion_after(Pace::WithAppends, 8 * MIB, 0), usual);
        assert_eq!(portion_after(Pace::WithAppends, 8 * MIB, 4 * MIB), 6 * MIB);
        assert_eq!(portion_after(Pace::WithAppends, MIB, 100 * MIB), 2 * MIB, "a portion at most doubles");
        assert_eq!(portion_after(Pace::WithAppends, 32 * MIB, 100 * MIB), 32 * MIB);
        assert_eq!(portion_after(Pace::Fixed, 8 * MIB, 100 * MIB), usual);
    }
}
