//! Sorted segments: what they save, what they leave alone, and the faults that they survive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{Index, LogId, Term};

use super::model::Model;
use super::rig::{Memory, TestJournal, entries, id, key, tiny, vote};
use crate::disk::Lane;
use crate::journal::format::Position;
use crate::journal::frame::Terms;
use crate::journal::index::FrameRef;
use crate::journal::manifest::{Manifest, Segment};
use crate::journal::read::update_locations;
use crate::journal::segment::path;
use crate::journal::{ExpiresSoon, JournalConfig, MAX_EXPIRY_WAIT, ReadError, SortProgress, Urgency, index};
use crate::kv::{Kv as _, KvOperation};

const SEGMENT_BYTES: u64 = 256 * 1024;

/// Number of logs that append by turns.
const LOGS: u64 = 4;

/// Size of a small entry's payload.
const SMALL: usize = 300;

/// A journal to which a test appends slowly: each entry is a commit.
struct Story {
    memory: Memory,
    config: JournalConfig,
    journal: TestJournal,
    now: Duration,
    expires_soon: ExpiresSoon,
}

impl Story {
    fn new() -> Self {
        Self::with(JournalConfig { low_space_bytes: 0, ..tiny(SEGMENT_BYTES) })
    }

    fn with(config: JournalConfig) -> Self {
        let memory = Memory::new(1);
        let (journal, _) = memory.open(config);
        let mut story = Self { memory, config, journal, now: Duration::ZERO, expires_soon: Arc::new(|_| false) };
        // From the first step on, the garbage collection leaves padding to the sorting.
        story.step();
        story
    }

    fn append(&self, log: u64, bytes: usize) {
        let next =
            self.journal.0.replica(key(log)).and_then(|replica| replica.last).map_or(0, |last| last.index.get() + 1);
        self.journal.append(key(log), entries(1, next..next + 1, bytes)).wait().unwrap();
    }

    /// Appends one small entry to each log, `rounds` times.
    fn append_by_turns(&self, rounds: u64) {
        for _ in 0..rounds {
            for log in 1..=LOGS {
                self.append(log, SMALL);
            }
        }
    }

    fn step(&mut self) -> SortProgress {
        self.now += Duration::from_millis(50);
        assert!(self.now < 2 * MAX_EXPIRY_WAIT, "the sorting does not reach the awaited state");
        self.journal.sort(self.now, Arc::clone(&self.expires_soon)).wait()
    }

    /// Lets the sorting run for long enough to seal a quiet segment, and to sort all segments.
    fn sort(&mut self) {
        for _ in 0..200 {
            self.step();
        }
    }

    /// Takes steps until the first sorted segment is being written.
    fn begin_copy(&mut self) {
        while self.memory.disk.content(&path(2)).is_none() {
            self.step();
        }
    }

    fn segments(&self) -> Vec<Segment> {
        Manifest::read(self.memory.disk.as_ref()).unwrap().unwrap().segments
    }

    fn lists(&self, id: u64) -> bool {
        self.segments().iter().any(|segment| segment.id == id)
    }

    /// Number of the index's rows for the entries of `log`.
    fn rows(&self, log: u64) -> usize {
        let all = index::frames_from(self.memory.kv.as_ref(), key(log), Index::new(0), Index::new(u64::MAX), 10_000);
        all.unwrap().len()
    }

    /// A copy of the storage as a power cut would leave it. The journal continues.
    fn after_power_cut(&self) -> Memory {
        Memory { disk: Arc::new(self.memory.disk.copy(0)), kv: Arc::new(self.memory.kv.copy(0)) }.restore(1)
    }

    /// Checks that the journal holds `expected`: now, after a power cut, and after the loss of its index.
    fn always_holds(&self, expected: &Model) {
        assert_eq!(&Model::of(&self.journal), expected);
        for memory in [self.after_power_cut(), self.after_power_cut().without_kv()] {
            let (journal, report) = memory.open(self.config);
            assert_eq!(report.damage, []);
            assert_eq!(report.last_commit, self.journal.0.last_commit().get());
            assert_eq!(&Model::of(&journal), expected);
        }
    }
}

