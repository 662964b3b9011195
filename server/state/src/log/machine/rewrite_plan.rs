//! Decides when the leader has to rewrite a log's archive, and for which work. Changes nothing.

use std::ops::Range;
use std::time::Duration;

use quipu_formats::stored;
use quipu_protocol::{LogConfig, Offset};
use quipu_raft::clocks::NodeClock;
use quipu_raft::machine::MachineError;
use quipu_storage::Kv;
use quipu_storage::journal::ReplicaKey;

use super::LogMachine;
use super::retention::{CHECK_INTERVAL, Now, Retention, milliseconds};
use crate::log::Hold;
use crate::log::offsets::OffsetRow;

/// Time of the next rewrite, unless the log changes.
#[derive(Clone, Debug, PartialEq)]
pub enum Due {
    /// A rewrite is due now, with this work.
    Now(Work),
    /// A rewrite may be due after this time.
    After(Duration),
    /// No rewrite becomes due by time alone.
    Never,
}

/// Purpose of a rewrite. Each rewrite also drops the extents before the log's start.
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Key compaction: removes the records that the `dirty` ones supersede, and the tombstones before `expired_end`.
    CompactKeys {
        /// Offsets of the *dirty* records: those that are compacted for the first time.
        dirty: Range<Offset>,
        /// Size of the `dirty` records in bytes.
        bytes: u64,
        /// Offset before which tombstones have outlived their retention.
        expired_end: Offset,
    },
    /// Tiering: moves records to the object store.
    MoveToStore {
        /// Offsets of the records to move.
        offsets: Range<Offset>,
        /// Size of these records in bytes.
        bytes: u64,
    },
    /// Only cleans up: extents before the log's start, and the remains of earlier rewrites.
    Tidy,
}

impl LogMachine {
    /// Returns the next rewrite that a leader with this `clock` has to make. `step_bytes` is the size of new records
    /// from which on a rewrite is worth its cost.
    pub(in crate::log) fn next_rewrite(
        &self,
        config: &LogConfig,
        step_bytes: u64,
        clock: &NodeClock,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Due, MachineError> {
        let may_have_work = self.is_untidy() || config.is_compacted() || config.is_tiered();
        if config.restoring.is_some() || !may_have_work {
            return Ok(Due::Never);
        }
        let is_catching_up = self.local_range() != self.range();
        if is_catching_up {
            return Ok(Due::After(CHECK_INTERVAL));
        }
        // While the clock may be wrong, the ages of records are frozen, so that none is rewritten too early.
        let stamp = if clock.is_untrusted() { self.time.standstill() } else { clock.stamp() };
        Planner { log: self, config, step_bytes, now: Now::of(self.time, stamp), kv, key }.plan()
    }

    /// Returns true if the archive has trimmed extents, or if a rewrite may have left chunks or objects.
    fn is_untidy(&self) -> bool {
        let has_trimmed_extents = self.archive().outline.first().is_some_and(|first| first.end <= self.start.get());
        has_trimmed_extents || self.archive.running_rewrite().is_some() || self.archive.unswept_since().is_some()
    }
}

/// The inputs of one plan.
struct Planner<'a> {
    log: &'a LogMachine,
    config: &'a LogConfig,
    step_bytes: u64,
    now: Now,
    kv: &'a dyn Kv,
    key: ReplicaKey,
}

