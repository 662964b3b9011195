//! Connects a [`Machine`] to openraft, and saves its state in Kv.
//!
//! # Invariants
//! - `saved state <= fsynced entries of this replica`. Applied entries may be ahead of the local
//!   disk, because a majority of other replicas can commit them. If Kv were ahead of the journal
//!   after a crash, the start would take the missing entries for purged ones.
//! - The snapshot in the journal, which other replicas may receive, stands at the machine's
//!   compaction point ([`CompactionPoint`]).
//! - `purged <= snapshot in the journal`. Kv may lose its data at any time, and its errors
//!   never stop the replica.
//! - A state in Kv has all rows through its applied entry. Rows that Kv has lost are rewritten
//!   ([`Shared::restore_rows`]) before a newer state is saved.

mod adapter;
mod compaction;
mod reapply;
mod stopped;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{Snapshot, SnapshotMeta};
use openraft::{EntryPayload, StoredMembership as RaftStoredMembership};
use parking_lot::{Mutex, RwLock};
use quipu_protocol::Index;
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};
use quipu_storage::{Batch, Kv, KvError};
use tokio::sync::{Notify, watch};

use super::saved::{self, SavedState};
use super::{CompactionPoint, LoadError, Machine};
use crate::log_store::{self, Durable, LogStore};
use crate::points::replica_point;
use crate::traces::Traces;
use crate::types::{self, AnyReply, RaftLogId, StoredMembership, TypeConfig};

pub use adapter::{MachineStore, SnapshotBuilder};

/// Cost of applying an entry again, in addition to its bytes. It limits the number of small
/// entries, and of rows in memory, between two saves of the state.
const ENTRY_COST: u64 = 512;

/// A saved state becomes a [milestone](saved) if the entries since the last one have cost this multiple of its size.
/// Milestones then add about 0.4 % to the size of a log.
const COST_PER_MILESTONE_BYTE: u64 = 256;

/// A replica's machine, shared by openraft's worker and the readers of its state.
pub struct Shared<M> {
    pub(super) key: ReplicaKey,
    pub(super) journal: Journal,
    pub(super) kv: Arc<dyn Kv>,
    save_state_bytes: u64,
    pub(super) state: RwLock<AppliedState<M>>,
    /// Cost of the entries that were applied since the last snapshot.
    pub(super) since_compaction: AtomicU64,
    /// Size of the last snapshot in bytes.
    pub(super) snapshot_bytes: AtomicU64,
    applied: watch::Sender<Option<EntryId>>,
    durable: watch::Receiver<Durable>,
    /// Records the spans of traced entries.
    traces: Option<Traces>,
    /// Index of the journal's last entry when the replica started. Entries up to it are not traced again.
    traced_after: u64,
    /// Locked for each write, so that states reach Kv in order.
    pub(super) saving: Mutex<Saving>,
    /// Notified when a caller needs rows that Kv has lost.
    lacks_rows: Notify,
    /// The newest report of a leader, which a follower gets while its disk is nearly full.
    reported: Mutex<Option<quipu_formats::peer::Retained>>,
    /// Notified when the log's start in such a report, or `archived_end`, has grown.
    reported_trim: Notify,
    /// Offset before which this node has the records outside of the journal.
    archived_end: AtomicU64,
}

pub(super) struct AppliedState<M> {
    pub(super) machine: M,
    pub(super) applied: Option<RaftLogId>,
    pub(super) membership: StoredMembership,
    /// Cost of the entries that were applied since the last state was prepared for Kv.
    unsaved: u64,
    /// Cost of the entries between the last milestone, or the replica's start, and the last prepared state.
    since_milestone: u64,
    /// True while a command is being applied. It stays true if the machine panics during that.
    is_changing: bool,
}

impl<M> AppliedState<M> {
    /// Returns the machine, for reading.
    ///
    /// # Panics
    /// If the machine has panicked. Its state must then be neither read nor saved.
    fn intact(&self) -> &M {
        assert!(!self.is_changing, "the machine panicked while it was applied");
        &self.machine
    }
}

/// Progress of saving the state in Kv.
pub(super) struct Saving {
    /// Last entry that the state in Kv reflects.
    pub(super) saved: Option<EntryId>,
    /// A state that waits for its entries to be on stable storage.
    pending: Option<(EntryId, Batch)>,
    /// Value of [`Kv::losses`] at the time when Kv last had every row through `saved`.
    pub(super) losses: u64,
}

