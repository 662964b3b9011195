//! Frames of a source that are in memory together: read in the order of the file, and written in that of the replicas.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::SortError;
use crate::disk::AlignedBuffer;
use crate::journal::Shared;
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::error::ReadError;
use crate::journal::index::FrameRef;
use crate::journal::manifest::Segment;
use crate::journal::read::checked;
use crate::journal::write::state::Liveness;

/// Maximum size of one read, in bytes, unless a single frame is larger.
const READ_BYTES: u64 = 1 << 20;

/// Maximum gap between two frames, in bytes, that is read too instead of starting another read.
const GAP_BYTES: u64 = 256 << 10;

/// A frame of the source.
pub(super) struct SourceFrame {
    pub(super) key: ReplicaKey,
    pub(super) row: FrameRef,
    /// The entries; empty until the frame is read.
    pub(super) entries: Vec<Entry>,
}

/// Some frames of a source, ascending by replica and index.
pub(super) struct Portion {
    frames: VecDeque<SourceFrame>,
    /// Positions in `frames` of those that are not read yet, in the order of the file.
    unread: VecDeque<usize>,
    buffer: AlignedBuffer,
}

impl Portion {
    /// A portion of the frames with these rows, which ascend by replica and index.
    pub(super) fn new(rows: Vec<(ReplicaKey, FrameRef)>) -> Self {
        let mut unread = Vec::from_iter(0..rows.len());
        unread.sort_unstable_by_key(|ordinal| rows[*ordinal].1.place.byte);
        let frames = rows.into_iter().map(|(key, row)| SourceFrame { key, row, entries: Vec::new() }).collect();
        Self { frames, unread: unread.into(), buffer: AlignedBuffer::new() }
    }

    pub(super) fn is_read(&self) -> bool {
        self.unread.is_empty()
    }

    /// Removes and returns the next frame. All frames must have been read.
    pub(super) fn take_next(&mut self) -> Option<SourceFrame> {
        assert!(self.is_read(), "a frame is written only after all were read");
        self.frames.pop_front()
    }

    /// Reads and verifies the next frames that lie near each other in `source`.
    pub(super) fn read_more(&mut self, shared: &Arc<Shared>, source: Segment) -> Result<(), SortError> {
        let (count, start, end) = self.next_span();
        let file = shared.files.get(source)?;
        // A row may point behind the end of the segment. Its frame then fails its check.
        let buffer_start = file.read_checked(start.min(source.bytes), end.min(source.bytes), &mut self.buffer)?;
        for ordinal in self.unread.drain(..count) {
            let SourceFrame { key, row, entries } = &mut self.frames[ordinal];
            let from = usize::try_from(row.place.byte - buffer_start).unwrap_or(usize::MAX);
            let bytes = self.buffer.get(from..from.saturating_add(row.length as usize)).unwrap_or_default();
            let read = match checked(*key, row, source.nonce, bytes, row.first, Bytes::copy_from_slice) {
                Err(ReadError::Damaged { .. }) => shared.read_again(source, *key, row, row.first),
                read => read,
            };
            *entries = read.map_err(|error| unreadable(shared, *key, row, error))?;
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
            let is_near = row.place.byte <= end.saturating_add(GAP_BYTES);
            let fits = row_end - start <= READ_BYTES;
            if count > 0 && !(is_near && fits) {
                break;
            }
            end = end.max(row_end);
            count += 1;
        }
        (count, start, end)
    }
}

/// Returns the error for a frame that cannot be read, and records its damage if the replica still needs the frame.
fn unreadable(shared: &Arc<Shared>, key: ReplicaKey, row: &FrameRef, error: ReadError) -> SortError {
    let ReadError::Damaged { damage, .. } = error else { return error.into() };
    let is_live = shared.lock().replicas.get(&key).is_some_and(|replica| replica.liveness(row) == Liveness::Live);
    if is_live {
        shared.record_damage(key, damage);
    }
    SortError::Damaged { key }
}
