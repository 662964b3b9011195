//! The journal's configuration, its bounds, and its owner.

use std::time::Duration;

use quipu_protocol::{ClusterId, Incarnation, NodeId};

use crate::disk::ALIGNMENT;

/// One mebibyte.
const MIB: u64 = 1024 * 1024;

/// Minimum size of a segment, in bytes.
pub const MIN_SEGMENT_BYTES: u64 = MIB;

/// Maximum size of a segment, in bytes.
pub const MAX_SEGMENT_BYTES: u64 = 16 * 1024 * MIB;

/// Maximum size of a commit, in bytes, unless a single larger frame needs more.
pub const MAX_COMMIT_BYTES: u64 = 4 * MIB;

/// Maximum payload of a frame, in bytes, unless a single larger entry needs more. Entries
/// are read and verified a frame at a time.
pub const MAX_FRAME_BYTES: u64 = MIB;

/// Maximum size of an entry or a snapshot, in bytes. It does not depend on the segment
/// size, so every node can store what its peers store. Keeps each read below 128 MiB.
pub const MAX_ENTRY_BYTES: u64 = 128 * MIB - PER_SEGMENT_OVERHEAD;

/// Maximum of [`JournalConfig::low_space_bytes`].
pub const MAX_LOW_SPACE_BYTES: u64 = 1024 * 1024 * MIB;

/// Size of a segment's header sector and the headers of a commit with one entry, in
/// bytes.
pub(super) const PER_SEGMENT_OVERHEAD: u64 = 2 * ALIGNMENT as u64;

/// Length from which a frame is large, in bytes. A large frame is worth a read of its own, and is not sorted.
pub(super) const LARGE_FRAME_BYTES: u64 = 16 * 1024;

/// Maximum length of a frame into which small ones are merged, in bytes. A reader of one entry reads its whole frame.
const MAX_MERGED_FRAME_BYTES: u64 = 64 * 1024;

/// Time for which a full segment of the default length waits before it is sorted.
const SORT_DELAY: Duration = Duration::from_secs(20);

/// Shortest time for which a full segment waits before it is sorted.
const MIN_SORT_DELAY: Duration = Duration::from_millis(500);

/// Layout and space limits of a journal. A change never affects existing segments: only
/// those prepared later have the new [`segment_bytes`].
///
/// [`segment_bytes`]: Self::segment_bytes
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Length of a segment file in bytes; a multiple of 1 MiB. An entry that does not fit
    /// gets a longer segment.
    pub segment_bytes: u64,
    /// Number of segments that are prepared ahead of use, 1 to 16.
    pub spare_segments: usize,
    /// Size of the cache of recent entries, in bytes. Entries that are not durable yet
    /// are kept beyond it.
    pub tail_cache_bytes: u64,
    /// Memory for the frames that are read ahead, or kept for further readers, in bytes.
    pub frame_cache_bytes: u64,
    /// Number of reclaimed segment files that are kept for reuse, beyond
    /// [`spare_segments`](Self::spare_segments), at most 16. Others are removed.
    pub recycled_segments: usize,
    /// The oldest segment is rewritten once at least this percentage of its length is dead, or of the length of all
    /// full segments together. The range is 1 to 99.
    pub mostly_dead_percent: u64,
    /// Maximum share of dead entries in sealed segments, in percent, 1 to 99, not
    /// counting one segment's worth. Above it, the oldest segments are rewritten.
    pub max_dead_percent: u64,
    /// Number of bytes that the garbage collection rewrites at a time, 4096 to [`MAX_COMMIT_BYTES`]. It rewrites more
    /// if it would otherwise fall behind the appends, and always a whole frame.
    pub rewrite_bytes: u64,
    /// Minimum free space on the file system, in bytes; 0 for no minimum. Below it no
    /// segment is prepared ahead, and [`Journal::low_space`](super::Journal::low_space)
    /// reports it.
    pub low_space_bytes: u64,
    /// True to allocate the space that garbage collection needs ahead of time, so that no
    /// other program can take it: nearly two segments, and some small files.
    pub allocates_reserve: bool,
}

impl JournalConfig {
    /// The same values as [`Default`], for constants.
    pub const DEFAULT: Self = Self {
        segment_bytes: 256 * MIB,
        spare_segments: 1,
        tail_cache_bytes: 64 * MIB,
        frame_cache_bytes: 64 * MIB,
        recycled_segments: 1,
        mostly_dead_percent: 75,
        max_dead_percent: 15,
        rewrite_bytes: MIB / 2,
        low_space_bytes: 256 * MIB,
        allocates_reserve: false,
    };
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Value of a [`JournalConfig`] that is out of its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Too small, too large, or not a multiple of 1 MiB.
    #[error("segment_bytes is {found}: it must be a multiple of 1 MiB from {MIN_SEGMENT_BYTES} to {MAX_SEGMENT_BYTES}")]
    SegmentBytes {
        /// Configured value.
        found: u64,
    },
    /// Without a spare, commits would wait whenever a segment is full.
    #[error("spare_segments is {found}: it must be from 1 to 16")]
    SpareSegments {
        /// Configured value.
        found: usize,
    },
    /// Too many unused files would be kept.
    #[error("recycled_segments is {found}: it must be at most 16")]
    RecycledSegments {
        /// Configured value.
        found: usize,
    },
    /// Nothing would ever be rewritten, or everything all the time.
    #[error("{name} is {found}: it must be from 1 to 99")]
    Percent {
        /// Name of the setting.
        name: &'static str,
        /// Configured value.
        found: u64,
    },
    /// Below the minimum no frame fits; above the maximum, rewriting would delay appends.
    #[error("rewrite_bytes is {found}: it must be from 4096 to {MAX_COMMIT_BYTES}")]
    RewriteBytes {
        /// Configured value.
        found: u64,
    },
    /// No disk would ever have that much free space.
    #[error("low_space_bytes is {found}: it must be at most {MAX_LOW_SPACE_BYTES}")]
    LowSpaceBytes {
        /// Configured value.
        found: u64,
    },
}

