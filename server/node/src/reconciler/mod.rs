//! Brings this node in line with the catalog: starts and stops replicas here, and changes
//! memberships of groups that it leads.
//!
//! ```text
//!   catalog applied ─┐         ┌─▶ update the nodes' addresses and replaced disks
//!   a leader changed ├─▶ pass ─┼─▶ start and stop local replicas, and remove
//!                    │         │   obsolete ones
//!   a change is done ┤         ├─▶ register the founders, as the catalog's first leader
//!   every 200 ms ────┘         └─▶ one membership change per group that is led here
//! ```
//!
//! A pass checks only groups with a reason for it ([`Scope`]), so its cost does not grow with
//! their number: groups whose entry in the catalog changed, groups that this node came to lead,
//! and groups with work left.
//!
//! The reconciler has no state that it could not compute again. A pass may be repeated at any
//! time, and errors are retried with the next one.
//!
//! Invariants:
//! - Creating, changing or deleting a log does not cost more if there are more logs. The catalog lists the changed
//!   ones, and nodes check only those.
//! - A replica is removed (stopped, retired in the journal, its rows deleted) only after this node has stored a state
//!   of the catalog that deletes its log, or that has dropped or replaced the replica. A log that is missing in this
//!   node's catalog is not a deleted one: it may be new.
//! - Only a group's leader changes its membership. The only exception is `quipu recover`.

mod assignments;
mod last_replica;
mod memberships;
mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use assignments::Assignments;
use last_replica::LastReplicas;
use memberships::Memberships;
use quipu_formats::stored;
use quipu_protocol::{LogId, NodeId};
use quipu_raft::group::{Group, Role};
use quipu_state::catalog::{self, Catalog, CatalogNode};
use removal::Removals;

use crate::catalog_client::CatalogClient;
use crate::chunks::ChunkReplication;
use crate::context::NodeContext;
use crate::errors::Fatal;
use crate::leadership::Leadership;
use crate::reconcile_queue::ReconcileQueue;
use crate::replicas::Replicas;
use crate::table::ReplicaTable;

/// Longest time between two passes.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// Interval at which all groups that are awake are checked, in case a pass has missed something.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(10);

/// Groups that a pass checks.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Scope {
    /// Every group that has a replica here, or should have one.
    All,
    /// These groups, as far as they concern this node.
    Groups(BTreeSet<LogId>),
}

/// The task that compares this node with the catalog.
pub(crate) struct Reconciler {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    assignments: Assignments,
    removals: Removals,
    memberships: Arc<Memberships>,
    /// Nodes in the catalog at the last pass.
    nodes: BTreeMap<NodeId, CatalogNode>,
    /// Version of the catalog that the last pass has processed; `None` before the first one.
    version: Option<u64>,
    /// Time at which all groups that are awake are checked again.
    next_full_pass: Duration,
}

