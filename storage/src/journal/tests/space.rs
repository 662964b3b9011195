//! Tests on a nearly full disk: refused writes, and reclaimed space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use super::model::Script;
use super::rig::{Memory, TestJournal, entries, entry, id, key, low, tiny, vote};
use crate::disk::Lane;
use crate::journal::{JournalConfig, JournalError, Urgency};

const SEGMENT_BYTES: u64 = 32 * 1024;

/// Size of the segments that several logs share, in bytes.
const SHARED_BYTES: u64 = 256 * 1024;
const LOW_SPACE_BYTES: u64 = 300_000;

/// Number of entries in the logs 1 and 2 together, and the size of one in bytes.
const ENTRIES: u64 = 300;
const ENTRY_BYTES: usize = 12_000;

fn config() -> JournalConfig {
    JournalConfig { low_space_bytes: LOW_SPACE_BYTES, rewrite_bytes: 64 * 1024, ..tiny(SHARED_BYTES) }
}

/// Number of entries in log 2 if it has `of_two` of ten; log 1 has the others.
fn second(of_two: u64) -> u64 {
    ENTRIES / 10 * of_two
}

#[test]
fn journal_below_the_low_space_mark_prepares_no_segments_and_reports_it() {
    let memory = Memory::new(1);
    let config = JournalConfig { low_space_bytes: LOW_SPACE_BYTES, ..tiny(SEGMENT_BYTES) };
    let (journal, _) = memory.open(config);
    journal.0.check_space().unwrap();
    assert_eq!(journal.0.low_space(), None);
    let used = memory.disk.size();
    memory.disk.limit_bytes(Some(used + LOW_SPACE_BYTES + SEGMENT_BYTES - 1));
    journal.0.check_space().unwrap();
    let low = journal.0.low_space().unwrap();
    assert_eq!((low.free, low.bound), (LOW_SPACE_BYTES + SEGMENT_BYTES - 1, LOW_SPACE_BYTES + SEGMENT_BYTES));
    // The open segment and the one that was prepared are filled.
    for index in 0..12 {
        journal.append(key(1), vec![entry(1, index, 3000)]).wait().unwrap();
    }
    assert_eq!(memory.disk.size(), used, "no space was used");
    memory.disk.limit_bytes(None);
    journal.0.check_space().unwrap();
    assert_eq!(journal.0.low_space(), None);
    assert_eq!(memory.disk.size(), used + SEGMENT_BYTES, "the next segment is prepared again");
}

#[test]
fn urgent_writes_use_at_most_three_quarters_of_the_low_space_reserve() {
    let memory = Memory::new(1);
    let config = JournalConfig { low_space_bytes: LOW_SPACE_BYTES, ..tiny(SEGMENT_BYTES) };
    let (journal, _) = memory.open(config);
    let used = memory.disk.size();
    memory.disk.limit_bytes(Some(used + LOW_SPACE_BYTES + SEGMENT_BYTES - 1));
    let refused = (0..200).find_map(|index| journal.append(key(1), vec![entry(1, index, 3000)]).wait().err());
    assert!(matches!(refused, Some(JournalError::NoSpace { .. })), "{refused:?}");
    let taken = memory.disk.size() - used;
    let most = LOW_SPACE_BYTES / 4 * 3 + SEGMENT_BYTES;
    assert!((most - SEGMENT_BYTES..=most).contains(&taken), "{taken} bytes were taken");
    let last = journal.0.replica(key(1)).unwrap().last.unwrap().index;
    memory.disk.limit_bytes(None);
    // Free space is not enough: a segment must be prepared, too.
    journal.0.check_space().unwrap();
    assert!(journal.0.low_space().is_some());
    journal.0.check_space().unwrap();
    assert_eq!(journal.0.low_space(), None);
    journal.append(key(1), vec![entry(1, last.next().get(), 3000)]).wait().unwrap();
}

#[test]
fn first_check_that_finds_space_prepares_a_segment_and_reports_it() {
    let memory = Memory::new(1);
    let config = JournalConfig { low_space_bytes: LOW_SPACE_BYTES, ..tiny(SEGMENT_BYTES) };
    let (journal, _) = memory.open(config);
    let reports = Arc::new(AtomicU32::new(0));
    let reported = Arc::clone(&reports);
    journal.0.set_space_hook(Box::new(move || {
        reported.fetch_add(1, Ordering::Relaxed);
    }));
    memory.disk.limit_bytes(Some(memory.disk.size() + LOW_SPACE_BYTES));
    let refused = (0..200).find_map(|index| journal.append(key(1), vec![entry(1, index, 3000)]).wait().err());
    assert!(matches!(refused, Some(JournalError::NoSpace { .. })), "{refused:?}");
    journal.0.check_space().unwrap();
    assert_eq!(reports.load(Ordering::Relaxed), 0, "there is no space");
    memory.disk.limit_bytes(None);
    journal.0.check_space().unwrap();
    assert_eq!(reports.load(Ordering::Relaxed), 1);
}

