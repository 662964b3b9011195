//! Applies a worker's step to a queue: its acknowledgements, and its request for jobs.

use std::ops::Range;

use quipu_formats::stored;
use quipu_formats::stored::dead_letter::Cause;
use quipu_protocol::v1::{Acknowledgement, AcknowledgementOutcome as Outcome, Verdict};
use quipu_protocol::{Offset, Timestamp, point};
use quipu_raft::types::{LockedOffset, Worked};

use super::{Holder, Job, Queue, Stage, Supply};

impl Queue {
    /// Applies a step at the log time `now`.
    ///
    /// 1. Locks and delays end if their time has passed.
    /// 2. The offsets without records are skipped.
    /// 3. The acknowledgements are applied, and then the verdict for the worker's remaining jobs.
    /// 4. Jobs are locked for the worker.
    pub(in crate::log) fn work(&mut self, work: &stored::QueueWork, supply: Supply, now: Timestamp) -> Worked {
        // The jobs that this step finishes leave their room to those that it locks.
        let limit = supply.room + self.jobs.len();
        self.expire(now);
        for span in &work.skipped {
            self.skip(Offset::new(span.start)..Offset::new(span.end).min(supply.stable_end));
        }
        let outcomes = self.acknowledge_all(work, now);
        if work.remaining() != Verdict::Unspecified {
            let answer = Acknowledgement { verdict: work.remaining, ..Acknowledgement::default() };
            let remaining: Vec<Offset> = self.jobs.locked_for_worker(work.worker).collect();
            for offset in remaining {
                self.on_lock_lost(offset);
                self.answer(offset, &answer, now);
            }
        }
        let holder = Holder { worker: work.worker, lock: work.lock };
        let supply = Supply { room: limit - self.jobs.len(), ..supply };
        let locked = self.lock(holder, work.max_jobs as usize, supply, now);
        Worked { outcomes, locked, lock_ms: self.config.lock_ms(), max_attempts: self.config.max_attempts() }
    }

    /// Ends the locks and the delays whose time has passed at `now`.
    pub(in crate::log) fn expire(&mut self, now: Timestamp) {
        while let Some((until, offset)) = self.jobs.next_timer()
            && until <= now
        {
            let Job { attempts, stage } = self.jobs.remove(offset);
            let was_locked = matches!(stage, Stage::Locked { .. });
            if was_locked {
                point!("job-lock-expired");
                self.on_lock_lost(offset);
            }
            if was_locked && attempts >= self.config.max_attempts() {
                self.give_up(offset, attempts, Cause::TimedOut, "", now);
            } else {
                self.jobs.insert(offset, Job { attempts, stage: Stage::Ready });
            }
        }
    }

    /// Records that the lock of the job at `offset` ends without an answer that names the job.
    fn on_lock_lost(&mut self, offset: Offset) {
        self.lost_locks_end = self.lost_locks_end.max(offset.next());
    }

    /// Finishes `offsets`, which have no record for this queue. Dead letters among them keep their place in the sequence.
    fn skip(&mut self, offsets: Range<Offset>) {
        let living = self.jobs.within(offsets.clone()).filter(|(_, job)| !matches!(job.stage, Stage::Dead { .. }));
        let skipped: Vec<Offset> = living.map(|(offset, _)| offset).collect();
        for offset in skipped {
            self.jobs.remove(offset);
        }
        if offsets.contains(&self.next) {
            self.next = offsets.end;
        }
    }

