//! Replication of chunks, which checkpoints and archives consist of.
//!
//! ```text
//!   upload or rewrite ─ chunks ─▶ leader ─ hashes ─▶ follower      `majority`, `secure`
//!                                   ▲                   │
//!                                   └───── fetch ───────┘          `fetch`
//!
//!   each replica, after each change of its state:  fetch missing chunks, remove unused ones      `maintenance`
//! ```
//!
//! Chunks travel beside the log, and only by their hash: any copy that matches it is the right one. To *secure* a chunk
//! is to pin it, to fetch it if it is missing, and to fsync it.
//!
//! The [state](quipu_state::log::ChunkOwners) of the log decides which chunks are needed, and the
//! [store](quipu_storage::chunks) keeps that safe while a replica's state is behind.
//!
//! Invariants:
//! - A checkpoint or an archive is proposed only after a majority of the voters has fsynced all its chunks. A learner
//!   becomes a voter only after it has them too, and nothing is committed between that check and the change. The same
//!   holds for the confirmed chunks of running uploads and rewrites.
//! - A chunk is removed only if the replica's own applied state knows every pin for which it has confirmed chunks,
//!   and no root or pin names it.

mod fetch;
mod maintenance;
mod majority;
mod presence;
mod secure;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_formats::peer;
use quipu_formats::peer::refusal::Reason;
use quipu_protocol::chunk_list::{ChunkListError, MAX_CHUNK_BYTES};
use quipu_protocol::{ByteCount, Digest, DigestError, LogId, NodeId};
use quipu_raft::gauge::Gauge;
use quipu_raft::group::BarrierError;
use quipu_raft::peers::refusal;
use quipu_storage::chunks::{ChunkStore, PinId};
use quipu_storage::journal::LowSpace;
use quipu_storage::{Disk, Lane, Operation};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::table::ReplicaTable;

/// Maximum number of operations that wait on the disk's lane. Further callers wait for their turn.
const MAX_SUBMITTED: usize = 16;
/// Maximum number of calls at a time in which one peer secures chunks. They outlast their request if a
/// majority answers sooner, so that a slow or silent peer would otherwise collect them without a limit.
const MAX_CALLS_TO_A_PEER: usize = 16;
/// Maximum number of such calls that this node works on, from all nodes. Further ones wait.
const MAX_SERVED_CALLS: usize = 1_024;

/// Error of an operation on chunks.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    /// This node's copy of the catalog lacks the log, so that its other replicas are unknown.
    #[error("the log was deleted")]
    UnknownLog,
    /// A hash, a chunk or a list is not what the caller says.
    #[error("{0}")]
    Invalid(String),
    /// Every replica has answered, and none has an intact copy of this chunk.
    #[error("no replica has an intact copy of chunk {0}")]
    Missing(Digest),
    /// A disk that is needed for a majority has no space for the chunks.
    #[error("a disk has {} free, and checkpoints need {} (storage.low_space_bytes)", ByteCount(.0.free), ByteCount(.0.bound))]
    NoSpace(LowSpace),
    /// A disk has failed, or too few replicas have answered. A repetition may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// This replica has failed to confirm that it leads.
    #[error(transparent)]
    Barrier(#[from] BarrierError),
}

/// Counts of chunks since the start of a node, and its present state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChunkCounters {
    /// Bytes of the chunks that it has fetched from peers.
    pub fetched_bytes: u64,
    /// Number of chunks that it has removed.
    pub removed: u64,
    /// Number of needed chunks that it lacks or has found damaged, and will fetch.
    pub missing: u64,
    /// Number of logs whose chunks have to be checked.
    pub unchecked_logs: u64,
}

/// Copies chunks between the replicas of their log, and repairs them.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub(crate) struct ChunkReplication {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunks: Arc<Chunks>,
}

impl ChunkReplication {
    /// Starts the tasks that keep the chunks of this node complete and intact.
    pub(crate) fn spawn_tasks(self: &Arc<Self>) {
        self.context.spawn("chunk-watch", Arc::clone(self).watch());
        self.context.spawn("chunk-maintenance", Arc::clone(self).run_checks());
        self.context.spawn("chunk-count", Arc::clone(self).count_files());
        self.context.spawn("chunk-scrub", Arc::clone(self).scrub());
    }

