//! Identifiers of a place in the WAL: database cluster, timeline and LSN.

use std::num::NonZeroU32;
use std::str::FromStr;

/// Log sequence number: the position of a byte in the WAL. Written as `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)]
pub struct Lsn(u64);

/// Text that is not an LSN.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid LSN {0:?}: expected two hexadecimal numbers of up to 8 digits, such as 16/B374D848")]
pub struct InvalidLsn(String);

impl Lsn {
    /// `0/0`, which PostgreSQL uses for "none".
    pub const ZERO: Self = Self(0);

    /// Creates the LSN of the byte with this number.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// Number of the byte.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the LSN that is `bytes` later. Saturates.
    #[must_use]
    pub const fn advance(self, bytes: usize) -> Self {
        Self(self.0.saturating_add(bytes as u64))
    }

    /// Returns the bytes from `earlier` to this LSN; 0 if `earlier` is later.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the number of bytes from `earlier` to this LSN, but at most `limit`. The result is a `usize`, for
    /// slicing.
    pub fn since_at_most(self, earlier: Self, limit: usize) -> usize {
        usize::try_from(self.since(earlier)).map_or(limit, |bytes| bytes.min(limit))
    }
}

impl FromStr for Lsn {
    type Err = InvalidLsn;

    fn from_str(text: &str) -> Result<Self, InvalidLsn> {
        let halves = text.split_once('/').and_then(|(high, low)| parse_hex_u32(high).zip(parse_hex_u32(low)));
        let (high, low) = halves.ok_or_else(|| InvalidLsn(text.to_owned()))?;
        Ok(Self(u64::from(high) << 32 | u64::from(low)))
    }
}

/// Parses 1 to 8 hexadecimal digits.
pub(super) fn parse_hex_u32(text: &str) -> Option<u32> {
    // `from_str_radix` alone would also accept a leading `+`, and any number of leading zeros.
    if text.len() > 8 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u32::from_str_radix(text, 16).ok()
}

/// Number of a timeline, from 1 on. Each promotion starts a timeline with a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::FromStr)]
pub struct TimelineId(NonZeroU32);

impl TimelineId {
    /// Timeline of a new database cluster. It has no history file.
    pub const FIRST: Self = Self(NonZeroU32::MIN);

    /// Returns the timeline with this number; `None` for 0.
    pub fn new(value: u32) -> Option<Self> {
        NonZeroU32::new(value).map(Self)
    }

    /// Returns the timeline's number, which is at least 1.
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the timeline with the next number. Saturates.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the name of its history file, such as `00000002.history`.
    pub fn history_file_name(self) -> String {
        format!("{:08X}.history", self.0)
    }

    /// Returns the timeline whose history file has this name.
    pub fn of_history_file(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(".history")?;
        if digits.len() != 8 {
            return None;
        }
        Self::new(parse_hex_u32(digits)?)
    }
}

/// An LSN on a timeline. Ordered by timeline first, like the records of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{} on timeline {}", self.lsn, self.timeline)]
pub struct Position {
    /// The timeline. It has to stay the first field, because the derived `Ord` compares the fields in order.
    pub timeline: TimelineId,
    /// The byte's place in the WAL. Different timelines can have different bytes at one LSN.
    pub lsn: Lsn,
}

impl Position {
    /// Returns the position that is `bytes` later on the same timeline.
    #[must_use]
    pub const fn advance(self, bytes: usize) -> Self {
        Self { timeline: self.timeline, lsn: self.lsn.advance(bytes) }
    }
}

/// System identifier of a database cluster. `initdb` chooses it, and all physical copies share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display, derive_more::FromStr)]
pub struct SystemId(u64);

impl SystemId {
    /// Creates the identifier with this number.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// Returns the number that `IDENTIFY_SYSTEM` reports.
    pub const fn get(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lsn_has_the_notation_of_postgresql() {
        assert_eq!("16/b374D848".parse(), Ok(Lsn::new(0x16_B374_D848)));
        assert_eq!(Lsn::new(0x1_0000_0028).to_string(), "1/28");
        for text in ["", "1", "/1", "1/", "+1/1", "1/100000000", "1/2/3", "g/0"] {
            assert!(text.parse::<Lsn>().is_err(), "{text}");
        }
    }

    #[test]
    fn history_file_is_named_in_hexadecimal() {
        let timeline = TimelineId::new(26);
        assert_eq!(timeline.map(TimelineId::history_file_name).as_deref(), Some("0000001A.history"));
        assert_eq!(TimelineId::of_history_file("0000001A.history"), timeline);
        assert_eq!(TimelineId::of_history_file("1A.history"), None);
        assert_eq!(TimelineId::of_history_file("00000000.history"), None);
    }
}
