//! A log's state: a pure function of its committed entries.
//!
//! # Invariants
//! - Offsets are contiguous: every accepted batch starts at the end.
//! - Time is the log's own ([`GroupTime`]), made of the stamps that leaders put into
//!   commands. No clock is read.
//!
//! [`apply`](Machine::apply) passes each command to the module of its name: `append`, `trim`, `queues`, `checkpoints`,
//! `archive` or `restore`. `retention` and `rewrite_plan` change nothing: a leader uses them to decide which commands to propose.
//!
//! The *compaction point* is the entry up to which a snapshot replaces the Raft log, so that entries can be purged. It
//! is unrelated to *key compaction*, which removes superseded records and is planned in `rewrite_plan`.

mod append;
mod archive;
mod checkpoints;
mod queues;
mod restore;
mod retained;
pub(super) mod retention;
mod rewrite_plan;
mod snapshot;
mod transactions;
mod trim;

pub use retained::{HoldUsage, Retained};
pub use retention::Retention;
pub use rewrite_plan::{Due, Work};

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use quipu_formats::{peer, stored};
use quipu_protocol::batch::{BatchKind, LogChecksum, Producer};
use quipu_protocol::lossless::{self, Undecodable};
use quipu_protocol::{CheckpointId, Offset, OffsetRange, ProducerEpoch, ProducerId, Sequence, Timestamp, WriterEpoch};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::{CompactionPoint, GroupLevel, GroupTime, Machine, MachineError, NodeLevel, Purgeable, Row};
use quipu_raft::types::{CommandOutcome, CursorAnswer, Hold, ImportRefusal, LogReply};
use quipu_storage::Kv;
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::aborted::{self, Aborted};
use super::archive::{Archive, ArchiveState};
use super::checkpoints::LogCheckpoints;
use super::chunk_owners::ChunkOwners;
use super::cursors::Cursors;
use super::offsets::{OffsetRow, RecentRows, saved_from};
use super::pins::PinSequence;
use super::producers::Producers;
use super::times::TimeIndex;
use super::writer::{Writer, WriterStatus};
use crate::participant::Participant;

/// The state of one log.
#[derive(Debug, Default)]
pub struct LogMachine {
    level: GroupLevel,
    /// First offset that has not been trimmed.
    start: Offset,
    /// Offset that the next record gets.
    end: Offset,
    /// Log time, by which producers, cursors, holds and uploads expire.
    time: GroupTime,
    producers: Producers,
    /// The transactions that are open in this log.
    transactions: Participant,
    /// The aborted transactions, whose records are hidden from readers.
    aborted: Aborted,
    writer: Writer,
    cursors: Cursors,
    checkpoints: LogCheckpoints,
    archive: ArchiveState,
    /// Source of the ids of uploads and rewrites.
    pins: PinSequence,
    /// New uploads get ids above this number, which a recovery or a restore has set.
    numbered_after: u64,
    /// Id of the restore that has filled the log; 0 for none.
    restored_by: u64,
    /// True if appends require a writer epoch. Set when the log is created, and therefore equal on
    /// all replicas.
    exclusive: bool,
    /// Size of all appended batches in bytes.
    bytes: u64,
    history: History,
    /// Index for the search by timestamp.
    times: TimeIndex,
    /// True once a batch with an append time was appended. It stays so when the log's setting is turned off.
    has_append_times: bool,
    /// The most recent offset rows. Not part of the state.
    rows: RecentRows,
    /// Start of this replica's copy of the log. Not part of the state.
    local_start: LocalStart,
    /// Size of the commands that were applied since a snapshot was installed or Raft last purged entries, in bytes. Not
    /// part of the state.
    bytes_since_purge: u64,
}

/// Compares the state, which is equal on all replicas.
impl PartialEq for LogMachine {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            level,
            start,
            end,
            time,
            producers,
            transactions,
            aborted,
            writer,
            cursors,
            checkpoints,
            archive,
            pins,
            numbered_after,
            restored_by,
            exclusive,
            bytes,
            history,
            times,
            has_append_times,
            rows: _,
            local_start: _,
            bytes_since_purge: _,
        } = self;
        (start, end, time, bytes, times) == (&other.start, &other.end, &other.time, &other.bytes, &other.times)
            && *level == other.level
            && *restored_by == other.restored_by
            && *history == other.history
            && *has_append_times == other.has_append_times
            && (transactions, aborted.last) == (&other.transactions, other.aborted.last)
            && (producers, writer, cursors) == (&other.producers, &other.writer, &other.cursors)
            && (archive, pins) == (&other.archive, &other.pins)
            && (checkpoints, numbered_after, exclusive) == (&other.checkpoints, &other.numbered_after, &other.exclusive)
    }
}

