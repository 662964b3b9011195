//! Derives from the reports of all nodes which groups have no majority, for now or for good, and which
//! would have none if nodes were stopped.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1::node_status::State;
use quipu_protocol::v1::{GroupProblem, GroupProblems, MayStopResponse, NodeStatus};
use quipu_protocol::{LogId, NodeId};
use quipu_state::catalog::Catalog;

use super::Reports;
use crate::leaders::electorates;
use crate::readiness::{MAX_NAMED, problem};

/// A group with at most this many replicas loses its majority with the loss of any one of them.
const MAX_REPLICAS_WITHOUT_SPARE: usize = 2;

impl Reports {
    /// Merges the lost groups that the nodes have `reported`. Each node names only its first ones, so the count may be
    /// too low.
    pub(crate) fn lost_groups(&self, reported: &[GroupProblems]) -> GroupProblems {
        let internal = self.catalog.view(Catalog::internal_groups).unwrap_or_default();
        let order = |problem: &GroupProblem| (!internal.contains(&LogId::new(problem.group)), problem.group);
        let named: BTreeMap<_, _> =
            reported.iter().flat_map(|lost| &lost.first).map(|problem| (order(problem), problem)).collect();
        let count = reported.iter().map(|lost| lost.count).fold(named.len() as u64, u64::max);
        GroupProblems { count, first: named.into_values().take(MAX_NAMED).cloned().collect() }
    }

    /// Returns the groups in which no majority of the replicas can vote, because their `nodes` are down or they are no
    /// voters yet. Leaves out `lost` groups. Visits all logs only while a node is down.
    pub(super) fn groups_without_majority(&self, nodes: &[NodeStatus], lost: &GroupProblems) -> GroupProblems {
        let down: BTreeSet<NodeId> =
            nodes.iter().filter(|node| node.state() == State::Down).map(|node| NodeId::new(node.id)).collect();
        let mut absent: BTreeMap<LogId, BTreeSet<NodeId>> = BTreeMap::new();
        for NodeStatus { id, absent_replicas, .. } in nodes {
            for replica in absent_replicas.iter().flat_map(|problems| &problems.first).filter(|replica| !replica.votes)
            {
                absent.entry(LogId::new(replica.group)).or_default().insert(NodeId::new(*id));
            }
        }
        let lost: BTreeSet<LogId> = lost.first.iter().map(|problem| LogId::new(problem.group)).collect();
        let mut without_majority =
            self.catalog.view(|catalog| short_of_majority(catalog, &down, &absent)).unwrap_or_default();
        // A group that is still growing has fewer voters than the catalog lists.
        let recently = self.context.config().group.election_max;
        without_majority
            .retain(|(group, _)| !lost.contains(group) && !self.readiness.had_majority_within(*group, recently));
        let first = without_majority.iter().take(MAX_NAMED).map(|(group, missing)| {
            let nodes: Vec<String> = missing.iter().map(ToString::to_string).collect();
            let subject = if nodes.len() == 1 { "the replica on node" } else { "the replicas on nodes" };
            problem(*group, format!("{subject} {} cannot vote", nodes.join(", ")))
        });
        self.readiness.named(without_majority.len(), first.collect())
    }

    /// Groups that would have no majority after the loss of one zone.
    pub(super) fn zone_risks(&self) -> GroupProblems {
        let risks = self.catalog.view(|catalog| {
            // No placement can protect a log with one replica.
            let replicated = catalog.logs().iter().filter(|(_, log)| log.wanted.len() > 1);
            let logs = replicated.map(|(id, log)| (*id, log.established().collect::<Vec<_>>()));
            let groups =
                catalog.has_zones().then(|| [(LogId::CATALOG, catalog.voters().collect())].into_iter().chain(logs));
            let mut risks = groups.into_iter().flatten().filter_map(|(id, nodes)| {
                let (zone, count) = catalog.fatal_zone(&nodes)?;
                Some((id, zone, count, nodes.len()))
            });
            let named = risks.by_ref().take(MAX_NAMED);
            let first: Vec<_> = named
                .map(|(id, zone, count, all)| problem(id, format!("zone {zone} has {count} of {all} replicas")))
                .collect();
            (first.len() + risks.count(), first)
        });
        let (count, first) = risks.unwrap_or_default();
        self.readiness.named(count, first)
    }

