//! Disk usage of logs and nodes, described for operators.

use std::fmt;
use std::time::Duration;

use time::UtcDateTime;

use crate::{Timestamp, v1};

/// Disk space of a log on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// The log's name.
    pub log: String,
    /// Bytes of its batches.
    pub bytes: u64,
    /// Bytes of the chunks of its checkpoints and uploads.
    pub checkpoint_bytes: u64,
    /// The hold that keeps the log's records, if one keeps more than half of the log.
    pub hold: Option<DiskHold>,
    /// Reason why records are kept past their retention time. Set if the node leads the log.
    pub delay: Option<RetentionDelay>,
}

/// A hold that keeps much of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskHold {
    /// Name of its cursor.
    pub cursor: String,
    /// Time at which it ends.
    pub until: Timestamp,
}

/// Reason why a log keeps records that are older than `retention_ms` by the clock: time without a
/// leader, and jumps of clocks, do not count for their age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionDelay {
    /// Time that does not count towards the age of the oldest record that is kept for this reason.
    pub uncounted: Duration,
    /// Time at which they are trimmed.
    pub until: Timestamp,
}

impl RetentionDelay {
    /// Reads the fields `uncounted_ms` and `trimmed_at` of a message.
    pub fn of_fields(uncounted_ms: u64, trimmed_at: i64) -> Option<Self> {
        let delay = Self { uncounted: Duration::from_millis(uncounted_ms), until: Timestamp::new(trimmed_at) };
        (uncounted_ms > 0).then_some(delay)
    }

    /// Returns the fields `uncounted_ms` and `trimmed_at` of a message.
    pub fn fields(delay: Option<Self>) -> (u64, i64) {
        let fields = |delay: Self| {
            let uncounted_ms = u64::try_from(delay.uncounted.as_millis()).unwrap_or(u64::MAX);
            (uncounted_ms, delay.until.get())
        };
        delay.map(fields).unwrap_or_default()
    }
}

impl fmt::Display for RetentionDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { uncounted, until } = self;
        let why = "in which no node led the log, or by which a clock jumped";
        write!(f, "records past retention_ms are kept{}: {} do not count, {why}", Until(*until), TimeSpan(*uncounted))
    }
}

impl v1::DiskUsage {
    /// Creates the message for `usage`.
    pub fn of(usage: DiskUsage) -> Self {
        let DiskUsage { log, bytes, checkpoint_bytes, hold, delay } = usage;
        let (hold_cursor, hold_until) = hold.map(|hold| (hold.cursor, hold.until.get())).unwrap_or_default();
        let (uncounted_ms, trimmed_at) = RetentionDelay::fields(delay);
        Self { log, bytes, checkpoint_bytes, hold_cursor, hold_until, uncounted_ms, trimmed_at }
    }

    /// Converts the message.
    pub fn into_usage(self) -> DiskUsage {
        let Self { log, bytes, checkpoint_bytes, hold_cursor, hold_until, uncounted_ms, trimmed_at } = self;
        let hold = DiskHold { cursor: hold_cursor, until: Timestamp::new(hold_until) };
        let hold = Some(hold).filter(|hold| !hold.cursor.is_empty());
        DiskUsage { log, bytes, checkpoint_bytes, hold, delay: RetentionDelay::of_fields(uncounted_ms, trimmed_at) }
    }
}

impl fmt::Display for DiskUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, bytes, checkpoint_bytes, hold, .. } = self;
        match hold {
            Some(DiskHold { cursor, until }) => {
                write!(f, "{} of {log} are kept for {cursor}{}", ByteCount(*bytes), Until(*until))?;
            }
            None => write!(f, "{log} has {}", ByteCount(*bytes))?,
        }
        match checkpoint_bytes {
            0 => Ok(()),
            bytes => write!(f, ", and {} in checkpoints and archives", ByteCount(*bytes)),
        }
    }
}

/// A number of bytes, shown in the largest unit of which it has at least two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteCount(
    /// The number.
    pub u64,
);

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000)];
        match units.into_iter().find(|(_, size)| self.0 >= 2 * size) {
            Some((unit, size)) => write!(f, "{} {unit}", self.0 / size),
            None => write!(f, "{} bytes", self.0),
        }
    }
}

/// A duration, shown in the largest unit of which it has at least two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeSpan(
    /// The duration.
    pub Duration,
);

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1_000)];
        let ms = self.0.as_millis();
        match units.into_iter().find(|(_, length)| ms >= 2 * length) {
            Some((unit, length)) => write!(f, "{} {unit}", ms / length),
            None => write!(f, "{ms} ms"),
        }
    }
}

/// End of a hold in UTC, to the minute. Empty if the year has more than four digits.
struct Until(Timestamp);

impl fmt::Display for Until {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = UtcDateTime::from_unix_timestamp(self.0.get().div_euclid(1_000));
        let Some(date) = date.ok().filter(|date| date.year() <= 9999) else { return Ok(()) };
        write!(f, " until {} {} {}, {:02}:{:02} UTC", date.day(), date.month(), date.year(), date.hour(), date.minute())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_names_the_log_and_the_hold_that_keeps_it() {
        let hold = |until| Some(DiskHold { cursor: "nightly-report".to_owned(), until: Timestamp::new(until) });
        let said = |bytes, hold| {
            DiskUsage { log: "events".to_owned(), bytes, checkpoint_bytes: 0, hold, delay: None }.to_string()
        };
        assert_eq!(
            said(251_900_000, hold(1_800_178_259_999)),
            "251 MB of events are kept for nightly-report until 17 January 2027, 09:30 UTC"
        );
        assert_eq!(said(1_999, hold(i64::MAX)), "1999 bytes of events are kept for nightly-report");
        assert_eq!(said(2_000, None), "events has 2 kB");
        assert_eq!(said(u64::MAX, None), "events has 18446744 TB");
    }

    #[test]
    fn retention_delay_is_printed_and_rebuilt_from_its_fields() {
        let delay = RetentionDelay::of_fields(29 * 86_400_000 + 5, 1_800_178_259_999).expect("there is one");
        assert_eq!(
            delay.to_string(),
            "records past retention_ms are kept until 17 January 2027, 09:30 UTC: 29 days do not count, in which no \
             node led the log, or by which a clock jumped"
        );
        assert_eq!(RetentionDelay::fields(Some(delay)), (29 * 86_400_000 + 5, 1_800_178_259_999));
        let (uncounted_ms, trimmed_at) = RetentionDelay::fields(None);
        assert_eq!(RetentionDelay::of_fields(uncounted_ms, trimmed_at), None);
    }

    #[test]
    fn durations_are_in_the_largest_unit_with_at_least_two() {
        let said = |ms| TimeSpan(Duration::from_millis(ms)).to_string();
        assert_eq!(
            [0, 1_999, 2_000, 119_999, 7_199_999, 172_799_999, 172_800_000].map(said),
            ["0 ms", "1999 ms", "2 seconds", "119 seconds", "119 minutes", "47 hours", "2 days"]
        );
    }

    #[test]
    fn dates_are_computed_correctly() {
        let day = |days: i64| Until(Timestamp::new(days * 86_400_000)).to_string();
        assert_eq!(day(0), " until 1 January 1970, 00:00 UTC");
        assert_eq!(day(-1), " until 31 December 1969, 00:00 UTC");
        assert_eq!(day(11_016), " until 29 February 2000, 00:00 UTC");
        assert_eq!(day(11_017), " until 1 March 2000, 00:00 UTC");
        assert_eq!(day(20_818), " until 31 December 2026, 00:00 UTC");
    }
}
