//! The aborted transactions of a log, as rows in Kv.
//!
//! The rows form a chain: each row has the offset of the previous abort marker, and the log's state has the offset of
//! the last one. So a search notices a row that is missing.
//!
//! Invariant: A missing row is an error. It never means that nothing was aborted.

use std::ops::Range;

use prost::Message as _;
use quipu_formats::stored::AbortedRow;
use quipu_protocol::{Index, Offset, lossless};
use quipu_raft::machine::{MachineError, Row, row_key};
use quipu_storage::journal::ReplicaKey;
use quipu_storage::{Kv, Space};

use super::offsets::RowsError;

/// Number of rows in one scan.
const PAGE: usize = 64;

/// The end of the chain of aborted transactions, which is kept in memory.
#[derive(Debug, Default)]
pub(super) struct Aborted {
    /// Offset of the last abort marker; 0 if no transaction was aborted.
    pub(super) last: u64,
    /// Rows that are not in Kv yet, each with the index of its entry. Not part of the state.
    unsaved: Vec<(Index, AbortedRow)>,
}

/// A search for the aborted transactions that have records in a range before the last stable offset. It has a copy of
/// the unsaved rows, so that it can read Kv without locking the log's state.
pub(super) struct Search {
    offsets: Range<u64>,
    /// Offset of the marker of the newest row that has to be read from Kv.
    last_saved: u64,
    found: Vec<AbortedRow>,
}

impl Aborted {
    pub(super) fn ending_at(last: u64) -> Self {
        Self { last, unsaved: Vec::new() }
    }

    /// Adds the row of a transaction that `entry` has aborted, and links it to the previous row.
    pub(super) fn push(&mut self, entry: Index, row: AbortedRow) {
        self.unsaved.push((entry, AbortedRow { previous: self.last, ..row }));
        self.last = row.marker;
    }

    pub(super) fn unsaved(&self) -> impl Iterator<Item = Row> {
        self.unsaved.iter().map(|(_, row)| Row {
            space: Space::Offsets,
            key: key_of(row.marker),
            value: row.encode_to_vec().into(),
        })
    }

    /// Drops the rows of the entries up to `applied` from memory, because they are now in Kv.
    pub(super) fn saved(&mut self, applied: Index) {
        self.unsaved.retain(|(entry, _)| *entry > applied);
    }

    /// Begins a search for the aborted transactions that may have records among `offsets`, with the rows in memory.
    pub(super) fn search(&self, offsets: Range<Offset>) -> Search {
        let offsets = offsets.start.get()..offsets.end.get();
        let ending_after_start = &self.unsaved[self.unsaved.partition_point(|(_, row)| row.marker <= offsets.start)..];
        let found =
            ending_after_start.iter().map(|(_, row)| *row).filter(|row| row.first_offset < offsets.end).collect();
        Search { offsets, last_saved: self.unsaved.first().map_or(self.last, |(_, row)| row.previous), found }
    }
}

impl Search {
    /// Completes the search with the rows from Kv. Fails if the chain has a gap, which shows as a row whose predecessor
    /// was not read.
    pub(super) fn finish(mut self, kv: &dyn Kv, key: ReplicaKey) -> Result<Vec<AbortedRow>, RowsError> {
        let missing =
            |after| MachineError::new("the aborted transactions", format!("a row after offset {after} is missing"));
        let mut after = self.offsets.start;
        while after < self.last_saved {
            let start = row_key(key, key_of(after + 1));
            let end = row_key(key, key_of(self.last_saved + 1));
            let page = kv.scan(Space::Offsets, &start, &end, PAGE)?;
            if page.is_empty() {
                return Err(missing(after).into());
            }
            for (_, value) in page {
                let row = lossless::decode::<AbortedRow>(value)
                    .ok()
                    .filter(|row| (row.previous..row.marker).contains(&after));
                let row = row.ok_or_else(|| missing(after))?;
                if row.first_offset < self.offsets.end {
                    self.found.push(row);
                }
                // At this marker, the last stable offset had passed the searched range. So no later abort concerns it.
                if row.stable_end >= self.offsets.end {
                    return Ok(self.found);
                }
                after = row.marker;
            }
        }
        Ok(self.found)
    }
}

/// Returns the key of the row for the marker at this offset. The highest bit is set, so that these keys sort after the
/// keys of all offset rows, which share their space in Kv.
pub(super) fn key_of(marker: u64) -> [u8; 8] {
    (marker | 1 << 63).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{LogId, ReplicaId};
    use quipu_storage::{Batch, MemoryKv};

    use super::*;

    #[test]
    fn any_lost_row_fails_a_search() {
        let key = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };
        for lost in [0, 1, PAGE, 99, 100] {
            let (kv, mut batch, mut aborted) = (MemoryKv::new(), Batch::new(), Aborted::default());
            for marker in (1..200).step_by(2) {
                aborted.push(
                    Index::new(1),
                    AbortedRow { first_offset: marker - 1, marker, stable_end: marker + 1, ..Default::default() },
                );
            }
            for (_, row) in aborted.unsaved().enumerate().filter(|(at, _)| *at != lost) {
                batch.put(row.space, row_key(key, row.key).to_vec(), row.value);
            }
            kv.write(batch).unwrap();
            aborted.saved(Index::new(1));
            let found = aborted.search(Offset::ZERO..Offset::new(200)).finish(&kv, key);
            assert_eq!(found.ok().map(|rows| rows.len()), (lost == 100).then_some(100));
        }
    }
}
