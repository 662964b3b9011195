//! Coarse time index of a log: the newest timestamp of each block of rows.
//!
//! ```text
//!   rows     r r r r │ r r r r │ r r r r │ r r
//!   blocks   newest 7│ newest 9│ newest 8│ newest 9
//! ```
//!
//! Producers set the timestamps, in any order. The first record at or after a time lies in the
//! first block whose newest timestamp is not before that time. The rows of the block, and then one
//! entry, give its offset. Blocks are merged in pairs when there are more than [`MAX_BLOCKS`].
//!
//! Part of the replicated state: equal on all replicas, and included in every snapshot.

use std::collections::VecDeque;
use std::ops::Range;

use quipu_formats::stored;
use quipu_protocol::{Offset, Timestamp};
use quipu_raft::machine::MachineError;

/// Maximum number of blocks.
const MAX_BLOCKS: usize = 512;

/// Initial number of rows per block.
const MIN_BLOCK_ROWS: u64 = 16;

/// Upper bound of a log's rows. Larger values are corrupt.
const MAX_ROWS: u64 = 1 << 62;

/// Newest timestamp of each block of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TimeIndex {
    /// Number of rows per block.
    rows: u64,
    /// In order of offsets, without a gap.
    blocks: VecDeque<Block>,
}

/// A block of consecutive rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Block {
    /// First offset.
    base: Offset,
    /// Number of rows.
    rows: u64,
    /// Newest timestamp of the rows.
    newest: Timestamp,
}

impl Default for TimeIndex {
    fn default() -> Self {
        Self { rows: MIN_BLOCK_ROWS, blocks: VecDeque::new() }
    }
}

impl TimeIndex {
    /// Adds the row after the last one.
    pub(super) fn push(&mut self, base: Offset, newest: Timestamp) {
        match self.blocks.back_mut().filter(|last| last.rows < self.rows) {
            Some(last) => {
                last.rows += 1;
                last.newest = last.newest.max(newest);
            }
            None => self.blocks.push_back(Block { base, rows: 1, newest }),
        }
        if self.blocks.len() > MAX_BLOCKS {
            self.halve();
        }
    }

    /// Merges the blocks in pairs.
    fn halve(&mut self) {
        let blocks = std::mem::take(&mut self.blocks);
        let mut blocks = blocks.into_iter();
        while let Some(mut block) = blocks.next() {
            if let Some(next) = blocks.next() {
                block.rows = block.rows.saturating_add(next.rows);
                block.newest = block.newest.max(next.newest);
            }
            self.blocks.push_back(block);
        }
        self.rows = self.rows.saturating_mul(2).min(MAX_ROWS);
    }

    /// Removes the blocks before `start`. The log ends at `end`.
    pub(super) fn trim(&mut self, start: Offset, end: Offset) {
        while self.blocks.get(1).is_some_and(|second| second.base <= start) {
            self.blocks.pop_front();
        }
        if start == end {
            *self = Self::default();
        }
    }

    /// Newest timestamp in all blocks; `None` if there are none.
    pub(super) fn newest(&self) -> Option<Timestamp> {
        self.blocks.iter().map(|block| block.newest).max()
    }

    /// First block that may contain a record at or after the time `at`, limited to offsets from
    /// `from` on. The log ends at `end`.
    pub(super) fn find(&self, from: Offset, at: Timestamp, end: Offset) -> Option<Range<Offset>> {
        let ends = self.blocks.iter().skip(1).map(|block| block.base).chain([end]);
        let mut blocks = self.blocks.iter().zip(ends);
        let (block, end) = blocks.find(|(block, end)| *end > from && block.newest >= at)?;
        Some(block.base.max(from)..end)
    }

    pub(super) fn snapshot(&self) -> stored::TimeIndex {
        let block =
            |block: &Block| stored::TimeBlock { base: block.base.get(), rows: block.rows, newest: block.newest.get() };
        stored::TimeIndex { rows: self.rows, blocks: self.blocks.iter().map(block).collect() }
    }

