//! Numbers with units on the command line.

/// Suffixes of sizes, each with its number of bytes.
pub(crate) const BYTE_UNITS: [(&str, u64); 9] = [
    ("kB", 1_000),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Parses a positive number, which may end with one of the `units`. Returns `None` if it is invalid, zero or too large.
pub(crate) fn parse(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let with_unit = units.iter().find_map(|(unit, size)| Some((text.strip_suffix(*unit)?, *size)));
    let (number, size) = with_unit.unwrap_or((text, 1));
    number.parse::<u64>().ok()?.checked_mul(size).filter(|value| *value >= 1)
}
