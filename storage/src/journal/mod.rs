//! The shared journal: durable entries of all replicas on a node.
//!
//! ```text
//!   append, votes, …          one write + one fdatasync for all of them
//!   of all groups  ──stage──► committer ──► Lane::Commit ──► Done, in order
//!                                │ segment full
//!                                ▼
//!                             seal ──► Lane::Background: index rows ─► Kv, next spare
//!                                                        small entries ─► sorted by replica
//!                                                        oldest segments ─► relocated, reclaimed
//! ```
//!
//! A write is first *staged*: queued in memory for the next commit. Staged data is readable at once, and durable
//! when its [`Done`] reports success. After a failed write or sync the journal stops permanently.
//!
//! A *frame* is one replica's part of a commit. A *mark* is any later commit, even an empty one: it proves to a
//! replay that the commits before it were synced.
//!
//! Invariant: A completion is reported only after the fdatasync that covers it has returned. After one failed write or
//! fdatasync, the journal returns this error to every call.

mod config;
mod entry;
mod error;
mod format;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod gc;
mod hooks;
mod index;
mod manifest;
mod open;
mod peers;
mod read;
mod repair;
mod replay;
mod report;
mod segment;
mod sort;
#[cfg(test)]
mod tests;
mod write;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::environment::{Clock, Random};
use quipu_protocol::{Incarnation, Index, LogId};

use crate::disk::Disk;
use crate::kv::Kv;
use gc::relocate::GcState;
use hooks::Hooks;
use manifest::{Manifest, Segment};
use read::queue::{ReadClass, ReadQueue};
use replay::index_store::IndexStore;
use segment::SegmentFiles;
use sort::Sorter;
use write::committer::Event;
use write::state::{JournalState, Located, Refused};

pub use config::{
    ConfigError, JournalConfig, MAX_COMMIT_BYTES, MAX_ENTRY_BYTES, MAX_FRAME_BYTES, MAX_LOW_SPACE_BYTES,
    MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, Owner,
};
pub use entry::{Entry, EntryId, ReplicaKey, ReplicaState, Vote};
pub use error::{Damage, DamagedPart, JournalError, OpenError, ReadError};
pub use hooks::{FailedHook, Hook};
pub use peers::PeerCommit;
pub use read::interleaved::{InterleavedDone, InterleavedEntries};
pub use read::queue::{MAX_WAITING_CLIENT_READS, ReadTicket, WaitingReads};
pub use read::readers::MAX_EXPECTED_READERS;
pub use repair::scrub::{ScrubDone, ScrubPosition, Scrubbed};
pub use repair::{CorruptRange, RepairDone, RepairError, Survey, SurveyDone};
pub use report::{Counters, Footprint, LastCommit, ReplayReport};
pub use sort::{ExpiresSoon, MAX_EXPIRY_WAIT, SortDone, SortProgress};
pub use write::plug::Plug;
pub use write::reserve_files::make_space_to_start;
pub use write::space::{JournalBytes, LowSpace, Urgency};
pub use write::stall::{CHECK_PROGRESS_EVERY, STALLED_AFTER};

/// Callback of a write. Called once, when the data is on stable storage or the write has
/// failed; from any thread, in staging order. It may call the journal, but must not
/// block.
pub type Done = Box<dyn FnOnce(Result<(), JournalError>) + Send>;

/// Called once with the entries read.
pub type ReadDone = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// Called once with the snapshot read; `None` if there is none.
pub type SnapshotDone = Box<dyn FnOnce(Result<Option<(EntryId, Bytes)>, ReadError>) + Send>;

/// A node's journal; clones share it.
#[derive(Clone)]
pub struct Journal {
    shared: Arc<Shared>,
}

impl Journal {
    /// Appends contiguous entries after the replica's last; readable on
    /// return.
    pub fn append(&self, key: ReplicaKey, entries: Vec<Entry>, done: Done) {
        if entries.is_empty() {
            return done(Ok(()));
        }
        let staged = self.shared.lock().append(key, entries, done);
        self.proceed(staged);
    }

    /// Saves the replica's vote.
    pub fn save_vote(&self, key: ReplicaKey, vote: Vote, done: Done) {
        let staged = self.shared.lock().save_vote(key, vote, done);
        self.proceed(staged);
    }

    /// Deletes the entries from `from` on. Reads no longer return them once this returns.
    pub fn truncate(&self, key: ReplicaKey, from: Index, done: Done) {
        let kv = self.shared.kv.as_ref();
        let before = |state: &JournalState, index| state.entry_id(key, index, kv);
        let staged = self.shared.lock().truncate(key, from, done, before);
        self.proceed(staged);
    }

