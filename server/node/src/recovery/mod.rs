//! Makes a new cluster of the data directory of one node.
//!
//! A group that has lost a majority of its replicas never has a leader again. This happens
//! after disks were lost, and also after all nodes were restored from snapshots of different
//! moments: they refuse each other's disks. A backup is restored in the same way.
//!
//! ```text
//!   0. survey                           what does the directory have of each log?
//!   1. IDENTITY                         a new cluster id, no addresses; no node may start
//!   2. the catalog                    … entries │ snapshot │ only this replica votes
//!                                                 its origin; the other nodes have no disks
//!   3. each coordinator                 offsets, outcomes  │ only this replica votes
//!   4. each log with a replica here   … entries            │ only this replica votes │ recovered
//!   5. IDENTITY                         the node may start
//! ```
//!
//! Each replica is left like that of a leader that changed the membership and then crashed.
//! When the node starts, the replica commits all its entries. Nodes with empty disks join as after
//! any loss of a disk.
//!
//! Everything that only other nodes have is lost, so only an operator can decide to do this. Logs
//! without a replica here stay in the catalog, without a leader, until an operator deletes them.
//!
//! Coordinators begin again without reader groups, even if they have a replica here: that replica may have older
//! generations than the cursors in the logs, which would then fence every member. Consumer groups lose their members.
//! They keep their offsets, capped at the ends of the recovered logs. Open transactions are aborted, and decided ones
//! completed.
//!
//! # Invariants
//! - One cluster id names one history. The former cluster may still run, or start again. So no
//!   entry is written before the directory has left it, and no node starts on a directory whose
//!   recovery was interrupted. The recovery can be repeated.
//! - A recovered log can be read from its start. No other replica will send the entry that explains missing records, so
//!   the recovery trims them.
//! - No number is issued twice. Ids of logs, replicas, uploads and members, writer epochs, sessions,
//!   holds and generations continue above [`Catalog::unissued_number`]. All logs get a new leader epoch, by which
//!   Kafka's consumers notice the lost records.

mod survey;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use quipu_formats::stored;
use quipu_protocol::environment::Environment;
use quipu_protocol::{ClusterId, ClusterLevel, LogId, NodeAddress, NodeId, ReplicaId, Term};
use quipu_raft::machine::Shared;
use quipu_raft::{group, log_store, types};
use quipu_state::catalog::{Catalog, GroupKind, Origin};
use quipu_state::coordinator::GroupCoordinator;
use quipu_state::log::recovery_command;
use quipu_storage::journal::{EntryId, ReplicaKey, Vote};
use quipu_storage::{Disk, Kv, KvError, identity};

use crate::bootstrap;
use crate::chunks::Chunks;
use crate::config::NodeConfig;
use crate::context::NodeContext;
use crate::errors::NodeStartError;
use crate::replicas::prepare_start;

pub use survey::{Completeness, LogCopy};

/// Longest wait for the answers of other nodes, which must not be running.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Number of terms that a recovery skips, so that its entries have other ids than any of the former
/// cluster.
const SKIPPED_TERMS: u64 = 1 << 20;

/// Number of replicas that are recovered together, so that they share writes to the disk.
const AT_ONCE: usize = 1_000;

/// Condition under which a recovery changes the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryMode {
    /// Never changes the directory, which stays a member of its cluster.
    DryRun,
    /// Changes the directory only if it has a complete replica of every log.
    IfComplete,
    /// Changes the directory even if logs are incomplete or lost.
    EvenIfIncomplete,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Cluster to which the data directory belonged.
    pub from: ClusterId,
    /// The new cluster; `None` after a dry run.
    pub cluster: Option<ClusterId>,
    /// All logs, by name.
    pub logs: Vec<LogCopy>,
}

