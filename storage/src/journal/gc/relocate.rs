//! Copies live data of the oldest segments to the end of the journal, so that these
//! segments can be reclaimed.
//!
//! ```text
//!   oldest segment ── live entries, newest votes, … ──► staged like appends,
//!        │                                              a portion at a time
//!        │ every segment with the copies is sealed, indexed and flushed
//!        ▼
//!   reclaim
//! ```
//!
//! Runs on the background lane, after a segment was sealed. Below the low-space mark it runs only as part of an
//! [emergency round](super::emergency), which frees more space than it takes.
//!
//! A *pass* relocates one segment, in *portions*. One portion is staged at a time, and the next one is read once
//! that is durable. An append therefore never waits for more than one portion. The module [`super::pending`] sizes them.
//!
//! The entries of the newest sealed segment wait until the next one is sealed. A log that keeps less
//! than a segment has purged them by then, and nothing is copied.
//!
//! # Invariants
//! - A frame is copied only if it is valid at that position of the file: it is checked
//!   and staged under the same lock.
//! - Reads use the old location until the new one is indexed. If the old one is reclaimed
//!   earlier, they use the new one as soon as it is durable.

use std::sync::Arc;

use quipu_protocol::{Index, point};

use super::emergency::Round;
use super::pending::{Pace, PendingFrames};
use crate::journal::entry::ReplicaKey;
use crate::journal::error::{DamagedPart, ReadError};
use crate::journal::frame::{self, Frame};
use crate::journal::index::{self, FrameRef, LiveBytes, StateBytes};
use crate::journal::manifest::{Manifest, Segment};
use crate::journal::read::portion::{Portion, PortionFrame, Purpose, UnreadableFrame};
use crate::journal::segment::path;
use crate::journal::sort::Sorter;
use crate::journal::write::space::Need;
use crate::journal::write::state::{JournalState, Liveness};
use crate::journal::{Done, JournalConfig, Shared};
use crate::kv::KvError;

/// Number of replicas that are processed at once.
const ROWS: usize = 1024;

/// State of the garbage collection.
#[derive(Debug, Default)]
pub(in crate::journal) struct GcState {
    pub(in crate::journal) live_bytes: LiveBytes,
    /// The last segment in the index, on stable storage.
    indexed: u64,
    /// Bytes of hard state and snapshots in each segment, when the last indexed one was
    /// sealed.
    state_bytes: StateBytes,
    /// Reads with a lower number may use older locations.
    barrier: u64,
    /// All live data of the segments through this one was relocated.
    relocated_through: u64,
    /// The last segment of which any entries were relocated.
    copied_from: u64,
    pass: Option<Pass>,
    /// Progress of the emergency collection below the low-space mark.
    pub(in crate::journal) round: Round,
}

/// Relocation of one segment's live data.
#[derive(Clone, Debug)]
struct Pass {
    segment: Segment,
    stage: Stage,
    /// True if some data was passed over, so that a later pass has to examine the segment again.
    skipped: bool,
    /// True if the pass is part of a [`Round`].
    is_emergency: bool,
    /// True if only hard state and snapshots are relocated, and the entries stay where they are for now.
    is_state_only: bool,
    /// Room in prepared segments that the pass leaves to other writes while space is low, in bytes.
    kept_bytes: u64,
    /// True if the pass is the first of a [`Round`]. It may then take any free space and, after that, the kept
    /// room.
    is_first: bool,
}

impl Pass {
    fn over(segment: Segment, is_emergency: bool) -> Self {
        let stage = Stage::State { after: None };
        Self { segment, stage, skipped: false, is_emergency, is_state_only: false, kept_bytes: 0, is_first: false }
    }

    /// Returns true if the frame with `row` is live. If that is unknown, the frame is left to a later pass.
    fn must_copy(&mut self, state: &JournalState, key: ReplicaKey, row: &FrameRef) -> bool {
        let liveness = state.replicas.get(&key).map_or(Liveness::Dead, |replica| replica.liveness(row));
        self.skipped |= liveness == Liveness::Unknown;
        liveness == Liveness::Live
    }
}

#[derive(Clone, Debug)]
enum Stage {
    /// Relocating the hard state and snapshots of the replicas after `after`, or of all if that is `None`.
    State { after: Option<ReplicaKey> },
    /// Finding the frames with entries.
    Listing,
    /// Relocating these frames.
    Entries(PendingFrames),
}