/// Facts about the log's past that a backup needs. The times are by the leader's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct History {
    /// Checksum of all batches that were ever appended.
    checksum: LogChecksum,
    /// Time of the last append.
    appended_at: Timestamp,
    /// Time of the last trim that has moved the start.
    trimmed_at: Timestamp,
    /// Time at which a restore has ended; 0 if the log was not restored.
    restored_at: Timestamp,
    /// End of the records that came from a backup; 0 if the log was not restored.
    restored_end: Offset,
}

/// The first offset that a replica still has in its journal. Each replica purges its entries at its own pace.
#[derive(Clone, Copy, Debug, Default)]
struct LocalStart {
    offset: Offset,
    /// Size of all batches before `offset`, in bytes.
    bytes: u64,
}

/// Name of a command in errors.
const COMMAND: &str = "a log's command";

/// Upper bound of the number with which a recovered log continues. Larger values are corrupt.
const MAX_RECOVERED_NUMBER: u64 = 1 << 61;

/// Initial capacity for an entry's batches. Entries with more batches take longer to decode.
const USUAL_BATCHES: usize = 64;

/// Size of the commands after which a log without records is checked for purgeable entries.
const EMPTY_STEP_BYTES: u64 = 64 << 10;

impl LogMachine {
    /// A log that has never been appended to.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a log that requires a writer epoch if it is `exclusive`.
    pub fn with_exclusive(exclusive: bool) -> Self {
        Self { exclusive, ..Self::default() }
    }

    /// Makes a new state that of a replica on the node with this level.
    #[must_use]
    pub fn on(self, node: NodeLevel) -> Self {
        Self { level: GroupLevel::on(node), ..self }
    }

    /// Current writer of the log.
    pub fn writer(&self) -> WriterStatus {
        self.writer.status()
    }

    /// Cursors of the log.
    pub fn cursors(&self) -> &Cursors {
        &self.cursors
    }

    /// Checkpoints and uploads of the log.
    pub fn checkpoints(&self) -> &LogCheckpoints {
        &self.checkpoints
    }

    /// Archive of the log, which is empty before the first rewrite.
    pub fn archive(&self) -> &Archive {
        self.archive.current()
    }

    pub(super) fn archive_state(&self) -> &ArchiveState {
        &self.archive
    }

    /// The checkpoints, uploads, archive and rewrite whose chunks the replicas have to keep.
    pub fn chunk_owners(&self) -> ChunkOwners {
        ChunkOwners::of(self.pins, &self.checkpoints, &self.archive)
    }

    /// Returns true if the id `upload` has been issued, and no upload with it is running.
    pub(super) fn has_upload_ended(&self, upload: CheckpointId) -> bool {
        self.pins.last() >= upload.into() && self.checkpoints.expiry(upload).is_none()
    }

    /// Range from the log's start to its end.
    pub fn range(&self) -> OffsetRange {
        OffsetRange::new(self.start, self.end)
    }

    /// Readable range on this replica. It begins after the log's start only while this replica
    /// applies the entries after its snapshot.
    pub fn local_range(&self) -> OffsetRange {
        let lacks_records = self.local_start.offset > self.start.max(self.archive().end());
        OffsetRange::new(if lacks_records { self.local_start.offset } else { self.start }, self.end)
    }

    /// First offset that is read from the journal.
    pub(super) fn journal_start(&self) -> Offset {
        self.start.max(self.archive().end()).max(self.local_start.offset)
    }

    /// Size of all appended batches in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Upper bound of the records' timestamps; `None` if the log is empty.
    pub(super) fn newest_timestamp(&self) -> Option<Timestamp> {
        if self.start == self.end {
            return None;
        }
        let kept_spans = self.archive().outline.iter().filter(|span| span.end > self.start.get());
        let archived = kept_spans.map(|span| Timestamp::new(span.newest)).max();
        archived.max(self.times.newest())
    }

    /// First block of rows that may contain a record at or after the time `at`, limited to offsets
    /// from `from` on.
    pub(super) fn block_with(&self, from: Offset, at: Timestamp) -> Option<Range<Offset>> {
        self.times.find(from, at, self.end)
    }

    /// Returns true if some batches may have an append time in place of their producers' timestamps.
    pub(super) fn has_append_times(&self) -> bool {
        self.has_append_times
    }