/// A cluster cannot be recovered from a data directory.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The node has neither created nor joined a cluster.
    #[error("the data directory belongs to no cluster")]
    NoCluster,
    /// Without the catalog, nothing says which logs there are.
    #[error(
        "the data directory has no complete copy of the catalog; recover the cluster from the data directory of \
         another node"
    )]
    NoCatalog,
    /// The directory's own catalog says that its node has left the cluster, and has given up its replicas.
    #[error("node {node} was removed from its cluster; recover the cluster from the data directory of another node")]
    Removed {
        /// The node.
        node: NodeId,
    },
    /// Another node of the cluster is running. It may have newer data.
    #[error(
        "node {node} is running at {address}; stop all nodes of the cluster first. To restore a copy beside its \
         running cluster, give it other addresses"
    )]
    NodeRunning {
        /// The node.
        node: NodeId,
        /// Its address.
        address: String,
    },
    /// The directory lacks parts of logs, which another one may have. Nothing was changed.
    #[error("the data directory has no complete replica of {} of its {total} logs", .logs.len())]
    Incomplete {
        /// The logs without a complete replica.
        logs: Vec<LogCopy>,
        /// Number of all logs.
        total: usize,
    },
    /// An entry or a snapshot is of a later release.
    #[error("{reason}; recover the cluster with that release")]
    OtherRelease {
        /// What this build does not understand.
        reason: String,
    },
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] NodeStartError),
    /// The disk has failed. A recovery may be repeated.
    #[error("the recovery has not finished, and can be repeated: the data directory cannot be read or written")]
    Journal(#[from] io::Error),
}

/// Makes a new cluster of the content of one node's data directory. Takes the same arguments as
/// [`RaftNode::start`](super::RaftNode::start).
///
/// # Errors
/// If the directory has no cluster or no catalog, another node of the cluster runs, `mode` forbids the loss of records,
/// or the disk fails.
pub async fn recover(
    config: NodeConfig,
    environment: Environment,
    disk: Arc<dyn Disk>,
    kv: impl FnOnce() -> Result<Arc<dyn Kv>, KvError>,
    mode: RecoveryMode,
) -> Result<Recovered, RecoveryError> {
    let identity = identity::read(&*disk, environment.levels).map_err(NodeStartError::from)?;
    let identity = identity.filter(|identity| identity.cluster_id != 0).ok_or(RecoveryError::NoCluster)?;
    let recovery = Recovery::new(NodeContext::open(config, environment, disk, kv)?);
    let running = if mode == RecoveryMode::DryRun { None } else { recovery.running_peer().await };
    let recovered = match running {
        Some((node, address)) => Err(RecoveryError::NodeRunning { node, address }),
        None => recovery.recover(mode).await,
    };
    // A build that is too old must not be reported as a fault of the disk.
    let recovered = recovered.map_err(|error| match recovery.context.level().too_new().now_or_never() {
        Some(too_new) => RecoveryError::OtherRelease { reason: too_new.to_string() },
        None => error,
    });
    recovery.context.close().await;
    if mode == RecoveryMode::DryRun {
        // Opening the directory has recorded a start, which is undone here. No peer knows of it, and repeated dry runs
        // would displace the recorded starts by which peers recognize an old copy.
        identity::write(&**recovery.context.disk(), &identity).map_err(NodeStartError::from)?;
    }
    recovered
}

/// A data directory that is open for a recovery. No replica runs.
struct Recovery {
    context: Arc<NodeContext>,
    chunks: Chunks,
}

impl Recovery {
    fn new(context: Arc<NodeContext>) -> Self {
        Self { chunks: Chunks::new(&context), context }
    }

    /// Another node of the cluster that answers, and its address. A directory at a new address is
    /// a restored copy, which asks only the nodes that are listed for it.
    async fn running_peer(&self) -> Option<(NodeId, String)> {
        let cluster = self.context.peers().cluster();
        let has_moved = self.context.identity().peers.iter().all(|peer| peer.address != self.context.config().address);
        let mut others = self.context.peers().others();
        if has_moved {
            others.retain(|node| self.context.config().bootstrap.peers.contains_key(node));
        }
        let calls = others.into_iter().map(|node| async move {
            let address = self.context.peers().address(node)?;
            let answer = self.context.peers().hello(node, &address, ANSWER_TIMEOUT).await.ok()?;
            // Nodes that lost their disks wait for the cluster, and may run.
            (Some(ClusterId::new(answer.cluster_id)) == cluster).then_some((node, address))
        });
        join_all(calls).await.into_iter().flatten().next()
    }