impl JournalConfig {
    /// Checks that every value is within its bounds.
    ///
    /// # Errors
    /// The first value that is not.
    pub const fn check(&self) -> Result<(), ConfigError> {
        if self.segment_bytes < MIN_SEGMENT_BYTES
            || self.segment_bytes > MAX_SEGMENT_BYTES
            || !self.segment_bytes.is_multiple_of(MIB)
        {
            return Err(ConfigError::SegmentBytes { found: self.segment_bytes });
        }
        if self.spare_segments < 1 || self.spare_segments > 16 {
            return Err(ConfigError::SpareSegments { found: self.spare_segments });
        }
        if self.recycled_segments > 16 {
            return Err(ConfigError::RecycledSegments { found: self.recycled_segments });
        }
        if self.mostly_dead_percent < 1 || self.mostly_dead_percent > 99 {
            return Err(ConfigError::Percent { name: "mostly_dead_percent", found: self.mostly_dead_percent });
        }
        if self.max_dead_percent < 1 || self.max_dead_percent > 99 {
            return Err(ConfigError::Percent { name: "max_dead_percent", found: self.max_dead_percent });
        }
        if self.rewrite_bytes < ALIGNMENT as u64 || self.rewrite_bytes > MAX_COMMIT_BYTES {
            return Err(ConfigError::RewriteBytes { found: self.rewrite_bytes });
        }
        if self.low_space_bytes > MAX_LOW_SPACE_BYTES {
            return Err(ConfigError::LowSpaceBytes { found: self.low_space_bytes });
        }
        Ok(())
    }

    /// Free space that files beside the journal have to leave, in bytes. Appends continue
    /// for at least one segment after such files are refused.
    pub const fn free_bytes_for_other_files(&self) -> u64 {
        self.low_space_bytes + self.low_space_bytes / 4 + 2 * self.segment_bytes
    }

    /// Time for which a full segment waits before it is sorted: 20 s, and less for shorter segments, which fill sooner.
    pub fn sort_delay(&self) -> Duration {
        let shorter_by = u32::try_from(Self::DEFAULT.segment_bytes / self.segment_bytes).unwrap_or(u32::MAX);
        (SORT_DELAY / shorter_by.max(1)).max(MIN_SORT_DELAY)
    }

    /// Length of the frames that are in memory at once while a segment is sorted, in bytes. One more frame may exceed
    /// it. The segment is read once for each such portion.
    pub fn sort_portion_bytes(&self) -> u64 {
        let usual = self.segment_bytes.min(Self::DEFAULT.segment_bytes) / 2;
        usual.max(self.segment_bytes / 8)
    }

    /// Maximum length of a frame into which small ones are merged, in bytes. Several of them fit into a segment.
    pub(super) fn max_merged_frame_bytes(&self) -> u64 {
        MAX_MERGED_FRAME_BYTES.min(self.segment_bytes / 8)
    }

    /// Returns whether `live_bytes` are so little of `bytes` that it pays to copy them and free the rest.
    pub(super) const fn is_mostly_dead(&self, live_bytes: u64, bytes: u64) -> bool {
        live_bytes * 100 <= bytes * (100 - self.mostly_dead_percent)
    }

    /// Space in segments with which garbage collection can always continue, in bytes: for
    /// the live data of a whole segment, and for small writes meanwhile.
    pub(super) const fn room_for_gc(&self) -> u64 {
        self.segment_bytes + self.segment_bytes / 2
    }

    /// Unused space in segments below which another segment is prepared if the reserve is allocated, in bytes. It
    /// is more than [`room_for_gc`](Self::room_for_gc): only a failed preparation shows that the disk is full, and
    /// the appends in flight at that moment still take space.
    pub(super) const fn prepared_room(&self) -> u64 {
        2 * self.segment_bytes - self.segment_bytes / 8
    }

    /// Maximum size of a frame with several entries, in bytes: it fits into any segment.
    /// A larger entry gets its own frame and, if needed, its own segment.
    pub(super) const fn max_frame_bytes(&self) -> u64 {
        let fits = self.segment_bytes.saturating_sub(PER_SEGMENT_OVERHEAD);
        if fits < MAX_FRAME_BYTES { fits } else { MAX_FRAME_BYTES }
    }
}

/// Owner of a journal. Written into every segment, and checked at every start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("node {} of cluster {}, incarnation {:x}", self.node, self.cluster, self.incarnation.get())]
pub struct Owner {
    /// 0 until the node has created or joined a cluster; 0 matches any.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Incarnation of the data directory.
    pub incarnation: Incarnation,
}

impl Owner {
    /// Returns whether the cluster is known.
    pub(super) fn is_complete(&self) -> bool {
        self.cluster != ClusterId::new(0)
    }

    /// Returns whether a file that names `other` can belong to this owner.
    pub(super) fn accepts(&self, other: &Self) -> bool {
        let unset = ClusterId::new(0);
        let same_cluster = self.cluster == other.cluster || self.cluster == unset || other.cluster == unset;
        same_cluster && self.node == other.node && self.incarnation == other.incarnation
    }
}
