//! Reads the recent entries of many replicas together, in the order of the file.
//!
//! ```text
//!   open segment   │ a b c a c b │ c a b b a c │ a c …
//!                  └ one read ───┴ the next ───┘
//! ```
//!
//! Busy replicas take turns in the journal, so each one alone would need a read of the disk for each of its frames.
//!
//! This is a shortcut for segments that are not indexed yet. It reports no damage and looks for no relocated frame. It
//! only ends before a frame that it cannot verify, and leaves that frame to [`Journal::read`].

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::Index;

use super::checked;
use super::queue::ReadClass;
use crate::disk::AlignedBuffer;
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::error::ReadError;
use crate::journal::index::FrameRef;
use crate::journal::manifest::Segment;
use crate::journal::write::state::JournalState;
use crate::journal::{Journal, Shared};

/// One read covers the frames that begin within this many bytes. Each of 1,000 busy replicas should get a dozen entries
/// from it, because turning to a replica costs as much CPU time as applying several entries.
const WINDOW_BYTES: u64 = 16 * 1024 * 1024;

/// A replica with fewer small frames than this is read efficiently alone.
const MIN_SMALL_FRAMES: usize = 2;

/// Consecutive entries of each replica that has a frame in one read. A replica's list is empty if its first frame
/// cannot be verified.
pub type InterleavedEntries = Vec<(ReplicaKey, Vec<Entry>)>;

/// Called once with the result of [`Journal::read_interleaved`].
pub type InterleavedDone = Box<dyn FnOnce(Result<InterleavedEntries, ReadError>) + Send>;

/// One read of the disk.
struct Window {
    segment: Segment,
    bytes: Range<u64>,
    parts: Vec<Part>,
}

/// The frames of one replica in a [`Window`].
struct Part {
    key: ReplicaKey,
    wanted: Range<Index>,
    frames: Vec<FrameRef>,
}

/// The memory of the entries that a [`Window`] yields.
#[derive(Clone, Copy)]
enum Payloads {
    /// They share the window's buffer, which stays until the last of them is dropped.
    Shared,
    /// Each frame has memory of its own.
    Copied,
}

impl Journal {
    /// Returns the replicas with many small frames in segments that are not indexed yet. If there are more than
    /// `limit`, those with the most small frames are chosen.
    pub fn interleaved_replicas(&self, limit: usize) -> Vec<ReplicaKey> {
        let state = self.shared.lock();
        let mut found = Vec::new();
        for key in state.keys() {
            let Some(replica) = state.replicas.get(&key) else { continue };
            let small_frames = replica.file.frames.iter().filter(|frame| frame.is_small()).count();
            if small_frames >= MIN_SMALL_FRAMES {
                found.push((Reverse(small_frames), key));
            }
        }
        drop(state);
        found.sort_unstable();
        found.into_iter().take(limit).map(|(_, key)| key).collect()
    }

    /// Reads the `wanted` entries that come first in the file, with one read of the disk. They must be committed.
    ///
    /// Entries of indexed segments are skipped, so a replica's entries may begin after the start of its range. The
    /// result is empty if no other entries are wanted. Its entries share one large buffer, so drop them soon.
    pub fn read_interleaved(&self, wanted: Vec<(ReplicaKey, Range<Index>)>, done: InterleavedDone) {
        let read = move |shared: &Arc<Shared>| {
            let window = first_window(&shared.lock(), wanted);
            window.map_or(Ok(Vec::new()), |window| window.read(shared, Payloads::Shared))
        };
        self.shared.queue_read(ReadClass::Internal, read, |_, result| done(result));
    }

    /// Reads the last entries of `replicas` into the cache, which is empty after a start. One read of the disk covers
    /// the end of the journal, so a replica that has written nothing there gets no entries. The replicas must not run.
    pub fn cache_last_entries(&self, replicas: Vec<ReplicaKey>, done: Box<dyn FnOnce() + Send>) {
        let read = move |shared: &Arc<Shared>| {
            let Some(window) = last_window(&shared.lock(), &replicas) else { return Ok(()) };
            let read = window.read(shared, Payloads::Copied)?;
            let mut state = shared.lock();
            for (key, entries) in read {
                state.cache_stored(key, entries);
            }
            Ok::<(), ReadError>(())
        };
        // After a failure, each replica reads its entries itself.
        self.shared.queue_read(ReadClass::Internal, read, |_, _| done());
    }
}

