//! The expiry of tombstones. Does no I/O.
//!
//! The retention of a tombstone begins with the first compaction that reaches it, not counting one in which it is the
//! last record. That compaction leaves a *mark* in the archive: "the tombstones before this offset were compacted at
//! this time". Once a mark is older than `delete_retention_ms`, the plan declares the tombstones before it expired.

use quipu_formats::stored::TombstoneMark;
use quipu_protocol::{Offset, Timestamp, point};

/// Maximum number of marks of an archive. With more, some tombstones stay longer.
pub(super) const MAX_MARKS: usize = 32;

/// The tombstones that one key compaction meets, and that no newer record supersedes.
pub(super) struct Tombstones {
    /// Offset before which tombstones have outlived their retention.
    expired_end: Offset,
    /// True after a batch that cannot be filtered. Removing a later tombstone could revive a value in that batch.
    keeps_all: bool,
    /// Offset after the last tombstone that was removed.
    removed_end: Offset,
    /// Offset after the last tombstone that was kept.
    kept_end: Offset,
}

impl Tombstones {
    pub(super) fn new(expired_end: Offset) -> Self {
        Self { expired_end, keeps_all: false, removed_end: Offset::ZERO, kept_end: Offset::ZERO }
    }

    /// Decides if the next tombstone, which is at `offset`, stays.
    pub(super) fn keeps(&mut self, offset: Offset) -> bool {
        if offset < self.expired_end && !self.keeps_all {
            point!("tombstone-removed");
            self.removed_end = offset.next();
            return false;
        }
        self.kept_end = offset.next();
        true
    }

    /// Keeps all further tombstones, even expired ones.
    pub(super) fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    pub(super) fn removed_end(&self) -> Offset {
        self.removed_end
    }

    /// Drops the `marks` that have expired. Adds one at `compacted_end` if a tombstone that was kept has none.
    pub(super) fn update_marks(&self, marks: &mut Vec<TombstoneMark>, compacted_end: Offset, now: Timestamp) {
        marks.retain(|mark| mark.end > self.expired_end.get());
        let marked_end = marks.last().map_or(0, |last| last.end);
        if self.kept_end.get() > marked_end {
            assert!(
                self.kept_end <= compacted_end,
                "a mark at {compacted_end} misses the offsets to {}",
                self.kept_end
            );
            marks.push(TombstoneMark { end: compacted_end.get(), time: now.get() });
        }
        if marks.len() > MAX_MARKS {
            remove_least_useful(marks);
        }
    }
}

/// Removes the mark whose neighbors are closest in time. Its tombstones then expire with the next mark, which is later.
fn remove_least_useful(marks: &mut Vec<TombstoneMark>) {
    let time_between_neighbors = |position: &usize| marks[position + 1].time.saturating_sub(marks[position - 1].time);
    let position = (1..MAX_MARKS).min_by_key(time_between_neighbors).expect("there are marks between the outer ones");
    marks.remove(position);
}
