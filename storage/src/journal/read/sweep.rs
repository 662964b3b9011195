//! Reads the scattered frames of many readers in one pass over a part of a segment.
//!
//! ```text
//!   segment   … a b x c a x b c a b x c a x x b c …       a, b and c have readers; x has none
//!               └─ one read ──┴─ the next ────────┘
//! ```
//!
//! Logs that are written at the same time take turns in the journal. Alone, each reader would need a read of the disk
//! for each frame. So the first reader that needs a scattered frame makes a *sweep*:
//!
//! 1. It finds its *neighbours*: the [expected readers](super::readers) whose next frames lie near its own.
//! 2. The index names the small frames that all of them need from that *region* of the segment.
//!    Readers that are a little *behind* get their frames of the region too, as far as there is memory to spare.
//!    Otherwise they would have to read it again, and so would all regions after it.
//! 3. These frames are read in the order of the file, and go into the [cache](super::frame_cache). Frames that lie close
//!    together share one read of the disk.
//!
//! Each reader then takes its frames from the cache, and its read ends with them. So the readers reach the next region
//! together, and a segment is read once with little memory, whatever the number of its logs.
//!
//! Only frames that the index names are read, and the gaps between them that cost less than another read. So a reader
//! without neighbours reads the same bytes as it would without a sweep.
//!
//! Invariant: A sweep reports neither errors nor damage. A frame that it cannot read is left to its reader. Second
//! reads, scrubs, surveys, repairs and the garbage collection never use the cache.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::Index;

use super::frame_cache::{FrameCache, cost_of};
use super::queue::ReadClass;
use super::readers::{NextFrame, Reader, Readers};
use super::{
    GAP_BYTES, MAX_DISK_READS, MIN_ROWS, Plan, ROWS, Reading, Source, checked, follows_closely, frame_end, whole_frames,
};
use crate::disk::AlignedBuffer;
use crate::journal::entry::ReplicaKey;
use crate::journal::error::ReadError;
use crate::journal::format::Position;
use crate::journal::index::FrameRef;
use crate::journal::manifest::Segment;
use crate::journal::{Journal, Shared};

/// Only frames below this length, in bytes, are swept. A longer one is worth a read of its own.
const SMALL_FRAME_BYTES: u32 = 16 * 1024;

/// Length of the region of a sweep, in bytes.
const REGION_BYTES: u64 = 64 * 1024 * 1024;

/// Length of the region that an internal read sweeps, in bytes. It is short, because a commit may depend on the read.
const INTERNAL_REGION_BYTES: u64 = 8 * 1024 * 1024;

/// Maximum size of the frames that a sweep reads for one reader, in bytes. Kafka's consumers ask for this much.
const READER_BYTES: u64 = 1024 * 1024;

/// Size of the frames in unindexed segments that a sweep examines for one reader, in bytes.
const PLANNED_BYTES: u64 = 4 * READER_BYTES;

/// Maximum size of one read of the disk in a sweep, in bytes. Larger reads are no faster, and delay commits for longer.
const READ_BYTES: u64 = 1024 * 1024;

/// A sweep ignores its neighbours while less than the cache's size divided by this is free. Each would get too few frames.
const MIN_AVAILABLE_DIVISOR: u64 = 8;

/// Number of index rows that are read at once for a neighbour.
const NEIGHBOUR_ROWS: usize = 64;

/// Largest difference between the numbers of a sweep's segment and that of a reader which is behind. It covers the
/// previous segment and its sorted copy.
const MAX_SEGMENTS_BEHIND: u64 = 2;

/// Number of a reader's frames before the region above which it is too far behind.
const MAX_FRAMES_BEHIND: usize = 2048;

/// The frames of readers which are behind must leave the cache's size divided by this free.
const LEFT_FREE_DIVISOR: u64 = 4;

