//! Retention: trims a log to its configured size and age.
//!
//! ```text
//!   start                                                   end
//!   │ row │ row │ row │ row │ row │ row │ row │ row │ row │ row │
//!   └ too old, or beyond the bytes ┘ ─▶ Trim, proposed by the leader
//! ```
//!
//! A row stands for the records of one entry, which are deleted together. Nothing here is part of
//! apply: the leader derives the new start of the log from its clock and its rows, and proposes a
//! trim that every replica applies.
//!
//! Ages are in log time ([`GroupTime`]), so that a clock that is set ahead makes no record older.
//! While the leader's clock may be wrong ([`NodeClock`]), no record is
//! deleted for its age.

use std::time::Duration;

use quipu_formats::stored;
use quipu_protocol::{CleanupPolicy, LogConfig, Offset, RetentionDelay, Timestamp};
use quipu_raft::clocks::{NodeClock, Stamp};
use quipu_raft::machine::{GroupTime, MachineError};
use quipu_storage::Kv;
use quipu_storage::journal::ReplicaKey;

use crate::log::offsets::OffsetRow;
use crate::log::{Hold, LogMachine};

/// Interval between checks of a log. A check proposes at most one trim.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of entries that one trim deletes.
const MAX_ROWS: usize = 10_000;

/// An idle log records its time whenever `retention age / TIME_STEPS_PER_AGE` has passed, but at most
/// once per [`MIN_TIME_STEP`]. After a restart, time counts from the last entry.
const TIME_STEPS_PER_AGE: u32 = 8;
const MIN_TIME_STEP: Duration = Duration::from_secs(60);

/// Retention limits of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Maximum size of the batches in bytes; `None` without a limit. The newest entry is always
    /// kept.
    pub bytes: Option<u64>,
    /// Maximum time since an entry was appended, in log time; `None` without a limit.
    pub age: Option<Duration>,
}

impl Retention {
    /// Limits of a log's configuration.
    pub fn of(config: &LogConfig) -> Self {
        if matches!(config.cleanup_policy, CleanupPolicy::Compact | CleanupPolicy::Keep) || config.restoring.is_some() {
            return Self::default();
        }
        Self { bytes: config.retention_bytes, age: config.retention_ms.map(Duration::from_millis) }
    }

    /// Returns true if there is a limit.
    pub(in crate::log) fn is_some(&self) -> bool {
        self.bytes.is_some() || self.age.is_some()
    }

    /// Returns true if this `row` of `log` exceeds a limit.
    pub(super) fn is_exceeded_by(&self, row: &OffsetRow, log: &LogMachine, now: Now) -> bool {
        let is_last = row.end() == log.end;
        let bytes_to_end = log.bytes().saturating_sub(row.position);
        let is_beyond_bytes = !is_last && self.bytes.is_some_and(|max_bytes| bytes_to_end > max_bytes);
        let is_too_old = self.age.is_some_and(|max_age| now.age(row) > max_age);
        is_beyond_bytes || is_too_old
    }
}

/// Current time of a log, and of its leader's clock.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) log: Timestamp,
    clock: Timestamp,
}

impl Now {
    pub(super) fn of(time: GroupTime, stamp: Stamp) -> Self {
        Self { log: time.at(stamp), clock: stamp.at }
    }

    /// Returns the age of `row`: the smaller one of its ages in log time and by the clock, so that neither can delete
    /// it early. If the clock was set back to before the row, only log time counts.
    pub(super) fn age(self, row: &OffsetRow) -> Duration {
        let by_log = self.log.get().saturating_sub(row.time.get());
        let by_clock = self.clock.get().saturating_sub(row.clock.get());
        milliseconds(if by_clock < 0 { by_log } else { by_log.min(by_clock) })
    }

    /// Age of `row` by the leader's clock alone.
    fn age_by_clock(self, row: &OffsetRow) -> Duration {
        milliseconds(self.clock.get().saturating_sub(row.clock.get()))
    }
}

/// Longest time without an entry, for a log with this retention age.
fn time_step(age: Duration) -> Duration {
    (age / TIME_STEPS_PER_AGE).max(MIN_TIME_STEP)
}