    /// Returns the groups that need the `stopping` nodes: they have a replica on one, and would have no majority
    /// without these nodes. Replicas that have not caught up do not count. Lost groups are left out, since waiting
    /// would not help. For the same reason, groups that are meant to have no spare replica are listed apart.
    pub(crate) async fn needing(&self, stopping: &BTreeSet<NodeId>) -> MayStopResponse {
        let status = self.cluster_status().await;
        let mut unusable = stopping.clone();
        let mut absent: BTreeSet<(LogId, NodeId)> = BTreeSet::new();
        for node in &status.nodes {
            let id = NodeId::new(node.id);
            let named = node.absent_replicas.iter().flat_map(|problems| &problems.first);
            absent.extend(named.map(|replica| (LogId::new(replica.group), id)));
            // If the report does not name all absent replicas, any replica of the node may be absent. The same holds
            // for a node that lacks the catalog, since it does not know its other replicas.
            let has_unnamed =
                node.absent_replicas.as_ref().is_some_and(|problems| problems.count > problems.first.len() as u64);
            let lacks_catalog = absent.contains(&(LogId::CATALOG, id));
            let is_stalled = node.disk_stalled_ms > 0;
            if node.state() == State::Down || has_unnamed || lacks_catalog || is_stalled {
                unusable.insert(id);
            }
            // Two nodes whose link is cut cannot reach each other once their relay stops. A majority can then have only
            // one of them.
            for detour in node.detours.iter().filter(|detour| stopping.contains(&NodeId::new(detour.relay))) {
                let ends = [id, NodeId::new(detour.peer)];
                if !ends.iter().any(|end| stopping.contains(end)) {
                    unusable.insert(ends[0].max(ends[1]));
                }
            }
        }
        let lost: BTreeSet<LogId> =
            status.lost.iter().flat_map(|problems| &problems.first).map(|problem| LogId::new(problem.group)).collect();
        let shortfall = |group: LogId, sets: Vec<BTreeSet<NodeId>>| {
            let votes = |node: &&NodeId| !unusable.contains(node) && !absent.contains(&(group, **node));
            let mut affected = sets.iter().filter(|set| !set.is_disjoint(stopping) && !lost.contains(&group));
            affected.find_map(|set| {
                let left = set.iter().filter(votes).count();
                (2 * left <= set.len()).then_some((group, left, set.len()))
            })
        };
        let membership = self.catalog.replica().map(|catalog| catalog.status().membership).unwrap_or_default();
        let nodes_of = |set: &BTreeSet<_>| set.iter().filter_map(|id| membership.replicas.get(id)).copied().collect();
        let needing = self.catalog.view(|catalog| {
            let catalog_voter_sets = membership
                .voters
                .iter()
                .map(nodes_of)
                .chain([catalog.voters().filter(|node| !catalog.lacks_disk(*node)).collect()])
                .collect();
            let log_shortfalls =
                catalog.logs().iter().filter_map(|(id, log)| shortfall(*id, electorates(catalog, log)));
            let replicas_due = |group: LogId| match catalog.logs().get(&group) {
                Some(log) => catalog.replicas_due(log),
                None => catalog.voters().count(),
            };
            let all = shortfall(LogId::CATALOG, catalog_voter_sets).into_iter().chain(log_shortfalls);
            all.partition::<Vec<_>, _>(|(group, ..)| replicas_due(*group) > MAX_REPLICAS_WITHOUT_SPARE)
        });
        let (without_majority, interrupted) = needing.unwrap_or_default();
        let named = |groups: Vec<(LogId, usize, usize)>| {
            let first = groups.iter().take(MAX_NAMED);
            let first =
                first.map(|(group, left, all)| problem(*group, format!("{left} of {all} replicas would be left")));
            Some(self.readiness.named(groups.len(), first.collect()))
        };
        MayStopResponse { without_majority: named(without_majority), interrupted: named(interrupted) }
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
    let has_disk = |node: &NodeId| catalog.nodes().get(node).is_some_and(|member| !member.lacks_disk());
    let shortfall = |group: LogId, nodes: Vec<NodeId>| {
        let lacks = |node: &NodeId| {
            down.contains(node) || absent.get(&group).is_some_and(|absent_nodes| absent_nodes.contains(node))
        };
        let voters = || nodes.iter().copied().filter(has_disk);
        (2 * voters().filter(|node| !lacks(node)).count() <= voters().count())
            .then(|| (group, nodes.iter().copied().filter(lacks).collect()))
    };
    let internal = catalog.internal_groups();
    let logs: Vec<LogId> =
        if down.is_empty() { absent.keys().copied().collect() } else { catalog.logs().keys().copied().collect() };
    let groups = internal.iter().chain(logs.iter().filter(|log| !internal.contains(log)));
    let log_shortfalls = groups.filter_map(|id| shortfall(*id, catalog.logs().get(id)?.established().collect()));
    let catalog_shortfall = catalog.cluster().and_then(|_| shortfall(LogId::CATALOG, catalog.voters().collect()));
    catalog_shortfall.into_iter().chain(log_shortfalls).collect()
}
