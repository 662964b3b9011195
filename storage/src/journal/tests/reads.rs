//! Tests with more reads than a disk accepts at once.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use quipu_protocol::Index;

use super::rig::{Memory, TestJournal, entries, entry, key, tiny};
use crate::disk::{Lane, SystemDisk};
use crate::journal::{Entry, Journal, MAX_WAITING_CLIENT_READS, ReadError, ReadTicket};
use crate::kv::MemoryKv;

type Outcome = Result<Vec<Entry>, ReadError>;

const SEGMENT_BYTES: u64 = 64 * 1024;

/// A journal with entries 0 to 9 of a replica, none of them in memory.
fn journal(memory: &Memory) -> TestJournal {
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(1), entries(1, 0..10, 100)).wait().unwrap();
    journal
}

/// Reads the entry at `index` as the node itself does.
fn read(journal: &TestJournal, index: u64) -> (Receiver<Outcome>, Option<ReadTicket>) {
    let (send, receive) = channel();
    let range = Index::new(index)..Index::new(index + 1);
    (receive, journal.0.read(key(1), range, 100, Box::new(move |outcome| send.send(outcome).unwrap())))
}

/// Reads the first entry as a client does.
fn read_for_client(journal: &TestJournal) -> Receiver<Outcome> {
    let (send, receive) = channel();
    let range = Index::new(0)..Index::new(1);
    journal.0.read_for_client(key(1), range, 100, Box::new(move |outcome| send.send(outcome).unwrap()));
    receive
}

#[test]
fn reads_end_with_a_frame_and_stay_valid_during_later_reads() {
    const FRAME_ENTRIES: u64 = 7;
    let (journal, _) = Memory::new(1).open(tiny(32 << 20));
    for first in (0..20).map(|frame| frame * FRAME_ENTRIES) {
        journal.append(key(1), entries(1, first..first + FRAME_ENTRIES, 100_000)).wait().unwrap();
    }
    // Less than a frame, several frames, and enough for a shared buffer.
    let sizes = [(450_000, [4, 3, 4]), (2_000_000, [14; 3]), (4 << 20, [35; 3])];
    let readers = [Journal::read, Journal::read_for_client];
    for ((max_bytes, expected), read_as) in sizes.into_iter().flat_map(|size| readers.map(|reader| (size, reader))) {
        let (mut read, mut counts) = (Vec::<Entry>::new(), Vec::new());
        while read.len() < 140 {
            let (send, receive) = channel();
            let range = Index::new(read.len() as u64)..Index::new(140);
            read_as(&journal.0, key(1), range, max_bytes, Box::new(move |outcome| send.send(outcome).unwrap()));
            let entries = receive.recv().unwrap().unwrap();
            counts.push(entries.len());
            read.extend(entries);
        }
        assert_eq!(counts[..3], expected);
        assert!(read == entries(1, 0..140, 100_000), "with at most {max_bytes} bytes");
    }
}

#[test]
fn reads_beyond_the_queue_of_the_disk_wait_and_none_fails() {
    let memory = Memory::new(1);
    let journal = journal(&memory);
    memory.disk.hold();
    let count = Lane::Read.queue_bound() + 1000;
    let internal: Vec<_> = (0..count as u64).map(|ordinal| read(&journal, ordinal % 10).0).collect();
    let clients: Vec<_> = (0..count).map(|_| read_for_client(&journal)).collect();
    assert!(memory.disk.waiting(Lane::Read) < 10, "{} reads are in the lane", memory.disk.waiting(Lane::Read));
    let waiting = journal.0.waiting_reads();
    assert!(waiting.internal + waiting.client > 2 * count as u64 - 10, "{waiting:?}");
    memory.disk.release();
    for (ordinal, read) in (0..).zip(internal) {
        assert_eq!(read.try_recv().unwrap().unwrap(), [entry(1, ordinal % 10, 100)]);
    }
    for read in clients {
        assert_eq!(read.try_recv().unwrap().unwrap(), [entry(1, 0, 100)]);
    }
    assert_eq!(journal.0.waiting_reads(), Default::default());
}