    pub(crate) fn chunks(&self) -> &Arc<Chunks> {
        &self.chunks
    }

    /// Counts of the chunks of this node.
    pub(crate) fn counters(&self) -> ChunkCounters {
        let chunks = &self.chunks;
        let (missing, unchecked_logs) = chunks.backlog();
        let [fetched_bytes, removed] =
            [&chunks.fetched_bytes, &chunks.removed].map(|counter| counter.load(Ordering::Relaxed));
        ChunkCounters { fetched_bytes, removed, missing, unchecked_logs }
    }
}

/// Part of a disk that a chunk may use.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Room {
    Spare,
    /// Also most of the reserve. A disk that has filled while the object store was away needs it to get empty again.
    Reserve,
}

impl Room {
    fn of(frees_space: bool) -> Self {
        if frees_space { Self::Reserve } else { Self::Spare }
    }

    fn bound(self, min_free_bytes: u64) -> u64 {
        if self == Self::Reserve { min_free_bytes / 16 } else { min_free_bytes }
    }
}

/// The chunk files of a node.
pub(crate) struct Chunks {
    disk: Arc<dyn Disk>,
    /// Free space that chunks have to leave, in bytes.
    min_free_bytes: u64,
    /// Bytes of the chunks of each log that has some. Changed on the disk's lane only.
    sizes: Arc<Mutex<BTreeMap<LogId, u64>>>,
    /// Locked on the disk's lane only.
    store: Arc<Mutex<ChunkStore>>,
    turns: Arc<Semaphore>,
    /// One permit for each call to a peer.
    calls: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
    /// A permit for each call in which this node secures chunks.
    securing: Semaphore,
    schedule: Mutex<maintenance::Schedule>,
    is_due: Notify,
    fetched_bytes: AtomicU64,
    removed: AtomicU64,
}

impl Chunks {
    pub(crate) fn new(context: &NodeContext) -> Self {
        let disk = Arc::clone(context.disk());
        Self {
            min_free_bytes: context.config().storage.journal.free_bytes_for_other_files(),
            sizes: Arc::default(),
            store: Arc::new(Mutex::new(ChunkStore::new(Arc::clone(&disk)))),
            disk,
            turns: Arc::new(Semaphore::new(MAX_SUBMITTED)),
            calls: Mutex::default(),
            securing: Semaphore::new(MAX_SERVED_CALLS),
            schedule: Mutex::default(),
            is_due: Notify::new(),
            fetched_bytes: AtomicU64::new(0),
            removed: AtomicU64::new(0),
        }
    }

    /// Waits until `peer` has fewer than [`MAX_CALLS_TO_A_PEER`] calls. The caller keeps the permit during its call.
    async fn permit_to_call(&self, peer: NodeId) -> OwnedSemaphorePermit {
        let new = || Arc::new(Semaphore::new(MAX_CALLS_TO_A_PEER));
        let permits = Arc::clone(self.calls.lock().entry(peer).or_insert_with(new));
        permits.acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Number of calls in which peers secure chunks.
    pub(crate) fn calls(&self) -> Gauge {
        let peers = self.calls.lock();
        let bound = peers.len() * MAX_CALLS_TO_A_PEER;
        let free: usize = peers.values().map(|permits| permits.available_permits()).sum();
        Gauge { name: "chunk-calls", value: (bound - free) as u64, bound: bound as u64 }
    }

    /// Number of calls in which this node secures chunks.
    pub(crate) fn served_calls(&self) -> Gauge {
        let value = (MAX_SERVED_CALLS - self.securing.available_permits()) as u64;
        Gauge { name: "served-chunk-calls", value, bound: MAX_SERVED_CALLS as u64 }
    }

    /// Runs `work` on the disk's lane. Once submitted, it runs even if the caller stops waiting.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut ChunkStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let store = Arc::clone(&self.store);
        let (done, result) = oneshot::channel();
        let task = move || {
            drop(done.send(work(&mut store.lock())));
            drop(turn);
        };
        self.disk.submit(Lane::Chunks, Operation::Task(Box::new(task)), Box::new(drop));
        result.await.unwrap_or_else(|_| Err(io::Error::other("the disk did not run an operation on chunks")))
    }

