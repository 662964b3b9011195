//! Judges work queues by what their producers and workers have seen, and by their dead letters.
//!
//! A worker cannot see when its lock began, and a response may arrive long after that lock has ended. So the order in
//! which jobs arrive proves nothing. The checks rely on three other facts:
//!
//! - Of two deliveries of a job, the one with the higher attempt was locked later.
//! - A lock begins after its request was sent, and a renewal after the renewal was sent.
//! - Log time passes no faster than real time, unless a fault changes a clock. So a lock lasts at least for its time.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::violation::{Violation, require};

/// The outcome of an append, as its producer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The record's transaction is open or aborted.
    Uncommitted,
    /// The record may be stored.
    Unknown,
    Stored {
        offset: u64,
    },
}

/// A worker's answer that ends its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    Release,
    Reject,
    GiveBack,
}

/// One delivery of a job to a worker's program.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delivery {
    /// Position of the queue among those of the log.
    pub(crate) queue: usize,
    pub(crate) offset: u64,
    /// `None` if the job has bytes that no producer has sent.
    pub(crate) value: Option<u64>,
    pub(crate) attempt: u32,
    /// The lock has begun, or was renewed, at this time or later.
    pub(crate) locked_since: Duration,
    pub(crate) arrived_at: Duration,
    /// The answer, and the time at which it was sent.
    pub(crate) answer: Option<(Verdict, Duration)>,
    pub(crate) confirmed_at: Option<Duration>,
}

/// A record of the dead-letter log.
#[derive(Clone, Debug)]
pub(crate) struct Letter {
    /// Offset of its job.
    pub(crate) offset: u64,
    pub(crate) value: Option<u64>,
    pub(crate) attempts: u32,
    pub(crate) cause: String,
}

/// A queue that has finished all its jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinishedQueue {
    pub(crate) queue: usize,
    pub(crate) max_attempts: u32,
    /// Shortest real time of a lock. It is zero if a fault changes a clock.
    pub(crate) lock: Duration,
    /// Largest difference between the clocks of two hosts.
    pub(crate) tick: Duration,
    /// Records from this offset on have arrived too late to be judged.
    pub(crate) position: u64,
    /// The queue's own count of accepted jobs.
    pub(crate) accepted: u64,
    /// The queue's own count of the offsets that were trimmed before it had finished them.
    pub(crate) trimmed: u64,
    pub(crate) letters: Vec<Letter>,
}

/// Everything that the clients of the queues have seen, also before a crash.
#[derive(Default)]
pub(crate) struct Queues {
    /// The fate of each record, by its value.
    pub(crate) records: BTreeMap<u64, Fate>,
    pub(crate) deliveries: Vec<Delivery>,
    /// For each queue, the number of dead letters that were reported as sent back.
    pub(crate) sent_back: BTreeMap<usize, u64>,
    /// True once the creation of a queue has succeeded.
    pub(crate) is_created: bool,
    /// The last description of a queue that had not finished after the faults.
    pub(crate) unfinished: String,
}

/// Everything that is known about one job.
#[derive(Default)]
struct Trail<'a> {
    deliveries: Vec<&'a Delivery>,
    letters: Vec<&'a Letter>,
}

impl Queues {
    /// Checks the jobs of one queue, and returns the first broken promise.
    pub(crate) fn judge(&self, end: &FinishedQueue) -> Result<(), Violation> {
        let mut trails: BTreeMap<u64, Trail<'_>> = BTreeMap::new();
        for delivery in &self.deliveries {
            if delivery.queue == end.queue && delivery.offset < end.position {
                trails.entry(delivery.offset).or_default().deliveries.push(delivery);
            }
        }
        for letter in &end.letters {
            trails.entry(letter.offset).or_default().letters.push(letter);
        }
        let mut offsets_of_values: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for (offset, trail) in &trails {
            let value = self.check_content(*offset, trail)?;
            offsets_of_values.entry(value).or_default().insert(*offset);
            trail.check_locks(end)?;
            trail.check_confirmations(end)?;
            trail.check_letters(end)?;
        }
        self.check_nothing_is_lost(end, &trails, &offsets_of_values)?;
        self.check_sent_back(end, &offsets_of_values)
    }

