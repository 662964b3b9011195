//! Chooses the next move of a group whose replicas are not where they should be. Pure.
//!
//! | the group has | move |
//! |---|---|
//! | too many replicas | drop one: from a node without a disk, one that has to lose it, a silent one, in a crowded zone, or the fullest |
//! | one on a node that has to lose it | move it |
//! | too few | add one; two if it has one and needs three |
//!
//! An internal group belongs on the voters of the catalog, and a log on any active nodes. A log that is being reassigned
//! belongs on the chosen nodes, and keeps its surplus replicas until all of those have one. A new replica goes
//! to a node that answers and has the space: the successor, else one in another zone, else the one with the
//! fewest replicas. A dead node loses a replica only if another node could take it.

use std::collections::BTreeSet;

use quipu_protocol::{ByteCount, NodeId};
use quipu_state::catalog::{Catalog, CatalogLog};

use crate::reports::{LOST, Survey};

/// Nodes of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    /// Node that loses its replica; `None` if the move only adds replicas.
    pub(super) from: Option<NodeId>,
    /// Node that gets a replica; `None` if the move only drops one.
    pub(super) to: Option<NodeId>,
    /// Second node that gets a replica, if the group grows from one replica to three.
    pub(super) companion: Option<NodeId>,
}

/// Reason why a move cannot begin now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{LOST}")]
    Lost,
    #[error("too few of its nodes answer: see which with `quipu log describe`, and start them")]
    Minority,
    #[error("more than a third of the nodes is missing: start them, or use `quipu node remove`")]
    Outage,
    #[error("no node that could take it answers")]
    TargetsSilent,
    #[error("no node that could take it has space for {}", ByteCount(*.0))]
    TargetsFull(u64),
}

/// True if `log` needs a move, and has none.
pub(super) fn is_waiting(catalog: &Catalog, log: &CatalogLog) -> bool {
    let is_misplaced = || log.wanted.iter().any(|place| !belongs(catalog, log, place.node));
    log.moving.is_none() && (log.wanted.len() != catalog.replicas_due(log) || is_misplaced())
}

/// Returns the next move of a `log` that [waits](is_waiting) for one. `bytes` is the size of the log.
pub(super) fn next_move(catalog: &Catalog, log: &CatalogLog, survey: &Survey, bytes: u64) -> Result<Route, Obstacle> {
    let nodes = || log.wanted.iter().map(|place| place.node);
    check_majority(catalog, log, survey, None)?;
    // The replica with the highest urgency leaves first.
    let urgency = |node: &NodeId| {
        let is_misplaced = !belongs(catalog, log, *node);
        let is_silent = !survey.contains_key(node);
        (is_misplaced, is_silent, catalog.in_zone_of(*node, nodes()), catalog.replicas_on(*node))
    };
    let lacks_chosen_node = catalog.target_of(log).into_iter().flatten().any(|node| log.replica_on(*node).is_none());
    if log.wanted.len() > catalog.replicas_due(log) && !lacks_chosen_node {
        // A node without a disk has no copy.
        let from = nodes().max_by_key(|node| (catalog.lacks_disk(*node), urgency(node)));
        check_majority(catalog, log, survey, from)?;
        return Ok(Route { from, to: None, companion: None });
    }

    let from = nodes().max_by_key(urgency).filter(|node| !belongs(catalog, log, *node));
    let leaving = from.and_then(|node| catalog.nodes().get(&node));
    let is_restore = leaving.is_some_and(|node| node.is_dead && node.is_active());
    if is_restore && is_outage(catalog, survey) {
        return Err(Obstacle::Outage);
    }
    let mut route = Route { from, to: None, companion: None };
    route.to = Some(choose_target(catalog, log, survey, bytes, route)?);
    if from.is_none() && catalog.needs_two_more(log) {
        route.companion = Some(choose_target(catalog, log, survey, bytes, route)?);
    }
    Ok(route)
}