#[test]
fn small_entries_of_a_log_become_one_frame_in_each_segment() {
    let mut story = Story::new();
    story.append_by_turns(60);
    let written = Model::of(&story.journal);
    story.sort();
    let full = Vec::from_iter(story.segments().into_iter().filter(|segment| segment.sealed.is_some()));
    assert_eq!(Vec::from_iter(full.iter().map(|segment| segment.id)), [2, 4, 6, 8], "the quiet fourth one, too");
    for log in 1..=LOGS {
        assert_eq!(story.rows(log), full.len());
    }
    let counters = story.journal.0.counters();
    assert!(counters.sorted_bytes < counters.written_bytes / 8, "the padding is gone: {counters:?}");
    assert_eq!(counters.unsorted_segments, 0);
    story.always_holds(&written);
}

#[test]
fn padded_entries_are_written_at_most_twice() {
    let mut story = Story::new();
    for _ in 0..100 {
        story.step();
        story.append_by_turns(1);
        story.journal.0.collect_quietly();
    }
    story.sort();
    let sorted_bytes = story.journal.0.counters().sorted_bytes;
    story.journal.0.collect_quietly();
    story.sort();
    let counters = story.journal.0.counters();
    assert_eq!(counters.relocated_bytes, 0);
    assert_eq!(counters.sorted_bytes, sorted_bytes);
    assert!(sorted_bytes >= counters.payload_bytes * 9 / 10, "{counters:?}");
}

#[test]
fn large_entries_are_written_once() {
    let mut story = Story::new();
    for _ in 0..100 {
        story.append(1, 16 * 1024);
    }
    story.sort();
    assert_eq!(story.journal.0.counters().sorted_bytes, 0);
    assert_eq!(story.journal.0.counters().unsorted_segments, 0);
}

#[test]
fn large_entries_stay_where_they_are_beside_small_ones() {
    let mut story = Story::new();
    for _ in 0..40 {
        story.append(1, 16 * 1024);
        for _ in 0..3 {
            story.append(2, SMALL);
        }
    }
    let written = Model::of(&story.journal);
    story.sort();
    assert!(story.lists(1) && story.lists(2));
    let counters = story.journal.0.counters();
    assert!(counters.sorted_bytes < 40 * 16 * 1024 / 8, "{counters:?}");
    assert_eq!(counters.relocated_bytes, 0);
    assert!(story.rows(2) <= 5, "{} rows", story.rows(2));
    story.always_holds(&written);
}

#[test]
fn entries_that_expire_soon_are_not_written_again() {
    let mut story = Story::new();
    story.expires_soon = Arc::new(|log| log != LogId::new(1));
    story.append_by_turns(16);
    story.sort();
    assert_eq!(story.journal.0.counters().sorted_bytes, 0);

    for log in 2..=LOGS {
        story.journal.purge(key(log), id(1, 15)).wait().unwrap();
    }
    let left = Model::of(&story.journal);
    story.sort();
    let sorted = story.memory.disk.content(&path(2)).unwrap();
    assert!(sorted.len() < 4096 + 2 * 16 * SMALL, "only the first log is copied: {} bytes", sorted.len());
    story.always_holds(&left);
}

#[test]
fn bursts_of_entries_that_expire_soon_share_their_segment() {
    let mut story = Story::new();
    story.expires_soon = Arc::new(|_| true);
    for _ in 0..4 {
        story.append_by_turns(3);
        story.sort();
    }
    assert!(story.segments().iter().all(|segment| segment.sealed.is_none()), "{:?}", story.segments());
}

#[test]
fn quiet_journal_frees_a_deleted_log_behind_sorted_segments() {
    let mut story = Story::new();
    story.append_by_turns(60);
    story.sort();
    for _ in 0..200 {
        story.append(LOGS + 1, 20_000);
    }
    story.sort();
    story.journal.retire(key(LOGS + 1)).wait().unwrap();
    let kept = Model::of(&story.journal);
    for _ in 0..5 {
        story.journal.0.collect_quietly();
    }
    assert!(story.segments().len() <= 4, "{:?}", story.segments());
    story.always_holds(&kept);
}

#[test]
fn entries_that_do_not_expire_after_all_are_sorted_later() {
    let mut story = Story::new();
    story.expires_soon = Arc::new(|_| true);
    story.append_by_turns(16);
    story.sort();
    assert!(!story.lists(2));
    story.now += MAX_EXPIRY_WAIT;
    story.sort();
    assert!(story.lists(2));
}

