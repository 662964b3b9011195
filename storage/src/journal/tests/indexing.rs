//! Behaviour of a journal whose key-value store fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;

use super::rig::{Memory, TestJournal, entries, entry, id, key, tiny};
use crate::disk::Disk;
use crate::journal::ReadError;
use crate::journal::index::LiveBytes;
use crate::kv::{Batch, Kv, KvError, MemoryKv, Space};

const SEGMENT_BYTES: u64 = 32 * 1024;

/// A store of which one write or flush fails.
struct FailsOnce {
    kv: Arc<MemoryKv>,
    /// Number of operations that succeed before that.
    before: AtomicI64,
}

impl FailsOnce {
    /// A store that fails once it is [armed](Self::arm).
    fn over(memory: &Memory) -> Arc<Self> {
        Arc::new(Self { kv: memory.kv.clone(), before: AtomicI64::new(-1) })
    }

    /// Makes a write or flush fail, after `before` that succeed.
    fn arm(&self, before: i64) {
        self.before.store(before, Ordering::Relaxed);
    }

    fn check(&self) -> Result<(), KvError> {
        if self.before.fetch_sub(1, Ordering::Relaxed) != 0 {
            return Ok(());
        }
        let source = Arc::new(std::io::Error::other("on purpose"));
        Err(KvError::Engine { operation: "write", source })
    }
}

impl Kv for FailsOnce {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.kv.get(space, key)
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        self.kv.scan(space, start, end, limit)
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError> {
        self.kv.last_before(space, lower, key)
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        self.check()?;
        self.kv.write(batch)
    }

    fn flush(&self) -> Result<(), KvError> {
        self.check()?;
        self.kv.flush()
    }

    fn bytes_written(&self) -> u64 {
        self.kv.bytes_written()
    }

    fn close(&self) -> Result<(), KvError> {
        self.kv.close()
    }
}

/// Appends entries `from..to` and keeps the last three of them.
fn churn(journal: &TestJournal, from: u64, to: u64) {
    for index in from..to {
        journal.append(key(1), vec![entry(1, index, 3000)]).wait().unwrap();
        if let Some(through) = index.checked_sub(3) {
            journal.purge(key(1), id(1, through)).wait().unwrap();
        }
    }
}

#[test]
fn segments_are_reclaimed_after_any_failed_write_to_the_index() {
    for before in 0..60 {
        let memory = Memory::new(u64::try_from(before).unwrap());
        let kv = FailsOnce::over(&memory);
        let (journal, _) = TestJournal::open(memory.disk.clone(), kv.clone(), tiny(SEGMENT_BYTES)).unwrap();
        kv.arm(before);
        // An idle log whose entries the index has to find.
        journal.append(key(2), entries(1, 0..4, 700)).wait().unwrap();
        churn(&journal, 0, 300);
        assert!(kv.before.load(Ordering::Relaxed) < 0, "nothing failed");
        let used = memory.disk.list("journal").unwrap();
        assert!(used.len() <= 7, "failure {before}: {} files are there: {used:?}", used.len());
        for memory in [memory.kill(1), memory.kill(1).without_kv()] {
            let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
            assert_eq!(report.damage, [], "failure {before}");
            assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 297..300, 3000), "failure {before}");
            assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..4, 700), "failure {before}");
        }
    }
}

#[test]
fn failed_indexing_of_a_segment_is_retried_with_the_next_check_of_the_disk_space() {
    let memory = Memory::new(1);
    let kv = FailsOnce::over(&memory);
    let (journal, _) = TestJournal::open(memory.disk.clone(), kv.clone(), tiny(SEGMENT_BYTES)).unwrap();
    kv.arm(0);
    // One full segment, and an entry in the next one.
    let mut index = 0;
    while memory.disk.list("journal").unwrap().len() < 4 {
        churn(&journal, index, index + 1);
        index += 1;
    }
    assert_eq!(memory.kv.bytes_written(), 0, "it was indexed");
    journal.0.check_space().unwrap();
    assert!(memory.kv.bytes_written() > 0, "it was not indexed");
}