#[test]
fn trim_below_the_low_space_mark_frees_space_without_new_appends() {
    let memory = Memory::new(1);
    let config = JournalConfig { low_space_bytes: 300_000, ..tiny(SEGMENT_BYTES) };
    let (journal, _) = memory.open(config);
    // Some segments, sealed, and a little in the open one.
    for index in 0..100 {
        journal.append(key(1), vec![entry(1, index, 3000)]).wait().unwrap();
    }
    let filled = memory.disk.size();
    assert!(filled > 3 * SEGMENT_BYTES, "{filled} bytes are too few to tell");
    memory.disk.limit_bytes(Some(filled + 250_000));
    journal.0.check_space().unwrap();
    assert_ne!(journal.0.low_space(), None);
    assert_eq!(memory.disk.size(), filled, "nothing was trimmed");

    journal.purge(key(1), id(1, 99)).wait().unwrap();
    assert_eq!(memory.disk.size(), filled, "what says so is in the open segment");
    look(&memory, &journal);
    let freed = filled - memory.disk.size();
    assert!(freed > 2 * SEGMENT_BYTES, "{freed} bytes of {filled} came back");
    journal.0.check_space().unwrap();
    assert_eq!(journal.0.low_space(), None);
    journal.append(key(1), vec![entry(1, 100, 3000)]).wait().unwrap();
}

/// Fills a journal until the free space is just too low. The logs 1 and 2 share every
/// segment, `of_two` of ten entries are of log 2. The vote, snapshot and last entries of
/// the quiet log 3 are in the oldest segment. Returns the size of the disk's files.
fn filled(memory: &Memory, journal: &TestJournal, of_two: u64) -> u64 {
    filled_in_turns(memory, journal, of_two, 10)
}

/// [`filled`] with `of_two` of `turn` entries in log 2.
fn filled_in_turns(memory: &Memory, journal: &TestJournal, of_two: u64, turn: u64) -> u64 {
    journal.save_vote(key(3), vote(3, 8)).wait().unwrap();
    journal.append(key(3), entries(1, 0..4, 700)).wait().unwrap();
    journal.save_snapshot(key(3), id(1, 1), Bytes::from_static(b"as of one")).wait().unwrap();
    journal.purge(key(3), id(1, 1)).wait().unwrap();
    let mut next = [0, 0];
    for round in 0..ENTRIES {
        let log = usize::from(round % turn < of_two);
        journal.append(key(log as u64 + 1), vec![entry(1, next[log], ENTRY_BYTES)]).wait().unwrap();
        next[log] += 1;
    }
    let filled = memory.disk.size();
    assert!(filled > 12 * SHARED_BYTES, "{filled} bytes are too few to tell");
    memory.disk.limit_bytes(Some(filled + LOW_SPACE_BYTES + SHARED_BYTES - 1));
    journal.0.check_space().unwrap();
    assert_ne!(journal.0.low_space(), None);
    filled
}

/// Checks the space until no more is reclaimed. Returns the maximum size of the disk's
/// files meanwhile.
fn look(memory: &Memory, journal: &TestJournal) -> u64 {
    let mut most = memory.disk.size();
    for _ in 0..20 {
        journal.0.check_space().unwrap();
        most = most.max(memory.disk.size());
    }
    most
}

fn holds_the_quiet_log(journal: &TestJournal) {
    let state = journal.0.replica(key(3)).unwrap();
    assert_eq!((state.vote, state.purged, state.last), (Some(vote(3, 8)), Some(id(1, 1)), Some(id(1, 3))));
    assert_eq!(journal.read_all(key(3)).unwrap(), entries(1, 2..4, 700));
    assert_eq!(journal.read_snapshot(key(3)).unwrap(), Some((id(1, 1), Bytes::from_static(b"as of one"))));
}