    /// Bytes of the chunks of each log that has some.
    pub(crate) fn sizes(&self) -> MutexGuard<'_, BTreeMap<LogId, u64>> {
        self.sizes.lock()
    }

    /// Updates the size of the chunks of `log`, after some may have been removed or restored.
    async fn measure(&self, log: LogId) -> io::Result<()> {
        let sizes = Arc::clone(&self.sizes);
        let measured = self.on_disk(move |store| {
            let bytes = store.bytes(log)?;
            let mut sizes = sizes.lock();
            sizes.remove(&log);
            if bytes > 0 {
                sizes.insert(log, bytes);
            }
            Ok(())
        });
        measured.await
    }

    /// Fails if there is no space for another chunk.
    async fn check_space(&self, room: Room) -> Result<(), ChunkError> {
        let disk = Arc::clone(&self.disk);
        let bound = room.bound(self.min_free_bytes);
        self.on_disk(move |_| check_space(&*disk, bound)).await?
    }

    /// Pins a chunk for `pin` and returns its size. If it is missing or damaged, stores `data`, or
    /// returns `None` without them.
    async fn pin(
        &self,
        log: LogId,
        pin: PinId,
        hash: Digest,
        data: Option<Bytes>,
        room: Room,
    ) -> Result<Option<u64>, ChunkError> {
        let disk = Arc::clone(&self.disk);
        let bound = room.bound(self.min_free_bytes);
        let sizes = Arc::clone(&self.sizes);
        let pinned = self.on_disk(move |store| match data {
            Some(data) if data.is_empty() || data.len() > MAX_CHUNK_BYTES || Digest::of(&data) != hash => {
                let expected = format!("1 to {MAX_CHUNK_BYTES} bytes with that BLAKE3 hash");
                Ok(Err(ChunkError::Invalid(format!("the {} bytes of chunk {hash} are not {expected}", data.len()))))
            }
            Some(data) => {
                let bytes = data.len() as u64;
                if store.pin(log, pin, hash)?.is_none() {
                    if let Err(shortage) = check_space(&*disk, bound)? {
                        return Ok(Err(shortage));
                    }
                    match store.store(log, pin, hash, &data) {
                        // A file system that reports no size, or a quota.
                        Err(error)
                            if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
                        {
                            return Ok(Err(ChunkError::NoSpace(LowSpace { free: 0, bound })));
                        }
                        stored => stored?,
                    }
                    *sizes.lock().entry(log).or_default() += bytes;
                }
                Ok(Ok(Some(bytes)))
            }
            None => store.pin(log, pin, hash).map(Ok),
        });
        // Also if the caller stops waiting.
        let _pinning = self.begin_pin(log, pin);
        pinned.await?
    }
}

/// Reads the free space for each chunk: uploads fill a disk faster than the node checks it.
fn check_space(disk: &dyn Disk, bound: u64) -> io::Result<Result<(), ChunkError>> {
    let free = disk.free_bytes()?;
    Ok(if free < bound { Err(ChunkError::NoSpace(LowSpace { free, bound })) } else { Ok(()) })
}

impl From<io::Error> for ChunkError {
    fn from(error: io::Error) -> Self {
        tracing::warn!(%error, "an operation on chunks has failed");
        Self::Unavailable(error.to_string())
    }
}

impl From<DigestError> for ChunkError {
    fn from(error: DigestError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ChunkListError> for ChunkError {
    fn from(error: ChunkListError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ChunkError> for peer::Refusal {
    fn from(error: ChunkError) -> Self {
        let is_malformed = matches!(error, ChunkError::Invalid(_));
        refusal(if is_malformed { Reason::Malformed } else { Reason::NotNow }, error.to_string())
    }
}