    /// Surveys the directory. If `mode` allows it, then leaves the cluster, and recovers the catalog, the coordinators and
    /// the logs, in this order.
    async fn recover(&self, mode: RecoveryMode) -> Result<Recovered, RecoveryError> {
        let here = self.context.config().node;
        let identity = self.context.identity();
        let key = ReplicaKey { group: LogId::CATALOG, replica: ReplicaId::new(identity.catalog_replica) };
        if !self.is_intact(key) {
            return Err(RecoveryError::NoCatalog);
        }
        let mut catalog = Shared::last_state(self.context.blank_catalog(), self.context.journal(), key).await?;
        if catalog.has_removed(here, self.context.disk_incarnation()) {
            return Err(RecoveryError::Removed { node: here });
        }
        // A copy from before this disk joined names the replicas of the node's former disk.
        if !catalog.has_disk(here, self.context.disk_incarnation()) {
            return Err(RecoveryError::NoCatalog);
        }
        let from = match identity.recovered_from.last() {
            // An interrupted recovery has replaced the cluster's id already.
            Some(former) if identity.is_recovering => ClusterId::new(*former),
            _ => ClusterId::new(identity.cluster_id),
        };
        let logs = self.examine_logs(&catalog).await?;
        let incomplete: Vec<_> =
            logs.iter().filter(|log| log.completeness != Completeness::Complete).cloned().collect();
        match mode {
            RecoveryMode::DryRun => return Ok(Recovered { from, cluster: None, logs }),
            RecoveryMode::IfComplete if !incomplete.is_empty() => {
                return Err(RecoveryError::Incomplete { logs: incomplete, total: logs.len() });
            }
            RecoveryMode::IfComplete | RecoveryMode::EvenIfIncomplete => {}
        }

        // Each of the directory, its catalog and its logs may have been the first to get a higher level.
        let level = *self.context.level().reached().borrow();
        self.context.store_level(level).map_err(NodeStartError::from)?;
        catalog.begin_at_level(level).map_err(io::Error::other)?;
        let cluster = self.leave_cluster(&catalog)?;
        let now = self.context.clock().wall();
        let origin = match catalog.origins().last() {
            // An interrupted recovery has stored the new catalog already.
            Some(origin) if catalog.cluster() == Some(cluster) => origin.clone(),
            _ => {
                let origin = Origin {
                    cluster: from,
                    recovered_at: now,
                    numbered_after: catalog.unissued_number(now, &*self.context.environment().random),
                    leader_epoch: catalog.unissued_leader_epoch(now),
                    logs: logs.iter().filter_map(|log| Some((log.id, log.survived?))).collect(),
                };
                self.recover_catalog(&mut catalog, key, cluster, origin.clone()).await?;
                origin
            }
        };
        self.vote_alone(key, None).await?;
        self.recover_coordinators(&catalog, &origin).await?;
        self.bootstrap_unused(&catalog).await?;
        self.recover_logs(&catalog, &origin, &logs).await?;
        bootstrap::forget_refusal(&self.context)?;
        self.context.remember_cluster(|identity| identity.is_recovering = false).map_err(io::Error::other)?;
        Ok(Recovered { from, cluster: Some(cluster), logs })
    }

    /// Gives the directory the id of a new cluster, unless an interrupted recovery has done so. Returns the new id.
    fn leave_cluster(&self, catalog: &Catalog) -> io::Result<ClusterId> {
        let left = self.context.remember_cluster(|identity| {
            if identity.is_recovering {
                return;
            }
            let former = identity.cluster_id;
            identity.is_recovering = true;
            // The id 0 would mean "no cluster".
            identity.cluster_id = self.context.environment().random.next().max(1);
            // The journal keeps the id of the cluster that created it, through all recoveries.
            if identity.journal_cluster_id == 0 {
                identity.journal_cluster_id = former;
            }
            identity.recovered_from =
                catalog.origins().iter().map(|origin| origin.cluster.get()).chain([former]).collect();
            identity.peers.clear();
            identity.founders.clear();
        });
        left.map_err(io::Error::other)?;
        Ok(ClusterId::new(self.context.identity().cluster_id))
    }

    /// Turns `catalog` into the catalog of the new `cluster`, and stores it as the state of the replica `key`.
    async fn recover_catalog(
        &self,
        catalog: &mut Catalog,
        key: ReplicaKey,
        cluster: ClusterId,
        origin: Origin,
    ) -> io::Result<()> {
        let here = self.context.config().node;
        let address = NodeAddress { node: here, address: self.context.config().address.clone() };
        catalog.recover(cluster, origin, address, &*self.context.environment().random);
        Shared::replace_state(&*catalog, self.context.journal(), key, here).await
    }

