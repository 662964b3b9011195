//! Brings the small entries of each log together, so that its history can be read with few, large reads.
//!
//! ```text
//!   segment 7, as it was written   │a1 b1 000│c1 000000│b2 a2 000│a3 c2 000│b3 000000│
//!   segment 8, sorted              │a1 a2 a3│b1 b2 b3│c1 c2│
//! ```
//!
//! A *sorted segment* has the format of any other. It follows its *source* in the journal, and has the next number. It
//! is written past the committer, so that no append waits for it. Consecutive small frames of a replica become one
//! frame, with one row in the index.
//!
//! If the source holds little else, the sorted segment *replaces* it, and so also takes over its other entries and its
//! state. Otherwise the source stays, and its large frames are not written again.
//!
//! A segment is sorted in these stages. The node asks for one step at a time, and so decides the pace.
//!
//! 1. [`schedule`] chooses a segment that has been full for a while, and [`method`] decides what to do with it.
//! 2. [`copy`] writes the sorted segment.
//! 3. Purged entries were left out. So the next stage waits until no crash can undo a purge.
//! 4. [`switch`] lists the sorted segment in the manifest, and then changes the index in one batch.
//! 5. A replaced source is reclaimed once the reads that may use it have ended.
//!
//! # Invariants
//! - A replay gives the same state with the source, with the source and the sorted segment, and, if that replaces the
//!   source, with the sorted segment alone.
//! - A source is reclaimed only after the changed index is on stable storage.
//! - A sorted segment is never sorted again.

mod copy;
mod method;
mod schedule;
mod switch;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use quipu_protocol::{LogId, point};

use super::Shared;
use super::entry::ReplicaKey;
use super::error::ReadError;
use super::manifest::Segment;
use super::write::committer::Event;
use crate::disk::{Lane, Operation};
use crate::kv::KvError;
use copy::Copying;
use method::Decision;
use schedule::Schedule;
use switch::Sorted;

/// Result of one step of the sorting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortProgress {
    /// No segment is due.
    Idle,
    /// The sorting waits for a commit, or for the end of reads. That takes a moment.
    Waiting,
    /// The step has done some work, and the next one can follow at once.
    Advanced {
        /// Number of segments that wait for their turn although they are due.
        due_segments: usize,
    },
}

/// Called once with the result.
pub type SortDone = Box<dyn FnOnce(SortProgress) + Send>;

/// Returns true if the retention of a log removes its entries within [`MAX_EXPIRY_WAIT`]. It is called on the
/// background lane.
pub type ExpiresSoon = Arc<dyn Fn(LogId) -> bool + Send + Sync>;

/// Longest time for which a segment stays unsorted because some of its entries expire soon.
pub const MAX_EXPIRY_WAIT: Duration = Duration::from_secs(600);

/// State of the sorting.
#[derive(Default)]
pub(super) struct Sorter {
    schedule: Schedule,
    stage: Stage,
    /// True if the last check has found too little free space for sorting.
    lacks_space: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The sorted segment is being written.
    Copying(Box<Copying>),
    /// The sorted segment is on stable storage. It can be listed once a durable mark follows all frames that were
    /// staged through `frame`.
    Settling { sorted: Box<Sorted>, frame: u64 },
    /// The manifest lists the sorted segment. The store has failed, so it is unknown whether the index names it.
    Switching(Box<Sorted>),
    /// The index no longer names `source`, but reads with a number below `barrier` may still use it.
    Replaced { source: Segment, barrier: u64 },
}