/// Checks that a majority of the nodes of `log` answers. `without` names a node that leaves, and does not count.
fn check_majority(
    catalog: &Catalog,
    log: &CatalogLog,
    survey: &Survey,
    without: Option<NodeId>,
) -> Result<(), Obstacle> {
    let nodes = log.wanted.iter().map(|place| place.node);
    let voters: Vec<NodeId> = nodes.filter(|node| Some(*node) != without && !catalog.lacks_disk(*node)).collect();
    let answering = voters.iter().filter(|node| survey.contains_key(node)).count();
    if 2 * answering > voters.len() { Ok(()) } else { Err(Obstacle::Minority) }
}

/// Chooses a node for a new replica of `log`, in addition to the target that `route` may have already.
fn choose_target(
    catalog: &Catalog,
    log: &CatalogLog,
    survey: &Survey,
    bytes: u64,
    route: Route,
) -> Result<NodeId, Obstacle> {
    let taken = || log.wanted.iter().map(|place| place.node).chain(route.to);
    let is_candidate = |node: &NodeId| belongs(catalog, log, *node) && taken().all(|other| other != *node);
    let candidates: Vec<NodeId> = survey.keys().copied().filter(is_candidate).collect();
    if candidates.is_empty() {
        return Err(Obstacle::TargetsSilent);
    }
    let successor = route.from.and_then(|node| catalog.nodes().get(&node)?.successor);
    let neighbours = |node: NodeId| catalog.in_zone_of(node, taken().filter(|other| Some(*other) != route.from));
    let fitting = candidates.into_iter().filter(|node| has_space(catalog, survey, *node, bytes));
    let best = fitting.min_by_key(|node| (Some(*node) != successor, neighbours(*node), catalog.replicas_on(*node)));
    best.ok_or(Obstacle::TargetsFull(bytes))
}

/// Reason why the catalog keeps its present `voters`, although it should have others.
pub(super) fn obstacle_of_catalog(catalog: &Catalog, voters: &BTreeSet<NodeId>, survey: &Survey) -> Option<String> {
    let wanted: BTreeSet<NodeId> = catalog.voters().filter(|node| !catalog.lacks_disk(*node)).collect();
    let silent: Vec<&NodeId> = wanted.iter().filter(|node| !survey.contains_key(node)).collect();
    let lacks_majority = wanted != *voters && 2 * silent.len() >= wanted.len();
    let node = silent.into_iter().find(|node| lacks_majority || !voters.contains(node))?;
    Some(format!("it needs the vote of node {node}, which does not answer: start or remove that node"))
}

/// Returns true if `node` has space for `bytes`, in addition to all moves to it that have begun.
pub(super) fn has_space(catalog: &Catalog, survey: &Survey, node: NodeId, bytes: u64) -> bool {
    let arriving = catalog.moves().filter(|(_, moving)| moving.targets().any(|target| target == node));
    let needed = arriving.fold(bytes, |sum, (_, moving)| sum.saturating_add(moving.bytes));
    survey.get(&node).is_some_and(|facts| !facts.is_stalled && needed < facts.space)
}

/// Returns true if more than a third of the active nodes does not answer. That is more likely a network partition than
/// a loss of these nodes, and new copies would overload the remaining ones.
pub(super) fn is_outage(catalog: &Catalog, survey: &Survey) -> bool {
    3 * catalog.active_nodes().filter(|node| !survey.contains_key(node)).count() > catalog.active_nodes().count()
}

/// Returns true if `node` may keep or get a replica of `log`. A dead node keeps it while no other node could take it.
fn belongs(catalog: &Catalog, log: &CatalogLog, node: NodeId) -> bool {
    if let Some(target) = catalog.target_of(log) {
        return target.contains(&node);
    }
    let has_substitute = || catalog.nodes().iter().any(|(id, node)| node.is_usable() && log.replica_on(*id).is_none());
    catalog.nodes().get(&node).is_some_and(|node| {
        if log.is_internal() { node.catalog_voter } else { node.is_active() && !(node.is_dead && has_substitute()) }
    })
}