/// Converts a difference of timestamps to a duration. A negative one becomes zero.
pub(super) fn milliseconds(passed: i64) -> Duration {
    u64::try_from(passed).map_or(Duration::ZERO, Duration::from_millis)
}

impl LogMachine {
    /// New start of the log according to the limits; `None` if all of it is kept.
    fn start_within(
        &self,
        retention: Retention,
        now: Now,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Option<Offset>, MachineError> {
        let range = self.local_range();
        let mut start = range.start();
        let stable_end = self.stable_end();
        for _ in 0..MAX_ROWS {
            if start >= stable_end {
                break;
            }
            let row = self.row(start, kv, key)?;
            if !retention.is_exceeded_by(&row, self, now) {
                break;
            }
            start = row.end();
        }
        Ok((start > range.start()).then_some(start))
    }

    /// Trim that a leader with this `clock` has to propose now, and its stamp.
    pub(in crate::log) fn next_trim(
        &self,
        config: &LogConfig,
        clock: &NodeClock,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Option<(Stamp, stored::Trim)>, MachineError> {
        let mut retention = Retention::of(config);
        // While the clock may be wrong, log time stands still here: holds expire only by other
        // entries.
        let stamp = if clock.is_untrusted() {
            retention.age = None;
            self.log_time().standstill()
        } else {
            clock.stamp()
        };
        if let Some(trim) = self.due_trim(retention, config.max_hold_bytes, stamp, kv, key)? {
            return Ok(Some((stamp, trim)));
        }
        if self.is_time_due(retention.age, stamp) {
            // A trim that deletes nothing records the time.
            return Ok(Some((stamp, stored::Trim::default())));
        }
        Ok(None)
    }

    /// Time until a leader may have to propose a trim.
    pub(in crate::log) fn until_trim(
        &self,
        config: &LogConfig,
        clock: &NodeClock,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Option<Duration>, MachineError> {
        let retention = Retention::of(config);
        let start = self.local_range().start();
        if !retention.is_some() || self.local_range().is_empty() {
            return Ok(None);
        }
        if self.next_trim(config, clock, kv, key)?.is_some() {
            return Ok(Some(Duration::ZERO));
        }
        let now = Now::of(self.log_time(), clock.stamp());
        let oldest = self.row(start, kv, key)?;
        let holds = self.holds();
        let hold_end = holds.iter().filter(|hold| hold.offset <= start).map(|hold| hold.until).max();
        let until_holds_end = hold_end.map(|end| milliseconds(end.get().saturating_sub(now.log.get())));
        let until_trim = if retention.is_exceeded_by(&oldest, self, now) {
            // The row is kept by a hold, or because the clock may be wrong.
            Some(until_holds_end.unwrap_or_default())
        } else {
            retention.age.map(|max_age| max_age.saturating_sub(now.age(&oldest)))
        };
        let since_last_entry = milliseconds(now.log.get().saturating_sub(self.time().get()));
        let until_time_entry = retention.age.map(|max_age| time_step(max_age).saturating_sub(since_last_entry));
        let earliest = until_trim.into_iter().chain(until_time_entry).min();
        Ok(earliest.map(|left| left.max(CHECK_INTERVAL)))
    }

    /// Returns the trim that `retention` requires; `None` if it would delete nothing. The trim stops at holds, except
    /// those that [keep too many bytes](Self::is_over). `stamp` is the time with which it would be applied.
    fn due_trim(
        &self,
        retention: Retention,
        max_hold_bytes: Option<u64>,
        stamp: Stamp,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Option<stored::Trim>, MachineError> {
        let now = Now::of(self.log_time(), stamp);
        let start = self.local_range().start();
        // A hold at the start prevents any trim, unless it keeps too many bytes. A checkpoint has no such limit. In
        // these cases no other row has to be read.
        let holds_at_start: Vec<Hold> =
            self.holds().into_iter().filter(|hold| hold.offset <= start && hold.until > now.log).collect();
        if start < self.end && !holds_at_start.is_empty() {
            let has_checkpoint = holds_at_start.iter().any(|hold| hold.is_checkpoint);
            if has_checkpoint || !self.is_over(&self.row(start, kv, key)?, retention.bytes, max_hold_bytes) {
                return Ok(None);
            }
        }
        let Some(to) = self.start_within(retention, now, kv, key)? else { return Ok(None) };
        let past_before = self.over_before(to, retention.bytes, max_hold_bytes, kv, key)?;
        let on_holds = stored::OnHolds::Stop.into();
        Ok(Some(stored::Trim { to: to.get(), on_holds, past_before: past_before.get(), ..stored::Trim::default() }))
    }

    /// Returns true if an entry has to record the log's time, in a log with the retention age `max_age`.
    /// That is the case if much time has passed since the last entry, or if log time stands still
    /// because the clock was set back.
    fn is_time_due(&self, max_age: Option<Duration>, stamp: Stamp) -> bool {
        let passed = milliseconds(self.log_time().at(stamp).get().saturating_sub(self.time().get()));
        let is_last_entry_old = max_age.is_some_and(|age| passed >= time_step(age));
        !self.local_range().is_empty() && (is_last_entry_old || self.log_time().is_put_back(stamp))
    }

    /// Reports a delay if the oldest records are older than `max_age` by the leader's clock, but not yet in log time.
    /// Log time is slower if it has skipped a jump of the clock, or a downtime.
    pub(in crate::log) fn retention_delay(
        &self,
        max_age: Duration,
        stamp: Stamp,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Option<RetentionDelay>, MachineError> {
        let range = self.local_range();
        let now = Now::of(self.log_time(), stamp);
        if range.is_empty() {
            return Ok(None);
        }
        let row = self.row(range.start(), kv, key)?;
        let age = now.age(&row);
        let by_clock = now.age_by_clock(&row);
        if age > max_age || by_clock <= max_age {
            return Ok(None);
        }
        let left = i64::try_from((max_age - age).as_millis()).unwrap_or(i64::MAX);
        let until = Timestamp::new(now.clock.get().saturating_add(left));
        Ok(Some(RetentionDelay { uncounted: by_clock - age, until }))
    }

    /// Finds the holds before `to` that [keep too many bytes](Self::is_over). Returns an offset that is after all of
    /// them, and before all other holds; 0 if there are none.
    ///
    /// The answer stays valid until the trim is applied, because a hold only keeps more as the log grows.
    pub(in crate::log) fn over_before(
        &self,
        to: Offset,
        retention_bytes: Option<u64>,
        max_hold_bytes: Option<u64>,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Offset, MachineError> {
        let mut before = Offset::ZERO;
        if max_hold_bytes.is_none() {
            return Ok(before);
        }
        let start = self.local_range().start();
        for hold in self.holds().into_iter().filter(|hold| hold.offset < to.min(self.local_range().end())) {
            let row = self.row(hold.offset.max(start), kv, key)?;
            if self.is_over(&row, retention_bytes, max_hold_bytes) {
                before = before.max(row.end());
            }
        }
        Ok(before)
    }

    /// Returns true if a hold of an offset in `row` keeps more than `max_hold_bytes`, beyond the `retention_bytes` that the
    /// log keeps anyway.
    fn is_over(&self, row: &OffsetRow, retention_bytes: Option<u64>, max_hold_bytes: Option<u64>) -> bool {
        let Some(max_hold_bytes) = max_hold_bytes else { return false };
        let held_bytes = self.bytes().saturating_sub(row.position);
        held_bytes > max_hold_bytes.saturating_add(retention_bytes.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;
    use quipu_formats::stored;
    use quipu_formats::stored::checkpoint_command::Action;
    use quipu_formats::stored::log_command::Command;
    use quipu_protocol::Digest;
    use quipu_protocol::Index;
    use quipu_protocol::LogId;
    use quipu_protocol::ReplicaId;
    use quipu_protocol::Term;
    use quipu_protocol::batch::{BatchBuilder, Compression, Record};
    use quipu_raft::machine::Machine;
    use quipu_storage::MemoryKv;
    use quipu_storage::journal::EntryId;

    use super::*;
    use crate::log::machine::hold_tests::hold;

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };

    /// A log with an entry of one record a second, and the bytes of each.
    fn log(entries: u64) -> (LogMachine, u64) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new(Timestamp::new(0), Bytes::from_static(b"value"))).unwrap();
        let batch = builder.finish(None).unwrap();
        let mut log = LogMachine::new();
        for n in 1..=entries {
            let append = stored::AppendBatches { batches: vec![batch.clone()], ..stored::AppendBatches::default() };
            let command = Some(Command::Append(append));
            let stamp = i64::try_from(n).unwrap() * 1000;
            let command =
                stored::LogCommand { stamp, command, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
            log.apply(EntryId { term: Term::new(1), index: Index::new(n) }, &command.into()).unwrap();
        }
        (log, batch.len() as u64)
    }

    fn apply(log: &mut LogMachine, index: u64, stamp: i64, command: stored::CursorCommand) {
        let append = stored::AppendBatches { commands: vec![command], ..stored::AppendBatches::default() };
        run(log, index, stamp, Command::Append(append));
    }

    fn run(log: &mut LogMachine, index: u64, stamp: i64, command: Command) {
        let command = Some(command);
        let command = stored::LogCommand { stamp, command, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
        log.apply(EntryId { term: Term::new(1), index: Index::new(index) }, &command.into()).unwrap();
    }

    /// Stamp of a clock that has never jumped.
    fn steady(at: i64) -> Stamp {
        Stamp { at: Timestamp::new(at), steady_ms: u64::MAX }
    }

    fn start(log: &LogMachine, retention: Retention, now: i64) -> Option<u64> {
        let now = Now::of(log.log_time(), steady(now));
        log.start_within(retention, now, &MemoryKv::new(), KEY).unwrap().map(Offset::get)
    }

    #[test]
    fn retention_keeps_as_many_bytes_as_fit_and_always_the_newest_entry() {
        let (log, bytes) = log(10);
        let keep = |bytes| start(&log, Retention { bytes: Some(bytes), age: None }, 0);
        assert_eq!(keep(10 * bytes), None);
        assert_eq!(keep(10 * bytes - 1), Some(1));
        assert_eq!(keep(3 * bytes + 1), Some(7));
        assert_eq!(keep(1), Some(9));
    }

    #[test]
    fn hold_over_its_size_limit_does_not_stop_retention() {
        let (mut log, bytes) = log(10);
        for (index, offset) in [(11, 2), (12, 5)] {
            apply(&mut log, index, 0, hold(&format!("from-{offset}"), offset, 1_000_000));
        }
        let over = |kept, most| log.over_before(Offset::new(9), kept, most, &MemoryKv::new(), KEY).unwrap().get();
        assert_eq!(over(None, None), 0);
        assert_eq!(over(None, Some(8 * bytes)), 0);
        assert_eq!(over(None, Some(8 * bytes - 1)), 3);
        assert_eq!(over(Some(bytes), Some(4 * bytes)), 3);
        assert_eq!(over(Some(bytes), Some(4 * bytes - 1)), 6);
    }

    #[test]
    fn hold_at_the_start_stops_retention_until_it_expires_or_exceeds_its_limit() {
        let (mut log, bytes) = log(10);
        apply(&mut log, 11, 10_000, hold("a", 0, 1_000));
        let retention = Retention { bytes: Some(3 * bytes), age: None };
        let due = |most, stamp| {
            let trim = log.due_trim(retention, most, steady(stamp), &MemoryKv::new(), KEY).unwrap();
            trim.map(|trim| (trim.to, trim.past_before))
        };
        assert_eq!(due(None, 10_999), None);
        assert_eq!(due(Some(7 * bytes), 10_999), None);
        assert_eq!(due(Some(7 * bytes - 1), 10_999), Some((7, 1)));
        assert_eq!(due(None, 11_000), Some((7, 0)));
    }

    #[test]
    fn retention_stops_at_the_oldest_kept_checkpoint_beyond_any_limit_of_holds() {
        let (mut log, bytes) = log(10);
        let mut index = 10;
        let mut next = |log: &mut LogMachine, command: Command| {
            index += 1;
            run(log, index, 10_000, command);
        };
        let command = |action| Command::Checkpoint(stored::CheckpointCommand { action: Some(action) });
        for (upload, offset) in [(1, 2), (2, 5)] {
            let root = Digest::of(b"root").to_bytes();
            let commit = stored::CommitCheckpoint { upload, bytes: 5, root, keep: 2, trim: false };
            next(&mut log, command(Action::Begin(stored::BeginUpload { offset, ..Default::default() })));
            next(&mut log, command(Action::Commit(commit)));
        }
        // Retention keeps the records from offset 7 on, and a hold may keep one byte more.
        let retention = Retention { bytes: Some(3 * bytes), age: None };
        let due = |log: &LogMachine| log.due_trim(retention, Some(1), steady(10_000), &MemoryKv::new(), KEY).unwrap();
        for (oldest, offset) in [(1, 2), (2, 5)] {
            let trim = due(&log).expect("there are records before the checkpoint");
            next(&mut log, Command::Trim(trim));
            assert_eq!(log.range().start().get(), offset);
            assert_eq!(due(&log), None, "a further trim would delete nothing");
            next(&mut log, command(Action::Delete(oldest)));
        }
        assert_eq!(due(&log).map(|trim| trim.to), Some(7));
    }

    #[test]
    fn records_expire_by_log_time_whatever_the_clock_shows() {
        let (log, _) = log(10);
        let keep = |now| start(&log, Retention { bytes: None, age: Some(Duration::from_secs(4)) }, now);
        assert_eq!(keep(5_000), None);
        assert_eq!(keep(5_001), Some(1));
        assert_eq!(keep(10_000), Some(5));
        assert_eq!(keep(60_000), Some(10));
        assert_eq!(keep(-60_000), Some(5), "so much had passed when the last one came");
    }

    const YEAR: i64 = 365 * 24 * 60 * 60 * 1000;

    #[test]
    fn clock_jump_does_not_age_records() {
        let (log, _) = log(10);
        let retention = |seconds| Retention { bytes: None, age: Some(Duration::from_secs(seconds)) };
        // A second after the last record the clock shows the next year.
        let now = Now::of(log.log_time(), Stamp { at: Timestamp::new(YEAR), steady_ms: 1_000 });
        let to = log.start_within(retention(4), now, &MemoryKv::new(), KEY).unwrap();
        assert_eq!(to, Some(Offset::new(6)));
    }

    #[test]
    fn delay_of_retention_has_its_reason_and_its_end() {
        let (log, _) = log(10);
        let delay = |most, at, steady_ms| {
            let stamp = Stamp { at: Timestamp::new(at), steady_ms };
            log.retention_delay(Duration::from_secs(most), stamp, &MemoryKv::new(), KEY).unwrap()
        };
        let uncounted = Duration::from_millis((YEAR - 11_000).unsigned_abs());
        let expected = RetentionDelay { uncounted, until: Timestamp::new(YEAR + 50_000) };
        assert_eq!(delay(60, YEAR, 1_000), Some(expected));
        assert_eq!(delay(60, 11_000, 1_000), None, "nothing is too old by the clock");
        assert_eq!(delay(9, YEAR, 1_000), None, "they are about to go");
    }

    #[test]
    fn idle_log_writes_its_time_a_few_times_per_retention_period() {
        let (mut log, _) = log(10);
        let hour = 3_600_000;
        let day = Some(Duration::from_secs(86_400));
        let is_due = |most, passed| log.is_time_due(most, steady(10_000 + passed));
        assert_eq!((is_due(day, 3 * hour - 1), is_due(day, 3 * hour)), (false, true));
        let second = Some(Duration::from_secs(1));
        assert_eq!((is_due(second, 59_999), is_due(second, 60_000)), (false, true));
        assert!(!is_due(None, YEAR));
        assert!(!LogMachine::new().is_time_due(day, steady(YEAR)), "a log without records");
        apply(&mut log, 11, YEAR, hold("a", 0, 1));
        assert!(log.is_time_due(None, steady(20_000)), "the clock was put back");
    }
}
