//! Segments: the files into which PostgreSQL divides its WAL, and their names.

use std::fmt;
use std::str::FromStr;

use super::position::{Lsn, Position, TimelineId, parse_hex_u32};

/// A server's `wal_segment_size`: a power of two from 1 MiB to 1 GiB. Written like `SHOW` does: `16MB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSize(u32);

/// A size that no segment has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid wal_segment_size {0:?}: expected a power of two from 1MB to 1GB")]
pub struct InvalidSegmentSize(String);

impl SegmentSize {
    /// PostgreSQL's default, 16 MiB.
    pub const DEFAULT: Self = Self(16 << 20);

    /// Validates a size in bytes.
    pub fn new(bytes: u32) -> Result<Self, InvalidSegmentSize> {
        let is_valid = bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes);
        if is_valid { Ok(Self(bytes)) } else { Err(InvalidSegmentSize(bytes.to_string())) }
    }

    /// The size in bytes.
    pub const fn bytes(self) -> u32 {
        self.0
    }

    /// Returns the start of the segment that contains the byte at `lsn`.
    pub const fn start_of(self, lsn: Lsn) -> Lsn {
        Lsn::new(lsn.get() & !(self.0 as u64 - 1))
    }

    /// Returns the end of the segment that contains the byte at `lsn`, which is the start of the next.
    pub const fn end_of(self, lsn: Lsn) -> Lsn {
        self.start_of(lsn).advance(self.0 as usize)
    }

    /// Returns the name of the file that contains the byte at `position`.
    pub fn file_name(self, position: Position) -> String {
        let lsn = position.lsn.get();
        format!("{:08X}{:08X}{:08X}", position.timeline.get(), lsn >> 32, (lsn & 0xFFFF_FFFF) / u64::from(self.0))
    }

    /// Returns the timeline and the start of the segment file with this name.
    pub fn parse_file_name(self, name: &str) -> Option<Position> {
        // The name is three numbers of 8 digits: the timeline, the high half of the LSN, and its low half divided by
        // the segment size.
        let part = |start: usize| name.get(start..start + 8).filter(|_| name.len() == 24).and_then(parse_hex_u32);
        let lsn = u64::from(part(8)?) << 32 | u64::from(part(16)?.checked_mul(self.0)?);
        Some(Position { timeline: TimelineId::new(part(0)?)?, lsn: Lsn::new(lsn) })
    }
}

impl fmt::Display for SegmentSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 1 << 30 { f.write_str("1GB") } else { write!(f, "{}MB", self.0 >> 20) }
    }
}

impl FromStr for SegmentSize {
    type Err = InvalidSegmentSize;

    fn from_str(text: &str) -> Result<Self, InvalidSegmentSize> {
        let scaled = |unit, factor| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(factor);
        let bytes = scaled("MB", 1 << 20).or_else(|| scaled("GB", 1 << 30));
        bytes.and_then(|bytes| Self::new(bytes).ok()).ok_or_else(|| InvalidSegmentSize(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_depends_on_the_segment_size() {
        let position = Position { timeline: TimelineId::FIRST.next(), lsn: Lsn::new(0x16_B374_D848) };
        for (text, name) in [
            ("1MB", "000000020000001600000B37"),
            ("16MB", "0000000200000016000000B3"),
            ("1GB", "000000020000001600000002"),
        ] {
            let size: SegmentSize = text.parse().expect(text);
            assert_eq!(size.to_string(), text);
            assert_eq!(size.file_name(position), name);
            assert_eq!(size.parse_file_name(name), Some(Position { lsn: size.start_of(position.lsn), ..position }));
        }
    }

    #[test]
    fn other_names_and_sizes_are_rejected() {
        for name in ["000000010000000000000100", "000000000000000000000001", "000000010000000000000001.partial", "é"] {
            assert_eq!(SegmentSize::DEFAULT.parse_file_name(name), None, "{name}");
        }
        for size in ["0MB", "3MB", "2GB", "4096MB", "16"] {
            assert!(size.parse::<SegmentSize>().is_err(), "{size}");
        }
    }
}