    /// Deletes the entries after `last`, or all if it is `None`. The replica must hold
    /// `last`. Does not read the index.
    pub fn truncate_after(&self, key: ReplicaKey, last: Option<EntryId>, done: Done) {
        let from = last.map_or(Index::new(0), |last| last.index.next());
        let staged = self.shared.lock().truncate(key, from, done, |_, _| Ok(last));
        self.proceed(staged);
    }

    /// Permanently deletes the entries through `through`. Reads no longer return them
    /// once this returns.
    pub fn purge(&self, key: ReplicaKey, through: EntryId, done: Done) {
        let staged = self.shared.lock().purge(key, through, done);
        self.proceed(staged);
    }

    /// Saves a snapshot of the group's metadata as of the entry `at`. It replaces an
    /// older one. Save it before a purge through `at`.
    pub fn save_snapshot(&self, key: ReplicaKey, at: EntryId, snapshot: Bytes, done: Done) {
        let staged = self.shared.lock().save_snapshot(key, at, snapshot, done);
        self.proceed(staged);
    }

    /// Reads the newest snapshot on stable storage, on the disk's read lane.
    pub fn read_snapshot(&self, key: ReplicaKey, done: SnapshotDone) {
        self.shared.read_snapshot(key, done);
    }

    /// Saves how far the group has committed. Written with the next commit, without
    /// causing one, so it may be lost.
    pub fn save_committed(&self, key: ReplicaKey, committed: EntryId) {
        self.shared.lock().save_committed(key, committed);
    }

    /// Saves how far the group has committed, and calls `done` when that and the entries
    /// up to `committed` are on stable storage.
    pub fn sync_committed(&self, key: ReplicaKey, committed: EntryId, done: Done) {
        let staged = self.shared.lock().sync_committed(key, committed, done);
        self.proceed(staged);
    }

    /// Checks at `now`, a time of a monotonic clock, whether the disk completes awaited
    /// operations. Returns the time since the last completion, if that is at least
    /// [`STALLED_AFTER`]. Call it every [`CHECK_PROGRESS_EVERY`].
    pub fn check_progress(&self, now: Duration) -> Option<Duration> {
        let prepare_writes = self.shared.prepare_writes.load(Ordering::Relaxed);
        self.shared.lock().check_progress(now, prepare_writes)
    }

    /// Duration of the disk's stall, as of the last
    /// [`check_progress`](Self::check_progress).
    pub fn stalled(&self) -> Option<Duration> {
        self.shared.lock().progress.stalled()
    }

    /// Returns true while a commit waits for the disk.
    pub fn awaits_disk(&self) -> bool {
        self.shared.lock().awaits_disk()
    }

    /// Number of the last commit on stable storage. Does not keep the journal open.
    pub fn last_commit(&self) -> LastCommit {
        LastCommit(Arc::clone(&self.shared.last_commit))
    }

    /// Saves the last commit that was reported for another node's journal, on the disk
    /// `disk`. Written with the next commit, without causing one, so it may be lost.
    pub fn save_peer_commit(&self, disk: Incarnation, reported: PeerCommit) {
        self.shared.lock().save_peer_commit(disk, reported);
    }

    /// Last commit of each disk that [`save_peer_commit`](Self::save_peer_commit)
    /// was called with.
    pub fn peer_commits(&self) -> Vec<(Incarnation, PeerCommit)> {
        self.shared.lock().peer_commits()
    }

    /// Deletes the record of a disk that no node uses any more.
    pub fn remove_peer(&self, disk: Incarnation) {
        self.shared.lock().remove_peer(disk);
    }

    /// Permanently deletes the replica; its key is never used again.
    pub fn retire(&self, key: ReplicaKey, done: Done) {
        let staged = self.shared.lock().retire(key, done);
        self.proceed(staged);
    }

    /// Continues after something was staged, or reports why it was not.
    fn proceed(&self, staged: Result<(), Refused>) {
        match staged {
            Ok(()) => self.shared.drive(),
            Err((done, error)) => {
                if matches!(error, JournalError::NoSpace { .. }) {
                    self.shared.retry_spare();
                }
                done(Err(error));
            }
        }
    }

    /// State of the replica; `None` if the journal has none. Check
    /// [`damage`](Self::damage) before starting it.
    pub fn replica(&self, key: ReplicaKey) -> Option<ReplicaState> {
        self.shared.lock().replica(key)
    }

