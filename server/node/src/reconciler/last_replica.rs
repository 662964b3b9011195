//! Reads a replica completely before its log is lowered to this one replica.
//!
//! A single replica cannot be repaired. So damage that nobody has noticed yet has to be found while other replicas still
//! have the data. Before it drops a voter of such a log, the leader reads its own entries and chunks. It is usually the
//! replica that stays, and always is when the last other voter is dropped. If it finds damage, the usual repair runs, and
//! the replica is read again.
//!
//! The move of a log with one replica reads nothing back. Its target has just received and verified all data, and the
//! log should have two voters only for a moment: it needs both of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::{Index, LogId};
use quipu_raft::group::{MembershipChange, Role};
use quipu_state::log::LogReplica;
use quipu_storage::journal::{Damage, ReadError, ReplicaKey};
use tokio::sync::oneshot;

use crate::catalog_client::CatalogClient;
use crate::chunks::{ChunkError, ChunkReplication};
use crate::context::NodeContext;
use crate::reconcile_queue::ReconcileQueue;
use crate::table::ReplicaTable;

/// Time for which a replica counts as intact after it was read. It suffices to drop all other voters one by one.
const INTACT_FOR: Duration = Duration::from_secs(30);

/// Pause before a replica that was not intact is read again.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Interval at which a running read checks whether it is still needed.
const NEED_INTERVAL: Duration = Duration::from_secs(1);

/// The leaders on this node whose logs are lowered to one replica.
#[derive(derive_new::new)]
pub(super) struct LastReplicas {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunk_replication: Arc<ChunkReplication>,
    /// Each entry has a task, which removes it at its end.
    #[new(default)]
    verdicts: Mutex<BTreeMap<ReplicaKey, Verdict>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    /// The replica is being read, or is read again soon.
    Pending,
    Intact,
}

/// Reason why a replica does not count as intact.
#[derive(Debug, thiserror::Error)]
enum Doubt {
    #[error("{0}")]
    Damaged(Damage),
    #[error(transparent)]
    Entries(#[from] ReadError),
    #[error(transparent)]
    Chunks(#[from] ChunkError),
    #[error("it has stopped or no longer leads, or the number of replicas was changed again")]
    Interrupted,
}

impl LastReplicas {
    /// Returns whether the leader `key` may make `change` now. If the leader has to be read first, this begins that read.
    pub(super) fn allows(self: &Arc<Self>, key: ReplicaKey, change: &MembershipChange) -> bool {
        let sets_voters = matches!(change, MembershipChange::SetVoters { .. });
        if !sets_voters || !self.is_lowered(key.group) {
            return true;
        }
        let Some(replica) = self.running(key) else { return false };
        // A joint membership was allowed when it began, and has to be finished.
        if replica.group().status().membership.is_joint() {
            return true;
        }
        let mut verdicts = self.verdicts.lock();
        if let Some(verdict) = verdicts.get(&key) {
            return *verdict == Verdict::Intact && self.context.journal().damage(key).is_none();
        }
        verdicts.insert(key, Verdict::Pending);
        drop(verdicts);
        self.context.spawn("last-replica", Arc::clone(self).judge(replica));
        false
    }

    fn is_lowered(&self, log: LogId) -> bool {
        self.catalog.log(log).is_some_and(|log| log.is_lowered_to_one_replica())
    }

    fn running(&self, key: ReplicaKey) -> Option<LogReplica> {
        self.table.state(key)?.log().cloned()
    }

    /// Reads `replica`, and keeps the verdict for a while.
    async fn judge(self: Arc<Self>, replica: LogReplica) {
        let key = replica.key();
        tracing::info!(%key, "reading a replica completely, before the other replicas of its log are dropped");
        let outcome = tokio::select! {
            biased;
            outcome = self.read_all(&replica) => outcome,
            () = self.wait_until_needless(&replica) => Err(Doubt::Interrupted),
        };
        drop(replica);
        match outcome {
            Ok(()) => {
                self.verdicts.lock().insert(key, Verdict::Intact);
                self.reconcile_queue.request_pass();
                self.context.clock().sleep(INTACT_FOR).await;
            }
            Err(doubt) => {
                tracing::warn!(%key, why = doubt.to_string(), "a replica was not read completely, so the others stay");
                self.context.clock().sleep(RETRY_DELAY).await;
            }
        }
        self.verdicts.lock().remove(&key);
    }

    /// Returns once `replica` has stopped or no longer leads, or its log is no longer lowered to one replica.
    async fn wait_until_needless(&self, replica: &LogReplica) {
        let key = replica.key();
        let is_running = || self.running(key).is_some_and(|running| running.is(replica));
        while is_running() && replica.group().status().role == Role::Leader && self.is_lowered(key.group) {
            self.context.clock().sleep(NEED_INTERVAL).await;
        }
    }

    async fn read_all(&self, replica: &LogReplica) -> Result<(), Doubt> {
        self.read_entries(replica.key()).await?;
        Ok(self.chunk_replication.read_all_chunks(replica).await?)
    }

    /// Reads the entries that the replica `key` has now from the disk.
    async fn read_entries(&self, key: ReplicaKey) -> Result<(), Doubt> {
        let journal = self.context.journal();
        let purged = || journal.replica(key).and_then(|stored| stored.purged);
        let Some(last) = journal.durable(key) else { return Ok(()) };
        let mut next = Some(Index::new(0));
        while let Some(from) = next.filter(|from| *from <= last.index) {
            let purged_before = purged();
            let (done, scrubbed) = oneshot::channel();
            journal.scrub_replica(key, from, Box::new(move |portion| drop(done.send(portion))));
            let portion = scrubbed.await.map_err(|_| Doubt::Interrupted)??;
            match portion.corrupt_ranges.first() {
                None => next = portion.next,
                // Entries that were purged meanwhile seem to be missing, so the portion is read again.
                Some(_) if purged() != purged_before => {}
                Some(corrupt) => return Err(Doubt::Damaged(corrupt.damage)),
            }
        }
        Ok(())
    }
}
