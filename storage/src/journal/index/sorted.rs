//! Changes to the index when a sorted segment takes over entries of its source (see [`crate::journal::sort`]).

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::Index;

use super::rows::{self, Indexed, SegmentUsage};
use super::{FileReplica, FrameRef, Share, SnapshotRef, frame_of, indexed, keys, replica};
use crate::journal::entry::ReplicaKey;
use crate::journal::manifest::Segment;
use crate::kv::{Batch, Kv, KvError, Space};

/// Locations of the entries and snapshots in a sorted segment.
#[derive(Debug, Default)]
pub(in crate::journal) struct SortedFrames {
    /// The frames of each replica, ascending.
    pub(in crate::journal) entries: BTreeMap<ReplicaKey, Vec<FrameRef>>,
    pub(in crate::journal) snapshots: BTreeMap<ReplicaKey, SnapshotRef>,
}

impl SortedFrames {
    /// Returns whether one of the frames has the entry `index` of the replica `key`.
    pub(in crate::journal) fn holds(&self, key: ReplicaKey, index: Index) -> bool {
        let frames = self.of(key);
        let ordinal = frames.partition_point(|frame| frame.end() <= index);
        frames.get(ordinal).is_some_and(|frame| frame.first <= index)
    }

    fn of(&self, key: ReplicaKey) -> &[FrameRef] {
        self.entries.get(&key).map_or(&[], Vec::as_slice)
    }
}

/// The switch from the segment `source` to the sorted `segment`.
pub(in crate::journal) struct Switch<'a> {
    pub(in crate::journal) source: u64,
    pub(in crate::journal) source_usage: SegmentUsage,
    pub(in crate::journal) segment: Segment,
    pub(in crate::journal) frames: &'a SortedFrames,
    /// The replicas of which the sorted segment has anything.
    pub(in crate::journal) replicas: &'a BTreeSet<ReplicaKey>,
    /// Length of the source's frames that were copied, in bytes.
    pub(in crate::journal) copied_bytes: u64,
}

impl Switch<'_> {
    /// Returns all changes of the switch. Segments may have been indexed since the frames were copied: their purges
    /// and retirements are taken into account. Returns `None` if one of their truncations has reached the frames.
    pub(in crate::journal) fn rows(&self, kv: &dyn Kv) -> Result<Option<Batch>, KvError> {
        let mut batch = Batch::new();
        let mut live_bytes = 0;
        for key in self.replicas.iter().copied() {
            let Some(state) = replica(kv, key)? else { continue };
            let frames = self.frames.of(key);
            let first_unpurged = state.purged.map_or(Index::new(0), |purged| purged.index.next());
            let live = &frames[frames.partition_point(|frame| frame.end() <= first_unpurged)..];
            if !self.is_untruncated(kv, key, live)? {
                return Ok(None);
            }
            live_bytes += live.iter().map(|frame| u64::from(frame.length)).sum::<u64>();
            self.replace_frames(key, live, &mut batch);
            self.move_state(key, state, &mut batch);
        }
        self.record_usage(live_bytes, &mut batch);
        // A start continues after the last indexed segment, so that has to be the sorted one.
        if let Some(last) = indexed(kv)?.filter(|last| last.segment == self.source) {
            let Segment { id, nonce, bytes, .. } = self.segment;
            let sorted = Indexed { segment: id, nonce, end: bytes, entry_bytes: self.entry_bytes(), ..last };
            batch.put(Space::Index, keys::INDEXED, rows::indexed(&sorted));
        }
        Ok(Some(batch))
    }

    /// Returns whether the source still has the last entry of `frames`, and so all of them.
    fn is_untruncated(&self, kv: &dyn Kv, key: ReplicaKey, frames: &[FrameRef]) -> Result<bool, KvError> {
        let Some(last_frame) = frames.last() else { return Ok(true) };
        let last_entry = Index::new(last_frame.end().get() - 1);
        Ok(frame_of(kv, key, last_entry)?.is_some_and(|row| row.place.segment == self.source))
    }

    /// Replaces the rows of the frames that were merged into `frames`.
    fn replace_frames(&self, key: ReplicaKey, frames: &[FrameRef], batch: &mut Batch) {
        for run in frames.chunk_by(|one, next| one.end() == next.first) {
            let first = run[0].first;
            let end = run[run.len() - 1].end();
            // The first row is overwritten.
            batch.delete_range(Space::Index, keys::frame(key, first.next().get()), keys::frame(key, end.get()));
            for frame in run {
                batch.put(Space::Index, keys::frame(key, frame.first.get()), rows::frame(frame));
            }
        }
        if !frames.is_empty() {
            let share = Share::of_frames([], frames);
            batch.put(Space::Index, keys::sealed(self.segment.id, key), rows::share(&share));
        }
    }

    /// Updates the locations of a replica's hard state and snapshot, if they were in a source that is replaced.
    fn move_state(&self, key: ReplicaKey, mut state: FileReplica, batch: &mut Batch) {
        if self.segment.replaces_source() {
            state.move_state(self.source, self.segment.id, self.frames.snapshots.get(&key).copied());
            batch.put(Space::Index, keys::replica(key), rows::replica(&state));
        }
    }

    fn record_usage(&self, live_bytes: u64, batch: &mut Batch) {
        let usage = SegmentUsage { entry_bytes: self.entry_bytes(), live_bytes, ..self.source_usage };
        batch.put(Space::Index, keys::segment(b's', self.segment.id), rows::usage(usage));
        if self.segment.replaces_source() {
            for tag in keys::SEGMENT_TAGS {
                batch.delete_range(Space::Index, keys::segment(tag, self.source), keys::segment(tag, self.source + 1));
            }
            return;
        }
        // The copied frames do not count as dead entries of the source. The garbage collection would otherwise write
        // its large frames again, to free their space.
        let remaining = SegmentUsage {
            entry_bytes: self.source_usage.entry_bytes.saturating_sub(self.copied_bytes),
            live_bytes: self.source_usage.live_bytes.saturating_sub(self.copied_bytes),
            ..self.source_usage
        };
        batch.put(Space::Index, keys::segment(b's', self.source), rows::usage(remaining));
    }

    fn entry_bytes(&self) -> u64 {
        self.frames.entries.values().flatten().map(|frame| u64::from(frame.length)).sum()
    }
}