    /// Gives each coordinator a new state, with the offsets and outcomes of this node's former replica if that is intact.
    async fn recover_coordinators(&self, catalog: &Catalog, origin: &Origin) -> io::Result<()> {
        for group in catalog.coordinators() {
            let Some(key) = self.replica_here(catalog, group) else { continue };
            let mut state = GroupCoordinator::numbered_after(origin.numbered_after);
            let replicas = self.context.journal().replicas_of(group);
            let former = replicas.into_iter().rfind(|other| *other != key && self.is_intact(*other));
            if let Some(former) = former {
                let blank = GroupCoordinator::default().on(self.context.level().clone());
                let former = Shared::last_state(blank, self.context.journal(), former).await?;
                state.inherit(former, |log| origin.survived(log).end);
            }
            Shared::replace_state(&state, self.context.journal(), key, self.context.config().node).await?;
            self.vote_alone(key, None).await?;
        }
        Ok(())
    }

    /// Makes the local replica of each surviving log its only voter, and appends the command that records the recovery.
    async fn recover_logs(&self, catalog: &Catalog, origin: &Origin, logs: &[LogCopy]) -> io::Result<()> {
        for batch in logs.chunks(AT_ONCE) {
            let mut writes = Vec::new();
            for log in batch.iter().filter(|log| log.survived.is_some()) {
                let Some(key) = self.replica_here(catalog, log.id) else { continue };
                writes.push(self.vote_alone(key, Some(command_for(log, origin, catalog.level()))));
            }
            try_join_all(writes).await?;
        }
        Ok(())
    }

    /// Writes the first entry of logs that have slept here since their creation.
    async fn bootstrap_unused(&self, catalog: &Catalog) -> io::Result<()> {
        let logs: Vec<_> = catalog.logs().iter().filter(|(_, log)| log.kind == GroupKind::Records).collect();
        for batch in logs.chunks(AT_ONCE) {
            let written = batch.iter().filter_map(|(id, log)| {
                let key = ReplicaKey { group: **id, replica: log.replica_on(self.context.config().node)? };
                Some(prepare_start(self.context.journal(), key, &log.founders))
            });
            try_join_all(written).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Makes `key` the only voter of its group, in a term far above all earlier ones. Appends `command` after the new
    /// membership, if one is given.
    async fn vote_alone(&self, key: ReplicaKey, command: Option<types::Command>) -> io::Result<()> {
        let stored_log = self.context.journal().replica(key).unwrap_or_default();
        let mut last = stored_log.last.unwrap_or_default();
        // The snapshot is ahead of the entries if the state was replaced, or after a crash between a snapshot and its
        // purge.
        let is_ahead = |snapshot: &EntryId| stored_log.last.is_none_or(|end| end.index < snapshot.index);
        if let Some(snapshot) = stored_log.snapshot.filter(is_ahead) {
            log_store::purge(self.context.journal(), key, snapshot).await?;
            last = snapshot;
        }
        let voted = stored_log.vote.map(|vote| vote.term).unwrap_or_default();
        let term = Term::new(voted.max(last.term).get() + SKIPPED_TERMS);
        let vote = Vote { term, voted_for: Some(key.replica), committed: true };
        log_store::save_vote(self.context.journal(), key, vote).await?;
        let first = EntryId { term, index: last.index.next() };
        group::restart_alone(self.context.journal(), key, self.context.config().node, first, command).await
    }
}

/// Returns the command that records the recovery in `log`.
fn command_for(log: &LogCopy, origin: &Origin, level: ClusterLevel) -> types::Command {
    let mut ends = Vec::new();
    for other in &log.cursors_of {
        if let Some(survived) = origin.logs.get(other) {
            ends.push(stored::LogEnd { log: other.get(), end: survived.end.get() });
        }
    }
    // A start of 0 trims nothing.
    let start = if let Completeness::LacksRecords { before } = log.completeness { before.get() } else { 0 };
    let recovery = stored::RecoverLog { numbered_after: origin.numbered_after, ends, start };
    recovery_command(origin.recovered_at, level, recovery)
}

#[cfg(test)]
mod tests;
