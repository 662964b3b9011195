//! Copies the live data of a source into its sorted segment, in short steps.
//!
//! 1. If the source is replaced, the state that a replay takes from it is written first, replica by replica.
//! 2. The index names the next live frames, as many as may be in memory at once. They are a *portion*.
//! 3. The portion is read, with one read in each step.
//! 4. The portion is written, with one commit in each step. Then the next portion follows.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_protocol::Index;

use super::SortError;
use super::method::Method;
use super::switch::Sorted;
use super::writer::SortedWriter;
use crate::journal::Shared;
use crate::journal::entry::ReplicaKey;
use crate::journal::error::ReadError;
use crate::journal::frame::Frame;
use crate::journal::index::{self, FrameRef, Share};
use crate::journal::manifest::{Segment, Sorting};
use crate::journal::read::portion::{Portion, Purpose, UnreadableFrame};
use crate::journal::write::state::Liveness;
use crate::kv::KvError;

/// Number of replicas whose state is written in one step.
const REPLICAS_PER_STEP: usize = 256;

/// Number of frames whose liveness is checked under one lock.
const FRAMES_PER_LOCK: usize = 1024;

/// Position from which the frames of a source are found; `None` is the beginning.
type FramesFrom = Option<(ReplicaKey, Index)>;

/// A sorted segment that is being written.
pub(super) struct Copying {
    source: Segment,
    method: Method,
    writer: SortedWriter,
    phase: Phase,
    /// The replicas of which the sorted segment has anything.
    replicas: BTreeSet<ReplicaKey>,
    /// Length of the source's frames that were copied, in bytes.
    copied_bytes: u64,
    /// Value of the journal's counter when the copy began.
    repaired_entries: u64,
    /// Number of times that the store had lost rows when the copy began.
    losses: u64,
}

enum Phase {
    /// The state of the replicas after `after` is written next, or that of all if it is `None`.
    State {
        after: Option<ReplicaKey>,
    },
    /// The portion that begins at `from` is found next.
    Finding {
        from: FramesFrom,
    },
    /// A portion is read and written. `next` is the beginning of the following one, if there is one.
    Portion {
        portion: Portion,
        next: Option<(ReplicaKey, Index)>,
    },
    Complete,
}

impl Copying {
    /// Creates the sorted segment of `source`.
    pub(super) fn begin(shared: &Shared, source: Segment, method: Method) -> Result<Self, SortError> {
        // An earlier attempt may have failed to remove its file.
        shared.remove_unlisted(source.sorted_id());
        let max_merged_bytes = shared.config.max_merged_frame_bytes();
        let writer = SortedWriter::create(&shared.disk, source.sorted_id(), shared.random.next(), max_merged_bytes)?;
        let phase = match method {
            Method::Replace => Phase::State { after: None },
            Method::Supplement => Phase::Finding { from: None },
        };
        let repaired_entries = shared.lock().counters.repaired_entries;
        let losses = shared.kv.losses();
        Ok(Self { source, method, writer, phase, replicas: BTreeSet::new(), copied_bytes: 0, repaired_entries, losses })
    }