/// Finds the last frame of `replicas` in the file, and all their frames that precede it closely.
fn last_window(state: &JournalState, replicas: &[ReplicaKey]) -> Option<Window> {
    let frames_of = |key: &ReplicaKey| Some(&state.replicas.get(key)?.file.frames);
    let last_frames = replicas.iter().filter_map(|key| frames_of(key)?.back());
    let (segment, byte) = last_frames.map(|frame| (frame.place.segment, frame.place.byte)).max()?;
    let is_in_window = |frame: &&FrameRef| frame.place.segment == segment && byte < frame.place.byte + WINDOW_BYTES;
    let wanted = replicas.iter().filter_map(|key| {
        let frames = frames_of(key)?;
        let first = frames.iter().rev().take_while(is_in_window).last()?;
        Some((*key, first.first..frames.back()?.end()))
    });
    first_window(state, wanted.collect())
}

/// Finds the first frame in the file that has a `wanted` entry, and all such frames that follow it closely.
fn first_window(state: &JournalState, wanted: Vec<(ReplicaKey, Range<Index>)>) -> Option<Window> {
    let with_frames = |(key, range): (ReplicaKey, Range<Index>)| (key, range.clone(), frames_with(state, key, range));
    let wanted: Vec<_> = wanted.into_iter().map(with_frames).collect();
    let first_frames = wanted.iter().filter_map(|(_, _, frames)| frames.clone().next());
    let (segment_id, start) = first_frames.map(|frame| (frame.place.segment, frame.place.byte)).min()?;
    let segment = *state.segments.get(&segment_id)?;
    let is_in_window = |frame: &&FrameRef| {
        frame.place.segment == segment_id && (start..start + WINDOW_BYTES).contains(&frame.place.byte)
    };
    let mut end = start;
    let mut parts = Vec::new();
    for (key, range, frames) in wanted {
        let frames: Vec<FrameRef> = frames.take_while(is_in_window).cloned().collect();
        for frame in &frames {
            end = end.max(frame.place.byte + u64::from(frame.length));
        }
        if !frames.is_empty() {
            parts.push(Part { key, wanted: range, frames });
        }
    }
    Some(Window { segment, bytes: start..end, parts })
}

/// The frames of `key` that are not indexed yet and have entries of `range`, in ascending order.
fn frames_with(state: &JournalState, key: ReplicaKey, range: Range<Index>) -> impl Iterator<Item = &FrameRef> + Clone {
    let Range { start, end } = range;
    let replica = state.replicas.get(&key).filter(|_| start < end);
    let from_start = replica.map(|replica| {
        let frames = &replica.file.frames;
        frames.range(frames.partition_point(|frame| frame.end() <= start)..)
    });
    from_start.unwrap_or_default().take_while(move |frame| frame.first < end)
}

impl Window {
    fn read(self, shared: &Shared, payloads: Payloads) -> Result<InterleavedEntries, ReadError> {
        let disk = |error| ReadError::Disk(Arc::new(error));
        let file = shared.files.get(self.segment).map_err(disk)?;
        let mut buffer = AlignedBuffer::new();
        let start = file.read_checked(self.bytes.start, self.bytes.end, &mut buffer).map_err(disk)?;
        let buffer = Bytes::from_owner(buffer);
        let entries_of = |part: &Part| (part.key, part.entries(self.segment.nonce, &buffer, start, payloads));
        Ok(self.parts.iter().map(entries_of).collect())
    }
}

impl Part {
    /// Returns the wanted entries before the first frame that cannot be verified. `buffer` holds the bytes of the
    /// segment from `start` on.
    fn entries(&self, nonce: u64, buffer: &Bytes, start: u64, payloads: Payloads) -> Vec<Entry> {
        let keep = |payload: &[u8]| match payloads {
            Payloads::Shared => buffer.slice_ref(payload),
            Payloads::Copied => Bytes::copy_from_slice(payload),
        };
        let mut entries = Vec::new();
        for frame in &self.frames {
            let from = usize::try_from(frame.place.byte - start).expect("a window fits into memory");
            let bytes = &buffer[from..from + frame.length as usize];
            let Ok(stored) = checked(self.key, frame, nonce, bytes, self.wanted.start, keep) else {
                break;
            };
            // A truncation may have removed the last entries of the frame.
            let end = frame.end().min(self.wanted.end);
            entries.extend(stored.into_iter().take_while(|entry| entry.id.index < end));
        }
        entries
    }
}
