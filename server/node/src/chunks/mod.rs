//! Replication of chunks, which checkpoints and archives consist of.
//!
//! ```text
//!   upload or rewrite ─ chunks ─▶ leader ─ hashes ─▶ follower      `majority`, `voters`, `secure`
//!                                   ▲                   │
//!                                   └───── fetch ───────┘          `fetch`
//!
//!   each replica, after each change of its state:  fetch missing chunks, remove unused ones      `check`
//! ```
//!
//! Chunks are copied outside of Raft, and are identified by their hash: any copy that matches it is the right one. A
//! *pin* keeps a chunk from being removed while its upload or rewrite runs. To *secure* a chunk is to pin it, to fetch
//! it if it is missing, and to fsync it.
//!
//! The [state](quipu_state::log::ChunkOwners) of the log decides which chunks are needed. A replica's state may be
//! behind, so the [store](quipu_storage::chunks) refuses removals that are based on an outdated state.
//!
//! Invariants:
//! - A checkpoint or an archive is proposed only after a majority of the voters has fsynced all its chunks. A learner
//!   becomes a voter only after it has them too. A voter is dropped only if a majority of the remaining ones has them.
//!   Nothing is committed between these checks and the change. The same holds for the confirmed chunks of running
//!   uploads and rewrites.
//! - A chunk is removed only if the replica's own applied state knows every pin for which it has confirmed chunks,
//!   and no root or pin names it.

mod check;
mod error;
mod fetch;
mod maintenance;
mod majority;
mod presence;
mod schedule;
mod secure;
mod voters;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::chunk_list::MAX_CHUNK_BYTES;
use quipu_protocol::{Digest, LogId, NodeId};
use quipu_raft::gauge::Gauge;
use quipu_storage::chunks::{ChunkStore, PinId};
use quipu_storage::journal::LowSpace;
use quipu_storage::{Disk, Lane, Operation};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::table::ReplicaTable;

pub use error::ChunkError;

/// Maximum number of operations that wait on the disk's lane. Further callers wait for their turn.
const MAX_SUBMITTED: usize = 16;
/// Maximum number of concurrent calls that ask one peer to secure chunks. A call continues after a majority has
/// answered, so calls to a slow or silent peer would otherwise pile up.
const MAX_CALLS_TO_A_PEER: usize = 16;
/// Maximum number of calls from all nodes for which this node secures chunks at a time. Further calls wait.
const MAX_SERVED_CALLS: usize = 1_024;

/// Counts of chunks since the start of a node, and its present state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChunkCounters {
    /// Bytes of the chunks that the node has fetched from peers.
    pub fetched_bytes: u64,
    /// Number of chunks that the node has removed.
    pub removed: u64,
    /// Number of needed chunks that the node lacks or has found damaged, and will fetch.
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
        self.context.spawn("chunk-copies", Arc::clone(self).run_copies());
        self.context.spawn("chunk-count", Arc::clone(self).count_files());
        self.context.spawn("chunk-scrub", Arc::clone(self).scrub());
    }

    pub(crate) fn chunks(&self) -> &Arc<Chunks> {
        &self.chunks
    }

    /// Counts of the chunks of this node.
    pub(crate) fn counters(&self) -> ChunkCounters {
        let backlog = self.chunks.backlog();
        ChunkCounters {
            fetched_bytes: self.chunks.fetched_bytes.load(Ordering::Relaxed),
            removed: self.chunks.removed.load(Ordering::Relaxed),
            missing: backlog.missing_chunks as u64,
            unchecked_logs: backlog.logs as u64,
        }
    }
}

/// Part of a disk that a chunk may use.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Room {
    /// The space above the disk's reserve.
    Spare,
    /// Most of the reserve too. This is for the index of a tiered log: a disk that has filled while the object store
    /// was unavailable has to store the new index before it can purge entries.
    Reserve,
}

