//! Times in UTC from 1970 to 9999, in the format of RFC 3339.

use std::time::Duration;

use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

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

/// Parses a time in UTC that is written without a zone, such as `2026-11-25T12:00:00` or `2026-11-25 12:00:00.25`, and
/// returns the time since 1970. Returns `None` for any other text, and for a time before 1970.
pub fn parse_utc(text: &str) -> Option<Duration> {
    let time = UtcDateTime::parse(&format!("{text}Z"), &Rfc3339).ok()?;
    let seconds = u64::try_from(time.unix_timestamp()).ok()?;
    Some(Duration::new(seconds, time.nanosecond()))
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
    fn only_a_whole_time_without_a_zone_is_parsed() {
        assert_eq!(parse_utc("2025-02-03T02:04:05"), Some(Duration::from_secs(1_738_548_245)));
        assert_eq!(parse_utc("1970-01-01 00:00:00.25"), Some(Duration::from_millis(250)));
        for text in ["", "2025-02-03", "2025-02-30T00:00:00", "2025-02-03T02:04:05Z", "1969-12-31T23:59:59.5"] {
            assert_eq!(parse_utc(text), None, "{text:?}");
        }
    }
}
