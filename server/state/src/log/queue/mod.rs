//! The state of one work queue: which records of its log are finished, and what the others wait for.
//!
//! ```text
//!            position                      next               last stable offset
//!   finished │ ▪ finished ▪ ▪ finished ▪   │ never delivered  │
//!              └ the unfinished jobs ──┘
//!
//!   never delivered ─▶ locked ─┬▶ finished          accepted
//!                        ▲     ├▶ dead ─▶ finished  rejected, or the last attempt has failed
//!                      ready ◀─┤                    released, returned, or the lock has expired
//!                        ▲     │
//!                     delayed ◀┘                    released with a delay
//! ```
//!
//! Only unfinished jobs take memory. So a job that stays unfinished holds up no other one, however far they get ahead.
//!
//! Locks are part of the replicated state, and end by log time. They survive a change of the leader, and each delivery is
//! counted. This module knows offsets only: the leader [reads](super::jobs) the records of the locked ones.
//!
//! # Invariants
//! - `next` only grows, and an offset before it never becomes unfinished again. So a finished job is never delivered.
//!   Only a [seek](Queue::seek) breaks this, at an operator's request.
//! - A job has one stage, and so at most one lock.

mod jobs;
mod snapshot;
mod work;

use quipu_protocol::{Offset, Timestamp, v1};

use jobs::Jobs;

pub use jobs::Holder;
pub(super) use jobs::{Job, Stage};
pub(super) use snapshot::adopt;

/// The bits of their ids that all queues of a log have in common. They tell a deleted queue of the same log from a queue of
/// another log. The ids of logs could not do that: a restore changes them, and other clusters use the same ones.
const SHARED_ID_BITS: u64 = u64::MAX << 32;

/// A work queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// Names the queue in the dead-letter log, which counts its dead letters. Never reused in the log.
    pub(super) number: u64,
    /// All settings.
    pub(super) config: v1::QueueConfig,
    /// Marks the queue's dead letters as its own. Unlike `number`, it stays the same in a restore.
    pub(super) id: u64,
    /// User that has chosen the dead-letter log; empty without access control.
    pub(super) dead_letter_user: String,
    /// First offset that was never delivered.
    next: Offset,
    /// No job from this offset on has lost a lock without its worker's answer. If such a job is finished, a worker that
    /// repeats its answer therefore knows that the first attempt has done that.
    lost_locks_end: Offset,
    jobs: Jobs,
    totals: v1::QueueTotals,
    /// Log time at which the last job has become a dead letter that is kept.
    pub(super) last_dead_letter_at: Option<Timestamp>,
    /// Log time at which the last unfinished record was trimmed.
    pub(super) last_trimmed_at: Option<Timestamp>,
}

/// The bounds that its log sets for the new jobs of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Supply {
    /// The log's last stable offset.
    pub(super) stable_end: Offset,
    /// Number of further unfinished jobs that the log has room for.
    pub(super) room: usize,
}

impl Queue {
    /// Creates a queue whose first job is at `start`.
    pub(super) fn new(number: u64, id: u64, config: v1::QueueConfig, user: &str, start: Offset) -> Self {
        Self {
            number,
            config,
            id,
            dead_letter_user: user.to_owned(),
            next: start,
            lost_locks_end: start,
            jobs: Jobs::default(),
            totals: v1::QueueTotals::default(),
            last_dead_letter_at: None,
            last_trimmed_at: None,
        }
    }

    /// Returns the id for a further queue of this one's log, given a `random` number.
    pub(super) const fn id_for_sibling(&self, random: u64) -> u64 {
        (self.id & SHARED_ID_BITS) | (random & !SHARED_ID_BITS)
    }

    /// Returns true if `id` belongs to another queue of this one's log, even if that was deleted.
    pub(super) const fn is_sibling_of(&self, id: u64) -> bool {
        id != self.id && id & SHARED_ID_BITS == self.id & SHARED_ID_BITS
    }

    /// The queue's settings, all of which are set.
    pub fn config(&self) -> &v1::QueueConfig {
        &self.config
    }

    /// User that has chosen the dead-letter log; empty without access control.
    pub fn dead_letter_user(&self) -> &str {
        &self.dead_letter_user
    }

    /// True if the log may need less space once the queue has finished further jobs.
    pub(super) fn decides_space(&self) -> bool {
        self.config.hold() || self.config.trim()
    }

    /// First offset that is not finished.
    pub fn position(&self) -> Offset {
        self.jobs.all().next().map_or(self.next, |(offset, _)| offset)
    }

