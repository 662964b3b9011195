//! openraft's own test suite, run on the log store and the machine store of this crate.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{
    EntryResponder, IOFlushed, LeaderBoundedStreamError, LogState, RaftLogStorage, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend, RaftLogReader, StorageError};
use quipu_fakes::{SeededRandom, environment};
use quipu_protocol::{ClusterId, Incarnation, NodeId, ReplicaId};
use quipu_raft::machine::SnapshotBuilder;
use quipu_raft::runtime::scope;
use quipu_raft::types::{Entry, RaftLogId, StoredMembership, Vote};
use quipu_raft::{CompactionPoint, LogStore, Machine, MachineError, MachineStore, TypeConfig};
use quipu_storage::journal::{EntryId, Journal, JournalConfig, Owner, ReplicaKey};
use quipu_storage::{Disk, Kv, LsmKv, MemoryDisk, MemoryKv, SystemDisk};

const GROUP: quipu_protocol::LogId = quipu_protocol::LogId::new(3);

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

/// A machine whose snapshots are taken at the last applied entry, as the suite expects.
#[derive(Default)]
pub(crate) struct Concatenation(Vec<u8>);

impl Machine for Concatenation {
    type Reply = ();

    const COMPACTION_POINT: CompactionPoint = CompactionPoint::Applied;

    fn blank(&self) -> Self {
        Self::default()
    }

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<(), MachineError> {
        self.0.extend_from_slice(command);
        Ok(())
    }

    fn snapshot(&self) -> Bytes {
        self.0.clone().into()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        self.0 = snapshot.to_vec();
        Ok(())
    }
}

/// Adapter for logs that begin at index 1. The suite creates such logs without a purge before
/// that index. Quipu's logs begin at 0, and a missing entry there is an error. So this adapter
/// remembers the first index, and reads nothing before it.
#[derive(Clone)]
struct LateStartLog {
    log: LogStore,
    first: Arc<AtomicU64>,
}

impl LateStartLog {
    fn clip(&self, range: &impl RangeBounds<u64>) -> (Bound<u64>, Bound<u64>) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let first = self.first.load(Ordering::Relaxed);
        let first = if first == u64::MAX { 0 } else { first };
        (Bound::Included(start.max(first)), range.end_bound().cloned())
    }
}

impl RaftLogReader<TypeConfig> for LateStartLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.log.try_get_log_entries(self.clip(&range)).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.log.limited_get_log_entries(start, end).await
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.entries_stream(self.clip(&range)).await
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.leader_bounded_stream(leader, self.clip(&range)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.log.read_vote().await
    }
}

impl RaftLogStorage<TypeConfig> for LateStartLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if let Some(first) = entries.first() {
            self.first.fetch_min(first.log_id.index, Ordering::Relaxed);
        }
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, through: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(through).await
    }
}

/// Adapter that fills gaps with blank entries. The suite applies entries that are far apart,
/// which openraft itself never does. A machine store requires adjacent ones.
struct GapFiller(MachineStore);

impl RaftStateMachine<TypeConfig> for GapFiller {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (applied, _) = self.0.applied_state().await?;
        let mut next = applied.map_or(0, |applied| applied.index + 1);
        let entries = entries.flat_map(move |item| {
            let mut filled = Vec::new();
            if let Ok((entry, _)) = &item {
                let RaftLogId { leader_id, index } = entry.log_id();
                let blank = |index| Entry { log_id: RaftLogId { leader_id, index }, payload: EntryPayload::Blank };
                filled.extend((next..index).map(|index| Ok((blank(index), None))));
                next = index + 1;
            }
            filled.push(item);
            stream::iter(filled)
        });
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, snapshot: Bytes) -> Result<(), io::Error> {
        self.0.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Bytes>>, io::Error> {
        self.0.get_current_snapshot().await
    }
}

async fn stores(disk: Arc<dyn Disk>, kv: Arc<dyn Kv>) -> (LateStartLog, GapFiller) {
    let owner = Owner { cluster: ClusterId::new(1), node: NodeId::new(1), incarnation: Incarnation::new(1) };
    let config = JournalConfig { segment_bytes: 1 << 20, tail_cache_bytes: 1 << 20, ..JournalConfig::default() };
    let (journal, _) = Journal::open(disk, Arc::clone(&kv), Arc::new(SeededRandom::new(1)), config, owner).unwrap();
    let key = ReplicaKey { group: GROUP, replica: ReplicaId::new(1) };
    let log = LogStore::new(key, journal, 1 << 20);
    let machine = MachineStore::open(&log, Concatenation::default(), kv, 1 << 20).await.unwrap();
    (LateStartLog { log, first: Arc::new(AtomicU64::new(u64::MAX)) }, GapFiller(machine))
}

struct InMemory;

impl StoreBuilder<TypeConfig, LateStartLog, GapFiller> for InMemory {
    async fn build(&self) -> Result<((), LateStartLog, GapFiller), StorageError<TypeConfig>> {
        let (log, machine) = stores(Arc::new(MemoryDisk::new(1)), Arc::new(MemoryKv::new())).await;
        Ok(((), log, machine))
    }
}

struct OnDisk;

/// Closes the store at the end of a test. Its last owner may be a thread of the disk, and
/// RocksDB has to be closed before the process ends.
struct Opened {
    kv: Arc<dyn Kv>,
    _directory: tempfile::TempDir,
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.kv.close().expect("it was open");
    }
}

impl StoreBuilder<TypeConfig, LateStartLog, GapFiller, Opened> for OnDisk {
    async fn build(&self) -> Result<(Opened, LateStartLog, GapFiller), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let disk = SystemDisk::open(directory.path()).unwrap();
        let open = quipu_rocksdb::OPEN.unwrap_or(LsmKv::open_shared);
        let kv = open(&directory.path().join("metadata")).unwrap();
        let (log, machine) = stores(Arc::new(disk), Arc::clone(&kv)).await;
        Ok((Opened { kv, _directory: directory }, log, machine))
    }
}

#[tokio::test]
async fn openraft_accepts_the_stores_in_memory() {
    scope(&environment(1), Suite::test_all(InMemory)).await.unwrap();
}

#[tokio::test]
async fn openraft_accepts_the_stores_on_disk() {
    scope(&environment(1), Suite::test_all(OnDisk)).await.unwrap();
}
