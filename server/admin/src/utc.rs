//! Points in time, as text in UTC.

use std::time::Duration;

use quipu_sdk::Timestamp;
use quipu_sdk::units::{Precision, utc_text};

/// Formats a time as in RFC 3339. Returns `None` before 1970, and after the year 9999, with which that format ends.
pub fn utc(time: Timestamp) -> Option<String> {
    const END_OF_9999_MS: u64 = 253_402_300_800_000;
    let ms = u64::try_from(time.get()).ok()?;
    if ms >= END_OF_9999_MS {
        return None;
    }
    Some(utc_text(Duration::from_millis(ms), Precision::Seconds))
}

/// Describes the end of something that lasts until `time`.
pub fn until_text(time: Timestamp) -> String {
    utc(time).map_or_else(|| "without a time limit".to_owned(), |time| format!("until {time}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_printed_in_utc_unless_it_is_too_far() {
        assert_eq!(until_text(Timestamp::new(1_764_072_000_250)), "until 2025-11-25T12:00:00Z");
        assert_eq!(until_text(Timestamp::new(i64::MAX)), "without a time limit");
    }
}
