//! List of the segments: a small file, replaced atomically, that defines which segments
//! must be on the disk. If a listed segment is missing or short, the journal is corrupt.
//! A segment file that is not listed was either never put to use, or reclaimed. The number
//! of a reclaimed segment is below every listed one, unless a listed segment has replaced it.
//!
//! The committer writes the segments with odd numbers. The even number after each is for its
//! [sorted segment](super::sort).
//!
//! | manifest | bytes | |
//! |---|---|---|
//! | magic | 0..8 | `QUIPUMAN` |
//! | version | 8..12 | of the journal's format |
//! | length | 12..16 | of the manifest |
//! | checksum | 16..24 | XXH3-64 of the manifest, with 0 here |
//! | cluster | 24..32 | id of the cluster that owns the journal |
//! | node | 32..40 | id of the node that owns the journal |
//! | incarnation | 40..48 | of that node |
//! | next segment | 48..56 | numbers are never used twice |
//! | segments | 56.. | 56 bytes each, ascending |
//!
//! | segment | bytes | |
//! |---|---|---|
//! | number, epoch, nonce | 0..24 | |
//! | file length, end | 24..40 | the end is 0 until the segment is sealed |
//! | kind | 40..48 | 0: written by the committer; 1: sorted; 2: sorted, and replaces its source |
//! | last commit | 48..56 | of the source of a sorted segment, else 0 |
//!
//! Integers are little-endian. Bytes after `length` are padding, and are ignored.
//!
//! The manifest does not record which sealed segments are indexed. The index does, in the
//! same atomic write as its rows (see [`super::index`]), so the two cannot disagree.

use quipu_protocol::{ClusterId, Incarnation, NodeId};
use twox_hash::XxHash3_64;

use super::config::{MAX_SEGMENT_BYTES, Owner};
use super::error::OpenError;
use super::format::{FIRST_COMMIT, MAX_COUNTER, SECTOR, VERSION, field};
use crate::disk::{Disk, read_whole_file, write_whole_file};

/// Directory of the journal's files.
pub(super) const DIRECTORY: &str = "journal";

/// Path of the manifest.
pub(super) const PATH: &str = "journal/MANIFEST";

const MAGIC: &[u8; 8] = b"QUIPUMAN";
const HEADER_BYTES: usize = 56;
/// Size of one segment's item in the list.
const ITEM_BYTES: usize = 56;

/// Bound of a segment's length, far above that of any real one. It keeps sums of lengths from overflowing.
const MAX_FILE_BYTES: u64 = 4 * MAX_SEGMENT_BYTES;

/// Codes of the kinds of segments.
const WRITTEN: u64 = 0;
const SORTED: u64 = 1;
const REPLACEMENT: u64 = 2;

const VERSION_OFFSET: usize = 8;
const LENGTH_OFFSET: usize = 12;
const CHECKSUM_OFFSET: usize = 16;
const CLUSTER_OFFSET: usize = 24;
const NODE_OFFSET: usize = 32;
const INCARNATION_OFFSET: usize = 40;
const NEXT_SEGMENT_OFFSET: usize = 48;

/// One segment, as the manifest lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    /// Number of the segment. Segments are used in ascending order.
    pub(super) id: u64,
    /// Number of times that its file was put to use.
    pub(super) epoch: u64,
    /// The seed of its checksums.
    pub(super) nonce: u64,
    /// Length of its file, in bytes.
    pub(super) bytes: u64,
    /// Byte at which its last commit ends; `None` until the segment is sealed.
    pub(super) sealed: Option<u64>,
    /// `None` for a segment that the committer writes.
    pub(super) sorting: Option<Sorting>,
}

/// Relation of a sorted segment to its source, the segment whose number is one less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sorting {
    /// Sequence of the source's last commit. The next segment continues with the one after it.
    pub(super) last_commit: u64,
    /// True if the sorted segment has everything that a replay needs of the source.
    pub(super) replaces_source: bool,
}

/// The manifest's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) owner: Owner,
    pub(super) next_segment: u64,
    pub(super) segments: Vec<Segment>,
}

impl Manifest {
    /// The manifest of a new journal.
    pub(super) fn new(owner: Owner) -> Self {
        Self { owner, next_segment: 1, segments: Vec::new() }
    }

