//! One replica in two views: that of its callers, with everything staged, and that of the
//! file, with everything written.

use std::collections::BTreeMap;

use quipu_protocol::Index;

use crate::journal::entry::{EntryId, Vote};
use crate::journal::error::Damage;
use crate::journal::frame::Frame;
use crate::journal::index::{FileReplica, FrameRef, SnapshotRef};
use crate::journal::write::tail_cache::Tail;

/// One replica, in the views of its callers and of the file.
#[derive(Debug, Default)]
pub(in crate::journal) struct Replica {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<EntryId>,
    pub(super) committed: Option<EntryId>,
    /// Set while a hint with the committed entry is staged. The hint may be updated to an entry up to this index.
    /// Later entries are written after the hint, so it must not name them.
    pub(super) hinted: Option<Index>,
    /// True while a hint with the last commit of a peer is staged. The hint is updated to the newest report when it
    /// is written.
    pub(super) is_report_staged: bool,
    pub(super) retired: bool,
    /// Truncations that the index does not cover yet.
    pub(super) truncation: Option<UnindexedTruncation>,
    /// The newest snapshot on stable storage.
    pub(super) snapshot: Option<SnapshotRef>,
    /// Number of later snapshots that are staged and not written yet.
    pub(super) staged_snapshots: usize,
    /// Frames that were repaired or relocated and that the index does not cover yet, by
    /// their first entry. They are on stable storage, at another location than in the
    /// index.
    pub(in crate::journal) moved: BTreeMap<Index, FrameRef>,
    /// The latest damage that was found since the journal was opened.
    pub(in crate::journal) latest_damage: Option<Damage>,
    /// Number of times that damage was found since the journal was opened.
    pub(in crate::journal) findings: u64,
    /// Damage that was found when the journal was opened. The replica accepts no writes
    /// until it is repaired.
    pub(in crate::journal) damage_at_open: Option<Damage>,
    pub(in crate::journal) tail: Tail,
    pub(in crate::journal) file: FileReplica,
}

impl Replica {
    /// A replica as recovered.
    pub(in crate::journal) fn recovered(file: FileReplica) -> Self {
        Self {
            vote: file.vote,
            purged: file.purged,
            committed: file.committed,
            hinted: None,
            is_report_staged: false,
            retired: file.retired,
            // The index will cover this truncation once the open segment is indexed.
            truncation: file.truncated().map(|lowest| UnindexedTruncation { lowest, staged: 0, segment: 0 }),
            snapshot: file.snapshot,
            staged_snapshots: 0,
            moved: file.relocated().iter().map(|frame| (frame.first, frame.clone())).collect(),
            latest_damage: None,
            findings: 0,
            damage_at_open: file.damage,
            tail: Tail::after(file.last),
            file,
        }
    }

    /// Returns whether the replica was retired, so that nothing is written for it any
    /// more.
    pub(in crate::journal) fn is_retired(&self) -> bool {
        self.retired
    }

    pub(in crate::journal) fn purged(&self) -> Option<EntryId> {
        self.purged
    }

    /// Known damage.
    pub(in crate::journal) fn damage(&self) -> Option<Damage> {
        self.file.damage.or(self.latest_damage).filter(|_| !self.retired)
    }

    /// Unrepairable damage that was found when the journal was opened. The replica may
    /// have lost a vote, or entries that it acknowledged.
    pub(in crate::journal) fn unrepairable(&self) -> Option<Damage> {
        self.damage_at_open.filter(|damage| !self.retired && !damage.part.is_repairable())
    }

    /// Decides if an indexed frame is live, so that it must be relocated before its segment is reclaimed.
    pub(in crate::journal) fn liveness(&self, frame: &FrameRef) -> Liveness {
        if self.retired || self.purged.is_some_and(|purged| frame.end() <= purged.index.next()) {
            return Liveness::Dead;
        }
        // A copy of a frame that reaches beyond the end of the log would move that end.
        let is_after_end = self.tail.last().is_none_or(|last| last.index.get() < frame.end().get() - 1);
        if is_after_end || self.moved.contains_key(&frame.first) {
            return Liveness::Unknown;
        }
        if self.truncation.as_ref().is_some_and(|truncation| truncation.lowest < frame.end()) {
            Liveness::Unknown
        } else {
            Liveness::Live
        }
    }