/// Every log holds what it should, here and after every kind of start.
fn holds(memory: &Memory, journal: &TestJournal, of_two: u64) {
    let check = |journal: &TestJournal| {
        holds_the_quiet_log(journal);
        assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..second(of_two), ENTRY_BYTES));
        assert_eq!(journal.0.replica(key(1)).unwrap().purged, Some(id(1, ENTRIES - second(of_two) - 1)));
    };
    check(journal);
    for memory in [memory.kill(7), memory.restore(8), memory.restore(9).without_kv()] {
        memory.disk.limit_bytes(None);
        let (journal, report) = memory.open(config());
        assert_eq!(report.damage, []);
        check(&journal);
        // The journal accepts further writes.
        for index in 0..60 {
            journal.append(key(4), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
        }
        check(&journal);
    }
}

#[test]
fn trim_frees_space_even_if_other_logs_have_data_in_every_segment() {
    for of_two in [1, 3, 5, 7, 8] {
        let memory = Memory::new(of_two);
        let (journal, _) = memory.open(config());
        let filled = filled(&memory, &journal, of_two);
        journal.purge(key(1), id(1, ENTRIES - second(of_two) - 1)).wait().unwrap();
        let most = look(&memory, &journal);
        assert!(most <= filled + SHARED_BYTES, "{of_two} of ten: {} bytes of the reserve", most - filled);
        let freed = filled - memory.disk.size();
        assert!(freed >= SHARED_BYTES, "{of_two} of ten: {freed} bytes came back");
        assert_eq!(journal.0.low_space(), None, "{of_two} of ten");
        journal.append(key(5), entries(1, 0..4, 3000)).wait().unwrap();
        holds(&memory, &journal, of_two);
    }
}

#[test]
fn trim_frees_space_however_full_the_open_segment_is() {
    let mut used_reserve = 0;
    for more in 0..40 {
        let memory = Memory::new(3);
        let (journal, _) = memory.open(config());
        filled(&memory, &journal, 3);
        for index in 0..more {
            journal.append(key(4), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
        }
        let filled = memory.disk.size();
        journal.purge(key(1), id(1, ENTRIES - second(3) - 1)).wait().unwrap();
        let most = look(&memory, &journal);
        assert!(most <= filled + SHARED_BYTES, "{more} more: {} bytes of the reserve", most - filled);
        used_reserve += u32::from(most > filled);
        assert_eq!(journal.0.low_space(), None, "{more} more: {} bytes came back", filled - memory.disk.size());
        journal.append(key(5), entries(1, 0..4, 3000)).wait().unwrap();
        holds_the_quiet_log(&journal);
        assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..second(3), ENTRY_BYTES));
    }
    assert!(used_reserve > 0, "the reserve was never used, however full the segment was");
}

#[test]
fn trim_frees_space_in_segments_after_those_with_live_data_only() {
    let memory = Memory::new(3);
    let (journal, _) = memory.open(config());
    // Log 2 has the oldest segments for itself, many more than could be relocated.
    for index in 0..120 {
        journal.append(key(2), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
    }
    for index in 0..120 {
        journal.append(key(1), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
    }
    let filled = memory.disk.size();
    memory.disk.limit_bytes(Some(filled + LOW_SPACE_BYTES + SHARED_BYTES - 1));
    journal.0.check_space().unwrap();
    assert_ne!(journal.0.low_space(), None);
    journal.purge(key(1), id(1, 118)).wait().unwrap();
    let most = look(&memory, &journal);
    assert!(most <= filled + SHARED_BYTES, "{} bytes of the reserve", most - filled);
    assert_eq!(journal.0.low_space(), None, "{} bytes came back", filled - memory.disk.size());
    assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..120, ENTRY_BYTES));
}

#[test]
fn trim_frees_a_full_disk_if_the_oldest_segment_just_fits_into_the_spare() {
    let memory = Memory::new(3);
    let (journal, _) = memory.open(config());
    // Two entries fill a segment, except for less than an eighth.
    for (log, count) in [(2, 4), (1, 12)] {
        for index in 0..count {
            journal.append(key(log), vec![entry(1, index, 115_000)]).wait().unwrap();
        }
    }
    memory.disk.limit_bytes(Some(memory.disk.size() + SHARED_BYTES / 4));
    journal.0.check_space().unwrap();
    journal.purge(key(1), id(1, 11)).wait().unwrap();
    look(&memory, &journal);
    assert_eq!(journal.0.low_space(), None);
    assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..4, 115_000));
}

