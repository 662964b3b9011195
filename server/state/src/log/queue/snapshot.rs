//! A queue in a snapshot of its log, and in a backup. Decoding checks every bound.

use std::collections::BTreeSet;

use quipu_formats::stored::{self, unfinished_job};
use quipu_protocol::queues::{MAX_REASON_BYTES, MAX_UNFINISHED};
use quipu_protocol::{Offset, OffsetRange, Timestamp, v1};
use quipu_raft::machine::MachineError;

use super::jobs::Jobs;
use super::{Holder, Job, Queue, Stage};

/// Upper bound of a queue's totals that count single jobs. Larger values are corrupt.
const MAX_TOTAL: u64 = 1 << 62;

impl Queue {
    pub(in crate::log) fn snapshot(&self) -> stored::Queue {
        stored::Queue {
            number: self.number,
            config: Some(self.config.clone()),
            id: self.id,
            dead_letter_user: self.dead_letter_user.clone(),
            next: self.next.get(),
            lost_locks_end: self.lost_locks_end.get(),
            unfinished: self.jobs.all().map(|(offset, job)| encode(offset, job)).collect(),
            totals: Some(self.totals),
            last_dead_letter_at: self.last_dead_letter_at.map(Timestamp::get),
            last_trimmed_at: self.last_trimmed_at.map(Timestamp::get),
        }
    }

    /// Returns the queue as a backup keeps it. Its workers and its log's time will be gone then, so locks and delays are
    /// left out. So are the reasons of dead letters, which could make the state too large for a restore.
    pub(in crate::log) fn export(&self) -> stored::Queue {
        let mut queue = stored::Queue { last_dead_letter_at: None, last_trimmed_at: None, ..self.snapshot() };
        for job in &mut queue.unfinished {
            match &mut job.stage {
                Some(unfinished_job::Stage::Dead(letter)) => letter.reason.clear(),
                Some(unfinished_job::Stage::Locked(_)) => {
                    job.attempts = job.attempts.saturating_sub(1);
                    job.stage = None;
                }
                Some(unfinished_job::Stage::DelayedUntil(_)) | None => job.stage = None,
            }
        }
        queue
    }

    /// Checks and decodes a queue of a log that has `range`.
    pub(in crate::log) fn from_snapshot(queue: stored::Queue, range: OffsetRange) -> Result<Self, MachineError> {
        let config = queue.config.filter(v1::QueueConfig::is_complete).ok_or_else(|| refuse("a setting is missing"))?;
        config.check().map_err(|error| refuse(error.message))?;
        let totals = queue.totals.unwrap_or_default();
        if totals.accepted.max(totals.redelivered).max(totals.dead_letters).max(totals.discarded) > MAX_TOTAL {
            return Err(refuse("a total is larger than it can be"));
        }
        let next = Offset::new(queue.next);
        if !(range.start()..=range.end()).contains(&next) {
            return Err(refuse(format!("its next offset {next} is outside of {range}")));
        }
        if queue.unfinished.len() > *MAX_UNFINISHED.end() as usize {
            return Err(refuse(format!("it has {} unfinished jobs", queue.unfinished.len())));
        }
        let mut jobs = Jobs::default();
        let mut sequences = BTreeSet::new();
        let mut lowest = range.start();
        for job in queue.unfinished {
            let offset = Offset::new(job.offset);
            if !(lowest..next).contains(&offset) {
                return Err(refuse(format!("the job at {offset} is not in its place")));
            }
            lowest = offset.next();
            let job = decode(job)?;
            if let Stage::Dead { sequence, .. } = job.stage
                && (sequence >= totals.dead_letters || !sequences.insert(sequence))
            {
                return Err(refuse(format!("the dead letter at {offset} cannot have the sequence {sequence}")));
            }
            jobs.insert(offset, job);
        }
        if jobs.dead().len() > 0 && config.dead_letter_log().is_empty() {
            return Err(refuse("it has dead letters, and no log for them"));
        }
        let last_dead_letter_at = queue.last_dead_letter_at.map(Timestamp::new);
        let last_trimmed_at = queue.last_trimmed_at.map(Timestamp::new);
        let lost_locks_end = Offset::new(queue.lost_locks_end);
        let stored::Queue { number, id, dead_letter_user, .. } = queue;
        Ok(Self {
            number,
            config,
            id,
            dead_letter_user,
            next,
            lost_locks_end,
            jobs,
            totals,
            last_dead_letter_at,
            last_trimmed_at,
        })
    }
}

/// Adapts a queue of a backup to a restored log that has `range`, and returns the queue's position. `user` restores it.
pub(in crate::log) fn adopt(queue: &mut stored::Queue, range: OffsetRange, user: &str) -> Offset {
    queue.next = queue.next.clamp(range.start().get(), range.end().get());
    queue.lost_locks_end = queue.next;
    queue.unfinished.retain(|job| range.contains(Offset::new(job.offset)));
    user.clone_into(&mut queue.dead_letter_user);
    Offset::new(queue.unfinished.first().map_or(queue.next, |job| job.offset))
}

fn encode(offset: Offset, job: &Job) -> stored::UnfinishedJob {
    let stage = match &job.stage {
        Stage::Ready => None,
        Stage::Delayed { until } => Some(unfinished_job::Stage::DelayedUntil(until.get())),
        Stage::Locked { holder, until, duration_ms } => {
            let lock = stored::JobLock {
                worker: holder.worker,
                lock: holder.lock,
                until: until.get(),
                duration_ms: *duration_ms,
            };
            Some(unfinished_job::Stage::Locked(lock))
        }
        Stage::Dead { sequence, cause, reason } => {
            let letter = stored::DeadLetter { sequence: *sequence, cause: (*cause).into(), reason: reason.clone() };
            Some(unfinished_job::Stage::Dead(letter))
        }
    };
    stored::UnfinishedJob { offset: offset.get(), attempts: job.attempts, stage }
}

fn decode(job: stored::UnfinishedJob) -> Result<Job, MachineError> {
    let stage = match job.stage {
        None => Stage::Ready,
        Some(unfinished_job::Stage::DelayedUntil(until)) => Stage::Delayed { until: Timestamp::new(until) },
        Some(unfinished_job::Stage::Locked(stored::JobLock { worker, lock, until, duration_ms })) => {
            Stage::Locked { holder: Holder { worker, lock }, until: Timestamp::new(until), duration_ms }
        }
        Some(unfinished_job::Stage::Dead(stored::DeadLetter { sequence, cause, reason })) => {
            if reason.len() > MAX_REASON_BYTES {
                return Err(refuse(format!("the reason of a dead letter has {} bytes", reason.len())));
            }
            let cause = stored::dead_letter::Cause::try_from(cause).map_err(refuse)?;
            Stage::Dead { sequence, cause, reason }
        }
    };
    Ok(Job { attempts: job.attempts, stage })
}

fn refuse(reason: impl ToString) -> MachineError {
    MachineError::new("a queue of a log's snapshot", reason.to_string())
}