    /// Like [`liveness`](Self::liveness), but a frame that already has a durable copy elsewhere counts as dead.
    pub(in crate::journal) fn liveness_unless_copied(&self, frame: &FrameRef) -> Liveness {
        match self.liveness(frame) {
            // If the replica is damaged, the copy may be the damaged one.
            Liveness::Unknown
                if self.damage().is_none()
                    && self.moved.contains_key(&frame.first)
                    && self.truncation.as_ref().is_none_or(|truncation| frame.end() <= truncation.lowest) =>
            {
                Liveness::Dead
            }
            liveness => liveness,
        }
    }

    /// The repaired or relocated frame that may hold `index`.
    pub(in crate::journal) fn moved_frame_of(&self, index: Index) -> Option<&FrameRef> {
        self.moved.range(..=index).next_back().map(|(_, frame)| frame)
    }

    /// Records the new location of the frame that begins with `first`; it is on stable
    /// storage there.
    pub(in crate::journal) fn note_moved(&mut self, first: Index) {
        if self.truncation.as_ref().is_some_and(|truncation| truncation.staged > 0 && truncation.lowest <= first) {
            // While a truncation is staged, another frame may begin there. A truncation
            // that is already written has shortened the frames below.
            return;
        }
        let newest = self.file.relocated().iter().rev().find(|frame| frame.first == first);
        if let Some(frame) = newest.cloned() {
            self.moved.insert(first, frame);
        }
    }

    /// Current values of the hard state whose newest frames are in segments through `id`.
    pub(in crate::journal) fn hard_state_through(&self, id: u64) -> Vec<Frame> {
        let FileReplica { hard_state_segments, damage, .. } = &self.file;
        let is_affected = |segment: u64| (1..=id).contains(&segment);
        let vote = self.vote.filter(|_| is_affected(hard_state_segments.vote)).map(Frame::Vote);
        let purged = self.purged.filter(|_| is_affected(hard_state_segments.purged)).map(Frame::Purge);
        let committed = self.committed.filter(|_| is_affected(hard_state_segments.committed)).map(Frame::Committed);
        let damage = damage.filter(|_| is_affected(hard_state_segments.damage)).map(Frame::Damaged);
        if self.retired { Vec::new() } else { [vote, purged, committed, damage].into_iter().flatten().collect() }
    }

    /// The newest snapshot on stable storage.
    pub(in crate::journal) fn snapshot(&self) -> Option<SnapshotRef> {
        self.snapshot.filter(|_| !self.retired)
    }

    /// Returns whether a snapshot that was read before is still the newest one.
    pub(in crate::journal) fn is_newest_snapshot(&self, at: EntryId) -> bool {
        !self.retired && self.staged_snapshots == 0 && self.file.snapshot.is_some_and(|snapshot| snapshot.at == at)
    }

    /// The newest snapshot, if it is in a segment through `id`.
    pub(in crate::journal) fn snapshot_through(&self, id: u64) -> Option<SnapshotRef> {
        self.file.snapshot.filter(|snapshot| !self.retired && snapshot.place.segment <= id)
    }

    /// Lets reads use `copy`, if the newest snapshot on stable storage is in the segment `source`.
    pub(in crate::journal) fn move_snapshot(&mut self, source: u64, copy: Option<SnapshotRef>) {
        if self.snapshot.is_some_and(|snapshot| snapshot.place.segment == source) {
            self.snapshot = copy;
        }
    }

    /// Drops what the index covers now that it includes segment `id`.
    pub(in crate::journal) fn indexed(&mut self, id: u64) {
        self.file.drop_through(id);
        self.moved.retain(|_, frame| frame.place.segment > id);
        if self.truncation.as_ref().is_some_and(|truncation| truncation.staged == 0 && truncation.segment <= id) {
            self.truncation = None;
        }
    }
}

/// Tells if a replica still needs an indexed frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Liveness {
    Live,
    Dead,
    /// The index does not reflect a truncation or a copy yet. The answer is known once the next segment is indexed.
    Unknown,
}

/// Truncations that the index does not cover yet. Entries from the lowest one on may be
/// deleted.
#[derive(Debug)]
pub(super) struct UnindexedTruncation {
    pub(super) lowest: Index,
    /// Number of truncations that are not written yet.
    pub(super) staged: usize,
    /// Segment of the last written one.
    pub(super) segment: u64,
}