/// Reason why a segment cannot be sorted now. It stays as it is, and a later attempt begins anew.
#[derive(Debug, thiserror::Error)]
enum SortError {
    #[error("the disk has too little free space")]
    LowSpace,
    #[error("{key} has to be repaired first")]
    Damaged { key: ReplicaKey },
    #[error("some of its entries were truncated, repaired or relocated meanwhile")]
    Changed,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Index(#[from] KvError),
}

impl Sorter {
    /// Returns whether segment `id` may still be replaced by a sorted one, which would have no padding.
    pub(super) fn may_replace(&self, id: u64) -> bool {
        !self.lacks_space && self.schedule.is_pending(id)
    }
}

impl Shared {
    /// See [`Journal::sort`](super::Journal::sort).
    pub(super) fn sort(self: &Arc<Self>, now: Duration, expires_soon: ExpiresSoon, done: SortDone) {
        let shared = Arc::clone(self);
        // Passes the result from the task to the completion, which runs even if the task did not.
        let (send, receive) = sync_channel(1);
        let task = Operation::Task(Box::new(move || {
            let _ = send.send(shared.sort_step(now, expires_soon.as_ref()));
        }));
        let completion = Box::new(move |_| done(receive.try_recv().unwrap_or(SortProgress::Idle)));
        self.disk.submit(Lane::Background, task, completion);
    }

    fn sort_step(self: &Arc<Self>, now: Duration, expires_soon: &dyn Fn(LogId) -> bool) -> SortProgress {
        // Another journal may open the directory soon.
        if !self.lock().is_writing() {
            return SortProgress::Idle;
        }
        let stage = std::mem::take(&mut self.background().sorter.stage);
        let source = stage.source();
        let next = match stage {
            Stage::Idle => self.begin_sorting(now, expires_soon),
            Stage::Copying(copying) => self.continue_copying(copying),
            Stage::Settling { sorted, frame } => self.switch_if_settled(sorted, frame),
            // The next attempt to index segments resolves this.
            Stage::Switching(sorted) => Ok(Stage::Switching(sorted)),
            Stage::Replaced { source, barrier } => Ok(self.reclaim_replaced(source, barrier)),
        };
        // The schedule may have grown even if the step has failed.
        let unsorted_segments = self.background().sorter.schedule.len() as u64;
        self.lock().counters.unsorted_segments = unsorted_segments;
        let next = match next {
            Ok(next) => next,
            Err(error) => {
                self.abandon_sorting(source, &error);
                return SortProgress::Idle;
            }
        };
        let mut background = self.background();
        let due_segments = background.sorter.schedule.count_due(now);
        let progress = match next {
            Stage::Idle if due_segments == 0 || background.index_behind || self.kv.has_failed() => SortProgress::Idle,
            Stage::Switching(_) => SortProgress::Idle,
            Stage::Settling { .. } | Stage::Replaced { .. } => SortProgress::Waiting,
            Stage::Idle | Stage::Copying(_) => SortProgress::Advanced { due_segments },
        };
        background.sorter.stage = next;
        progress
    }

    /// Examines the next segment that is due, and begins to copy it if that is worthwhile.
    fn begin_sorting(
        self: &Arc<Self>,
        now: Duration,
        expires_soon: &dyn Fn(LogId) -> bool,
    ) -> Result<Stage, SortError> {
        self.seal_if_quiet(now, expires_soon);
        let Some(due) = self.next_due_segment(now)? else { return Ok(Stage::Idle) };
        let can_wait = due.age < MAX_EXPIRY_WAIT;
        let expires = |log| can_wait && expires_soon(log);
        match self.examine(due.segment, &expires)? {
            Decision::Leave => {
                self.background().sorter.schedule.remove(due.segment.id);
                // The padding of the segment counts as dead from now on.
                self.lock().may_free_quietly = true;
                Ok(Stage::Idle)
            }
            Decision::Wait => Ok(Stage::Idle),
            Decision::Sort { method, bytes } => {
                self.check_space_for_sorting(bytes)?;
                point!("sorting-begun");
                Ok(Stage::Copying(Box::new(Copying::begin(self, due.segment, method)?)))
            }
        }
    }

