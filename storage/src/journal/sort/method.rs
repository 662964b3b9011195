//! Decides from the index whether a segment is worth sorting, and whether the sorted segment replaces it.

use quipu_protocol::LogId;

use super::SortError;
use crate::journal::index::{self, Share};
use crate::journal::manifest::Segment;
use crate::journal::{JournalConfig, Shared};

/// Number of replicas whose shares are read at once.
const ROWS: usize = 1024;

/// Sorting has to save one read for this many bytes of a usual segment.
const BYTES_PER_SAVED_READ: u64 = 1 << 20;

/// Sorting has to save at least this many reads, however short segments are.
const MIN_SAVED_READS: u64 = 3;

/// A segment waits if its entries that expire soon are more than its small, lasting ones divided by this number.
const EXPIRING_FRACTION: u64 = 8;

/// Way in which a segment is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// The sorted segment gets all live data, and the source is reclaimed.
    Replace,
    /// The sorted segment gets the small frames, and the source stays with the rest.
    Supplement,
}

/// Result of the examination of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Sorting would save too few reads.
    Leave,
    /// Much of the segment will be purged soon.
    Wait,
    /// The sorted segment will have about `bytes`.
    Sort { method: Method, bytes: u64 },
}

/// Estimate of the live entries in a segment.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// Number of replicas that have small, lasting frames.
    replicas: u64,
    small_frames: u64,
    small_bytes: u64,
    /// Bytes of lasting frames that lie well already.
    other_bytes: u64,
    expiring_bytes: u64,
    /// True if some of the expiring entries are in small frames.
    has_small_expiring: bool,
}

impl Contents {
    /// Adds the entries of a replica of `log`. `expires` is true for logs that purge their entries soon.
    pub(super) fn add(&mut self, log: LogId, share: &Share, expires: &dyn Fn(LogId) -> bool) {
        if share.entries.is_empty() {
            return;
        }
        if expires(log) {
            self.add_expiring(share);
        } else {
            self.add_lasting(share);
        }
    }

    fn add_lasting(&mut self, share: &Share) {
        self.replicas += u64::from(share.small_frames > 0);
        self.small_frames += share.small_frames;
        self.small_bytes += share.small_bytes;
        self.other_bytes += share.other_bytes;
    }

    fn add_expiring(&mut self, share: &Share) {
        self.expiring_bytes += share.small_bytes + share.other_bytes;
        self.has_small_expiring |= share.small_frames > 0;
    }

    /// Decides about a segment with these contents, of which `written_bytes` were used.
    pub(super) fn decide(&self, written_bytes: u64, config: &JournalConfig) -> Decision {
        // A reader needs a read for each small frame now, and one for each replica afterwards.
        let saved_reads = self.small_frames - self.replicas;
        let min_saved_reads = (config.segment_bytes / BYTES_PER_SAVED_READ).max(MIN_SAVED_READS);
        if saved_reads < min_saved_reads.max(self.replicas) {
            // Entries that were expected to expire may stay after all.
            return if self.has_small_expiring { Decision::Wait } else { Decision::Leave };
        }
        if self.expiring_bytes > self.small_bytes / EXPIRING_FRACTION {
            return Decision::Wait;
        }
        // Without its small frames, a segment may be so empty that the garbage collection would copy the rest anyway.
        let remaining_bytes = self.other_bytes + self.expiring_bytes;
        if config.is_mostly_dead(remaining_bytes, written_bytes) {
            Decision::Sort { method: Method::Replace, bytes: self.small_bytes + remaining_bytes }
        } else {
            Decision::Sort { method: Method::Supplement, bytes: self.small_bytes }
        }
    }
}

impl Shared {
    /// Decides about an indexed segment. `expires` tells which logs purge their entries soon.
    pub(super) fn examine(&self, segment: Segment, expires: &dyn Fn(LogId) -> bool) -> Result<Decision, SortError> {
        let mut contents = Contents::default();
        let mut after = None;
        loop {
            let page = index::sealed_in(self.kv.as_ref(), segment.id, after, ROWS)?;
            for (key, share) in &page {
                let state = self.lock();
                let Some(replica) = state.replicas.get(key).filter(|replica| !replica.is_retired()) else { continue };
                if replica.damage().is_some() {
                    return Err(SortError::Damaged { key: *key });
                }
                let live = share.after_purge(replica.purged());
                drop(state);
                contents.add(key.group, &live, expires);
            }
            if page.len() < ROWS {
                return Ok(contents.decide(segment.sealed.unwrap_or(segment.bytes), &self.config));
            }
            after = page.last().map(|(key, _)| *key);
        }
    }
}
