//! Frames of one segment that the sorting or the garbage collection copies together.
//!
//! They are read in the order of the file, so that neighbours share a read of the disk. They are taken in the order that
//! the caller has chosen.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::checked;
use crate::disk::AlignedBuffer;
use crate::journal::Shared;
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::error::ReadError;
use crate::journal::index::FrameRef;
use crate::journal::manifest::Segment;

/// Maximum size of a read for the sorting, in bytes. It is small, because an append may have to wait for this read.
const SORTING_READ_BYTES: u64 = 256 << 10;

/// Maximum size of a read for a relocation, in bytes. It is large, because relocations must keep up with the appends.
const RELOCATION_READ_BYTES: u64 = 1 << 20;

/// Maximum gap that the sorting reads too, in bytes. It reads a segment nearly whole, in a few large portions.
const SORTING_GAP_BYTES: u64 = 128 << 10;

/// Maximum gap that a relocation reads too, in bytes.
const RELOCATION_GAP_BYTES: u64 = 256 << 10;

/// Maximum gap that a relocation reads too, as a multiple of the frame behind it. Its many small portions would otherwise
/// each read the whole segment.
const RELOCATION_GAP_PER_FRAME: u64 = 16;

/// The work that copies a portion. It decides the size of the reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::journal) enum Purpose {
    Sorting,
    Relocation,
}

impl Purpose {
    /// Maximum size of one read, in bytes, unless a single frame is larger.
    const fn max_read_bytes(self) -> u64 {
        match self {
            Self::Sorting => SORTING_READ_BYTES,
            Self::Relocation => RELOCATION_READ_BYTES,
        }
    }

    /// Maximum gap before `row`, in bytes, that is read too instead of starting another read.
    fn max_gap_before(self, row: &FrameRef) -> u64 {
        match self {
            Self::Sorting => SORTING_GAP_BYTES,
            Self::Relocation => RELOCATION_GAP_BYTES.min(RELOCATION_GAP_PER_FRAME * u64::from(row.length)),
        }
    }
}

/// A frame of a portion.
pub(in crate::journal) struct PortionFrame {
    pub(in crate::journal) key: ReplicaKey,
    pub(in crate::journal) row: FrameRef,
    /// The entries; empty until the frame is read, and if it is unreadable.
    pub(in crate::journal) entries: Vec<Entry>,
}

/// A frame that could not be read, or was wrong in two reads.
pub(in crate::journal) struct UnreadableFrame {
    pub(in crate::journal) key: ReplicaKey,
    pub(in crate::journal) row: FrameRef,
    pub(in crate::journal) error: ReadError,
}

/// Some frames of a segment.
pub(in crate::journal) struct Portion {
    frames: VecDeque<PortionFrame>,
    /// Positions in `frames` of those that are not read yet, in the order of the file.
    unread: VecDeque<usize>,
    purpose: Purpose,
    buffer: AlignedBuffer,
}

impl Portion {
    /// A portion of the frames with these rows, in this order.
    pub(in crate::journal) fn new(rows: Vec<(ReplicaKey, FrameRef)>, purpose: Purpose) -> Self {
        let mut unread = Vec::from_iter(0..rows.len());
        unread.sort_unstable_by_key(|ordinal| rows[*ordinal].1.place.byte);
        let frames = rows.into_iter().map(|(key, row)| PortionFrame { key, row, entries: Vec::new() }).collect();
        Self { frames, unread: unread.into(), purpose, buffer: AlignedBuffer::new() }
    }

    pub(in crate::journal) fn is_read(&self) -> bool {
        self.unread.is_empty()
    }

    /// Removes and returns the next frame. All frames must have been read.
    pub(in crate::journal) fn take_next(&mut self) -> Option<PortionFrame> {
        assert!(self.is_read(), "a frame is written only after all were read");
        self.frames.pop_front()
    }

    /// Reads and verifies the next frames that lie near each other in `segment`. After an error, the next call
    /// continues with the following frame.
    pub(in crate::journal) fn read_more(&mut self, shared: &Shared, segment: Segment) -> Result<(), UnreadableFrame> {
        let (count, start, end) = self.next_span();
        // A row may point behind the end of the segment. Its frame then fails its check.
        let bytes = start.min(segment.bytes)..end.min(segment.bytes);
        let file = shared.files.get(segment);
        let read = file.and_then(|file| file.read_checked(bytes.start, bytes.end, &mut self.buffer));
        let buffer_start = read.map_err(|error| ReadError::Disk(Arc::new(error)));
        for _ in 0..count {
            let ordinal = self.unread.pop_front().expect("the span consists of unread frames");
            let PortionFrame { key, row, entries } = &mut self.frames[ordinal];
            let unreadable = |error| UnreadableFrame { key: *key, row: row.clone(), error };
            let buffer_start = buffer_start.clone().map_err(unreadable)?;
            let from = usize::try_from(row.place.byte - buffer_start).unwrap_or(usize::MAX);
            let stored = self.buffer.get(from..from.saturating_add(row.length as usize)).unwrap_or_default();
            let verified = match checked(*key, row, segment.nonce, stored, row.first, Bytes::copy_from_slice) {
                Err(ReadError::Damaged { .. }) => shared.read_again(segment, *key, row, row.first),
                verified => verified,
            };
            *entries = verified.map_err(unreadable)?;
            entries.truncate(row.count as usize);
        }
        Ok(())
    }

    /// Returns the number of unread frames for the next read, its first byte and its end.
    fn next_span(&self) -> (usize, u64, u64) {
        let mut rows = self.unread.iter().map(|ordinal| &self.frames[*ordinal].row).peekable();
        let start = rows.peek().map_or(0, |row| row.place.byte);
        let mut end = start;
        let mut count = 0;
        for row in rows {
            let row_end = row.place.byte.saturating_add(row.length.into());
            let is_near = row.place.byte <= end.saturating_add(self.purpose.max_gap_before(row));
            let fits = row_end - start <= self.purpose.max_read_bytes();
            if count > 0 && !(is_near && fits) {
                break;
            }
            end = end.max(row_end);
            count += 1;
        }
        (count, start, end)
    }
}
