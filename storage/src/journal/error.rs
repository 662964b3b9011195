//! Errors of the journal, one enum for each operation.

use std::sync::Arc;
use std::{fmt, io};

use quipu_protocol::Index;

use super::entry::ReplicaKey;
use crate::kv::KvError;

/// Error of a write. The journal does not retry.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    /// A write or sync failed before. The durable state is unknown, so nothing is
    /// acknowledged any more. The process must end.
    #[error("the journal has stopped: {reason}")]
    Stopped {
        /// The first failure.
        reason: Arc<str>,
    },
    /// [`Journal::close`](super::Journal::close) was called before.
    #[error("the journal is closed")]
    Closed,
    /// The entry is larger than [`MAX_ENTRY_BYTES`](super::MAX_ENTRY_BYTES); nothing
    /// was appended.
    #[error("entry {index} has {bytes} bytes: the limit is {bound}")]
    EntryTooLarge {
        /// Index of the entry.
        index: Index,
        /// Its size in bytes.
        bytes: u64,
        /// Maximum size in bytes.
        bound: u64,
    },
    /// The snapshot is larger than [`MAX_ENTRY_BYTES`](super::MAX_ENTRY_BYTES); nothing
    /// was written.
    #[error("the snapshot has {bytes} bytes: the limit is {bound}")]
    SnapshotTooLarge {
        /// Its size in bytes.
        bytes: u64,
        /// Maximum size in bytes.
        bound: u64,
    },
    /// Entries of a replica are contiguous; nothing was appended.
    #[error("cannot append at index {found}: the next index is {expected}")]
    NotContiguous {
        /// The next index.
        expected: Index,
        /// Index of the rejected entry.
        found: Index,
    },
    /// Purged entries cannot be truncated; nothing was changed.
    #[error("cannot truncate from index {from}: everything through {purged} is purged")]
    BelowPurged {
        /// First index to truncate.
        from: Index,
        /// The last purged index.
        purged: Index,
    },
    /// The replica has no such entry; nothing was written.
    #[error("{key} has no entry {index}")]
    NoEntry {
        /// The replica.
        key: ReplicaKey,
        /// Index of the entry.
        index: Index,
    },
    /// The replica has damage below its durable mark and accepts no more writes.
    #[error("{key} is damaged: {damage}")]
    Damaged {
        /// The replica.
        key: ReplicaKey,
        /// The damage.
        damage: Damage,
    },
    /// The replica was retired.
    #[error("{key} is retired")]
    Retired {
        /// The replica.
        key: ReplicaKey,
    },
    /// The disk has no space for another segment; nothing was appended. Writes that still
    /// fit into prepared segments are accepted.
    #[error("no space: {needed} bytes needed, {available} available, and no segment can be prepared: {reason}")]
    NoSpace {
        /// Bytes that the operation needs, including the writes that wait before it.
        needed: u64,
        /// Bytes that are left in prepared segments.
        available: u64,
        /// Reason why no other segment could be prepared.
        reason: Arc<str>,
    },
    /// The index of sealed segments could not be read.
    #[error("cannot read the journal's index")]
    Index(#[from] KvError),
}

/// Error of a read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The journal has no such replica.
    #[error("the journal has no {key}")]
    UnknownReplica {
        /// The replica.
        key: ReplicaKey,
    },
    /// The range starts with purged entries.
    #[error("everything through index {purged} is purged")]
    Purged {
        /// The last purged index.
        purged: Index,
    },
    /// The bytes on disk are corrupt.
    #[error("{key} is damaged: {damage}")]
    Damaged {
        /// The replica.
        key: ReplicaKey,
        /// The damage.
        damage: Damage,
    },
    /// The index of sealed segments lacks an entry that should be there.
    #[error("the journal's index has no entry {index} of {key}")]
    Missing {
        /// The replica.
        key: ReplicaKey,
        /// Index of the entry.
        index: Index,
    },
    /// Too many client reads wait for the disk. The entries are intact: retry later.
    #[error("too many reads wait for the disk ({bound}: {limit}): retry later")]
    Overloaded {
        /// Name of the bound.
        bound: &'static str,
        /// Its value, in reads.
        limit: u64,
    },
    /// A survey or a repair came while the index changed to a sorted segment. Retry later.
    #[error("entries are being moved to a sorted segment: retry later")]
    Moving,
    /// The disk could not read. The entries may be intact: bytes that the medium cannot
    /// return are reported as [`Damaged`](Self::Damaged).
    #[error("cannot read the journal")]
    Disk(#[source] Arc<io::Error>),
    /// The index of sealed segments could not be read.
    #[error("cannot read the journal's index")]
    Index(#[from] KvError),
}

/// Location and kind of corruption in synced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment file's number.
    pub segment: u64,
    /// Offset of the first damaged part in that file, in bytes.
    pub byte: u64,
    /// The first entry in the damaged part, if known.
    pub index: Option<Index>,
    /// Kind of the damaged data.
    pub part: DamagedPart,
}

