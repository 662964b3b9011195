//! Behaviour of a journal, over every disk and store.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::{Index, ReplicaId};

use super::plugged::Plugged;
use super::rig::{Memory, TestJournal, entries, entry, id, key, tiny, vote};
use crate::disk::{Disk, Lane, SystemDisk};
use crate::journal::{
    CHECK_PROGRESS_EVERY, Entry, JournalConfig, JournalError, MAX_ENTRY_BYTES, ReadError, ReplicaKey, STALLED_AFTER,
};
use crate::kv::{Kv, LsmKv};

const KIB: usize = 1024;

/// A disk and a store on which a journal can be opened repeatedly.
trait Storage {
    fn open(&self, config: JournalConfig) -> TestJournal;
}

struct InMemory(Memory);

impl Storage for InMemory {
    fn open(&self, config: JournalConfig) -> TestJournal {
        self.0.open(config).0
    }
}

struct DiskAndStore(Arc<dyn Disk>, Arc<dyn Kv>);

impl Storage for DiskAndStore {
    fn open(&self, config: JournalConfig) -> TestJournal {
        TestJournal::open(self.0.clone(), self.1.clone(), config).unwrap().0
    }
}

#[test]
fn disk_that_prepares_a_segment_counts_as_stalled_only_without_writes() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(32 * KIB as u64));
    let shared = &journal.0.shared;
    assert!(shared.prepare_writes.load(Ordering::Relaxed) > 0, "writes are counted");
    memory.disk.hold();
    // Until the open segment and the spare one are full.
    for index in 0.. {
        journal.append(key(1), vec![entry(1, index, 3000)]);
        while memory.disk.step(Lane::Commit) {}
        if shared.lock().committer.is_starved() {
            break;
        }
    }
    let check = |number: u32, writes| shared.lock().check_progress(CHECK_PROGRESS_EVERY * number, writes);
    for number in 1..20 {
        assert_eq!(check(number, number.into()), None, "it writes");
    }
    assert_eq!((20..23).find_map(|number| check(number, 19)), None);
    assert_eq!(check(23, 19), Some(STALLED_AFTER));
}

/// Checks every guarantee over `storage`, each with separate groups.
fn check_all(storage: &dyn Storage) {
    appended_entries_are_readable_at_once_and_after_reopening(storage);
    vote_survives_reopening(storage);
    truncated_entries_are_replaced_by_later_ones(storage);
    truncation_after_the_end_changes_nothing(storage);
    purge_moves_the_start_permanently(storage);
    entries_are_readable_after_their_segment_is_sealed(storage);
    retired_replica_disappears(storage);
    entry_larger_than_a_segment_is_stored(storage);
    entries_move_from_longer_to_shorter_segments(storage);
    gap_between_entries_is_refused(storage);
}

#[test]
fn journal_works_in_memory() {
    check_all(&InMemory(Memory::new(1)));
}

#[test]
fn journal_works_on_files_with_each_engine() {
    check_on_files(|path| Arc::new(LsmKv::open(path).unwrap()));
    if let Some(open) = quipu_rocksdb::OPEN {
        check_on_files(|path| Arc::new(Plugged(open(path).unwrap())));
    }
}

fn check_on_files(open: impl FnOnce(&Path) -> Arc<dyn Kv>) {
    let root = tempfile::tempdir().unwrap();
    let disk = SystemDisk::open(root.path()).unwrap();
    let kv = open(&root.path().join("metadata"));
    check_all(&DiskAndStore(Arc::new(disk), kv));
}

#[test]
fn journal_works_without_direct_access() {
    let memory = Memory::new(2);
    memory.disk.refuse_direct();
    check_all(&InMemory(memory));
}

fn appended_entries_are_readable_at_once_and_after_reopening(storage: &dyn Storage) {
    let key = key(1);
    let written = entries(1, 0..50, 300);
    let journal = storage.open(tiny(64 * 1024));
    let promises: Vec<_> = written.iter().map(|entry| journal.append(key, vec![entry.clone()])).collect();
    assert_eq!(journal.read(key, 0, 100, u64::MAX).unwrap(), written);
    promises.iter().for_each(|promise| promise.wait().unwrap());
    assert_eq!(journal.0.durable(key), Some(id(1, 49)));
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.read_all(key).unwrap(), written);
    assert_eq!(journal.0.replica(key).unwrap().durable, Some(id(1, 49)));
    // Two frames with their headers, and less than three entries.
    assert_eq!(journal.read(key, 10, 20, 899).unwrap(), written[10..12]);
    assert_eq!(journal.read(key, 10, 20, 0).unwrap(), written[10..11]);
    assert_eq!(journal.read(key, 50, 60, 700).unwrap(), []);
    journal.close().unwrap();
}

