//! Decides how many zeros are written behind a commit.
//!
//! The first write to an allocated block changes the file's metadata, so that its fdatasync
//! also commits the file system's own journal. That slows a small commit by half, and
//! hardly matters for a large one. While commits are small, one of them therefore writes the
//! blocks of the next ones, too.
//!
//! ```text
//!   earlier commits │ commit │ zeros │ allocated, never written
//!                   └── one write ───┘
//! ```
//!
//! The zeros are part of the commit's write, so that they cannot overwrite a later commit.
//!
//! # Invariant
//! `zeros <= min(MAX_ZERO_BYTES, bytes of the small commits since the last large one)`

use crate::journal::manifest::Segment;

/// Size from which on a commit is large, in bytes. Zeros cost more than they save then.
const LARGE_COMMIT_BYTES: u64 = 32 << 10;

/// Number of consecutive small commits from which on zeros are written. A bulk load has
/// small commits too, but only a few in a row.
const MIN_SMALL_COMMITS: u64 = 16;

/// Maximum number of zeros behind one commit, in bytes. More save no time, and delay it.
const MAX_ZERO_BYTES: u64 = 128 << 10;

/// The state from which the number of zeros behind each commit is decided.
#[derive(Debug, Default)]
pub(in crate::journal) struct ZeroAhead {
    /// Number of commits since the last large one.
    small_commits: u64,
    /// Size of these commits, in bytes.
    small_bytes: u64,
    /// Segment and offset at which the last zeros end.
    zeroed: (u64, u64),
    is_disabled: bool,
}

impl ZeroAhead {
    /// Writes no more zeros, because new segments are filled with them.
    pub(in crate::journal) fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Records a commit of `length` bytes at `offset`, and returns the number of zeros to
    /// write behind it. All three are multiples of the sector size.
    pub(super) fn after_commit(&mut self, segment: &Segment, offset: u64, length: u64) -> usize {
        if length >= LARGE_COMMIT_BYTES {
            self.small_commits = 0;
            self.small_bytes = 0;
            return 0;
        }
        self.small_commits += 1;
        self.small_bytes += length;
        let end = offset + length;
        // A file in a later epoch is being reused, so its blocks were written before.
        let was_written = self.is_disabled || segment.epoch > 1 || (segment.id, end) <= self.zeroed;
        if was_written || self.small_commits < MIN_SMALL_COMMITS {
            return 0;
        }
        let zeros = self.small_bytes.min(MAX_ZERO_BYTES).min(segment.bytes - end);
        self.zeroed = (segment.id, end + zeros);
        usize::try_from(zeros).expect("at most MAX_ZERO_BYTES")
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    const NEW: Segment = Segment::empty(1, 1, 7, 1 << 20);

    /// KiB of zeros behind those commits that get any. `commits` are sizes in KiB.
    fn zeros(segment: Segment, commits: impl IntoIterator<Item = u64>) -> Vec<usize> {
        let (mut ahead, mut end) = (ZeroAhead::default(), 0);
        let write = |kib: u64| {
            let offset = end;
            end += kib << 10;
            ahead.after_commit(&segment, offset, kib << 10) >> 10
        };
        commits.into_iter().map(write).filter(|zeros| *zeros > 0).collect()
    }

    #[test]
    fn zeros_grow_with_use_and_end_with_the_segment() {
        assert_eq!(zeros(NEW, repeat_n(4, 256)), [64, 128, 128, 128, 128, 128, 128, 100]);
    }

    #[test]
    fn small_commits_between_large_ones_get_no_zeros() {
        assert_eq!(zeros(NEW, repeat_n(4, 15).chain([32]).cycle().take(160)), [0; 0]);
    }

    #[test]
    fn reused_file_gets_no_zeros() {
        assert_eq!(zeros(Segment { epoch: 2, ..NEW }, repeat_n(4, 256)), [0; 0]);
    }
}
