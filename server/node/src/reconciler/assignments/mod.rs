//! Runs the replicas that the catalog assigns to this node's disk.
//!
//! # Invariant
//! A replica starts only while the local copy of the catalog says that this very disk is the
//! node's. On a new disk, this copy begins with entries from before the old disk was lost. At
//! that time the node's replicas were those of the lost disk, which must never run again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_protocol::{Incarnation, LogId, NodeId, ReplicaId};
use quipu_raft::group::Group;
use quipu_state::catalog::Catalog;
use quipu_state::log::Retention;
use quipu_storage::journal::ReplicaKey;

use super::Scope;
use super::removal::Removals;
use crate::context::NodeContext;
use crate::reconcile_queue::ReconcileQueue;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};

/// Replicas that have to be started or stopped.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    /// Wanted here, and not running yet.
    missing: Vec<(LogId, ReplicaId)>,
    /// Running, and not wanted any more.
    surplus: Vec<LogId>,
}

/// Keeps the table equal to the replicas that the catalog assigns.
#[derive(derive_new::new)]
pub(super) struct Assignments {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    table: Arc<ReplicaTable>,
    replicas: Arc<Replicas>,
}

impl Assignments {
    /// Starts replicas that the catalog assigns to this node, and stops those that it does not any more,
    /// of the groups in `scope`.
    pub(super) async fn start_and_stop(&self, catalog: &Group<Catalog>, removals: &Removals, scope: &Scope) {
        let here = self.context.config().node;
        let disk = self.context.disk_incarnation();
        let running = self.running(scope);
        let Changes { missing, surplus } = catalog.view(|catalog| changes(catalog, here, disk, &running, scope));
        for id in surplus {
            self.stop(catalog, removals, id);
        }
        for (group, replica) in running {
            self.apply_settings(catalog, ReplicaKey { group, replica });
        }
        for (group, replica) in missing {
            self.replicas.add(ReplicaKey { group, replica });
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Replicas here of the groups in `scope`, including failed and sleeping ones.
    fn running(&self, scope: &Scope) -> BTreeMap<LogId, ReplicaId> {
        let logs = self.table.lock();
        match scope {
            Scope::All => {
                let active = logs.active().iter().map(|(id, here)| (*id, here.replica));
                active.chain(logs.sleeping().map(|key| (key.group, key.replica))).collect()
            }
            Scope::Groups(groups) => groups.iter().filter_map(|id| Some((*id, logs.get(*id)?.replica))).collect(),
        }
    }

    /// Passes the present configuration of a log to its running replica. For a sleeping replica, schedules a check if
    /// the log moves or has background work.
    fn apply_settings(&self, catalog: &Group<Catalog>, key: ReplicaKey) {
        let entry = |catalog: &Catalog| catalog.logs().get(&key.group).map(|log| (log.config, log.moving.is_some()));
        let Some((config, is_moving)) = catalog.view(entry) else { return };
        let has_background_work =
            config.is_compacted() || config.is_tiered() || Retention::of(&config) != Retention::default();
        match self.table.state(key) {
            Some(RunState::Running(replica)) => replica.follow(config),
            Some(RunState::Asleep(_)) if is_moving || has_background_work => {
                self.table.lock().schedule_check(key.group, self.context.clock().monotonic());
            }
            Some(RunState::Starting) => self.reconcile_queue.push_for_next_pass(key.group),
            _ => {}
        }
    }

    /// Removes a replica from the node's table at once. Its shutdown continues in the background,
    /// so that nothing else has to wait.
    fn stop(&self, catalog: &Group<Catalog>, removals: &Removals, id: LogId) {
        let node = self.context.config().node;
        let is_replaced =
            catalog.view(|catalog| catalog.logs().get(&id).is_some_and(|log| log.replica_on(node).is_some()));
        let mut logs = self.table.lock();
        let Some(here) = logs.get(id) else { return };
        if here.state.is_changing() {
            return self.reconcile_queue.push_for_next_pass(id);
        }
        logs.remove(id);
        if !is_replaced {
            logs.forget_absence(id);
        }
        drop(logs);
        self.replicas.forget(id);
        self.context.peers().registry().remove(id, here.replica);
        removals.remove(catalog, ReplicaKey { group: id, replica: here.replica }, Some(here.state));
    }
}

/// Returns the replicas that the node `here` has to start and stop on `disk`, among the groups in `scope`. `running`
/// has its present replicas.
fn changes(
    catalog: &Catalog,
    here: NodeId,
    disk: Incarnation,
    running: &BTreeMap<LogId, ReplicaId>,
    scope: &Scope,
) -> Changes {
    if !catalog.has_disk(here, disk) {
        // The catalog does not know this disk as the node's, so nothing is started. Nothing is stopped either, since
        // that would remove data: a node whose disk was replaced ends and keeps everything.
        return Changes::default();
    }
    let groups: BTreeSet<LogId> = match scope {
        Scope::All => running.keys().chain(catalog.logs().keys()).copied().collect(),
        Scope::Groups(groups) => groups.clone(),
    };
    let mut changes = Changes::default();
    for id in groups {
        let wanted = catalog.logs().get(&id).and_then(|log| log.replica_on(here));
        let present = running.get(&id).copied();
        if present != wanted {
            if present.is_some() {
                changes.surplus.push(id);
            }
            if let Some(replica) = wanted {
                changes.missing.push((id, replica));
            }
        }
    }
    changes
}

#[cfg(test)]
mod tests;
