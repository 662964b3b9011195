//! Reports of a node on itself and its replicas, and the status that results from the reports
//! of all nodes.

mod cursor_lags;
mod description;
mod disk_usage;
mod inspection;
mod majorities;
mod moves;
mod observed_logs;
mod own_report;
mod quorum;

pub use cursor_lags::CursorLag;
pub use inspection::MAX_INSPECTED;
#[cfg(test)]
pub(crate) use moves::NodeFacts;
pub(crate) use moves::{LOST, Survey, lost_logs};
pub use observed_logs::ObservedLog;
pub use quorum::{Quorum, QuorumProgress, QuorumReplica};

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use disk_usage::LargestLogs;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_formats::peer::{NodeReport, StatusRequest};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::node_status::State as NodeState;
use quipu_protocol::v1::waiting_node::Need;
use quipu_protocol::v1::{self, DiskAccount};
use quipu_protocol::{ClusterId, Incarnation, LogId, NodeAddress, NodeId};
use quipu_state::catalog::Catalog;
use quipu_storage::journal::EntryId;

use crate::catalog_client::CatalogClient;
use crate::chunks::Chunks;
use crate::context::NodeContext;
use crate::readiness::Readiness;
use crate::replicas::Replicas;
use crate::table::ReplicaTable;

/// A node that does not answer within this time is reported as down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that does not answer within this time is not chosen for a new log if others are
/// available.
const REACH_TIMEOUT: Duration = Duration::from_millis(300);

/// Describes a node, its logs and its cluster.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Reports {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunks: Arc<Chunks>,
    replicas: Arc<Replicas>,
    readiness: Arc<Readiness>,
    #[new(default)]
    reachable: tokio::sync::Mutex<Reachable>,
    #[new(default)]
    largest_logs: Mutex<LargestLogs>,
    /// The last measurement of the disk.
    #[new(default)]
    disk_account: Arc<Mutex<Option<DiskAccount>>>,
}

/// The nodes that answered when all were last asked.
#[derive(Default)]
struct Reachable {
    nodes: Vec<NodeId>,
    /// Monotonic time at which that round of requests ended.
    as_of: Duration,
}

impl Reports {
    /// Report of `node`, if it answers.
    pub(crate) async fn report_of(&self, node: NodeId, groups: &[u64], deadline: Duration) -> Option<NodeReport> {
        self.ask(node, StatusRequest { groups: groups.to_vec(), ..StatusRequest::default() }, deadline).await
    }

    /// Report of this node for a `request`.
    pub(crate) async fn answer(&self, request: &StatusRequest) -> NodeReport {
        // A `selection` of 0 is the default, which ordinary status requests leave unset.
        if request.selection != 0 || !request.inspected.is_empty() {
            return Box::pin(self.inspection(request)).await;
        }
        let sizes = if request.with_sizes { self.sizes() } else { Vec::new() };
        NodeReport { sizes, ..self.report(&request.groups).await }
    }

    /// Sends `request` to `node`, which may be this node. Returns `None` if it does not answer within `deadline`.
    async fn ask(&self, node: NodeId, request: StatusRequest, deadline: Duration) -> Option<NodeReport> {
        if self.context.is_me(node) {
            return Some(self.answer(&request).await);
        }
        // The call is boxed, so that the futures of callers do not contain a client each.
        let report: BoxFuture<'_, _> = Box::pin(self.context.peers().report(node, request, deadline));
        report.await.ok()
    }

    /// Nodes that answer now. Concurrent calls share their requests.
    pub(crate) async fn reachable_nodes(&self) -> Vec<NodeId> {
        let called = self.context.clock().monotonic();
        let mut reachable = self.reachable.lock().await;
        if reachable.as_of > called {
            return reachable.nodes.clone();
        }
        let nodes: Vec<NodeId> =
            self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let calls = nodes.into_iter().map(|node| async move {
            let report = self.report_of(node, &[LogId::CATALOG.get()], REACH_TIMEOUT).await;
            report.map(|_| node)
        });
        reachable.nodes = join_all(calls).await.into_iter().flatten().collect();
        reachable.as_of = self.context.clock().monotonic();
        reachable.nodes.clone()
    }

