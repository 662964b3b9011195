//! Storage for the tests of the journal, and a synchronous interface to the journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use quipu_fakes::SeededRandom;
use quipu_protocol::{ClusterId, Incarnation, Index, LogId, NodeId, ReplicaId, Term};

use crate::disk::{Disk, MemoryDisk};
use crate::journal::{
    Done, Entry, EntryId, ExpiresSoon, Journal, JournalConfig, JournalError, OpenError, Owner, ReadError, ReplayReport,
    ReplicaKey, SortProgress, Vote,
};
use crate::kv::{Kv, MemoryKv};

/// Owner of the tests' journals.
pub(super) const OWNER: Owner =
    Owner { cluster: ClusterId::new(0xC1), node: NodeId::new(3), incarnation: Incarnation::new(0x0D15_C000) };

/// Segments of `segment_bytes`, even below the minimum, and a cache without durable
/// entries, so that reads use the disk.
pub(super) fn tiny(segment_bytes: u64) -> JournalConfig {
    JournalConfig { segment_bytes, tail_cache_bytes: 0, rewrite_bytes: 8 * 1024, ..JournalConfig::default() }
}

/// Low-space mark of [`low`], in bytes.
pub(super) const LOW_SPACE_BYTES: u64 = 1 << 30;

/// [`tiny`] with a low-space mark that small disks are below of, and portions that fit a
/// segment.
pub(super) fn low(segment_bytes: u64) -> JournalConfig {
    JournalConfig { low_space_bytes: LOW_SPACE_BYTES, rewrite_bytes: segment_bytes, ..tiny(segment_bytes) }
}

pub(super) fn key(group: u64) -> ReplicaKey {
    ReplicaKey { group: LogId::new(group), replica: ReplicaId::new(group * 10 + 1) }
}

pub(super) fn id(term: u64, index: u64) -> EntryId {
    EntryId { term: Term::new(term), index: Index::new(index) }
}

/// An entry whose payload tells it apart from every other one.
pub(super) fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let mark = format!("{term}/{index} ");
    let mut payload = mark.as_bytes().repeat(bytes.div_ceil(mark.len()));
    payload.truncate(bytes);
    Entry { id: id(term, index), payload: Bytes::from(payload) }
}

pub(super) fn entries(term: u64, indexes: std::ops::Range<u64>, bytes: usize) -> Vec<Entry> {
    indexes.map(|index| entry(term, index, bytes)).collect()
}

pub(super) fn vote(term: u64, for_replica: u64) -> Vote {
    Vote { term: Term::new(term), voted_for: Some(ReplicaId::new(for_replica)), committed: false }
}

/// Pending result of a call to the journal.
pub(super) struct Promise<T>(Receiver<T>);

impl<T> Promise<T> {
    /// Waits for the result.
    pub(super) fn wait(&self) -> T {
        self.0.recv_timeout(Duration::from_secs(60)).expect("the journal answers")
    }

    /// The result, if it is there already.
    pub(super) fn now(&self) -> Option<T> {
        self.0.try_recv().ok()
    }
}

pub(super) fn promise() -> (Done, Promise<Result<(), JournalError>>) {
    let (send, receive) = sync_channel(1);
    (Box::new(move |result| send.send(result).unwrap_or(())), Promise(receive))
}

/// A journal with a synchronous interface.
pub(super) struct TestJournal(pub(super) Journal);