impl Planner<'_> {
    fn plan(&self) -> Result<Due, MachineError> {
        // No log needs both plans: `LogConfig::check_relations` refuses key compaction together with tiering.
        let due = if self.config.is_compacted() { self.key_compaction()? } else { self.tiering()? };
        // Any other rewrite tidies too.
        if self.log.is_untidy() && !matches!(due, Due::Now(_)) {
            return Ok(Due::Now(Work::Tidy));
        }
        Ok(due)
    }

    /// Plans the next key compaction.
    ///
    /// 1. The *dirty* records begin where the last compaction has ended. They end at the first hold, open transaction, or
    ///    record that is younger than `min_compaction_lag_ms`. A *hold* keeps the records from an offset on for a
    ///    cursor or a checkpoint (see the module `log::cursors::holds`).
    /// 2. A compaction is due in each of these cases:
    ///    - The dirty records reach `min_dirty_ratio`, and either have `step_bytes` or have waited `compaction_wait_ms`.
    ///    - The oldest dirty record has waited `max_compaction_lag_ms`.
    ///    - The oldest tombstones have stayed an eighth longer than `delete_retention_ms`.
    /// 3. Otherwise the plan is repeated at the first time at which one of these facts changes.
    ///
    /// Each `until_*` value is the time until such a change. Zero means now, and `None` means that time alone does not
    /// bring the change.
    fn key_compaction(&self) -> Result<Due, MachineError> {
        let Self { log, config, now, .. } = *self;
        let from = log.start.max(Offset::new(log.archive().compaction().compacted_end));
        let first_hold = log.holds().into_iter().filter(|hold| hold.until > now.log).min_by_key(|hold| hold.offset);
        let limit = first_hold.as_ref().map_or(log.end, |hold| hold.offset).min(log.stable_end());
        let until_hold_ends = first_hold.and_then(|hold| self.until_expiry(&hold));
        if limit < from {
            return Ok(earliest([until_hold_ends]));
        }
        let min_lag = Duration::from_millis(config.min_compaction_lag_ms.unwrap_or(0));
        let dirty = from..self.end_of_prefix(from..limit, |row| now.age(row) >= min_lag)?;
        assert!(dirty.end <= limit, "the dirty records end at {}, after the limit {limit}", dirty.end);

        let bytes = self.bytes(dirty.clone())?;
        let until_records_are_due = self.until_age(&dirty, self.longest_wait_of_dirty_records(bytes, dirty.end)?)?;
        let until_tombstones_are_due = self.until_tombstones_are_due();
        if until_records_are_due == Some(Duration::ZERO) || until_tombstones_are_due == Some(Duration::ZERO) {
            return Ok(Due::Now(Work::CompactKeys { dirty, bytes, expired_end: self.end_of_expired_tombstones() }));
        }

        let until_more_are_old = self.until_age(&(dirty.end..limit), Some(min_lag))?;
        Ok(earliest([until_hold_ends, until_records_are_due, until_tombstones_are_due, until_more_are_old]))
    }

    /// Returns the time until `hold` expires; `None` for the hold of a checkpoint, which never expires.
    fn until_expiry(&self, hold: &Hold) -> Option<Duration> {
        let expires = hold.until.get() < i64::MAX;
        expires.then(|| milliseconds(hold.until.get().saturating_sub(self.now.log.get())))
    }

    /// Returns the age at which the dirty records, which have `bytes` and reach up to `end`, are compacted. Returns
    /// `None` if no age suffices, so that they wait for further records.
    fn longest_wait_of_dirty_records(&self, bytes: u64, end: Offset) -> Result<Option<Duration>, MachineError> {
        let config = self.config;
        // A compaction copies all records before `end`. That is worth it only if enough of them are dirty.
        let all_bytes = self.bytes(self.log.start..end)?;
        // The ratio is in millionths: `WHOLE_RATIO` stands for 1.
        let ratio = config.min_dirty_ratio.unwrap_or(LogConfig::MIN_DIRTY_RATIO);
        let is_dirty_enough =
            u128::from(bytes) * u128::from(LogConfig::WHOLE_RATIO) >= u128::from(all_bytes) * u128::from(ratio);
        let wait_ms = if !is_dirty_enough {
            None
        } else if bytes >= self.step_bytes {
            Some(0)
        } else {
            Some(config.compaction_wait_ms.unwrap_or(LogConfig::COMPACTION_WAIT_MS))
        };
        let shortest_ms = [wait_ms, config.max_compaction_lag_ms].into_iter().flatten().min();
        Ok(shortest_ms.map(Duration::from_millis))
    }

    /// Offset before which tombstones have outlived their retention.
    fn end_of_expired_tombstones(&self) -> Offset {
        let marks = self.log.archive().tombstones.iter();
        let expired = marks.take_while(|mark| self.age_of(mark) >= self.tombstone_retention());
        expired.last().map_or(Offset::ZERO, |mark| Offset::new(mark.end))
    }

    /// Time until the oldest tombstones cause a compaction by themselves; `None` if there are none.
    fn until_tombstones_are_due(&self) -> Option<Duration> {
        let oldest = self.log.archive().tombstones.first()?;
        let retention = self.tombstone_retention();
        // Tombstones wait an eighth longer than their retention, so that one compaction removes more of them.
        Some(retention.saturating_add(retention / 8).saturating_sub(self.age_of(oldest)))
    }

    fn tombstone_retention(&self) -> Duration {
        Duration::from_millis(self.config.delete_retention_ms.unwrap_or(LogConfig::DELETE_RETENTION_MS))
    }

    fn age_of(&self, mark: &stored::TombstoneMark) -> Duration {
        milliseconds(self.now.log.get().saturating_sub(mark.time))
    }

    /// Plans the next move to the object store. The records beyond the local retention are moved once they fill an object.
    /// Fewer are moved when the oldest has stayed a quarter longer than the local retention time.
    fn tiering(&self) -> Result<Due, MachineError> {
        let Self { log, config, now, .. } = *self;
        let local_retention = Retention {
            bytes: config.local_retention_bytes,
            age: config.local_retention_ms.map(Duration::from_millis),
        };
        let local = log.start.max(Offset::new(log.archive().stored_end))..log.stable_end();
        let is_beyond = |row: &OffsetRow| local_retention.is_exceeded_by(row, log, now);
        let offsets = local.start..self.end_of_prefix(local.clone(), is_beyond)?;
        let bytes = self.bytes(offsets.clone())?;
        // Without this wait, a slow log would get an object for each entry.
        let longest_stay = local_retention.age.map(|age| age.saturating_add(age / 4));
        let until_overdue = self.until_age(&local, longest_stay)?;
        let is_due = bytes >= self.step_bytes || until_overdue == Some(Duration::ZERO);
        if is_due && !offsets.is_empty() {
            return Ok(Due::Now(Work::MoveToStore { offsets, bytes }));
        }
        Ok(earliest([until_overdue]))
    }

    /// Returns the end of the longest prefix of `offsets` whose rows all fulfil `condition`. The rows that fulfil it
    /// must come first, because this is a bisection.
    fn end_of_prefix(
        &self,
        mut offsets: Range<Offset>,
        condition: impl Fn(&OffsetRow) -> bool,
    ) -> Result<Offset, MachineError> {
        // Usually all rows fulfil the condition, or none does. So the last and the first row are examined before the
        // middle.
        let mut probes = [offsets.end.get().saturating_sub(1), offsets.start.get()].map(Offset::new).into_iter();
        while !offsets.is_empty() {
            let middle = offsets.start.advance(offsets.end.since(offsets.start) / 2);
            let probe = probes.next().unwrap_or(middle);
            let row = self.log.row(probe, self.kv, self.key)?;
            if condition(&row) {
                offsets.start = row.end().min(offsets.end);
            } else {
                offsets.end = row.base.max(offsets.start);
            }
        }
        Ok(offsets.start)
    }

    /// Time until the first of `offsets` has this `age`; `None` without an age or without offsets.
    fn until_age(&self, offsets: &Range<Offset>, age: Option<Duration>) -> Result<Option<Duration>, MachineError> {
        let Some(age) = age else { return Ok(None) };
        if offsets.is_empty() {
            return Ok(None);
        }
        let first = self.log.row(offsets.start, self.kv, self.key)?;
        Ok(Some(age.saturating_sub(self.now.age(&first))))
    }

    fn bytes(&self, offsets: Range<Offset>) -> Result<u64, MachineError> {
        let bytes_from = |offset| self.log.bytes_from(offset, self.kv, self.key);
        Ok(bytes_from(offsets.start)?.saturating_sub(bytes_from(offsets.end)?))
    }
}

