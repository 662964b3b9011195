//! Progress of moves, and the sizes and the free space by which they are planned.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_formats::peer::{ReplicaReport, StatusRequest};
use quipu_protocol::v1::node_status::State;
use quipu_protocol::{LogId, NodeId, v1};
use quipu_raft::group::Role;
use quipu_state::catalog::{Catalog, CatalogLog, Move};

use super::{REPORT_TIMEOUT, Reports};

/// The facts about each node that answers.
pub(crate) type Survey = BTreeMap<NodeId, NodeFacts>;

/// The part of a node's report by which moves are planned.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeFacts {
    pub(crate) is_up: bool,
    pub(crate) is_stalled: bool,
    /// True if the node keeps failing.
    pub(crate) is_unreliable: bool,
    /// Bytes of the node's records and checkpoints.
    pub(crate) bytes: u64,
    /// Bytes that the node can store before its disk counts as full.
    pub(crate) space: u64,
    /// Number of logs that the node leads in place of their preferred leaders.
    pub(crate) leaders_to_return: u64,
    /// The first few groups that the node has found to be lost.
    pub(crate) lost: Vec<LogId>,
}

/// Reason why a lost log cannot move.
pub(crate) const LOST: &str = "it is lost, unless its disks recover: check them first. Otherwise save what \
                               `quipu read --local` still finds, and use `quipu log delete`";

/// Reason why a log is not lowered to one replica at once.
const READS_LAST_REPLICA: &str = "the replica that stays has to be read completely first";

/// The groups that any node has found to be lost.
pub(crate) fn lost_logs(survey: &Survey) -> BTreeSet<LogId> {
    survey.values().flat_map(|facts| &facts.lost).copied().collect()
}

impl Reports {
    /// The moves in progress. Asks only nodes that are `reachable`.
    pub(crate) async fn moves(&self, reachable: &BTreeSet<NodeId>, lost: &BTreeSet<LogId>) -> Vec<v1::Move> {
        let now = self.context.peers().clock().stamp().at;
        let moves = self.catalog.view(|catalog| {
            let describe = |(id, moving): (LogId, &Move)| v1::Move {
                name: catalog.group_name(id),
                group: id.get(),
                revision: moving.revision,
                from: moving.from.map_or(0, NodeId::get),
                to: moving.to.map_or(0, NodeId::get),
                is_cancelled: moving.is_cancelled,
                bytes: moving.bytes,
                copied_bytes: 0,
                elapsed_ms: u64::try_from(now.get().saturating_sub(moving.began_at.get())).unwrap_or(0),
                obstacle: if lost.contains(&id) {
                    LOST.to_owned()
                } else {
                    obstacle(catalog, &catalog.logs()[&id], moving, reachable).unwrap_or_default()
                },
            };
            // A move that adds two replicas is shown as two moves. A node id of 0 means "none".
            let companion_moves = catalog.moves().filter_map(|(id, moving)| {
                let node = moving.companion?.get();
                let (from, to) = if moving.is_cancelled { (node, 0) } else { (0, node) };
                Some(v1::Move { from, to, ..describe((id, moving)) })
            });
            catalog.moves().map(describe).chain(companion_moves).collect::<Vec<_>>()
        });
        join_all(moves.into_iter().flatten().map(|moving| self.with_progress(moving, reachable))).await
    }

    /// Adds what the `reachable` nodes that keep or get the log of `moving` report.
    async fn with_progress(&self, mut moving: v1::Move, reachable: &BTreeSet<NodeId>) -> v1::Move {
        let Some(log) = self.catalog.log(LogId::new(moving.group)) else { return moving };
        // The target of a move fetches all chunks, so its report is enough to show that some are lost.
        let is_asked = |node: &NodeId| reachable.contains(node) && (moving.to == 0 || moving.to == node.get());
        let nodes = log.staying().map(|place| place.node).filter(is_asked);
        let replicas = self.replicas_of(LogId::new(moving.group), nodes).await;
        if moving.to != 0 {
            moving.copied_bytes = largest_size(&replicas).unwrap_or(0);
        }
        if moving.obstacle.is_empty() {
            let last_replica = log.is_lowered_to_one_replica().then_some(READS_LAST_REPLICA);
            moving.obstacle = obstacle_of_chunks(&moving, &replicas).or(last_replica).unwrap_or_default().to_owned();
        }
        moving
    }

    /// Largest size that one of `nodes` reports for the batches and checkpoints of `log`; `None` if none does.
    pub(crate) async fn bytes_of(&self, log: LogId, nodes: impl IntoIterator<Item = NodeId>) -> Option<u64> {
        largest_size(&self.replicas_of(log, nodes).await)
    }

    /// The reports on `log` of those `nodes` that answer.
    async fn replicas_of(&self, log: LogId, nodes: impl IntoIterator<Item = NodeId>) -> Vec<ReplicaReport> {
        let groups = [log.get()];
        let reports = join_all(nodes.into_iter().map(|node| self.report_of(node, &groups, REPORT_TIMEOUT))).await;
        reports.into_iter().flatten().flat_map(|report| report.replicas).collect()
    }

