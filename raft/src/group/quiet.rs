//! Finds out if a replica has work left, and stops it so that it can start again at once.

use std::time::Duration;

use quipu_storage::journal::EntryId;

use super::{Group, Role};
use crate::log_store;
use crate::machine::Machine;

impl<M: Machine> Group<M> {
    /// Returns the last entry if `last == durable == applied`, it is of the current term, and
    /// nothing is left to compact.
    pub fn quiet_at(&self) -> Option<EntryId> {
        let held = self.inner.journal.replica(self.inner.key)?;
        let is_stored = held.durable == held.last && *self.applied().borrow() == held.last;
        // A leader waits for its pending purge, because openraft would not resume it after a step-down. A replica
        // that no longer leads is purged by `unload`.
        let will_purge = self.inner.shared.unpurged().is_some() && self.status().role == Role::Leader;
        let is_compacted = !self.is_compacting() && !will_purge;
        let last = held.last?;
        let is_of_current_term = held.vote.is_some_and(|vote| vote.term == last.term);
        (is_stored && is_compacted && is_of_current_term).then_some(last)
    }

    /// True until the compaction has processed all applied entries.
    pub fn is_compacting(&self) -> bool {
        let applied = *self.applied().borrow();
        *self.inner.compaction_idle_at.lock() != applied
    }

    /// Time at which this replica last answered a heartbeat; `None` before the first one.
    pub fn last_heartbeat(&self) -> Option<Duration> {
        self.inner.staleness.lock().last_heartbeat()
    }

    /// Stops the replica like [`shutdown`](Self::shutdown), and waits for the tasks that write to the journal or to
    /// the key-value store. Returns false if the state was not saved.
    pub async fn unload(&self) -> bool {
        drop(self.inner.compaction.lock().take());
        let is_saved = self.stop_and_save().await;
        // This wait fails once openraft's worker has ended and closed the channel.
        let _ = self.inner.worker.clone().changed().await;
        self.purge_after_stop().await;
        is_saved
    }

    /// Purges the entries of the snapshot. A leader postpones that while a follower may need them, and
    /// openraft forgets it if the leader steps down meanwhile.
    async fn purge_after_stop(&self) {
        let journal = &self.inner.journal;
        let key = self.inner.key;
        // A snapshot of another replica may not match the entries. The next start handles that.
        let is_own = |snapshot: &EntryId| journal.entry_id(key, snapshot.index).is_ok_and(|id| id == Some(*snapshot));
        if let Some(snapshot) = self.inner.shared.unpurged().filter(is_own) {
            tracing::debug!(%key, ?snapshot, "purging entries of a stopped replica");
            // After a failure, the journal refuses all further calls.
            let _ = log_store::purge(journal, key, snapshot).await;
        }
    }
}
