//! Times in UTC from 1970 to 9999, in the format of RFC 3339.

use std::time::Duration;

use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcDateTime};

/// The last time that RFC 3339 can express, in nanoseconds since 1970. It is the end of the year 9999.
const LAST_NANOSECOND: i128 = 253_402_300_800 * 1_000_000_000 - 1;

/// Smallest unit that [`utc_text`] shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Precision {
    /// As in `2026-11-25T12:00:00Z`.
    Seconds,
    /// As in `2026-11-25T12:00:00.250Z`.
    Milliseconds,
    /// As in `2026-11-25T12:00:00.250000Z`.
    Microseconds,
}

/// Formats a time as in RFC 3339, rounded down to `precision`. A time after the year 9999 is shown as the end of that year.
pub fn utc_text(since_1970: Duration, precision: Precision) -> String {
    let nanoseconds = i128::try_from(since_1970.as_nanos()).unwrap_or(i128::MAX).min(LAST_NANOSECOND);
    let time = UtcDateTime::from_unix_timestamp_nanos(nanoseconds).unwrap_or(UtcDateTime::MAX);
    let fraction = match precision {
        Precision::Seconds => String::new(),
        Precision::Milliseconds => format!(".{:03}", time.millisecond()),
        Precision::Microseconds => format!(".{:06}", time.microsecond()),
    };
    let date = format!("{}-{:02}-{:02}", time.year(), u8::from(time.month()), time.day());
    format!("{date}T{:02}:{:02}:{:02}{fraction}Z", time.hour(), time.minute(), time.second())
}

/// Result of [`parse_time`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParsedTime {
    /// The time since the start of 1970 in UTC.
    pub since_1970: Duration,
    /// False if the text has no zone, and was therefore taken as UTC.
    pub has_zone: bool,
}

/// Parses a date with a time of day, such as `2026-11-25T12:00:00Z` or `2026-11-25 13:00:00.25+01`.
///
/// The zone is `Z`, `+01:00`, `+0100`, `+01`, or absent. Returns `None` for any other text, and for a time before 1970.
pub fn parse_time(text: &str) -> Option<ParsedTime> {
    // The library takes any character as the separator, and would read the date 2026-11-25+01:00:00 as one o'clock.
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let zone_start = rest.find(['Z', 'z', '+', '-']).unwrap_or(rest.len());
    let (time_of_day, zone) = rest.split_at(zone_start);
    let whole_zone = match (zone.len(), zone.split_at_checked("+01".len())) {
        (0, _) => "Z".to_owned(),
        (3, _) => format!("{zone}:00"),
        (5, Some((hours, minutes))) => format!("{hours}:{minutes}"),
        _ => zone.to_owned(),
    };
    let time = OffsetDateTime::parse(&format!("{date}T{time_of_day}{whole_zone}"), &Rfc3339).ok()?;
    let seconds = u64::try_from(time.unix_timestamp()).ok()?;
    Some(ParsedTime { since_1970: Duration::new(seconds, time.nanosecond()), has_zone: !zone.is_empty() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_rounded_down_and_ends_with_the_year_9999() {
        let time = Duration::new(1_738_548_245, 9_876_543);
        assert_eq!(utc_text(time, Precision::Seconds), "2025-02-03T02:04:05Z");
        assert_eq!(utc_text(time, Precision::Milliseconds), "2025-02-03T02:04:05.009Z");
        assert_eq!(utc_text(time, Precision::Microseconds), "2025-02-03T02:04:05.009876Z");
        assert_eq!(utc_text(Duration::MAX, Precision::Milliseconds), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn time_is_parsed_with_any_spelling_of_its_zone() {
        let since_1970 = Duration::from_millis(1_738_548_245_250);
        assert_eq!(parse_time("2025-02-03 02:04:05.25"), Some(ParsedTime { since_1970, has_zone: false }));
        for text in [
            "2025-02-03T02:04:05.25Z",
            "2025-02-03t02:04:05.25z",
            "2025-02-03T03:34:05.25+01:30",
            "2025-02-03T03:34:05.25+0130",
            "2025-02-02 21:04:05.25-05",
        ] {
            assert_eq!(parse_time(text), Some(ParsedTime { since_1970, has_zone: true }), "{text}");
        }
    }

    #[test]
    fn malformed_time_is_refused() {
        for text in ["", "2025-02-03", "2025-02-30T00:00:00", "2025-02-03+07:00:00", "1969-12-31T23:59:59.5"] {
            assert_eq!(parse_time(text), None, "{text:?}");
        }
        for zone in ["+", "+1", "++1", "+:01", "+010:0", "+01:+5", "+24:00", "+01:60", "+ü1", "+1ü1", "Z01", " CET"] {
            assert_eq!(parse_time(&format!("2025-02-03T02:04:05{zone}")), None, "{zone:?}");
        }
    }
}