    /// Number of the jobs that were delivered, and are not finished.
    pub(super) fn unfinished(&self) -> usize {
        self.jobs.len()
    }

    /// Number of the jobs that a worker could get now.
    pub(super) fn available(&self, supply: Supply) -> u64 {
        self.jobs.ready().len() as u64 + self.new_jobs(supply)
    }

    /// Number of the offsets that can be delivered now for the first time.
    fn new_jobs(&self, supply: Supply) -> u64 {
        let own_room = (self.config.max_unfinished() as usize).saturating_sub(self.jobs.len());
        self.undelivered(supply).min(own_room.min(supply.room) as u64)
    }

    fn undelivered(&self, supply: Supply) -> u64 {
        supply.stable_end.get().saturating_sub(self.next.get())
    }

    /// Returns true if `holder` numbers its locks, and some of them last.
    pub(super) fn has_locks_of(&self, holder: Holder) -> bool {
        holder.lock != 0 && self.jobs.locked_for(holder).next().is_some()
    }

    /// Log time at which the next lock or delay ends.
    pub(super) fn next_timer(&self) -> Option<Timestamp> {
        self.jobs.next_timer().map(|(until, _)| until)
    }

    /// The dead letters that are not in the dead-letter log yet, in the order of their sequences.
    pub(super) fn dead_letters(&self) -> impl ExactSizeIterator<Item = (Offset, &Job)> {
        self.jobs.dead().map(|(_, offset)| (offset, self.jobs.get(offset).expect("a dead letter is unfinished")))
    }

    /// Sequence of the next dead letter.
    pub(super) fn dead_letter_end(&self) -> u64 {
        self.totals.dead_letters
    }

    /// Finishes the dead letters with sequences before `end`.
    pub(super) fn finish_dead_letters(&mut self, end: u64) {
        let stored = self.jobs.dead().take_while(|(sequence, _)| *sequence < end);
        let stored: Vec<Offset> = stored.map(|(_, offset)| offset).collect();
        for offset in stored {
            self.jobs.remove(offset);
        }
    }

    /// Applies the settings that `change` names. If the queue has no dead-letter log then, its dead letters are
    /// discarded.
    pub(super) fn alter(&mut self, change: &v1::QueueConfig, user: &str) {
        self.config = self.config.changed_by(change);
        if change.dead_letter_log.is_some() {
            user.clone_into(&mut self.dead_letter_user);
        }
        if self.config.dead_letter_log().is_empty() {
            self.totals.discarded += self.jobs.dead().len() as u64;
            self.finish_dead_letters(u64::MAX);
        }
    }

    /// Makes the records before `start` finished, and all others new.
    pub(super) fn seek(&mut self, start: Offset) {
        assert_eq!(self.jobs.dead().len(), 0, "a seek loses no dead letters");
        self.lost_locks_end = self.lost_locks_end.max(self.next).max(start);
        self.next = start;
        self.jobs = Jobs::default();
    }

    /// Gives up the unfinished records before the log's new `start`, and counts them. There must be some.
    pub(super) fn on_trim(&mut self, start: Offset, now: Timestamp) {
        self.last_trimmed_at = Some(now);
        let trimmed: Vec<Offset> = self.jobs.within(Offset::ZERO..start).map(|(offset, _)| offset).collect();
        let undelivered = start.get().saturating_sub(self.next.get());
        self.totals.trimmed = self.totals.trimmed.saturating_add(trimmed.len() as u64 + undelivered);
        for offset in &trimmed {
            self.jobs.remove(*offset);
        }
        if !trimmed.is_empty() {
            self.lost_locks_end = self.lost_locks_end.max(start);
        }
        self.next = self.next.max(start);
    }

    /// Describes the queue, as far as it knows itself.
    pub(super) fn describe(&self, supply: Supply) -> v1::QueueDescription {
        let undelivered = self.undelivered(supply);
        v1::QueueDescription {
            id: self.id,
            config: Some(self.config.clone()),
            position: self.position().get(),
            waiting: self.jobs.ready().len() as u64 + undelivered,
            delayed: self.jobs.count_delayed() as u64,
            locked: self.jobs.count_locked() as u64,
            unstored_dead_letters: self.jobs.dead().len() as u64,
            workers: self.jobs.count_workers() as u64,
            is_full: undelivered > 0 && self.new_jobs(supply) == 0,
            totals: Some(self.totals),
            ..v1::QueueDescription::default()
        }
    }
}
