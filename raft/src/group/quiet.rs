//! Finds out if a replica has work left, and stops it so that it can start again at once.

use std::time::Duration;

use quipu_storage::journal::EntryId;

use super::{Group, POISONED};
use crate::machine::Machine;

impl<M: Machine> Group<M> {
    /// Returns the last entry if `last == durable == applied`, it is of the current term, and
    /// nothing is left to compact.
    pub(crate) fn quiet_at(&self) -> Option<EntryId> {
        let held = self.inner.journal.replica(self.inner.key)?;
        let is_stored = held.durable == held.last && *self.applied().borrow() == held.last;
        let is_compacted = !self.is_compacting() && self.inner.shared.unpurged().is_none();
        held.last.filter(|last| is_stored && is_compacted && held.vote.is_some_and(|vote| vote.term == last.term))
    }

    /// True until the compaction has processed all applied entries.
    pub(crate) fn is_compacting(&self) -> bool {
        let applied = *self.applied().borrow();
        *self.inner.compaction_idle_at.lock().expect(POISONED) != applied
    }

    /// Time at which this replica last answered a heartbeat; `None` before the first one.
    pub(crate) fn last_heartbeat(&self) -> Option<Duration> {
        self.inner.staleness.lock().expect(POISONED).last_stamp()
    }

    /// Like [`shutdown`](Self::shutdown), but also waits for the tasks that write to the journal
    /// or to the key-value store. Returns false if the state was not saved.
    pub(crate) async fn unload(&self) -> bool {
        drop(self.inner.compaction.lock().expect(POISONED).take());
        let is_saved = self.stop_and_save().await;
        // Fails as the channel closes.
        let _ = self.inner.worker.clone().changed().await;
        is_saved
    }
}