/// Kind of damaged data, which determines how much is still known about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedPart {
    /// An entry's payload: term and index are known.
    Payload,
    /// A frame's header. Its replica is known from the commit's directory.
    FrameHeader,
    /// A whole frame: the entries after it do not follow those before.
    Missing,
    /// Data of an unknown replica: every replica of the journal counts as damaged.
    Unattributed,
}

impl DamagedPart {
    /// Returns whether the remaining bytes identify the lost ones, so that a peer's copy
    /// can replace them.
    pub const fn is_repairable(self) -> bool {
        matches!(self, Self::Payload)
    }

    /// Code on disk.
    pub(super) const fn code(self) -> u8 {
        match self {
            Self::Payload => 1,
            Self::FrameHeader => 2,
            Self::Missing => 3,
            Self::Unattributed => 4,
        }
    }

    pub(super) const fn of(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Payload,
            2 => Self::FrameHeader,
            3 => Self::Missing,
            4 => Self::Unattributed,
            _ => return None,
        })
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = match self.part {
            DamagedPart::Payload => "a payload",
            DamagedPart::FrameHeader => "a frame header",
            DamagedPart::Missing => "a frame missing before the one",
            DamagedPart::Unattributed => "data of an unknown replica",
        };
        write!(f, "{part} at byte {} of segment {:08}", self.byte, self.segment)?;
        match self.index {
            Some(index) => write!(f, ", index {index}"),
            None => Ok(()),
        }
    }
}

/// Error when opening a journal. Nothing on the disk was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration is invalid.
    #[error("invalid journal configuration: {0}")]
    Config(#[from] super::config::ConfigError),
    /// The disk reported an error.
    #[error("cannot {operation} {path}")]
    Disk {
        /// Failed operation.
        operation: &'static str,
        /// File or directory.
        path: String,
        /// The disk's error.
        source: io::Error,
    },
    /// The journal ends before a commit that it held earlier: the disk was replaced by an
    /// old copy of it, or lost synced data.
    #[error("the journal ends with commit {found}, but held commit {remembered}: its disk is an old copy or lost data")]
    Older {
        /// The last commit found.
        found: u64,
        /// The last commit that the journal is known to have held.
        remembered: u64,
    },
    /// The last commit cannot be read, and nothing after it proves whether it was
    /// acknowledged.
    #[error("cannot read byte {byte} of {path}, which may have held acknowledged data")]
    Unreadable {
        /// Path of the file.
        path: String,
        /// Offset of the unreadable sector, in bytes.
        byte: u64,
    },
    /// A newer version of this program wrote it.
    #[error("{path} has format version {found}; this program reads up to {known}: it needs a later release of Quipu")]
    NewerVersion {
        /// Path of the file.
        path: String,
        /// Format version of the file.
        found: u32,
        /// Newest version that this program reads.
        known: u32,
    },
    /// It has something unknown under a valid checksum. That is no damage, and no interrupted write.
    #[error(
        "{path} has {unknown}, which this build does not know: it needs the later release of Quipu that has written it"
    )]
    LaterRelease {
        /// Path of the file.
        path: String,
        /// Description of the unknown part.
        unknown: String,
    },
    /// It belongs to another cluster, node or disk incarnation.
    #[error("{path} belongs to {found}, not to {wanted}")]
    Foreign {
        /// Path of the file.
        path: String,
        /// Owner of the file.
        found: super::config::Owner,
        /// Expected owner.
        wanted: super::config::Owner,
    },
    /// The manifest is damaged.
    #[error("{path} is damaged: {reason}")]
    ManifestDamaged {
        /// The manifest.
        path: String,
        /// Description of the damage.
        reason: &'static str,
    },
    /// There are segments and no manifest that lists them.
    #[error("{path} is missing, but there are segments beside it")]
    ManifestMissing {
        /// The manifest.
        path: String,
    },
    /// A segment holds commits and the manifest does not list it.
    #[error("{path} holds data, but the manifest does not list it: the manifest is outdated")]
    ManifestOlder {
        /// The segment.
        path: String,
    },
    /// The manifest lists a segment that is not there.
    #[error("{path} is missing; the manifest lists it")]
    SegmentMissing {
        /// The segment.
        path: String,
    },
    /// A segment is not as long as the manifest says.
    #[error("{path} has {found} bytes instead of {wanted}")]
    SegmentLength {
        /// The segment.
        path: String,
        /// Length of the file, in bytes.
        found: u64,
        /// Length in the manifest, in bytes.
        wanted: u64,
    },
    /// The file has a valid header of another segment, or of another use of the file.
    #[error("{path} is another segment's file: {reason}")]
    WrongSegment {
        /// The file.
        path: String,
        /// Mismatch with the manifest.
        reason: &'static str,
    },
    /// The index could not be read or written.
    #[error("cannot use the journal's index")]
    Index(#[from] KvError),
}

impl OpenError {
    /// Adds the operation and the path to a disk's error.
    pub(super) fn disk(operation: &'static str, path: &str, source: io::Error) -> Self {
        Self::Disk { operation, path: path.into(), source }
    }
}
