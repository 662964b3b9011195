//! Tests of reads that serve many replicas at once.

use std::ops::Range;
use std::sync::mpsc::sync_channel;

use quipu_protocol::Index;

use super::rig::{Memory, TestJournal, entries, id, key, tiny};
use crate::journal::{InterleavedEntries, JournalConfig, segment};

/// Lets the `groups` take turns: each appends one entry of `bytes` for each of the `indexes`.
fn take_turns(journal: &TestJournal, groups: Range<u64>, indexes: Range<u64>, bytes: usize) {
    for index in indexes {
        for group in groups.clone() {
            journal.append(key(group), entries(group, index..index + 1, bytes)).wait().unwrap();
        }
    }
}

fn read(journal: &TestJournal, wanted: &[(u64, Range<u64>)]) -> InterleavedEntries {
    let wanted = wanted.iter().map(|(group, range)| (key(*group), Index::new(range.start)..Index::new(range.end)));
    let (send, receive) = sync_channel(1);
    journal.0.read_interleaved(wanted.collect(), Box::new(move |result| send.send(result).unwrap()));
    receive.recv().unwrap().unwrap()
}

#[test]
fn one_read_returns_the_wanted_entries_of_all_replicas_without_truncated_ones() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(1 << 20));
    take_turns(&journal, 1..4, 0..10, 100);
    journal.append(key(1), entries(1, 10..15, 100)).wait().unwrap();
    journal.truncate(key(1), 12).wait().unwrap();
    journal.append(key(1), entries(7, 12..16, 100)).wait().unwrap();

    let (journal, _) = memory.kill(2).open(tiny(1 << 20));
    let of_first = [entries(1, 11..12, 100), entries(7, 12..14, 100)].concat();
    let expected = [(key(1), of_first), (key(2), entries(2, 3..10, 100))];
    assert_eq!(read(&journal, &[(1, 11..14), (2, 3..10), (3, 5..5)]), expected);
    assert_eq!(read(&journal, &[(2, 10..20)]), []);
}

#[test]
fn read_is_bounded_and_the_next_one_continues_it() {
    let (journal, _) = Memory::new(1).open(tiny(32 << 20));
    take_turns(&journal, 1..3, 0..50, 240_000);
    let first = read(&journal, &[(1, 0..50), (2, 0..50)]);
    let next = [0, 1].map(|position| first[position].1.len() as u64);
    assert!(next.iter().all(|count| (30..40).contains(count)), "{next:?}");
    let expected = [(key(1), entries(1, next[0]..50, 240_000)), (key(2), entries(2, next[1]..50, 240_000))];
    assert_eq!(read(&journal, &[(1, next[0]..50), (2, next[1]..50)]), expected);
}

#[test]
fn damaged_frame_ends_the_entries_of_its_replica_only() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(1 << 20));
    take_turns(&journal, 1..3, 0..10, 100);
    let place = journal.0.shared.lock().replicas[&key(1)].file.frames[4].place;
    memory.disk.flip_bit(&segment::path(place.segment), place.byte + 8, 0);
    let expected = [(key(1), entries(1, 0..4, 100)), (key(2), entries(2, 0..10, 100))];
    assert_eq!(read(&journal, &[(1, 0..10), (2, 0..10)]), expected);
    assert_eq!(read(&journal, &[(1, 4..10)]), [(key(1), Vec::new())]);
}

#[test]
fn only_replicas_with_many_small_frames_count_as_interleaved() {
    let (journal, _) = Memory::new(1).open(tiny(8 << 20));
    take_turns(&journal, 1..2, 0..1, 100);
    take_turns(&journal, 2..3, 0..8, 100);
    take_turns(&journal, 3..4, 0..9, 100);
    take_turns(&journal, 4..5, 0..10, 70_000);
    assert_eq!(journal.0.interleaved_replicas(10), [key(3), key(2)]);
    assert_eq!(journal.0.interleaved_replicas(1), [key(3)]);
}

#[test]
fn last_entries_are_cached_within_the_budget_and_evicted_first() {
    const BUDGET: u64 = 7 << 20;
    let memory = Memory::new(1);
    take_turns(&memory.open(tiny(16 << 20)).0, 1..3, 0..50, 60_000);
    let restart = |tail_cache_bytes| {
        let memory = memory.kill(2);
        let (journal, _) = memory.open(JournalConfig { tail_cache_bytes, ..tiny(16 << 20) });
        let (send, receive) = sync_channel(1);
        journal.0.cache_last_entries(vec![key(1), key(2)], Box::new(move || send.send(()).unwrap()));
        receive.recv().unwrap();
        (memory, journal)
    };
    assert_eq!(restart(100_000).1.0.footprint().tail_cache_bytes, 0);

    let (memory, journal) = restart(BUDGET);
    let reads = memory.disk.reads();
    assert_eq!(journal.read(key(2), 30, 50, u64::MAX).unwrap(), entries(2, 30..50, 60_000));
    assert_eq!(memory.disk.reads(), reads);
    assert_eq!(journal.0.durable(key(2)), Some(id(2, 49)));

    take_turns(&journal, 1..2, 50..130, 60_000);
    assert!(journal.0.footprint().tail_cache_bytes <= BUDGET);
    assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 0..130, 60_000));
    assert_eq!(journal.read_all(key(2)).unwrap(), entries(2, 0..50, 60_000));
}
