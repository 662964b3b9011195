//! The part that one replica has in a sealed segment.

use std::ops::Range;

use quipu_protocol::Index;

use super::FrameRef;
use crate::journal::entry::EntryId;

/// Summary of one replica's frames in a segment, as of its seal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::journal) struct Share {
    /// The range in which its entries lie; empty if it has none. Some may have been deleted or relocated since.
    pub(in crate::journal) entries: Range<Index>,
    /// Number of the small frames that were appended.
    pub(in crate::journal) small_frames: u64,
    /// Length of those frames, in bytes.
    pub(in crate::journal) small_bytes: u64,
    /// Length of the large frames, and of the relocated ones, in bytes. Relocated frames lie together already.
    pub(in crate::journal) other_bytes: u64,
    /// Lowest index from which entries were truncated.
    pub(in crate::journal) truncated: Option<Index>,
    /// The replica's last entry at the end of the segment, if it is known exactly.
    pub(in crate::journal) last: Option<EntryId>,
    /// True if the segment records the end of a repair.
    pub(in crate::journal) is_repaired: bool,
    /// True if the replica was retired in the segment.
    pub(in crate::journal) is_retired: bool,
}

impl Share {
    /// The share of a replica that has only these frames of entries.
    pub(in crate::journal) fn of_frames<'a>(
        appended: impl IntoIterator<Item = &'a FrameRef>,
        relocated: &[FrameRef],
    ) -> Self {
        let mut share = Self::default();
        for frame in appended {
            share.cover(frame);
            if frame.is_small() {
                share.small_frames += 1;
                share.small_bytes += u64::from(frame.length);
            } else {
                share.other_bytes += u64::from(frame.length);
            }
        }
        for frame in relocated {
            share.cover(frame);
            share.other_bytes += u64::from(frame.length);
        }
        share
    }

    /// Estimates what is left after a purge, on the assumption that all entries are alike.
    pub(in crate::journal) fn after_purge(&self, purged: Option<EntryId>) -> Self {
        let Range { start, end } = self.entries;
        let first_left = purged.map_or(start, |purged| purged.index.next().max(start));
        if end <= first_left {
            return Self::default();
        }
        let left = u128::from(end.get() - first_left.get());
        let all = u128::from(end.get() - start.get());
        let scaled = |amount: u64| u64::try_from(u128::from(amount) * left / all).unwrap_or(amount);
        Self {
            entries: first_left..end,
            small_frames: scaled(self.small_frames),
            small_bytes: scaled(self.small_bytes),
            other_bytes: scaled(self.other_bytes),
            ..self.clone()
        }
    }

    /// Extends the range of entries to those of `frame`.
    fn cover(&mut self, frame: &FrameRef) {
        self.entries = if self.entries.is_empty() {
            frame.first..frame.end()
        } else {
            self.entries.start.min(frame.first)..self.entries.end.max(frame.end())
        };
    }
}