    /// Holds that are active at the current log time, by cursor.
    pub fn holds(&self) -> Vec<Hold> {
        let mut holds: Vec<Hold> = self.cursors.holds().chain(self.checkpoints.holds()).collect();
        holds.sort_by(|one, other| one.cursor.cmp(&other.cursor));
        holds
    }

    /// Log time: never goes back.
    pub fn time(&self) -> Timestamp {
        self.time.now()
    }

    pub(super) fn log_time(&self) -> GroupTime {
        self.time
    }

    /// Size of the producers that the log remembers, in slots.
    pub fn producer_slots(&self) -> usize {
        self.producers.slots()
    }

    pub(super) fn has_room_to_resolve(&self, id: ProducerId, user: &str) -> bool {
        self.producers.has_room_to_resolve(id, user)
    }

    pub(super) fn recent_rows(&self) -> &RecentRows {
        &self.rows
    }

    /// Returns the offset row that contains `offset`, from memory or from Kv. Archived offsets have no rows any more,
    /// so a row is made up for them from the archive's outline.
    pub(super) fn row(&self, offset: Offset, kv: &dyn Kv, key: ReplicaKey) -> Result<OffsetRow, MachineError> {
        if offset < self.archive().end() {
            self.archived_row(offset, kv, key)
        } else {
            self.journal_row(offset, kv, key)
        }
    }

    fn journal_row(&self, offset: Offset, kv: &dyn Kv, key: ReplicaKey) -> Result<OffsetRow, MachineError> {
        let missing = |reason: String| MachineError::new("the row of an offset", reason);
        let row = match self.rows.from(offset, 1) {
            Some(rows) => rows.into_iter().next(),
            None => {
                let until = self.rows.first().unwrap_or(self.end);
                let rows = saved_from(kv, key, offset, until, 1).map_err(|error| missing(error.to_string()))?;
                rows.into_iter().next()
            }
        };
        let row = row.filter(|row| row.base <= offset && offset < row.end());
        row.ok_or_else(|| missing(format!("there is none for offset {offset}")))
    }

    /// Prepares the state for a command: advances log time, and ends expired producers, holds and uploads.
    fn begin_entry(&mut self, command: &stored::LogCommand) {
        self.time.advance(Stamp { at: Timestamp::new(command.stamp), steady_ms: command.steady_ms });
        let unissued = (command.unissued_producer > 0).then_some(ProducerId::new(command.unissued_producer));
        self.producers.begin_entry(ProducerId::new(command.next_producer), unissued);
        let open = self.transactions.open();
        self.producers.expire(self.time.now(), |id| open.contains_key(&id.get()));
        self.cursors.expire_holds(self.time.now());
        self.checkpoints.expire(self.time.now());
    }

    /// Removes expired cursors, except those that the entry names: a late command renews its
    /// cursor with its generation, instead of creating a new one.
    fn expire_cursors(&mut self, entry: &stored::AppendBatches) {
        let carried =
            entry.conditions.iter().flat_map(|conditions| &conditions.cursors).map(|commit| commit.cursor.as_str());
        let named = entry.commands.iter().map(|command| command.cursor.as_str()).chain(carried).collect();
        self.cursors.expire(self.time.now(), entry.cursor_expiry_ms, &named);
    }

