//! Decides whether the parts that were copied earlier are still a prefix of their log. Does no I/O.
//!
//! If the machines of all nodes are rolled back to a snapshot, a log gets different records at offsets that were
//! already copied. To detect that, each copy keeps a [`History`]: the checksum that the log had at one offset. Adding
//! the later batches to that checksum must give the checksum that the log has now. Otherwise the log is copied from its
//! start.
//!
//! The parts may also contain transactions whose commit markers lie after the last part. A rollback could have replaced
//! these markers. So a run saves the checksum at the log's end too, and the next run must compute the same checksum at
//! that offset. Until it has done so, the saved end is *unconfirmed*.

use quipu_protocol::batch::{BatchHeader, LogChecksum};

use crate::manifest::{History, SavedLog, size};
use crate::names::run_of;

/// Number of small parts at the end of a log that are copied again, as one.
const SMALL_PARTS: usize = 16;

/// Relation between the parts of a copy and the present records of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Continuity {
    /// The parts belong to the log's present history.
    Confirmed,
    /// The log has other records than the parts.
    Diverged,
    /// Key compaction has removed the batches that are needed to compare the checksums.
    Unknown,
}

/// Returns true if the exported state is older than the parts of the copy: it ends earlier, or it starts earlier.
pub(super) fn has_gone_back(log: &SavedLog) -> bool {
    let Some(first) = log.parts.first() else { return false };
    let ends_earlier = log.history.is_some_and(|history| history.offset > log.state.stable_end);
    let starts_earlier = first.start > log.state.start;
    ends_earlier || starts_earlier
}

/// Drops the parts whose records the log has trimmed.
pub(super) fn drop_trimmed_parts(log: &mut SavedLog) {
    let start = log.state.start;
    log.parts.retain(|part| part.end > start);
}

/// Returns true if the records of the exported state may be added to the parts. `run` is the id of this run.
pub(super) fn can_continue(log: &SavedLog, run: &str) -> bool {
    let compaction = log.state.compaction.unwrap_or_default();
    // Without the tombstones that follow the parts, their deleted keys would stay in the copy.
    let has_all_tombstones = compaction.tombstones_from <= log.parts_end();
    let ends_within_log = log.parts_end() <= log.state.stable_end;
    // The parts of an earlier run may have the values of keys that were erased since.
    let was_compacted_since = log.compaction != compaction || log.history.is_none();
    let may_have_erased_values = has_inherited_parts(log, run) && was_compacted_since;
    has_all_tombstones && ends_within_log && !may_have_erased_values
}

/// Drops the last [`SMALL_PARTS`] parts if together they fill less than half of one, so that they are copied again as
/// one. Otherwise each backup of a quiet log would add another small object.
pub(super) fn drop_small_parts(log: &mut SavedLog, part_bytes: usize) {
    let compaction = log.state.compaction.unwrap_or_default();
    let Some(kept_count) = log.parts.len().checked_sub(SMALL_PARTS) else { return };
    let (kept, last_parts) = log.parts.split_at(kept_count);
    let are_small = size(last_parts) < part_bytes as u64 / 2;
    let has_all_tombstones = kept.last().is_none_or(|last| last.end >= compaction.tombstones_from);
    let can_advance_history = log.history.is_some_and(|history| compaction.gaps_end <= history.offset);
    if are_small && has_all_tombstones && can_advance_history {
        log.parts.truncate(kept_count);
    }
}

/// Resets a copy that has no parts, so that it starts from the checksum and the key compaction of the exported state.
pub(super) fn begin_again(log: &mut SavedLog) {
    assert!(log.parts.is_empty(), "the copy of {} begins again, but has {} parts", log.name, log.parts.len());
    log.gaps_end = 0;
    log.unconfirmed_ends.clear();
    log.compaction = log.state.compaction.unwrap_or_default();
    log.history = Some(present_history(log));
}

/// Checks whether the parts belong to the log's present history. The parts must have reached the last stable offset of
/// the exported state. `run` is the id of this run.
pub(super) fn continuity(log: &SavedLog, run: &str) -> Continuity {
    match log.history {
        Some(history) if history == present_history(log) && log.unconfirmed_ends.is_empty() => Continuity::Confirmed,
        Some(_) => Continuity::Diverged,
        None if has_inherited_parts(log, run) => Continuity::Unknown,
        // Key compaction has overtaken the copy, but this run has read all parts from the present history.
        None => Continuity::Confirmed,
    }
}

/// Returns the checksum of the exported state at its last stable offset.
pub(super) fn present_history(log: &SavedLog) -> History {
    History { offset: log.state.stable_end, checksum: log.state.checksum }
}

