//! The decisions of key compaction, on batches in memory.

use bytes::Bytes;
use quipu_formats::stored::TombstoneMark;
use quipu_protocol::Timestamp;
use quipu_protocol::batch::{self, BatchHeader, BatchKind, Marker, placeholder};

use super::tombstones::{MAX_MARKS, Tombstones};
use super::*;
use crate::archives::samples::{batch_at, local_extent, placed_at, stored_extent};

const NOW: i64 = 5_000;

/// One key compaction of some batches.
struct Compaction {
    dirty: Range<u64>,
    expired_end: u64,
    max_keys: usize,
}

impl Compaction {
    fn of(dirty: Range<u64>) -> Self {
        Self { dirty, expired_end: 0, max_keys: 100 }
    }

    fn map(&self, batches: &[Bytes]) -> KeyMap {
        let mut keys = KeyMap::new(Offset::new(self.dirty.start)..Offset::new(self.dirty.end), self.max_keys, 7);
        for batch in batches {
            keys.add(batch);
        }
        keys
    }

    fn filter(&self, batches: &[Bytes]) -> SurvivorFilter {
        SurvivorFilter::new(self.map(batches), Offset::new(self.expired_end), 1 << 20)
    }

    /// Returns the offsets of the records and markers that stay, and the archive that records the outcome.
    fn run(&self, batches: &[Bytes]) -> (Vec<u64>, stored::Archive) {
        let mut filter = self.filter(batches);
        let mut offsets = Vec::new();
        for batch in filter.apply(batches).batches {
            let header = BatchHeader::parse_sparse(&batch).unwrap();
            let visited = batch::visit(&batch, |record| offsets.push(record.offset.get()));
            if header.kind == BatchKind::Control || visited.is_err() {
                offsets.push(header.base_offset.get());
            }
        }
        let mut archive = stored::Archive::default();
        filter.into_outcome().record_in(&mut archive, Timestamp::new(NOW));
        (offsets, archive)
    }

    fn survivors(&self, batches: &[Bytes]) -> Vec<u64> {
        let (offsets, _) = self.run(batches);
        offsets
    }
}

fn commit_marker(offset: u64) -> Bytes {
    placed_at(offset, Marker { producer: (1, 0), commits: true, timestamp: Timestamp::new(0) }.encode())
}

/// A batch of one record that has a valid header, and cannot be decoded.
fn malformed(offset: u64) -> Bytes {
    let mut batch = batch_at(offset, "a").to_vec();
    batch[batch::HEADER_BYTES..].fill(0xff);
    batch.into()
}

#[test]
fn only_the_newest_record_of_each_key_stays() {
    let batches = [batch_at(0, "a b a"), batch_at(3, "c b"), batch_at(5, "d")];
    assert_eq!(Compaction::of(0..6).survivors(&batches), [2, 3, 4, 5]);
}

#[test]
fn dirty_records_supersede_those_that_were_compacted_before() {
    let batches = [batch_at(2, "a"), batch_at(5, "b c"), batch_at(7, "a d a")];
    let (survivors, archive) = Compaction::of(7..10).run(&batches);
    assert_eq!(survivors, [5, 6, 8, 9]);
    let compaction = archive.compaction.unwrap();
    assert_eq!((archive.end, compaction.compacted_end, compaction.gaps_end), (10, 10, 10));
}

#[test]
fn records_after_the_dirty_ones_neither_supersede_nor_are_removed() {
    assert_eq!(Compaction::of(0..3).survivors(&[batch_at(0, "a b b a a")]), [0, 2, 3, 4]);
}

#[test]
fn records_without_a_key_stay() {
    assert_eq!(Compaction::of(0..4).survivors(&[batch_at(0, "_ a _ a")]), [0, 2, 3]);
}

#[test]
fn full_map_ends_the_compaction_at_the_first_key_that_does_not_fit() {
    let compaction = Compaction { max_keys: 2, ..Compaction::of(0..6) };
    let (survivors, archive) = compaction.run(&[batch_at(0, "a b a c b b")]);
    assert_eq!(survivors, [1, 2, 3, 4, 5]);
    assert_eq!(archive.compaction.unwrap().compacted_end, 3);
}

#[test]
fn tombstone_supersedes_its_key_and_gets_a_mark() {
    let (survivors, archive) = Compaction::of(0..3).run(&[batch_at(0, "a -a b")]);
    assert_eq!(survivors, [1, 2]);
    assert_eq!(archive.tombstones, [TombstoneMark { end: 3, time: NOW }]);
    assert_eq!(archive.compaction.unwrap().tombstones_from, 0);
}

