//! Start of a journal with any data on its disk.
//!
//! Input: an image (see `image.rs`). Opening it gives a journal, or a typed error that has changed
//! nothing. A journal has to work: it can read what it claims to hold, and accepts appends and
//! votes. After a kill, after a power loss, and without its index, it holds the same again.
//!
//! Sealed images, and those with rows, may have any content with correct checksums, even if no
//! journal ever wrote it. For them, only the absence of panics is promised.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use quipu_fakes::SeededRandom;
use quipu_protocol::{Index, LogId, ReplicaId, Term};
use quipu_storage::journal::{
    Done, Entry, EntryId, Journal, JournalError, OpenError, ReplayReport, ReplicaKey, ReplicaState, Vote, fuzzing,
};
use quipu_storage::{MemoryDisk, MemoryKv};

use crate::image::{self, CONFIG, Image, OWNER, SEALED};

/// Maximum number of entries in an image: a descriptor takes 16 bytes.
const MAX_ENTRIES: u64 = 6 * 16 * 4096 / 16;

/// Recovers the image, uses the journal, and recovers it again.
pub fn run(input: &[u8]) {
    let Image { disk, kv, sealed, has_rows, steps } = image::read(input);
    let before = files(&disk);
    let (journal, report) = match open(&disk, &kv) {
        Ok(opened) => opened,
        Err(error) => {
            assert!(!error.to_string().is_empty(), "an error says something");
            assert!(before.is_empty() || files(&disk) == before, "{error}: it changed the disk");
            return;
        }
    };
    if sealed || has_rows {
        exercise(&journal, &steps, false);
        return;
    }
    let sound = report.damage.is_empty();
    exercise(&journal, &steps, true);
    let held = holdings(&journal);
    drop(journal);

    let killed = Arc::new(disk.kill(1));
    let kv = Arc::new(kv.lose_unflushed(1));
    assert_holds(&killed, &kv, &held, "after a kill");
    let cut = Arc::new(killed.restore(2));
    assert_holds(&cut, &Arc::new(kv.lose_unflushed(2)), &held, "after a power cut");
    if sound {
        assert_holds(&Arc::new(cut.kill(3)), &Arc::new(MemoryKv::new()), &held, "without its index");
    }
}

fn open(disk: &Arc<MemoryDisk>, kv: &Arc<MemoryKv>) -> Result<(Journal, ReplayReport), OpenError> {
    fuzzing::open(disk.clone(), kv.clone(), Arc::new(SeededRandom::new(1)), CONFIG, OWNER)
}

fn files(disk: &MemoryDisk) -> Vec<(String, Option<Vec<u8>>)> {
    disk.list_files().into_iter().map(|path| (path.clone(), disk.content(&path))).collect()
}

#[track_caller]
fn assert_holds(disk: &Arc<MemoryDisk>, kv: &Arc<MemoryKv>, held: &Holdings, when: &str) {
    let (journal, _) = open(disk, kv).unwrap_or_else(|error| panic!("{when}: {error}: {error:?}"));
    let now = holdings(&journal);
    assert!(now == *held, "{when} it holds\n{now:?}\ninstead of\n{held:?}");
}

/// Contents of each replica: its state, and its entries unless it is damaged.
type Holdings = BTreeMap<ReplicaKey, (ReplicaState, Option<Vec<Entry>>)>;

fn holdings(journal: &Journal) -> Holdings {
    let held = |key: ReplicaKey| {
        let state = journal.replica(key).expect("a replica that is listed is there");
        let entries = journal.damage(key).is_none().then(|| read_all(journal, key, &state));
        (key, (state, entries))
    };
    journal.replicas().into_iter().map(held).collect()
}