fn vote_survives_reopening(storage: &dyn Storage) {
    let key = key(2);
    let journal = storage.open(tiny(64 * 1024));
    journal.save_vote(key, vote(3, 7)).wait().unwrap();
    journal.save_vote(key, vote(4, 8)).wait().unwrap();
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key).unwrap().vote, Some(vote(4, 8)));
    journal.close().unwrap();
}

fn truncated_entries_are_replaced_by_later_ones(storage: &dyn Storage) {
    let key = key(3);
    let journal = storage.open(tiny(64 * 1024));
    journal.append(key, entries(1, 1..11, 100));
    journal.truncate(key, 6);
    assert_eq!(journal.0.replica(key).unwrap().last, Some(id(1, 5)));
    assert_eq!(journal.0.entry_id(key, Index::new(6)).unwrap(), None);
    journal.append(key, entries(2, 6..9, 100)).wait().unwrap();
    let expected = [entries(1, 1..6, 100), entries(2, 6..9, 100)].concat();
    assert_eq!(journal.read_all(key).unwrap(), expected);
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.read_all(key).unwrap(), expected);
    assert_eq!(journal.0.entry_id(key, Index::new(7)).unwrap(), Some(id(2, 7)));
    // Down to the first entry.
    journal.truncate(key, 1).wait().unwrap();
    assert_eq!(journal.0.replica(key).unwrap().last, None);
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key).unwrap().last, None);
    journal.close().unwrap();
}

fn truncation_after_the_end_changes_nothing(storage: &dyn Storage) {
    let key = key(20);
    let journal = storage.open(tiny(64 * 1024));
    journal.append(key, entries(1, 1..6, 100)).wait().unwrap();
    journal.truncate(key, 9).wait().unwrap();
    assert_eq!(journal.0.replica(key).unwrap().last, Some(id(1, 5)));
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key).unwrap().last, Some(id(1, 5)), "it was there before, and so it is now");
    journal.append(key, entries(1, 6..8, 100)).wait().unwrap();
    assert_eq!(journal.read_all(key).unwrap(), entries(1, 1..8, 100));
    journal.close().unwrap();
}

fn purge_moves_the_start_permanently(storage: &dyn Storage) {
    let key = key(4);
    let journal = storage.open(tiny(64 * 1024));
    journal.append(key, entries(1, 1..11, 100));
    journal.purge(key, id(1, 4)).wait().unwrap();
    assert!(matches!(journal.read(key, 4, 8, 999), Err(ReadError::Purged { purged }) if purged == Index::new(4)));
    assert_eq!(journal.0.entry_id(key, Index::new(4)).unwrap(), Some(id(1, 4)));
    // Beyond the end, as after a snapshot.
    journal.purge(key, id(3, 100)).wait().unwrap();
    assert_eq!(journal.0.replica(key).unwrap().last, Some(id(3, 100)));
    journal.append(key, entries(4, 101..103, 100)).wait().unwrap();
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key).unwrap().purged, Some(id(3, 100)));
    assert_eq!(journal.read_all(key).unwrap(), entries(4, 101..103, 100));
    assert!(matches!(
        journal.truncate(key, 100).wait(),
        Err(JournalError::BelowPurged { from, purged }) if from == purged && purged == Index::new(100)
    ));
    journal.close().unwrap();
}

fn entries_are_readable_after_their_segment_is_sealed(storage: &dyn Storage) {
    let (one, other) = (key(5), key(6));
    let journal = storage.open(tiny(64 * 1024));
    let seals = Arc::new(Mutex::new(0));
    let counted = seals.clone();
    journal.0.set_seal_hook(Box::new(move || *counted.lock() += 1));
    for index in 0..60 {
        journal.append(one, vec![entry(1, index, 4 * KIB)]);
        journal.append(other, vec![entry(1, index, 100)]).wait().unwrap();
    }
    journal.truncate(one, 3);
    journal.append(one, entries(2, 3..40, 3 * KIB)).wait().unwrap();
    journal.purge(other, id(1, 10)).wait().unwrap();
    let expected = [entries(1, 0..3, 4 * KIB), entries(2, 3..40, 3 * KIB)].concat();
    assert_eq!(journal.read_all(one).unwrap(), expected);
    assert_eq!(journal.read_all(other).unwrap(), entries(1, 11..60, 100));
    journal.close().unwrap();
    assert!(*seals.lock() >= 4, "only {} segments were sealed", seals.lock());
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.read_all(one).unwrap(), expected);
    assert_eq!(journal.read_all(other).unwrap(), entries(1, 11..60, 100));
    assert_eq!(journal.0.entry_id(one, Index::new(2)).unwrap(), Some(id(1, 2)));
    assert_eq!(journal.0.entry_id(one, Index::new(3)).unwrap(), Some(id(2, 3)));
    journal.close().unwrap();
}