/// Result of a step.
enum Step {
    /// A portion was staged. The next step follows when it is durable.
    Staged,
    /// There was nothing to write.
    Nothing,
    /// The pass is complete.
    Finished,
    /// The journal has no room for the portion. A segment of `needed_bytes` could hold each of its frames.
    Refused { needed_bytes: u64 },
    /// The pass cannot continue now.
    Aborted,
}

impl GcState {
    pub(in crate::journal) fn new(live_bytes: LiveBytes) -> Self {
        Self { live_bytes, ..Self::default() }
    }

    /// Records that the index covers segment `id`, on stable storage, with the
    /// `state_bytes` as of its seal.
    pub(in crate::journal) fn indexed(&mut self, id: u64, state_bytes: StateBytes, barrier: u64) {
        self.indexed = id;
        self.state_bytes = state_bytes;
        self.barrier = self.barrier.max(barrier);
    }

    /// Returns whether segment `id` is indexed and holds no newest vote, purge point or
    /// snapshot.
    pub(in crate::journal) fn has_no_state(&self, id: u64) -> bool {
        id < self.indexed && self.state_bytes.first_segment().is_none_or(|first| id < first)
    }

    /// Number of the first read that uses the current locations of the index.
    pub(in crate::journal) fn barrier(&self) -> u64 {
        self.barrier
    }

    /// Returns whether any segment is known to be indexed.
    pub(in crate::journal) fn has_indexed(&self) -> bool {
        self.indexed > 0
    }

    /// Returns whether segment `id` may be reclaimed once it holds no live data.
    pub(in crate::journal) fn is_before_last_indexed(&self, id: u64) -> bool {
        id < self.indexed
    }

    /// Returns whether the relocation has begun with the entries of segment `id`, or has passed it.
    pub(in crate::journal) fn has_reached(&self, id: u64) -> bool {
        id <= self.copied_from.max(self.relocated_through)
    }

    /// Records that the index has switched from the segment `source` to `sorted`, before the read with the number
    /// `barrier`.
    pub(in crate::journal) fn sorted(&mut self, source: u64, sorted: Segment, barrier: u64) {
        if self.indexed == source {
            self.indexed = sorted.id;
        }
        if sorted.replaces_source() {
            self.state_bytes.rename(source, sorted.id);
        }
        self.barrier = barrier;
    }

    /// Returns whether a round waits for the durable mark after which it reclaims segments.
    pub(in crate::journal) fn awaits_mark(&self) -> bool {
        matches!(self.round, Round::Settling { .. })
    }

    /// Returns whether a segment is being relocated.
    pub(in crate::journal) fn is_relocating(&self) -> bool {
        self.pass.is_some()
    }

    /// Begins the pass over the next segment of a round. The pass leaves `kept_bytes` of room to other writes.
    pub(in crate::journal) fn begin_emergency(&mut self, segment: Segment, kept_bytes: u64, is_first: bool) {
        self.pass = Some(Pass { kept_bytes, is_first, ..Pass::over(segment, true) });
    }

    /// Aborts the pass, and the round that it is part of.
    fn abort_pass(&mut self) {
        self.pass = None;
        self.end_round();
    }

    /// Ends the round; a running pass ends by itself.
    pub(in crate::journal) fn end_round(&mut self) {
        self.round = Round::Idle;
    }

    /// Bytes of `segment` with which its live data is compared: its `length`, or that of its file. While the segment
    /// may still be sorted, only its entries count. The sorting removes the padding, and small entries would otherwise
    /// be written three times.
    pub(in crate::journal) fn collectable_bytes(&self, segment: &Segment, length: Option<u64>, sorter: &Sorter) -> u64 {
        let usage = self.live_bytes.usage(segment.id);
        if usage.live_bytes > 0 && sorter.may_replace(segment.id) {
            return usage.entry_bytes;
        }
        length.unwrap_or(segment.bytes)
    }

