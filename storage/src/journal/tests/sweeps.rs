//! Tests of readers whose entries lie scattered among those of other replicas.

use std::ops::Range;
use std::sync::mpsc::channel;
use std::time::Duration;

use quipu_protocol::Index;

use super::rig::{Memory, TestJournal, entries, entry, key, tiny};
use crate::journal::config::LARGE_FRAME_BYTES;
use crate::journal::{Entry, ReadError, index, segment};

/// A round has a commit of 4 KiB for each log, so the frames of one log are too far apart to share a read.
const LOGS: u64 = 20;
/// Each log has several entries in the last segment. The read of a single entry would not sweep.
const ROUNDS: u64 = 44;
/// An entry fills most of its commit, so that the garbage collection leaves the segments alone.
const ENTRY_BYTES: usize = 3500;
const ALL: Range<Index> = Index::new(0)..Index::new(ROUNDS);

/// A journal whose logs have taken turns, in three indexed segments and the open one. Each log has its own term.
fn interleaved(memory: &Memory) -> TestJournal {
    let (journal, _) = memory.open(tiny(1 << 20));
    for index in 0..ROUNDS {
        for log in 1..=LOGS {
            journal.append(key(log), vec![entry(log, index, ENTRY_BYTES)]).wait().unwrap();
        }
    }
    journal
}

fn announce_all(journal: &TestJournal) {
    for log in 1..=LOGS {
        assert!(journal.0.announce_read(key(log), ALL));
    }
}

/// Continues the `read` entries of each log with one read, as a Fetch does.
fn read_each(journal: &TestJournal, read: &mut [Vec<Entry>]) {
    for (log, read) in (1..).zip(read) {
        read.extend(journal.read(key(log), read.len() as u64, ROUNDS, 1 << 20).unwrap());
    }
}

fn assert_complete(read: &[Vec<Entry>]) {
    for (log, read) in (1..).zip(read) {
        assert!(*read == entries(log, 0..ROUNDS, ENTRY_BYTES), "log {log}");
    }
}

/// Path of the segment with an indexed entry, and a byte of its payload.
fn payload_of(memory: &Memory, log: u64, index: u64) -> (String, u64) {
    let frame = index::frame_of(memory.kv.as_ref(), key(log), Index::new(index)).unwrap().expect("it is indexed");
    (segment::path(frame.place.segment), frame.place.byte + 200)
}

#[test]
fn announced_readers_need_one_read_of_the_disk_for_each_segment() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let before = memory.disk.reads();
    announce_all(&journal);
    let mut read = vec![Vec::new(); LOGS as usize];
    for _ in 0..4 {
        read_each(&journal, &mut read);
    }
    assert_complete(&read);
    assert_eq!(memory.disk.reads() - before, 4);
}

#[test]
fn late_readers_are_served_by_two_sweeps_and_no_more() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    announce_all(&journal);
    let mut early = [Vec::new()];
    for _ in 0..4 {
        read_each(&journal, &mut early);
    }
    assert_complete(&early);

    // A segment holds 12 or 13 rounds.
    let before = memory.disk.reads();
    assert_eq!(journal.read(key(LOGS), 0, 24, 1 << 20).unwrap().len(), 24);
    assert_eq!(memory.disk.reads(), before);
    journal.read(key(LOGS), 30, 31, 1 << 20).unwrap();
    assert_eq!(memory.disk.reads(), before + 1);
}

#[test]
fn readers_that_are_a_segment_behind_need_no_second_pass() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    // A segment holds 12 or 13 rounds. The first log begins in the second segment.
    let mut read = vec![Vec::new(); LOGS as usize];
    read[0] = entries(1, 0..13, ENTRY_BYTES);
    for log in 2..=LOGS {
        assert!(journal.0.announce_read(key(log), ALL));
    }
    let before = memory.disk.reads();
    for _ in 0..4 {
        read_each(&journal, &mut read);
    }
    assert_complete(&read);
    assert!(memory.disk.reads() - before <= 5, "{} reads for four segments", memory.disk.reads() - before);
}

#[test]
fn readers_that_wait_for_the_disk_together_share_its_reads() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let before = memory.disk.reads();
    memory.disk.hold();
    let waiting: Vec<_> = (1..=LOGS).map(|log| journal.begin_read(key(log), 0, ROUNDS)).collect();
    memory.disk.release();
    let mut read: Vec<_> = waiting.iter().map(|promise| promise.wait().unwrap()).collect();
    for _ in 0..3 {
        read_each(&journal, &mut read);
    }
    assert_complete(&read);
    assert_eq!(memory.disk.reads() - before, 4);
}

#[test]
fn lone_reader_reads_only_its_own_frames_and_a_second_one_shares_them() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let before = memory.disk.reads();
    for _reader in 0..2 {
        assert!(journal.read(key(7), 0, ROUNDS, 1 << 20).unwrap() == entries(7, 0..ROUNDS, ENTRY_BYTES));
        assert_eq!(memory.disk.reads() - before, ROUNDS);
    }
    assert!(journal.0.footprint().frame_cache_bytes < 2 * ROUNDS * ENTRY_BYTES as u64);
}

