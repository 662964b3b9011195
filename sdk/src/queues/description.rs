//! The settings of a work queue, and its description.

use std::time::Duration;

use quipu_protocol::queues::{LOCK_MS, MAX_ATTEMPTS, MAX_UNFINISHED};
use quipu_protocol::v1::queue_start::{At, End};
use quipu_protocol::{LogName, Offset, QueueName, UserName, v1};

use crate::config::{ConfigError, at_least, at_most, within};
use crate::options::setters;
use crate::wire::{MalformedResponse, TryFromMessage};

/// Settings of a queue. `None` stands for the default in [`Queue::create`](crate::Queue::create), and for no change in
/// [`Queue::alter`](crate::Queue::alter).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueConfig {
    /// Time for which a job is locked for its worker, from 100 ms to 12 hours. Default: 30 s.
    pub lock: Option<Duration>,
    /// Number of deliveries after which a job becomes a dead letter, from 1 to 10,000. Default: 5.
    pub max_attempts: Option<u32>,
    /// Maximum number of jobs that were delivered and are not finished, from 1 to 25,000. Default: 10,000.
    pub max_unfinished: Option<u32>,
    /// The log that gets the dead letters. It is created if it does not exist. `Some(None)` discards them. Default: the name
    /// of the queue's log, followed by `.dead`.
    pub dead_letter_log: Option<Option<LogName>>,
    /// Keeps unfinished records from retention and from key compaction. Default: true.
    pub hold: Option<bool>,
    /// Deletes the records that all queues of the log have finished. Default: false.
    pub trim: Option<bool>,
}

setters!(QueueConfig {
    lock: impl Into<Option<Duration>>,
    max_attempts: impl Into<Option<u32>>,
    max_unfinished: impl Into<Option<u32>>,
    hold: impl Into<Option<bool>>,
    trim: impl Into<Option<bool>>,
});

impl QueueConfig {
    /// Names the log for dead letters. `None` discards them.
    #[must_use]
    pub fn dead_letter_log(self, log: impl Into<Option<LogName>>) -> Self {
        Self { dead_letter_log: Some(log.into()), ..self }
    }

    /// Checks the ranges of the settings, as the cluster does.
    ///
    /// # Errors
    /// For the first setting that is out of its range.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some(lock) = self.lock {
            at_least("lock", lock, Duration::from_millis(*LOCK_MS.start()))?;
            at_most("lock", lock, Duration::from_millis(*LOCK_MS.end()))?;
        }
        let counts = [
            ("max_attempts", self.max_attempts, MAX_ATTEMPTS),
            ("max_unfinished", self.max_unfinished, MAX_UNFINISHED),
        ];
        for (field, count, range) in counts {
            if let Some(count) = count {
                within(field, count as usize, *range.start() as usize, *range.end() as usize)?;
            }
        }
        Ok(())
    }

    pub(super) fn on_wire(&self) -> v1::QueueConfig {
        v1::QueueConfig {
            lock_ms: self.lock.map(|lock| u64::try_from(lock.as_millis()).unwrap_or(u64::MAX)),
            max_attempts: self.max_attempts,
            max_unfinished: self.max_unfinished,
            dead_letter_log: self
                .dead_letter_log
                .as_ref()
                .map(|log| log.as_ref().map(LogName::to_string).unwrap_or_default()),
            hold: self.hold,
            trim: self.trim,
        }
    }
}

/// The offset at which a queue begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueStart {
    /// The log's start: all its records are jobs.
    #[default]
    Start,
    /// The log's last stable offset: only later records are jobs.
    End,
    /// An offset from the log's start to its end.
    Offset(Offset),
}

impl QueueStart {
    pub(super) const fn on_wire(self) -> v1::QueueStart {
        let at = match self {
            Self::Start => None,
            Self::End => Some(At::End(End {})),
            Self::Offset(offset) => Some(At::Offset(offset.get())),
        };
        v1::QueueStart { at }
    }
}

