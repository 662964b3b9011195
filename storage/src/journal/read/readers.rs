//! The places at which readers are expected to continue. A [sweep](super::sweep) reads ahead for these readers.
//!
//! A reader is expected while its read waits for the disk, after a read that has returned only a part of its range, and
//! after an [announcement](crate::journal::Journal::announce_read). Readers at the same entry count as one.
//!
//! Nothing here affects the result of a read. A reader that is missing or outdated only costs reads of the disk.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quipu_protocol::Index;

use super::frame_cache::KEEP_TIME;
use crate::journal::entry::ReplicaKey;
use crate::journal::format::Position;

/// Maximum number of readers for which a journal reads ahead. Further ones read alone.
pub const MAX_EXPECTED_READERS: usize = 16_384;

/// The location of a reader's next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextFrame {
    /// No sweep has looked it up yet.
    Unknown,
    /// It is a small frame on the disk.
    Small(Position),
    /// It is a large frame on the disk. Small ones may follow it.
    Large(Position),
    /// Sweeps skip this reader. The frame is in memory or gone, or enough frames before it are cached.
    Other,
}

/// A reader, and the entries that it will read.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    pub(super) key: ReplicaKey,
    /// The entry at which the reader is expected.
    start: Index,
    /// The entries for the next sweep. They begin after `start` if a sweep has cached the first ones.
    pub(super) range: Range<Index>,
    /// The frame with which `range` begins.
    pub(super) next_frame: NextFrame,
    since: Duration,
}

/// The expected readers of a journal.
#[derive(Default)]
pub(super) struct Readers {
    /// The key is the replica, and the entry at which the reader is expected.
    expected: BTreeMap<(ReplicaKey, Index), Reader>,
    /// Time of the last sweep for a client.
    client_swept_at: Option<Duration>,
    /// Monotonic time of the last call of [`expire`](Self::expire).
    now: Duration,
}

impl Readers {
    pub(super) fn count(&self) -> usize {
        self.expected.len()
    }

    /// Expects a read of `range`.
    pub(super) fn add(&mut self, key: ReplicaKey, range: Range<Index>, next_frame: NextFrame) {
        if self.expected.len() < MAX_EXPECTED_READERS {
            let start = range.start;
            self.expected.insert((key, start), Reader { key, start, range, next_frame, since: self.now });
        }
    }

    /// Records that a read of `range` has ended. Its reader is expected at `next`, if that is inside of the range.
    pub(super) fn advance(&mut self, key: ReplicaKey, range: &Range<Index>, next: Option<Index>) {
        self.expected.remove(&(key, range.start));
        if let Some(next) = next.filter(|next| range.contains(next)) {
            self.add(key, next..range.end, NextFrame::Unknown);
        }
    }

    /// Stores the result of looking up the next frame of `reader`, unless that has advanced meanwhile.
    pub(super) fn on_located(&mut self, reader: &Reader) {
        if let Some(expected) = self.unchanged(reader) {
            expected.next_frame = reader.next_frame;
        }
    }

    /// Records that a sweep has cached the entries of `reader` before `end`.
    ///
    /// A reader that is a little late takes part in the next sweep too, so that it does not split its group. After that
    /// it has to read first, because it may have stopped for good.
    pub(super) fn on_swept(&mut self, reader: &Reader, end: Index) {
        if let Some(expected) = self.unchanged(reader) {
            let is_first_sweep = expected.range.start == expected.start;
            expected.next_frame = if is_first_sweep { NextFrame::Unknown } else { NextFrame::Other };
            expected.range.start = end;
        }
    }

    /// Returns the expected reader of which `reader` is a copy, unless it has advanced since.
    fn unchanged(&mut self, reader: &Reader) -> Option<&mut Reader> {
        self.expected.get_mut(&(reader.key, reader.start)).filter(|expected| expected.range == reader.range)
    }

    /// The readers of all replicas but `key` for which a sweep may be useful.
    pub(super) fn others(&self, key: ReplicaKey) -> impl Iterator<Item = &Reader> {
        self.expected.values().filter(move |reader| reader.key != key && reader.next_frame != NextFrame::Other)
    }

    pub(super) fn on_sweep_for_client(&mut self) {
        self.client_swept_at = Some(self.now);
    }

    /// Returns true if a client has needed a sweep within [`KEEP_TIME`].
    pub(super) fn has_swept_for_client(&self) -> bool {
        self.client_swept_at.is_some()
    }

    /// Drops the readers that have not read for [`KEEP_TIME`] at the monotonic time `now`.
    pub(super) fn expire(&mut self, now: Duration) {
        self.now = now;
        self.expected.retain(|_, reader| now < reader.since + KEEP_TIME);
        self.client_swept_at = self.client_swept_at.filter(|at| now < *at + KEEP_TIME);
    }
}