/// The state of a journal's sweeps.
pub(in crate::journal) struct Sweeps {
    pub(super) cache: Mutex<FrameCache>,
    pub(super) readers: Mutex<Readers>,
    /// Locked during a sweep with neighbours. A neighbour that runs at the same time waits for it, and then finds its
    /// frames in the cache. An internal read never waits, and reads alone instead.
    turn: Mutex<()>,
}

impl Sweeps {
    /// Creates the state, with a cache of `cache_bytes`.
    pub(in crate::journal) fn new(cache_bytes: u64) -> Self {
        Self {
            cache: Mutex::new(FrameCache::with_limit(cache_bytes)),
            readers: Mutex::default(),
            turn: Mutex::default(),
        }
    }
}

/// A frame that a sweep reads.
struct Wanted {
    key: ReplicaKey,
    frame: FrameRef,
}

/// The readers of other replicas that a sweep may serve.
#[derive(Default)]
struct OtherReaders {
    /// The neighbours, each with the place of its next frame.
    neighbours: Vec<(Reader, Position)>,
    behind: Vec<Reader>,
}

impl Journal {
    /// Announces a read of `range`, so that reads of other replicas fetch its scattered entries along with their own.
    /// Returns true if that can happen: the range begins with a small frame on the disk. May read the index.
    pub fn announce_read(&self, key: ReplicaKey, range: Range<Index>) -> bool {
        let next_frame = self.shared.locate(key, &range);
        if next_frame != NextFrame::Other {
            self.shared.sweeps.readers.lock().add(key, range, next_frame);
        }
        matches!(next_frame, NextFrame::Small(_))
    }

    /// Returns true if clients have read scattered entries in the last seconds. Only then is it worthwhile to
    /// [announce](Self::announce_read) reads.
    pub fn has_scattered_reads(&self) -> bool {
        self.shared.sweeps.readers.lock().has_swept_for_client()
    }

    /// Frees the memory of readers that have stopped. Call it about once a second, with the time of a monotonic clock.
    pub fn expire_readers(&self, now: Duration) {
        self.shared.sweeps.readers.lock().expire(now);
        self.shared.sweeps.cache.lock().expire(now);
    }
}

impl Sweeps {
    /// Memory of the cached frames, in bytes.
    pub(in crate::journal) fn cached_bytes(&self) -> u64 {
        self.cache.lock().bytes()
    }

    /// Waits until no other sweep with neighbours runs. An internal read gets `None` instead of a wait.
    fn take_turn(&self, class: ReadClass) -> Option<MutexGuard<'_, ()>> {
        if class == ReadClass::Internal { self.turn.try_lock() } else { Some(self.turn.lock()) }
    }

    pub(in crate::journal) fn expected_readers(&self) -> u64 {
        self.readers.lock().count() as u64
    }
}

/// Returns the length of the region that a read of `class` may sweep, in bytes.
pub(super) const fn region_bytes(class: ReadClass) -> u64 {
    match class {
        ReadClass::Internal => INTERNAL_REGION_BYTES,
        ReadClass::Background | ReadClass::Client => REGION_BYTES,
    }
}

/// Returns true if one read of the disk for the frames of `span` would mostly be wasted. The start of a read counts as
/// [`GAP_BYTES`].
pub(super) fn is_scattered(span: &[FrameRef]) -> bool {
    let (Some(first), Some(last)) = (span.first(), span.last()) else { return false };
    let useful_bytes: u64 = span.iter().map(|frame| u64::from(frame.length)).sum();
    let cost_bytes = GAP_BYTES + (frame_end(last) - first.place.byte);
    is_small(first) && 4 * useful_bytes < cost_bytes
}

fn is_small(frame: &FrameRef) -> bool {
    frame.length < SMALL_FRAME_BYTES
}