#[test]
fn trim_from_before_a_restart_frees_its_space() {
    for without_kv in [false, true] {
        let memory = Memory::new(1);
        let (journal, _) = memory.open(config());
        let filled = filled(&memory, &journal, 1);
        journal.purge(key(1), id(1, ENTRIES - second(1) - 1)).wait().unwrap();
        let limit = memory.disk.size() + LOW_SPACE_BYTES + SHARED_BYTES - 1;
        let memory = if without_kv { memory.kill(2).without_kv() } else { memory.kill(2) };
        memory.disk.limit_bytes(Some(limit));
        let (journal, _) = memory.open(config());
        assert!(memory.disk.size() <= filled);
        look(&memory, &journal);
        assert_eq!(journal.0.low_space(), None);
        assert!(memory.disk.size() < filled, "nothing came back");
        journal.append(key(5), entries(1, 0..4, 3000)).wait().unwrap();
        holds(&memory, &journal, 1);
    }
}

#[test]
fn emergency_gc_rewrites_nothing_if_it_would_free_almost_nothing() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(config());
    let filled = filled_in_turns(&memory, &journal, 19, 20);
    let before = journal.0.counters();
    // A twentieth of each segment: writing the rest again would be for nearly nothing.
    journal.purge(key(1), id(1, ENTRIES / 20 - 1)).wait().unwrap();
    look(&memory, &journal);
    let after = journal.0.counters();
    assert_eq!((after.relocated_bytes, after.recycled_segments), (before.relocated_bytes, before.recycled_segments));
    assert_eq!(memory.disk.size(), filled);
    // A mark for the purge, and no more, however often the space is checked.
    assert!(after.commits <= before.commits + 2, "{} commits", after.commits - before.commits);
}

#[test]
fn repeated_small_purges_use_none_of_the_remaining_space() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(config());
    let filled = filled(&memory, &journal, 9);
    let before = journal.0.counters();
    for index in 0..20 {
        journal.purge(key(2), id(1, index / 10)).wait().unwrap();
        journal.0.check_space().unwrap();
    }
    assert_eq!(memory.disk.size(), filled);
    assert_eq!(journal.0.counters().relocated_bytes, before.relocated_bytes);
}

#[test]
fn read_completes_although_emergency_gc_reclaims_its_segment() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(config());
    let filled = filled(&memory, &journal, 1);
    memory.disk.hold();
    let read = journal.begin_read(key(3), 2, 4);
    let purged = journal.purge(key(1), id(1, ENTRIES - second(1) - 1));
    for _ in 0..200 {
        journal.0.check_space().unwrap();
        while memory.disk.step(Lane::Commit) || memory.disk.step(Lane::Background) {}
    }
    purged.wait().unwrap();
    assert!(memory.disk.size() >= filled, "the read is waited for");
    memory.disk.release();
    assert_eq!(read.wait().unwrap(), entries(1, 2..4, 700));
    look(&memory, &journal);
    assert!(memory.disk.size() < filled, "nothing came back");
    holds(&memory, &journal, 1);
}

#[test]
fn emergency_gc_makes_progress_during_constant_commits() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(config());
    let filled = filled(&memory, &journal, 1);
    journal.purge(key(1), id(1, ENTRIES - second(1) - 1)).wait().unwrap();
    memory.disk.hold();
    let mut appended = 0;
    while memory.disk.size() >= filled {
        assert!(appended < 50, "nothing came back");
        // Another append waits whenever a commit is synced.
        journal.append(key(4), vec![entry(1, appended, 100)]);
        appended += 1;
        journal.0.check_space().unwrap();
        while memory.disk.step(Lane::Background) {}
        memory.disk.step(Lane::Commit);
        assert!(memory.disk.waiting(Lane::Commit) > 0, "a commit is in flight");
    }
    memory.disk.release();
    look(&memory, &journal);
    holds_the_quiet_log(&journal);
}

#[test]
fn repeated_emergency_gc_loses_nothing() {
    for seed in 81..=84 {
        let mut memory = Memory::new(seed);
        let mut script = Script::that_is_low(seed);
        let mut recycled = 0;
        for round in 0..40 {
            let (journal, report) = memory.open(low(SEGMENT_BYTES));
            let context = format!("seed {seed}, round {round}");
            assert_eq!(report.damage, [], "{context}");
            script.check(&journal, &context);
            script.run(&journal, &memory, 100);
            script.check_staged(&journal);
            recycled += journal.0.counters().recycled_segments;
            memory = if round % 3 == 0 { memory.restore(seed + round) } else { memory.kill(seed + round) };
            if round % 5 == 0 {
                memory = memory.without_kv();
            }
        }
        assert!(recycled > 60, "seed {seed}: only {recycled} segments were reclaimed");
    }
}

