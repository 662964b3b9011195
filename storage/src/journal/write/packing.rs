//! Layout of frames in commits and segments, computed before they are written.

use crate::journal::config::MAX_COMMIT_BYTES;
use crate::journal::format::{FIRST_COMMIT, commit_header_length, whole_sectors};

/// Position of the next frames. A frame lies in one commit and a commit in one segment,
/// so the rest of a segment may be too small for the next frame.
#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct Packing {
    /// Start of the commit that is being filled.
    byte: u64,
    segment_bytes: u64,
    /// Number and total length of the frames in that commit.
    frames: usize,
    length: u64,
    /// Number of segments that were begun.
    segments: u64,
    /// Bytes of the segments before the current one, used or not.
    before: u64,
}

impl Packing {
    /// Starts at `byte` of a segment of `segment_bytes`.
    pub(in crate::journal) fn from(byte: u64, segment_bytes: u64) -> Self {
        Self { byte, segment_bytes, frames: 0, length: 0, segments: 0, before: 0 }
    }

    /// Adds a frame of this length. Returns false if it does not fit into the segment.
    pub(in crate::journal) fn add(&mut self, length: u64) -> bool {
        let available = (self.segment_bytes - self.byte).min(MAX_COMMIT_BYTES);
        if self.frames > 0 && whole_sectors(commit_header_length(self.frames + 1) + self.length + length) > available {
            self.end_commit();
        }
        // A single frame may exceed the maximum size of a commit.
        if self.frames == 0 && whole_sectors(commit_header_length(1) + length) > self.segment_bytes - self.byte {
            return false;
        }
        self.frames += 1;
        self.length += length;
        true
    }

    /// Ends the commit: the next frame goes into another one.
    pub(in crate::journal) fn end_commit(&mut self) {
        self.byte = self.end();
        self.frames = 0;
        self.length = 0;
    }

    /// Continues in a new segment of `segment_bytes`.
    pub(in crate::journal) fn roll(&mut self, segment_bytes: u64) {
        self.end_commit();
        self.segments += 1;
        self.before += self.segment_bytes;
        self.byte = FIRST_COMMIT;
        self.segment_bytes = segment_bytes;
    }

    /// Number of segments that were begun.
    pub(in crate::journal) fn segments(&self) -> u64 {
        self.segments
    }

    /// Bytes that are left in the current segment.
    pub(in crate::journal) fn left(&self) -> u64 {
        self.segment_bytes - self.end()
    }

    /// Bytes from the start of the first segment to the start of the next commit.
    pub(in crate::journal) fn reached(&self) -> u64 {
        self.before + self.end()
    }

    fn end(&self) -> u64 {
        let filled = whole_sectors(commit_header_length(self.frames) + self.length);
        if self.frames == 0 { self.byte } else { self.byte + filled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::format::SECTOR;

    const SEGMENT: u64 = 16 * SECTOR;

    #[test]
    fn frames_share_a_commit_if_they_fit_into_the_segment() {
        let mut packing = Packing::from(FIRST_COMMIT, SEGMENT);
        assert!(packing.add(7 * SECTOR) && packing.add(7 * SECTOR));
        assert_eq!((packing.left(), packing.segments()), (0, 0));
        assert!(!packing.add(SECTOR), "the segment is full");
        packing.roll(SEGMENT);
        assert!(packing.add(SECTOR));
        assert_eq!((packing.left(), packing.segments()), (13 * SECTOR, 1));
        assert_eq!(packing.reached(), SEGMENT + 3 * SECTOR);
    }

    #[test]
    fn space_too_small_for_the_next_frame_stays_unused() {
        let mut packing = Packing::from(9 * SECTOR, SEGMENT);
        assert!(!packing.add(7 * SECTOR), "its header takes a sector");
        packing.roll(SEGMENT);
        assert!(packing.add(7 * SECTOR));
        assert_eq!(packing.reached(), SEGMENT + 9 * SECTOR);
    }

    #[test]
    fn commit_is_padded_to_a_whole_sector() {
        let mut packing = Packing::from(FIRST_COMMIT, SEGMENT);
        for commits in 1..=15 {
            assert!(packing.add(1));
            packing.end_commit();
            packing.end_commit();
            assert_eq!(packing.reached(), (1 + commits) * SECTOR);
        }
        assert!(!packing.add(1));
    }

    #[test]
    fn frame_longer_than_any_segment_is_never_added() {
        let mut packing = Packing::from(FIRST_COMMIT, SEGMENT);
        packing.roll(SEGMENT);
        assert!(!packing.add(SEGMENT));
        assert_eq!(packing.left(), 15 * SECTOR);
    }
}
