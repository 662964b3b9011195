//! Reads entries: from memory at once, from segments on the read lane when it is
//! their turn ([`queue`]).
//!
//! ```text
//!   start ─────────────────────────────────────────────► end
//!   indexed frames (Kv) │ frames in memory │ recent entries
//!   └── read in spans, whole frames, checked ┘ └ as they are
//! ```
//!
//! Small frames that lie scattered among those of other replicas are read by a [`sweep`], which serves many readers.
//!
//! A damaged frame is never returned (see [`super::repair::corruption`]). Entries before
//! it are; the next read then starts with the damage.
//!
//! Invariant: Reads of the node itself never fail because other reads wait. Only clients are rejected, beyond a limit.

pub(super) mod buffers;
pub(super) mod frame_cache;
pub(super) mod interleaved;
pub(super) mod portion;
pub(super) mod queue;
pub(super) mod readers;
pub(super) mod sweep;
mod yielding;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::Index;

use super::entry::{Entry, ReplicaKey};
use super::error::{Damage, DamagedPart, ReadError};
use super::format::{FrameHeader, Kind, Position};
use super::index::{self, FrameRef, SnapshotRef};
use super::write::state::JournalState;
use super::{ReadDone, Shared, SnapshotDone, frame};
use crate::disk::AlignedBuffer;
use buffers::SpanBuffer;
use queue::{ReadClass, ReadTicket};
use readers::NextFrame;

/// Maximum size of one read, in bytes, unless a single frame is larger.
const SPAN_BYTES: u64 = 4 * 1024 * 1024;

/// Maximum gap between two frames, in bytes, that is read too instead of starting another
/// read.
const GAP_BYTES: u64 = 64 * 1024;

/// Smallest and largest number of index rows that are read at once.
const MIN_ROWS: usize = 8;
const ROWS: usize = 256;

/// Number of reads of the disk after which a read of history returns the entries that it has. A reader that is alone then
/// advances more slowly than a group that shares its reads, so that a group behind it catches up.
const MAX_DISK_READS: usize = 64;

/// A read that needs the disk.
struct Plan {
    class: ReadClass,
    key: ReplicaKey,
    range: Range<Index>,
    /// First index that is not read from the disk: there `recent` continues, or `range` ends.
    disk_end: Index,
    max_bytes: u64,
    /// Length of the part of a segment that a sweep may read, in bytes.
    region_bytes: u64,
    /// Frames in memory that may be needed, ascending.
    memory: Vec<FrameRef>,
    /// Entries from the tail cache that follow those on the disk.
    recent: Vec<Entry>,
    /// Frames whose location in the index is outdated.
    moved: BTreeMap<Index, FrameRef>,
}

impl Shared {
    /// See [`Journal::read`](super::Journal::read).
    pub(super) fn read(
        self: &Arc<Self>,
        class: ReadClass,
        key: ReplicaKey,
        range: Range<Index>,
        max_bytes: u64,
        done: ReadDone,
    ) -> Option<ReadTicket> {
        let from_memory = read_memory(&self.lock(), key, range.clone(), max_bytes);
        if let Some(result) = from_memory.map(Source::into_memory).transpose() {
            done(result);
            return None;
        }
        if !is_single(&range) {
            self.sweeps.readers.lock().add(key, range.clone(), NextFrame::Unknown);
        }
        let asked = range.clone();
        // The read is planned only when its turn comes, so that it holds no entries in memory while it waits.
        let read = move |shared: &Arc<Self>| match shared.plan(
            class,
            key,
            range,
            shared.reads.limit_bytes(class, max_bytes),
        )? {
            Source::Memory(entries) => Ok(entries),
            Source::Disk(plan) => shared.execute_read(plan),
        };
        self.queue_read(class, read, move |shared, result| {
            let next = result.as_ref().ok().and_then(|entries| entries.last()).map(|last| last.id.index.next());
            shared.sweeps.readers.lock().advance(key, &asked, next);
            done(result);
        })
    }

