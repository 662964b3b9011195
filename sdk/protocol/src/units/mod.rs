//! Sizes, durations and times as people write them: `10GB`, `1.5GiB`, `7d`, `1h30m`, `2026-11-25T12:00:00Z`.
//!
//! Flags, files, environment variables and the console's forms all use these parsers. A number may have a fraction,
//! underscores between its digits, and a space before its unit. The case of a unit does not matter.
//!
//! A text with two common meanings is refused: `10G` may be 10GB or 10GiB, and `5M` may be minutes or months.

mod utc;

use std::ops::RangeInclusive;
use std::time::Duration;

pub use utc::{ParsedTime, Precision, parse_time, utc_text};

/// A unit, with its value in bytes or in nanoseconds.
struct Unit {
    /// Its spellings. The first one is used for output.
    names: &'static [&'static str],
    value: u128,
}

const SIZE_UNITS: [Unit; 11] = [
    Unit { names: &["B", "byte", "bytes"], value: 1 },
    Unit { names: &["kB"], value: 1_000 },
    Unit { names: &["KiB", "Ki"], value: 1 << 10 },
    Unit { names: &["MB"], value: 1_000_000 },
    Unit { names: &["MiB", "Mi"], value: 1 << 20 },
    Unit { names: &["GB"], value: 1_000_000_000 },
    Unit { names: &["GiB", "Gi"], value: 1 << 30 },
    Unit { names: &["TB"], value: 1_000_000_000_000 },
    Unit { names: &["TiB", "Ti"], value: 1 << 40 },
    Unit { names: &["PB"], value: 1_000_000_000_000_000 },
    Unit { names: &["PiB", "Pi"], value: 1 << 50 },
];

const MILLISECOND: u128 = 1_000_000;
const SECOND: u128 = 1_000 * MILLISECOND;
const DAY: u128 = 86_400 * SECOND;

const TIME_UNITS: [Unit; 10] = [
    Unit { names: &["ns", "nsec", "nanosecond", "nanoseconds"], value: 1 },
    Unit { names: &["us", "µs", "usec", "microsecond", "microseconds"], value: 1_000 },
    Unit { names: &["ms", "msec", "millisecond", "milliseconds"], value: MILLISECOND },
    Unit { names: &["s", "sec", "secs", "second", "seconds"], value: SECOND },
    Unit { names: &["m", "min", "mins", "minute", "minutes"], value: 60 * SECOND },
    Unit { names: &["h", "hr", "hrs", "hour", "hours"], value: 3_600 * SECOND },
    Unit { names: &["d", "day", "days"], value: DAY },
    Unit { names: &["w", "week", "weeks"], value: 7 * DAY },
    // An average month has 30.44 days, and an average year 365.25.
    Unit { names: &["mo", "month", "months"], value: 3_044 * DAY / 100 },
    Unit { names: &["y", "yr", "year", "years"], value: 36_525 * DAY / 100 },
];

/// Reason why a text is not a size or a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnitError {
    /// The text is no number, or has no unit of size.
    #[error("expected a size such as 4096, 10GB or 1.5GiB (units: B, kB, MB, GB, TB, KiB, MiB, GiB, TiB)")]
    NotASize,
    /// The text is no number, or has no unit of time.
    #[error("expected a duration such as 500ms, 1h30m or 7d (units: ms, s, m, h, d, w, y)")]
    NotADuration,
    /// The unit of size may be a power of 1000 or of 1024.
    #[error("the unit {0} is ambiguous: write {0}B for powers of 1000, or {0}iB for powers of 1024")]
    AmbiguousSize(char),
    /// The unit of time is `M`.
    #[error("the unit M is ambiguous: write m for minutes, or mo for months")]
    AmbiguousDuration,
    /// The value has a fraction of the smallest unit that its setting can store, which is named here.
    #[error("expected a whole number of {0}")]
    Fraction(&'static str),
    /// The value does not fit into 64 bits.
    #[error("the value is too large: expected less than 2^64 {0}")]
    TooLarge(&'static str),
    /// The value is out of its range.
    #[error("expected {least} to {most}")]
    OutOfRange {
        /// Smallest value, with its unit.
        least: String,
        /// Largest value, with its unit.
        most: String,
    },
}

/// Parses a size into bytes. A number without a unit counts bytes. A size such as `0.1KiB` is rounded down.
///
/// # Errors
/// If the text is no size, is ambiguous, or does not fit into 64 bits.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let (number, name) = Number::split_off(text.trim()).ok_or(UnitError::NotASize)?;
    let unit = match name.to_ascii_uppercase().as_bytes() {
        [] => 1,
        [prefix @ (b'K' | b'M' | b'G' | b'T' | b'P')] => return Err(UnitError::AmbiguousSize(char::from(*prefix))),
        _ => value_of(name, &SIZE_UNITS).ok_or(UnitError::NotASize)?,
    };
    let bytes = number.times(unit);
    // A size is never rounded down to 0, which often means "no limit".
    if number.has_fraction() && (unit == 1 || bytes == 0) {
        return Err(UnitError::Fraction("bytes"));
    }
    u64::try_from(bytes).map_err(|_| UnitError::TooLarge("bytes"))
}