impl Reconciler {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        reconcile_queue: &Arc<ReconcileQueue>,
        catalog: &Arc<CatalogClient>,
        table: &Arc<ReplicaTable>,
        chunk_replication: &Arc<ChunkReplication>,
        leadership: &Arc<Leadership>,
        replicas: &Arc<Replicas>,
    ) -> Self {
        let last_replicas = LastReplicas::new(
            context.clone(),
            reconcile_queue.clone(),
            catalog.clone(),
            table.clone(),
            chunk_replication.clone(),
        );
        Self {
            context: Arc::clone(context),
            reconcile_queue: Arc::clone(reconcile_queue),
            catalog: Arc::clone(catalog),
            table: Arc::clone(table),
            assignments: Assignments::new(context.clone(), reconcile_queue.clone(), table.clone(), replicas.clone()),
            removals: Removals::new(context.clone(), table.clone(), chunk_replication.clone()),
            memberships: Arc::new(Memberships::new(
                context.clone(),
                reconcile_queue.clone(),
                catalog.clone(),
                chunk_replication.clone(),
                leadership.clone(),
                Arc::new(last_replicas),
            )),
            nodes: BTreeMap::new(),
            version: None,
            next_full_pass: Duration::ZERO,
        }
    }

    /// Runs passes until the node ends.
    pub(crate) async fn run(mut self) {
        let Some(catalog) = self.catalog.replica() else { return };
        let mut applied = catalog.applied();
        loop {
            applied.mark_unchanged();
            self.pass(&catalog).await;
            tokio::select! {
                biased;
                () = self.reconcile_queue.pass_is_requested() => {}
                changed = applied.changed() => if changed.is_err() {
                    return;
                },
                () = self.context.clock().sleep(PASS_INTERVAL) => {}
            }
        }
    }

    /// Makes one pass.
    ///
    /// 1. The node ends if the catalog has replaced or removed its disk.
    /// 2. The connections to the peers follow the catalog's nodes.
    /// 3. Local replicas are started, stopped and removed.
    /// 4. Once the catalog has this disk, the node is ready, and changes the memberships of the groups that it leads.
    async fn pass(&mut self, catalog: &Group<Catalog>) {
        self.register_founders(catalog).await;
        let here = self.context.config().node;
        let disk = self.context.disk_incarnation();
        let (is_founded, has_this_disk) =
            catalog.view(|catalog| (catalog.cluster().is_some(), catalog.has_disk(here, disk)));
        if !is_founded {
            return;
        }
        if catalog.view(|catalog| catalog.has_replaced(here, disk)) {
            // Only an operator may decide to remove its content.
            let reason = format!("node {here} has another data directory now, which took this one's place");
            return self.context.progress().fail(Fatal::OldDisk { by: here, reason });
        }
        if catalog.view(|catalog| catalog.has_removed(here, disk)) {
            return self.context.progress().fail(Fatal::Removed { node: here });
        }
        self.update_nodes(catalog);
        let policy = catalog.view(Catalog::policy);
        let cores = self.context.config().bootstrap.cores;
        let busy_rate = policy.busy_copy_rate_per_core.map(|rate| rate.saturating_mul(cores));
        self.context.peers().copy_pace().set_rates(catalog.view(Catalog::copy_rate), busy_rate);
        // The staleness is read before the catalog. The catalog is then at least as new as the staleness claims.
        let has_caught_up = catalog.staleness().as_of.is_some();
        let (version, scope) = self.scope(catalog);
        self.assignments.start_and_stop(catalog, &self.removals, &scope).await;
        self.removals.sweep(catalog, &scope);
        if !has_this_disk {
            // The disk is new, and its copy of the catalog is not up to date yet.
            return;
        }
        self.version = Some(version);
        self.context.peers().registry().settle(version);
        if has_caught_up {
            self.context.progress().note_catalog_caught_up();
        }
        // A node with a zone is ready only once it has registered that zone, because the first logs are placed by the
        // zones of the founders. `boot` is 0 until the node registers.
        let has_registered = self.nodes.get(&here).is_some_and(|node| node.boot != 0);
        if self.context.config().bootstrap.zone.is_empty() || has_registered {
            self.context.progress().become_ready();
        }
        self.memberships.advance(&scope);
    }

    /// Groups that this pass has to check, and the version of the catalog that it processes.
    fn scope(&mut self, catalog: &Group<Catalog>) -> (u64, Scope) {
        let mut requested = self.reconcile_queue.take();
        let now = self.context.clock().monotonic();
        if now >= self.next_full_pass {
            self.next_full_pass = now + FULL_PASS_INTERVAL;
            requested.extend(self.table.lock().active().keys().chain([&LogId::CATALOG]));
        }
        let (version, changed) = catalog.view(|catalog| {
            let changed = self.version.and_then(|version| catalog.changed_since(version));
            (catalog.version(), changed)
        });
        match changed {
            Some(changed) => (version, Scope::Groups(changed.into_iter().chain(requested).collect())),
            None => (version, Scope::All),
        }
    }

    /// Registers the cluster's founders in the catalog, as its first leader.
    async fn register_founders(&self, catalog: &Group<Catalog>) {
        let founded = catalog.view(|catalog| catalog.cluster().is_some());
        if founded || catalog.status().role != Role::Leader {
            return;
        }
        let identity = self.context.identity();
        if identity.founders.is_empty() {
            return;
        }
        let cluster = quipu_protocol::ClusterId::new(identity.cluster_id);
        // The founders have agreed on this level. This node may have got a later build since.
        let level = self.context.level().get();
        if let Err(error) = self.catalog.change(catalog::bootstrap_at(level, cluster, identity.founders)).await {
            tracing::warn!(%error, "cannot register the founders in the catalog");
        }
    }

    /// Takes the nodes' addresses and their replaced disks from the catalog.
    fn update_nodes(&mut self, catalog: &Group<Catalog>) {
        let nodes = catalog.view(|catalog| (*catalog.nodes() != self.nodes).then(|| catalog.nodes().clone()));
        let Some(nodes) = nodes else { return };
        let peers = self.context.peers();
        for (id, disks) in catalog.view(|catalog| catalog.removed().clone()) {
            peers.refuse_removed(id, &disks);
            for disk in &disks {
                self.context.journal().remove_peer(*disk);
            }
            if !nodes.contains_key(&id) && !self.context.is_me(id) {
                peers.forget_node(id);
            }
        }
        for (id, node) in &nodes {
            peers.update_node(*id, node.incarnation, node.boot_count, node.boot, &node.retired);
            for disk in &node.retired {
                self.context.journal().remove_peer(*disk);
            }
            let has_new_address = match self.nodes.get(id) {
                Some(before) => before.address != node.address,
                // The node is seen for the first time since the start. A configured address then takes precedence over
                // the catalog's, which may be older.
                None => !self.context.config().bootstrap.peers.contains_key(id) || peers.address(*id).is_none(),
            };
            if has_new_address && !self.context.is_me(*id) && !node.address.is_empty() {
                peers.set_address(*id, &node.address);
            }
        }
        self.report_unlisted(&nodes);
        let addresses = nodes.iter().filter(|(_, node)| !node.address.is_empty());
        let addresses =
            addresses.map(|(id, node)| stored::NodeAddress { node: id.get(), address: node.address.clone() });
        if let Err(error) = self.context.remember_peers(addresses.collect()) {
            tracing::warn!(%error, "cannot save the addresses of the peers");
        }
        self.nodes = nodes;
    }

    /// Warns of members that the configured list of peers lacks, after each start and when one has joined. The node
    /// needs that list only after the loss of its data directory, when it is too late for a warning.
    fn report_unlisted(&self, nodes: &BTreeMap<NodeId, CatalogNode>) {
        let listed = self.context.config().members();
        let unlisted = |nodes: &BTreeMap<NodeId, CatalogNode>| -> Vec<String> {
            let unlisted = nodes.iter().filter(|(id, node)| !listed.contains_key(id) && !node.address.is_empty());
            unlisted.map(|(id, node)| format!("{id}={}", node.address)).collect()
        };
        let missing = unlisted(nodes);
        // A node with an address to join never creates a cluster.
        if self.context.config().bootstrap.join.is_none() && !missing.is_empty() && missing != unlisted(&self.nodes) {
            tracing::warn!(
                "the list of peers lacks members of this cluster: add {}. Otherwise this node may not find its \
                 cluster after the loss of its data directory, or create a second one",
                missing.join(",")
            );
        }
    }
}
