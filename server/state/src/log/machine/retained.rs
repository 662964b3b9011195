//! Sizes of a log's readable range and of the parts that cursors hold, computed from offset rows
//! alone.

use std::cmp::Reverse;

use quipu_protocol::{Offset, Timestamp};
use quipu_raft::machine::MachineError;
use quipu_storage::Kv;
use quipu_storage::journal::{EntryId, ReplicaKey};

use crate::log::{Hold, LogMachine};

/// Size of a log's readable range on one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retained {
    /// Size of the stored batches in bytes, from the one that contains the first readable record.
    pub bytes: u64,
    /// Number of Raft entries, from the one that contains the first readable record. Includes
    /// blanks and membership changes.
    pub entries: u64,
}

/// Part of a log that a cursor holds, from its position to the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldUsage {
    /// The hold.
    pub hold: Hold,
    /// Number of the records.
    pub records: u64,
    /// Size of their stored batches in bytes.
    pub bytes: u64,
}

impl LogMachine {
    /// Parts of the log that are kept by holds that expire after `now`, by cursor.
    pub(in crate::log) fn hold_usages(
        &self,
        now: Timestamp,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Vec<HoldUsage>, MachineError> {
        let range = self.local_range();
        let usage = |hold: Hold| {
            let first = hold.offset.max(range.start());
            Ok(HoldUsage { records: range.end().since(first), bytes: self.bytes_from(first, kv, key)?, hold })
        };
        self.holds().into_iter().filter(|hold| hold.until > now).map(usage).collect()
    }

    /// Returns the size of the batches in the journal, in bytes. If one hold keeps more than half of that, returns the
    /// size that it keeps, and the hold. Serves [`LogView::disk_usage`](crate::log::LogView::disk_usage).
    pub(in crate::log) fn disk_usage(
        &self,
        now: Timestamp,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<(u64, Option<Hold>), MachineError> {
        let start = self.journal_start();
        let bytes = self.bytes_from(start, kv, key)?;
        let holds = self.holds().into_iter().filter(|hold| hold.until > now);
        let Some(oldest_hold) = holds.min_by_key(|hold| (hold.offset, Reverse(hold.until))) else {
            return Ok((bytes, None));
        };
        let kept = self.bytes_from(oldest_hold.offset.max(start), kv, key)?;
        Ok(if kept > bytes / 2 { (kept, Some(oldest_hold)) } else { (bytes, None) })
    }

    /// Size of the batches from the entry with `offset` to the end, in bytes.
    pub(in crate::log) fn bytes_from(&self, offset: Offset, kv: &dyn Kv, key: ReplicaKey) -> Result<u64, MachineError> {
        if offset >= self.local_range().end() {
            return Ok(0);
        }
        if offset < self.archive().end() {
            return Ok(self.archive().bytes_from(offset) + self.bytes_from(self.archive().end(), kv, key)?);
        }
        Ok(self.bytes().saturating_sub(self.row(offset, kv, key)?.position))
    }

    /// Size of the readable range, if `applied` is the last applied entry.
    pub(in crate::log) fn retained(
        &self,
        applied: Option<EntryId>,
        kv: &dyn Kv,
        key: ReplicaKey,
    ) -> Result<Retained, MachineError> {
        let bytes = self.bytes_from(self.local_range().start(), kv, key)?;
        if self.journal_start() == self.end {
            return Ok(Retained { bytes, entries: 0 });
        }
        let first = self.row(self.journal_start(), kv, key)?;
        let applied_end = applied.map_or(0, |applied| applied.index.next().get());
        Ok(Retained {
            bytes,
            // `applied` may be a little older than the state.
            entries: applied_end.saturating_sub(first.entry.index.get()).max(1),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;
    use quipu_formats::stored;
    use quipu_protocol::Index;
    use quipu_protocol::LogId;
    use quipu_protocol::ReplicaId;
    use quipu_protocol::Term;
    use quipu_protocol::batch::{BatchBuilder, Compression, Record};
    use quipu_raft::machine::Machine;
    use quipu_storage::MemoryKv;

    use super::*;
    use crate::log::machine::hold_tests::hold;

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };

    fn id(index: u64) -> EntryId {
        EntryId { term: Term::new(1), index: Index::new(index) }
    }

    fn batch(records: usize) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        for _ in 0..records {
            builder.push(&Record::new(Timestamp::new(0), Bytes::from_static(b"value"))).unwrap();
        }
        builder.finish(None).unwrap()
    }

    fn apply(log: &mut LogMachine, index: u64, command: stored::log_command::Command) {
        let command =
            stored::LogCommand { stamp: 1, command: Some(command), steady_ms: u64::MAX, ..Default::default() }
                .encode_to_vec();
        log.apply(id(index), &command.into()).unwrap();
    }

    #[test]
    fn retained_bytes_count_from_the_batch_that_contains_the_start() {
        use stored::log_command::Command;
        let mut log = LogMachine::new();
        let retained = |log: &LogMachine, applied| log.retained(Some(id(applied)), &MemoryKv::new(), KEY).unwrap();
        assert_eq!(retained(&log, 0), Retained::default());
        // Entries 1, 3 and 5 bring records; 2 and 4 are blanks.
        for (index, records) in [(1, 2), (3, 4), (5, 1)] {
            apply(
                &mut log,
                index,
                Command::Append(stored::AppendBatches {
                    batches: vec![batch(records)],
                    ..stored::AppendBatches::default()
                }),
            );
        }
        let bytes = |records: &[usize]| records.iter().map(|records| batch(*records).len() as u64).sum::<u64>();
        assert_eq!(retained(&log, 5), Retained { bytes: bytes(&[2, 4, 1]), entries: 5 });
        apply(&mut log, 6, Command::Trim(stored::Trim { to: 3, ..stored::Trim::default() }));
        assert_eq!(retained(&log, 6), Retained { bytes: bytes(&[4, 1]), entries: 4 }, "the start lies inside a batch");
        apply(&mut log, 7, Command::Trim(stored::Trim { to: 7, ..stored::Trim::default() }));
        assert_eq!(retained(&log, 7), Retained::default());
    }

    #[test]
    fn each_unexpired_hold_keeps_the_bytes_from_its_batch_on() {
        use stored::log_command::Command;
        let mut log = LogMachine::new();
        let kept = |log: &LogMachine, now| {
            let usages = log.hold_usages(Timestamp::new(now), &MemoryKv::new(), KEY).unwrap();
            usages.into_iter().map(|usage| (usage.records, usage.bytes)).collect::<Vec<_>>()
        };
        for (index, records) in [(1, 2), (2, 4), (3, 1)] {
            let batches = vec![batch(records)];
            apply(&mut log, index, Command::Append(stored::AppendBatches { batches, ..Default::default() }));
        }
        // At log time 1.
        let commands = vec![hold("end", 7, 300), hold("short", 0, 100), hold("within", 3, 200)];
        apply(&mut log, 4, Command::Append(stored::AppendBatches { commands, ..Default::default() }));
        let bytes = |records: &[usize]| records.iter().map(|records| batch(*records).len() as u64).sum::<u64>();
        assert_eq!(kept(&log, 100), [(0, 0), (7, bytes(&[2, 4, 1])), (4, bytes(&[4, 1]))]);
        assert_eq!(kept(&log, 101), [(0, 0), (4, bytes(&[4, 1]))]);
        assert_eq!(kept(&log, 301), []);

        let usage = |now| {
            let (bytes, hold) = log.disk_usage(Timestamp::new(now), &MemoryKv::new(), KEY).unwrap();
            (bytes, hold.map(|hold| hold.cursor))
        };
        assert_eq!(usage(100), (bytes(&[2, 4, 1]), Some("short".to_owned())));
        assert_eq!(usage(101), (bytes(&[4, 1]), Some("within".to_owned())));
        assert_eq!(usage(201), (bytes(&[2, 4, 1]), None), "the last hold keeps nothing yet");
    }
}