/// Parses a duration. Each of its numbers needs a unit, unless the whole text is `0`.
///
/// # Errors
/// If the text is no duration, is ambiguous, or has 2^64 seconds or more.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    if text.trim() == "0" {
        return Ok(Duration::ZERO);
    }
    let nanoseconds = nanoseconds(text, None)?;
    let seconds = u64::try_from(nanoseconds / SECOND).map_err(|_| UnitError::TooLarge("seconds"))?;
    let rest = u32::try_from(nanoseconds % SECOND).expect("it is below a billion");
    Ok(Duration::new(seconds, rest))
}

/// Parses a duration into milliseconds. A number without a unit counts milliseconds.
///
/// # Errors
/// If the text is no duration, is ambiguous, or is no whole number of milliseconds that fits into 64 bits.
pub fn parse_milliseconds(text: &str) -> Result<u64, UnitError> {
    whole_milliseconds(nanoseconds(text, Some(MILLISECOND))?)
}

/// Returns a parser like [`parse_size`] that accepts only the sizes in `range`.
pub fn size_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, UnitError> + Clone {
    move |text| check_range(parse_size(text)?, &range, size_text)
}

/// Returns a parser like [`parse_milliseconds`] that accepts only the milliseconds in `range`.
pub fn milliseconds_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, UnitError> + Clone {
    move |text| check_range(parse_milliseconds(text)?, &range, milliseconds_text)
}

/// Returns a parser of durations that accepts only the seconds in `range`. A number without a unit counts seconds.
pub fn seconds_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<Duration, UnitError> + Clone {
    let range_ms = range.start().saturating_mul(1_000)..=range.end().saturating_mul(1_000);
    move |text| {
        let milliseconds = whole_milliseconds(nanoseconds(text, Some(SECOND))?)?;
        check_range(milliseconds, &range_ms, milliseconds_text).map(Duration::from_millis)
    }
}

/// Formats a size exactly, in the largest unit that divides it: `10GB`, `1536MiB`. [`parse_size`] reads it back.
pub fn size_text(bytes: u64) -> String {
    exact_text(bytes.into(), &SIZE_UNITS)
}

/// Formats a duration exactly, in the largest unit up to days that divides it: `7d`, `90m`. [`parse_milliseconds`]
/// reads it back.
pub fn milliseconds_text(milliseconds: u64) -> String {
    let up_to_days = TIME_UNITS.partition_point(|unit| unit.value <= DAY);
    exact_text(u128::from(milliseconds) * MILLISECOND, &TIME_UNITS[..up_to_days])
}