#[test]
fn repeated_indexing_counts_each_frame_once() {
    let live_bytes = |segment_bytes, fails_after| {
        let memory = Memory::new(1);
        let kv = FailsOnce::over(&memory);
        let (journal, _) = TestJournal::open(memory.disk.clone(), kv.clone(), tiny(segment_bytes)).unwrap();
        kv.arm(fails_after);
        (0..100).for_each(|index| journal.append(key(1), vec![entry(1, index, 3000)]).wait().unwrap());
        assert!(kv.before.load(Ordering::Relaxed) < 0, "nothing failed");
        journal.0.check_space().unwrap();
        LiveBytes::load(kv.as_ref()).unwrap().bytes()
    };
    // The rows of a few frames are found by lookups, and those of many by a scan.
    for segment_bytes in [SEGMENT_BYTES, 4 * SEGMENT_BYTES] {
        let expected = live_bytes(segment_bytes, -1);
        assert!(expected > segment_bytes, "fewer than two segments are indexed");
        for before in 0..6 {
            assert_eq!(live_bytes(segment_bytes, before), expected, "failure {before}, segments of {segment_bytes}");
        }
    }
}

/// Checks both logs as [`churn`] leaves them, also after a kill.
fn holds_everything(journal: &TestJournal, memory: &Memory) {
    let used = memory.disk.list("journal").unwrap();
    assert!(used.len() <= 7, "{} files are there: {used:?}", used.len());
    let holds = |journal: &TestJournal| {
        assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 297..300, 3000));
        assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..4, 700));
    };
    holds(journal);
    for memory in [memory.kill(1), memory.kill(1).without_kv()] {
        let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
        assert_eq!(report.damage, []);
        holds(&journal);
    }
}

#[test]
fn index_with_an_impossible_end_of_a_segment_is_rebuilt() {
    /// Key of the row that says how far the journal is indexed, and the place of the segment's end in that row.
    const INDEXED: &[u8] = b"j";
    const END: std::ops::Range<usize> = 24..32;

    let memory = Memory::new(3);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(2), entries(1, 0..4, 700)).wait().unwrap();
    churn(&journal, 0, 100);
    drop(journal);
    let memory = memory.kill(1);

    let mut row = memory.kv.get(Space::Index, INDEXED).unwrap().expect("a segment is indexed").to_vec();
    row[END].copy_from_slice(&(1_u64 << 62).to_le_bytes());
    let mut batch = Batch::new();
    batch.put(Space::Index, Bytes::from_static(INDEXED), Bytes::from(row));
    memory.kv.write(batch).unwrap();

    let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
    assert!(report.index_rebuilt);
    churn(&journal, 100, 300);
    holds_everything(&journal, &memory);
}

#[test]
fn lost_index_is_rebuilt_while_the_journal_is_open() {
    let memory = Memory::new(3);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(2), entries(1, 0..4, 700)).wait().unwrap();
    churn(&journal, 0, 100);
    memory.kv.spoil();
    let refused = journal.read(key(2), 0, 4, 5000).unwrap_err();
    assert!(matches!(&refused, ReadError::Index(error) if error.is_transient()), "{refused}");
    assert!(!journal.0.can_read_index());
    // Segments are sealed, and none is reclaimed.
    churn(&journal, 100, 150);
    journal.0.check_space().unwrap();
    assert_eq!(memory.kv.losses(), 1);
    assert!(journal.0.can_read_index());
    assert_eq!(journal.read_all(key(2)).unwrap(), entries(1, 0..4, 700));
    churn(&journal, 150, 300);
    holds_everything(&journal, &memory);
}

#[test]
fn journal_loses_nothing_while_operations_of_the_index_store_fail() {
    for every in [2_u64, 5, 17, 60] {
        let memory = Memory::new(every);
        let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
        let mut operations = 0_u64;
        memory.kv.set_faults(move |_| {
            operations += 1;
            operations.is_multiple_of(every)
        });
        journal.append(key(2), entries(1, 0..4, 700)).wait().unwrap();
        for from in (0..200).step_by(20) {
            churn(&journal, from, from + 20);
            journal.0.check_space().unwrap();
        }
        memory.kv.clear_faults();
        journal.0.check_space().unwrap();
        churn(&journal, 200, 300);
        holds_everything(&journal, &memory);
    }
}