impl TestJournal {
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        kv: Arc<dyn Kv>,
        config: JournalConfig,
    ) -> Result<(Self, ReplayReport), OpenError> {
        // A new seed each time: a nonce is never used twice.
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let seed = Arc::new(SeededRandom::new(config.segment_bytes + OPENED.fetch_add(1, Ordering::Relaxed)));
        Journal::open_with_any_config(disk, kv, seed, config, OWNER, 0).map(|(journal, report)| (Self(journal), report))
    }

    pub(super) fn append(&self, key: ReplicaKey, entries: Vec<Entry>) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.append(key, entries, done);
        promise
    }

    pub(super) fn save_vote(&self, key: ReplicaKey, vote: Vote) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.save_vote(key, vote, done);
        promise
    }

    pub(super) fn sync_committed(&self, key: ReplicaKey, committed: EntryId) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.sync_committed(key, committed, done);
        promise
    }

    pub(super) fn truncate(&self, key: ReplicaKey, from: u64) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.truncate(key, Index::new(from), done);
        promise
    }

    pub(super) fn purge(&self, key: ReplicaKey, through: EntryId) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.purge(key, through, done);
        promise
    }

    pub(super) fn save_snapshot(
        &self,
        key: ReplicaKey,
        at: EntryId,
        snapshot: Bytes,
    ) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.save_snapshot(key, at, snapshot, done);
        promise
    }

    pub(super) fn read_snapshot(&self, key: ReplicaKey) -> Result<Option<(EntryId, Bytes)>, ReadError> {
        let (send, receive) = sync_channel(1);
        self.0.read_snapshot(key, Box::new(move |result| send.send(result).unwrap_or(())));
        Promise(receive).wait()
    }

    pub(super) fn retire(&self, key: ReplicaKey) -> Promise<Result<(), JournalError>> {
        let (done, promise) = promise();
        self.0.retire(key, done);
        promise
    }

    pub(super) fn sort(&self, now: Duration, expires_soon: ExpiresSoon) -> Promise<SortProgress> {
        let (send, receive) = sync_channel(1);
        self.0.sort(now, expires_soon, Box::new(move |progress| send.send(progress).unwrap_or(())));
        Promise(receive)
    }

    pub(super) fn close(&self) -> Result<(), JournalError> {
        let (done, promise) = promise();
        self.0.close(done);
        promise.wait()
    }

    /// Reads and waits for the result.
    pub(super) fn read(&self, key: ReplicaKey, from: u64, to: u64, max: u64) -> Result<Vec<Entry>, ReadError> {
        let (send, receive) = sync_channel(1);
        let range = Index::new(from)..Index::new(to);
        self.0.read(key, range, max, Box::new(move |result| send.send(result).unwrap_or(())));
        Promise(receive).wait()
    }

    /// Starts a read.
    pub(super) fn begin_read(&self, key: ReplicaKey, from: u64, to: u64) -> Promise<Result<Vec<Entry>, ReadError>> {
        let (send, receive) = sync_channel(1);
        let range = Index::new(from)..Index::new(to);
        self.0.read(key, range, u64::MAX, Box::new(move |result| send.send(result).unwrap_or(())));
        Promise(receive)
    }

    /// Everything that the journal holds of a replica, read in pieces.
    pub(super) fn read_all(&self, key: ReplicaKey) -> Result<Vec<Entry>, ReadError> {
        let Some(state) = self.0.replica(key) else { return Ok(Vec::new()) };
        let Some(last) = state.last else { return Ok(Vec::new()) };
        let mut all: Vec<Entry> = Vec::new();
        // An empty replica's first index is its callers' choice.
        let mut next = match state.purged {
            Some(purged) => purged.index.next(),
            None => (0..=last.index.get())
                .map(Index::new)
                .find(|index| matches!(self.0.entry_id(key, *index), Ok(Some(_))))
                .unwrap_or(last.index.next()),
        };
        while next <= last.index {
            let more = self.read(key, next.get(), last.index.get() + 1, 5000)?;
            assert!(!more.is_empty(), "a read of what is there returns something");
            next = more.last().unwrap().id.index.next();
            all.extend(more);
        }
        Ok(all)
    }
}

/// A disk and a store in memory.
#[derive(Clone)]
pub(super) struct Memory {
    pub(super) disk: Arc<MemoryDisk>,
    pub(super) kv: Arc<MemoryKv>,
}

impl Memory {
    pub(super) fn new(seed: u64) -> Self {
        Self { disk: Arc::new(MemoryDisk::new(seed)), kv: Arc::new(MemoryKv::new()) }
    }

    pub(super) fn open(&self, config: JournalConfig) -> (TestJournal, ReplayReport) {
        TestJournal::open(self.disk.clone(), self.kv.clone(), config)
            .unwrap_or_else(|error| panic!("{error}: {error:?}"))
    }

    /// The storage after the process was killed.
    pub(super) fn kill(&self, seed: u64) -> Self {
        let (disk, kv) = (self.disk.kill(seed), self.kv.lose_unflushed(seed));
        Self { disk: Arc::new(disk), kv: Arc::new(kv) }
    }

    /// The storage after a power cut.
    pub(super) fn restore(&self, seed: u64) -> Self {
        let (disk, kv) = (self.disk.restore(seed), self.kv.lose_unflushed(seed));
        Self { disk: Arc::new(disk), kv: Arc::new(kv) }
    }

    /// The same disk, with an empty store.
    pub(super) fn without_kv(&self) -> Self {
        Self { disk: self.disk.clone(), kv: Arc::new(MemoryKv::new()) }
    }
}