#[test]
fn deletion_frees_space_behind_any_number_of_live_segments() {
    let memory = Memory::new(3);
    // Each round leaves three sectors of dead marks. These tiny segments need a larger reserve for them.
    let low_space_bytes = LOW_SPACE_BYTES + 2 * SHARED_BYTES;
    let (journal, _) = memory.open(JournalConfig { low_space_bytes, ..config() });
    // About 40 segments of the log that stays, and 4 of the other one.
    for (log, count) in [(2, 640), (1, 64)] {
        (0..count).for_each(|index| journal.append(key(log), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap());
    }
    memory.disk.limit_bytes(Some(memory.disk.size() + low_space_bytes + SHARED_BYTES - 1));
    journal.0.check_space().unwrap();
    assert_ne!(journal.0.low_space(), None);
    journal.retire(key(1)).wait().unwrap();
    for _ in 0..10 {
        look(&memory, &journal);
    }
    assert_eq!(journal.0.low_space(), None);
    assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..640, ENTRY_BYTES));
}

#[test]
fn deletion_frees_space_although_another_program_has_left_no_byte() {
    // However full the open segment is.
    for more in 0..16 {
        let memory = Memory::new(3);
        let journal = without_a_free_byte(&memory, 60, 160 + more);
        // The leader of another node sends as much as the journal accepts.
        let has_room = |_: &u64| journal.0.has_room(&[ENTRY_BYTES as u64], Urgency::CanWait);
        for index in (0..).take_while(has_room) {
            journal.append(key(4), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
        }
        assert!(journal.0.has_room(&[ENTRY_BYTES as u64], Urgency::BlocksTrims));
        journal.retire(key(1)).wait().unwrap();
        for _ in 0..3 {
            look(&memory, &journal);
        }
        assert_eq!(journal.0.low_space(), None, "{more} more");
        assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..60, ENTRY_BYTES));
    }
}

#[test]
fn collection_outlasts_another_program_that_takes_the_free_space_at_any_moment() {
    for steps in 0..40 {
        let memory = Memory::new(3);
        let (journal, _) = memory.open(config());
        for (log, count) in [(2, 80), (1, 160)] {
            (0..count).for_each(|index| journal.append(key(log), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap());
        }
        memory.disk.limit_bytes(Some(memory.disk.size() + LOW_SPACE_BYTES + SHARED_BYTES - 1));
        journal.0.check_space().unwrap();
        journal.retire(key(1)).wait().unwrap();
        memory.disk.hold();
        journal.0.check_space().unwrap();
        for _ in 0..steps {
            let _ = memory.disk.step(Lane::Commit) || memory.disk.step(Lane::Background);
        }
        memory.disk.limit_bytes(Some(memory.disk.size() + 1_000));
        memory.disk.release();
        look(&memory, &journal);
        memory.disk.limit_bytes(None);
        look(&memory, &journal);
        let voted = journal.save_vote(key(2), vote(2, 8)).wait();
        assert!(voted.is_ok(), "after {steps} steps: {voted:?}");
        assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..80, ENTRY_BYTES));
    }
}

#[test]
fn full_disk_keeps_the_committed_entry_in_memory_without_a_write() {
    let memory = Memory::new(3);
    let (journal, _) = memory.open(JournalConfig { low_space_bytes: 0, ..config() });
    journal.append(key(2), entries(1, 0..2, 10)).wait().unwrap();
    memory.disk.limit_bytes(Some(memory.disk.size()));
    (0..).find(|index| journal.append(key(1), vec![entry(1, *index, ENTRY_BYTES)]).wait().is_err());
    let staged = journal.0.footprint().staged_bytes;
    journal.0.save_committed(key(2), id(1, 1));
    assert_eq!(journal.0.replica(key(2)).unwrap().committed, Some(id(1, 1)));
    assert_eq!(journal.0.footprint().staged_bytes, staged);
}

