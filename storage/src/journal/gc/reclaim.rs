//! Removes segments without live data, and reuses their files.
//!
//! ```text
//!   manifest without it ─► its rows in Kv ─► header for its next use ─► renamed ─► manifest with it
//!   └ unused from here on                    └ or the file is removed
//! ```
//!
//! # Invariants
//! - A reclaimed segment holds no live data according to the index or, below the
//!   low-space mark, to the newer state in memory ([`super::emergency`]).
//! - Segments are reclaimed in order, except those that a sorted segment replaces: the manifest always lists the end
//!   of the journal without a gap. A file with a number below every listed one was reclaimed, whatever it contains.
//! - A crash before the manifest is written leaves the segment and the relocated copies:
//!   of two frames with the same entries the later one counts. A crash after it leaves a
//!   file that the next start removes.

use std::io;
use std::sync::Arc;

use quipu_protocol::point;

use super::emergency::Round;
use crate::journal::manifest::{DIRECTORY, Segment};
use crate::journal::segment::{self, SegmentFile};
use crate::journal::{Background, Shared, index};

/// Files are kept for reuse only while the journal takes at most this percentage of the
/// live bytes in sealed segments, plus [`SPACE_SEGMENTS`]. Logs that are purged at
/// different rates leave segments that are partly dead, which takes more space than a
/// single log does. Files for reuse must not add to that.
const SPACE_PERCENT: u64 = 130;
/// Number of segments that the journal may take in addition to [`SPACE_PERCENT`] of its live bytes.
const SPACE_SEGMENTS: u64 = 4;

impl Shared {
    /// Reclaims the oldest segments as long as they hold no live data and no read uses
    /// them.
    pub(in crate::journal) fn reclaim_dead(self: &Arc<Self>) {
        while let Some(oldest) = self.dead() {
            if let Err(error) = self.reclaim(oldest) {
                tracing::error!(%error, segment = oldest.id, "cannot reclaim a journal segment");
                return;
            }
        }
    }

    /// The oldest segment, if it holds no live data and no read can still use it.
    fn dead(&self) -> Option<Segment> {
        let background = self.background();
        let oldest = background.manifest.segments.first().copied()?;
        if !background.gc.has_no_state(oldest.id) || background.index_behind {
            return None;
        }
        let mut state = self.lock();
        if state.reads_before(background.gc.barrier()) {
            state.awaits_reads = true;
            return None;
        }
        drop(state);
        match index::has_live_entries(self.kv.as_ref(), oldest.id) {
            Ok(is_live) => (!is_live).then_some(oldest),
            Err(error) => {
                tracing::error!(%error, segment = oldest.id, "cannot determine the live data of a journal segment");
                None
            }
        }
    }

    /// Removes `old`, the oldest segment or a replaced one, from the manifest and from the index. Its file then becomes
    /// a spare, or is deleted.
    pub(in crate::journal) fn reclaim(self: &Arc<Self>, old: Segment) -> io::Result<()> {
        self.make_space_for_manifest();
        let mut background = self.background();
        let is_oldest = background.manifest.segments.first().is_some_and(|oldest| oldest.id == old.id);
        assert!(is_oldest || background.manifest.is_replaced(old.id), "segment {} is reclaimed out of order", old.id);
        assert!(!self.lock().writable.contains_key(&old.id), "segment {} is still written to", old.id);
        let mut shortened = background.manifest.clone();
        shortened.segments.retain(|segment| segment.id != old.id);
        shortened.write(self.disk.as_ref())?;
        background.manifest = shortened;
        point!("segment-reclaimed");
        let mut state = self.lock();
        state.segments.remove(&old.id);
        state.counters.recycled_segments += 1;
        let spares = state.committer.spares();
        let lacks_spare = self.lacks_spare(&state);
        let needs_space = state.low_space.is_some() || state.no_space.is_some();
        // On a nearly full or quiet disk no file is kept for reuse.
        let is_tight = state.low_space.is_some()
            || matches!(background.gc.round, Round::Dead { .. })
            || !self.has_space_for(&background, old.bytes);
        let recycled = if is_tight { 0 } else { self.config.recycled_segments };
        drop(state);
        self.files.remove(old.id);
        // If this fails, the rows are removed with the next segment. A replaced segment has lost its rows already.
        if is_oldest && let Err(error) = index::remove_segments(self.kv.as_ref(), &mut background.gc.live_bytes, old.id)
        {
            tracing::warn!(%error, segment = old.id, "cannot remove a journal segment's index rows");
        }
        drop(background);
        let kept = self.config.spare_segments + recycled;
        if (lacks_spare || spares < kept) && old.bytes == self.config.segment_bytes {
            let file = self.reuse(old)?;
            point!("segment-recycled");
            self.spare_ready(file);
        } else {
            let path = segment::path(old.id);
            if needs_space { self.disk.remove(&path) } else { self.disk.remove_gradually(&path) }?;
            point!("segment-removed");
            if self.lock().low_space.is_some() {
                // Its space may be free only once the removal is durable.
                self.disk.sync_directory(DIRECTORY)?;
            }
        }
        Ok(())
    }

    /// Returns whether `bytes` may be kept for reuse, on top of the listed segments.
    fn has_space_for(&self, background: &Background, bytes: u64) -> bool {
        let listed: u64 = background.manifest.segments.iter().map(|segment| segment.bytes).sum();
        let live_bytes = background.gc.live_bytes.bytes() / 100 * SPACE_PERCENT;
        listed + bytes <= live_bytes + SPACE_SEGMENTS * self.config.segment_bytes
    }

    /// Turns a segment that the manifest no longer lists into a spare.
    fn reuse(&self, old: Segment) -> io::Result<SegmentFile> {
        let mut background = self.background();
        let manifest = &mut background.manifest;
        let segment = Segment::empty(manifest.take_number(), old.epoch + 1, self.random.next(), old.bytes);
        segment::reuse(self.disk.as_ref(), old.id, &segment, &self.owner)?;
        point!("segment-reused");
        let mut extended = manifest.clone();
        extended.segments.push(segment);
        extended.write(self.disk.as_ref())?;
        *manifest = extended;
        SegmentFile::open(&self.disk, segment)
    }

    /// Ends a read, and continues garbage collection if a segment waited for it.
    pub(in crate::journal) fn read_ended(self: &Arc<Self>, read: u64) {
        let mut state = self.lock();
        state.read_ended(read);
        if !std::mem::take(&mut state.awaits_reads) {
            return;
        }
        drop(state);
        self.submit_task(Self::collect_garbage, |_, _| {});
    }
}
