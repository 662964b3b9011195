//! Points in time, as given on the command line or in the console.

use std::str::FromStr;
use std::time::Duration;

use quipu_sdk::Timestamp;
use quipu_sdk::units::{self, UnitError};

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
    /// The text is a number with too many digits.
    #[error("expected at most {} ms since 1970", i64::MAX)]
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
            return Ok(Self::At(Timestamp::new(milliseconds)));
        }
        let (local, offset) = split_offset(text).ok_or(InvalidSince::Time)?;
        // A date stands for its midnight.
        let local = if local.len() == "2026-11-25".len() { format!("{local}T00:00:00") } else { local.to_owned() };
        let since_1970 = units::parse_utc(&local).ok_or(InvalidSince::Time)?;
        let milliseconds = i64::try_from(since_1970.as_millis()).map_err(|_| InvalidSince::Time)?;
        // Only the offset from UTC can lead to a time before 1970.
        Ok(Self::At(Timestamp::new(milliseconds - offset)))
    }
}

/// Splits `text` into the local time and its offset from UTC, in milliseconds. The offset is written as `Z`, `+01:00`,
/// `+0100` or `+01`, and is 0 if it is absent. Returns `None` if the offset is invalid.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let Some(time_index) = text.find(['T', ' ']) else { return Some((text, 0)) };
    if let Some(utc) = text.strip_suffix(['Z', 'z']) {
        return Some((utc, 0));
    }
    // The search for the sign starts behind the date, which contains dashes itself.
    let Some(sign_in_time) = text[time_index..].find(['+', '-']) else { return Some((text, 0)) };
    let sign_index = time_index + sign_in_time;
    let digits = text[sign_index + 1..].replacen(':', "", 1);
    if !matches!(digits.len(), 2 | 4) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (hours, minutes) = digits.split_at(2);
    let hours: i64 = hours.parse().ok()?;
    let minutes: i64 = if minutes.is_empty() { 0 } else { minutes.parse().ok()? };
    if hours > 23 || minutes > 59 {
        return None;
    }
    let offset = (hours * 60 + minutes) * 60_000;
    Some((&text[..sign_index], if text[sign_index..].starts_with('-') { -offset } else { offset }))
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
        assert_eq!(since("1970-01-01T00:00:00+01:00"), Ok(-3_600_000));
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
            "2025-11-25T12:00:00+",
            "2025-11-25T12:00:00+1",
            "2025-11-25T12:00:00+24:00",
            "2025-11-25T12:00:00+01:60",
            "2025-11-25T12:00:00+01:00:00",
            "2025-11-25T12:00:00 CET",
            "2025-11-25T12:00:00+ü1",
            "2025-11-25+01:00",
            "9223372036854775808",
        ] {
            assert!(text.parse::<Since>().is_err(), "{text:?}");
        }
    }
}