    /// The replica's vote. This is cheaper than [`replica`](Self::replica).
    pub fn vote(&self, key: ReplicaKey) -> Option<Vote> {
        self.shared.lock().vote(key)
    }

    /// Damage below the replica's durable mark. A damaged replica must not start, and
    /// should stop if it is running.
    pub fn damage(&self, key: ReplicaKey) -> Option<Damage> {
        self.shared.lock().replicas.get(&key)?.damage()
    }

    /// All replicas with damage.
    pub fn damaged(&self) -> Vec<(ReplicaKey, Damage)> {
        let state = self.shared.lock();
        let keys = state.once_damaged.iter().filter(|key| peers::is_replica(key));
        keys.filter_map(|key| Some((*key, state.replicas.get(key)?.damage()?))).collect()
    }

    /// Number of times that damage of the replica was detected since the journal was
    /// opened. An argument of [`clear_damage`](Self::clear_damage).
    pub fn findings(&self, key: ReplicaKey) -> u64 {
        self.shared.lock().replicas.get(&key).map_or(0, |replica| replica.findings)
    }

    /// Searches a replica that is not running for damage, from `from` on: 0 at first,
    /// then [`Survey::next`]. Reads all data of the replica, a bounded part in each call.
    pub fn survey(&self, key: ReplicaKey, from: Index, done: SurveyDone) {
        self.shared.survey(key, from, done);
    }

    /// Replaces all entries of a [`CorruptRange`] by `entries`, if their ids, lengths and
    /// checksum match the frame's header. If the frame was truncated or purged in part,
    /// the checksum covers entries that no node may have: then only ids and lengths are
    /// compared.
    pub fn repair(&self, key: ReplicaKey, entries: Vec<Entry>, done: RepairDone) {
        self.shared.repair(key, entries, done);
    }

    /// Records permanently that the replica has no damage left, after a complete survey
    /// that began after [`findings`](Self::findings) was read. Refused if damage was
    /// detected since. The replica may start then.
    pub fn clear_damage(&self, key: ReplicaKey, findings: u64, done: Done) {
        self.shared.clear_damage(key, findings, done);
    }

    /// Reads about `max_bytes` of live data in sealed segments, from the position where
    /// an earlier call ended. Small frames [count for more](Scrubbed::counted_bytes).
    /// Each call advances, however small `max_bytes` is. Records corrupt frames as damage of their replicas.
    pub fn scrub(&self, from: Option<ScrubPosition>, max_bytes: u64, done: ScrubDone) {
        self.shared.scrub(from, max_bytes, done);
    }

    /// Does a part of a [`survey`](Self::survey) for a replica that is running. Like a [scrub](Self::scrub), it yields to
    /// commits, and records a corrupt frame as damage. Entries that it reports as missing may have been purged meanwhile.
    pub fn scrub_replica(&self, key: ReplicaKey, from: Index, done: SurveyDone) {
        self.shared.scrub_replica(key, from, done);
    }

    /// All replicas that are not retired.
    pub fn replicas(&self) -> Vec<ReplicaKey> {
        self.shared.lock().keys()
    }

    /// The replicas of one group: more than one while a newer one replaces an older one.
    pub fn replicas_of(&self, group: LogId) -> Vec<ReplicaKey> {
        self.shared.lock().keys_of(group)
    }

    /// The id of the entry at `index`; also of the last purged one. `None` if
    /// there is no such entry.
    ///
    /// # Errors
    /// [`JournalError::Index`] when the entry's segment is sealed and the index
    /// cannot be read.
    pub fn entry_id(&self, key: ReplicaKey, index: Index) -> Result<Option<EntryId>, JournalError> {
        let located = self.shared.lock().locate(key, index);
        Ok(match located {
            Located::Nowhere => None,
            Located::Known(id) => Some(id),
            Located::Indexed => {
                let frame = index::frame_of(self.shared.kv.as_ref(), key, index)?;
                frame.and_then(|frame| frame.entry_id(index))
            }
        })
    }

    /// Returns whether entries in full segments can be found. They cannot while the
    /// key-value store fails, or while the index in it is rebuilt.
    pub fn can_read_index(&self) -> bool {
        let failed = index::indexed(self.shared.kv.as_ref()).err();
        failed.is_none_or(|error| !error.is_transient())
    }