    pub(super) fn source(&self) -> Segment {
        self.source
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self.phase, Phase::Complete)
    }

    /// Takes the next step. After an error, the copy cannot continue.
    pub(super) fn step(&mut self, shared: &Arc<Shared>) -> Result<(), SortError> {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Complete) {
            Phase::State { after } => self.write_states(shared, after)?,
            Phase::Finding { from } => self.find_portion(shared, from)?,
            Phase::Portion { mut portion, next } if !portion.is_read() => {
                if let Err(frame) = portion.read_more(shared, self.source) {
                    return Err(report_unreadable(shared, frame));
                }
                Phase::Portion { portion, next }
            }
            Phase::Portion { portion, next } => self.write_portion(shared, portion, next)?,
            Phase::Complete => Phase::Complete,
        };
        Ok(())
    }

    /// Makes the complete sorted segment durable.
    pub(super) fn finish(self, shared: &Shared) -> Result<Sorted, SortError> {
        assert!(self.is_complete(), "segment {} is copied completely", self.source.id);
        let Self { source, method, writer, replicas, copied_bytes, repaired_entries, losses, .. } = self;
        let last_commit = shared.background().gc.live_bytes.usage(source.id).last_commit;
        // Every source has a commit, so this is the default value for a row that the index lacks.
        if last_commit == 0 {
            return Err(KvError::Lost.into());
        }
        let sorting = Sorting { last_commit, replaces_source: method == Method::Replace };
        let (segment, frames) = writer.finish(&shared.owner, sorting)?;
        Ok(Sorted { source, segment, frames, replicas, copied_bytes, repaired_entries, losses, barrier: None })
    }

    fn write_states(&mut self, shared: &Arc<Shared>, after: Option<ReplicaKey>) -> Result<Phase, SortError> {
        let page = index::sealed_in(shared.kv.as_ref(), self.source.id, after, REPLICAS_PER_STEP)?;
        for (key, share) in &page {
            self.replicas.insert(*key);
            let mut frames = events_of(share);
            frames.extend(self.hard_state_of(shared, *key)?);
            for frame in frames {
                self.writer.add_frame(*key, frame)?;
            }
        }
        if page.len() < REPLICAS_PER_STEP {
            return Ok(Phase::Finding { from: None });
        }
        Ok(Phase::State { after: page.last().map(|(key, _)| *key) })
    }

    /// Returns the hard state and the snapshot of a replica, as far as no later sealed segment has newer ones.
    fn hard_state_of(&self, shared: &Arc<Shared>, key: ReplicaKey) -> Result<Vec<Frame>, SortError> {
        let id = self.source.id;
        let Some(indexed) = index::replica(shared.kv.as_ref(), key)? else { return Ok(Vec::new()) };
        let segments = indexed.hard_state_segments;
        let vote = indexed.vote.filter(|_| segments.vote == id).map(Frame::Vote);
        let purged = indexed.purged.filter(|_| segments.purged == id).map(Frame::Purge);
        let committed = indexed.committed.filter(|_| segments.committed == id).map(Frame::Committed);
        let damage = indexed.damage.filter(|_| segments.damage == id).map(Frame::Damaged);
        let mut frames = Vec::from_iter([vote, purged, committed, damage].into_iter().flatten());
        let Some(snapshot) = indexed.snapshot.filter(|snapshot| snapshot.place.segment == id) else {
            return Ok(frames);
        };
        // A snapshot that was replaced in the open segment is left out, like purged entries.
        let newest = shared.lock().replicas.get(&key).and_then(|replica| replica.snapshot());
        if newest != Some(snapshot) {
            return Ok(frames);
        }
        match shared.snapshot(key, &snapshot) {
            Ok(bytes) => frames.push(Frame::Snapshot { at: snapshot.at, snapshot: bytes }),
            Err(ReadError::Damaged { damage, .. }) => {
                shared.record_damage(key, damage);
                return Err(SortError::Damaged { key });
            }
            Err(error) => return Err(error.into()),
        }
        Ok(frames)
    }

    fn find_portion(&mut self, shared: &Shared, from: FramesFrom) -> Result<Phase, SortError> {
        let found = shared.live_frames(self.source.id, from, shared.config.sort_portion_bytes())?;
        let mut rows = Vec::with_capacity(found.frames.len());
        let mut bytes = 0;
        let mut frames = found.frames.into_iter();
        while frames.len() > 0 {
            let state = shared.lock();
            for (key, row) in frames.by_ref().take(FRAMES_PER_LOCK) {
                let Some(replica) = state.replicas.get(&key) else { continue };
                // A frame that an unindexed truncation has reached is copied all the same: the truncation comes later
                // in the journal, and applies to the copy.
                let is_dead = replica.liveness(&row) == Liveness::Dead || replica.moved.contains_key(&row.first);
                if !is_dead && self.copies(&row) {
                    bytes += u64::from(row.length);
                    self.replicas.insert(key);
                    rows.push((key, row));
                }
            }
        }
        self.copied_bytes += bytes;
        shared.lock().sorting_bytes = bytes;
        Ok(Phase::Portion { portion: Portion::new(rows, Purpose::Sorting), next: found.next })
    }

    /// Returns whether a live frame belongs into the sorted segment.
    fn copies(&self, row: &FrameRef) -> bool {
        self.method == Method::Replace || row.is_small()
    }

    /// Passes frames of the portion to the writer, until that has written a commit.
    fn write_portion(&mut self, shared: &Shared, mut portion: Portion, next: FramesFrom) -> Result<Phase, SortError> {
        let commits = self.writer.commits();
        while let Some(frame) = portion.take_next() {
            self.writer.add_entries(frame.key, frame.entries)?;
            if self.writer.commits() > commits {
                return Ok(Phase::Portion { portion, next });
            }
        }
        shared.lock().sorting_bytes = 0;
        Ok(if next.is_some() { Phase::Finding { from: next } } else { Phase::Complete })
    }
}

/// Returns the error for a frame that cannot be read, and records its damage if the replica still needs the frame.
fn report_unreadable(shared: &Arc<Shared>, frame: UnreadableFrame) -> SortError {
    let UnreadableFrame { key, row, error } = frame;
    let ReadError::Damaged { damage, .. } = error else { return error.into() };
    let is_live = shared.lock().replicas.get(&key).is_some_and(|replica| replica.liveness(&row) == Liveness::Live);
    if is_live {
        shared.record_damage(key, damage);
    }
    SortError::Damaged { key }
}

/// Returns frames that have the same effect on a replay as all truncations, appends, repairs and the retirement of a
/// replica in the source, apart from the entries themselves.
fn events_of(share: &Share) -> Vec<Frame> {
    if share.is_retired {
        return vec![Frame::Retire];
    }
    let mut frames = Vec::new();
    // Earlier segments may have entries that were truncated in the source.
    if let Some(from) = share.truncated {
        frames.push(Frame::Truncate { from, last: None });
    }
    // This deletes nothing. It names the entry that the next segment continues, even if that entry is dead by now.
    if let Some(last) = share.last {
        frames.push(Frame::Truncate { from: last.index.next(), last: Some(last) });
    }
    if share.is_repaired {
        frames.push(Frame::Repaired);
    }
    frames
}
