//! The terms of work queues that nodes and clients share: limits, settings, and the headers of dead letters.
//!
//! A log refuses a stored queue whose settings are outside of these ranges. So a wider range needs a new level.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;

use crate::{LogName, v1};

/// Range of the time for which a job is locked, in ms.
pub const LOCK_MS: RangeInclusive<u64> = 100..=12 * 60 * 60 * 1_000;

/// Range of the number of deliveries after which a job becomes a dead letter.
pub const MAX_ATTEMPTS: RangeInclusive<u32> = 1..=10_000;

/// Range of the number of jobs that a queue has delivered and not finished.
pub const MAX_UNFINISHED: RangeInclusive<u32> = 1..=25_000;

/// Maximum number of jobs that one request locks, and of the acknowledgements in one request.
pub const MAX_JOBS: u32 = 1_000;

/// Longest delay of a released job, in ms.
pub const MAX_DELAY_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// Maximum size of the reason that a worker gives for a failure, in bytes.
pub const MAX_REASON_BYTES: usize = 200;

/// Names of the headers that queues add to records. Numbers are written in decimal digits.
pub mod headers {
    /// Prefix of all headers that describe a dead letter.
    pub const DEAD_LETTER: &str = "quipu.dead-letter.";
    /// Name of the log that the job came from.
    pub const LOG: &str = "quipu.dead-letter.log";
    /// Name of the queue.
    pub const QUEUE: &str = "quipu.dead-letter.queue";
    /// Id of the queue, in decimal digits.
    pub const QUEUE_ID: &str = "quipu.dead-letter.queue-id";
    /// Offset of the job in its log.
    pub const OFFSET: &str = "quipu.dead-letter.offset";
    /// Timestamp of the job, in ms since 1970. It is missing if the job's record could not be read.
    pub const TIMESTAMP: &str = "quipu.dead-letter.timestamp";
    /// Number of deliveries.
    pub const ATTEMPTS: &str = "quipu.dead-letter.attempts";
    /// `rejected`, `released` or `timed-out`.
    pub const CAUSE: &str = "quipu.dead-letter.cause";
    /// The worker's text. It is missing if there was none.
    pub const REASON: &str = "quipu.dead-letter.reason";
    /// Prefix of the further headers that the dead letters of a share group have (KIP-1191).
    pub const KAFKA_DEAD_LETTER: &str = "__dlq.errors.";
    /// Name of the only queue of its log that delivers a record. A dead letter that is sent back has it.
    pub const ONLY_QUEUE: &str = "quipu.only-queue";
    /// Id of that queue. It shows that the name means nothing in another log, to which a program may have copied the record.
    pub const ONLY_QUEUE_ID: &str = "quipu.only-queue-id";

    /// Returns true if the header `key` tells of the past of a job, and is no part of its content.
    pub fn is_added_by_queues(key: &str) -> bool {
        key.starts_with(DEAD_LETTER) || key.starts_with(KAFKA_DEAD_LETTER) || key.starts_with(ONLY_QUEUE)
    }
}

impl v1::QueueConfig {
    /// Returns the settings that a new queue of the log `log` has unless its creator names others.
    pub fn defaults_for(log: &LogName) -> Self {
        Self {
            lock_ms: Some(30_000),
            max_attempts: Some(5),
            max_unfinished: Some(10_000),
            dead_letter_log: Some(format!("{log}.dead")),
            hold: Some(true),
            trim: Some(false),
        }
    }

    /// Returns these settings, with those that `change` names in their place.
    #[must_use]
    pub fn changed_by(&self, change: &Self) -> Self {
        Self {
            lock_ms: change.lock_ms.or(self.lock_ms),
            max_attempts: change.max_attempts.or(self.max_attempts),
            max_unfinished: change.max_unfinished.or(self.max_unfinished),
            dead_letter_log: change.dead_letter_log.clone().or_else(|| self.dead_letter_log.clone()),
            hold: change.hold.or(self.hold),
            trim: change.trim.or(self.trim),
        }
    }

    /// Returns true if all settings are named.
    pub const fn is_complete(&self) -> bool {
        matches!(
            self,
            Self {
                lock_ms: Some(_),
                max_attempts: Some(_),
                max_unfinished: Some(_),
                dead_letter_log: Some(_),
                hold: Some(_),
                trim: Some(_),
            }
        )
    }

    /// Checks the settings that are named.
    ///
    /// # Errors
    /// For the first one that is out of its range.
    pub fn check(&self) -> Result<(), v1::Error> {
        check_range("lock_ms", self.lock_ms, &LOCK_MS)?;
        check_range("max_attempts", self.max_attempts, &MAX_ATTEMPTS)?;
        check_range("max_unfinished", self.max_unfinished, &MAX_UNFINISHED)?;
        self.dead_letters_go_to()?;
        Ok(())
    }

    /// Returns the dead-letter log; `None` if none is named.
    ///
    /// # Errors
    /// If its name is invalid.
    pub fn dead_letters_go_to(&self) -> Result<Option<LogName>, v1::Error> {
        match self.dead_letter_log() {
            "" => Ok(None),
            name => name.parse().map(Some).map_err(|error| v1::Error::invalid_argument("dead_letter_log", error)),
        }
    }
}

/// Writes the settings that are named, such as `lock_ms 30000, trim true`.
impl Display for v1::QueueConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = [
            self.lock_ms.map(|ms| format!("lock_ms {ms}")),
            self.max_attempts.map(|attempts| format!("max_attempts {attempts}")),
            self.max_unfinished.map(|jobs| format!("max_unfinished {jobs}")),
            self.dead_letter_log.as_ref().map(|log| format!("dead_letter_log {log:?}")),
            self.hold.map(|holds| format!("hold {holds}")),
            self.trim.map(|trims| format!("trim {trims}")),
        ];
        f.write_str(&settings.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

impl v1::Acknowledgement {
    /// Checks the verdict, the delay and the reason.
    ///
    /// # Errors
    /// If one of them is missing or too large.
    pub fn check(&self) -> Result<(), v1::Error> {
        if self.verdict() == v1::Verdict::Unspecified {
            let reason = format!("{} is none: expected accept, release, reject, renew or return", self.verdict);
            return Err(v1::Error::invalid_argument("verdict", reason));
        }
        if self.delay_ms > MAX_DELAY_MS {
            return Err(v1::Error::too_large("max_delay_ms", MAX_DELAY_MS, self.delay_ms));
        }
        if self.reason.len() > MAX_REASON_BYTES {
            return Err(v1::Error::too_large("max_reason_bytes", MAX_REASON_BYTES as u64, self.reason.len() as u64));
        }
        Ok(())
    }
}

/// Returns the beginning of `reason` that an acknowledgement has room for.
pub fn shortened_reason(reason: &str) -> String {
    reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned()
}

fn check_range<T: PartialOrd + Display>(
    field: &str,
    value: Option<T>,
    range: &RangeInclusive<T>,
) -> Result<(), v1::Error> {
    match value {
        Some(value) if !range.contains(&value) => {
            Err(v1::Error::invalid_argument(field, format!("{value} is not from {} to {}", range.start(), range.end())))
        }
        _ => Ok(()),
    }
}