impl Shared {
    /// Adds the entries of the leading `frames` that are cached to `reading`. Returns the number of these frames.
    pub(super) fn read_cached(
        &self,
        key: ReplicaKey,
        frames: &[FrameRef],
        reading: &mut Reading,
    ) -> Result<usize, ReadError> {
        if !frames.first().is_some_and(|first| self.sweeps.cache.lock().contains(key, first)) {
            return Ok(0);
        }
        let Some(segment) = self.listed_segment(frames[0].place) else { return Ok(0) };
        let mut count = 0;
        for frame in frames.iter().take_while(|frame| frame.place.segment == segment.id) {
            if u64::from(frame.length) > reading.left && !reading.entries.is_empty() {
                break;
            }
            let Some(bytes) = self.sweeps.cache.lock().take(key, frame, segment.nonce) else { break };
            let entries =
                match checked(key, frame, segment.nonce, &bytes, reading.next, |payload| bytes.slice_ref(payload)) {
                    Err(ReadError::Damaged { .. }) => {
                        self.sweeps.cache.lock().remove(key, frame.first);
                        self.read_again(segment, key, frame, reading.next)?
                    }
                    checked => checked?,
                };
            reading.take_frame(frame, entries);
            // A large frame was kept only for this reader. Its memory is reused at once, which saves page faults.
            if !is_small(frame) && reading.next >= frame.end() {
                self.sweeps.cache.lock().remove(key, frame.first);
            }
            count += 1;
        }
        Ok(count)
    }

    /// Reads the first of `frames` and some that follow it into the cache, along with the frames of its neighbours.
    /// Returns the number of reads of the disk.
    pub(super) fn sweep(&self, plan: &Plan, frames: &[FrameRef], reading: &Reading) -> usize {
        let first = &frames[0];
        // A few small frames are no sign of a scattered history. They also occur between large ones.
        if plan.class == ReadClass::Client && frames.iter().take_while(|frame| is_small(frame)).nth(MIN_ROWS).is_some()
        {
            self.sweeps.readers.lock().on_sweep_for_client();
        }

        let OtherReaders { neighbours, behind } = self.other_readers(plan.key, first.place, plan.region_bytes / 2);
        let is_alone = neighbours.is_empty() && behind.is_empty();
        let min_available_bytes = self.config.frame_cache_bytes / MIN_AVAILABLE_DIVISOR;
        let lacks_memory = self.sweeps.cache.lock().available_bytes() < min_available_bytes;
        let turn = if is_alone || lacks_memory { None } else { self.sweeps.take_turn(plan.class) };
        let Some(turn) = turn else {
            let count = whole_frames(frames, reading.left).clamp(1, ROWS);
            let own = frames[..count].iter().filter(|frame| is_small(frame));
            let mut wanted = own.map(|frame| Wanted { key: plan.key, frame: frame.clone() }).collect();
            self.keep_cacheable(&mut wanted);
            return self.read_into_cache(&wanted, MAX_DISK_READS);
        };

        if self.sweeps.cache.lock().contains(plan.key, first) {
            return 0;
        }
        let start = neighbours.iter().map(|(_, place)| *place).fold(first.place, Position::min);
        let region = start..Position { byte: start.byte.saturating_add(plan.region_bytes), ..start };
        let mut wanted = self.frames_in(&region, plan.key, reading.next..plan.range.end);
        let mut served = Vec::new();
        for (reader, _) in neighbours {
            let frames = self.frames_in(&region, reader.key, reader.range.clone());
            served.extend(frames.last().map(|last| (reader, last.frame.end())));
            wanted.extend(frames);
        }
        self.add_frames_of_readers_behind(&mut wanted, &region, behind);
        wanted.sort_by_key(|one| one.frame.place);
        wanted.dedup_by_key(|one| one.frame.place);
        self.keep_cacheable(&mut wanted);
        if 2 * split_into_reads(&wanted).len() > wanted.len() {
            // The frames lie too far apart to share reads. The neighbours are faster if they read in parallel.
            drop(turn);
            wanted.retain(|one| one.key == plan.key);
            return self.read_into_cache(&wanted, MAX_DISK_READS);
        }

        let disk_reads = self.read_into_cache(&wanted, usize::MAX);
        tracing::debug!(key = %plan.key, neighbours = served.len(), frames = wanted.len(), disk_reads, "swept a region");
        for (reader, end) in served {
            self.sweeps.readers.lock().on_swept(&reader, end);
        }
        disk_reads
    }

