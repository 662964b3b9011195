//! This node's copy of the catalog. [`changes`] sends commands to the catalog's leader, and [`lookup`]
//! finds logs by name.

mod attempt_error;
mod changes;
mod lookup;
mod shared_refreshes;

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::{LogId, NodeId};
use quipu_raft::group::Group;
use quipu_state::catalog::{Catalog, CatalogLog, Place};
use quipu_storage::journal::ReplicaKey;

use crate::context::NodeContext;

pub(crate) use attempt_error::AttemptError;
pub(crate) use changes::{ATTEMPT_TIMEOUT, catch_up, outcome, propose, unexpected};

/// Reads and changes the catalog.
#[derive(derive_new::new)]
pub(crate) struct CatalogClient {
    context: Arc<NodeContext>,
    #[new(default)]
    replica: Mutex<Option<Group<Catalog>>>,
    #[new(default)]
    shared_refreshes: shared_refreshes::SharedRefreshes,
}

impl CatalogClient {
    /// Sets the catalog's replica after its start, or removes it. Returns the former one.
    pub(crate) fn set_replica(&self, replica: Option<Group<Catalog>>) -> Option<Group<Catalog>> {
        std::mem::replace(&mut self.replica.lock(), replica)
    }

    /// The catalog's replica, once it runs.
    pub(crate) fn replica(&self) -> Option<Group<Catalog>> {
        self.replica.lock().clone()
    }

    /// Reads the local copy of the catalog. Returns `None` while the catalog's replica does not run: before its start,
    /// and after the node's shutdown.
    pub(crate) fn view<T>(&self, look: impl FnOnce(&Catalog) -> T) -> Option<T> {
        Some(self.replica()?.view(look))
    }

    /// Entry of a log or a coordinator in the local copy of the catalog.
    pub(crate) fn log(&self, id: LogId) -> Option<CatalogLog> {
        self.view(|catalog| catalog.logs().get(&id).map(|log| CatalogLog::clone(log))).flatten()
    }

    /// Name of a log; its number if the local copy of the catalog lacks it.
    pub(crate) fn log_name(&self, id: LogId) -> String {
        self.log(id).map_or_else(|| id.to_string(), |log| log.name.to_string())
    }

    /// True if the log exists, and neither the catalog nor the journal has a replica of it on this node.
    pub(crate) fn is_elsewhere(&self, log: LogId) -> bool {
        let here = self.context.config().node;
        let disk = self.context.disk_incarnation();
        let is_unwanted = self.view(|catalog| {
            catalog.has_disk(here, disk) && catalog.logs().get(&log).is_some_and(|log| log.replica_on(here).is_none())
        });
        is_unwanted == Some(true) && self.context.journal().replicas_of(log).is_empty()
    }

    /// Returns the other nodes to which the catalog assigns a replica of `log`. Empty if the local copy lacks the log.
    pub(crate) fn other_nodes_of(&self, log: LogId) -> Vec<NodeId> {
        let others = self.view(|catalog| {
            let places = catalog.logs().get(&log).into_iter().flat_map(|log| &log.wanted);
            places.map(|place| place.node).filter(|node| !self.context.is_me(*node)).collect()
        });
        others.unwrap_or_default()
    }

    /// Returns the leader of the local replica's current term, according to its stored vote. `None` if that term has
    /// had no leader, or if the leader's replica has left the log.
    pub(crate) fn last_leader(&self, key: ReplicaKey, log: &CatalogLog) -> Option<Place> {
        let vote = self.context.journal().replica(key)?.vote?;
        if !vote.committed {
            return None;
        }
        let leader = vote.voted_for?;
        log.wanted.iter().copied().find(|place| place.replica == leader)
    }

    /// Returns the replicas of the log in the order in which they should campaign: the catalog's order, rotated so that
    /// the last leader comes first. Those on nodes that keep failing come last.
    pub(crate) fn candidates(&self, key: ReplicaKey) -> Vec<Place> {
        let Some(mut log) = self.log(key.group) else { return Vec::new() };
        let last_leader = self.last_leader(key, &log);
        let first = log.wanted.iter().position(|place| Some(*place) == last_leader);
        log.wanted.rotate_left(first.unwrap_or(0));
        log.wanted.sort_by_key(|place| self.context.peers().reliability().is_unreliable(place.node));
        log.wanted
    }
}
