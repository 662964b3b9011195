//! Read access to the applied state of a log's replica, whether that runs or not.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::{
    CheckpointId, CursorName, DiskHold, LogConfig, Offset, OffsetRange, ReplicaId, RetentionDelay, Timestamp, lossless,
    v1,
};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::Membership;
use quipu_raft::machine::{MachineError, Shared};
use quipu_raft::types::RewriteId;
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};
use quipu_storage::{Kv, KvError};

use super::archive::Archive;
use super::archived::{ArchiveAccess, Archived};
use super::checkpoints::LogCheckpoints;
use super::chunk_owners::ChunkOwners;
use super::machine::Due;
use super::offsets::RowsError;
use super::{
    CursorView, Hold, HoldUsage, Holder, Isolation, LogMachine, LogRange, ProducerState, ReadError, ReadResult,
    Retained, Retention, SeekResult, WriterStatus, read, seek,
};

/// Records and cursors of a log, as far as one replica has applied them. The view of a
/// running replica follows it until it stops.
#[derive(Clone)]
pub struct LogView {
    pub(super) state: Arc<Shared<LogMachine>>,
    pub(super) journal: Journal,
    pub(super) kv: Arc<dyn Kv>,
    pub(super) clock: NodeClock,
    pub(super) archives: ArchiveAccess,
    /// The reasons why this leader cannot store dead letters, by the cursors of their queues.
    pub(super) dead_letter_problems: Arc<Mutex<BTreeMap<String, String>>>,
}

/// The time of an append.
#[derive(Clone, Copy, Debug)]
pub struct AppendTime {
    /// In log time.
    pub log: Timestamp,
    /// Time that the leader's clock showed.
    pub clock: Timestamp,
}

impl LogView {
    /// Loads the view of a replica that does not run. `machine` has applied nothing.
    pub async fn load(
        key: ReplicaKey,
        machine: LogMachine,
        journal: Journal,
        kv: Arc<dyn Kv>,
        clock: NodeClock,
        archives: ArchiveAccess,
    ) -> io::Result<Self> {
        let state = Shared::committed_state(machine, &journal, Arc::clone(&kv), key).await?;
        Ok(Self { state, journal, kv, clock, archives, dead_letter_problems: Arc::default() })
    }

    /// Group and id of the replica.
    pub fn key(&self) -> ReplicaKey {
        self.state.key()
    }

    /// Last applied entry.
    pub fn applied(&self) -> Option<EntryId> {
        *self.state.applied().borrow()
    }

    /// Membership as of the last applied entry.
    pub fn membership(&self) -> Membership {
        Membership::of(&self.state.membership())
    }

    /// Voters in the last membership, committed or not, of a replica that does not run.
    pub async fn newest_voters(&self) -> io::Result<Vec<BTreeSet<ReplicaId>>> {
        Ok(Membership::of(&self.state.newest_membership(&self.journal).await?).voters)
    }

    /// True if the key-value store may have lost rows that this view needs.
    pub fn lacks_rows(&self) -> bool {
        self.state.lacks_rows()
    }

    /// True if entries of at least `step` bytes can be purged.
    pub fn has_purgeable(&self, step: u64) -> bool {
        self.state.has_purgeable(step)
    }

    /// Returns the time until a leader on this node may have work of its own, unless the log changes: zero if it has
    /// work now, and `None` if it never will. A sleeping log is woken for that work.
    ///
    /// The work is a trim, a rewrite of the archive for key compaction or tiering, the end of an expired upload, the
    /// check of an open transaction, or the timers and dead letters of a queue.
    pub fn until_leader_has_work(&self, config: &LogConfig) -> Result<Option<Duration>, ReadError> {
        // An open transaction may have missed its marker. The running leader then finds out by asking the coordinator,
        // so the log must not sleep.
        if self.state.view(|log| !log.transactions().open().is_empty()) {
            return Ok(Some(Duration::ZERO));
        }
        let trim = self.view_rows(|log| log.until_trim(config, &self.clock, &*self.kv, self.key()))?;
        let rewrite = match self.next_rewrite(config)? {
            Due::Now(_) => Some(Duration::ZERO),
            Due::After(wait) => Some(wait),
            Due::Never => None,
        };
        let upload_expiry = self.uploads().into_iter().map(|(_, left)| left).min();
        let queues = self.state.view(|log| log.until_queue_work(self.clock.stamp()));
        Ok([trim, rewrite, upload_expiry, queues].into_iter().flatten().min())
    }

    /// The next rewrite of the archive that a leader has to make under `config`, or the time until one may be due.
    pub fn next_rewrite(&self, config: &LogConfig) -> Result<Due, ReadError> {
        self.view_rows(|log| log.next_rewrite(config, self.archives.step_bytes, &self.clock, &*self.kv, self.key()))
    }