    /// The segment to relocate next, if one is due.
    fn next(&self, manifest: &Manifest, sorter: &Sorter, config: &JournalConfig) -> Option<Segment> {
        let remaining = || {
            manifest.segments.iter().filter(|segment| segment.id > self.relocated_through && segment.id <= self.indexed)
        };
        let oldest = *remaining().next()?;
        // The argument is the number of oldest segments that are considered together.
        let is_mostly_dead = |count| {
            let live = |segment: &Segment| {
                self.live_bytes.usage(segment.id).live_bytes + self.state_bytes.in_segment(segment.id)
            };
            let written = |segment: &Segment| self.collectable_bytes(segment, segment.sealed, sorter);
            config.is_mostly_dead(remaining().take(count).map(live).sum(), remaining().take(count).map(written).sum())
        };
        // All remaining segments are also considered together. Otherwise one live segment would hold up any number
        // of later ones that contain only padding and old votes.
        let mostly_dead = is_mostly_dead(1) || is_mostly_dead(usize::MAX);
        let usages = remaining().map(|segment| self.live_bytes.usage(segment.id));
        let (entry_bytes, live_bytes) =
            usages.fold((0, 0), |(entries, live), usage| (entries + usage.entry_bytes, live + usage.live_bytes));
        let allowed = entry_bytes * config.max_dead_percent / 100 + config.segment_bytes;
        tracing::debug!(oldest = oldest.id, mostly_dead, entry_bytes, live_bytes, "next segment to collect");
        (mostly_dead || entry_bytes.saturating_sub(live_bytes) > allowed).then_some(oldest)
    }
}

impl Shared {
    /// Reclaims dead segments, and relocates one portion of a mostly dead one.
    pub(in crate::journal) fn collect_garbage(self: &Arc<Self>) {
        // Another journal may open the directory soon.
        if self.lock().is_closing() {
            return;
        }
        self.reclaim_dead();
        if self.begin_pass() {
            self.relocate();
        }
    }

    /// Begins a pass if one is due and none is running. While space is low, only
    /// emergency passes run.
    fn begin_pass(&self) -> bool {
        if self.lock().low_space.is_some() {
            return false;
        }
        let mut background = self.background();
        if background.index_behind || background.gc.pass.is_some() {
            return false;
        }
        let next = background.gc.next(&background.manifest, &background.sorter, &self.config);
        let newest = background.gc.indexed;
        let pass = next.map(|segment| Pass { is_state_only: segment.id == newest, ..Pass::over(segment, false) });
        background.gc.pass = pass;
        background.gc.is_relocating()
    }

    /// Continues the pass until something is staged, or until it is complete and no other
    /// one is due.
    pub(in crate::journal) fn relocate(self: &Arc<Self>) {
        loop {
            let Some(mut pass) = self.background().gc.pass.clone() else { return };
            let step = match pass.stage.clone() {
                Stage::State { after } => self.relocate_state(&mut pass, after),
                Stage::Listing if pass.is_state_only => {
                    pass.skipped = true;
                    Step::Finished
                }
                Stage::Listing => self.list_entries(&mut pass),
                Stage::Entries(pending) => self.relocate_entries(&mut pass, pending),
            };
            if let Step::Refused { needed_bytes } = step
                && self.make_room(&pass, needed_bytes)
            {
                continue;
            }
            let mut background = self.background();
            match step {
                Step::Staged | Step::Nothing => background.gc.pass = Some(pass.clone()),
                Step::Finished => background.gc.pass = None,
                Step::Refused { .. } if pass.is_emergency => background.gc.pass = None,
                Step::Refused { .. } | Step::Aborted => background.gc.abort_pass(),
            }
            if matches!(step, Step::Finished) && !pass.skipped {
                background.gc.relocated_through = pass.segment.id;
            }
            drop(background);
            match step {
                Step::Staged => return self.drive(),
                Step::Nothing => {}
                Step::Finished if pass.is_emergency && self.next_of_round(pass.segment.id) => {}
                Step::Finished if pass.is_emergency || pass.skipped => return,
                Step::Finished if self.begin_pass() => {}
                // The round ends early. Reclaiming the segments before this one returns the room that their copies
                // took.
                Step::Refused { .. } if pass.is_emergency => return self.end_writing(),
                Step::Finished | Step::Refused { .. } | Step::Aborted => return,
            }
        }
    }