    /// Checks that the job at `offset` is always the same committed record, and returns its value.
    fn check_content(&self, offset: u64, trail: &Trail<'_>) -> Result<u64, Violation> {
        let delivered = trail.deliveries.iter().map(|delivery| delivery.value);
        let values: BTreeSet<Option<u64>> = delivered.chain(trail.letters.iter().map(|letter| letter.value)).collect();
        let value = values.first().copied().flatten().filter(|value| self.records.contains_key(value));
        let (Some(value), 1) = (value, values.len()) else {
            let details = format!("the job at offset {offset} has had the values {values:?}");
            return Err(Violation::new("jobs-are-their-records", details));
        };
        require("aborted-records-are-no-jobs", self.records[&value] != Fate::Uncommitted, || {
            format!("the job at offset {offset} has the value {value}, whose transaction was not committed")
        })?;
        Ok(value)
    }

    /// Checks that each acknowledged record was a job, and that each job was accepted or is a dead letter.
    fn check_nothing_is_lost(
        &self,
        end: &FinishedQueue,
        trails: &BTreeMap<u64, Trail<'_>>,
        offsets_of_values: &BTreeMap<u64, BTreeSet<u64>>,
    ) -> Result<(), Violation> {
        let queue = end.queue;
        require("no-job-is-lost", end.trimmed == 0, || {
            format!("{} offsets were trimmed before queue {queue} had finished them", end.trimmed)
        })?;
        for (value, fate) in &self.records {
            let Fate::Stored { offset } = fate else { continue };
            let was_a_job = offsets_of_values.get(value).is_some_and(|offsets| offsets.contains(offset));
            require("no-job-is-lost", was_a_job, || {
                format!(
                    "queue {queue} has neither delivered the value {value} at offset {offset}, nor a dead letter of it"
                )
            })?;
        }
        let mut accepted = 0;
        for (offset, trail) in trails.iter().filter(|(_, trail)| trail.letters.is_empty()) {
            accepted += 1;
            require("no-job-is-lost", trail.deliveries.iter().any(|delivery| delivery.has(Verdict::Accept)), || {
                format!("the job at offset {offset} was not accepted, and is no dead letter: {:?}", trail.deliveries)
            })?;
        }
        let details =
            || format!("queue {queue} counts {} accepted jobs, and {accepted} are no dead letters", end.accepted);
        require("no-job-is-lost", end.accepted >= accepted, details)?;
        require("finished-jobs-stay-finished", end.accepted <= accepted, details)
    }

    /// Checks that each dead letter has become a job again at most once, and that those which were reported have.
    fn check_sent_back(
        &self,
        end: &FinishedQueue,
        offsets_of_values: &BTreeMap<u64, BTreeSet<u64>>,
    ) -> Result<(), Violation> {
        let mut sent_back = 0;
        for (value, offsets) in offsets_of_values {
            let letters = end.letters.iter().filter(|letter| letter.value == Some(*value)).count();
            sent_back += offsets.len() as u64 - 1;
            require("dead-letters-return-once", offsets.len() <= 1 + letters, || {
                format!("the value {value} was a job at the offsets {offsets:?}, and has {letters} dead letters")
            })?;
        }
        let reported = self.sent_back.get(&end.queue).copied().unwrap_or_default();
        require("dead-letters-return-once", reported <= sent_back, || {
            format!("{reported} dead letters were reported as sent back, and {sent_back} have become jobs")
        })
    }
}

impl Delivery {
    fn has(&self, verdict: Verdict) -> bool {
        self.answer.is_some_and(|(answer, _)| answer == verdict)
    }

