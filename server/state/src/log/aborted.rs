//! The aborted transactions of a log, as rows in Kv.
//!
//! Each row names the one before it, and the log's state names the last one.
//!
//! Invariant: A missing row is an error. It never means that nothing was aborted.

use std::ops::Range;

use prost::Message as _;
use quipu_formats::stored::AbortedRow;
use quipu_protocol::{Index, Offset};
use quipu_raft::machine::{MachineError, Row, row_key};
use quipu_storage::journal::ReplicaKey;
use quipu_storage::{Kv, Space};

use super::offsets::RowsError;

/// Number of rows in one scan.
const PAGE: usize = 64;

/// The part of the rows that is in memory.
#[derive(Debug, Default)]
pub(super) struct Aborted {
    /// Offset of the last marker; 0 for none.
    pub(super) last: u64,
    /// Rows that are not in Kv yet, each with the index of its entry. Not part of the state.
    unsaved: Vec<(Index, AbortedRow)>,
}

/// A search for the aborted transactions among some stable offsets. It needs no lock of the state.
pub(super) struct Search {
    offsets: Range<u64>,
    /// Marker of the last row that is only in Kv.
    last_saved: u64,
    found: Vec<AbortedRow>,
}

impl Aborted {
    pub(super) fn ending_at(last: u64) -> Self {
        Self { last, unsaved: Vec::new() }
    }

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

    pub(super) fn saved(&mut self, applied: Index) {
        self.unsaved.retain(|(entry, _)| *entry > applied);
    }

    /// Begins a search for the aborted transactions that may have records among `offsets`, with the rows in memory.
    pub(super) fn search(&self, offsets: Range<Offset>) -> Search {
        let offsets = offsets.start.get()..offsets.end.get();
        let later = &self.unsaved[self.unsaved.partition_point(|(_, row)| row.marker <= offsets.start)..];
        let found = later.iter().map(|(_, row)| *row).filter(|row| row.first_offset < offsets.end).collect();
        Search { offsets, last_saved: self.unsaved.first().map_or(self.last, |(_, row)| row.previous), found }
    }
}

impl Search {
    /// Adds the rows from Kv. Each has to name a predecessor at or before the last one that was read.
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
                let row = AbortedRow::decode(value).ok().filter(|row| (row.previous..row.marker).contains(&after));
                let row = row.ok_or_else(|| missing(after))?;
                if row.first_offset < self.offsets.end {
                    self.found.push(row);
                }
                // Later transactions began after these offsets.
                if row.stable_end >= self.offsets.end {
                    return Ok(self.found);
                }
                after = row.marker;
            }
        }
        Ok(self.found)
    }
}

/// Key of the row of a marker. It follows all offset rows.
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