    /// Largest size that one of `nodes` reports for each log; `None` unless all answer.
    pub(crate) async fn sizes_on(&self, nodes: Vec<NodeId>) -> Option<BTreeMap<LogId, u64>> {
        let request = StatusRequest { with_sizes: true, ..StatusRequest::default() };
        let mut sizes = BTreeMap::new();
        for report in join_all(nodes.into_iter().map(|node| self.ask(node, request.clone(), 4 * REPORT_TIMEOUT))).await
        {
            for size in report?.sizes {
                let largest = sizes.entry(LogId::new(size.log)).or_default();
                *largest = size.bytes.max(*largest);
            }
        }
        Some(sizes)
    }

    /// Asks all nodes for their facts. Nodes that do not answer are left out.
    pub(crate) async fn survey(&self) -> Survey {
        let nodes: Vec<NodeId> =
            self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let calls = nodes.into_iter().map(|node| async move { Some((node, self.facts_of(node).await?)) });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Asks `node` for its facts. Returns `None` if it does not answer.
    pub(crate) async fn facts_of(&self, node: NodeId) -> Option<NodeFacts> {
        let report = self.report_of(node, &[], REPORT_TIMEOUT).await?;
        let status = report.status?;
        let disk = status.disk.unwrap_or_default();
        // A file system that reports no size counts as unlimited.
        let space = disk.free.unwrap_or(u64::MAX).saturating_sub(disk.needed_for_uploads);
        Some(NodeFacts {
            is_up: status.state() == State::Up,
            is_stalled: status.disk_stalled_ms > 0,
            is_unreliable: status.probation.is_some(),
            bytes: disk.records.saturating_add(disk.checkpoints),
            space: if status.low_space.is_some() { 0 } else { space },
            leaders_to_return: report.leaders_to_return,
            lost: report.lost.iter().flat_map(|lost| &lost.first).map(|problem| LogId::new(problem.group)).collect(),
        })
    }

    /// Returns the logs that this node leads in place of their preferred leaders, each with the node of that leader.
    pub(crate) fn leaders_to_return(&self) -> BTreeSet<(NodeId, LogId)> {
        let preferred = |catalog: &Catalog, id| {
            let log = catalog.logs().get(&id).filter(|log| !log.is_internal() && log.moving.is_none())?;
            let node = log.wanted.first()?.node;
            (!self.context.is_me(node) && catalog.nodes().get(&node)?.is_usable()).then_some(node)
        };
        let running = self.context.peers().registry().all().into_iter();
        running
            .filter_map(|(id, local)| {
                let node = self.catalog.view(|catalog| preferred(catalog, id))??;
                (local.endpoint.status().role == Role::Leader).then_some((node, id))
            })
            .collect()
    }
}

/// Largest size of the batches and checkpoints of one of `replicas`.
fn largest_size(replicas: &[ReplicaReport]) -> Option<u64> {
    let size = |replica: &ReplicaReport| Some(replica.log.as_ref()?.bytes.saturating_add(replica.checkpoint_bytes));
    replicas.iter().filter_map(size).max()
}

/// Returns the reason why the move of `log` cannot advance with only the `reachable` nodes, if there is one.
fn obstacle(catalog: &Catalog, log: &CatalogLog, moving: &Move, reachable: &BTreeSet<NodeId>) -> Option<String> {
    if let Some(to) = moving.targets().find(|to| !reachable.contains(to)) {
        return Some(format!("node {to} does not answer"));
    }
    let before = log.established().filter(|node| !catalog.lacks_disk(*node)).collect();
    let after = log.staying().map(|place| place.node).filter(|node| !catalog.lacks_disk(*node)).collect();
    let lacks_majority = |nodes: &BTreeSet<NodeId>| 2 * nodes.intersection(reachable).count() <= nodes.len();
    [before, after].iter().any(lacks_majority).then(|| "too few of its nodes answer".to_owned())
}

/// Returns the reason why `moving` does not delete the replica that it leaves, given the `replicas` that keep or get the
/// log.
fn obstacle_of_chunks(moving: &v1::Move, replicas: &[ReplicaReport]) -> Option<&'static str> {
    if moving.from == 0 {
        return None;
    }
    if replicas.iter().any(|replica| replica.lost_chunks > 0) {
        return Some(
            "no replica can read a part of a checkpoint or of the old records: check the disks. If that part is gone for \
             good, use `quipu checkpoint delete` or `quipu log trim`",
        );
    }
    let only_drops = moving.to == 0;
    let is_incomplete = replicas.iter().any(|replica| replica.missing_chunks > 0);
    (only_drops && is_incomplete)
        .then_some("a replica that stays has yet to fetch checkpoints or old records: check that its disk has space")
}