    /// Returns the readers of other replicas for a sweep at `place`. The next frame of a neighbour is less than
    /// `distance` bytes from there.
    fn other_readers(&self, key: ReplicaKey, place: Position, distance: u64) -> OtherReaders {
        let is_near = |other: Position| other.segment == place.segment && other.byte.abs_diff(place.byte) < distance;
        let is_behind = |other: Position| other < place && place.segment - other.segment <= MAX_SEGMENTS_BEHIND;
        let may_be_served = |reader: &&Reader| match reader.next_frame {
            NextFrame::Small(other) | NextFrame::Large(other) => is_near(other) || is_behind(other),
            NextFrame::Unknown | NextFrame::Other => true,
        };
        let candidates: Vec<Reader> = self.sweeps.readers.lock().others(key).filter(may_be_served).cloned().collect();
        let mut found = OtherReaders::default();
        for mut reader in candidates {
            if reader.next_frame == NextFrame::Unknown {
                reader.next_frame = self.locate(reader.key, &reader.range);
                self.sweeps.readers.lock().on_located(&reader);
            }
            match reader.next_frame {
                NextFrame::Small(other) if is_near(other) => found.neighbours.push((reader, other)),
                NextFrame::Small(other) | NextFrame::Large(other) if is_behind(other) => found.behind.push(reader),
                _ => {}
            }
        }
        found
    }

    /// Adds the frames that the readers `behind` will need from `region`, while the cache has memory to spare.
    fn add_frames_of_readers_behind(&self, wanted: &mut Vec<Wanted>, region: &Range<Position>, behind: Vec<Reader>) {
        let cost = |frames: &[Wanted]| frames.iter().map(|one| cost_of(&one.frame)).sum::<u64>();
        let available_bytes = self.sweeps.cache.lock().available_bytes();
        let left_free = self.config.frame_cache_bytes / LEFT_FREE_DIVISOR;
        let mut spare_bytes = available_bytes.saturating_sub(cost(wanted) + left_free);
        for reader in behind {
            let frames = self.frames_in(region, reader.key, reader.range);
            let Some(rest) = spare_bytes.checked_sub(cost(&frames)) else { return };
            spare_bytes = rest;
            wanted.extend(frames);
        }
    }

    /// Looks up the frame with which a read of `range` would begin.
    fn locate(&self, key: ReplicaKey, range: &Range<Index>) -> NextFrame {
        let Some(plan) = self.plan_ahead(key, range.clone(), 0) else { return NextFrame::Other };
        let frames = self.frames(&plan, range.start, 0, MIN_ROWS).unwrap_or_default();
        match frames.first() {
            Some(frame) if is_small(frame) => NextFrame::Small(frame.place),
            Some(frame) => NextFrame::Large(frame.place),
            None => NextFrame::Other,
        }
    }

    /// Returns the small frames in `region` that a read of `range` needs, up to about [`READER_BYTES`]. There are none
    /// if more than [`MAX_FRAMES_BEHIND`] frames come before them.
    fn frames_in(&self, region: &Range<Position>, key: ReplicaKey, range: Range<Index>) -> Vec<Wanted> {
        let mut wanted = Vec::new();
        let mut next = range.start;
        let Some(plan) = self.plan_ahead(key, range, PLANNED_BYTES) else { return wanted };
        let mut bytes = 0;
        let mut frames_before = 0;
        while next < plan.disk_end {
            let frames = self.frames(&plan, next, READER_BYTES, NEIGHBOUR_ROWS).unwrap_or_default();
            let Some(page_end) = frames.last().map(FrameRef::end).filter(|end| *end > next) else { break };
            for frame in frames {
                if frame.place < region.start && bytes == 0 && frames_before < MAX_FRAMES_BEHIND {
                    frames_before += 1;
                    continue;
                }
                if !region.contains(&frame.place) || bytes >= READER_BYTES {
                    return wanted;
                }
                bytes += u64::from(frame.length);
                if is_small(&frame) {
                    wanted.push(Wanted { key, frame });
                }
            }
            next = page_end;
        }
        wanted
    }

