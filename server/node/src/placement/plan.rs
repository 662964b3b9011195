//! Chooses the next move of a group whose replicas are not where they should be. Pure.
//!
//! | the group has | move |
//! |---|---|
//! | too many replicas | drop one: from a node without a disk, one that has to lose it, a silent one, in a crowded zone, or the fullest |
//! | one on a node that has to lose it | move it |
//! | too few | add one; two if it has one and needs three |
//!
//! An internal group belongs on the voters of the catalog, and a log on any active nodes. A new replica goes
//! to a node that answers and has the space: the successor, else one in another zone, else the one with the
//! fewest replicas. A dead node loses a replica only if another node could take it.

use std::collections::BTreeSet;

use quipu_protocol::{ByteCount, NodeId};
use quipu_state::catalog::{Catalog, CatalogLog};

use crate::reports::{LOST, Survey};

/// Nodes of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) from: Option<NodeId>,
    pub(super) to: Option<NodeId>,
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

/// Next move of a `log` that [waits](is_waiting) for one, and has so many `bytes`.
pub(super) fn next_move(catalog: &Catalog, log: &CatalogLog, survey: &Survey, bytes: u64) -> Result<Route, Obstacle> {
    let nodes = || log.wanted.iter().map(|place| place.node);
    let check_majority = |without: Option<NodeId>| {
        let voters = || nodes().filter(|node| Some(*node) != without && !catalog.lacks_disk(*node));
        let has_majority = 2 * voters().filter(|node| survey.contains_key(node)).count() > voters().count();
        has_majority.then_some(()).ok_or(Obstacle::Minority)
    };
    check_majority(None)?;
    let urgency = |node: &NodeId| {
        (
            !belongs(catalog, log, *node),
            !survey.contains_key(node),
            catalog.in_zone_of(*node, nodes()),
            catalog.replicas_on(*node),
        )
    };
    if log.wanted.len() > catalog.replicas_due(log) {
        // A node without a disk has no copy.
        let from = nodes().max_by_key(|node| (catalog.lacks_disk(*node), urgency(node)));
        return check_majority(from).map(|()| Route { from, to: None, companion: None });
    }
    let from = nodes().max_by_key(urgency).filter(|node| !belongs(catalog, log, *node));
    let is_restore =
        from.and_then(|node| catalog.nodes().get(&node)).is_some_and(|node| node.is_dead && node.is_active());
    if is_restore && is_outage(catalog, survey) {
        return Err(Obstacle::Outage);
    }
    let successor = from.and_then(|node| catalog.nodes().get(&node)?.successor);
    let choose = |chosen: Option<NodeId>| {
        let taken = || nodes().chain(chosen);
        let candidates = || {
            survey.keys().copied().filter(|node| belongs(catalog, log, *node) && taken().all(|other| other != *node))
        };
        let fitting = candidates().filter(|node| has_space(catalog, survey, *node, bytes));
        let neighbours = |node: NodeId| catalog.in_zone_of(node, taken().filter(|other| Some(*other) != from));
        match fitting.min_by_key(|node| (Some(*node) != successor, neighbours(*node), catalog.replicas_on(*node))) {
            None if candidates().next().is_some() => Err(Obstacle::TargetsFull(bytes)),
            best => best.ok_or(Obstacle::TargetsSilent),
        }
    };
    let to = Some(choose(None)?);
    let companion = (from.is_none() && catalog.needs_two_more(log)).then(|| choose(to)).transpose()?;
    Ok(Route { from, to, companion })
}

/// Reason why the catalog keeps its present `voters`, although it should have others.
pub(super) fn obstacle_of_catalog(catalog: &Catalog, voters: &BTreeSet<NodeId>, survey: &Survey) -> Option<String> {
    let wanted: BTreeSet<NodeId> = catalog.voters().filter(|node| !catalog.lacks_disk(*node)).collect();
    let silent: Vec<&NodeId> = wanted.iter().filter(|node| !survey.contains_key(node)).collect();
    let lacks_majority = wanted != *voters && 2 * silent.len() >= wanted.len();
    let node = silent.into_iter().find(|node| lacks_majority || !voters.contains(node))?;
    Some(format!("it needs the vote of node {node}, which does not answer: start or remove that node"))
}

/// True if `node` can take so many `bytes`, besides all moves to it that have begun.
pub(super) fn has_space(catalog: &Catalog, survey: &Survey, node: NodeId, bytes: u64) -> bool {
    let arriving = catalog.moves().filter(|(_, moving)| moving.targets().any(|target| target == node));
    let needed = arriving.fold(bytes, |sum, (_, moving)| sum.saturating_add(moving.bytes));
    survey.get(&node).is_some_and(|facts| !facts.is_stalled && needed < facts.space)
}

/// True if more than a third of the active nodes is missing. That is more likely a partition than their end, and
/// copies would overload the rest.
pub(super) fn is_outage(catalog: &Catalog, survey: &Survey) -> bool {
    3 * catalog.active_nodes().filter(|node| !survey.contains_key(node)).count() > catalog.active_nodes().count()
}

fn belongs(catalog: &Catalog, log: &CatalogLog, node: NodeId) -> bool {
    let has_substitute = || catalog.nodes().iter().any(|(id, node)| node.is_usable() && log.replica_on(*id).is_none());
    catalog.nodes().get(&node).is_some_and(|node| {
        if log.is_internal() { node.catalog_voter } else { node.is_active() && !(node.is_dead && has_substitute()) }
    })
}