    /// Plans a read from the disk, or returns the result if none is needed.
    fn plan(
        &self,
        class: ReadClass,
        key: ReplicaKey,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Source<Plan>, ReadError> {
        // A sweep reads history for other readers, whatever the class of the read that makes it.
        let region_bytes = self.reads.limit_bytes(ReadClass::Client, sweep::region_bytes(class));
        let state = self.lock();
        let range = match read_memory(&state, key, range, max_bytes)? {
            Source::Memory(entries) => return Ok(Source::Memory(entries)),
            Source::Disk(range) => range,
        };
        let replica = state.replicas.get(&key).ok_or(ReadError::UnknownReplica { key })?;
        let tail_start = replica.tail.start().unwrap_or(range.end);
        let mut recent = Vec::new();
        replica.tail.read(&(tail_start..range.end), max_bytes, &mut recent);
        let mut disk_end = tail_start.min(range.end);
        let frames = &replica.file.frames;
        let first = frames.partition_point(|frame| frame.end() <= range.start);
        let mut memory = Vec::new();
        let mut bytes = 0;
        for frame in frames.range(first..).take_while(|frame| frame.first < disk_end) {
            if bytes > max_bytes {
                // These frames are enough. Their lengths include headers, so the read may return a little less than
                // `max_bytes`.
                disk_end = frame.first;
                recent.clear();
                break;
            }
            bytes += u64::from(frame.length);
            memory.push(frame.clone());
        }
        let from = replica.moved.range(..=range.start).next_back().map_or(range.start, |(first, _)| *first);
        let moved = replica.moved.range(from..range.end).map(|(first, frame)| (*first, frame.clone())).collect();
        Ok(Source::Disk(Plan { class, key, range, disk_end, max_bytes, region_bytes, memory, recent, moved }))
    }

    /// See [`Journal::read_snapshot`](super::Journal::read_snapshot).
    pub(super) fn read_snapshot(self: &Arc<Self>, key: ReplicaKey, done: SnapshotDone) {
        let newest = move |shared: &Self| shared.lock().replicas.get(&key).and_then(|replica| replica.snapshot());
        if newest(self).is_none() {
            return done(Ok(None));
        }
        let read = move |shared: &Arc<Self>| {
            // A newer snapshot may have replaced it, or the replica may be retired.
            let Some(snapshot) = newest(shared) else { return Ok(None) };
            let read = shared.snapshot(key, &snapshot);
            if let Err(ReadError::Damaged { key, damage }) = &read {
                shared.record_damage(*key, *damage);
            }
            read.map(|bytes| Some((snapshot.at, bytes)))
        };
        self.queue_read(ReadClass::Internal, read, |_, result| done(result));
    }

    /// Reads and verifies a snapshot. Reports damage only if a second read is wrong, too.
    pub(super) fn snapshot(&self, key: ReplicaKey, snapshot: &SnapshotRef) -> Result<Bytes, ReadError> {
        match self.snapshot_once(key, snapshot) {
            Err(ReadError::Damaged { .. }) => {
                let reread = self.snapshot_once(key, snapshot)?;
                self.count_misread(key);
                Ok(reread)
            }
            read => read,
        }
    }

    fn snapshot_once(&self, key: ReplicaKey, snapshot: &SnapshotRef) -> Result<Bytes, ReadError> {
        let Position { segment: id, byte: named } = snapshot.place;
        let disk = |error| ReadError::Disk(Arc::new(error));
        let damaged = |part| ReadError::Damaged { key, damage: Damage { segment: id, byte: named, index: None, part } };
        let segment = self.lock().segments.get(&id).copied();
        let segment = segment.ok_or(ReadError::Missing { key, index: snapshot.at.index })?;
        let file = self.files.get(segment).map_err(disk)?;
        let mut buffer = AlignedBuffer::new();
        let byte = named.min(segment.bytes);
        let end = byte.saturating_add(snapshot.length.into()).min(segment.bytes);
        let start = file.read_checked(byte, end, &mut buffer).map_err(disk)?;
        let from = usize::try_from(byte - start).expect("a frame fits into memory");
        let to = usize::try_from(end - start).expect("a frame fits into memory");
        let frame = &buffer[from..to];
        let header = FrameHeader::decode(segment.nonce, byte, frame).filter(|header| {
            let same = header.key == key && header.index == snapshot.at.index.get();
            same && header.kind == Kind::Snapshot
        });
        let header = header.ok_or_else(|| damaged(DamagedPart::FrameHeader))?;
        let payload = header.payload(segment.nonce, frame).ok_or_else(|| damaged(DamagedPart::Payload))?;
        Ok(Bytes::copy_from_slice(payload))
    }

    /// Reads the planned entries. After an error, the entries before it are returned if there are any.
    fn execute_read(self: &Arc<Self>, plan: Plan) -> Result<Vec<Entry>, ReadError> {
        let may_sweep = !is_single(&plan.range);
        let mut reading =
            Reading { entries: Vec::new(), next: plan.range.start, left: plan.max_bytes, disk_reads: 0, may_sweep };
        let read = self.read_disk(&plan, &mut reading);
        if let Err(ReadError::Damaged { key, damage }) = &read {
            self.record_damage(*key, *damage);
        }
        match read {
            Ok(()) => {}
            Err(_) if !reading.entries.is_empty() => return Ok(reading.entries),
            Err(error) => return self.check_missing(&plan, &reading, error),
        }
        if reading.next == plan.disk_end {
            for entry in plan.recent {
                if !reading.take(entry) {
                    break;
                }
            }
        }
        Ok(reading.entries)
    }

    fn read_disk(&self, plan: &Plan, reading: &mut Reading) -> Result<(), ReadError> {
        let mut buffer = AlignedBuffer::new();
        while reading.next < plan.disk_end && reading.has_space() {
            // The read probably ends with the cached frames, so that further rows would be wasted.
            let cached = self.sweeps.cache.lock().count_from(plan.key, reading.next, ROWS);
            let max_rows = if cached == 0 { ROWS } else { cached.max(MIN_ROWS) };
            let frames = self.frames(plan, reading.next, reading.left, max_rows)?;
            if !frames.first().is_some_and(|frame| frame.first <= reading.next && reading.next < frame.end()) {
                return Err(ReadError::Missing { key: plan.key, index: reading.next });
            }
            let mut rest = &frames[..];
            while !rest.is_empty() && reading.has_space() {
                let count = self.read_leading(plan, rest, &mut buffer, reading)?;
                if count == 0 {
                    return Ok(());
                }
                rest = &rest[count..];
            }
        }
        Ok(())
    }

    /// Adds the entries of some leading `frames` to `reading`: from the cache, after a sweep, or with one read of the
    /// disk. Returns the number of these frames, or 0 if the read is to end here.
    fn read_leading(
        &self,
        plan: &Plan,
        frames: &[FrameRef],
        buffer: &mut AlignedBuffer,
        reading: &mut Reading,
    ) -> Result<usize, ReadError> {
        let cached = self.read_cached(plan.key, frames, reading)?;
        if cached > 0 {
            return Ok(cached);
        }

        // Only whole frames are read, but at least one. The next read would have to read a partly returned frame again.
        let fitting = whole_frames(&frames[..span(frames, reading.left)], reading.left);
        let span = &frames[..fitting.max(reading.entries.is_empty().into())];
        let has_read_enough = plan.class != ReadClass::Internal && reading.disk_reads >= MAX_DISK_READS;
        if span.is_empty() || has_read_enough {
            return Ok(0);
        }

        if reading.may_sweep && sweep::is_scattered(span) {
            // The other readers get time to reach this place, so that the next sweep serves them too.
            if !reading.entries.is_empty() && self.sweeps.readers.lock().others(plan.key).next().is_some() {
                return Ok(0);
            }
            reading.disk_reads += self.sweep(plan, frames, reading);
            let swept = self.read_cached(plan.key, frames, reading)?;
            if swept > 0 {
                return Ok(swept);
            }
            reading.may_sweep = false;
        }

        reading.disk_reads += 1;
        self.read_span(plan, span, buffer, reading)?;
        Ok(span.len())
    }

    /// Consecutive frames, in memory or indexed, starting with the one that holds `next`. At most `max_rows` rows of the
    /// index follow that one, and at least [`MIN_ROWS`].
    fn frames(&self, plan: &Plan, next: Index, wanted_bytes: u64, max_rows: usize) -> Result<Vec<FrameRef>, ReadError> {
        let memory_start = plan.memory.first().map_or(plan.disk_end, |frame| frame.first);
        let mut frames = Vec::new();
        if next < memory_start {
            let first = index::frame_of(self.kv.as_ref(), plan.key, next)?;
            let until = memory_start.min(plan.disk_end);
            let fitting = first.as_ref().and_then(|first| wanted_bytes.checked_div(first.length.into()));
            let rows = fitting.and_then(|count| usize::try_from(count).ok()).unwrap_or(ROWS).clamp(MIN_ROWS, max_rows);
            let following = index::frames_from(self.kv.as_ref(), plan.key, next.next(), until, rows)?;
            let searched_until = searched_end(&following, rows, until);
            frames.extend(first.into_iter().chain(following));
            update_locations(&mut frames, &plan.moved, next..searched_until);
            clip(&mut frames, until);
            frames.retain(|frame| frame.end() > next);
        } else {
            let after = plan.memory.partition_point(|frame| frame.first <= next);
            frames.extend_from_slice(&plan.memory[after.saturating_sub(1)..]);
            update_locations(&mut frames, &plan.moved, NONE);
            clip(&mut frames, plan.disk_end);
        }
        let gapless = frames.windows(2).take_while(|pair| pair[0].end() == pair[1].first).count();
        frames.truncate(gapless + 1);
        Ok(frames)
    }

    /// Reads frames that lie near each other, and adds their entries to `reading`.
    fn read_span(
        &self,
        plan: &Plan,
        frames: &[FrameRef],
        buffer: &mut AlignedBuffer,
        reading: &mut Reading,
    ) -> Result<(), ReadError> {
        let (Some(first), Some(last)) = (frames.first(), frames.last()) else { return Ok(()) };
        let missing = ReadError::Missing { key: plan.key, index: first.first };
        let segment = self.lock().segments.get(&first.place.segment).copied().ok_or(missing.clone())?;
        let end = last.place.byte.saturating_add(u64::from(last.length));
        if end > segment.bytes {
            return Err(missing);
        }
        let disk = |error| ReadError::Disk(Arc::new(error));
        let file = self.files.get(segment).map_err(disk)?;
        let useful = frames.iter().map(|frame| u64::from(frame.length)).sum();
        let mut large = self.span_buffers.for_span(end - first.place.byte, useful);
        let target = large.as_mut().map_or(&mut *buffer, |large| &mut large.buffer);
        let start = file.read_checked(first.place.byte, end, target).map_err(disk)?;
        let large = large.map(SpanBuffer::into_bytes);
        let span = large.as_deref().unwrap_or(buffer);
        let keep = |payload: &[u8]| {
            large.as_ref().map_or_else(|| Bytes::copy_from_slice(payload), |shared| shared.slice_ref(payload))
        };
        for frame in frames {
            let from = usize::try_from(frame.place.byte - start).expect("a span fits into memory");
            let bytes = &span[from..from + frame.length as usize];
            let entries = match checked(plan.key, frame, segment.nonce, bytes, reading.next, keep) {
                Err(ReadError::Damaged { .. }) => self.read_again(segment, plan.key, frame, reading.next)?,
                checked => checked?,
            };
            reading.take_frame(frame, entries);
            if reading.next < frame.end() && !is_single(&plan.range) {
                self.sweeps.cache.lock().keep_partly_read(plan.key, frame, segment.nonce, bytes);
            }
        }
        Ok(())
    }

    /// Decides the result of a read that has failed with `error`. A missing entry that was purged meanwhile is
    /// reported as purged, and one that was truncated yields no entries.
    fn check_missing(&self, plan: &Plan, reading: &Reading, error: ReadError) -> Result<Vec<Entry>, ReadError> {
        if !matches!(error, ReadError::Missing { .. }) {
            return Err(error);
        }
        let state = self.lock();
        let replica = state.replicas.get(&plan.key);
        if let Some(purged) = replica.and_then(|replica| replica.purged()).filter(|purged| reading.next <= purged.index)
        {
            return Err(ReadError::Purged { purged: purged.index });
        }
        match replica.and_then(|replica| replica.tail.last()) {
            Some(last) if reading.next <= last.index => Err(error),
            _ => Ok(Vec::new()),
        }
    }
}

/// Source of the entries of a read.
enum Source<D> {
    /// All of them were in memory.
    Memory(Vec<Entry>),
    /// Some have to be read from disk.
    Disk(D),
}

impl<D> Source<D> {
    fn into_memory(self) -> Option<Vec<Entry>> {
        if let Self::Memory(entries) = self { Some(entries) } else { None }
    }
}

/// Returns the entries if the read needs no disk; otherwise the part of `range` that exists.
fn read_memory(
    state: &JournalState,
    key: ReplicaKey,
    range: Range<Index>,
    max_bytes: u64,
) -> Result<Source<Range<Index>>, ReadError> {
    let replica = state.replicas.get(&key).ok_or(ReadError::UnknownReplica { key })?;
    let Some(last) = replica.tail.last() else { return Ok(Source::Memory(Vec::new())) };
    let range = range.start..range.end.min(last.index.next());
    if range.is_empty() {
        return Ok(Source::Memory(Vec::new()));
    }
    if let Some(purged) = replica.purged().filter(|purged| range.start <= purged.index) {
        return Err(ReadError::Purged { purged: purged.index });
    }
    if replica.tail.start().is_some_and(|start| start <= range.start) {
        let mut recent = Vec::new();
        replica.tail.read(&range, max_bytes, &mut recent);
        return Ok(Source::Memory(recent));
    }
    Ok(Source::Disk(range))
}

/// Progress of a read.
struct Reading {
    entries: Vec<Entry>,
    next: Index,
    /// Bytes of payload that may still be added.
    left: u64,
    disk_reads: usize,
    /// False for the read of a single entry, and after a sweep has failed to cache the next frame.
    may_sweep: bool,
}

impl Reading {
    fn has_space(&self) -> bool {
        self.entries.is_empty() || self.left > 0
    }