/// Reads every entry that the journal claims to have.
fn read_all(journal: &Journal, key: ReplicaKey, state: &ReplicaState) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    let Some(last) = state.last else { return all };
    let is_there = |index: u64| journal.entry_id(key, Index::new(index)).is_ok_and(|id| id.is_some());
    let last = last.index.get();
    let mut next = match state.purged {
        Some(purged) => purged.index.get() + 1,
        // The first index of an empty replica is not fixed. Its entries have no gaps, so that a
        // binary search finds the first one.
        None => {
            let mut absent = last.saturating_sub(MAX_ENTRIES);
            let mut there = last;
            if is_there(absent) {
                there = absent;
            }
            while absent + 1 < there {
                let middle = absent.midpoint(there);
                if is_there(middle) { there = middle } else { absent = middle }
            }
            there
        }
    };
    while next <= last {
        let (send, receive) = sync_channel(1);
        let range = Index::new(next)..Index::new(last + 1);
        journal.read(key, range, 5000, Box::new(move |read| send.send(read).unwrap_or(())));
        let read = receive.try_recv().expect("a read is answered");
        let read = read.unwrap_or_else(|error| panic!("{key}: {next}..={last}: {error}: {error:?}"));
        assert!(!read.is_empty(), "{key}: {next}..={last}: there is nothing, says the read");
        for entry in read {
            assert_eq!(entry.id.index.get(), next, "entries have no gaps");
            let indexed = journal.entry_id(key, entry.id.index).expect("the index answers");
            assert_eq!(indexed, Some(entry.id), "an entry has the id of its index row");
            all.push(entry);
            next += 1;
        }
    }
    all
}

/// Appends to every replica and votes in it, and does the same with a new replica. Then executes
/// the input's steps.
fn exercise(journal: &Journal, steps: &[u8], strict: bool) {
    let mut keys = journal.replicas();
    keys.push(ReplicaKey { group: LogId::new(0xF0), replica: ReplicaId::new(0xF1) });
    for key in keys.into_iter().filter(|key| journal.damage(*key).is_none()) {
        let state = journal.replica(key).unwrap_or_default();
        let last = state.last.unwrap_or_default();
        // There is no next entry after the last possible index.
        if last.index.get() > u64::MAX - 16 {
            continue;
        }
        let vote = Vote { term: last.term, voted_for: Some(key.replica), committed: false };
        check_staged(strict, |done| journal.save_vote(key, vote, done));
        let id = EntryId { term: last.term, index: last.index.next() };
        let entry = Entry { id, payload: Bytes::from_static(b"appended after the start") };
        check_staged(strict, |done| journal.append(key, vec![entry], done));
        if strict {
            assert_eq!(journal.durable(key), Some(id), "an acknowledged entry is durable");
        }
    }
    for step in steps {
        execute_step(journal, *step, strict);
    }
    journal.mark_idle();
}

/// Executes a step. Bits 0–1 select the operation, 2–3 the replica, 4–7 the position.
fn execute_step(journal: &Journal, step: u8, strict: bool) {
    let what = step & 3;
    let which = usize::from(step >> 2 & 3);
    let offset = u64::from(step >> 4);
    let sound: Vec<_> = journal.replicas().into_iter().filter(|key| journal.damage(*key).is_none()).collect();
    let Some(key) = sound.get(which).copied() else { return };
    let state = journal.replica(key).unwrap_or_default();
    let (Some(last), purged) = (state.last, state.purged.unwrap_or_default()) else { return };
    // From five entries after the last one to ten before it, but not among purged entries.
    let index = last.index.get().saturating_add(5).saturating_sub(offset).max(purged.index.get() + 1);
    match what {
        0 => check_staged(strict, |done| journal.truncate(key, Index::new(index), done)),
        1 => {
            let id = EntryId { term: last.term, index: Index::new(index.min(last.index.get())) };
            check_staged(strict, |done| journal.purge(key, id, done));
        }
        2 if last.index.get() < u64::MAX - 16 => {
            let entry = |n| Entry {
                id: EntryId { term: last.term, index: Index::new(last.index.get() + 1 + n) },
                payload: Bytes::from(vec![step; 40]),
            };
            check_staged(strict, |done| journal.append(key, (0..=offset).map(entry).collect(), done));
        }
        _ if offset == 0 => check_staged(strict, |done| journal.retire(key, done)),
        _ => journal.mark_idle(),
    }
}