    /// Executes the commands that an entry contains besides its batches.
    fn run_commands(&mut self, commands: Vec<stored::CursorCommand>) -> Result<Vec<CommandOutcome>, MachineError> {
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            self.cursors.count(command.encoded_len());
            let outcome = match command.action.ok_or_else(|| unknown("a command to a cursor"))? {
                stored::cursor_command::Action::Queue(to_queue) => {
                    Ok(CursorAnswer::Queue(self.run_queue_command(&command.cursor, to_queue, &command.user)?))
                }
                action => self.cursors.run(command.cursor, action, &command.user, self.range(), self.time.now()),
            };
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    /// Settles the outcome of an append: if it was not applied, it never will be.
    fn resolve(&mut self, append: &stored::Resolve) -> Result<LogReply, MachineError> {
        let epoch = i16::try_from(append.producer_epoch).map_err(|error| MachineError::new(COMMAND, error))?;
        if append.producer_id <= 0 || append.sequence < 0 || epoch < 0 {
            return Err(MachineError::new(COMMAND, "no producer has such an append"));
        }
        let producer = Producer {
            id: ProducerId::new(append.producer_id),
            epoch: ProducerEpoch::new(epoch),
            sequence: Sequence::new(append.sequence),
        };
        Ok(LogReply::Resolved(self.producers.resolve(producer, self.time.now(), &append.user)))
    }
}

/// Decodes a command. Every replica does this for every entry, and again when it purges entries. Most commands append
/// many batches, so their list gets its capacity in advance, and is not copied as it grows.
fn decode(command: Bytes) -> Result<stored::LogCommand, prost::DecodeError> {
    use stored::log_command::Command;
    let prepared = stored::AppendBatches { batches: Vec::with_capacity(USUAL_BATCHES), ..Default::default() };
    let mut decoded = stored::LogCommand { command: Some(Command::Append(prepared)), ..Default::default() };
    decoded.merge(command.clone())?;
    match &decoded.command {
        // Without batches, this may be the prepared append itself, left in place by a command of an unknown kind. A
        // plain decoding tells the two apart.
        Some(Command::Append(append)) if append.batches.is_empty() => stored::LogCommand::decode(command),
        _ => Ok(decoded),
    }
}

/// Returns `number`, unless it is so large that ids which count on from it could overflow.
fn check_id_headroom(number: u64) -> Result<u64, MachineError> {
    if number > MAX_RECOVERED_NUMBER {
        return Err(MachineError::new("a log's recovery", format!("{number} is above {MAX_RECOVERED_NUMBER}")));
    }
    Ok(number)
}

/// Error for a command without a kind. One of an unknown kind has ended the node before, as an unknown field.
fn unknown(what: &'static str) -> MachineError {
    MachineError::new(what, "it has no kind")
}

impl Machine for LogMachine {
    type Reply = LogReply;

    const COMPACTION_POINT: CompactionPoint = CompactionPoint::Trimmed;
    const PACES_COPIES: bool = true;