    fn continue_copying(self: &Arc<Self>, mut copying: Box<Copying>) -> Result<Stage, SortError> {
        self.check_space_for_sorting(0)?;
        self.check_is_not_collected(copying.source().id)?;
        if !copying.is_complete() {
            copying.step(self)?;
            return Ok(Stage::Copying(copying));
        }
        let sorted = Box::new(copying.finish(self)?);
        point!("sorted-segment-written");
        let frame = self.lock().committer.staged_through();
        self.switch_if_settled(sorted, frame)
    }

    /// Switches to the sorted segment if no crash can make the entries live again that it lacks. Otherwise requests
    /// the durable mark that ensures this.
    fn switch_if_settled(self: &Arc<Self>, sorted: Box<Sorted>, frame: u64) -> Result<Stage, SortError> {
        self.check_space_for_sorting(0)?;
        let mut state = self.lock();
        if state.committer.marked_through() < frame {
            state.step(Event::MarkWanted);
            drop(state);
            self.drive();
            return Ok(Stage::Settling { sorted, frame });
        }
        // The switch compares the sorted segment with the index, which has to cover all sealed segments for that.
        if !state.unindexed.is_empty() {
            return Ok(Stage::Settling { sorted, frame });
        }
        drop(state);
        self.switch(sorted)
    }

    fn reclaim_replaced(self: &Arc<Self>, source: Segment, barrier: u64) -> Stage {
        let state = self.lock();
        // The garbage collection reclaims it by itself if it is the oldest segment.
        if !state.segments.contains_key(&source.id) {
            return Stage::Idle;
        }
        if state.reads_before(barrier) {
            return Stage::Replaced { source, barrier };
        }
        drop(state);
        match self.reclaim(source) {
            Ok(()) => point!("sorted-source-reclaimed"),
            // The garbage collection or the next start removes it.
            Err(error) => tracing::error!(%error, segment = source.id, "cannot reclaim a journal segment"),
        }
        Stage::Idle
    }

    /// Removes what an attempt to sort the segment `source` has written. Its next attempt is scheduled already.
    fn abandon_sorting(&self, source: Option<Segment>, error: &SortError) {
        point!("sorting-abandoned");
        let segment = source.map(|source| source.id);
        let reason: &(dyn std::error::Error + 'static) = error;
        match error {
            SortError::LowSpace | SortError::Damaged { .. } | SortError::Changed => {
                tracing::debug!(reason, segment, "a journal segment is sorted later");
            }
            SortError::Read(_) | SortError::Disk(_) | SortError::Index(_) => {
                tracing::warn!(reason, segment, "cannot sort a journal segment; retrying later");
            }
        }
        self.lock().sorting_bytes = 0;
        if let Some(source) = source {
            self.remove_unlisted(source.sorted_id());
        }
    }

    /// Checks that `bytes` more can be written without taking space that appends will need.
    fn check_space_for_sorting(&self, bytes: u64) -> Result<(), SortError> {
        let state = self.lock();
        let is_tight = state.low_space.is_some() || state.no_space.is_some();
        drop(state);
        let needed = self.config.free_bytes_for_other_files().saturating_add(bytes);
        let lacks_space = is_tight || self.disk.free_bytes()? < needed;
        self.background().sorter.lacks_space = lacks_space;
        if lacks_space { Err(SortError::LowSpace) } else { Ok(()) }
    }

    /// Checks that the garbage collection has not copied entries of segment `id`, nor reclaimed it. A copy of a small
    /// frame must not lie inside a merged one.
    fn check_is_not_collected(&self, id: u64) -> Result<(), SortError> {
        let is_reached = self.background().gc.has_reached(id);
        if is_reached || !self.lock().segments.contains_key(&id) {
            return Err(SortError::Changed);
        }
        Ok(())
    }
}

impl Stage {
    /// The segment for which an unlisted sorted segment exists.
    fn source(&self) -> Option<Segment> {
        match self {
            Self::Copying(copying) => Some(copying.source()),
            Self::Settling { sorted, .. } => Some(sorted.source),
            Self::Idle | Self::Switching(_) | Self::Replaced { .. } => None,
        }
    }
}
