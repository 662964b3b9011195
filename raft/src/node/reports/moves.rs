//! Progress of moves, and the sizes and the free space by which they are planned.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_protocol::{LogId, NodeId, v1};

use super::{REPORT_TIMEOUT, Reports};
use crate::catalog::{Catalog, CatalogLog, Move};

impl Reports {
    /// The moves in progress. Asks only nodes that are `reachable`.
    pub(crate) async fn moves(&self, reachable: &BTreeSet<NodeId>) -> Vec<v1::Move> {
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
                obstacle: obstacle(catalog, &catalog.logs()[&id], moving, reachable).unwrap_or_default(),
            };
            catalog.moves().map(describe).collect::<Vec<_>>()
        });
        let measured = moves.into_iter().flatten().map(|moving| async move {
            let to = Some(NodeId::new(moving.to)).filter(|to| reachable.contains(to));
            v1::Move { copied_bytes: self.bytes_of(LogId::new(moving.group), to).await.unwrap_or(0), ..moving }
        });
        join_all(measured).await
    }

    /// Largest size that one of `nodes` reports for the batches of `log`; `None` if none does.
    pub(crate) async fn bytes_of(&self, log: LogId, nodes: impl IntoIterator<Item = NodeId>) -> Option<u64> {
        let groups = [log.get()];
        let reports = join_all(nodes.into_iter().map(|node| self.report_of(node, &groups, REPORT_TIMEOUT))).await;
        reports.into_iter().flatten().flat_map(|report| report.replicas).filter_map(|it| Some(it.log?.bytes)).max()
    }

    /// The nodes that answer, with the bytes that each can take before its disk counts as full.
    pub(crate) async fn space_of_nodes(&self) -> BTreeMap<NodeId, u64> {
        let nodes: Vec<NodeId> =
            self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let reserve = self.context.config().storage.journal.free_bytes_for_other_files();
        let asked = nodes.into_iter().map(|node| async move {
            let status = self.report_of(node, &[], REPORT_TIMEOUT).await?.status?;
            let free = status.disk.and_then(|disk| disk.free).unwrap_or(u64::MAX);
            let is_unfit = status.low_space.is_some() || status.disk_stalled_ms > 0;
            Some((node, if is_unfit { 0 } else { free.saturating_sub(reserve) }))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

fn obstacle(catalog: &Catalog, log: &CatalogLog, moving: &Move, reachable: &BTreeSet<NodeId>) -> Option<String> {
    if let Some(to) = moving.to.filter(|to| !moving.is_cancelled && !reachable.contains(to)) {
        return Some(format!("node {to} does not answer"));
    }
    let before = log.established().filter(|node| !catalog.lacks_disk(*node)).collect();
    let after = log.staying().map(|place| place.node).filter(|node| !catalog.lacks_disk(*node)).collect();
    let lacks_majority = |nodes: &BTreeSet<NodeId>| 2 * nodes.intersection(reachable).count() <= nodes.len();
    [before, after].iter().any(lacks_majority).then(|| "too few of its nodes answer".to_owned())
}
