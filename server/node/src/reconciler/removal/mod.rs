//! Removes replicas that have left this node permanently, with all their data.
//!
//! ```text
//!   runs ──▶ stopped ──▶ the catalog's commits synced ──▶ rows removed ──▶ retired
//!                        (journal)                        (Kv)             (journal)
//! ```
//!
//! These are replicas of deleted logs, replicas that were moved away, and those that a newer one
//! on the same disk has replaced.
//! A node may have been down when a log was deleted, or may have crashed halfway.
//! Therefore its journal is checked as well. Its rows are checked once after a start, because a
//! crash may restore rows that had been removed, and a replica is retired even if its rows cannot be.
//!
//! # Invariants
//! - A replica is removed only if the local copy of the catalog shows that it is obsolete. A
//!   copy that lags does not have the newest logs, and may want older replicas than there are.
//! - The entry that makes a replica obsolete is durable before the replica is removed.
//!   Otherwise, after a restart without that entry, the node would create the replica again,
//!   and it could vote a second time.
//! - A running replica is stopped first.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::{Incarnation, NodeId};
use quipu_raft::group::Group;
use quipu_raft::{log_store, machine};
use quipu_state::catalog::Catalog;
use quipu_storage::Kv;
use quipu_storage::journal::{Journal, ReplicaKey};

use super::Scope;
use crate::chunks::ChunkReplication;
use crate::context::NodeContext;
use crate::table::{ReplicaTable, RunState};

/// The progress of removals, shared with their tasks.
#[derive(Default)]
struct Keys {
    /// Replicas whose removal task runs.
    under_way: BTreeSet<ReplicaKey>,
    /// Replicas whose removal has failed, until the next pass.
    failed: BTreeSet<ReplicaKey>,
}

/// Replicas that are being removed.
#[derive(derive_new::new)]
pub(super) struct Removals {
    context: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    chunk_replication: Arc<ChunkReplication>,
    #[new(default)]
    keys: Arc<Mutex<Keys>>,
    /// True once the metadata store has been searched for rows of replicas that were removed before this start.
    #[new(default)]
    rows_checked: bool,
}

impl Removals {
    /// Starts a task that shuts down the `running` replica, if one is given, and then removes all data of `key`. Does
    /// nothing if such a task runs already.
    pub(crate) fn remove(&self, catalog: &Group<Catalog>, key: ReplicaKey, running: Option<RunState>) {
        if !self.keys.lock().under_way.insert(key) {
            return;
        }
        self.chunk_replication.chunks().check_soon(key.group);
        let chunk_replication = Arc::clone(&self.chunk_replication);
        let keys = Arc::clone(&self.keys);
        let peers = Arc::clone(self.context.peers());
        let journal = self.context.journal().clone();
        let kv = Arc::clone(self.context.kv());
        let catalog = catalog.clone();
        self.context.spawn("log-stop", async move {
            if let Some(replica) = running {
                replica.shutdown().await;
            }
            peers.forget_replica(key);
            let forgotten = remove_data(&catalog, &journal, &*kv, key).await;
            // If the log still exists on other nodes, its chunks can be removed only after the replica has left the
            // journal.
            chunk_replication.chunks().check_soon(key.group);
            let mut keys = keys.lock();
            keys.under_way.remove(&key);
            match forgotten {
                Ok(()) => tracing::info!(%key, "a replica was removed"),
                Err(error) => {
                    tracing::warn!(%key, %error, "cannot remove a replica");
                    keys.failed.insert(key);
                }
            }
        });
    }

    /// Removes the remains of obsolete replicas of the groups in `scope`. The candidates are the replicas whose removal
    /// has failed, those in the journal and, once after a start, those with rows.
    pub(super) fn sweep(&mut self, catalog: &Group<Catalog>, scope: &Scope) {
        let mut candidates = std::mem::take(&mut self.keys.lock().failed);
        match scope {
            Scope::All => candidates.extend(self.context.journal().replicas()),
            Scope::Groups(groups) => {
                candidates.extend(groups.iter().flat_map(|id| self.context.journal().replicas_of(*id)));
            }
        }
        if !self.rows_checked {
            match machine::keys(&**self.context.kv()) {
                Ok(rows) => {
                    candidates.extend(rows);
                    self.rows_checked = true;
                }
                Err(error) => tracing::warn!(%error, "cannot look for rows of removed replicas"),
            }
        }
        let here = self.context.config().node;
        let disk = self.context.disk_incarnation();
        catalog.view(|catalog| candidates.retain(|key| is_obsolete(catalog, here, disk, *key)));
        for key in candidates {
            // The next pass stops replicas that still run, and removes them then.
            if self.table.state(key).is_none() {
                self.remove(catalog, key, None);
            }
        }
    }
}

/// True if `key`, which has data on this disk of the node `here`, is obsolete: its log was
/// deleted, or does not want it any more.
fn is_obsolete(catalog: &Catalog, here: NodeId, disk: Incarnation, key: ReplicaKey) -> bool {
    let is_unwanted = catalog.logs().get(&key.group).is_some_and(|log| log.replica_on(here) != Some(key.replica));
    catalog.is_deleted(key.group) || (catalog.has_disk(here, disk) && catalog.has_allotted(key.replica) && is_unwanted)
}

/// Removes the rows of `key` from the metadata store, and retires it in the journal. First makes the catalog's state
/// durable, which says that the replica is obsolete.
async fn remove_data(catalog: &Group<Catalog>, journal: &Journal, kv: &dyn Kv, key: ReplicaKey) -> io::Result<()> {
    // A repetition writes nothing to the journal once the replica is retired: the disk may be full.
    let is_in_journal = journal.replica(key).is_some();
    if is_in_journal {
        catalog.persist_state().await?;
    }
    // An error is returned only after the retirement: on a full disk, the store may accept no writes until the
    // retirement has freed space.
    let rows_removed = machine::remove(kv, key).map_err(io::Error::other);
    if is_in_journal {
        log_store::retire(journal, key).await?;
    }
    rows_removed
}

#[cfg(test)]
mod tests;