    /// Tries to find room for a portion of an emergency pass. Returns true if the portion is worth another attempt.
    ///
    /// Each pass may prepare a segment. Nothing is freed without the first pass of a round, so that pass also tries
    /// these two steps:
    ///
    /// 1. It prepares a short segment. Sorted segments are short, so those that were reclaimed may have freed less than
    ///    a usual one.
    /// 2. It takes the room that is kept for other writes.
    fn make_room(self: &Arc<Self>, pass: &Pass, needed_bytes: u64) -> bool {
        if !pass.is_emergency || needed_bytes > self.config.segment_bytes || !self.lock().is_writing() {
            return false;
        }
        if !pass.is_first {
            return self.prepare_for(Need::Now);
        }
        if self.prepare_for(Need::Promised) || self.prepare_short_segment(needed_bytes) {
            return true;
        }
        if let Some(stored_pass) = &mut self.background().gc.pass {
            stored_pass.kept_bytes = 0;
        }
        pass.kept_bytes > 0
    }

    /// Callback that continues the pass once a portion is durable. `moved` are the frames
    /// in it whose old locations are reclaimed before the new ones are indexed.
    fn next_portion(self: &Arc<Self>, moved: Vec<(ReplicaKey, Index)>) -> Done {
        let next = self.clone();
        Box::new(move |outcome| {
            if outcome.is_ok() {
                let mut state = next.lock();
                for (key, first) in moved {
                    if let Some(replica) = state.replicas.get_mut(&key) {
                        replica.note_moved(first);
                    }
                }
                drop(state);
                // If the task is refused, the next sealed segment begins a new pass.
                next.submit_task(Self::relocate, |shared, _| shared.background().gc.abort_pass());
            }
        })
    }

    /// Relocates votes, purge points, snapshots and damage records.
    fn relocate_state(self: &Arc<Self>, pass: &mut Pass, after: Option<ReplicaKey>) -> Step {
        let id = pass.segment.id;
        let (keys, is_last_page) = self.replicas_with_state(id, after);
        let mut snapshots = Vec::new();
        for key in &keys {
            let snapshot = self.lock().replicas.get(key).and_then(|replica| replica.snapshot_through(id));
            let Some(snapshot) = snapshot else { continue };
            match self.snapshot(*key, &snapshot) {
                Ok(bytes) => snapshots.push((*key, snapshot.at, bytes)),
                Err(error) => return self.unreadable(pass, *key, None, &error),
            }
        }
        pass.stage = match keys.last() {
            Some(last) if !is_last_page => Stage::State { after: Some(*last) },
            _ => Stage::Listing,
        };
        // The newest vote is read and staged under the same lock. Otherwise a newer one
        // could be staged before it.
        let mut state = self.lock();
        let mut frames = Vec::new();
        for key in keys {
            let Some(replica) = state.replicas.get(&key) else { continue };
            frames.extend(replica.hard_state_through(id).into_iter().map(|frame| (key, frame)));
        }
        for (key, at, snapshot) in snapshots {
            if state.replicas.get(&key).is_some_and(|replica| replica.is_newest_snapshot(at)) {
                frames.push((key, Frame::Snapshot { at, snapshot }));
            } else {
                pass.skipped = true;
            }
        }
        if frames.is_empty() {
            return Step::Nothing;
        }
        let refused = refusal(&state, &frames);
        let is_staged = state.try_stage(frames, pass.kept_bytes, self.next_portion(Vec::new()));
        if is_staged { Step::Staged } else { refused }
    }

