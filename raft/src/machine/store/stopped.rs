//! State of a replica that does not run: for reads of a sleeping log, and for the
//! recovery of a cluster.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use openraft::{EntryPayload, StoredMembership as RaftStoredMembership};
use quipu_protocol::{Index, NodeId};
use quipu_storage::Kv;
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};

use super::{Shared, compaction};
use crate::log_store::{self, LogStore};
use crate::machine::Machine;
use crate::machine::saved::SavedState;
use crate::types::entry::{self, Membership};
use crate::types::{self, Member, StoredMembership};

/// Largest cost of the entries that are applied to load a state, in bytes.
pub(super) const MAX_LOAD_BYTES: u64 = 1 << 20;

impl<M: Machine> Shared<M> {
    /// Loads the state after the last entry that the journal has as committed. Writes nothing.
    /// `machine` has applied nothing.
    ///
    /// # Errors
    /// Fails if the journal or Kv cannot be read. It also fails if the saved state is far behind the journal: the
    /// caller then has to start the replica, which saves a newer state.
    pub async fn committed_state(
        machine: M,
        journal: &Journal,
        kv: Arc<dyn Kv>,
        key: ReplicaKey,
    ) -> io::Result<Arc<Self>> {
        let log = LogStore::new(key, journal.clone(), MAX_LOAD_BYTES);
        let shared = Self::open(&log, machine, kv, u64::MAX).await.map_err(io::Error::other)?;
        shared.apply_stored_before(shared.unapplied().end).await?;
        Ok(shared)
    }

    /// Indexes of the entries that the journal has as committed, and that are not applied.
    pub(super) fn unapplied(&self) -> Range<Index> {
        let after = |entry: Option<EntryId>| entry.map_or(Index::new(0), |entry| entry.index.next());
        let committed = self.journal.replica(self.key).and_then(|held| held.committed);
        after(self.last_applied())..after(committed)
    }

    /// Reads and applies the entries before `end`. Fails if they cost more than [`MAX_LOAD_BYTES`].
    pub(super) async fn apply_stored_before(&self, end: Index) -> io::Result<()> {
        let end = end.get();
        let mut next = self.last_applied().map_or(0, |applied| applied.index.next().get());
        while next < end {
            let read = log_store::read(&self.journal, self.key, next..end, MAX_LOAD_BYTES);
            let entries = read.await.map_err(io::Error::other)?;
            if entries.first().is_none_or(|first| first.id.index.get() != next) {
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("entry {next} is gone")));
            }
            for stored in entries {
                if self.state.read().unsaved > MAX_LOAD_BYTES {
                    return Err(io::Error::other("the saved state is far behind the journal"));
                }
                let id = stored.id;
                self.apply(entry::from_stored(stored)?)?;
                self.applied.send_replace(Some(id));
                next += 1;
            }
        }
        Ok(())
    }

    /// Membership as of the last applied entry.
    pub fn membership(&self) -> StoredMembership {
        self.state.read().membership.clone()
    }

    /// The last membership in the journal, committed or not. Reads the entries that are not applied.
    pub async fn newest_membership(&self, journal: &Journal) -> io::Result<StoredMembership> {
        let key = self.key();
        let mut newest = self.membership();
        let end = journal.replica(key).and_then(|held| held.last).map_or(0, |last| last.index.next().get());
        let mut next = self.applied.borrow().map_or(0, |applied| applied.index.next().get());
        while next < end {
            let entries = log_store::read(journal, key, next..end, MAX_LOAD_BYTES).await.map_err(io::Error::other)?;
            if entries.first().is_none_or(|first| first.id.index.get() != next) {
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("entry {next} is gone")));
            }
            for stored in entries {
                let entry = entry::from_stored(stored)?;
                if let EntryPayload::Membership(membership) = entry.payload {
                    newest = RaftStoredMembership::new(Some(entry.log_id), membership);
                }
                next += 1;
            }
        }
        Ok(newest)
    }

    /// Applies all entries in the journal, committed or not, and writes nothing. `machine` has applied nothing.
    ///
    /// Returns the result of `look` on the state after the committed entries, the state after all entries, and the
    /// last membership. The returned state has been told the replica's compaction point.
    pub async fn replay_all<T>(
        machine: M,
        journal: &Journal,
        kv: Arc<dyn Kv>,
        key: ReplicaKey,
        look: impl FnOnce(&M) -> T,
    ) -> io::Result<(T, M, StoredMembership)> {
        let mut state = machine.blank();
        let log = LogStore::new(key, journal.clone(), MAX_LOAD_BYTES);
        let opened = Self::open(&log, machine, kv, u64::MAX).await.map_err(io::Error::other)?;
        let applied = *opened.applied.borrow();
        let snapshot = opened.state.read().machine.snapshot();
        let saved = applied.map(|applied| SavedState { applied, membership: opened.membership(), snapshot });
        let held = journal.replica(key).unwrap_or_default();
        let committed = Self::advance(&mut state, journal, key, saved, held.committed).await?;
        let committed_view = look(&state);
        let last = Self::advance(&mut state, journal, key, committed, held.last).await?;
        if let Some(in_journal) = compaction::load(journal, key).await? {
            state.compaction_point_moved(&in_journal.snapshot).map_err(io::Error::other)?;
        }
        Ok((committed_view, state, last.map(|last| last.membership).unwrap_or_default()))
    }

    /// Applies the entries after `from` up to `to`, if there are any, and installs the result in `state`.
    async fn advance(
        state: &mut M,
        journal: &Journal,
        key: ReplicaKey,
        from: Option<SavedState>,
        to: Option<EntryId>,
    ) -> io::Result<Option<SavedState>> {
        let saved = match to.filter(|to| from.as_ref().is_none_or(|from| from.applied.index < to.index)) {
            Some(to) => Some(Self::replay_into(state.blank(), journal, key, from, to, None).await?),
            None => from,
        };
        if let Some(saved) = &saved {
            state.install(&saved.snapshot).map_err(io::Error::other)?;
        }
        Ok(saved)
    }

    /// State after the last entry in the journal, committed or not. `machine` has applied nothing.
    pub async fn last_state(machine: M, journal: &Journal, key: ReplicaKey) -> io::Result<M> {
        let mut state = machine.blank();
        let saved = compaction::load(journal, key).await?;
        Self::advance(&mut state, journal, key, saved, journal.replica(key).and_then(|held| held.last)).await?;
        Ok(state)
    }

    /// Replaces the state, in a single write. The replica becomes the only member of its group, on
    /// `node`. Its former entries can be purged.
    pub async fn replace_state(state: &M, journal: &Journal, key: ReplicaKey, node: NodeId) -> io::Result<()> {
        let held = journal.replica(key).unwrap_or_default();
        let last = held.last.max(held.snapshot).unwrap_or_default();
        let applied = EntryId { index: last.index.next(), ..last };
        let members = BTreeMap::from([(key.replica.get(), Member { node })]);
        let membership = RaftStoredMembership::new(Some(types::log_id(applied)), Membership::from(members));
        let saved = SavedState { applied, membership, snapshot: state.snapshot() };
        log_store::save_snapshot(journal, key, applied, saved.encode().into()).await
    }
}
