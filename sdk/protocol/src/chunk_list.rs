//! Lists of the chunks of a checkpoint. They are chunks too.
//!
//! ```text
//!   root ─┬▶ list ─┬▶ data
//!         │        └▶ data
//!         └▶ list ──▶ data
//!
//!   header   version: 1   level: 1 list, 2 root   log2 of the average size of a data chunk
//!   entry    BLAKE3 hash: 32 bytes                bytes of the state below it: u64, little-endian
//! ```
//!
//! A list ends after an entry whose hash has a certain pattern, so its boundaries depend on the content and not on
//! positions. A change of the state therefore changes the root and only a few lists.

use bytes::{BufMut as _, Bytes};

use crate::Digest;

/// Maximum size of a chunk in bytes.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of chunks in one request.
pub const MAX_CHUNKS_PER_CALL: usize = 256;
/// Maximum number of entries of a root.
pub const MAX_LISTS: usize = 16_384;

/// Minimum number of entries of every list but the last one.
const MIN_LIST_ENTRIES: usize = 512;
/// Maximum number of entries of a list.
const MAX_LIST_ENTRIES: usize = 4_096;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 3;
const ENTRY_BYTES: usize = Digest::BYTES + size_of::<u64>();

const _: () = assert!(HEADER_BYTES + MAX_LISTS * ENTRY_BYTES <= MAX_CHUNK_BYTES);

/// Average size of data chunks: a power of two from 256 bytes to 256 KiB. A chunk has from a quarter
/// to four times of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkSize(u8);

impl ChunkSize {
    /// Returns `None` unless `bytes` is a power of two from 256 bytes to 256 KiB.
    pub fn new(bytes: usize) -> Option<Self> {
        if !bytes.is_power_of_two() {
            return None;
        }
        let exponent = u8::try_from(bytes.trailing_zeros()).ok()?;
        Self::from_exponent(exponent)
    }

    /// The size in bytes.
    pub const fn bytes(self) -> usize {
        1 << self.0
    }

    fn from_exponent(exponent: u8) -> Option<Self> {
        (8..=18).contains(&exponent).then_some(Self(exponent))
    }
}

/// 256 KiB.
impl Default for ChunkSize {
    fn default() -> Self {
        Self(18)
    }
}

/// Level of a list in its checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Names data chunks.
    List = 1,
    /// Names lists.
    Root = 2,
}

/// A chunk, and the size of the part of the state that it stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkRef {
    /// Hash of the chunk.
    pub hash: Digest,
    /// Size of a data chunk, or of all data chunks below a list.
    pub bytes: u64,
}

impl ChunkRef {
    /// Decodes an entry of a list; `None` if it is cut short.
    fn decode(entry: &[u8]) -> Option<Self> {
        let (hash, bytes) = entry.split_at_checked(Digest::BYTES)?;
        let hash = Digest::try_from(hash).ok()?;
        let bytes = u64::from_le_bytes(bytes.try_into().ok()?);
        Some(Self { hash, bytes })
    }
}

/// A list or a root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkList {
    /// Its level.
    pub level: Level,
    /// Size with which the state was cut.
    pub chunk_size: ChunkSize,
    /// Its chunks, in the order of the state.
    pub entries: Vec<ChunkRef>,
}

/// A chunk is not the list that it should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkListError {
    /// It is malformed, or has another level or size.
    #[error("invalid chunk list: {0}")]
    Invalid(String),
    /// It has this higher version. That is no damage, because a chunk's hash is checked before it is decoded.
    #[error("a chunk list has version {0}, and this build reads {VERSION}: it needs a later release of Quipu")]
    Later(u8),
}

impl ChunkList {
    /// Creates a list without entries.
    pub const fn new(level: Level, chunk_size: ChunkSize) -> Self {
        Self { level, chunk_size, entries: Vec::new() }
    }