    /// The log's archive, as of the last entry applied here.
    pub fn archive(&self) -> Archive {
        self.state.view(|log| log.archive().clone())
    }

    /// The rewrite that may replace the archive, as of the last entry applied here.
    pub fn running_rewrite(&self) -> Option<RewriteId> {
        self.state.view(|log| log.archive_state().running_rewrite())
    }

    /// The first rewrite that may have left unused objects in the store; `None` if no sweep is needed.
    pub fn unswept_since(&self) -> Option<RewriteId> {
        self.state.view(|log| log.archive_state().unswept_since())
    }

    /// The records before this offset are only in the object store.
    pub fn tiered_end(&self) -> Offset {
        self.state.view(|log| Offset::new(log.archive().stored_end))
    }

    /// End of the records that came from a backup; 0 if the log was not restored.
    pub fn restored_end(&self) -> Offset {
        self.state.view(LogMachine::restored_end)
    }

    /// The part of the log that key compaction has changed.
    pub fn compaction(&self) -> v1::KeyCompaction {
        self.archive().compaction()
    }

    /// Permits the purge of the entries before `end`: this node has fsynced an archive with their records.
    pub fn on_archive_stored(&self, end: Offset) {
        self.state.on_archived(end.get());
    }

    /// Returns an upper bound of the records' timestamps; `None` if the log is empty. Reads nothing from the disk.
    pub fn newest_timestamp(&self) -> Option<Timestamp> {
        self.state.view(LogMachine::newest_timestamp)
    }

    /// Returns the time at which the record at `offset` was appended. A trimmed offset stands for the log's first
    /// record. Returns the present time if `offset` is `None`, or if the log has no record there.
    pub fn times_of(&self, offset: Option<Offset>) -> Result<AppendTime, ReadError> {
        let stamp = self.clock.stamp();
        self.view_rows(|log| {
            let range = log.range();
            match offset.map(|offset| offset.max(range.start())) {
                Some(offset) if range.contains(offset) => {
                    let row = log.row(offset, &*self.kv, self.key())?;
                    Ok(AppendTime { log: row.time, clock: row.clock })
                }
                _ => Ok(AppendTime { log: log.log_time().at(stamp), clock: stamp.at }),
            }
        })
    }

    /// Returns the append time in the stored batch that begins at `base`. Returns `None` if the batch has none, or if
    /// it is no longer on this node. Reads nothing in a log that has never had append times.
    pub async fn append_time_of(&self, base: Offset) -> Option<Timestamp> {
        if !self.state.view(LogMachine::has_append_times) || base < self.tiered_end() {
            return None;
        }
        let read = self.read_as(Isolation::Uncommitted, base, 1).await.ok()?;
        // After key compaction, the read may begin with a later batch.
        let batch = read.batches.first().filter(|batch| batch.base_offset() == Ok(base))?;
        let header = BatchHeader::parse_sparse(batch.shared()).ok()?;
        header.has_append_time.then_some(header.max_timestamp)
    }

    /// The running uploads, and the time until each expires. Only an entry ends one that has expired.
    pub fn uploads(&self) -> Vec<(CheckpointId, Duration)> {
        self.state.view(|log| {
            let left = |id| {
                let ms =
                    log.checkpoints().expiry(id)?.get().saturating_sub(log.log_time().at(self.clock.stamp()).get());
                Some((id, Duration::from_millis(u64::try_from(ms).unwrap_or_default())))
            };
            log.checkpoints().running().into_iter().filter_map(left).collect()
        })
    }

    /// Readable range of the log, as of the last entry applied here.
    pub fn range(&self) -> OffsetRange {
        self.state.view(LogMachine::range)
    }

    /// Like [`range`](Self::range), with the last stable offset.
    pub fn log_range(&self) -> LogRange {
        self.state.view(LogMachine::log_range)
    }

    /// Keys of the transactions that are open in the log.
    pub fn open_transactions(&self) -> Vec<v1::TransactionKey> {
        self.state.view(|machine| machine.transactions().keys())
    }

    /// The producers that the log remembers.
    pub fn producer_states(&self) -> Vec<ProducerState> {
        self.state.view(LogMachine::producer_states)
    }

    /// Reads applied batches, starting with the one that contains `from`. Returns about
    /// `max_bytes` and at least one batch, or none at the last stable offset.
    pub async fn read(&self, from: Offset, max_bytes: u64) -> Result<ReadResult, ReadError> {
        self.read_as(Isolation::Committed, from, max_bytes).await
    }