fn retired_replica_disappears(storage: &dyn Storage) {
    let key = key(7);
    let journal = storage.open(tiny(64 * 1024));
    journal.append(key, entries(1, 0..5, 100));
    journal.retire(key).wait().unwrap();
    assert_eq!(journal.0.replica(key), None);
    assert!(matches!(journal.append(key, entries(1, 5..6, 100)).wait(), Err(JournalError::Retired { .. })));
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key), None);
    assert!(!journal.0.replicas().contains(&key));
    journal.close().unwrap();
}

fn entry_larger_than_a_segment_is_stored(storage: &dyn Storage) {
    let key = key(8);
    let config = tiny(64 * 1024);
    let large = 300 * KIB;
    let written = [entry(1, 0, 10), entry(1, 1, large), entry(1, 2, 10), entry(1, 3, large), entry(1, 4, 10)];
    let journal = storage.open(config);
    for entry in &written {
        journal.append(key, vec![entry.clone()]).wait().unwrap();
    }
    let snapshot = Bytes::from(vec![7; large]);
    journal.save_snapshot(key, id(1, 0), snapshot.clone()).wait().unwrap();
    let holds = |journal: &TestJournal| {
        assert_eq!(journal.read_all(key).unwrap(), written);
        assert_eq!(journal.read_snapshot(key).unwrap(), Some((id(1, 0), snapshot.clone())));
    };
    holds(&journal);
    journal.close().unwrap();
    let journal = storage.open(config);
    holds(&journal);
    journal.append(key, vec![entry(1, 5, 10)]).wait().unwrap();
    journal.close().unwrap();
}

/// `segment_bytes` was lowered, below the size of single frames.
fn entries_move_from_longer_to_shorter_segments(storage: &dyn Storage) {
    let (quiet, busy) = (key(21), key(22));
    let kept = [entries(1, 0..3, 100 * KIB), entries(1, 3..5, 10)].concat();
    let journal = storage.open(tiny(1024 * 1024));
    journal.append(quiet, kept.clone()).wait().unwrap();
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    let mut index = 0;
    while journal.0.counters().relocated_bytes < 300 * KIB as u64 {
        assert!(index < 4000, "it stays where it is: {:?}", journal.0.counters());
        journal.append(busy, vec![entry(1, index, 5 * KIB)]).wait().unwrap();
        if let Some(through) = index.checked_sub(3) {
            journal.purge(busy, id(1, through)).wait().unwrap();
        }
        index += 1;
    }
    assert_eq!(journal.read_all(quiet).unwrap(), kept);
    journal.close().unwrap();
    let journal = storage.open(tiny(64 * 1024));
    assert_eq!(journal.read_all(quiet).unwrap(), kept);
    journal.close().unwrap();
}

#[test]
fn entry_above_the_maximum_size_is_refused() {
    let (journal, _) = Memory::new(1).open(tiny(64 * 1024));
    let larger = Entry { id: id(1, 0), payload: Bytes::from(vec![0; MAX_ENTRY_BYTES as usize + 1]) };
    let refused = journal.append(key(1), vec![larger]).wait();
    assert!(matches!(refused, Err(JournalError::EntryTooLarge { bound: MAX_ENTRY_BYTES, .. })), "{refused:?}");
    journal.append(key(1), vec![entry(1, 0, 10)]).wait().unwrap();
}

fn gap_between_entries_is_refused(storage: &dyn Storage) {
    let key = key(9);
    let journal = storage.open(tiny(64 * 1024));
    journal.append(key, entries(1, 0..5, 100)).wait().unwrap();
    for found in [4, 6] {
        let refused = journal.append(key, entries(1, found..found + 1, 100)).wait();
        assert!(matches!(refused, Err(JournalError::NotContiguous { expected, .. }) if expected == Index::new(5)));
    }
    assert_eq!(journal.read_all(key).unwrap(), entries(1, 0..5, 100));
    journal.close().unwrap();
    assert!(matches!(journal.append(key, entries(1, 5..6, 1)).wait(), Err(JournalError::Closed)));
}

