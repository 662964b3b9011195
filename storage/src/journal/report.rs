//! Reports of a journal: its replay, its counters, and the memory that it uses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::entry::ReplicaKey;
use super::error::Damage;

/// Number of a journal's last commit on stable storage; 0 before the first one. Of
/// two starts on one disk, the later one never begins with a lower number.
#[derive(Clone, Debug, Default)]
pub struct LastCommit(pub(super) Arc<AtomicU64>);

impl LastCommit {
    /// The number now.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// Result of replay at start-up.
#[derive(Clone, Debug, Default)]
pub struct ReplayReport {
    /// Number of segments that were scanned.
    pub scanned_segments: u64,
    /// Bytes read by the scan.
    pub scanned_bytes: u64,
    /// Bytes of a last commit that was never synced and is dropped.
    pub torn_bytes: u64,
    /// True if the index of full segments was rebuilt from scratch.
    pub index_rebuilt: bool,
    /// Number of places where commit headers were damaged, but all frames were found
    /// without them.
    pub survived_headers: u64,
    /// Number of the last commit found, which is durable; 0 for none. It never decreases
    /// from one start to the next.
    pub last_commit: u64,
    /// Damage below the durable mark, with its replica; `None` if the replica is unknown.
    pub damage: Vec<(Option<ReplicaKey>, Damage)>,
}

/// Counters since the journal was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Group commits, marks included.
    pub commits: u64,
    /// fdatasyncs that appends waited for.
    pub fsyncs: u64,
    /// Entries written.
    pub entries: u64,
    /// Size of their payloads, in bytes.
    pub payload_bytes: u64,
    /// Bytes written by commits: payloads, headers, padding.
    pub written_bytes: u64,
    /// Bytes of zeros written to segments, ahead of use.
    pub prepared_bytes: u64,
    /// Payload bytes that were written again, to free old segments.
    pub relocated_bytes: u64,
    /// Bytes of the sorted segments that were written.
    pub sorted_bytes: u64,
    /// Full segments that wait to be sorted, or to be examined for it. Unlike the others, this number also falls.
    pub unsorted_segments: u64,
    /// Spare segments that got a new file instead of a reclaimed one.
    pub created_segments: u64,
    /// Segments that were reclaimed.
    pub recycled_segments: u64,
    /// Replicas that were found damaged while the journal was open.
    pub damage_found: u64,
    /// Reads whose checksum was wrong, and right when they were repeated.
    pub misreads: u64,
    /// Pauses of the reads of history, because they have delayed commits.
    pub read_pauses: u64,
    /// Damaged entries that were replaced by a peer's copy.
    pub repaired_entries: u64,
    /// Size of their payloads, in bytes.
    pub repaired_bytes: u64,
    /// Bytes read by scrubs.
    pub scrubbed_bytes: u64,
    /// Number of scrubs that read all sealed segments.
    pub scrub_passes: u64,
    /// Corrupt frames that scrubs found.
    pub scrub_findings: u64,
}

/// Memory that the journal uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Staged data that is not durable yet, as
    /// [`Journal::staged_bytes`](super::Journal::staged_bytes).
    pub staged_bytes: u64,
    /// Entries in memory, with their overhead.
    pub tail_cache_bytes: u64,
    /// The part of them that is not durable yet. It is kept even beyond
    /// [`JournalConfig::tail_cache_bytes`](super::JournalConfig::tail_cache_bytes).
    pub tail_cache_staged_bytes: u64,
    /// Frames that are being sorted: [`JournalConfig::sort_portion_bytes`](super::JournalConfig::sort_portion_bytes)
    /// and one more frame at most.
    pub sorting_bytes: u64,
    /// Scattered frames that were read ahead, or are kept for further readers. At most
    /// [`JournalConfig::frame_cache_bytes`](super::JournalConfig::frame_cache_bytes).
    pub frame_cache_bytes: u64,
    /// Number of readers for which frames may be read ahead. At most
    /// [`MAX_EXPECTED_READERS`](super::MAX_EXPECTED_READERS).
    pub expected_readers: u64,
}