    /// Like [`read`](Self::read), but with a choice of `isolation`.
    pub async fn read_as(&self, isolation: Isolation, from: Offset, max_bytes: u64) -> Result<ReadResult, ReadError> {
        let Self { state, journal, kv, .. } = self;
        loop {
            let archived = self.archived();
            let read = if (archived.range.start()..archived.archive.end()).contains(&from) {
                Box::pin(archived.read(from, max_bytes)).await
            } else {
                read::read(state, journal, &**kv, from, max_bytes, isolation).await
            };
            // A failed read is repeated if a rewrite has moved the records meanwhile.
            if read.is_ok() || self.archive().rewrite() == archived.archive.rewrite() {
                return read.map(|read| ReadResult { compaction: archived.archive.compaction, ..read });
            }
        }
    }

    /// Announces that the log will soon be read from `from` on, so that reads of other logs fetch its scattered entries
    /// along with their own. Returns true if that can happen. Reads rows, but no records.
    pub fn announce_read(&self, isolation: Isolation, from: Offset) -> bool {
        let is_in_journal = from >= self.state.view(LogMachine::journal_start);
        is_in_journal && read::announce(&self.state, &self.journal, &*self.kv, from, isolation)
    }

    /// Finds the first record at or after the time `at`. A batch's records are decompressed to at
    /// most `max_decompressed_bytes`.
    ///
    /// # Errors
    /// When the stored records cannot be read.
    pub async fn seek(&self, at: Timestamp, max_decompressed_bytes: usize) -> Result<SeekResult, ReadError> {
        let Self { state, journal, kv, .. } = self;
        loop {
            let archived = self.archived();
            let found = match Box::pin(archived.seek(at, max_decompressed_bytes)).await {
                Ok(None) => seek::seek(state, journal, &**kv, archived.archive.end(), at, max_decompressed_bytes).await,
                Ok(record) => Ok(SeekResult { record, range: *archived.range }),
                Err(error) => Err(error),
            };
            if found.is_ok() || self.archive().rewrite() == archived.archive.rewrite() {
                return found;
            }
        }
    }