impl Room {
    /// The bytes that have to stay free, on a disk with a reserve of `min_free_bytes`.
    fn bound(self, min_free_bytes: u64) -> u64 {
        match self {
            Self::Spare => min_free_bytes,
            Self::Reserve => min_free_bytes / 16,
        }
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
    /// A permit for each operation on the disk's lane.
    turns: Arc<Semaphore>,
    /// For each peer, the permits for calls that ask it to secure chunks.
    calls: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
    /// A permit for each call in which this node secures chunks.
    securing: Semaphore,
    schedule: Mutex<schedule::Schedule>,
    /// Notified when a check becomes due.
    is_due: Notify,
    /// Notified when a copy begins to wait for its turn.
    has_copy: Notify,
    /// Total for [`ChunkCounters::fetched_bytes`].
    fetched_bytes: AtomicU64,
    /// Total for [`ChunkCounters::removed`].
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
            has_copy: Notify::new(),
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

    /// Stores a chunk that a check has fetched, and adds it to the size of `log`, which shows the progress of a copy.
    async fn restore(&self, log: LogId, hash: Digest, data: Bytes) -> io::Result<()> {
        let sizes = Arc::clone(&self.sizes);
        let restored = self.on_disk(move |store| {
            store.restore(log, hash, &data)?;
            *sizes.lock().entry(log).or_default() += data.len() as u64;
            Ok(())
        });
        restored.await
    }

    /// Fails if there is no space for another chunk.
    async fn check_space(&self, room: Room) -> Result<(), ChunkError> {
        let disk = Arc::clone(&self.disk);
        let bound = room.bound(self.min_free_bytes);
        match self.on_disk(move |_| shortage(&*disk, bound)).await? {
            Some(low) => Err(ChunkError::NoSpace(low)),
            None => Ok(()),
        }
    }

    /// Pins a chunk for `pin` and returns its size. If the chunk is missing or damaged, stores `data` as that chunk. If
    /// there are no `data` either, returns `None`.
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
        let pinned = self.on_disk(move |store| {
            let Some(data) = data else { return store.pin(log, pin, hash).map(Ok) };
            if let Err(invalid) = check_content(hash, &data) {
                return Ok(Err(invalid));
            }
            let bytes = data.len() as u64;
            if store.pin(log, pin, hash)?.is_none() {
                if let Some(low) = shortage(&*disk, bound)? {
                    return Ok(Err(ChunkError::NoSpace(low)));
                }
                match store.store(log, pin, hash, &data) {
                    Ok(()) => *sizes.lock().entry(log).or_default() += bytes,
                    // The file system reports no size, or it has a quota.
                    Err(error) if is_full(&error) => return Ok(Err(ChunkError::NoSpace(LowSpace { free: 0, bound }))),
                    Err(error) => return Err(error),
                }
            }
            Ok(Ok(Some(bytes)))
        });
        // The operation runs even if the caller stops waiting, and may pin the chunk after its upload has ended. The
        // guard then schedules a check, which removes that pin.
        let _pinning = self.begin_pin(log, pin);
        pinned.await?
    }
}

fn check_content(hash: Digest, data: &[u8]) -> Result<(), ChunkError> {
    let bytes = data.len();
    if (1..=MAX_CHUNK_BYTES).contains(&bytes) && Digest::of(data) == hash {
        return Ok(());
    }
    let expected = format!("1 to {MAX_CHUNK_BYTES} bytes with that BLAKE3 hash");
    Err(ChunkError::Invalid(format!("the {bytes} bytes of chunk {hash} are not {expected}")))
}

/// Returns the shortage if `disk` has less than `bound` bytes free. Each chunk needs its own reading, because uploads fill
/// a disk faster than the node checks it.
fn shortage(disk: &dyn Disk, bound: u64) -> io::Result<Option<LowSpace>> {
    let free = disk.free_bytes()?;
    Ok((free < bound).then_some(LowSpace { free, bound }))
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
