//! Descriptions of archives: the old parts of logs, after key compaction or in the object store.

use quipu_protocol::Offset;

/// The archive of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveSummary {
    /// The records before this offset are in the archive.
    pub end: Offset,
    /// Bytes of its batches on each replica.
    pub local_bytes: u64,
    /// Bytes of its batches in the object store.
    pub stored_bytes: u64,
    /// The part that key compaction has changed.
    pub compaction: Option<KeyCompaction>,
}

/// The part of a log that key compaction has changed. All offsets are 0 if there is none.
///
/// `tombstones_from <= compacted_end <= gaps_end <= end of the log`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyCompaction {
    /// Offsets before this one may have no record. A state that is made of the log is complete only from here on.
    pub gaps_end: Offset,
    /// Each key has at most one record before this offset, apart from those in malformed batches.
    pub compacted_end: Offset,
    /// No tombstone was removed for its age from this offset on.
    pub tombstones_from: Offset,
}

/// Key compaction and uploads of the logs that a node leads, and the node's access to the object store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// True if the node has an object store.
    pub has_store: bool,
    /// Bytes beyond the local retention that are due for the store.
    pub upload_lag_bytes: u64,
    /// Bytes that are due for key compaction.
    pub compaction_lag_bytes: u64,
    /// Number of logs whose last key compaction or upload has failed.
    pub failing_logs: u64,
    /// Name of one of these logs, if the caller may see it.
    pub failing_log: String,
    /// Error of that log.
    pub failure: String,
    /// Ids of the keys in the node's key file. The first one encrypts.
    pub keys: Vec<u64>,
    /// Reason why the node cannot use the cluster's store; empty if it could at its last attempt.
    pub store_problem: String,
    /// Number of offsets whose objects are lost, in the logs with a replica on the node.
    pub lost_offsets: u64,
    /// The first 20 ranges of lost offsets, without those of logs that the caller may not see.
    pub lost: Vec<LostRecords>,
}

/// Consecutive offsets of a log whose objects are missing or damaged in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRecords {
    /// Name of the log.
    pub log: String,
    /// The first offset.
    pub start: Offset,
    /// Offset after the last one.
    pub end: Offset,
}

/// An object that is missing or damaged in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostObject {
    /// First offset of its first batch.
    pub start: Offset,
    /// Its first offset that is not trimmed.
    pub kept_from: Offset,
    /// Offset after its last record.
    pub end: Offset,
    /// True if it exists, with other bytes than were written.
    pub is_damaged: bool,
}
