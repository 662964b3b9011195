//! The time of a recovery target.

use std::str::FromStr;
use std::time::Duration;

use quipu_sdk::Timestamp;
use quipu_sdk::units::{Precision, parse_time, utc_text};

use crate::wire::postgres_time;

/// A time from 1970 to 9999. Parsed from RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetTime {
    since_1970: Duration,
}

/// Text that is not a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid time {0:?}: expected one with a zone, such as 2026-01-31T12:00:00Z or 2026-01-31T13:00:00.5+01:00")]
pub struct InvalidTime(String);

impl TargetTime {
    /// Converts a timestamp; `None` if it is out of range.
    pub fn of(timestamp: Timestamp) -> Option<Self> {
        Self::checked(Duration::from_millis(timestamp.get().try_into().ok()?))
    }

    /// Converts a [time of PostgreSQL](crate::wire::postgres_time); `None` if it is out of range.
    pub(super) fn of_postgres(micros: i64) -> Option<Self> {
        let micros = micros.checked_sub(postgres_time(Timestamp::new(0)))?;
        Self::checked(Duration::from_micros(micros.try_into().ok()?))
    }

    /// Returns the time in whole milliseconds.
    pub(super) fn timestamp(self) -> Timestamp {
        let millis = self.since_1970.as_millis();
        Timestamp::new(millis.try_into().unwrap_or(i64::MAX))
    }

    /// Returns RFC 3339 in UTC, with microseconds.
    pub fn rfc3339(self) -> String {
        utc_text(self.since_1970, Precision::Microseconds)
    }

    fn checked(since_1970: Duration) -> Option<Self> {
        const YEAR_10000_SECONDS: u64 = 253_402_300_800;
        (since_1970.as_secs() < YEAR_10000_SECONDS).then_some(Self { since_1970 })
    }

    fn parse(text: &str) -> Option<Self> {
        let time = parse_time(text).filter(|time| time.has_zone)?;
        Self::checked(time.since_1970)
    }
}

impl FromStr for TargetTime {
    type Err = InvalidTime;

    fn from_str(text: &str) -> Result<Self, InvalidTime> {
        Self::parse(text).ok_or_else(|| InvalidTime(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_needs_a_zone_and_is_converted_to_utc() {
        let utc = |text: &str| text.parse().ok().map(TargetTime::rfc3339);
        for text in ["2026-01-31T12:00:00.5Z", "2026-01-31T13:30:00.5+01:30", "2026-01-31 07:00:00.5-05"] {
            assert_eq!(utc(text).as_deref(), Some("2026-01-31T12:00:00.500000Z"), "{text}");
        }
        for text in ["2026-01-31T12:00:00", "2026-01-31T12:00:00Z01", "1970-01-01T00:00:00+01", "now"] {
            assert_eq!(utc(text), None, "{text}");
        }
    }
}