#[test]
fn replaced_segment_still_deletes_what_it_had_deleted() {
    let mut story = Story::new();
    // The first segment stays, because its entries are large.
    for _ in 0..3 {
        story.append(7, 40_000);
        story.append(8, 20_000);
        story.append(9, 20_000);
    }
    story.append_by_turns(4);
    story.journal.truncate(key(8), 2).wait().unwrap();
    story.journal.retire(key(9)).wait().unwrap();
    story.journal.save_vote(key(1), vote(1, 11)).wait().unwrap();
    story.journal.save_snapshot(key(2), id(1, 2), Bytes::from_static(b"state")).wait().unwrap();
    story.journal.purge(key(2), id(1, 2)).wait().unwrap();
    story.append_by_turns(30);
    // This leaves a gap between the entries of the first segment and those of the last one.
    story.journal.purge(key(3), id(1, 25)).wait().unwrap();
    let written = Model::of(&story.journal);
    story.sort();
    assert!(story.lists(1) && !story.lists(3) && story.lists(4), "{:?}", story.segments());
    story.always_holds(&written);
}

#[test]
fn truncation_during_the_copy_brings_no_entry_back() {
    for is_indexed in [false, true] {
        let mut story = Story::new();
        story.append_by_turns(16);
        story.begin_copy();
        for _ in 0..2 {
            story.step();
        }
        story.journal.truncate(key(1), 5).wait().unwrap();
        story.journal.append(key(1), entries(2, 5..7, SMALL)).wait().unwrap();
        if is_indexed {
            for _ in 0..70 {
                story.append(2, SMALL);
            }
        }
        let written = Model::of(&story.journal);
        story.sort();
        assert!(story.lists(2) && !story.lists(1));
        story.always_holds(&written);
    }
}

#[test]
fn source_stays_until_earlier_reads_have_ended() {
    let mut story = Story::new();
    story.append_by_turns(16);
    story.begin_copy();
    story.memory.disk.hold();
    let read = story.journal.begin_read(key(1), 0, 16);
    for _ in 0..50 {
        story.journal.sort(story.now, Arc::clone(&story.expires_soon));
        while story.memory.disk.step(Lane::Background) || story.memory.disk.step(Lane::Commit) {}
    }
    assert!(story.lists(1) && story.lists(2));
    story.memory.disk.release();
    assert_eq!(read.wait().unwrap(), entries(1, 0..16, SMALL));
    story.sort();
    assert!(!story.lists(1));
}

#[test]
fn damaged_entry_is_repaired_before_its_segment_is_sorted() {
    let mut story = Story::new();
    story.append_by_turns(16);
    let written = Model::of(&story.journal);
    let row = index::frame_of(story.memory.kv.as_ref(), key(2), Index::new(3)).unwrap().unwrap();
    story.memory.disk.flip_bit(&path(1), row.place.byte + 200, 1);
    story.sort();
    assert!(story.journal.0.damage(key(2)).is_some());
    assert!(story.memory.disk.content(&path(2)).is_none(), "nothing is left of the attempt");

    story.journal.0.repair(key(2), entries(1, 3..4, SMALL), Box::new(|repaired| repaired.unwrap()));
    let findings = story.journal.0.findings(key(2));
    story.journal.0.clear_damage(key(2), findings, Box::new(|cleared| cleared.unwrap()));
    story.sort();
    assert!(story.lists(2) && !story.lists(1));
    story.always_holds(&written);
}

#[test]
fn flipped_bit_in_a_sorted_segment_is_found_and_repaired() {
    let mut story = Story::new();
    story.append_by_turns(16);
    story.sort();
    let written = Model::of(&story.journal);
    let row = index::frame_of(story.memory.kv.as_ref(), key(2), Index::new(3)).unwrap().unwrap();
    story.memory.disk.flip_bit(&path(2), row.place.byte + 2_000, 1);
    // The intact copy that the last read has left in memory is dropped.
    story.journal.0.expire_readers(Duration::from_secs(60));
    assert!(matches!(story.journal.read(key(2), 0, 16, u64::MAX), Err(ReadError::Damaged { .. })));
    let (_, report) = story.after_power_cut().without_kv().open(story.config);
    assert_eq!(report.damage[0].0, Some(key(2)));

    let copies = entries(1, 0..row.end().get(), SMALL);
    story.journal.0.repair(key(2), copies, Box::new(|repaired| repaired.unwrap()));
    let findings = story.journal.0.findings(key(2));
    story.journal.0.clear_damage(key(2), findings, Box::new(|cleared| cleared.unwrap()));
    assert_eq!(Model::of(&story.journal), written);
}

