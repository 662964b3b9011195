//! The order in which the records of several partitions are shown.
//!
//! Each partition is read in a *window*, which begins at its position. The windows are merged by the timestamps of their
//! records. Producers choose these timestamps, so the order within a partition always stays that of its offsets.
//!
//! # Invariant
//!
//! Each matching offset of a partition is either picked, or still [unread](Window::unread_after). The pages of a list
//! therefore neither repeat nor omit a record, whatever the timestamps are.

use std::ops::Range;

use quipu_sdk::Timestamp;

/// The direction in which partitions are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    NewestFirst,
    OldestFirst,
}

/// The part of a partition that one step has read.
pub(super) struct Window<T> {
    /// The records that meet the search's conditions, in the direction of reading.
    pub(super) matches: Vec<Match<T>>,
    /// The offsets that lie beyond the window.
    pub(super) rest: Range<u64>,
    /// Timestamp of the record at which the reading has stopped, matching or not. `None` if it has met no record.
    pub(super) edge: Option<Timestamp>,
}

/// A record of a window.
pub(super) struct Match<T> {
    pub(super) offset: u64,
    pub(super) timestamp: Timestamp,
    pub(super) content: T,
}

/// A record that the merge has chosen: `windows[window].matches[index]`.
#[derive(Clone, Copy)]
pub(super) struct Pick {
    pub(super) window: usize,
    pub(super) index: usize,
}

impl Direction {
    /// Divides `offsets` into the `count` offsets that are read first, and the rest.
    pub(super) fn split(self, offsets: &Range<u64>, count: u64) -> (Range<u64>, Range<u64>) {
        let Range { start, end } = *offsets;
        match self {
            Self::NewestFirst => {
                let middle = end.saturating_sub(count).max(start);
                (middle..end, start..middle)
            }
            Self::OldestFirst => {
                let middle = start.saturating_add(count).min(end);
                (start..middle, middle..end)
            }
        }
    }

    /// Returns the position from which the reading of the `unread` offsets continues.
    pub(super) const fn position(self, unread: &Range<u64>) -> u64 {
        match self {
            Self::NewestFirst => unread.end,
            Self::OldestFirst => unread.start,
        }
    }

    /// Returns the part of `offsets` that is unread at `position`.
    pub(super) fn unread(self, offsets: &Range<u64>, position: u64) -> Range<u64> {
        let position = position.min(offsets.end).max(offsets.start);
        match self {
            Self::NewestFirst => offsets.start..position,
            Self::OldestFirst => position..offsets.end,
        }
    }

    /// Returns a number that is higher for a record that is shown earlier.
    fn priority(self, timestamp: Timestamp) -> i128 {
        match self {
            Self::NewestFirst => timestamp.get().into(),
            Self::OldestFirst => -i128::from(timestamp.get()),
        }
    }
}

impl<T> Window<T> {
    /// Returns the offsets that the next step has to read, if the first `shown` matches are shown.
    pub(super) fn unread_after(&self, shown: usize, direction: Direction) -> Range<u64> {
        match (self.matches.get(shown), direction) {
            (None, _) => self.rest.clone(),
            (Some(next), Direction::NewestFirst) => self.rest.start..next.offset + 1,
            (Some(next), Direction::OldestFirst) => next.offset..self.rest.end,
        }
    }

    /// Returns the priority of the window's next record after `shown` matches, and true if that record is a known match.
    /// Returns `None` if the partition has no more records.
    fn next(&self, shown: usize, direction: Direction) -> Option<(i128, bool)> {
        if let Some(next) = self.matches.get(shown) {
            return Some((direction.priority(next.timestamp), true));
        }
        if self.rest.is_empty() {
            return None;
        }
        Some((self.edge.map_or(i128::MAX, |edge| direction.priority(edge)), false))
    }
}

/// Chooses up to `limit` records, in the order in which they are shown.
///
/// It stops early if the next record may lie beyond a window. All matches of that window are picked then, so that each
/// step advances at least one partition.
pub(super) fn merge<T>(windows: &[Window<T>], direction: Direction, limit: usize) -> Vec<Pick> {
    let mut shown = vec![0; windows.len()];
    let mut picks = Vec::new();
    while picks.len() < limit {
        let candidates = (0..windows.len()).filter_map(|at| Some((windows[at].next(shown[at], direction)?, at)));
        let Some(((_, true), window)) = candidates.max() else { break };
        picks.push(Pick { window, index: shown[window] });
        shown[window] += 1;
    }
    picks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages through partitions with these timestamps, in windows of `size` offsets. Odd timestamps do not match.
    /// Returns the partition, the offset and the timestamp of each shown record.
    fn page_through(partitions: &[Vec<i64>], direction: Direction, size: u64) -> Vec<(usize, u64, i64)> {
        let mut unread: Vec<Range<u64>> = partitions.iter().map(|times| 0..times.len() as u64).collect();
        let mut rows = Vec::new();
        while unread.iter().any(|offsets| !offsets.is_empty()) {
            let windows: Vec<_> = partitions
                .iter()
                .zip(&unread)
                .map(|(times, offsets)| window(times, offsets, direction, size))
                .collect();
            let picks = merge(&windows, direction, 3);
            for pick in &picks {
                let record = &windows[pick.window].matches[pick.index];
                rows.push((pick.window, record.offset, record.timestamp.get()));
            }
            let before = unread.clone();
            for (at, window) in windows.iter().enumerate() {
                unread[at] = window.unread_after(picks.iter().filter(|pick| pick.window == at).count(), direction);
            }
            assert_ne!(unread, before, "each step advances");
        }
        rows
    }

    fn window(times: &[i64], unread: &Range<u64>, direction: Direction, size: u64) -> Window<()> {
        let (offsets, rest) = direction.split(unread, size);
        let record = |(offset, time): (u64, &i64)| Match { offset, timestamp: Timestamp::new(*time), content: () };
        let mut matches: Vec<_> = (0..).zip(times).filter(|(offset, _)| offsets.contains(offset)).map(record).collect();
        if direction == Direction::NewestFirst {
            matches.reverse();
        }
        let edge = matches.last().map(|record| record.timestamp);
        matches.retain(|record| record.timestamp.get() % 2 == 0);
        Window { matches, rest, edge }
    }

    #[test]
    fn pages_are_in_the_order_of_time() {
        let partitions = [vec![2, 4, 6, 8, 22], vec![], vec![10, 11, 13, 15, 17, 24], vec![0, 20]];
        for size in [1, 2, 9] {
            let times = |direction| page_through(&partitions, direction, size).into_iter().map(|(.., time)| time);
            assert!(times(Direction::OldestFirst).eq([0, 2, 4, 6, 8, 10, 20, 22, 24]), "{size}");
            assert!(times(Direction::NewestFirst).eq([24, 22, 20, 10, 8, 6, 4, 2, 0]), "{size}");
        }
    }

    #[test]
    fn disordered_timestamps_neither_repeat_nor_hide_a_record() {
        let partitions = [vec![8, i64::MIN, 8, 8, 2, 100], vec![8, 8, i64::MAX - 1, -4, 8, 0]];
        for size in [1, 2, 9] {
            for direction in [Direction::OldestFirst, Direction::NewestFirst] {
                let mut rows = page_through(&partitions, direction, size);
                if direction == Direction::NewestFirst {
                    rows.reverse();
                }
                for partition in 0..2 {
                    let offsets = rows.iter().filter(|row| row.0 == partition).map(|row| row.1);
                    assert!(offsets.eq(0..6), "{rows:?}");
                }
            }
        }
    }
}