    /// Plans the part of another reader's read that needs the disk. That part is durable, because all other entries are
    /// in the tail cache.
    fn plan_ahead(&self, key: ReplicaKey, range: Range<Index>, max_bytes: u64) -> Option<Plan> {
        let tail_start = self.lock().replicas.get(&key)?.tail.start();
        let end = tail_start.map_or(range.end, |tail_start| tail_start.min(range.end));
        match self.plan(ReadClass::Internal, key, range.start..end, max_bytes) {
            Ok(Source::Disk(plan)) => Some(plan),
            Ok(Source::Memory(_)) | Err(_) => None,
        }
    }

    /// Drops the frames from `wanted` that the cache has already, and those at the end for which it has no memory.
    fn keep_cacheable(&self, wanted: &mut Vec<Wanted>) {
        let cache = self.sweeps.cache.lock();
        wanted.retain(|one| !cache.contains(one.key, &one.frame));
        let mut available_bytes = cache.available_bytes();
        let mut count = 0;
        for one in wanted.iter() {
            let Some(rest) = available_bytes.checked_sub(cost_of(&one.frame)) else { break };
            available_bytes = rest;
            count += 1;
        }
        wanted.truncate(count);
    }

    /// Reads frames into the cache, until that is full or a read fails. Returns the number of reads of the disk, which
    /// is at most `max_reads`.
    fn read_into_cache(&self, wanted: &[Wanted], max_reads: usize) -> usize {
        let mut buffer = AlignedBuffer::new();
        let mut count = 0;
        for together in split_into_reads(wanted).into_iter().take(max_reads) {
            count += 1;
            if self.read_together(together, &mut buffer).is_none() {
                break;
            }
        }
        count
    }

    /// Reads frames into the cache with one read of the disk. Returns `None` unless all of them are cached then.
    fn read_together(&self, together: &[Wanted], buffer: &mut AlignedBuffer) -> Option<()> {
        let first = together.first()?.frame.place;
        let end = frame_end(&together.last()?.frame);
        let segment = self.listed_segment(first).filter(|segment| end <= segment.bytes)?;
        let file = self.files.get(segment).ok()?;
        let start = file.read_sectors(first.byte, end, buffer).ok()?;
        for Wanted { key, frame } in together {
            let from = usize::try_from(frame.place.byte - start).expect("a read fits into memory");
            let bytes = Bytes::copy_from_slice(&buffer[from..from + frame.length as usize]);
            if !self.sweeps.cache.lock().insert(*key, frame, segment.nonce, bytes) {
                return None;
            }
        }
        Some(())
    }

    fn listed_segment(&self, place: Position) -> Option<Segment> {
        self.lock().segments.get(&place.segment).copied()
    }
}

/// Splits `wanted` into the parts that one read of the disk covers.
fn split_into_reads(wanted: &[Wanted]) -> Vec<&[Wanted]> {
    let mut reads = Vec::new();
    for mut close in wanted.chunk_by(|one, next| follows_closely(&one.frame, &next.frame)) {
        while let Some(first) = close.first() {
            let count = close.partition_point(|one| frame_end(&one.frame) - first.frame.place.byte <= READ_BYTES);
            let (together, rest) = close.split_at(count);
            reads.push(together);
            close = rest;
        }
    }
    reads
}