    /// Returns the next replicas after `after` that have hard state or a snapshot in a segment through `id`. The
    /// flag is true if no further replica has.
    fn replicas_with_state(&self, id: u64, after: Option<ReplicaKey>) -> (Vec<ReplicaKey>, bool) {
        use std::ops::Bound::{Excluded, Unbounded};
        let state = self.lock();
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, replica) in state.replicas.range((after.map_or(Unbounded, Excluded), Unbounded)) {
            let snapshot = replica.snapshot_through(id);
            if snapshot.is_none() && replica.hard_state_through(id).is_empty() {
                continue;
            }
            if keys.len() >= ROWS || bytes >= self.config.rewrite_bytes {
                return (keys, false);
            }
            bytes += snapshot.map_or(0, |snapshot| u64::from(snapshot.length));
            keys.push(*key);
        }
        (keys, true)
    }

    fn list_entries(&self, pass: &mut Pass) -> Step {
        // The rows may be about to name the merged frames of a sorted segment instead.
        if self.lock().is_switching {
            return Step::Aborted;
        }
        let pace = if pass.is_emergency { Pace::Fixed } else { Pace::WithAppends };
        match PendingFrames::list(self, pass.segment, pace) {
            Ok(pending) => {
                pass.stage = Stage::Entries(pending);
                Step::Nothing
            }
            Err(error) => index_failure(&error),
        }
    }

    /// Relocates the live entries in the next portion of the `pending` frames.
    fn relocate_entries(self: &Arc<Self>, pass: &mut Pass, mut pending: PendingFrames) -> Step {
        if self.lock().is_switching {
            return Step::Aborted;
        }
        if pending.is_empty() {
            return Step::Finished;
        }
        let rows = match pending.take_portion(self) {
            Ok(rows) => rows,
            Err(error) => return index_failure(&error),
        };
        pass.stage = Stage::Entries(pending);

        let mut live_rows = Vec::new();
        for (key, row) in rows {
            if pass.must_copy(&self.lock(), key, &row) {
                live_rows.push((key, row));
            }
        }
        let mut portion = Portion::new(live_rows, Purpose::Relocation);
        while !portion.is_read() {
            let Err(UnreadableFrame { key, row, error }) = portion.read_more(self, pass.segment) else { continue };
            match self.unreadable(pass, key, Some(&row), &error) {
                Step::Nothing => {}
                step => return step,
            }
        }
        self.stage_entries(pass, portion)
    }

    /// Stages the copies of the frames in `portion`, as far as they were readable and are still live.
    fn stage_entries(self: &Arc<Self>, pass: &mut Pass, mut portion: Portion) -> Step {
        let read: Vec<PortionFrame> =
            std::iter::from_fn(|| portion.take_next()).filter(|frame| !frame.entries.is_empty()).collect();
        let mut frames = Vec::new();
        let mut moved = Vec::new();
        let mut bytes = 0;
        if !read.is_empty() {
            let gc = &mut self.background().gc;
            gc.copied_from = gc.copied_from.max(pass.segment.id);
        }
        // Checked again under the lock under which the copies are staged: they must be
        // valid at exactly that position of the file.
        let mut state = self.lock();
        for PortionFrame { key, row, entries } in read {
            if !pass.must_copy(&state, key, &row) {
                continue;
            }
            bytes += frame::payload_bytes(&entries);
            frames.push((key, Frame::Relocated(entries)));
            if pass.is_emergency {
                moved.push((key, row.first));
            }
        }
        if frames.is_empty() {
            return Step::Nothing;
        }
        let refused = refusal(&state, &frames);
        if !state.try_stage(frames, pass.kept_bytes, self.next_portion(moved)) {
            return refused;
        }
        state.counters.relocated_bytes += bytes;
        point!("entry-relocated");
        Step::Staged
    }

    /// Handles a frame that cannot be read.
    ///
    /// - After an error of the disk, the pass is aborted, and the next one tries again.
    /// - A damaged payload or snapshot is recorded, and aborts the pass. The frame stays, because its header is
    ///   needed to verify a peer's copy.
    /// - Other damage to a frame of entries is recorded, and the frame's row is dropped. The pass continues.
    fn unreadable(self: &Arc<Self>, pass: &Pass, key: ReplicaKey, frame: Option<&FrameRef>, error: &ReadError) -> Step {
        let path = path(pass.segment.id);
        let ReadError::Damaged { damage, .. } = error else {
            tracing::error!(%error, path, %key, "cannot read data that must be relocated: its segment is kept");
            return Step::Aborted;
        };
        self.record_damage(key, *damage);
        let Some(frame) = frame.filter(|_| damage.part != DamagedPart::Payload) else {
            return Step::Aborted;
        };
        let mut background = self.background();
        match index::remove_frame(self.kv.as_ref(), &mut background.gc.live_bytes, key, frame) {
            Ok(()) => Step::Nothing,
            Err(_) => Step::Aborted,
        }
    }
}

/// The step to report if `frames` cannot be staged.
fn refusal(state: &JournalState, frames: &[(ReplicaKey, Frame)]) -> Step {
    let needed_bytes = state.committer.segment_for_all(frames.iter().map(|(_, frame)| frame.length()));
    Step::Refused { needed_bytes }
}

fn index_failure(error: &KvError) -> Step {
    tracing::error!(%error, "cannot determine the live data of a journal segment");
    Step::Aborted
}