#[test]
fn sorting_gives_its_space_back_when_the_disk_fills() {
    let mut story = Story::new();
    story.append_by_turns(16);
    let written = Model::of(&story.journal);
    story.begin_copy();
    story.memory.disk.limit_bytes(Some(story.memory.disk.size() + SEGMENT_BYTES));
    story.sort();
    assert!(story.memory.disk.content(&path(2)).is_none());

    story.memory.disk.limit_bytes(None);
    story.sort();
    assert!(story.lists(2) && !story.lists(1));
    story.always_holds(&written);
}

#[test]
fn deletion_frees_a_disk_without_a_free_byte_behind_short_sorted_segments() {
    let config = JournalConfig {
        allocates_reserve: true,
        low_space_bytes: 3 * SEGMENT_BYTES,
        rewrite_bytes: 64 * 1024,
        ..tiny(SEGMENT_BYTES)
    };
    let mut stuck = Vec::new();
    // The first number decides the length of the sorted segments, and the second one the room in the open segment.
    for (rounds, more) in (20..120).step_by(9).flat_map(|rounds| (0..12).map(move |more| (rounds, more))) {
        let mut story = Story::with(config);
        for _ in 0..rounds {
            story.append(1, 2_000);
            story.append(2, 2_000);
        }
        story.sort();
        for (log, count) in [(3, 40), (4, 120 + more)] {
            for _ in 0..count {
                story.append(log, 20_000);
            }
        }
        let Story { memory, journal, .. } = &story;
        journal.0.check_space().unwrap();
        memory.disk.limit_bytes(Some(memory.disk.size()));
        journal.0.check_space().unwrap();
        // The leader of another node sends as much as the journal accepts.
        while journal.0.has_room(&[20_000], Urgency::BlocksTrims) && journal.0.shared.lock().committer.spares() > 1 {
            story.append(4, 20_000);
        }
        journal.retire(key(4)).wait().unwrap();
        let kept = Model::of(journal);
        for _ in 0..100 {
            journal.0.check_space().unwrap();
        }
        stuck.extend(journal.0.low_space().map(|_| (rounds, more)));
        memory.disk.limit_bytes(None);
        story.always_holds(&kept);
    }
    assert_eq!(stuck, []);
}

#[test]
fn switch_survives_a_failure_of_the_store() {
    for failing in [KvOperation::Write, KvOperation::Flush] {
        let mut story = Story::new();
        story.journal.save_snapshot(key(1), id(1, 0), Bytes::from_static(b"state")).wait().unwrap();
        story.append_by_turns(16);
        story.begin_copy();
        story.memory.kv.set_faults(move |operation| operation == failing);
        story.sort();
        assert!(story.lists(1) && story.lists(2), "the source stays while the outcome is unknown");
        story.append_by_turns(20);
        let written = {
            story.memory.kv.clear_faults();
            // One check recovers the store, and the next one ends the switch.
            for _ in 0..2 {
                story.journal.0.check_space().unwrap();
            }
            Model::of(&story.journal)
        };
        story.sort();
        assert!(story.lists(2) && !story.lists(1));
        story.always_holds(&written);
    }
}

/// A killed process may leave a manifest whose name is not synced. The next start must not index a sorted segment that
/// only this manifest lists: a power cut would bring the older manifest back, and leave rows without a segment.
#[test]
fn kill_during_the_switch_and_power_cut_during_the_start_lose_nothing() {
    for changes_until_kill in 1..=12 {
        let mut story = Story::new();
        // An index whose last segment is unlisted would be rebuilt. So another full segment follows the sorted one.
        story.append_by_turns(33);
        story.begin_copy();
        let written = Model::of(&story.journal);
        story.memory.disk.cut_power_at(changes_until_kill);
        story.sort();
        let killed = story.memory.kill(0);
        for changes_until_cut in 1..=4 {
            for seed in 0..4 {
                let starting = Memory { disk: Arc::new(killed.disk.copy(seed)), kv: Arc::default() };
                starting.disk.cut_power_at(changes_until_cut);
                drop(TestJournal::open(starting.disk.clone(), starting.kv.clone(), story.config));
                // The store may make its rows durable at any time.
                starting.kv.flush().unwrap();
                let (journal, _) = starting.restore(seed).open(story.config);
                assert_eq!(
                    Model::of(&journal),
                    written,
                    "changes {changes_until_kill} and {changes_until_cut}, seed {seed}"
                );
            }
        }
    }
}