#[test]
fn only_expired_tombstones_are_removed() {
    let compaction = Compaction { expired_end: 2, ..Compaction::of(4..4) };
    let (survivors, archive) = compaction.run(&[batch_at(0, "-a b -c d")]);
    assert_eq!(survivors, [1, 2, 3]);
    assert_eq!(archive.compaction.unwrap().tombstones_from, 1);
}

#[test]
fn last_record_stays_even_as_an_expired_tombstone() {
    let compaction = Compaction { expired_end: 2, ..Compaction::of(2..2) };
    assert_eq!(compaction.survivors(&[batch_at(0, "-a -b")]), [1]);
}

#[test]
fn malformed_batch_stays_whole_and_so_do_the_tombstones_after_it() {
    let compaction = Compaction { expired_end: 4, ..Compaction::of(4..4) };
    assert_eq!(compaction.survivors(&[batch_at(0, "-b"), malformed(1), batch_at(2, "-a c")]), [1, 2, 3]);
}

#[test]
fn record_before_the_fault_of_a_malformed_batch_supersedes_nothing() {
    let first_record_end = batch_at(1, "a").len();
    let mut damaged = batch_at(1, "a b").to_vec();
    damaged[first_record_end..].fill(0xff);
    let damaged = Bytes::from(damaged);
    let mut readable = 0;
    assert!(batch::visit(&damaged, |_| readable += 1).is_err());
    assert_eq!(readable, 1);

    let batches = [batch_at(0, "a"), damaged, batch_at(3, "c")];
    assert_eq!(Compaction::of(0..4).filter(&batches).apply(&batches).batches, batches);
}

#[test]
fn control_batches_are_removed_apart_from_the_last_one_and_placeholders_for_losses() {
    let loss = placeholder::for_loss(Offset::new(2), 3, Timestamp::new(0));
    let batches = [batch_at(0, "a"), commit_marker(1), loss, commit_marker(5)];
    assert_eq!(Compaction::of(0..6).survivors(&batches), [0, 2, 5]);
}

#[test]
fn superseded_end_skips_only_records_that_are_superseded() {
    let superseded_end = |batches: &[Bytes]| Compaction::of(10..14).map(batches).superseded_end().get();
    assert_eq!(superseded_end(&[batch_at(10, "a b a b")]), 12);
    assert_eq!(superseded_end(&[batch_at(10, "a _ a a")]), 11);
    assert_eq!(superseded_end(&[malformed(10), batch_at(11, "a a a")]), 10);
    assert_eq!(
        superseded_end(&[placeholder::for_loss(Offset::new(10), 2, Timestamp::new(0)), batch_at(12, "a a")]),
        10
    );
    assert_eq!(superseded_end(&[commit_marker(13)]), 10, "the last marker has to be read");
}

#[test]
fn extent_is_kept_if_it_loses_nothing_and_is_local_and_at_least_half_full() {
    let batches = [batch_at(0, "a b"), batch_at(2, "c d"), batch_at(4, "c")];
    let mut filter = Compaction::of(4..5).filter(&batches);
    assert!(filter.apply(&batches[..1]).is_unchanged);
    assert!(!filter.apply(&batches[1..2]).is_unchanged);

    assert!(can_reuse(&local_extent(0..2), 200));
    assert!(!can_reuse(&local_extent(0..2), 202));
    assert!(!can_reuse(&stored_extent(0..2, "object"), 200));
}

#[test]
fn tombstone_keeps_its_first_mark_until_that_expires() {
    let mut marks = vec![TombstoneMark { end: 5, time: 100 }, TombstoneMark { end: 9, time: 200 }];
    let mut tombstones = Tombstones::new(Offset::new(5));
    assert!(tombstones.keeps(Offset::new(8)));
    tombstones.update_marks(&mut marks, Offset::new(20), Timestamp::new(NOW));
    assert_eq!(marks, [TombstoneMark { end: 9, time: 200 }]);
}

#[test]
fn marks_are_thinned_out_without_making_a_tombstone_expire_earlier() {
    let mut marks = Vec::new();
    for end in 1..=100_u64 {
        let mut tombstones = Tombstones::new(Offset::ZERO);
        assert!(tombstones.keeps(Offset::new(end - 1)));
        tombstones.update_marks(&mut marks, Offset::new(end), Timestamp::new(end.cast_signed()));
    }
    assert_eq!(marks.len(), MAX_MARKS);
    for offset in 0..100_u64 {
        let mark = marks.iter().find(|mark| mark.end > offset).expect("each tombstone has a mark");
        let delay = mark.time - (offset + 1).cast_signed();
        assert!((0..8).contains(&delay), "the tombstone at {offset} is delayed by {delay}");
    }
}
