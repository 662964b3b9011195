//! Describes one log from the reports of its nodes.
//!
//! The records and cursors are those of the *foremost* replica: the leader of the highest term, or else the replica with
//! the most records. The lag of each replica is measured against it.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quipu_formats::peer::{NodeReport, ReplicaReport};
use quipu_protocol::v1::replica_description::{Role, State};
use quipu_protocol::{LogId, NodeAddress, NodeId, v1};
use quipu_state::catalog::{Catalog, CatalogLog, Place, Survived};

use super::{REPORT_TIMEOUT, Reports};

/// The report of each node of a log; `None` if it does not answer.
type NodeReports = BTreeMap<NodeId, Option<NodeReport>>;

impl Reports {
    /// Describes a log, with the reports on its replicas.
    pub(crate) async fn describe(&self, id: LogId, log: &CatalogLog, peers: &[NodeAddress]) -> v1::DescribeLogResponse {
        let groups = [id.get()];
        let nodes = || log.wanted.iter().map(|place| place.node);
        let answers = join_all(nodes().map(|node| self.report_of(node, &groups, REPORT_TIMEOUT))).await;
        let reports: NodeReports = nodes().zip(answers).collect();

        let leader = leader(&reports);
        let foremost = leader.or_else(|| furthest(&reports));
        let foremost = foremost.map(|(_, report)| report.clone()).unwrap_or_default();
        let replicas =
            log.wanted.iter().map(|place| describe_replica(place, &reports, foremost.last_index, peers)).collect();

        let holds_retention = |node: &NodeId| {
            reports[node].iter().flat_map(|report| &report.status).any(|status| status.age_retention_held)
        };
        let is_retention_held = match leader {
            Some((node, _)) => holds_retention(&node),
            None => reports.keys().all(holds_retention),
        };
        v1::DescribeLogResponse {
            log: self.catalog.view(|catalog| catalog.summary(id)).flatten(),
            origins: self.catalog.view(|catalog| origins(catalog, id)).unwrap_or_default(),
            leader: leader.map_or(0, |(node, _)| node.get()),
            replicas,
            age_retention_held: log.config.retention_ms.is_some() && is_retention_held,
            ..foremost.log.unwrap_or_default()
        }
    }
}

/// The replica reports of the nodes that have answered and have a replica.
fn replicas(reports: &NodeReports) -> impl Iterator<Item = (NodeId, &ReplicaReport)> {
    reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?.replicas.first()?)))
}

/// The leader of the highest term. A replaced leader may not know yet that it was replaced.
fn leader(reports: &NodeReports) -> Option<(NodeId, &ReplicaReport)> {
    let leads = |report: &ReplicaReport| report.replica.as_ref().is_some_and(|replica| replica.role() == Role::Leader);
    let leaders = replicas(reports).filter(|(_, report)| leads(report));
    leaders.max_by_key(|(_, report)| report.log.as_ref().map(|log| log.term))
}

/// The replica with the highest end, and among those with the most entries.
fn furthest(reports: &NodeReports) -> Option<(NodeId, &ReplicaReport)> {
    replicas(reports).max_by_key(|(_, report)| (report.log.as_ref().map(|log| log.end), report.last_index))
}

/// Describes the replica that the catalog wants at `place`. `last_index` is the last index of the foremost replica.
fn describe_replica(
    place: &Place,
    reports: &NodeReports,
    last_index: u64,
    peers: &[NodeAddress],
) -> v1::ReplicaDescription {
    let unknown = |state: State, lag| v1::ReplicaDescription { state: state.into(), lag, ..Default::default() };
    let described = match &reports[&place.node] {
        None => unknown(State::Unreachable, 0),
        Some(report) => match report.replicas.first().and_then(|report| report.replica.clone()) {
            Some(replica) if replica.replica == place.replica.get() => {
                v1::ReplicaDescription { lag: last_index.saturating_sub(replica.durable_index), ..replica }
            }
            // The node has no replica yet, or still has the former one.
            _ => unknown(State::Starting, last_index),
        },
    };
    let address =
        peers.iter().find(|peer| peer.node == place.node).map(|peer| peer.address.clone()).unwrap_or_default();
    v1::ReplicaDescription { replica: place.replica.get(), node: place.node.get(), address, ..described }
}

/// The part of `log` that has survived each recovery of the cluster.
fn origins(catalog: &Catalog, log: LogId) -> Vec<v1::LogOrigin> {
    let mut origins = Vec::new();
    for origin in catalog.origins() {
        let Survived { committed_end, end } = origin.survived(log);
        origins.push(v1::LogOrigin {
            cluster_id: origin.cluster.get(),
            committed_end: committed_end.get(),
            end: end.get(),
        });
    }
    origins
}