    /// The manifest on `disk`; `None` if there is none.
    pub(super) fn read(disk: &dyn Disk) -> Result<Option<Self>, OpenError> {
        let content = read_whole_file(disk, PATH).map_err(|source| OpenError::disk("read", PATH, source))?;
        content.map(|content| Self::decode(&content)).transpose()
    }

    /// Replaces the manifest on `disk`; durable on return.
    pub(super) fn write(&self, disk: &dyn Disk) -> std::io::Result<()> {
        write_whole_file(disk, PATH, &self.encode())?;
        quipu_protocol::point!("manifest-written");
        Ok(())
    }

    /// Returns a number for a new segment of the committer. It is never returned again.
    pub(super) fn take_number(&mut self) -> u64 {
        let odd = self.next_segment | 1;
        self.next_segment = odd + 2;
        odd
    }

    /// The listed segment with the number `id`.
    pub(super) fn find(&self, id: u64) -> Option<Segment> {
        let ordinal = self.segments.binary_search_by_key(&id, |segment| segment.id).ok()?;
        Some(self.segments[ordinal])
    }

    /// Returns whether a listed segment replaces the one with the number `id`.
    pub(super) fn is_replaced(&self, id: u64) -> bool {
        self.find(id.saturating_add(1)).is_some_and(|sorted| sorted.replaces_source())
    }

    /// Lists a sorted segment after its source.
    pub(super) fn insert(&mut self, sorted: Segment) {
        assert!(self.find(sorted.id).is_none(), "segment {} is listed once", sorted.id);
        let ordinal = self.segments.partition_point(|segment| segment.id < sorted.id);
        self.segments.insert(ordinal, sorted);
    }

    /// Records the end of segment `id`. Returns true if the manifest changed. Returns false if it already has
    /// this end, and also if it does not list the segment.
    pub(super) fn seal(&mut self, id: u64, end: u64) -> bool {
        let Some(segment) = self.segments.iter_mut().find(|segment| segment.id == id) else { return false };
        let is_changed = segment.sealed != Some(end);
        segment.sealed = Some(end);
        is_changed
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let length = HEADER_BYTES + self.segments.len() * ITEM_BYTES;
        let mut bytes = vec![0; length];
        bytes[..8].copy_from_slice(MAGIC);
        field::set_u32(&mut bytes, VERSION_OFFSET, VERSION);
        let length_field = u32::try_from(length).expect("a manifest is bounded by a whole file's size");
        field::set_u32(&mut bytes, LENGTH_OFFSET, length_field);
        field::set_u64(&mut bytes, CLUSTER_OFFSET, self.owner.cluster.get());
        field::set_u64(&mut bytes, NODE_OFFSET, self.owner.node.get());
        field::set_u64(&mut bytes, INCARNATION_OFFSET, self.owner.incarnation.get());
        field::set_u64(&mut bytes, NEXT_SEGMENT_OFFSET, self.next_segment);
        let (items, _) = bytes[HEADER_BYTES..].as_chunks_mut::<ITEM_BYTES>();
        for (segment, item) in self.segments.iter().zip(items) {
            segment.encode(item);
        }
        let checksum = XxHash3_64::oneshot(&bytes);
        field::set_u64(&mut bytes, CHECKSUM_OFFSET, checksum);
        bytes
    }