#[test]
fn memory_is_freed_after_the_readers_have_stopped() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    announce_all(&journal);
    assert!(!journal.0.has_scattered_reads());
    let (send, receive) = channel();
    journal.0.read_for_client(key(1), ALL, 1 << 20, Box::new(move |read| send.send(read).unwrap()));
    receive.recv().unwrap().unwrap();

    journal.0.expire_readers(Duration::from_secs(1));
    let footprint = journal.0.footprint();
    assert!(footprint.frame_cache_bytes > 0 && journal.0.has_scattered_reads());
    assert_eq!(footprint.expected_readers, LOGS);

    journal.0.expire_readers(Duration::from_secs(60));
    let footprint = journal.0.footprint();
    assert_eq!((footprint.frame_cache_bytes, footprint.expected_readers), (0, 0));
    assert!(!journal.0.has_scattered_reads());
}

#[test]
fn entries_that_replace_cached_ones_are_read_from_the_disk() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    announce_all(&journal);
    journal.read(key(1), 0, ROUNDS, 1 << 20).unwrap();
    journal.truncate(key(2), 3).wait().unwrap();
    for index in 3..6 {
        journal.append(key(2), vec![entry(99, index, ENTRY_BYTES)]).wait().unwrap();
    }
    let expected = [entries(2, 0..3, ENTRY_BYTES), entries(99, 3..6, ENTRY_BYTES)].concat();
    assert!(journal.read_all(key(2)).unwrap() == expected);
}

#[test]
fn damage_that_a_sweep_has_read_is_found_by_its_reader_and_harms_no_other() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let (path, byte) = payload_of(&memory, 2, 3);
    memory.disk.flip_bit(&path, byte, 0);
    announce_all(&journal);
    assert!(journal.read_all(key(1)).unwrap() == entries(1, 0..ROUNDS, ENTRY_BYTES));
    assert_eq!(journal.0.damaged(), []);

    assert!(journal.read(key(2), 0, ROUNDS, 1 << 20).unwrap() == entries(2, 0..3, ENTRY_BYTES));
    assert!(matches!(journal.read(key(2), 3, ROUNDS, 1 << 20), Err(ReadError::Damaged { .. })));
    assert_eq!(journal.0.damaged().len(), 1);
}

#[test]
fn misread_of_a_sweep_is_corrected_by_a_second_read() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let (path, byte) = payload_of(&memory, 2, 3);
    memory.disk.misread_once(&path, byte);
    announce_all(&journal);
    journal.read(key(1), 0, ROUNDS, 1 << 20).unwrap();
    for _reader in 0..2 {
        assert!(journal.read_all(key(2)).unwrap() == entries(2, 0..ROUNDS, ENTRY_BYTES));
    }
    assert_eq!((journal.0.counters().misreads, journal.0.damaged().len()), (1, 0));
}

#[test]
fn unreadable_sector_of_one_log_does_not_fail_the_readers_of_others() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let (path, byte) = payload_of(&memory, 2, 3);
    memory.disk.break_reads(&path, byte, 1);
    announce_all(&journal);
    assert!(journal.read_all(key(1)).unwrap() == entries(1, 0..ROUNDS, ENTRY_BYTES));
    assert_eq!(journal.0.damaged(), []);
}

#[test]
fn scrub_counts_each_small_frame_as_a_large_one() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let (send, receive) = channel();
    journal.0.scrub(None, 3 * LARGE_FRAME_BYTES, Box::new(move |scrubbed| send.send(scrubbed).unwrap()));
    let portion = receive.recv().unwrap().unwrap();
    assert_eq!(portion.counted_bytes, 3 * LARGE_FRAME_BYTES, "{portion:?}");
    assert!(portion.bytes < LARGE_FRAME_BYTES && portion.next.is_some(), "{portion:?}");
}

#[test]
fn scrub_with_the_smallest_limit_reads_one_frame() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    let (send, receive) = channel();
    journal.0.scrub(None, 0, Box::new(move |scrubbed| send.send(scrubbed).unwrap()));
    let portion = receive.recv().unwrap().unwrap();
    assert_eq!(portion.counted_bytes, LARGE_FRAME_BYTES, "{portion:?}");
}

#[test]
fn scrub_finds_damage_of_a_cached_frame() {
    let memory = Memory::new(1);
    let journal = interleaved(&memory);
    journal.read_all(key(2)).unwrap();
    let (path, byte) = payload_of(&memory, 2, 3);
    memory.disk.flip_bit(&path, byte, 0);
    let (send, receive) = channel();
    journal.0.scrub(None, u64::MAX, Box::new(move |scrubbed| send.send(scrubbed).unwrap()));
    receive.recv().unwrap().unwrap();
    assert!(journal.0.damage(key(2)).is_some());
}