/// State of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDescription {
    /// Its name.
    pub name: QueueName,
    /// A random number, which its dead letters carry. A later queue of the same name has another one, and a restored queue
    /// has that of its original.
    pub id: u64,
    /// User that has created it; `None` without access control, and after a restore.
    pub owner: Option<UserName>,
    /// See [`QueueConfig::lock`](QueueConfig#structfield.lock).
    pub lock: Duration,
    /// See [`QueueConfig::max_attempts`](QueueConfig#structfield.max_attempts).
    pub max_attempts: u32,
    /// See [`QueueConfig::max_unfinished`](QueueConfig#structfield.max_unfinished).
    pub max_unfinished: u32,
    /// The log that gets the dead letters; `None` if they are discarded.
    pub dead_letter_log: Option<LogName>,
    /// See [`QueueConfig::hold`](QueueConfig#structfield.hold).
    pub hold: bool,
    /// See [`QueueConfig::trim`](QueueConfig#structfield.trim).
    pub trim: bool,
    /// All records before this offset are finished.
    pub position: Offset,
    /// Number of jobs that wait for a worker. Offsets without a record count too, until the queue reaches them: markers of
    /// transactions, aborted records, and compacted ones.
    pub waiting: u64,
    /// Number of jobs that were released with a delay, which has not passed yet.
    pub delayed: u64,
    /// Number of jobs that are locked.
    pub locked: u64,
    /// Number of dead letters that are not in the dead-letter log yet.
    pub unstored_dead_letters: u64,
    /// Reason why the last attempt to store them has failed, if it has.
    pub dead_letter_problem: Option<String>,
    /// Time since the last job has become a dead letter; `None` if there is none, or if all were sent back since.
    pub dead_letter_age: Option<Duration>,
    /// Time since the last record was trimmed before the queue had finished it; `None` if there is none.
    pub trimmed_age: Option<Duration>,
    /// Number of workers that have a lock.
    pub workers: u64,
    /// Time since the oldest unfinished record was appended; `None` if there is none, or if the time cannot be read now.
    pub oldest_age: Option<Duration>,
    /// True if the queue holds its unfinished records now.
    pub is_holding: bool,
    /// True if new records wait only because too many jobs are unfinished.
    pub is_full: bool,
    /// Numbers of jobs since its creation.
    pub totals: QueueTotals,
}

/// Numbers of jobs since the creation of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueTotals {
    /// Jobs that were accepted.
    pub accepted: u64,
    /// Deliveries other than the first one of a job.
    pub redelivered: u64,
    /// Jobs that were rejected, or have used up their attempts.
    pub dead_letters: u64,
    /// Those of the dead letters that were discarded, because the queue had no log for them.
    pub discarded: u64,
    /// Offsets that were trimmed from the log before the queue had finished them.
    pub trimmed: u64,
}

impl QueueDescription {
    /// Number of the jobs that are not finished, at whatever stage.
    pub const fn unfinished(&self) -> u64 {
        self.waiting.saturating_add(self.delayed).saturating_add(self.locked).saturating_add(self.unstored_dead_letters)
    }
}

impl TryFromMessage<v1::QueueDescription> for QueueDescription {
    fn of(queue: v1::QueueDescription) -> Result<Self, MalformedResponse> {
        let config = queue.config.unwrap_or_default();
        let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let v1::QueueTotals { accepted, redelivered, dead_letters, discarded, trimmed } =
            queue.totals.unwrap_or_default();
        Ok(Self {
            name: queue.name.parse()?,
            id: queue.id,
            owner: non_empty(queue.owner).map(|owner| owner.parse()).transpose()?,
            lock: Duration::from_millis(config.lock_ms()),
            max_attempts: config.max_attempts(),
            max_unfinished: config.max_unfinished(),
            hold: config.hold(),
            trim: config.trim(),
            dead_letter_log: config.dead_letter_log.and_then(non_empty).map(|log| log.parse()).transpose()?,
            position: Offset::new(queue.position),
            waiting: queue.waiting,
            delayed: queue.delayed,
            locked: queue.locked,
            unstored_dead_letters: queue.unstored_dead_letters,
            dead_letter_problem: non_empty(queue.dead_letter_problem),
            dead_letter_age: queue.dead_letter_age_ms.map(Duration::from_millis),
            trimmed_age: queue.trimmed_age_ms.map(Duration::from_millis),
            workers: queue.workers,
            oldest_age: queue.oldest_age_ms.map(Duration::from_millis),
            is_holding: queue.is_holding,
            is_full: queue.is_full,
            totals: QueueTotals { accepted, redelivered, dead_letters, discarded, trimmed },
        })
    }
}
