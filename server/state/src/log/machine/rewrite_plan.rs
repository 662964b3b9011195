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
use crate::log::offsets::OffsetRow;

/// Time of the next rewrite, unless the log changes.
#[derive(Clone, Debug, PartialEq)]
pub enum Due {
    /// It is due now, with this work.
    Now(Work),
    /// It may be due after this time.
    After(Duration),
    /// None becomes due by time alone.
    Never,
}

/// Purpose of a rewrite. Each rewrite also drops the extents before the log's start.
#[derive(Clone, Debug, PartialEq)]
pub enum Work {
    /// Key compaction: removes the records that the `new` ones supersede, and the tombstones before `expired`.
    CompactKeys {
        /// Offsets of the records that are compacted for the first time.
        new: Range<Offset>,
        /// Size of the `new` records in bytes.
        bytes: u64,
        /// Offset before which tombstones have outlived their retention.
        expired: Offset,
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
    /// The rewrite that a leader with this `clock` has to make. Records of `step_bytes` are worth one.
    pub(in crate::log) fn next_rewrite(
        &self,
        config: &LogConfig,
        step_bytes: u64,
        clock: &NodeClock,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Due, MachineError> {
        let is_untidy = self.archive().outline.first().is_some_and(|first| first.end <= self.start.get())
            || self.archive.running_rewrite().or(self.archive.unswept_since()).is_some();
        if config.restoring.is_some() || !(is_untidy || config.is_compacted() || config.is_tiered()) {
            return Ok(Due::Never);
        }
        if self.local_range() != self.range() {
            return Ok(Due::After(CHECK_INTERVAL));
        }
        let stamp = if clock.is_untrusted() { self.time.standstill() } else { clock.stamp() };
        let planner = Planner { log: self, config, step_bytes, now: Now::of(self.time, stamp), kv, key };
        let due = if config.is_compacted() { planner.compaction()? } else { planner.upload()? };
        Ok(if is_untidy && !matches!(due, Due::Now(_)) { Due::Now(Work::Tidy) } else { due })
    }
}

struct Planner<'a> {
    log: &'a LogMachine,
    config: &'a LogConfig,
    step_bytes: u64,
    now: Now,
    kv: &'a dyn Kv,
    key: ReplicaKey,
}

impl Planner<'_> {
    fn compaction(&self) -> Result<Due, MachineError> {
        let Self { log, config, now, .. } = *self;
        let from = log.start.max(Offset::new(log.archive().compaction().compacted_end));
        let hold = log.holds().into_iter().filter(|hold| hold.until > now.log).min_by_key(|hold| hold.offset);
        let limit = hold.as_ref().map_or(log.end, |hold| hold.offset).min(log.stable_end());
        let hold_ends = hold
            .filter(|hold| hold.until.get() < i64::MAX)
            .map(|hold| milliseconds(hold.until.get().saturating_sub(now.log.get())));
        if limit < from {
            return Ok(earliest([hold_ends]));
        }

        let min_lag = Duration::from_millis(config.min_compaction_lag_ms.unwrap_or(0));
        let new = from..self.end_of(from..limit, |row| now.age(row) >= min_lag)?;
        let bytes = self.bytes(new.clone())?;
        let all = self.bytes(log.start..new.end)?;
        let ratio = config.min_dirty_ratio.unwrap_or(LogConfig::MIN_DIRTY_RATIO);
        let is_dirty = u128::from(bytes) * u128::from(LogConfig::WHOLE_RATIO) >= u128::from(all) * u128::from(ratio);
        let wait_ms = if bytes >= self.step_bytes {
            0
        } else {
            config.compaction_wait_ms.unwrap_or(LogConfig::COMPACTION_WAIT_MS)
        };
        let max_age = config.max_compaction_lag_ms.into_iter().chain(is_dirty.then_some(wait_ms)).min();
        let records_wait = self.until_age(&new, max_age.map(Duration::from_millis))?;

        let retention = Duration::from_millis(config.delete_retention_ms.unwrap_or(LogConfig::DELETE_RETENTION_MS));
        let left = |mark: &stored::TombstoneMark| {
            retention.saturating_sub(milliseconds(now.log.get().saturating_sub(mark.time)))
        };
        let marks = &log.archive().tombstones;
        let expired = marks.iter().take_while(|mark| left(mark).is_zero()).last().map(|mark| Offset::new(mark.end));
        // Tombstones alone cause a rewrite a little later, which then removes more of them.
        let tombstones_wait = marks.first().map(|mark| {
            retention
                .saturating_add(retention / 8)
                .saturating_sub(milliseconds(now.log.get().saturating_sub(mark.time)))
        });
        if [records_wait, tombstones_wait].contains(&Some(Duration::ZERO)) {
            return Ok(Due::Now(Work::CompactKeys { new, bytes, expired: expired.unwrap_or_default() }));
        }
        Ok(earliest([hold_ends, records_wait, tombstones_wait, self.until_age(&(new.end..limit), Some(min_lag))?]))
    }

    fn upload(&self) -> Result<Due, MachineError> {
        let Self { log, config, now, .. } = *self;
        let limits = Retention {
            bytes: config.local_retention_bytes,
            age: config.local_retention_ms.map(Duration::from_millis),
        };
        let local = log.start.max(Offset::new(log.archive().stored_end))..log.stable_end();
        let offsets = local.start
            ..self.end_of(local.clone(), |row| limits.is_exceeded_by(row, row.end() == log.end, log.bytes, now))?;
        let bytes = self.bytes(offsets.clone())?;
        // A slow log would otherwise get an object for each entry.
        let wait = self.until_age(&local, limits.age.map(|age| age.saturating_add(age / 4)))?;
        let is_due = !offsets.is_empty() && (bytes >= self.step_bytes || wait == Some(Duration::ZERO));
        Ok(if is_due { Due::Now(Work::MoveToStore { offsets, bytes }) } else { earliest([wait]) })
    }

    /// End of the first `offsets` whose rows are old.
    fn end_of(&self, mut offsets: Range<Offset>, is_old: impl Fn(&OffsetRow) -> bool) -> Result<Offset, MachineError> {
        // Usually all are old, or none.
        let mut probes = [offsets.end.get().saturating_sub(1), offsets.start.get()].map(Offset::new).into_iter();
        while !offsets.is_empty() {
            let middle = offsets.start.advance(offsets.end.since(offsets.start) / 2);
            match self.log.row(probes.next().unwrap_or(middle), self.kv, self.key)? {
                row if is_old(&row) => offsets.start = row.end().min(offsets.end),
                row => offsets.end = row.base.max(offsets.start),
            }
        }
        Ok(offsets.start)
    }

    /// Time until the first of `offsets` has this `age`; `None` without either.
    fn until_age(&self, offsets: &Range<Offset>, age: Option<Duration>) -> Result<Option<Duration>, MachineError> {
        let Some(age) = age.filter(|_| !offsets.is_empty()) else { return Ok(None) };
        Ok(Some(age.saturating_sub(self.now.age(&self.log.row(offsets.start, self.kv, self.key)?))))
    }

    fn bytes(&self, offsets: Range<Offset>) -> Result<u64, MachineError> {
        let from = |offset| self.log.bytes_from(offset, self.kv, self.key);
        Ok(from(offsets.start)?.saturating_sub(from(offsets.end)?))
    }
}

fn earliest<const N: usize>(waits: [Option<Duration>; N]) -> Due {
    waits.into_iter().flatten().min().map_or(Due::Never, |wait| Due::After(wait.max(CHECK_INTERVAL)))
}