    /// Reads entries of `range`: at most `max_bytes` of payload, but at least one entry
    /// if there is any. A read from the disk ends with a whole frame if it can, and may end early among scattered ones.
    /// Entries are returned at once if they are in memory, else on the
    /// disk's read lane. For reads of the node itself: these go before reads of clients,
    /// and are never refused because others wait. Returns the ticket of a read that may
    /// wait.
    pub fn read(&self, key: ReplicaKey, range: Range<Index>, max_bytes: u64, done: ReadDone) -> Option<ReadTicket> {
        self.shared.read(ReadClass::Internal, key, range, max_bytes, done)
    }

    /// Reads entries that no commit depends on, as [`read`](Self::read) does. The read
    /// [yields to commits](Self::yield_to_commits).
    pub fn read_in_background(
        &self,
        key: ReplicaKey,
        range: Range<Index>,
        max_bytes: u64,
        done: ReadDone,
    ) -> Option<ReadTicket> {
        self.shared.read(ReadClass::Background, key, range, max_bytes, done)
    }

    /// Reads entries for a client, as [`read_in_background`](Self::read_in_background) does. Refused with
    /// [`ReadError::Overloaded`] while [`MAX_WAITING_CLIENT_READS`] wait for the disk.
    pub fn read_for_client(
        &self,
        key: ReplicaKey,
        range: Range<Index>,
        max_bytes: u64,
        done: ReadDone,
    ) -> Option<ReadTicket> {
        self.shared.read(ReadClass::Client, key, range, max_bytes, done)
    }

    /// Drops a read that still waits for the disk, with its callback. Does
    /// nothing once it has begun.
    pub fn cancel_read(&self, ticket: ReadTicket) {
        self.shared.reads.cancel(ticket);
    }

    /// Lets the reads of clients and those in the background pause from now on, while they delay commits. `clock`
    /// times the commits. The journal has no timer: after each call of `on_pause`, the caller must call
    /// [`resume_reads`](Self::resume_reads).
    pub fn yield_to_commits(&self, clock: Arc<dyn Clock>, on_pause: Hook) {
        self.shared.hooks.read_pause.set(on_pause);
        self.shared.set_yielding(Some(clock));
    }

    /// Starts the reads whose pause has ended. If some still pause, it returns the time after which it must be called
    /// again.
    pub fn resume_reads(&self) -> Option<Duration> {
        self.shared.resume_reads()
    }

    /// Ends all pauses of reads for good, so that [`resume_reads`](Self::resume_reads) need not be called any more.
    pub fn stop_yielding(&self) {
        self.shared.set_yielding(None);
    }

    /// Number of reads that wait for the disk.
    pub fn waiting_reads(&self) -> WaitingReads {
        self.shared.reads.waiting()
    }

    /// The last entry that is on stable storage with all before it.
    pub fn durable(&self, key: ReplicaKey) -> Option<EntryId> {
        self.shared.lock().replica(key)?.durable
    }

    /// Size of staged data that is not durable yet, in bytes of the journal. Callers use
    /// it for back-pressure.
    pub fn staged_bytes(&self) -> u64 {
        self.shared.lock().committer.staged_bytes()
    }

    /// Checks the free space of the file system, and recovers the key-value store if it
    /// has failed. The node calls this periodically; the journal itself checks the space
    /// before it prepares a segment.
    ///
    /// # Errors
    /// If the file system does not report its free space.
    pub fn check_space(&self) -> std::io::Result<()> {
        self.shared.check_space()
    }

    /// The free space, if it was too low at the last check. The journal still accepts
    /// writes that fit into prepared segments, so callers must check this before appends
    /// that can wait.
    pub fn low_space(&self) -> Option<LowSpace> {
        self.shared.lock().low_space
    }

    /// Size of all segments, and the free space above the low-space mark if that is known, in
    /// bytes. Other files count as of the last [check](Self::check_space).
    pub fn used_and_spare_bytes(&self) -> (u64, Option<u64>) {
        let state = self.shared.lock();
        let used = state.used_bytes();
        (used, state.capacity.map(|capacity| capacity.saturating_sub(used)))
    }

    /// Returns whether entries of these lengths in bytes may be appended for another node.
    /// They may unless space is low.
    pub fn has_room(&self, lengths: &[u64], urgency: Urgency) -> bool {
        self.shared.has_room(lengths, urgency)
    }

    /// Bytes of entries that one replica may have in flight to a journal. A single entry may be larger. Entries in
    /// flight arrive even after space has become low, so the prepared segments leave room for them.
    pub fn window_bytes(&self) -> u64 {
        self.shared.config.segment_bytes / 8
    }