    /// Earliest time at which the job can have gone to another worker, or become a dead letter by a timeout.
    fn free_from(&self, lock: Duration) -> Duration {
        let expiry = self.locked_since + lock;
        match self.answer {
            Some((Verdict::Release | Verdict::GiveBack, sent_at)) => expiry.min(sent_at),
            Some((Verdict::Accept | Verdict::Reject, _)) | None => expiry,
        }
    }
}

impl Trail<'_> {
    /// Checks that no two workers have had the job at the same time.
    fn check_locks(&self, end: &FinishedQueue) -> Result<(), Violation> {
        for (position, one) in self.deliveries.iter().enumerate() {
            for other in &self.deliveries[position + 1..] {
                let (earlier, later) = if one.attempt <= other.attempt { (one, other) } else { (other, one) };
                let are_apart = if earlier.attempt == later.attempt {
                    earlier.has(Verdict::GiveBack) || later.has(Verdict::GiveBack)
                } else {
                    earlier.free_from(end.lock) <= later.arrived_at + end.tick
                };
                require("jobs-are-locked-once", are_apart, || {
                    format!("locks last for {:?}, and {later:?} overlaps {earlier:?}", end.lock)
                })?;
            }
        }
        Ok(())
    }

    /// Checks that nothing has followed a confirmed acceptance or rejection.
    ///
    /// The SDK also confirms a repeated answer if the job was finished in another way, after the lock had expired. That
    /// is only possible if the lock can have expired, and the later one can have begun, before the confirmation.
    fn check_confirmations(&self, end: &FinishedQueue) -> Result<(), Violation> {
        for last in &self.deliveries {
            let is_final = last.has(Verdict::Accept) || last.has(Verdict::Reject);
            let Some(confirmed_at) = last.confirmed_at.filter(|_| is_final) else { continue };
            let finished_by = confirmed_at + end.tick;
            let may_have_expired = last.free_from(end.lock) <= finished_by;
            for later in self.deliveries.iter().filter(|delivery| delivery.attempt > last.attempt) {
                require("finished-jobs-stay-finished", may_have_expired && later.locked_since <= finished_by, || {
                    format!("{later:?} follows the confirmation of {last:?}")
                })?;
            }
            let is_as_answered = self.letters.is_empty() == last.has(Verdict::Accept);
            require("finished-jobs-stay-finished", is_as_answered || may_have_expired, || {
                format!("{last:?} was confirmed within its lock, and the job has the dead letters {:?}", self.letters)
            })?;
        }
        Ok(())
    }

    /// Checks that the job has at most one dead letter, and that its workers have given the cause for it.
    fn check_letters(&self, end: &FinishedQueue) -> Result<(), Violation> {
        require("dead-letters-are-stored-once", self.letters.len() <= 1, || {
            format!("one job has the dead letters {:?}", self.letters)
        })?;
        let Some(letter) = self.letters.first() else { return Ok(()) };
        // A late copy of a request can lock the job again under the same number. The answer to the earlier delivery then
        // ends that attempt.
        let was_answered = |verdict| {
            self.deliveries.iter().any(|delivery| delivery.attempt <= letter.attempts && delivery.has(verdict))
        };
        let has_used_all_attempts = letter.attempts == end.max_attempts;
        let has_cause = match letter.cause.as_str() {
            "rejected" => was_answered(Verdict::Reject),
            "released" => has_used_all_attempts && was_answered(Verdict::Release),
            "timed-out" => has_used_all_attempts,
            _ => false,
        };
        require("dead-letters-have-a-cause", has_cause, || {
            format!("a job has {} attempts, and {letter:?} follows {:?}", end.max_attempts, self.deliveries)
        })
    }
}

/// Checks that queues are `used` only if a finalization may have given the cluster their level.
pub(crate) fn check_level(used: bool, may_be_finalized: bool) -> Result<(), Violation> {
    require("queues-wait-for-their-level", !used || may_be_finalized, || {
        "a queue was created, or a disk has a command to one, and no finalization can have taken effect".to_owned()
    })
}
