//! Derives from the reports of all nodes which groups have no majority, for now or for good.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1::node_status::State;
use quipu_protocol::v1::{GroupProblem, GroupProblems, NodeStatus};
use quipu_protocol::{LogId, NodeId};

use super::Reports;
use crate::catalog::Catalog;
use crate::node::readiness::{MAX_NAMED, problem};

impl Reports {
    /// Groups that one of the nodes has `reported` as lost. Each node names only the first ones, so the
    /// count may be too low.
    pub(crate) fn lost_groups(&self, reported: &[GroupProblems]) -> GroupProblems {
        let internal = self.catalog.view(Catalog::internal_groups).unwrap_or_default();
        let order = |it: &GroupProblem| (!internal.contains(&LogId::new(it.group)), it.group);
        let named: BTreeMap<_, _> = reported.iter().flat_map(|lost| &lost.first).map(|it| (order(it), it)).collect();
        let count = reported.iter().map(|lost| lost.count).fold(named.len() as u64, u64::max);
        GroupProblems { count, first: named.into_values().take(MAX_NAMED).cloned().collect() }
    }

    /// Groups without a majority of replicas that vote on `nodes` that answer, apart from `lost` ones.
    /// Visits all logs only while a node is down.
    pub(super) fn groups_without_majority(&self, nodes: &[NodeStatus], lost: &GroupProblems) -> GroupProblems {
        let down: BTreeSet<NodeId> =
            nodes.iter().filter(|it| it.state() == State::Down).map(|it| NodeId::new(it.id)).collect();
        let mut absent: BTreeMap<LogId, BTreeSet<NodeId>> = BTreeMap::new();
        for NodeStatus { id, absent_replicas, .. } in nodes {
            for replica in absent_replicas.iter().flat_map(|it| &it.first).filter(|it| !it.votes) {
                absent.entry(LogId::new(replica.group)).or_default().insert(NodeId::new(*id));
            }
        }
        let lost: BTreeSet<LogId> = lost.first.iter().map(|it| LogId::new(it.group)).collect();
        let mut short = self.catalog.view(|catalog| short_of_majority(catalog, &down, &absent)).unwrap_or_default();
        // A group that is still growing has fewer voters than the catalog lists.
        let recently = self.context.config().group.election_max;
        short.retain(|(group, _)| !lost.contains(group) && !self.readiness.had_majority_within(*group, recently));
        let first = short.iter().take(MAX_NAMED).map(|(group, missing)| {
            let nodes: Vec<String> = missing.iter().map(ToString::to_string).collect();
            let subject = if nodes.len() == 1 { "the replica on node" } else { "the replicas on nodes" };
            problem(*group, format!("{subject} {} cannot vote", nodes.join(", ")))
        });
        self.readiness.named(short.len(), first.collect())
    }
}

/// Groups that lack a majority without the nodes that are `down` and the replicas that are `absent`,
/// each with the nodes that it lacks. Internal groups come first.
fn short_of_majority(
    catalog: &Catalog,
    down: &BTreeSet<NodeId>,
    absent: &BTreeMap<LogId, BTreeSet<NodeId>>,
) -> Vec<(LogId, BTreeSet<NodeId>)> {
    // After a recovery, groups continue without the nodes that have not joined again.
    let has_disk = |node: &NodeId| catalog.nodes().get(node).is_some_and(|it| !it.lacks_disk());
    let short = |group: LogId, nodes: Vec<NodeId>| {
        let lacks = |node: &NodeId| down.contains(node) || absent.get(&group).is_some_and(|it| it.contains(node));
        let voters = || nodes.iter().copied().filter(has_disk);
        (2 * voters().filter(|node| !lacks(node)).count() <= voters().count())
            .then(|| (group, nodes.iter().copied().filter(lacks).collect()))
    };
    let internal = catalog.internal_groups();
    let logs: Vec<LogId> =
        if down.is_empty() { absent.keys().copied().collect() } else { catalog.logs().keys().copied().collect() };
    let groups = internal.iter().chain(logs.iter().filter(|log| !internal.contains(log)));
    let of_logs =
        groups.filter_map(|id| short(*id, catalog.logs().get(id)?.wanted.iter().map(|place| place.node).collect()));
    let of_catalog = catalog.cluster().and_then(|_| short(LogId::CATALOG, catalog.voters().collect()));
    of_catalog.into_iter().chain(of_logs).collect()
}
