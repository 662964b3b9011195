//! Runs the replicas that the catalog assigns to this node's disk.
//!
//! # Invariant
//! A replica starts only while the local copy of the catalog says that this very disk is the
//! node's. On a new disk, this copy begins with entries from before the old disk was lost. At
//! that time the node's replicas were those of the lost disk, which must never run again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_protocol::{Incarnation, LogId, NodeId, ReplicaId};
use quipu_storage::journal::ReplicaKey;

use super::Scope;
use super::removal::Removals;
use crate::catalog::Catalog;
use crate::group::Group;
use crate::log::Retention;
use crate::node::{Inner, LogState};

/// Replicas that have to be started or stopped.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    /// Wanted here, and not running yet.
    missing: Vec<(LogId, ReplicaId)>,
    /// Running, and not wanted any more.
    surplus: Vec<LogId>,
}

/// Starts replicas that the catalog assigns to this node, and stops those that it does not any more,
/// of the groups in `scope`.
pub(super) async fn start_and_stop(node: &Arc<Inner>, catalog: &Group<Catalog>, removals: &Removals, scope: &Scope) {
    let (here, disk) = (node.config().node, node.disk_incarnation());
    let running = running(node, scope);
    let Changes { missing, surplus } = catalog.view(|catalog| changes(catalog, here, disk, &running, scope));
    for id in surplus {
        stop(node, catalog, removals, id);
    }
    for (group, replica) in running {
        apply_settings(node, catalog, ReplicaKey { group, replica });
    }
    for (group, replica) in missing {
        node.add_replica(ReplicaKey { group, replica });
        tokio::task::coop::consume_budget().await;
    }
}

/// Replicas here of the groups in `scope`, including failed and sleeping ones.
fn running(node: &Inner, scope: &Scope) -> BTreeMap<LogId, ReplicaId> {
    let logs = node.logs().lock();
    match scope {
        Scope::All => {
            let active = logs.active().iter().map(|(id, here)| (*id, here.replica));
            active.chain(logs.sleeping().map(|key| (key.group, key.replica))).collect()
        }
        Scope::Groups(groups) => groups.iter().filter_map(|id| Some((*id, logs.get(*id)?.replica))).collect(),
    }
}

/// Changes that the node `here` has to make on this disk, for the groups in `scope`, while
/// `running` run.
fn changes(
    catalog: &Catalog,
    here: NodeId,
    disk: Incarnation,
    running: &BTreeMap<LogId, ReplicaId>,
    scope: &Scope,
) -> Changes {
    if !catalog.has_disk(here, disk) {
        // Stopped replicas are removed with their data. But if another disk has replaced this
        // one, the node ends and keeps everything.
        return Changes::default();
    }
    let groups: BTreeSet<LogId> = match scope {
        Scope::All => running.keys().chain(catalog.logs().keys()).copied().collect(),
        Scope::Groups(groups) => groups.clone(),
    };
    let mut changes = Changes::default();
    for id in groups {
        let wanted = catalog.logs().get(&id).and_then(|log| log.replica_on(here));
        let runs = running.get(&id).copied();
        if runs != wanted {
            changes.surplus.extend(runs.map(|_| id));
            changes.missing.extend(wanted.map(|replica| (id, replica)));
        }
    }
    changes
}

/// Applies the present configuration of a log to its replica.
fn apply_settings(node: &Inner, catalog: &Group<Catalog>, key: ReplicaKey) {
    let Some(config) = catalog.view(|catalog| Some(catalog.logs().get(&key.group)?.config)) else { return };
    match node.logs().state(key) {
        Some(LogState::Running(replica)) => replica.follow(config),
        Some(LogState::Asleep(_)) if Retention::of(&config) != Retention::default() => {
            node.logs().lock().schedule_check(key.group, node.environment().clock.monotonic());
        }
        Some(LogState::Starting) => node.check_later(key.group),
        _ => {}
    }
}

/// Removes a replica from the node's table at once. Its shutdown continues in the background,
/// so that nothing else has to wait.
fn stop(node: &Arc<Inner>, catalog: &Group<Catalog>, removals: &Removals, id: LogId) {
    let is_deleted = catalog.view(|catalog| catalog.is_deleted(id));
    let mut logs = node.logs().lock();
    let Some(here) = logs.get(id) else { return };
    if here.state.is_changing() {
        return node.check_later(id);
    }
    logs.remove(id);
    if is_deleted {
        logs.forget_absence(id);
    }
    drop(logs);
    node.cancel_comparisons(id);
    node.peers().registry().remove(id, here.replica);
    removals.remove(node, catalog, ReplicaKey { group: id, replica: here.replica }, Some(here.state));
}

#[cfg(test)]
mod tests;
