//! Points in time, as given on the command line or in the console.

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use quipu_sdk::Timestamp;
use quipu_sdk::units::{self, UnitError};

/// The numbers besides 0 that count as milliseconds since 1970: those of the years from 2001 to 2286. A smaller one
/// may be a date with a time of day, such as 202611251200.
const PLAUSIBLE_MILLISECONDS: Range<i64> = 1_000_000_000_000..10_000_000_000_000;

/// A time, or a duration before now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// A time.
    At(Timestamp),
    /// A duration before now.
    Ago(Duration),
}

impl Since {
    /// Returns the absolute time. A duration is counted back from `now`.
    pub fn timestamp(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(timestamp) => timestamp,
            Self::Ago(span) => {
                let span = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
                Timestamp::new(now.get().saturating_sub(span))
            }
        }
    }
}

/// Error of a text that is neither a time nor a duration before now.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum InvalidSince {
    /// The text begins with a minus, but no duration follows.
    #[error("after the minus: {0}")]
    Duration(UnitError),
    /// The text is a number that is more likely a date without dashes, or seconds since 1970.
    #[error(
        "a number counts milliseconds since 1970, and needs 13 digits. Write a date with dashes, as in 2026-11-25, \
         and add 000 to seconds"
    )]
    Milliseconds,
    /// The date, the time of day or the offset from UTC is invalid, or the date is before 1970.
    #[error("expected a time such as 2026-11-25T12:00:00+01:00, a date from 1970 on, -5m, or milliseconds since 1970")]
    Time,
}

impl FromStr for Since {
    type Err = InvalidSince;

    fn from_str(text: &str) -> Result<Self, InvalidSince> {
        if let Some(span) = text.strip_prefix('-') {
            let span = units::parse_duration(span).map_err(InvalidSince::Duration)?;
            return Ok(Self::Ago(span));
        }
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            let milliseconds = text.parse().map_err(|_| InvalidSince::Milliseconds)?;
            if milliseconds != 0 && !PLAUSIBLE_MILLISECONDS.contains(&milliseconds) {
                return Err(InvalidSince::Milliseconds);
            }
            return Ok(Self::At(Timestamp::new(milliseconds)));
        }
        // A date stands for its midnight.
        let time = if text.len() == "2026-11-25".len() { format!("{text}T00:00:00") } else { text.to_owned() };
        let time = units::parse_time(&time).ok_or(InvalidSince::Time)?;
        let milliseconds = i64::try_from(time.since_1970.as_millis()).map_err(|_| InvalidSince::Time)?;
        Ok(Self::At(Timestamp::new(milliseconds)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_in_utc_has_an_offset_or_is_a_duration_before_now() {
        let now = Timestamp::new(1_764_072_000_000);
        let since = |text: &str| text.parse::<Since>().map(|since| since.timestamp(now).get());
        let noon = Ok(1_764_072_000_000);
        for text in [
            "2025-11-25T12:00:00Z",
            "2025-11-25T12:00:00",
            "2025-11-25 12:00:00z",
            "2025-11-25T13:00:00+01:00",
            "2025-11-25 17:30:00+0530",
            "2025-11-24T23:00:00-13",
            "1764072000000",
        ] {
            assert_eq!(since(text), noon, "{text}");
        }
        assert_eq!(since("2025-11-25 12:00:00.250"), Ok(1_764_072_000_250));
        assert_eq!(since("2025-11-25T11:00:00.250-01:00"), Ok(1_764_072_000_250));
        assert_eq!(since("2025-11-25"), Ok(1_764_072_000_000 - 12 * 3_600_000));
        assert_eq!((since("1970-01-01"), since("0")), (Ok(0), Ok(0)));
        assert_eq!(since("-5m"), Ok(1_764_072_000_000 - 300_000));
        assert_eq!(since("-1h30m"), Ok(1_764_072_000_000 - 5_400_000));
        assert_eq!(since("-500000000y"), Ok(1_764_072_000_000 - i64::MAX), "further back than there are times");
    }

    #[test]
    fn invalid_time_is_refused() {
        for text in [
            "",
            "-",
            "5m",
            "yesterday",
            "-5",
            "--5m",
            "12:00",
            "2025-13-01T00:00:00Z",
            "2025-13-01",
            "2025-11",
            "2025-11-25T12:00:00 CET",
            "20251125",
            "202511251200",
            "20251125120000",
            "1764072000",
            "2025-11-25+01:00",
            "9223372036854775808",
        ] {
            assert!(text.parse::<Since>().is_err(), "{text:?}");
        }
    }
}