    pub(super) fn decode(content: &[u8]) -> Result<Self, OpenError> {
        let damaged = |reason| OpenError::ManifestDamaged { path: PATH.into(), reason };
        if content.len() < HEADER_BYTES || &content[..8] != MAGIC {
            return Err(damaged("its magic number is wrong"));
        }
        let length = field::u32(content, LENGTH_OFFSET) as usize;
        let Some(unpadded) = content.get(..length).filter(|unpadded| unpadded.len() >= HEADER_BYTES) else {
            return Err(damaged("it is shorter than its length field says"));
        };
        let mut bytes = unpadded.to_vec();
        field::set_u64(&mut bytes, CHECKSUM_OFFSET, 0);
        if XxHash3_64::oneshot(&bytes) != field::u64(unpadded, CHECKSUM_OFFSET) {
            return Err(damaged("its checksum does not match"));
        }
        let version = field::u32(&bytes, VERSION_OFFSET);
        if version > VERSION {
            return Err(OpenError::NewerVersion { path: PATH.into(), found: version, known: VERSION });
        }
        // The checksum matches, so anything unknown is of a later release. The next write would drop it.
        let (items, rest) = bytes[HEADER_BYTES..].as_chunks::<ITEM_BYTES>();
        if !rest.is_empty() {
            return Err(later_release(format!("{} bytes after its list of segments", rest.len())));
        }
        let segments = items.iter().map(Segment::decode).collect::<Result<_, _>>()?;
        let manifest = Self {
            owner: Owner {
                cluster: ClusterId::new(field::u64(&bytes, CLUSTER_OFFSET)),
                node: NodeId::new(field::u64(&bytes, NODE_OFFSET)),
                incarnation: Incarnation::new(field::u64(&bytes, INCARNATION_OFFSET)),
            },
            next_segment: field::u64(&bytes, NEXT_SEGMENT_OFFSET),
            segments,
        };
        if manifest.is_consistent() { Ok(manifest) } else { Err(damaged("its segments contradict each other")) }
    }

    /// Returns true if the segment numbers ascend and stay below `next_segment`, and each segment is valid by itself.
    fn is_consistent(&self) -> bool {
        let ascending = self.segments.is_sorted_by(|one, next| one.id < next.id);
        let numbered = self.segments.last().is_none_or(|last| last.id < self.next_segment);
        let is_in_bounds = self.next_segment <= MAX_COUNTER;
        ascending && numbered && is_in_bounds && self.segments.iter().all(Segment::is_consistent)
    }
}

impl Segment {
    /// A segment for the committer, which nothing was written to yet.
    pub(super) const fn empty(id: u64, epoch: u64, nonce: u64, bytes: u64) -> Self {
        Self { id, epoch, nonce, bytes, sealed: None, sorting: None }
    }

    /// Number of the sorted segment that has this one as its source.
    pub(super) const fn sorted_id(&self) -> u64 {
        self.id + 1
    }

    /// Returns whether this is a sorted segment that makes its source needless.
    pub(super) fn replaces_source(&self) -> bool {
        self.sorting.is_some_and(|sorting| sorting.replaces_source)
    }

    fn encode(&self, item: &mut [u8]) {
        field::set_u64(item, 0, self.id);
        field::set_u64(item, 8, self.epoch);
        field::set_u64(item, 16, self.nonce);
        field::set_u64(item, 24, self.bytes);
        field::set_u64(item, 32, self.sealed.unwrap_or(0));
        let (kind, last_commit) = match self.sorting {
            None => (WRITTEN, 0),
            Some(Sorting { last_commit, replaces_source: false }) => (SORTED, last_commit),
            Some(Sorting { last_commit, replaces_source: true }) => (REPLACEMENT, last_commit),
        };
        field::set_u64(item, 40, kind);
        field::set_u64(item, 48, last_commit);
    }

    fn decode(item: &[u8; ITEM_BYTES]) -> Result<Self, OpenError> {
        let sealed = field::u64(item, 32);
        let kind = field::u64(item, 40);
        if ![WRITTEN, SORTED, REPLACEMENT].contains(&kind) {
            return Err(later_release(format!("a segment of kind {kind}")));
        }
        let sorting = Sorting { last_commit: field::u64(item, 48), replaces_source: kind == REPLACEMENT };
        Ok(Self {
            id: field::u64(item, 0),
            epoch: field::u64(item, 8),
            nonce: field::u64(item, 16),
            bytes: field::u64(item, 24),
            sealed: (sealed != 0).then_some(sealed),
            sorting: (kind != WRITTEN).then_some(sorting),
        })
    }

    /// Returns whether the segment's chain of commits can end at the byte `end`.
    pub(super) fn can_end_at(&self, end: u64) -> bool {
        (FIRST_COMMIT..=self.bytes).contains(&end) && end.is_multiple_of(SECTOR)
    }