/// Adds `batch` to the checksum in `history`. Returns `history` unchanged if it already covers the batch.
///
/// Returns `None` if `history` lies before `gaps_end`. Key compaction may have removed records up to that offset, so
/// the log's checksum cannot be computed from the remaining ones.
pub(super) fn history_after_batch(
    history: History,
    header: &BatchHeader,
    batch: &[u8],
    gaps_end: u64,
) -> Option<History> {
    if header.end().get() <= history.offset {
        return Some(history);
    }
    if gaps_end > history.offset {
        return None;
    }
    let mut checksum = LogChecksum(history.checksum);
    checksum.add(header.base_offset, header, batch);
    Some(History { offset: header.end().get(), checksum: checksum.0 })
}

/// Records that the replica being read has compacted its keys only up to `gaps_end`.
///
/// A follower may not have applied the last key compaction yet, so its batches may contain erased values. The next run
/// then finds that the copy's compaction differs from the log's, and copies the log again.
pub(super) fn note_if_replica_lags(log: &mut SavedLog, gaps_end: u64) {
    if log.state.start < log.compaction.gaps_end {
        log.compaction.gaps_end = log.compaction.gaps_end.min(gaps_end);
    }
}

/// Returns true if an earlier run than `run` wrote the first part of the copy.
fn has_inherited_parts(log: &SavedLog, run: &str) -> bool {
    log.parts.first().is_some_and(|first| run_of(&first.name) != run)
}

#[cfg(test)]
mod tests {
    use quipu_protocol::v1::KeyCompaction;

    use super::*;
    use crate::fixtures::{self, plain};

    /// Returns a copy by `run` that is up to date.
    fn confirmed_copy(run: &str, parts: u64) -> SavedLog {
        let mut log = fixtures::copy(run, parts);
        log.history = Some(present_history(&log));
        log
    }

    #[test]
    fn log_that_ends_or_starts_before_its_copy_has_gone_back() {
        let mut log = confirmed_copy("earlier", 3);
        assert!(!has_gone_back(&log));
        log.state.stable_end = 29;
        assert!(has_gone_back(&log));

        let mut log = confirmed_copy("earlier", 3);
        log.state.start = 15;
        drop_trimmed_parts(&mut log);
        assert_eq!(log.parts.len(), 2, "the part with the start stays");
        assert!(!has_gone_back(&log));
        log.state.start = 9;
        assert!(has_gone_back(&log));
    }

    #[test]
    fn key_compaction_outdates_only_the_parts_of_an_earlier_run() {
        let mut log = confirmed_copy("earlier", 3);
        assert!(can_continue(&log, "this"));
        log.state.compaction = Some(KeyCompaction { gaps_end: 10, ..Default::default() });
        assert!(!can_continue(&log, "this"));
        assert!(can_continue(&log, "earlier"));
    }

    #[test]
    fn copy_that_would_miss_a_tombstone_cannot_continue() {
        let mut log = confirmed_copy("this", 3);
        log.state.stable_end = 50;
        log.state.compaction = Some(KeyCompaction { tombstones_from: 30, ..Default::default() });
        assert!(can_continue(&log, "this"));
        log.state.compaction = Some(KeyCompaction { tombstones_from: 31, ..Default::default() });
        assert!(!can_continue(&log, "this"));
    }

    #[test]
    fn small_parts_are_dropped_once_there_are_enough_of_them() {
        let parts_left = |parts, part_bytes| {
            let mut log = confirmed_copy("earlier", parts);
            drop_small_parts(&mut log, part_bytes);
            log.parts.len()
        };
        assert_eq!(parts_left(15, 1_000), 15);
        assert_eq!(parts_left(20, 1_000), 4);
        assert_eq!(parts_left(20, 32), 20, "they fill half of a part");
    }

    #[test]
    fn other_checksum_or_unconfirmed_end_is_a_divergence() {
        let mut log = confirmed_copy("earlier", 3);
        assert_eq!(continuity(&log, "this"), Continuity::Confirmed);
        log.unconfirmed_ends.push(History { offset: 35, checksum: 7 });
        assert_eq!(continuity(&log, "this"), Continuity::Diverged);
        log.unconfirmed_ends.clear();
        log.state.checksum += 1;
        assert_eq!(continuity(&log, "this"), Continuity::Diverged);
    }

    #[test]
    fn copy_without_a_history_is_trusted_only_by_its_own_run() {
        let log = fixtures::copy("earlier", 3);
        assert_eq!(continuity(&log, "earlier"), Continuity::Confirmed);
        assert_eq!(continuity(&log, "this"), Continuity::Unknown);
    }

    #[test]
    fn history_takes_each_batch_once_and_ends_at_a_gap() {
        let start = History { offset: 10, checksum: 0 };
        let (header, batch) = plain(10..12, 1);
        let later = history_after_batch(start, &header, &batch, 10).unwrap();
        assert_eq!(later.offset, 12);
        assert_eq!(history_after_batch(later, &header, &batch, 10), Some(later));
        assert_eq!(history_after_batch(start, &header, &batch, 11), None);

        let (header, other_batch) = plain(10..12, 2);
        assert_ne!(history_after_batch(start, &header, &other_batch, 10), Some(later));
    }
}
