//! Brings the saved states of many replicas up to date after a crash, in one pass over the journal.
//!
//! A crash loses the states that were saved since the last segment was sealed. Each replica could apply its entries
//! again when it starts. But the entries of busy replicas are interleaved, so each entry would be a read of the disk.
//!
//! The pass is only a shortcut. A replica with any problem drops out of it, and its own start then finds that problem.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use quipu_protocol::Index;
use quipu_storage::Kv;
use quipu_storage::journal::{Entry, InterleavedEntries, Journal, ReplicaKey};
use tokio::sync::oneshot;

use super::Shared;
use super::stopped::MAX_LOAD_BYTES;
use crate::log_store::LogStore;
use crate::machine::Machine;
use crate::types::entry;

impl<M: Machine> Shared<M> {
    /// Applies the committed entries of `replicas` that their saved states lack, and saves the new states. None of the
    /// replicas may run or be removed meanwhile, and their machines have applied nothing. Returns the number of saved
    /// states.
    ///
    /// 1. The saved states are loaded. Those that lack nothing are dropped.
    /// 2. The journal is read from front to back, and each entry is applied to the state of its replica.
    /// 3. A state is saved as soon as it has all committed entries.
    /// 4. The last entries are cached. The next leaders will commit them, and send them to followers that lack them.
    pub async fn reapply_together(replicas: Vec<(ReplicaKey, M)>, journal: &Journal, kv: &Arc<dyn Kv>) -> usize {
        let mut behind = Self::load_outdated(replicas, journal, kv).await;
        let outdated: Vec<ReplicaKey> = behind.keys().copied().collect();
        let mut saved = 0;
        while !behind.is_empty() {
            let wanted = behind.iter().map(|(key, state)| (*key, state.unapplied())).collect();
            let Some(read) = read_next(journal, wanted).await else { break };
            for (key, entries) in read {
                tokio::task::coop::consume_budget().await;
                let state = &behind[&key];
                if let Err(error) = state.reapply(entries).await {
                    tracing::debug!(%key, %error, "a replica is left to apply its entries when it starts");
                    behind.remove(&key);
                } else if state.unapplied().is_empty() {
                    if state.save_state().is_ok() {
                        saved += 1;
                    }
                    behind.remove(&key);
                }
            }
        }
        if !outdated.is_empty() {
            cache_last_entries(journal, outdated).await;
        }
        saved
    }

    /// Loads the saved states that lack committed entries.
    async fn load_outdated(
        replicas: Vec<(ReplicaKey, M)>,
        journal: &Journal,
        kv: &Arc<dyn Kv>,
    ) -> BTreeMap<ReplicaKey, Arc<Self>> {
        let mut outdated = BTreeMap::new();
        for (key, machine) in replicas {
            tokio::task::coop::consume_budget().await;
            let log = LogStore::new(key, journal.clone(), MAX_LOAD_BYTES);
            if let Ok(state) = Self::open(&log, machine, Arc::clone(kv), u64::MAX).await
                && !state.unapplied().is_empty()
            {
                outdated.insert(key, state);
            }
        }
        outdated
    }

    /// Applies consecutive `entries`. Entries that are missing before them are read first: those were not applied yet
    /// when their segment was sealed.
    async fn reapply(&self, entries: Vec<Entry>) -> io::Result<()> {
        let first = entries.first().ok_or_else(|| io::Error::other("its next entry cannot be verified"))?;
        self.apply_stored_before(first.id.index).await?;
        let last = entries.last().map(|last| last.id);
        for stored in entries {
            self.apply(entry::from_stored(stored)?)?;
        }
        self.applied.send_replace(last);
        Ok(())
    }
}

/// Reads the next of the `wanted` entries. Returns `None` if the journal has no more of them that it can read together.
async fn read_next(journal: &Journal, wanted: Vec<(ReplicaKey, Range<Index>)>) -> Option<InterleavedEntries> {
    let (done, result) = oneshot::channel();
    journal.read_interleaved(wanted, Box::new(move |entries| drop(done.send(entries))));
    let entries = result.await.ok()?.ok()?;
    (!entries.is_empty()).then_some(entries)
}

async fn cache_last_entries(journal: &Journal, replicas: Vec<ReplicaKey>) {
    let (done, is_done) = oneshot::channel::<()>();
    journal.cache_last_entries(replicas, Box::new(move || drop(done)));
    // The wait ends when the sender is dropped.
    let _ = is_done.await;
}
