//! Implements openraft's traits for a [`Shared`] machine.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use quipu_protocol::environment::BoxFuture;
use quipu_storage::Kv;
use quipu_storage::journal::EntryId;
use tokio::sync::watch;

use super::{Shared, SnapshotMetaOf, SnapshotOf};
use crate::log_store::LogStore;
use crate::machine::{CompactionPoint, LoadError, Machine};
use crate::types::{self, AnyReply, RaftLogId, StoredMembership, TypeConfig};

/// Calls that openraft makes to a machine, without the machine's type.
///
/// openraft is generic over its state machine. With one type for all groups, its code is compiled
/// once instead of once for each kind of group.
trait ErasedMachine: Send + Sync {
    fn applied_state(&self) -> (Option<RaftLogId>, StoredMembership);
    fn apply(&self, entry: types::Entry) -> io::Result<AnyReply>;
    /// Publishes the last applied entry, and saves the state if that is due.
    fn end_of_batch(&self, applied: Option<EntryId>);
    fn install<'a>(&'a self, meta: &'a SnapshotMetaOf, snapshot: &'a Bytes) -> BoxFuture<'a, io::Result<()>>;
    /// Snapshot at the machine's compaction point; `None` before the first entry.
    fn current_snapshot(&self) -> BoxFuture<'_, io::Result<Option<SnapshotOf>>>;
    /// Returns the snapshot of [`current_snapshot`](Self::current_snapshot), and makes sure that the journal has
    /// it, because the log may be purged up to it next. Before the first entry, it returns a blank machine's
    /// snapshot.
    fn build_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotOf>>;
}

impl<M: Machine> ErasedMachine for Shared<M> {
    fn applied_state(&self) -> (Option<RaftLogId>, StoredMembership) {
        let state = self.state.read();
        (state.applied, state.membership.clone())
    }

    fn apply(&self, entry: types::Entry) -> io::Result<AnyReply> {
        Self::apply(self, entry)
    }

    fn end_of_batch(&self, applied: Option<EntryId>) {
        if applied.is_some() {
            self.applied.send_replace(applied);
        }
        if let Err(error) = self.save_state_if_due() {
            tracing::warn!(key = %self.key, %error, "a state is not saved; the next start may have to apply more");
        }
    }

    fn install<'a>(&'a self, meta: &'a SnapshotMetaOf, snapshot: &'a Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(Self::install(self, meta, snapshot))
    }

    fn current_snapshot(&self) -> BoxFuture<'_, io::Result<Option<SnapshotOf>>> {
        Box::pin(self.snapshot())
    }

    fn build_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotOf>> {
        Box::pin(async {
            let snapshot = self.snapshot().await?;
            if let (CompactionPoint::Applied, Some(snapshot)) = (M::COMPACTION_POINT, &snapshot)
                && let Some(at) = &snapshot.meta.last_log_id
            {
                // The log may be purged up to here next.
                self.compact_to(types::entry_id(at)).await?;
            }
            let blank_snapshot = || self.state.read().machine.blank().snapshot();
            Ok(snapshot.unwrap_or_else(|| Snapshot { meta: SnapshotMeta::default(), snapshot: blank_snapshot() }))
        })
    }
}

/// State machine that openraft uses for a [`Machine`].
pub struct MachineStore {
    machine: Arc<dyn ErasedMachine>,
    /// Never sends. Dropping it closes the channels that [`Self::dropped`] has returned.
    alive: watch::Sender<()>,
}

impl MachineStore {
    /// Loads the saved state of a replica from `kv` into `machine`, which has applied nothing.
    /// `log` contains the replica's entries.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub async fn open<M: Machine>(
        log: &LogStore,
        machine: M,
        kv: Arc<dyn Kv>,
        save_state_bytes: u64,
    ) -> Result<Self, LoadError> {
        Ok(Self::of(Shared::open(log, machine, kv, save_state_bytes).await?))
    }

    /// Wraps a machine that others read as well.
    pub(crate) fn of<M: Machine>(machine: Arc<Shared<M>>) -> Self {
        Self { machine, alive: watch::Sender::default() }
    }

    /// Returns a channel that closes once openraft does not change the machine any more.
    pub(crate) fn dropped(&self) -> watch::Receiver<()> {
        self.alive.subscribe()
    }
}

impl RaftStateMachine<TypeConfig> for MachineStore {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        Ok(self.machine.applied_state())
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut applied = None;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            applied = Some(types::entry_id(&entry.log_id()));
            let reply = self.machine.apply(entry)?;
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        self.machine.end_of_batch(applied);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        SnapshotBuilder { machine: Arc::clone(&self.machine) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf, snapshot: Bytes) -> Result<(), io::Error> {
        self.machine.install(meta, &snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        self.machine.current_snapshot().await
    }
}

/// Builds snapshots at the machine's compaction point.
pub struct SnapshotBuilder {
    machine: Arc<dyn ErasedMachine>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        self.machine.build_snapshot().await
    }
}