#[test]
fn completions_follow_the_sync_in_order() {
    let memory = Memory::new(2);
    let (journal, _) = memory.open(tiny(64 * 1024));
    memory.disk.hold();
    let order = Arc::new(Mutex::new(Vec::new()));
    for index in 0..6 {
        let order = order.clone();
        journal.0.append(key(1), vec![entry(1, index, 10)], Box::new(move |_| order.lock().push(index)));
    }
    assert_eq!(journal.read_all(key(1)).unwrap().len(), 6, "staged entries are readable");
    assert_eq!(journal.0.durable(key(1)), None);
    assert!(journal.0.staged_bytes() > 0);
    assert!(memory.disk.step(Lane::Commit));
    assert!(order.lock().is_empty());
    assert!(memory.disk.step(Lane::Commit));
    // The first one did not wait for others.
    assert_eq!(*order.lock(), [0]);
    memory.disk.release();
    assert_eq!(*order.lock(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(journal.0.staged_bytes(), 0);
}

#[test]
fn completion_callback_may_append_again() {
    fn again(journal: &crate::journal::Journal, index: u64, finished: Arc<Mutex<u64>>) {
        let next = journal.clone();
        let done = Box::new(move |result: Result<(), JournalError>| {
            result.unwrap();
            *finished.lock() += 1;
            if index < 5000 {
                again(&next, index + 1, finished);
            }
        });
        journal.append(key(1), vec![entry(1, index, 20)], done);
    }
    let memory = Memory::new(3);
    let (journal, _) = memory.open(tiny(1024 * 1024));
    let finished = Arc::new(Mutex::new(0));
    again(&journal.0, 0, finished.clone());
    assert_eq!(*finished.lock(), 5001);
}

#[test]
fn every_call_fails_after_a_failed_sync() {
    let memory = Memory::new(4);
    let (journal, _) = memory.open(tiny(64 * 1024));
    let reasons = Arc::new(Mutex::new(Vec::new()));
    let reported = reasons.clone();
    journal.0.set_failed_hook(Box::new(move |reason| reported.lock().push(reason.to_owned())));
    journal.append(key(1), vec![entry(1, 0, 10)]).wait().unwrap();
    memory.disk.hold();
    let in_flight = journal.append(key(1), vec![entry(1, 1, 10)]);
    let staged = journal.save_vote(key(2), vote(1, 1));
    memory.disk.fail_next_sync();
    memory.disk.release();
    assert!(matches!(in_flight.now(), Some(Err(JournalError::Stopped { .. }))));
    assert!(matches!(staged.now(), Some(Err(JournalError::Stopped { .. }))));
    let footprint = journal.0.footprint();
    assert!(footprint.tail_cache_bytes <= footprint.tail_cache_staged_bytes, "{footprint:?}");
    let changes = memory.disk.changes();
    assert!(matches!(journal.append(key(1), vec![entry(1, 2, 10)]).wait(), Err(JournalError::Stopped { .. })));
    journal.0.mark_idle();
    assert!(matches!(journal.close(), Err(JournalError::Stopped { .. })));
    assert_eq!(memory.disk.changes(), changes, "nothing is tried again");
    let reasons = reasons.lock();
    assert!(reasons.len() == 1 && reasons[0].contains("cannot sync journal/00000001.segment"), "{reasons:?}");
    // Unacknowledged entries may be there or not; acknowledged ones must be.
    let (journal, _) = memory.restore(5).open(tiny(64 * 1024));
    assert_eq!(journal.read(key(1), 0, 1, 100).unwrap(), [entry(1, 0, 10)]);
}

#[test]
fn full_disk_refuses_appends_until_there_is_space() {
    let memory = Memory::new(6);
    let (journal, _) = memory.open(tiny(64 * 1024));
    memory.disk.limit_bytes(Some(0));
    let mut index = 0;
    let refusal = loop {
        match journal.append(key(1), vec![entry(1, index, 7 * KIB)]).wait() {
            Ok(()) => index += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refusal, JournalError::NoSpace { .. }), "{refusal}");
    assert!(index >= 14, "two segments hold more than {index} entries");
    journal.save_vote(key(1), vote(2, 1)).wait().expect("a vote still fits");
    memory.disk.limit_bytes(None);
    // This attempt is refused, but has a segment prepared for the next one.
    let _ = journal.append(key(1), vec![entry(1, index, 7 * KIB)]).wait();
    let last = journal.0.replica(key(1)).unwrap().last.unwrap().index.get();
    journal.append(key(1), vec![entry(1, last + 1, 7 * KIB)]).wait().unwrap();
}

#[test]
fn saved_commit_index_waits_for_the_next_commit() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(64 * 1024));
    journal.append(key(1), entries(1, 0..5, 10)).wait().unwrap();
    let commits = journal.0.counters().commits;
    journal.0.save_committed(key(1), id(1, 2));
    journal.0.save_committed(key(1), id(1, 3));
    assert_eq!(journal.0.counters().commits, commits);
    journal.save_vote(key(1), vote(2, 1)).wait().unwrap();
    assert_eq!(journal.0.counters().commits, commits + 1);
    let (journal, _) = memory.kill(1).open(tiny(64 * 1024));
    assert_eq!(journal.0.replica(key(1)).unwrap().committed, Some(id(1, 3)));
}

