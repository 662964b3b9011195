//! The jobs that a queue has delivered and not finished, with an index for each way to find them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quipu_formats::stored::dead_letter::Cause;
use quipu_protocol::{Offset, Timestamp};

/// The holder of a lock: a worker, and the number that it has given to the locks of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The number that the worker has chosen for itself.
    pub worker: u64,
    /// The number of the locks; 0 if the worker does not number them.
    pub lock: u64,
}

/// An unfinished job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::log) struct Job {
    /// Number of deliveries so far.
    pub(in crate::log) attempts: u32,
    pub(in crate::log) stage: Stage,
}

/// The event that an unfinished job waits for. All times are log times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::log) enum Stage {
    /// It waits for a worker.
    Ready,
    /// It waits for the end of its delay.
    Delayed { until: Timestamp },
    /// It waits for its worker's answer. A renewal extends the lock by `duration_ms`, which the worker knows from the delivery.
    Locked { holder: Holder, until: Timestamp, duration_ms: u64 },
    /// It waits to be written to the dead-letter log.
    Dead { sequence: u64, cause: Cause, reason: String },
}

/// The unfinished jobs of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Jobs {
    /// All jobs. The other fields are derived from them.
    by_offset: BTreeMap<Offset, Job>,
    ready: BTreeSet<Offset>,
    /// The delayed and the locked jobs, by the end of their delay or lock.
    timers: BTreeSet<(Timestamp, Offset)>,
    locked: BTreeSet<(Holder, Offset)>,
    /// The dead letters, by their sequence.
    dead: BTreeSet<(u64, Offset)>,
}

impl Jobs {
    /// Adds the job at `offset`, which must not be unfinished already.
    pub(super) fn insert(&mut self, offset: Offset, job: Job) {
        match job.stage {
            Stage::Ready => {
                self.ready.insert(offset);
            }
            Stage::Delayed { until } => {
                self.timers.insert((until, offset));
            }
            Stage::Locked { holder, until, .. } => {
                self.timers.insert((until, offset));
                self.locked.insert((holder, offset));
            }
            Stage::Dead { sequence, .. } => {
                self.dead.insert((sequence, offset));
            }
        }
        let replaced = self.by_offset.insert(offset, job);
        assert!(replaced.is_none(), "the job at {offset} is in two stages");
    }

    /// Removes the job at `offset`, which has to be unfinished.
    pub(super) fn remove(&mut self, offset: Offset) -> Job {
        let job = self.by_offset.remove(&offset).expect("the job is unfinished");
        let was_indexed = match job.stage {
            Stage::Ready => self.ready.remove(&offset),
            Stage::Delayed { until } => self.timers.remove(&(until, offset)),
            Stage::Locked { holder, until, .. } => {
                self.timers.remove(&(until, offset));
                self.locked.remove(&(holder, offset))
            }
            Stage::Dead { sequence, .. } => self.dead.remove(&(sequence, offset)),
        };
        assert!(was_indexed, "the job at {offset} is missing from the index of its stage");
        job
    }

    pub(super) fn len(&self) -> usize {
        self.by_offset.len()
    }

    /// All jobs, by offset.
    pub(super) fn all(&self) -> impl Iterator<Item = (Offset, &Job)> {
        self.by_offset.iter().map(|(offset, job)| (*offset, job))
    }

    /// The jobs with these offsets.
    pub(super) fn within(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Offset, &Job)> {
        let offsets = offsets.start..offsets.end.max(offsets.start);
        self.by_offset.range(offsets).map(|(offset, job)| (*offset, job))
    }

    /// The jobs that wait for a worker, by offset.
    pub(super) fn ready(&self) -> impl ExactSizeIterator<Item = Offset> {
        self.ready.iter().copied()
    }

    /// The job whose lock or delay ends first, and that time.
    pub(super) fn next_timer(&self) -> Option<(Timestamp, Offset)> {
        self.timers.first().copied()
    }

    /// The jobs that are locked for `holder`, by offset.
    pub(super) fn locked_for(&self, holder: Holder) -> impl Iterator<Item = Offset> {
        self.locked_between(holder, holder)
    }

    /// The jobs that are locked for `worker`, under any number.
    pub(super) fn locked_for_worker(&self, worker: u64) -> impl Iterator<Item = Offset> {
        self.locked_between(Holder { worker, lock: 0 }, Holder { worker, lock: u64::MAX })
    }

    fn locked_between(&self, first: Holder, last: Holder) -> impl Iterator<Item = Offset> {
        self.locked.range((first, Offset::ZERO)..=(last, Offset::new(u64::MAX))).map(|(_, offset)| *offset)
    }

    /// The dead letters with their sequences, in that order.
    pub(super) fn dead(&self) -> impl ExactSizeIterator<Item = (u64, Offset)> {
        self.dead.iter().copied()
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Job> {
        self.by_offset.get(&offset)
    }

    pub(super) fn count_locked(&self) -> usize {
        self.locked.len()
    }

    pub(super) fn count_delayed(&self) -> usize {
        self.timers.len() - self.locked.len()
    }

    /// Number of the workers that have a lock.
    pub(super) fn count_workers(&self) -> usize {
        let workers: BTreeSet<u64> = self.locked.iter().map(|(holder, _)| holder.worker).collect();
        workers.len()
    }
}
