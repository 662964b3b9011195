//! Tests of the reads that a log store makes on a cold journal.

use std::pin::pin;

use futures_util::FutureExt as _;
use prost::Message as _;
use quipu_fakes::SeededRandom;
use quipu_formats::stored;
use quipu_formats::stored::entry::Payload;
use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId};
use quipu_storage::journal::{JournalConfig, Owner};
use quipu_storage::{Lane, MemoryDisk, MemoryKv};

use super::*;

const KEY: ReplicaKey = ReplicaKey { group: LogId::new(7), replica: ReplicaId::new(1) };
const ENTRIES: u64 = 640;

fn blanks(term: u64, indexes: Range<u64>) -> Vec<Entry> {
    let blank = |index| Entry { log_id: RaftLogId::new_term_index(term, index), payload: EntryPayload::Blank };
    indexes.map(blank).collect()
}

/// Returns a store with [`ENTRIES`] entries of term 1, none of them in memory, and its disk.
async fn cold_store(committed: u64) -> (LogStore, Arc<MemoryDisk>) {
    let disk = Arc::new(MemoryDisk::new(1));
    let owner = Owner { cluster: ClusterId::new(1), node: NodeId::new(1), incarnation: Incarnation::new(1) };
    let config = JournalConfig { segment_bytes: 1 << 20, tail_cache_bytes: 0, ..JournalConfig::default() };
    let random = Arc::new(SeededRandom::new(1));
    let (journal, _) = Journal::open(disk.clone(), Arc::new(MemoryKv::new()), random, config, owner).unwrap();
    append_durably(&journal, KEY, blanks(1, 0..ENTRIES)).await.unwrap();
    journal.save_committed(KEY, types::entry_id(&RaftLogId::new_term_index(1, committed)));
    (LogStore::new(KEY, journal, 1 << 20), disk)
}

/// Runs `future`, and returns its result and the number of its reads.
fn counting_reads<T>(disk: &MemoryDisk, future: impl Future<Output = T>) -> (T, u64) {
    let mut future = pin!(tokio::task::coop::unconstrained(future));
    let mut reads = 0;
    disk.hold();
    loop {
        if let Some(result) = future.as_mut().now_or_never() {
            disk.release();
            return (result, reads);
        }
        assert!(disk.step(Lane::Read), "the future waits for a read");
        reads += 1;
    }
}

#[tokio::test]
async fn entries_that_are_applied_again_in_small_steps_are_read_together() {
    let (mut store, disk) = cold_store(ENTRIES - 1).await;
    let ((), reads) = counting_reads(&disk, async {
        for start in (0..ENTRIES).step_by(64) {
            assert_eq!(store.try_get_log_entries(start..start + 64).await.unwrap(), blanks(1, start..start + 64));
        }
    });
    assert_eq!(reads, 2);
}

#[tokio::test]
async fn entries_that_may_be_replaced_are_not_read_ahead() {
    let (mut store, _) = cold_store(149).await;
    for start in [0, 64] {
        store.try_get_log_entries(start..start + 64).await.unwrap();
    }
    store.truncate_after(Some(RaftLogId::new_term_index(1, 149))).await.unwrap();
    append_durably(store.journal(), KEY, blanks(2, 150..200)).await.unwrap();
    store.save_committed(Some(RaftLogId::new_term_index(2, 199))).await.unwrap();
    assert_eq!(store.try_get_log_entries(128..192).await.unwrap(), [blanks(1, 128..150), blanks(2, 150..192)].concat());
}

#[tokio::test]
async fn only_the_announced_read_of_a_copy_waits_behind_the_reads_of_clients() {
    let (store, disk) = cold_store(ENTRIES - 1).await;
    store.copies().expect_read(100, CopyRead::Full);
    disk.hold();
    for _ in 0..10 {
        store.journal().read_for_client(KEY, Index::new(0)..Index::new(1), 1, Box::new(drop));
    }
    for (start, waiting) in [(100, 1), (200, 0)] {
        let mut reader = store.clone();
        let mut read = pin!(reader.limited_get_log_entries(start, ENTRIES));
        assert!(read.as_mut().now_or_never().is_none());
        assert_eq!(store.journal().waiting_reads().internal, waiting, "the read from {start}");
    }
    disk.release();
}

#[tokio::test]
async fn reads_for_a_follower_are_short_at_first_and_beside_appends() {
    let (mut store, _) = cold_store(ENTRIES - 1).await;
    let large = |index| quipu_storage::journal::Entry {
        id: EntryId { term: Term::new(1), index: Index::new(index) },
        payload: stored::Entry { payload: Some(Payload::Command(vec![0; 30_000].into())) }.encode_to_vec().into(),
    };
    let end = ENTRIES + 50;
    done(|done| store.journal().append(KEY, (ENTRIES..end).map(large).collect(), done)).await.unwrap();

    assert_eq!(store.limited_get_log_entries(ENTRIES, end).await.unwrap().len(), 2);
    store.copies().expect_read(ENTRIES + 2, CopyRead::Short);
    assert_eq!(store.limited_get_log_entries(ENTRIES + 2, end).await.unwrap().len(), 2);
    store.copies().expect_read(ENTRIES + 4, CopyRead::Full);
    assert!(store.limited_get_log_entries(ENTRIES + 4, end).await.unwrap().len() > 10);
}