impl<M: Machine> Shared<M> {
    /// Loads the saved state of a replica from `kv` into `machine`, which has applied nothing.
    /// `log` contains the replica's entries.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub(crate) async fn open(
        log: &LogStore,
        mut machine: M,
        kv: Arc<dyn Kv>,
        save_state_bytes: u64,
    ) -> Result<Arc<Self>, LoadError> {
        let key = log.key();
        let journal = log.journal().clone();
        let in_journal = compaction::load(&journal, key).await.map_err(|error| LoadError::Snapshot(Arc::new(error)))?;
        let compaction_point = in_journal.as_ref().map(|saved| saved.applied);
        // The count of losses is read first, so that a loss during the load is noticed afterwards.
        let losses = kv.losses();
        // A state in Kv that is older than the snapshot in the journal is ignored. Kv may have lost the newer one.
        let saved = SavedState::load(&*kv, key)??
            .filter(|saved| compaction_point.is_none_or(|at| at.index <= saved.applied.index));
        let in_kv = saved.as_ref().map(|saved| saved.applied);
        let journal_snapshot = in_journal.as_ref().map(|saved| saved.snapshot.clone());
        let saved = saved.or(in_journal);
        let mut membership = StoredMembership::default();
        let applied = saved.as_ref().map(|saved| saved.applied);
        if let Some(saved) = saved {
            let entry_in_journal = journal.entry_id(key, saved.applied.index)?;
            // An installed snapshot is in the journal before the entries up to it are purged. After
            // a crash between the two, openraft notices the gap as it starts, and purges then.
            if entry_in_journal != Some(saved.applied) && compaction_point != Some(saved.applied) {
                let last = journal.replica(key).and_then(|state| state.last);
                return Err(LoadError::MetadataAhead { applied: saved.applied, last });
            }
            machine.install(&saved.snapshot)?;
            machine.saved(saved.applied);
            membership = saved.membership;
        }
        if let Some(snapshot) = &journal_snapshot {
            machine.compaction_point_moved(snapshot)?;
        }
        let state = AppliedState {
            machine,
            applied: applied.map(types::log_id),
            membership,
            unsaved: 0,
            since_milestone: 0,
            is_changing: false,
        };
        let last = journal.replica(key).and_then(|state| state.last);
        Ok(Arc::new(Self {
            key,
            journal,
            kv,
            save_state_bytes,
            state: RwLock::new(state),
            since_compaction: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(journal_snapshot.map_or(0, |snapshot| snapshot.len() as u64)),
            applied: watch::channel(applied).0,
            durable: log.durable(),
            // Entries that the journal already has are applied again, and are not traced again.
            traces: log.traces().cloned(),
            traced_after: last.map_or(0, |last| last.index.get()),
            saving: Mutex::new(Saving { saved: in_kv, pending: None, losses }),
            lacks_rows: Notify::new(),
            reported: Mutex::default(),
            reported_trim: Notify::new(),
            archived_end: 0.into(),
        }))
    }

    /// Calls `look` with the machine as of the last entry applied here. No entry is applied meanwhile.
    pub fn view<T>(&self, look: impl FnOnce(&M) -> T) -> T {
        look(self.state.read().intact())
    }

    /// Group and id of this replica.
    pub fn key(&self) -> ReplicaKey {
        self.key
    }

    /// Position of the snapshot in the journal, if entries before it are not purged yet.
    pub(crate) fn unpurged(&self) -> Option<EntryId> {
        let held = self.journal.replica(self.key)?;
        held.snapshot.filter(|snapshot| held.purged.is_none_or(|purged| purged.index < snapshot.index))
    }

    /// Last entry that was purged.
    pub(crate) fn purged(&self) -> Option<Index> {
        Some(self.journal.replica(self.key)?.purged?.index)
    }

    /// Returns a watch of the last applied entry, which changes after each batch of entries and each installed
    /// snapshot. Its value is `None` before the first entry.
    pub fn applied(&self) -> watch::Receiver<Option<EntryId>> {
        self.applied.subscribe()
    }

    pub(crate) fn last_applied(&self) -> Option<EntryId> {
        *self.applied.borrow()
    }

    /// Saves the state in Kv as far as stable storage allows. A state that has to wait is written
    /// by a later call.
    pub(crate) fn save_state(&self) -> Result<(), KvError> {
        let mut saving = self.saving.lock();
        // The first round writes a state that has waited, and the second one the current state.
        for _ in 0..2 {
            if saving.pending.is_none() {
                saving.pending = self.prepare_save(&saving);
            }
            let Some((applied, _)) = saving.pending else { return Ok(()) };
            if !self.is_durable(applied) {
                return Ok(());
            }
            let (_, batch) = saving.pending.take().expect("a state is pending");
            // If the write fails, the batch is dropped. The next save includes its rows.
            match self.kv.write(batch) {
                Err(KvError::Lost) => {
                    self.lacks_rows.notify_one();
                    return Ok(());
                }
                written => written?,
            }
            replica_point!("state-saved", self.key, Some(applied));
            assert!(saving.saved < Some(applied), "saved {:?} went back to {applied:?}", saving.saved);
            saving.saved = Some(applied);
            self.state.write().machine.saved(applied);
        }
        Ok(())
    }

    /// Encodes the current state and its new rows as a batch for Kv. Returns `None` if that state is saved already,
    /// or if no entry has been applied.
    fn prepare_save(&self, saving: &Saving) -> Option<(EntryId, Batch)> {
        let mut state = self.state.write();
        let applied = state.applied.as_ref().map(types::entry_id)?;
        if saving.saved == Some(applied) {
            return None;
        }
        state.since_milestone += state.unsaved;
        state.unsaved = 0;
        let saved = SavedState { applied, membership: state.membership.clone(), snapshot: state.intact().snapshot() };
        let rows = state.machine.rows();
        let mut batch = Batch::new();
        if M::COMPACTION_POINT == CompactionPoint::Trimmed {
            // The write has to fail if Kv has lost earlier rows. The next start would otherwise find this state,
            // and assume that all its rows exist.
            batch.expect_losses(saving.losses);
            if state.since_milestone >= COST_PER_MILESTONE_BYTE * saved.snapshot.len() as u64 {
                state.since_milestone = 0;
                saved.write_milestone(self.key, &mut batch);
            }
        }
        saved.write(self.key, rows, &mut batch);
        Some((applied, batch))
    }

    /// Returns true if Kv may lack rows that it had. If so, they are rewritten soon.
    pub fn lacks_rows(&self) -> bool {
        let lacks = M::COMPACTION_POINT == CompactionPoint::Trimmed && self.saving.lock().losses != self.kv.losses();
        if lacks {
            self.lacks_rows.notify_one();
        }
        lacks
    }

    /// Waits until a caller needs rows that Kv has lost.
    pub(crate) async fn rows_are_needed(&self) {
        self.lacks_rows.notified().await;
    }

    /// Returns true if the entries through `applied` in this replica's journal are on stable
    /// storage.
    ///
    /// If an entry is durable whose term and index are both at least those of `applied`, then `applied` is durable
    /// too: it is committed, so no newer log lacks it. After an installed snapshot, `applied` may lie beyond the
    /// journal's last entry. Only the entries that the journal has count then.
    fn is_durable(&self, applied: EntryId) -> bool {
        let Some(held) = self.journal.replica(self.key).and_then(|state| state.last) else { return true };
        let through = held.min(applied);
        let durable = self.journal.durable(self.key);
        durable.is_some_and(|durable| durable.term >= through.term && durable.index >= through.index)
    }

    /// Saves the state in Kv, and waits until stable storage allows that.
    pub(crate) async fn settle(&self) -> io::Result<()> {
        let mut durable = self.durable.clone();
        loop {
            if let Err(error) = &*durable.borrow_and_update() {
                return Err(io::Error::other(error.clone()));
            }
            self.save_state().map_err(io::Error::other)?;
            if self.saving.lock().pending.is_none() {
                return Ok(());
            }
            if durable.changed().await.is_err() {
                return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the log store is gone"));
            }
        }
    }

    /// Saves the state if enough was applied since the last time, or if a state waits.
    fn save_state_if_due(&self) -> Result<(), KvError> {
        let due = self.state.read().unsaved >= self.save_state_bytes;
        if due || self.saving.lock().pending.is_some() { self.save_state() } else { Ok(()) }
    }

    /// Applies the next entry, and returns the machine's reply if the entry is a command.
    fn apply(&self, entry: types::Entry) -> io::Result<AnyReply> {
        let mut state = self.state.write();
        let log_id = entry.log_id();
        let found = log_id.index;
        let next = state.applied.map_or(0, |applied| applied.index + 1);
        assert!(found == next, "entry {found} was applied where entry {next} is next");
        let cost = ENTRY_COST + command_bytes(&entry.payload);
        let reply = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                state.membership = RaftStoredMembership::new(Some(log_id), membership);
                None
            }
            EntryPayload::Normal(command) => {
                let body = command.body();
                let traces = self.traces.as_ref().filter(|_| log_id.index > self.traced_after);
                let traced = traces.and_then(|traces| Some((traces, Traces::proposed_by(&body)?, traces.now())));
                state.is_changing = true;
                let reply = state.machine.apply(types::entry_id(&log_id), &body);
                state.is_changing = false;
                let reply = reply.map_err(io::Error::other)?;
                if let Some((traces, proposed_by, start)) = traced {
                    traces.record_step(types::entry_id(&log_id), proposed_by, "apply", start);
                }
                Some(Box::new(reply) as _)
            }
        };
        state.unsaved += cost;
        self.since_compaction.fetch_add(cost, Ordering::Relaxed);
        state.applied = Some(log_id);
        replica_point!("entry-applied", self.key, Some(types::entry_id(&log_id)));
        Ok(reply)
    }

    /// Replaces the state by a snapshot: first in the journal, because openraft purges the entries
    /// up to it next, then in Kv and in memory.
    async fn install(&self, meta: &SnapshotMetaOf, snapshot: &Bytes) -> io::Result<()> {
        // Decoded before the journal has it: a replica with an unreadable snapshot could never
        // start again.
        let mut machine = self.state.read().machine.blank();
        machine.install(snapshot).map_err(io::Error::other)?;
        // After a snapshot, the replica has no entries before it.
        machine.compaction_point_moved(snapshot).map_err(io::Error::other)?;
        if let Some(at) = meta.last_log_id.as_ref().map(types::entry_id) {
            let saved =
                SavedState { applied: at, membership: meta.last_membership.clone(), snapshot: snapshot.clone() };
            log_store::save_snapshot(&self.journal, self.key, at, saved.encode().into()).await?;
            quipu_protocol::point!("snapshot-kept");
        }
        self.replace(meta, machine, snapshot);
        Ok(())
    }

    /// Replaces the state by `machine`, in which `snapshot` was installed.
    fn replace(&self, meta: &SnapshotMetaOf, machine: M, snapshot: &Bytes) {
        let mut saving = self.saving.lock();
        let mut state = self.state.write();
        state.machine = machine;
        self.since_compaction.store(0, Ordering::Relaxed);
        state.applied = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        state.unsaved = 0;
        let applied = meta.last_log_id.as_ref().map(types::entry_id);
        let mut batch = Batch::new();
        saved::forget(self.key, &mut batch);
        if let Some(applied) = applied {
            let saved = SavedState { applied, membership: state.membership.clone(), snapshot: snapshot.clone() };
            saved.write(self.key, Vec::new(), &mut batch);
        }
        // Earlier rows are not needed any more.
        *saving = Saving { saved: applied, pending: None, losses: self.kv.losses() };
        if let Err(error) = self.kv.write(batch) {
            // The journal has the state. The next start ignores an older one in Kv.
            tracing::warn!(key = %self.key, %error, "a snapshot is not saved in the metadata store yet");
            saving.saved = None;
        }
        quipu_protocol::point!("snapshot-installed");
        self.applied.send_replace(applied);
    }

    /// Snapshot at the machine's compaction point. `None` before the first entry, where it would
    /// save the receiver nothing.
    async fn snapshot(&self) -> io::Result<Option<SnapshotOf>> {
        let (last_log_id, last_membership, snapshot) = match M::COMPACTION_POINT {
            CompactionPoint::Trimmed => {
                let Some(saved) = compaction::load(&self.journal, self.key).await? else { return Ok(None) };
                (Some(types::log_id(saved.applied)), saved.membership, saved.snapshot)
            }
            CompactionPoint::Applied => {
                let state = self.state.read();
                (state.applied, state.membership.clone(), state.intact().snapshot())
            }
        };
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(last_log_id.is_some().then_some(Snapshot { meta, snapshot }))
    }
}

/// Size of a command in bytes; 0 for other entries.
fn command_bytes(payload: &EntryPayload<types::Command, openraft::Membership<u64, types::Member>>) -> u64 {
    if let EntryPayload::Normal(command) = payload { command.length() as u64 } else { 0 }
}

type SnapshotMetaOf = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
type SnapshotOf = openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>;