    /// Disk space of the journal. Reads the disk.
    ///
    /// # Errors
    /// If the reserve files cannot be measured.
    pub fn bytes(&self) -> std::io::Result<JournalBytes> {
        self.shared.bytes()
    }

    /// Memory in use. Exact between two operations of the disk.
    pub fn footprint(&self) -> Footprint {
        let frame_cache_bytes = self.shared.sweeps.cached_bytes();
        let expected_readers = self.shared.sweeps.expected_readers();
        Footprint { frame_cache_bytes, expected_readers, ..self.shared.lock().footprint() }
    }

    /// Writes a mark if the last commit has none, so that later damage to it is not
    /// mistaken for a torn write. The node calls this 10 ms after the last activity.
    pub fn mark_idle(&self) {
        self.shared.lock().step(Event::MarkWanted);
        self.shared.drive();
    }

    /// Takes a step towards freeing the oldest segments, if they are mostly dead. Without this call, they would
    /// wait until another segment is full. The node calls it periodically while it writes little.
    pub fn collect_quietly(&self) {
        self.shared.collect_quietly();
    }

    /// Takes one short step towards bringing the small entries of each log together, on the background lane. `now` is
    /// a time of a monotonic clock. Nothing is sorted without this call, and the pauses between calls limit the share
    /// of the disk that it takes.
    pub fn sort(&self, now: Duration, expires_soon: ExpiresSoon, done: SortDone) {
        self.shared.sort(now, expires_soon, done);
    }

    /// Sets the callback after each commit that still needs a mark.
    pub fn set_activity_hook(&self, hook: Hook) {
        self.shared.hooks.activity.set(hook);
    }

    /// Sets the callback that is called once if the journal stops.
    pub fn set_failed_hook(&self, hook: FailedHook) {
        self.shared.hooks.failed.set(hook);
    }

    /// Sets the callback for detected damage: of a replica without known damage, or
    /// detected again. It is called from any thread; [`damaged`](Self::damaged) lists the
    /// replicas. The node must repair or retire them: until then their segments are not
    /// reclaimed.
    pub fn set_damage_hook(&self, hook: Hook) {
        self.shared.hooks.damage.set(hook);
    }

    /// Sets the callback for the moment when a segment can be prepared again, after
    /// writes were refused because none could. [`low_space`](Self::low_space) is up to
    /// date after the next [`check_space`](Self::check_space).
    pub fn set_space_hook(&self, hook: Hook) {
        self.shared.hooks.space.set(hook);
    }

    /// Sets the callback after a segment was sealed and before the index is flushed. It
    /// is called on the background lane.
    pub fn set_seal_hook(&self, hook: Hook) {
        self.shared.hooks.seal.set(hook);
    }

    /// Counters since the journal was opened.
    pub fn counters(&self) -> Counters {
        self.shared.lock().counters
    }

    /// Writes all staged data and a final mark, and flushes the index. Later writes are
    /// refused.
    pub fn close(&self, done: Done) {
        let staged = self.shared.lock().close(done);
        self.proceed(staged);
    }
}

/// State that the clones of a journal share. Each part of the journal adds its methods.
struct Shared {
    state: Mutex<JournalState>,
    disk: Arc<dyn Disk>,
    /// Key-value store of the index.
    kv: Arc<dyn Kv>,
    /// The same store as `kv`, with access to its recovery.
    store: Arc<IndexStore>,
    random: Arc<dyn Random>,
    config: JournalConfig,
    owner: Owner,
    files: SegmentFiles,
    hooks: Hooks,
    reads: ReadQueue,
    span_buffers: read::buffers::SpanBuffers,
    sweeps: read::sweep::Sweeps,
    /// Number of the last commit on stable storage.
    last_commit: Arc<AtomicU64>,
    /// Completed writes to segments that are being prepared.
    prepare_writes: AtomicU64,
    /// Changed only on the background lane once the journal is open.
    background: Mutex<Background>,
}

/// State of the background lane.
struct Background {
    manifest: Manifest,
    /// True if a segment could not be indexed. Until it is, no segment is reclaimed or
    /// relocated; a restart scans from there.
    index_behind: bool,
    gc: GcState,
    sorter: Sorter,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, JournalState> {
        self.state.lock()
    }

    fn background(&self) -> MutexGuard<'_, Background> {
        self.background.lock()
    }
}

impl Background {
    /// Segments that may be reclaimed without sealing another one first, in order.
    fn reclaimable(&self) -> Vec<Segment> {
        let segments = self.manifest.segments.iter().copied();
        segments.take_while(|segment| self.gc.is_before_last_indexed(segment.id)).collect()
    }
}