#[test]
fn replication_reads_overtake_client_reads_and_neither_starves() {
    let memory = Memory::new(1);
    let journal = journal(&memory);
    memory.disk.hold();
    let clients: Vec<_> = (0..100).map(|_| read_for_client(&journal)).collect();
    let (late, _) = read(&journal, 3);
    let steps = memory.disk.waiting(Lane::Read);
    (0..steps).for_each(|_| assert!(memory.disk.step(Lane::Read)));
    assert_eq!(late.try_recv().expect("it does not wait for 100 others").unwrap(), [entry(1, 3, 100)]);
    memory.disk.release();
    assert!(clients.iter().all(|read| read.try_recv().unwrap().is_ok()));

    memory.disk.hold();
    let internal: Vec<_> = (0..100).map(|_| read(&journal, 3).0).collect();
    let late = read_for_client(&journal);
    let steps = memory.disk.waiting(Lane::Read);
    (0..steps).for_each(|_| assert!(memory.disk.step(Lane::Read)));
    assert!(late.try_recv().expect("it does not wait for 100 others").is_ok());
    memory.disk.release();
    assert!(internal.iter().all(|read| read.try_recv().unwrap().is_ok()));
}

#[test]
fn only_client_reads_are_refused_when_too_many_wait() {
    let memory = Memory::new(1);
    let journal = journal(&memory);
    memory.disk.hold();
    let refused =
        |outcome: Outcome| matches!(outcome, Err(ReadError::Overloaded { bound: "waiting_client_reads", .. }));
    let mut waiting = Vec::new();
    let refusal = loop {
        let read = read_for_client(&journal);
        match read.try_recv() {
            Ok(outcome) => break outcome,
            Err(_) => waiting.push(read),
        }
        assert!(waiting.len() < 2 * MAX_WAITING_CLIENT_READS, "there is no bound");
    };
    assert!(refused(refusal));
    assert_eq!(journal.0.waiting_reads().client, MAX_WAITING_CLIENT_READS as u64);
    let (internal, _) = read(&journal, 5);
    memory.disk.release();
    assert!(internal.try_recv().unwrap().is_ok());
    assert!(waiting.iter().all(|read| read.try_recv().unwrap().is_ok()));
    assert!(read_for_client(&journal).try_recv().unwrap().is_ok(), "there is space again");
}

#[test]
fn cancelled_read_does_not_use_the_disk() {
    let memory = Memory::new(1);
    let journal = journal(&memory);
    memory.disk.hold();
    let mut reads: Vec<_> = (0..10).map(|index| read(&journal, index)).collect();
    let (cancelled, ticket) = reads.remove(8);
    journal.0.cancel_read(ticket.expect("it waits"));
    // A running read is completed nevertheless.
    journal.0.cancel_read(reads[0].1.expect("it waits"));
    let mut steps = 0;
    while memory.disk.step(Lane::Read) {
        steps += 1;
    }
    assert_eq!(steps, 9);
    assert!(cancelled.recv().is_err(), "its callback was dropped");
    assert!(reads.iter().all(|(read, _)| read.try_recv().unwrap().is_ok()));
}

#[test]
fn failed_disk_completes_every_waiting_read_once() {
    let memory = Memory::new(1);
    let journal = journal(&memory);
    memory.disk.hold();
    let reads: Vec<_> = (0..5000).map(|ordinal| read(&journal, ordinal % 10).0).collect();
    memory.disk.cut_power();
    memory.disk.release();
    for read in reads {
        assert!(matches!(read.try_recv(), Ok(Err(ReadError::Disk(_)))));
        assert!(read.try_recv().is_err(), "it was answered twice");
    }
}

#[test]
fn dropped_journal_completes_every_waiting_read_once() {
    let root = tempfile::tempdir().unwrap();
    let disk = Arc::new(SystemDisk::open(root.path()).unwrap());
    let (journal, _) = TestJournal::open(disk, Arc::new(MemoryKv::new()), tiny(SEGMENT_BYTES)).unwrap();
    journal.append(key(1), entries(1, 0..10, 100)).wait().unwrap();
    let reads: Vec<_> = (0..5000).map(|ordinal| read(&journal, ordinal % 10).0).collect();
    journal.close().unwrap();
    drop(journal);
    for read in reads {
        assert!(read.recv().expect("an answer").is_ok());
        assert!(read.recv().is_err(), "it was answered twice");
    }
}

#[test]
fn large_frame_is_read_once_for_a_reader_of_small_answers() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(1 << 20));
    journal.append(key(1), entries(1, 0..100, 1_000)).wait().unwrap();
    let reads_before = memory.disk.reads();
    for first in (0..100).step_by(10) {
        assert_eq!(journal.read(key(1), first, 100, 10_000).unwrap(), entries(1, first..first + 10, 1_000));
    }
    assert_eq!(memory.disk.reads() - reads_before, 1);
    assert_eq!(journal.0.footprint().frame_cache_bytes, 0);
}