    fn archived(&self) -> Archived<'_> {
        self.state.view(|log| Archived {
            access: &self.archives,
            key: self.key(),
            archive: log.archive().clone(),
            range: log.log_range(),
        })
    }

    /// Calls `look` with the log's cursors as of the last entry applied here.
    pub fn local_cursors<T>(&self, look: impl FnOnce(CursorView<'_>) -> T) -> T {
        self.state.view(|log| look(CursorView::of(log)))
    }

    /// Describes the log's queues as of the last entry applied here. Reads offset rows, but no records.
    pub fn local_queues(&self) -> Vec<v1::QueueDescription> {
        let mut queues = self.state.view(|log| log.describe_queues(self.clock.stamp()));
        for queue in &mut queues {
            let cursor = format!("{}{}", CursorName::QUEUES, queue.name);
            if queue.unstored_dead_letters > 0 {
                queue.dead_letter_problem = self.dead_letter_problems.lock().get(&cursor).cloned().unwrap_or_default();
            }
            if queue.waiting + queue.delayed + queue.locked + queue.unstored_dead_letters > 0 {
                let appended = self.times_of(Some(Offset::new(queue.position))).ok();
                let age = appended.map(|appended| self.clock.stamp().at.get().saturating_sub(appended.clock.get()));
                queue.oldest_age_ms = age.map(|age| u64::try_from(age).unwrap_or_default());
            }
        }
        queues
    }

    /// Returns the number of jobs that a worker could get from the queue whose position is `cursor`, as of the last entry
    /// applied here; `None` without such a queue.
    pub fn available_jobs(&self, cursor: &CursorName) -> Option<u64> {
        self.state.view(|log| log.available_jobs(cursor))
    }

    /// Returns true if `holder` numbers its locks, and has some in the queue whose position is `cursor`.
    pub fn has_locks(&self, cursor: &CursorName, holder: Holder) -> bool {
        self.state.view(|log| log.has_locks(cursor, holder))
    }

    /// Checkpoints and uploads of the log as of the last entry applied here.
    pub fn local_checkpoints(&self) -> LogCheckpoints {
        self.state.view(|log| log.checkpoints().clone())
    }

    /// Returns true if this replica has applied the end of `upload`: its commit, its abort or its expiry.
    pub fn has_upload_ended(&self, upload: CheckpointId) -> bool {
        self.state.view(|log| log.has_upload_ended(upload))
    }

    /// Everything that needs chunks, as of the last entry applied here.
    pub fn local_chunk_owners(&self) -> ChunkOwners {
        self.state.view(LogMachine::chunk_owners)
    }

    /// Like [`local_chunk_owners`](Self::local_chunk_owners), but prefers a newer report from the leader.
    ///
    /// The leader sends that report to a replica whose disk is too full for new entries, so that the replica can still
    /// delete chunks. A report that cannot be decoded is ignored.
    pub fn newest_chunk_owners(&self) -> ChunkOwners {
        let applied = self.applied().map(|id| id.index.get());
        if let Some(reported) = self.state.reported()
            && Some(reported.applied) > applied
            && let Ok(state) = lossless::decode::<stored::LogState>(reported.chunk_owners)
            && let Ok(owners) = ChunkOwners::from_snapshot(state)
        {
            return owners;
        }
        self.local_chunk_owners()
    }

    /// The log's writer, as far as this replica knows.
    pub fn local_writer(&self) -> WriterStatus {
        self.state.view(LogMachine::writer)
    }

    /// Size of the readable batches in the journal, in bytes; 0 if the rows cannot be read.
    pub fn record_bytes(&self) -> u64 {
        self.view_rows(|log| log.bytes_from(log.journal_start(), &*self.kv, self.key())).unwrap_or_default()
    }

    /// Size of the batches with these `offsets` in bytes. Both ends are rounded down to the first
    /// offset of an entry. Reads offset rows, but no records.
    ///
    /// # Errors
    /// If the offsets are out of range, or the rows cannot be read.
    pub fn bytes_of(&self, offsets: OffsetRange) -> Result<u64, ReadError> {
        self.view_rows(|log| {
            let range = log.local_range();
            let from = |offset| log.bytes_from(offset, &*self.kv, self.key());
            if offsets.start() < range.start() || offsets.end() > range.end() {
                return Ok(Err(ReadError::OutOfRange { range }));
            }
            Ok(Ok(from(offsets.start())?.saturating_sub(from(offsets.end())?)))
        })?
    }

    /// Size of the readable range, as of the last entry applied here. Reads offset rows, but no
    /// records.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn retained(&self) -> Result<Retained, ReadError> {
        let Self { state, kv, .. } = self;
        let applied = *state.applied().borrow();
        self.view_rows(|log| log.retained(applied, &**kv, state.key()))
    }

    /// Holds that have not expired, as of the last entry applied here, with the records that each one
    /// keeps. Reads offset rows, but no records.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn hold_usages(&self) -> Result<Vec<HoldUsage>, ReadError> {
        let Self { state, kv, clock, .. } = self;
        let now = clock.stamp();
        let usages = self.view_rows(|log| log.hold_usages(log.log_time().at(now), &**kv, state.key()))?;
        Ok(usages.into_iter().map(|usage| HoldUsage { hold: self.by_clock(usage.hold), ..usage }).collect())
    }

    /// Size of the readable batches in the journal, in bytes. If one hold keeps more than half of that, returns the
    /// size that it keeps, and the hold.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn disk_usage(&self) -> Result<(u64, Option<DiskHold>), ReadError> {
        let Self { state, kv, clock, .. } = self;
        let now = clock.stamp();
        let (bytes, hold) = self.view_rows(|log| log.disk_usage(log.log_time().at(now), &**kv, state.key()))?;
        let Some(hold) = hold else { return Ok((bytes, None)) };
        let Hold { cursor, until, .. } = self.by_clock(hold);
        Ok((bytes, Some(DiskHold { cursor, until })))
    }

    /// Reports a delay if records are past their retention age by this node's clock, but not yet in log time.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn retention_delay(&self, config: &LogConfig) -> Result<Option<RetentionDelay>, ReadError> {
        let Self { state, kv, clock, .. } = self;
        let Some(age) = Retention::of(config).age else { return Ok(None) };
        let now = clock.stamp();
        self.view_rows(|log| log.retention_delay(age, now, &**kv, state.key()))
    }

    /// Calls `look`, which may read offset rows, with the log's state. If it fails while Kv has lost rows, the error is
    /// [`KvError::Lost`]. That error is temporary, because the rows are written again.
    pub(super) fn view_rows<T>(
        &self,
        look: impl FnOnce(&LogMachine) -> Result<T, MachineError>,
    ) -> Result<T, ReadError> {
        let state = &self.state;
        state.view(look).map_err(|error| {
            if state.lacks_rows() { RowsError::Kv(KvError::Lost).into() } else { ReadError::storage(error) }
        })
    }

    /// Size of all batches ever appended, in bytes.
    pub fn appended_bytes(&self) -> u64 {
        self.state.view(LogMachine::bytes)
    }

    /// Converts the expiry of `hold` to the leader's clock.
    fn by_clock(&self, hold: Hold) -> Hold {
        Hold { until: self.state.view(LogMachine::log_time).by_clock(hold.until), ..hold }
    }

    pub(super) fn all_by_clock(&self, holds: Vec<Hold>) -> Vec<Hold> {
        holds.into_iter().map(|hold| self.by_clock(hold)).collect()
    }
}