/// A journal with a log that stays and, behind it, a log with `dead` entries that is deleted later.
/// Another program has left no byte.
fn without_a_free_byte(memory: &Memory, live: u64, dead: u64) -> TestJournal {
    let config = JournalConfig { allocates_reserve: true, low_space_bytes: 3 * SHARED_BYTES, ..config() };
    let (journal, _) = memory.open(config);
    for (log, count) in [(2, live), (1, dead)] {
        (0..count).for_each(|index| journal.append(key(log), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap());
    }
    journal.0.check_space().unwrap();
    memory.disk.limit_bytes(Some(memory.disk.size()));
    journal.0.check_space().unwrap();
    journal
}

#[test]
fn collection_and_appends_that_were_in_flight_leave_room_for_each_other() {
    for (more, steps) in (0..16).flat_map(|more| [0, 4, 10, 20, 40].map(|steps| (more, steps))) {
        let memory = Memory::new(3);
        let journal = without_a_free_byte(&memory, 60, 160 + more);
        journal.retire(key(1)).wait().unwrap();
        memory.disk.hold();
        journal.0.check_space().unwrap();
        for _ in 0..steps {
            let _ = memory.disk.step(Lane::Commit) || memory.disk.step(Lane::Background);
        }
        let late: Vec<_> = (0..7).map(|index| journal.append(key(4), vec![entry(1, index, ENTRY_BYTES)])).collect();
        memory.disk.release();
        let context = format!("{more} more, after {steps} steps");
        assert!(late.iter().all(|append| append.wait().is_ok()), "{context}");
        for _ in 0..5 {
            look(&memory, &journal);
        }
        assert_eq!(journal.0.low_space(), None, "{context}");
    }
}

#[test]
fn dead_segments_are_reclaimed_with_the_last_bytes_of_room() {
    let memory = Memory::new(3);
    let journal = without_a_free_byte(&memory, 0, 160);
    for index in (0..).take_while(|_| journal.0.has_room(&[ENTRY_BYTES as u64], Urgency::BlocksTrims)) {
        journal.append(key(4), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
    }
    for term in (2..).take_while(|_| journal.0.has_room(&[], Urgency::BlocksTrims)) {
        journal.save_vote(key(4), vote(term, 8)).wait().unwrap();
    }
    journal.retire(key(1)).wait().unwrap();
    look(&memory, &journal);
    assert_eq!(journal.0.low_space(), None);
}

#[test]
fn accepted_writes_take_the_last_quarter_of_the_reserve_rather_than_stop_the_journal() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(JournalConfig { low_space_bytes: LOW_SPACE_BYTES, ..tiny(SEGMENT_BYTES) });
    memory.disk.hold();
    let accepted: Vec<_> = (0..3).map(|index| journal.append(key(1), vec![entry(1, index, 20_000)])).collect();
    memory.disk.limit_bytes(Some(memory.disk.size() + SEGMENT_BYTES + 10_000));
    memory.disk.release();
    accepted.iter().for_each(|write| write.wait().unwrap());
    let refused = journal.append(key(1), vec![entry(1, 3, 20_000)]).wait();
    assert!(matches!(refused, Err(JournalError::NoSpace { .. })), "{refused:?}");
}

#[test]
fn deletion_frees_space_behind_live_entries_of_any_size_up_to_a_quarter_segment() {
    let mut stuck = Vec::new();
    for (bytes, more) in (30_000..=64_000).step_by(2_000).flat_map(|bytes| (0..6).map(move |more| (bytes, more))) {
        let memory = Memory::new(3);
        let config = JournalConfig { allocates_reserve: true, low_space_bytes: 2 * SHARED_BYTES, ..config() };
        let (journal, _) = memory.open(config);
        (0..2).for_each(|index| journal.append(key(1), vec![entry(1, index, 60_000)]).wait().unwrap());
        // A replica that catches up gets several entries at once.
        for turn in 0..20 + more {
            journal.append(key(3), entries(1, 2 * turn..2 * turn + 2, bytes)).wait().unwrap();
            journal.append(key(2), vec![entry(1, turn, ENTRY_BYTES)]).wait().unwrap();
        }
        journal.0.check_space().unwrap();
        memory.disk.limit_bytes(Some(memory.disk.size() + 10 * SHARED_BYTES));
        // The leader of another node sends as much as the journal accepts.
        for index in (2..).take_while(|_| journal.0.has_room(&[ENTRY_BYTES as u64], Urgency::CanWait)) {
            journal.append(key(1), vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
        }
        journal.retire(key(1)).wait().unwrap();
        for _ in 0..4 {
            look(&memory, &journal);
        }
        stuck.extend(journal.0.low_space().map(|_| (bytes, more)));
    }
    assert_eq!(stuck, []);
}