/// Formats a duration in parts from days to milliseconds, such as `1h 30m 5s`. Less than a millisecond is left out.
/// [`parse_duration`] reads it back.
pub fn duration_text(duration: Duration) -> String {
    let units = TIME_UNITS.iter().filter(|unit| (MILLISECOND..=DAY).contains(&unit.value));
    let mut rest = duration.as_nanos();
    let mut parts = Vec::new();
    for unit in units.rev() {
        if rest >= unit.value {
            parts.push(format!("{}{}", rest / unit.value, unit.names[0]));
            rest %= unit.value;
        }
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

fn exact_text(value: u128, units: &[Unit]) -> String {
    match units.iter().rfind(|unit| value >= unit.value && value.is_multiple_of(unit.value)) {
        Some(unit) => format!("{}{}", value / unit.value, unit.names[0]),
        None => "0".to_owned(),
    }
}

fn check_range(value: u64, range: &RangeInclusive<u64>, text: fn(u64) -> String) -> Result<u64, UnitError> {
    if range.contains(&value) {
        return Ok(value);
    }
    Err(UnitError::OutOfRange { least: text(*range.start()), most: text(*range.end()) })
}

fn whole_milliseconds(nanoseconds: u128) -> Result<u64, UnitError> {
    let milliseconds = u64::try_from(nanoseconds / MILLISECOND).map_err(|_| UnitError::TooLarge("milliseconds"))?;
    if !nanoseconds.is_multiple_of(MILLISECOND) {
        return Err(UnitError::Fraction("milliseconds"));
    }
    Ok(milliseconds)
}

/// Adds up the parts of a duration such as `1h 30m`. A text that is only a number has the `plain_unit`, if there is one.
fn nanoseconds(text: &str, plain_unit: Option<u128>) -> Result<u128, UnitError> {
    let mut rest = text.trim();
    if let (Some((number, "")), Some(unit)) = (Number::split_off(rest), plain_unit) {
        return Ok(number.times(unit));
    }
    let mut sum = 0_u128;
    loop {
        let (number, after_number) = Number::split_off(rest).ok_or(UnitError::NotADuration)?;
        let name_end = after_number.find(|character: char| !character.is_alphabetic()).unwrap_or(after_number.len());
        let (name, after_name) = after_number.split_at(name_end);
        if name == "M" {
            return Err(UnitError::AmbiguousDuration);
        }
        let unit = value_of(name, &TIME_UNITS).ok_or(UnitError::NotADuration)?;
        sum = sum.saturating_add(number.times(unit));
        rest = after_name.trim_start();
        if rest.is_empty() {
            return Ok(sum);
        }
    }
}

fn value_of(name: &str, units: &[Unit]) -> Option<u128> {
    let has_name = |unit: &&Unit| unit.names.iter().any(|known| known.eq_ignore_ascii_case(name));
    units.iter().find(has_name).map(|unit| unit.value)
}

/// A decimal number that is not negative. It is no float, so that all 64 bits of a value are exact.
#[derive(Clone, Copy)]
struct Number {
    /// The part before the point. It saturates.
    whole: u128,
    /// The part behind the point, in billionths.
    billionths: u128,
}

impl Number {
    /// Maximum number of digits behind the point.
    const MAX_DECIMALS: u32 = 9;

    /// Returns the number at the beginning of `text`, and the text behind it and its spaces.
    fn split_off(text: &str) -> Option<(Self, &str)> {
        let is_part = |character: char| character.is_ascii_digit() || matches!(character, '.' | '_');
        let end = text.find(|character| !is_part(character)).unwrap_or(text.len());
        let digits = text[..end].replace('_', "");
        let (whole, decimals) = digits.split_once('.').unwrap_or((&digits, "0"));
        let missing_decimals = Self::MAX_DECIMALS.checked_sub(u32::try_from(decimals.len()).ok()?)?;
        let billionths = decimals.parse::<u128>().ok()? * 10_u128.pow(missing_decimals);
        if whole.is_empty() {
            return None;
        }
        // `whole` has only digits, so that it can fail only by being too large.
        let whole = whole.parse().unwrap_or(u128::MAX);
        Some((Self { whole, billionths }, text[end..].trim_start()))
    }

    const fn has_fraction(self) -> bool {
        self.billionths > 0
    }

    /// Multiplies it by the value of a unit, and rounds down. The result saturates.
    const fn times(self, unit: u128) -> u128 {
        let of_fraction = self.billionths * unit / 10_u128.pow(Self::MAX_DECIMALS);
        self.whole.saturating_mul(unit).saturating_add(of_fraction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_shown_in_parts_that_are_read_back() {
        for text in ["0s", "250ms", "1h 5s", "400d 23h 59m 59s 999ms"] {
            assert_eq!(parse_duration(text).map(duration_text).as_deref(), Ok(text));
        }
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("0", 0),
            ("1_000", 1_000),
            ("512 bytes", 512),
            ("10GB", 10_000_000_000),
            (" 10 gb ", 10_000_000_000),
            ("1.5GiB", 3 << 29),
            ("2Gi", 2 << 30),
            ("0.1KiB", 102),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (text, milliseconds) in [
            ("0", 0),
            ("250ms", 250),
            ("7d", 604_800_000),
            ("7 Days", 604_800_000),
            ("1w", 604_800_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("1h 30min", 5_400_000),
            ("1y", 31_557_600_000),
        ] {
            assert_eq!(parse_milliseconds(text), Ok(milliseconds), "{text}");
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
    }

    #[test]
    fn plain_number_has_the_unit_of_its_setting() {
        assert_eq!(parse_milliseconds("1500"), Ok(1_500));
        assert_eq!(seconds_in(1..=60)("1.5"), Ok(Duration::from_millis(1_500)));
        assert_eq!(parse_duration("1500"), Err(UnitError::NotADuration));
        assert_eq!(parse_milliseconds("1h30"), Err(UnitError::NotADuration));
    }

    #[test]
    fn doubtful_values_are_refused_with_their_reason() {
        for text in ["", "GB", "-1", "+1", "1,5GB", "1.GB", ".5GB", "1.2.3GB", "1e3", "7d", "1GB 1MB", "1 1", "٣"] {
            assert_eq!(parse_size(text), Err(UnitError::NotASize), "{text}");
        }
        for text in ["", "d", "-1s", "1,5h", "10GB", "1h-1m", "1d.", "0.0000000001s"] {
            assert_eq!(parse_milliseconds(text), Err(UnitError::NotADuration), "{text}");
        }
        assert_eq!(parse_size("10g"), Err(UnitError::AmbiguousSize('G')));
        assert_eq!(parse_duration("6M"), Err(UnitError::AmbiguousDuration));
        assert_eq!(parse_size("1.5"), Err(UnitError::Fraction("bytes")));
        assert_eq!(parse_size("0.0001kB"), Err(UnitError::Fraction("bytes")));
        assert_eq!(parse_milliseconds("500us"), Err(UnitError::Fraction("milliseconds")));
        assert_eq!(parse_size("16384PiB"), Err(UnitError::TooLarge("bytes")));
        let huge = "9".repeat(50);
        assert_eq!(parse_duration(&format!("{huge}y {huge}y")), Err(UnitError::TooLarge("seconds")));
    }

    #[test]
    fn value_out_of_range_is_refused_with_the_range() {
        assert_eq!(size_in(1..=1 << 20)("1MiB"), Ok(1 << 20));
        assert_eq!(size_in(1..=1 << 20)("2MB").unwrap_err().to_string(), "expected 1B to 1MiB");
        assert_eq!(milliseconds_in(200..=300_000)("199").unwrap_err().to_string(), "expected 200ms to 5m");
        assert_eq!(seconds_in(1..=86_400)("25h").unwrap_err().to_string(), "expected 1s to 1d");
    }

    #[test]
    fn formatted_values_are_exact() {
        assert_eq!([10_000_000_000, 3 << 29, 1_001].map(size_text), ["10GB", "1536MiB", "1001B"]);
        assert_eq!([604_800_000, 5_400_000, 1_001].map(milliseconds_text), ["7d", "90m", "1001ms"]);
        for value in [0, 1, 1_000, 1_024, 86_400_000, 1 << 63, u64::MAX] {
            assert_eq!(parse_size(&size_text(value)), Ok(value));
            assert_eq!(parse_milliseconds(&milliseconds_text(value)), Ok(value));
        }
    }
}