    /// Size of the state below it, in bytes.
    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.bytes).sum()
    }

    /// True if a list of data chunks ends with its last entry. One hash in 512 ends a list.
    pub fn is_at_boundary(&self) -> bool {
        let is_boundary = |last: &ChunkRef| last.hash.as_bytes()[0] == 0 && last.hash.as_bytes()[1] < 128;
        let count = self.entries.len();
        count >= MAX_LIST_ENTRIES || (count >= MIN_LIST_ENTRIES && self.entries.last().is_some_and(is_boundary))
    }

    /// Encodes it as a chunk.
    pub fn encode(&self) -> Bytes {
        let mut chunk = Vec::with_capacity(HEADER_BYTES + self.entries.len() * ENTRY_BYTES);
        chunk.extend([VERSION, self.level as u8, self.chunk_size.0]);
        for entry in &self.entries {
            chunk.put_slice(entry.hash.as_bytes());
            chunk.put_u64_le(entry.bytes);
        }
        chunk.into()
    }

    /// Decodes a chunk as a list. The list has to be of this `level`, and its entries have to add up to `bytes` of the
    /// state.
    ///
    /// # Errors
    /// Fails if the chunk is malformed, has another level or size, or is of a later release.
    pub fn decode(chunk: &[u8], level: Level, bytes: u64) -> Result<Self, ChunkListError> {
        let refuse = |reason: String| Err(ChunkListError::Invalid(reason));
        if let Some(&version) = chunk.first()
            && version > VERSION
        {
            return Err(ChunkListError::Later(version));
        }
        let Some((&[version, found, exponent], body)) = chunk.split_first_chunk::<HEADER_BYTES>() else {
            return refuse(format!("it has {} bytes: expected at least {HEADER_BYTES}", chunk.len()));
        };
        let is_expected_kind = version == VERSION && found == level as u8;
        let chunk_size = if is_expected_kind { ChunkSize::from_exponent(exponent) } else { None };
        let Some(chunk_size) = chunk_size else {
            let expected = format!("version {VERSION}, level {} and 8 to 18", level as u8);
            return refuse(format!("version {version}, level {found} and exponent {exponent}: expected {expected}"));
        };
        let (max_entries, largest) = match level {
            Level::List => (MAX_LIST_ENTRIES, MAX_CHUNK_BYTES as u64),
            Level::Root => (MAX_LISTS, MAX_CHUNK_BYTES as u64 * MAX_LIST_ENTRIES as u64),
        };
        if body.len() > max_entries * ENTRY_BYTES {
            return refuse(format!("it has {} entries: the limit is {max_entries}", body.len().div_ceil(ENTRY_BYTES)));
        }
        let mut entries = Vec::with_capacity(body.len() / ENTRY_BYTES);
        for encoded in body.chunks(ENTRY_BYTES) {
            match ChunkRef::decode(encoded) {
                Some(entry) if (1..=largest).contains(&entry.bytes) => entries.push(entry),
                _ => return refuse(format!("an entry is cut short, or its size is not from 1 to {largest} bytes")),
            }
        }
        let list = Self { level, chunk_size, entries };
        if list.bytes() != bytes {
            return refuse(format!("its entries have {} bytes: expected {bytes}", list.bytes()));
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(level: Level, sizes: &[u64]) -> ChunkList {
        let entry = |bytes: &u64| ChunkRef { hash: Digest::of(&bytes.to_le_bytes()), bytes: *bytes };
        ChunkList { entries: sizes.iter().map(entry).collect(), ..ChunkList::new(level, ChunkSize::default()) }
    }

    #[test]
    fn list_has_a_stable_form() {
        let root = list(Level::Root, &[258]);
        let expected = [&[1, 2, 18][..], root.entries[0].hash.as_bytes(), &[2, 1, 0, 0, 0, 0, 0, 0]].concat();
        assert_eq!(root.encode(), expected);
        assert_eq!(ChunkList::decode(&expected, Level::Root, 258), Ok(root));
    }

    #[test]
    fn list_of_another_level_size_or_form_is_refused() {
        let good = list(Level::List, &[5, 7]).encode();
        ChunkList::decode(&good, Level::List, 12).unwrap();
        ChunkList::decode(&good, Level::Root, 12).unwrap_err();
        ChunkList::decode(&good, Level::List, 13).unwrap_err();
        for length in 0..good.len() {
            ChunkList::decode(&good[..length], Level::List, 12).unwrap_err();
        }
        for (at, value) in [(0, 2), (2, 7), (2, 19)] {
            let mut changed = good.to_vec();
            changed[at] = value;
            ChunkList::decode(&changed, Level::List, 12).unwrap_err();
        }
        for sizes in [&[0, 12][..], &[u64::MAX, 13], &[1; 4_097]] {
            let bytes = sizes.iter().fold(0, |sum: u64, size| sum.wrapping_add(*size));
            ChunkList::decode(&list(Level::List, sizes).encode(), Level::List, bytes).unwrap_err();
        }
    }

    #[test]
    fn lists_end_at_the_same_chunks_after_an_insertion() {
        let ends = |sizes: Vec<u64>| {
            let mut open = list(Level::List, &[]);
            let ends = list(Level::List, &sizes).entries.into_iter().filter(|entry| {
                open.entries.push(*entry);
                open.is_at_boundary().then(|| open.entries.clear()).is_some()
            });
            ends.map(|entry| entry.bytes).collect::<Vec<_>>()
        };
        let (before, after) = (ends((100..20_000).collect()), ends((1..20_000).collect()));
        assert!(before.len() >= 10 && after.ends_with(&before[3..]), "{before:?} {after:?}");
    }

    #[test]
    fn list_of_a_higher_version_is_not_called_invalid() {
        assert_eq!(ChunkList::decode(&[VERSION + 1], Level::List, 0), Err(ChunkListError::Later(VERSION + 1)));
    }
}