#[test]
fn synced_commit_index_survives_a_power_cut_with_its_entries() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(64 * KIB as u64));
    journal.append(key(1), entries(1, 0..5, 10));
    journal.sync_committed(key(1), id(1, 3)).wait().unwrap();
    let refused = journal.sync_committed(key(1), id(1, 5)).wait().expect_err("there is no such entry");
    assert!(matches!(refused, JournalError::NoEntry { index, .. } if index == Index::new(5)), "{refused}");
    let (journal, _) = memory.restore(1).open(tiny(64 * KIB as u64));
    let replica = journal.0.replica(key(1)).unwrap();
    assert_eq!((replica.last, replica.committed), (Some(id(1, 4)), Some(id(1, 3))));
}

#[test]
fn replicas_can_be_listed_by_group() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(64 * KIB as u64));
    let second = ReplicaKey { replica: ReplicaId::new(u64::MAX), ..key(2) };
    for key in [key(1), key(2), second, key(3)] {
        journal.save_vote(key, vote(1, 1)).wait().unwrap();
    }
    assert_eq!(journal.0.replicas_of(key(2).group), [key(2), second]);
    journal.retire(key(2)).wait().unwrap();
    assert_eq!(journal.0.replicas_of(key(2).group), [second]);
    assert_eq!(journal.0.replicas(), [key(1), second, key(3)]);
}

/// After a crash between the two, the replica would have committed entries that it lacks.
#[test]
fn commit_index_is_never_written_before_its_entries() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(64 * KIB as u64));
    journal.append(key(1), entries(1, 0..4, 10 * KIB)).wait().unwrap();
    memory.disk.hold();
    let in_flight = journal.append(key(1), vec![entry(1, 4, KIB)]);
    journal.0.save_committed(key(1), id(1, 4));
    // The segment has space for the hint, but not for this entry.
    let behind = journal.append(key(1), vec![entry(1, 5, 30 * KIB)]);
    journal.0.save_committed(key(1), id(1, 5));
    // The commit in flight, and the one after it: a write and a sync each.
    for _ in 0..4 {
        assert!(memory.disk.step(Lane::Commit));
    }
    in_flight.wait().unwrap();
    assert!(behind.now().is_none(), "it has not been written");
    let (journal, _) = memory.kill(1).open(tiny(64 * KIB as u64));
    let replica = journal.0.replica(key(1)).unwrap();
    assert_eq!((replica.last, replica.committed), (Some(id(1, 4)), Some(id(1, 4))));
}

#[test]
fn newest_commit_index_is_written_later_if_its_entry_did_not_fit() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(64 * KIB as u64));
    journal.append(key(1), entries(1, 0..4, KIB)).wait().unwrap();
    memory.disk.hold();
    let in_flight = journal.append(key(1), vec![entry(1, 4, KIB)]);
    journal.0.save_committed(key(1), id(1, 4));
    let next = journal.append(key(1), vec![entry(1, 5, KIB)]);
    journal.0.save_committed(key(1), id(1, 5));
    memory.disk.release();
    in_flight.wait().unwrap();
    next.wait().unwrap();
    journal.save_vote(key(1), vote(2, 1)).wait().unwrap();
    let (journal, _) = memory.kill(1).open(tiny(64 * KIB as u64));
    assert_eq!(journal.0.replica(key(1)).unwrap().committed, Some(id(1, 5)));
}

#[test]
fn idle_journal_writes_one_durable_mark() {
    let memory = Memory::new(8);
    let (journal, _) = memory.open(tiny(64 * 1024));
    let activity = Arc::new(Mutex::new(0));
    let counted = activity.clone();
    journal.0.set_activity_hook(Box::new(move || *counted.lock() += 1));
    journal.append(key(1), entries(1, 0..5, 10)).wait().unwrap();
    assert_eq!(*activity.lock(), 1);
    let commits = journal.0.counters().commits;
    for _ in 0..3 {
        journal.0.mark_idle();
    }
    assert_eq!(journal.0.counters().commits, commits + 1);
    assert_eq!(*activity.lock(), 1, "a mark wants no mark");
}