    /// Status of the cluster, as this node sees it, with a report from each node.
    pub async fn cluster_status(&self) -> v1::StatusResponse {
        let progress = self.context.progress();
        if self.context.peers().cluster().is_some() {
            // A node that has just started still replays its catalog, which would show too few nodes and logs.
            let _ = self.context.clock().timeout(REPORT_TIMEOUT, progress.ready()).await;
        }
        let is_catalog_replayed = progress.is_ready();
        let (mut nodes, logs) = self.catalog.view(|catalog| (catalog.peers(), catalog.count())).unwrap_or_default();
        if self.context.peers().cluster().is_some() && !nodes.iter().any(|peer| self.context.is_me(peer.node)) {
            // This node's copy of the catalog does not list the node yet. Its own report, which says so, is included
            // anyway.
            nodes
                .push(NodeAddress { node: self.context.config().node, address: self.context.config().address.clone() });
        }
        let calls = self.context.located(nodes).into_iter().map(|NodeAddress { node, address }| async move {
            (node, address, self.report_of(node, &[], REPORT_TIMEOUT).await.unwrap_or_default())
        });
        let leader = self.catalog.replica().and_then(|catalog| catalog.status().leader);
        let mut nodes = Vec::new();
        let mut lost = Vec::new();
        let mut waiting_nodes = Vec::new();
        for (node, address, report) in join_all(calls).await {
            let registered = self.registered_status(node);
            let upgraded_at = registered.upgraded_at;
            nodes.push(v1::NodeStatus { id: node.get(), address, upgraded_at, ..report.status.unwrap_or(registered) });
            lost.push(report.lost.unwrap_or_default());
            waiting_nodes.extend(report.waiting_nodes);
        }
        let lost = self.lost_groups(&lost);
        let reachable =
            nodes.iter().filter(|node| node.state() != NodeState::Down).map(|node| NodeId::new(node.id)).collect();
        let origin = |catalog: &Catalog| {
            catalog.origins().last().map(|origin| (origin.cluster.get(), origin.recovered_at.get()))
        };
        let (recovered_from, recovered_at) = self.catalog.view(origin).flatten().unwrap_or_default();
        let without_majority = self.groups_without_majority(&nodes, &lost);
        // A replica goes on naming its last leader after the majority has gone.
        let has_no_majority = without_majority.first.iter().any(|problem| problem.group == LogId::CATALOG.get());
        let leader = leader.filter(|_| is_catalog_replayed && !(has_no_majority && self.readiness.is_cut_off()));
        v1::StatusResponse {
            cluster_id: self.context.peers().cluster().map_or(0, ClusterId::get),
            level: self.catalog.view(Catalog::level).unwrap_or_default().max(self.context.level().get()).get(),
            recovered_from,
            recovered_at,
            without_majority: Some(without_majority),
            zone_risks: Some(self.zone_risks()),
            moves: self.moves(&reachable, &lost.first.iter().map(|problem| LogId::new(problem.group)).collect()).await,
            lost: Some(lost),
            waiting_nodes: self.still_waiting(waiting_nodes, &reachable),
            nodes,
            logs: logs as u64,
            catalog_leader: leader.map_or(0, |(_, node)| node.get()),
        }
    }

    /// Status of `node` if it is down: the build with which it has last started.
    fn registered_status(&self, node: NodeId) -> v1::NodeStatus {
        let mut status = v1::NodeStatus { state: NodeState::Down.into(), ..v1::NodeStatus::default() };
        self.catalog.view(|catalog| {
            if let Some(registered) = catalog.nodes().get(&node) {
                status.version.clone_from(&registered.version);
                status.supported_levels = Some(v1::SupportedLevels::of(registered.supported_levels));
                status.upgraded_at = registered.upgraded_at.get();
            }
        });
        status
    }

    /// Merges the waiting nodes that the members have `reported`. Leaves out those whose wait has ended since: they
    /// were admitted, or their number is `reachable` with another disk.
    fn still_waiting(&self, mut reported: Vec<v1::WaitingNode>, reachable: &BTreeSet<NodeId>) -> Vec<v1::WaitingNode> {
        let waits = |catalog: &Catalog, waiting: &v1::WaitingNode| {
            let node = NodeId::new(waiting.id);
            match waiting.need() {
                Need::Resumption => catalog.awaits_resumption(node),
                Need::Confirmation | Need::Majority | Need::Unspecified => {
                    let is_admitted = catalog.has_disk(node, Incarnation::new(waiting.disk));
                    catalog.nodes().contains_key(&node) && !is_admitted && !reachable.contains(&node)
                }
            }
        };
        self.catalog.view(|catalog| reported.retain(|waiting| waits(catalog, waiting)));
        reported.sort_by_key(|waiting| (waiting.id, waiting.disk));
        reported.dedup_by_key(|waiting| (waiting.id, waiting.disk));
        reported
    }
}

/// Index of an entry, or 0 for none.
fn index(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index.get())
}