/// Stages an operation and checks its result. Memory answers at once, and with a sound index
/// nothing is refused.
fn check_staged(strict: bool, stage: impl FnOnce(Done)) {
    let (send, receive) = sync_channel::<Result<(), JournalError>>(1);
    stage(Box::new(move |result| send.send(result).unwrap_or(())));
    let result = receive.try_recv().expect("a staged operation is answered");
    if strict {
        result.expect("a sound journal accepts it");
    }
}

/// Executes this many steps: appends, votes, truncations, purges, retirements.
pub(crate) fn execute_steps(journal: &Journal, steps: u64) {
    let key = |n: u64| ReplicaKey { group: LogId::new(n), replica: ReplicaId::new(10 * n + 1) };
    let id = |term, index| EntryId { term: Term::new(term), index: Index::new(index) };
    for step in 0..steps {
        let key = key(1 + step % 3);
        let term = 1 + step / 7;
        let last = journal.replica(key).and_then(|state| state.last).map_or(0, |last| last.index.get());
        let entry = |n: u64| Entry { id: id(term, last + 1 + n), payload: Bytes::from(format!("entry {step}.{n}")) };
        match step % 8 {
            3 => check_staged(true, |done| {
                let vote = Vote { term: Term::new(term), voted_for: Some(key.replica), committed: true };
                journal.save_vote(key, vote, done);
            }),
            5 if last > 2 => check_staged(true, |done| journal.truncate(key, Index::new(last), done)),
            6 if last > 2 => {
                if let Some(purged) = journal.entry_id(key, Index::new(last - 1)).expect("the index answers") {
                    check_staged(true, |done| journal.purge(key, purged, done));
                }
            }
            7 => journal.mark_idle(),
            _ => check_staged(true, |done| journal.append(key, (0..=step % 3).map(entry).collect(), done)),
        }
    }
    if steps > 20 {
        check_staged(true, |done| journal.retire(key(3), done));
    }
}

/// Disks after different numbers of steps: killed, closed, with several segments, with and without
/// their index.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for steps in [0, 1, 4, 9, 20] {
        let disk = Arc::new(MemoryDisk::new(1));
        let kv = Arc::new(MemoryKv::new());
        let (journal, _) = open(&disk, &kv).expect("a new disk");
        execute_steps(&journal, steps);
        if steps == 9 {
            check_staged(true, |done| journal.close(done));
        }
        drop(journal);
        let disk = disk.kill(1);
        if disk.list_files().len() <= 6 {
            seeds.push(image::describe(SEALED, &[], &disk, &MemoryKv::new()));
            seeds.push(image::describe(0, &[0x50, 0x22, 0x71], &disk, &MemoryKv::new()));
            seeds.push(image::describe(SEALED, &[], &disk, &*kv));
        }
    }
    seeds.push(image::describe(0, &[0x32], &MemoryDisk::new(1), &MemoryKv::new()));
    seeds.dedup();
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the image, the index has a purge far beyond the end that later frames give the log.
    #[test]
    fn log_that_ends_before_its_purged_entry_causes_no_panic() {
        run(include_bytes!("../inputs/replay-purge-beyond-the-end.bin"));
    }

    #[test]
    fn seed_decodes_to_the_disk_it_encodes() {
        let (disk, kv) = (Arc::new(MemoryDisk::new(1)), Arc::new(MemoryKv::new()));
        let (journal, _) = open(&disk, &kv).expect("a new disk");
        execute_steps(&journal, 9);
        drop(journal);
        let disk = disk.kill(1);
        let image = image::read(&image::describe(SEALED, &[], &disk, &*kv));
        assert_eq!(files(&image.disk), files(&disk), "sealing changes nothing that is right");
        let (journal, report) = open(&image.disk, &image.kv).expect("it opens");
        assert!(report.damage.is_empty());
        assert_eq!(journal.replicas().len(), 3);
    }
}