    /// Applies the acknowledgements of `work` in order, and returns their outcomes.
    fn acknowledge_all(&mut self, work: &stored::QueueWork, now: Timestamp) -> Vec<Outcome> {
        let answers = &work.acknowledgements;
        if work.is_atomic && answers.iter().any(|answer| self.outcome_of(answer, work.worker) != Outcome::Applied) {
            // The worker can still tell from the outcomes that an earlier attempt has finished its jobs.
            let unapplied = |answer| match self.outcome_of(answer, work.worker) {
                Outcome::Finished => Outcome::Finished,
                _ => Outcome::NotLocked,
            };
            return answers.iter().map(unapplied).collect();
        }
        let mut outcomes = Vec::with_capacity(answers.len());
        for answer in answers {
            let outcome = self.outcome_of(answer, work.worker);
            if outcome == Outcome::Applied {
                let offsets = offsets_of(answer);
                for offset in offsets.start.get()..offsets.end.get() {
                    self.answer(Offset::new(offset), answer, now);
                }
            }
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Returns the outcome that an `answer` of `worker` would have now.
    fn outcome_of(&self, answer: &Acknowledgement, worker: u64) -> Outcome {
        let offsets = offsets_of(answer);
        if offsets.end > self.next {
            return Outcome::NotLocked;
        }
        let mut locked = 0;
        for (_, job) in self.jobs.within(offsets.clone()) {
            match job.stage {
                Stage::Locked { holder, .. } if holder.worker == worker && [0, holder.lock].contains(&answer.lock) => {
                    locked += 1;
                }
                Stage::Dead { .. } => {}
                Stage::Ready | Stage::Delayed { .. } | Stage::Locked { .. } => return Outcome::NotLocked,
            }
        }
        if locked == offsets.end.since(offsets.start) {
            Outcome::Applied
        } else if locked == 0 && offsets.start >= self.lost_locks_end {
            Outcome::Finished
        } else {
            Outcome::NotLocked
        }
    }

    /// Applies the verdict of `answer` to the locked job at `offset`.
    fn answer(&mut self, offset: Offset, answer: &Acknowledgement, now: Timestamp) {
        let Job { attempts, stage } = self.jobs.remove(offset);
        let Stage::Locked { holder, duration_ms, .. } = stage else {
            panic!("the job at {offset} is answered without a lock")
        };
        match answer.verdict() {
            Verdict::Accept => self.totals.accepted += 1,
            Verdict::Reject => self.give_up(offset, attempts, Cause::Rejected, &answer.reason, now),
            Verdict::Release if attempts >= self.config.max_attempts() => {
                self.give_up(offset, attempts, Cause::Released, &answer.reason, now);
            }
            Verdict::Release if answer.delay_ms > 0 => {
                let stage = Stage::Delayed { until: after(now, answer.delay_ms) };
                self.jobs.insert(offset, Job { attempts, stage });
            }
            Verdict::Release => self.jobs.insert(offset, Job { attempts, stage: Stage::Ready }),
            Verdict::Renew => self.jobs.insert(offset, Job { attempts, stage: locked_for(holder, duration_ms, now) }),
            Verdict::Return => {
                self.jobs.insert(offset, Job { attempts: attempts.saturating_sub(1), stage: Stage::Ready });
            }
            Verdict::Unspecified => unreachable!("a command with an unknown verdict is not applied"),
        }
    }

    /// Makes a dead letter of the job at `offset`, which was removed from its former stage.
    fn give_up(&mut self, offset: Offset, attempts: u32, cause: Cause, reason: &str, now: Timestamp) {
        let sequence = self.totals.dead_letters;
        self.totals.dead_letters += 1;
        if self.config.dead_letter_log().is_empty() {
            self.totals.discarded += 1;
            return;
        }
        self.last_dead_letter_at = Some(now);
        let stage = Stage::Dead { sequence, cause, reason: reason.to_owned() };
        self.jobs.insert(offset, Job { attempts, stage });
    }

    /// Locks up to `max_jobs` offsets for `holder`: first the ready jobs, then new ones. If the request was applied
    /// before, renews and returns its locks instead.
    fn lock(&mut self, holder: Holder, max_jobs: usize, supply: Supply, now: Timestamp) -> Vec<LockedOffset> {
        let stage = locked_for(holder, self.config.lock_ms(), now);
        let is_repeated = self.has_locks_of(holder);
        let known: Vec<Offset> = if is_repeated {
            self.jobs.locked_for(holder).take(max_jobs).collect()
        } else {
            self.jobs.ready().take(max_jobs).collect()
        };
        let mut locked = Vec::with_capacity(known.len());
        for offset in known {
            let Job { mut attempts, .. } = self.jobs.remove(offset);
            if is_repeated {
                point!("job-request-repeated");
            } else {
                self.totals.redelivered += u64::from(attempts > 0);
                attempts = attempts.saturating_add(1);
            }
            self.jobs.insert(offset, Job { attempts, stage: stage.clone() });
            locked.push(LockedOffset { offset, attempt: attempts });
        }
        if is_repeated {
            return locked;
        }
        let new_jobs = self.new_jobs(supply).min((max_jobs - locked.len()) as u64);
        for _ in 0..new_jobs {
            let offset = self.next;
            self.next = offset.next();
            self.jobs.insert(offset, Job { attempts: 1, stage: stage.clone() });
            locked.push(LockedOffset { offset, attempt: 1 });
        }
        locked
    }
}

/// Returns the stage of a job whose lock begins at `now`.
fn locked_for(holder: Holder, duration_ms: u64, now: Timestamp) -> Stage {
    Stage::Locked { holder, until: after(now, duration_ms), duration_ms }
}

/// The offsets that `answer` is for. No log reaches the largest offset, at which they are cut off.
fn offsets_of(answer: &Acknowledgement) -> Range<Offset> {
    let end = answer.offset.saturating_add(u64::from(answer.following) + 1);
    Offset::new(answer.offset)..Offset::new(end)
}

fn after(now: Timestamp, ms: u64) -> Timestamp {
    Timestamp::new(now.get().saturating_add_unsigned(ms))
}