    /// Adds the entries of `frame` that are still valid, as far as they fit.
    fn take_frame(&mut self, frame: &FrameRef, entries: Vec<Entry>) {
        for entry in entries {
            if entry.id.index >= frame.end() || !self.take(entry) {
                break;
            }
        }
    }

    /// Adds the next entry. Returns false if it does not fit any more.
    fn take(&mut self, entry: Entry) -> bool {
        let bytes = entry.payload.len() as u64;
        if bytes > self.left && !self.entries.is_empty() {
            self.left = 0;
            return false;
        }
        self.left = self.left.saturating_sub(bytes);
        self.next = entry.id.index.next();
        self.entries.push(entry);
        true
    }
}

/// Returns true if `range` has one entry. Such a read is a lookup, and no sign that the next entries are needed.
fn is_single(range: &Range<Index>) -> bool {
    range.start.next() == range.end
}

/// The empty range.
pub(super) const NONE: Range<Index> = Index::new(0)..Index::new(0);

/// End of the range that was covered by a search for at most `limit` frames before
/// `until`, which found `following`.
pub(super) fn searched_end(following: &[FrameRef], limit: usize, until: Index) -> Index {
    match following.last() {
        Some(last) if following.len() >= limit => last.first.next(),
        _ => until,
    }
}

/// Updates the locations of frames that were repaired or relocated. Also adds those in
/// `range` that the index lacks: a rebuilt index has no rows for frames of reclaimed
/// segments.
pub(super) fn update_locations(frames: &mut Vec<FrameRef>, moved: &BTreeMap<Index, FrameRef>, range: Range<Index>) {
    for frame in frames.iter_mut() {
        // The row is the later one if the copy was merged into a sorted segment since the read was planned.
        if let Some(to) = moved.get(&frame.first).filter(|to| to.place > frame.place) {
            frame.place = to.place;
            frame.length = to.length;
        }
    }
    let known = frames.len();
    for frame in moved.range(..range.end).map(|(_, frame)| frame).filter(|frame| frame.end() > range.start) {
        if frames[..known].binary_search_by_key(&frame.first, |known| known.first).is_err() {
            frames.push(frame.clone());
        }
    }
    frames.sort_by_key(|frame| frame.first);
}

/// Cuts every frame at the start of the next one, and the last at `until`: later frames
/// win.
pub(super) fn clip(frames: &mut [FrameRef], until: Index) {
    let mut end = until;
    for frame in frames.iter_mut().rev() {
        let fitting = end.get().saturating_sub(frame.first.get());
        frame.count = frame.count.min(u32::try_from(fitting).unwrap_or(u32::MAX));
        end = frame.first;
    }
}

/// Number of `frames` to read at once: those that follow closely, up to `wanted` bytes.
fn span(frames: &[FrameRef], wanted: u64) -> usize {
    let Some(first) = frames.first() else { return 0 };
    let mut useful = u64::from(first.length);
    let mut count = 1;
    for (before, frame) in frames.iter().zip(&frames[1..]) {
        let is_consecutive = before.end() == frame.first;
        let fits_span = frame_end(frame).saturating_sub(first.place.byte) <= SPAN_BYTES;
        if !(is_consecutive && follows_closely(before, frame) && fits_span && useful < wanted) {
            break;
        }
        useful += u64::from(frame.length);
        count += 1;
    }
    count
}

/// Returns true if `frame` lies so shortly after `before` that one read of the disk should cover both.
fn follows_closely(before: &FrameRef, frame: &FrameRef) -> bool {
    let end = frame_end(before);
    before.place.segment == frame.place.segment && (end..end.saturating_add(GAP_BYTES)).contains(&frame.place.byte)
}

/// Number of `frames` that fit into `bytes` together.
fn whole_frames(frames: &[FrameRef], bytes: u64) -> usize {
    let mut sum = 0;
    let fits = |frame: &&FrameRef| {
        sum += u64::from(frame.length);
        sum <= bytes
    };
    frames.iter().take_while(fits).count()
}

fn frame_end(frame: &FrameRef) -> u64 {
    frame.place.byte.saturating_add(u64::from(frame.length))
}

/// Verifies a frame. Returns its entries from `next` on, in the memory that `keep` returns.
pub(super) fn checked(
    key: ReplicaKey,
    frame: &FrameRef,
    nonce: u64,
    bytes: &[u8],
    next: Index,
    keep: impl FnOnce(&[u8]) -> Bytes,
) -> Result<Vec<Entry>, ReadError> {
    let Position { segment, byte } = frame.place;
    let damaged = |part| ReadError::Damaged { key, damage: Damage { segment, byte, index: Some(frame.first), part } };
    let header = FrameHeader::decode(nonce, byte, bytes).filter(|header| {
        let same = header.key == key && header.index == frame.first.get();
        same && matches!(header.kind, Kind::Entries | Kind::Relocated) && header.count >= frame.count
    });
    let header = header.ok_or_else(|| damaged(DamagedPart::FrameHeader))?;
    let payload = header.payload(nonce, bytes).ok_or_else(|| damaged(DamagedPart::Payload))?;
    Ok(frame::entries_of(&header, bytes, payload, next.max(frame.first), keep))
}