    /// Decodes an index that [`snapshot`](Self::snapshot) encoded. The log ends at `end`.
    pub(super) fn from_snapshot(snapshot: Option<stored::TimeIndex>, end: Offset) -> Result<Self, MachineError> {
        let refuse = |reason: String| Err(MachineError::new("a log's index of times", reason));
        let Some(snapshot) = snapshot else { return Ok(Self::default()) };
        if snapshot.blocks.len() > MAX_BLOCKS || !(MIN_BLOCK_ROWS..=MAX_ROWS).contains(&snapshot.rows) {
            return refuse(format!("{} blocks of {} rows are out of bounds", snapshot.blocks.len(), snapshot.rows));
        }
        let ends = snapshot.blocks.iter().skip(1).map(|block| block.base).chain([end.get()]);
        if let Some((block, end)) = snapshot.blocks.iter().zip(ends).find(|(block, end)| block.base >= *end) {
            return refuse(format!("a block begins at {} and ends at {end}", block.base));
        }
        if let Some(block) = snapshot.blocks.iter().find(|block| !(1..=MAX_ROWS).contains(&block.rows)) {
            return refuse(format!("a block has {} rows", block.rows));
        }
        let block = |block: &stored::TimeBlock| Block {
            base: Offset::new(block.base),
            rows: block.rows,
            newest: Timestamp::new(block.newest),
        };
        Ok(Self { rows: snapshot.rows, blocks: snapshot.blocks.iter().map(block).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(times: &[i64]) -> TimeIndex {
        let mut index = TimeIndex::default();
        for (base, time) in (0..).zip(times) {
            index.push(Offset::new(base), Timestamp::new(*time));
        }
        index
    }

    /// First row from `from` on that is not before the time `at`, found through the blocks, and
    /// the number of rows that were examined.
    fn first(index: &TimeIndex, times: &[i64], from: u64, at: i64) -> (Option<u64>, u64) {
        let end = Offset::new(times.len() as u64);
        let (mut from, mut looked) = (Offset::new(from), 0);
        while let Some(block) = index.find(from, Timestamp::new(at), end) {
            for row in block.start.get()..block.end.get() {
                looked += 1;
                if times[usize::try_from(row).unwrap()] >= at {
                    return (Some(row), looked);
                }
            }
            from = block.end;
        }
        (None, looked)
    }

    #[test]
    fn number_of_blocks_is_limited_and_a_search_reads_few_rows() {
        let times: Vec<i64> = (0..100_000).collect();
        let index = of(&times);
        assert!(index.blocks.len() <= MAX_BLOCKS && index.blocks.len() > MAX_BLOCKS / 4, "{}", index.blocks.len());
        for at in (0..100_000).step_by(997) {
            let (found, looked) = first(&index, &times, 0, at);
            assert_eq!(found, u64::try_from(at).ok());
            assert!(looked <= index.rows, "{looked} rows for one block of {}", index.rows);
        }
        assert_eq!(first(&index, &times, 0, 100_000), (None, 0), "nothing is looked at in vain");
    }

    #[test]
    fn newest_timestamp_of_a_trimmed_block_does_not_affect_searches() {
        // One record claims to be from far ahead, and is trimmed.
        let mut times: Vec<i64> = (0..10_000).collect();
        times[100] = 1 << 40;
        let mut index = of(&times);
        let end = Offset::new(10_000);
        index.trim(Offset::new(101), end);
        let (found, looked) = first(&index, &times, 101, 9_000);
        assert_eq!(found, Some(9_000));
        assert!(looked <= 2 * index.rows, "{looked}");
        index.trim(Offset::new(9_999), end);
        assert_eq!(index.blocks.len(), 1);
        index.trim(end, end);
        assert_eq!(index, TimeIndex::default());
    }

    #[test]
    fn inconsistent_snapshot_is_refused() {
        let end = Offset::new(40);
        let good = of(&(0..40).collect::<Vec<_>>()).snapshot();
        TimeIndex::from_snapshot(Some(good.clone()), end).unwrap();
        let refused = |change: fn(&mut stored::TimeIndex)| {
            let mut snapshot = good.clone();
            change(&mut snapshot);
            TimeIndex::from_snapshot(Some(snapshot), end).unwrap_err();
        };
        refused(|snapshot| snapshot.rows = 0);
        refused(|snapshot| snapshot.rows = u64::MAX);
        refused(|snapshot| snapshot.blocks[2].base = 40);
        refused(|snapshot| snapshot.blocks[1].base = 0);
        refused(|snapshot| snapshot.blocks[0].rows = 0);
        refused(|snapshot| snapshot.blocks.extend(vec![stored::TimeBlock::default(); MAX_BLOCKS]));
    }

    #[test]
    fn first_row_at_or_after_a_time_is_found_whatever_the_order() {
        // A linear congruence: the same numbers at every run.
        let mut number = 1_u64;
        let mut below = |bound: u64| {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (number >> 33) % bound
        };
        for _ in 0..200 {
            let count = usize::try_from(1 + below(3_000)).unwrap();
            let times: Vec<i64> = (0..count).map(|_| i64::try_from(below(100)).unwrap() - 50).collect();
            let mut index = of(&times);
            let start = usize::try_from(below(count as u64 + 1)).unwrap();
            index.trim(Offset::new(start as u64), Offset::new(count as u64));
            for at in (-60..60).step_by(7) {
                let expected = (start..count).find(|row| times[*row] >= at).map(|row| row as u64);
                assert_eq!(first(&index, &times, start as u64, at).0, expected, "at {at} from {start} of {times:?}");
            }
            let again = TimeIndex::from_snapshot(Some(index.snapshot()), Offset::new(count as u64)).unwrap();
            assert_eq!(again, index);
        }
    }
}