#[test]
fn index_from_before_a_replacement_is_rebuilt() {
    let mut story = Story::new();
    story.append_by_turns(33);
    let old_index = story.after_power_cut().kv;
    while story.lists(1) {
        story.step();
    }
    let written = Model::of(&story.journal);
    let memory = Memory { kv: old_index, ..story.after_power_cut() };
    let (journal, report) = memory.open(story.config);
    assert!(report.index_rebuilt);
    assert_eq!(Model::of(&journal), written);
}

#[test]
fn segment_without_a_recorded_end_keeps_the_successor_that_proves_it() {
    let mut story = Story::new();
    for _ in 0..4 {
        story.append(7, 60_000);
    }
    story.append_by_turns(40);
    // The write that records the end of the first segment has failed.
    story.memory = story.after_power_cut();
    let mut manifest = Manifest::read(story.memory.disk.as_ref()).unwrap().unwrap();
    manifest.segments[0].sealed = None;
    manifest.write(story.memory.disk.as_ref()).unwrap();
    story.journal = story.memory.open(story.config).0;
    story.sort();
    assert!(story.lists(6), "later segments are sorted: {:?}", story.segments());

    let first_frames = (1..=LOGS).map(|log| index::frame_of(story.memory.kv.as_ref(), key(log), Index::new(0)));
    let places = first_frames.map(|frame| frame.unwrap().unwrap().place);
    let last_place = places.filter(|place| place.segment == 1).max().unwrap();
    story.memory.disk.flip_bit(&path(1), last_place.byte + 200, 1);
    let (_, report) = story.after_power_cut().without_kv().open(story.config);
    assert_eq!(report.damage.len(), 1, "the last commit was synced, so it is damaged and not torn");
}

#[test]
fn sorted_segment_whose_rows_were_lost_stays_until_earlier_reads_have_ended() {
    let mut story = Story::new();
    story.append_by_turns(33);
    let written = Model::of(&story.journal);
    story.begin_copy();
    story.memory.kv.set_faults(|operation| operation == KvOperation::Flush);
    story.sort();
    story.memory.disk.hold();
    let read = story.journal.begin_read(key(1), 0, 1);
    story.memory.kv.clear_faults();
    for _ in 0..2 {
        story.journal.0.check_space().unwrap();
        while story.memory.disk.step(Lane::Background) {}
    }
    assert!(story.lists(2));

    story.memory.disk.release();
    assert_eq!(read.wait().unwrap(), entries(1, 0..1, SMALL));
    story.journal.0.check_space().unwrap();
    assert!(!story.lists(2));
    story.always_holds(&written);
}

#[test]
fn copy_begins_anew_after_the_index_was_rebuilt() {
    let mut story = Story::new();
    story.append_by_turns(16);
    story.begin_copy();
    story.memory.kv.spoil();
    story.journal.0.check_space().unwrap();
    while story.memory.disk.content(&path(2)).is_some() {
        story.step();
        assert!(!story.lists(2));
    }
    story.sort();
    assert!(story.lists(2));
}

#[test]
fn intact_replica_can_be_surveyed_during_a_switch() {
    let mut story = Story::new();
    story.append_by_turns(16);
    story.begin_copy();
    story.memory.kv.set_faults(|operation| operation == KvOperation::Flush);
    story.sort();
    assert!(story.lists(1) && story.lists(2));
    let (send, receive) = std::sync::mpsc::channel();
    story.journal.0.survey(key(1), Index::new(0), Box::new(move |survey| send.send(survey).unwrap()));
    assert_eq!(receive.recv().unwrap().unwrap().corrupt_ranges, []);
}

#[test]
fn slow_read_does_not_look_for_a_merged_frame_at_an_older_copy() {
    let frame = |count, segment| FrameRef {
        first: Index::new(5),
        count,
        length: 400 * count,
        place: Position { segment, byte: 8_192 },
        terms: Terms::One(Term::new(1)),
    };
    let moved = BTreeMap::from([(Index::new(5), frame(1, 3))]);
    let mut rows = vec![frame(4, 4)];
    update_locations(&mut rows, &moved, Index::new(5)..Index::new(9));
    assert_eq!(rows, [frame(4, 4)]);
}