    fn is_consistent(&self) -> bool {
        let has_space_for_a_commit = self.bytes > FIRST_COMMIT;
        let has_whole_sectors = self.bytes.is_multiple_of(SECTOR);
        let has_valid_end = self.sealed.is_none_or(|end| self.can_end_at(end));
        let has_valid_kind = match self.sorting {
            None => !self.id.is_multiple_of(2),
            Some(sorting) => {
                self.id > 0 && self.id.is_multiple_of(2) && self.sealed.is_some() && sorting.last_commit <= MAX_COUNTER
            }
        };
        let is_in_bounds = self.bytes <= MAX_FILE_BYTES && self.epoch <= MAX_COUNTER;
        has_space_for_a_commit && has_whole_sectors && has_valid_end && has_valid_kind && is_in_bounds
    }
}

fn later_release(unknown: String) -> OpenError {
    OpenError::LaterRelease { path: PATH.into(), unknown }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        Manifest {
            owner: Owner {
                cluster: ClusterId::new(0xC1),
                node: NodeId::new(2),
                incarnation: Incarnation::new(0x1122_3344_5566_7788),
            },
            next_segment: 5,
            segments: vec![
                Segment { sealed: Some(0xF_0000), ..Segment::empty(1, 1, 0xAA, 0x10_0000) },
                Segment {
                    sealed: Some(0x8000),
                    sorting: Some(Sorting { last_commit: 239, replaces_source: true }),
                    ..Segment::empty(2, 1, 0xCC, 0x8000)
                },
                Segment::empty(3, 1, 0xBB, 0x10_0000),
            ],
        }
    }

    #[test]
    fn manifest_survives_a_round_trip_with_and_without_padding() {
        let mut bytes = manifest().encode();
        assert_eq!(Manifest::decode(&bytes).unwrap(), manifest());
        bytes.resize(4096, 0);
        assert_eq!(Manifest::decode(&bytes).unwrap(), manifest());
    }

    #[test]
    fn every_flipped_bit_of_a_manifest_is_detected() {
        let bytes = manifest().encode();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(&flipped).is_err(), "bit {bit} went unnoticed");
        }
    }

    #[test]
    fn manifest_of_a_newer_version_is_refused() {
        let mut bytes = manifest().encode();
        field::set_u32(&mut bytes, VERSION_OFFSET, VERSION + 1);
        assert!(matches!(decode_as_written(bytes), Err(OpenError::NewerVersion { found: 2, known: 1, .. })));
    }

    #[test]
    fn manifest_with_an_unknown_kind_of_segment_or_further_bytes_is_of_a_later_release() {
        let mut with_kind = manifest().encode();
        field::set_u64(&mut with_kind, HEADER_BYTES + ITEM_BYTES + 40, REPLACEMENT + 1);
        assert!(matches!(decode_as_written(with_kind), Err(OpenError::LaterRelease { .. })));

        let mut longer = manifest().encode();
        longer.extend([1; 8]);
        assert!(matches!(decode_as_written(longer), Err(OpenError::LaterRelease { .. })));
    }

    #[test]
    fn manifest_with_a_number_that_would_overflow_is_damaged() {
        let mut long = manifest();
        long.segments[0].bytes = 1 << 62;
        let mut reused = manifest();
        reused.segments[0].epoch = u64::MAX;
        let mut sorted = manifest();
        sorted.segments[1].sorting = Some(Sorting { last_commit: u64::MAX - 1, replaces_source: true });
        let numbered = Manifest { next_segment: u64::MAX, ..manifest() };

        for manifest in [long, reused, sorted, numbered] {
            assert!(matches!(Manifest::decode(&manifest.encode()), Err(OpenError::ManifestDamaged { .. })));
        }
    }

    /// Gives `bytes` their length and checksum, as their writer would, and decodes them.
    fn decode_as_written(mut bytes: Vec<u8>) -> Result<Manifest, OpenError> {
        let length = u32::try_from(bytes.len()).unwrap();
        field::set_u32(&mut bytes, LENGTH_OFFSET, length);
        field::set_u64(&mut bytes, CHECKSUM_OFFSET, 0);
        let checksum = XxHash3_64::oneshot(&bytes);
        field::set_u64(&mut bytes, CHECKSUM_OFFSET, checksum);
        Manifest::decode(&bytes)
    }
}