/// The shortest of `waits`, but no less than the interval between checks.
fn earliest<const N: usize>(waits: [Option<Duration>; N]) -> Due {
    match waits.into_iter().flatten().min() {
        Some(wait) => Due::After(wait.max(CHECK_INTERVAL)),
        None => Due::Never,
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{CleanupPolicy, LogId, ReplicaId, Timestamp};
    use quipu_raft::clocks::Stamp;
    use quipu_storage::MemoryKv;

    use super::*;
    use crate::log::machine::archive_tests::compacted_until;
    use crate::log::machine::hold_tests::{Story, hold};
    use crate::log::machine::tests::{NOW, batch};

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };

    /// A log with three entries of ten records, which were appended 20, 10 and 0 seconds ago.
    fn story() -> Story {
        let mut story = Story::new();
        for _ in 0..2 {
            story.pass(10_000);
            story.append(10);
        }
        story
    }

    fn entry_bytes() -> u64 {
        batch(10, None).len() as u64
    }

    /// The plan of a leader, `seconds` after the log's last entry.
    fn plan(story: &Story, config: LogConfig, step_bytes: u64, seconds: i64) -> Due {
        let log = &story.log;
        let stamp = Stamp { at: Timestamp::new(log.time().get() + seconds * 1_000), steady_ms: u64::MAX };
        let now = Now::of(log.time, stamp);
        Planner { log, config: &config, step_bytes, now, kv: &MemoryKv::new(), key: KEY }.plan().unwrap()
    }

    fn compacted() -> LogConfig {
        LogConfig { cleanup_policy: CleanupPolicy::Compact, compaction_wait_ms: Some(60_000), ..LogConfig::default() }
    }

    fn compacts(dirty: Range<u64>, expired_end: u64) -> Due {
        let bytes = (dirty.end - dirty.start) / 10 * entry_bytes();
        let dirty = Offset::new(dirty.start)..Offset::new(dirty.end);
        Due::Now(Work::CompactKeys { dirty, bytes, expired_end: Offset::new(expired_end) })
    }

    fn after(seconds: u64) -> Due {
        Due::After(Duration::from_secs(seconds))
    }

    #[test]
    fn dirty_records_are_compacted_at_once_if_they_are_many_and_otherwise_after_a_wait() {
        let story = story();
        assert_eq!(plan(&story, compacted(), 3 * entry_bytes(), 0), compacts(0..30, 0));
        assert_eq!(plan(&story, compacted(), 3 * entry_bytes() + 1, 0), after(40));
        assert_eq!(plan(&story, compacted(), 3 * entry_bytes() + 1, 40), compacts(0..30, 0));
    }

    #[test]
    fn compaction_spares_young_records_and_held_ones() {
        let mut story = story();
        let lagging = |ms| LogConfig { min_compaction_lag_ms: Some(ms), ..compacted() };
        assert_eq!(plan(&story, lagging(10_000), 1, 0), compacts(0..20, 0));
        assert_eq!(plan(&story, lagging(25_000), 1, 0), after(5));
        story.send(hold("reader", 10, 7_000));
        assert_eq!(plan(&story, compacted(), 1, 6), compacts(0..10, 0));
        assert_eq!(plan(&story, compacted(), 1, 7), compacts(0..30, 0), "the hold has expired");
    }

    #[test]
    fn log_with_few_dirty_records_is_compacted_only_for_its_maximum_lag() {
        let mut story = story();
        story.rewrite(compacted_until(20, 2 * entry_bytes())).unwrap();
        assert_eq!(plan(&story, compacted(), 1, 1_000), Due::Never);
        let bounded = LogConfig { max_compaction_lag_ms: Some(5_000), ..compacted() };
        assert_eq!(plan(&story, bounded, 1, 2), after(3));
        assert_eq!(plan(&story, bounded, 1, 5), compacts(20..30, 0));
    }

    #[test]
    fn tombstones_cause_a_compaction_an_eighth_after_their_retention() {
        let mut story = story();
        let mark = |end, ms| stored::TombstoneMark { end, time: NOW + ms };
        let tombstones = vec![mark(10, 20_000), mark(20, 30_000), mark(30, 30_001)];
        story.rewrite(stored::Archive { tombstones, ..compacted_until(30, 100) }).unwrap();
        let config = LogConfig { delete_retention_ms: Some(80_000), ..compacted() };
        assert_eq!(plan(&story, config, 1, 80), after(10));
        assert_eq!(plan(&story, config, 1, 90), compacts(30..30, 20));
    }

    #[test]
    fn old_records_move_to_the_store_once_they_fill_an_object_or_are_overdue() {
        let story = story();
        let config = LogConfig { local_retention_ms: Some(40_000), ..LogConfig::default() };
        let moves = |end| Due::Now(Work::MoveToStore { offsets: Offset::ZERO..Offset::new(end), bytes: entry_bytes() });
        assert_eq!(plan(&story, config, 1, 20), after(10));
        assert_eq!(plan(&story, config, entry_bytes(), 21), moves(10));
        assert_eq!(plan(&story, config, entry_bytes() + 1, 21), after(9));
        assert_eq!(plan(&story, config, entry_bytes() + 1, 30), moves(10));
    }

    #[test]
    fn unfinished_rewrite_and_trimmed_extents_are_tidied() {
        let mut story = story();
        let config = LogConfig::default();
        story.begin_rewrite();
        assert_eq!(plan(&story, config, 1, 0), Due::Now(Work::Tidy));
        story.rewrite(compacted_until(10, 100)).unwrap();
        assert_eq!(plan(&story, config, 1, 0), Due::Never);
        story.trim(10, stored::OnHolds::Refuse, 0).unwrap();
        assert_eq!(plan(&story, config, 1, 0), Due::Now(Work::Tidy));
    }
}