    fn blank(&self) -> Self {
        Self { level: self.level.blank(), ..Self::with_exclusive(self.exclusive) }
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<LogReply, MachineError> {
        use stored::log_command::Command;
        self.bytes_since_purge += command.len() as u64;
        let command = self.level.decode(COMMAND, command, decode)?;
        self.begin_entry(&command);
        if let Some(claimed) = command.writer_epoch
            && let Err(mismatch) = self.writer.confirm(WriterEpoch::new(claimed))
        {
            return Ok(LogReply::EpochMismatch(mismatch));
        }
        let is_of_writer = command.writer_epoch.is_some();
        match command.command {
            Some(Command::Append(append)) => {
                self.expire_cursors(&append);
                // The commands to cursors come before the batches, because they have waited longer.
                let commands = self.run_commands(append.commands)?;
                let outcomes = self.append(id, &append.batches, append.conditions)?;
                Ok(LogReply::Append(outcomes, commands))
            }
            Some(Command::Trim(trim)) => Ok(self.trim(&trim)),
            Some(Command::Checkpoint(command)) => self.run_checkpoint_command(command, is_of_writer),
            Some(Command::Archive(command)) => self.run_archive_command(command),
            Some(Command::Import(import)) => {
                // The leader has checked that its own build knows all fields of the backup's state.
                if lossless::decode::<stored::LogState>(import.state.clone()) == Err(Undecodable::UnknownField) {
                    return Err(self.level.unknown_field("the state of a backup"));
                }
                // A client has sent that state. If it is invalid, only this command fails.
                let outcome = self.import(&import).map_err(|error| ImportRefusal { reason: error.to_string() });
                Ok(LogReply::Imported(outcome))
            }
            Some(Command::Recover(recovery)) => self.recover(&recovery),
            Some(Command::ReleaseHold(release)) => {
                self.cursors.count(release.encoded_len());
                Ok(LogReply::Released(self.cursors.release(&release.cursor, release.number)))
            }
            Some(Command::AcquireWriter(request)) => {
                let now = self.time.by_clock(self.time.now());
                let former_epoch = self.writer.status().epoch;
                let outcome = self.writer.acquire(request, self.end, now);
                if self.writer.confirm(former_epoch).is_err() {
                    self.checkpoints.end_uploads_of_writer();
                }
                match outcome {
                    Ok(acquired) => Ok(LogReply::Acquired(acquired)),
                    Err(mismatch) => Ok(LogReply::EpochMismatch(mismatch)),
                }
            }
            Some(Command::ReleaseWriter(stored::ReleaseWriter { request_id })) => {
                self.writer.release(&request_id);
                Ok(LogReply::None)
            }
            Some(Command::Resolve(append)) => self.resolve(&append),
            None => Err(unknown(COMMAND)),
        }
    }

    fn snapshot(&self) -> Bytes {
        self.level.encode_snapshot(&self.to_state())
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        let mut level = self.level.blank();
        let state = level.decode(snapshot::WHAT, snapshot, stored::LogState::decode)?;
        *self = Self { level, exclusive: self.exclusive, ..Self::from_state(state)? };
        Ok(())
    }

    fn rows(&self) -> Vec<Row> {
        self.rows.unsaved().into_iter().chain(self.aborted.unsaved()).collect()
    }

    fn saved(&mut self, applied: EntryId) {
        self.rows.saved(applied.index);
        self.aborted.saved(applied.index);
    }

    fn reach(&self) -> u64 {
        self.end.get()
    }

    /// Changes whenever Raft may be able to purge more entries: after a trim, and at intervals while the journal has no
    /// readable record.
    fn purge_trigger(&self) -> (u64, u64) {
        let is_empty = self.start.max(self.archive().end()) == self.end;
        (self.start.get(), if is_empty { self.bytes_since_purge / EMPTY_STEP_BYTES } else { 0 })
    }

    fn has_records(command: &Bytes) -> bool {
        let command = stored::LogCommand::decode(command.clone()).ok().and_then(|command| command.command);
        let Some(stored::log_command::Command::Append(append)) = command else { return false };
        // Workers have to go on while a disk is full, because only finished jobs can be trimmed.
        let is_to_queue =
            |command: &stored::CursorCommand| matches!(command.action, Some(stored::cursor_command::Action::Queue(_)));
        if append.batches.is_empty() && append.commands.iter().any(is_to_queue) {
            return false;
        }
        // An entry with only the marker of a transaction does not count as records. It has to be accepted on a full
        // disk, because no trim passes an open transaction.
        !matches!(&append.batches[..], [batch] if BatchKind::of(batch) == BatchKind::Control)
    }

    fn still_needed(&self) -> Option<peer::Retained> {
        let owners = stored::LogState {
            start: self.start.get(),
            end: self.end.get(),
            checkpoints: self.checkpoints.snapshot(),
            archive: self.archive.snapshot(),
            last_pin: self.pins.last().get(),
            ..stored::LogState::default()
        };
        Some(peer::Retained { applied: 0, start: self.start.get(), chunk_owners: owners.encode_to_vec().into() })
    }

    fn purgeable(&self, kv: &dyn Kv, key: ReplicaKey, start: u64) -> Result<Option<Purgeable>, MachineError> {
        let start = Offset::new(start).clamp(self.start, self.end);
        if start == self.end {
            // All entries can be purged: none contains a retained record, and the snapshot includes the cursors and the
            // writer. `bytes_since_purge` starts at 0 after a restart, so the size of the records serves as a lower
            // bound.
            let bytes = self.bytes_since_purge.max(self.bytes.saturating_sub(self.local_start.bytes));
            return Ok((bytes > 0).then_some(Purgeable { first_needed: None, bytes }));
        }
        if start <= self.local_start.offset {
            return Ok(None);
        }
        let row = self.journal_row(start, kv, key)?;
        let bytes = row.position.saturating_sub(self.local_start.bytes);
        Ok(Some(Purgeable { first_needed: Some(row.entry.index), bytes }))
    }

    /// Records that Raft has purged the entries up to `snapshot`. Returns the keys of the rows that are now obsolete.
    fn compaction_point_moved(&mut self, snapshot: &Bytes) -> Result<Vec<Range<[u8; 8]>>, MachineError> {
        let state = snapshot::decode(snapshot)?;
        let local_start = LocalStart { offset: Offset::new(state.end), bytes: state.bytes };
        // A newer snapshot may have been installed meanwhile.
        if local_start.offset < self.local_start.offset {
            return Ok(Vec::new());
        }
        self.local_start = local_start;
        self.bytes_since_purge = 0;
        let offset_rows = 0_u64.to_be_bytes()..state.end.to_be_bytes();
        let mut obsolete_rows = vec![offset_rows];
        if state.last_abort > 0 {
            obsolete_rows.push(aborted::key_of(0)..aborted::key_of(state.end));
        }
        Ok(obsolete_rows)
    }
}

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod cursor_tests;
#[cfg(test)]
pub(super) mod hold_tests;
#[cfg(test)]
mod queue_tests;
#[cfg(test)]
mod tests;
