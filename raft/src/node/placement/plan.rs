//! Chooses the next move of a group whose replicas are not where they should be. Pure.
//!
//! | the group has | move |
//! |---|---|
//! | too many replicas | drop one: from a node without a disk, one that has to lose it, a silent one, or the fullest |
//! | one on a node that has to lose it | move it |
//! | too few | add one |
//!
//! An internal group belongs on the voters of the catalog, and a log on any active nodes. A new replica goes
//! to a node that answers and has the space: the successor, else the one with the fewest replicas.

use std::collections::BTreeMap;

use quipu_protocol::{ByteCount, NodeId};

use crate::catalog::{Catalog, CatalogLog};

/// The nodes that answer, with the bytes that each can take.
pub(super) type Space = BTreeMap<NodeId, u64>;

/// Nodes of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) from: Option<NodeId>,
    pub(super) to: Option<NodeId>,
}

/// Reason why a move cannot begin now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("too few of its nodes answer: see which with `quipu log describe`, and start them")]
    Minority,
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
pub(super) fn next_move(catalog: &Catalog, log: &CatalogLog, space: &Space, bytes: u64) -> Result<Route, Obstacle> {
    let nodes = || log.wanted.iter().map(|place| place.node);
    let check_majority = |without: Option<NodeId>| {
        let voters = || nodes().filter(|node| Some(*node) != without && !catalog.lacks_disk(*node));
        let has_majority = 2 * voters().filter(|node| space.contains_key(node)).count() > voters().count();
        has_majority.then_some(()).ok_or(Obstacle::Minority)
    };
    check_majority(None)?;
    let urgency =
        |node: &NodeId| (!belongs(catalog, log, *node), !space.contains_key(node), catalog.replicas_on(*node));
    if log.wanted.len() > catalog.replicas_due(log) {
        // A node without a disk has no copy.
        let from = nodes().max_by_key(|node| (catalog.lacks_disk(*node), urgency(node)));
        return check_majority(from).map(|()| Route { from, to: None });
    }
    let from = nodes().max_by_key(urgency).filter(|node| !belongs(catalog, log, *node));
    let successor = from.and_then(|node| catalog.nodes().get(&node)?.successor);
    let candidates =
        || space.keys().copied().filter(|node| belongs(catalog, log, *node) && log.replica_on(*node).is_none());
    let fitting = candidates().filter(|node| has_space(catalog, space, *node, bytes));
    match fitting.min_by_key(|node| (Some(*node) != successor, catalog.replicas_on(*node))) {
        Some(to) => Ok(Route { from, to: Some(to) }),
        None if candidates().next().is_some() => Err(Obstacle::TargetsFull(bytes)),
        None => Err(Obstacle::TargetsSilent),
    }
}

/// True if `node` can take so many `bytes`, besides all moves to it that have begun.
pub(super) fn has_space(catalog: &Catalog, space: &Space, node: NodeId, bytes: u64) -> bool {
    let arriving = catalog.moves().filter(|(_, moving)| moving.to == Some(node) && !moving.is_cancelled);
    let needed = arriving.fold(bytes, |sum, (_, moving)| sum.saturating_add(moving.bytes));
    space.get(&node).is_some_and(|free| needed < *free)
}

fn belongs(catalog: &Catalog, log: &CatalogLog, node: NodeId) -> bool {
    catalog.nodes().get(&node).is_some_and(|node| if log.is_internal() { node.catalog_voter } else { node.is_active() })
}

#[cfg(test)]
mod tests {
    use quipu_formats::stored::catalog_command::Command;
    use quipu_protocol::v1::NodePhase;
    use quipu_protocol::{ClusterId, Incarnation, Index, LogAlteration, LogConfig, LogId, Term, Timestamp};
    use quipu_storage::journal::EntryId;

    use super::*;
    use crate::catalog;
    use crate::machine::Machine;

    const FIRST: LogId = LogId::new(1);

    fn apply(catalog: &mut Catalog, command: Command) {
        let id = EntryId { term: Term::new(1), index: Index::new(1) };
        catalog.apply(id, &catalog::encode(Timestamp::new(1), command)).expect("a known command");
    }

    /// A cluster whose logs have three replicas each.
    fn cluster(nodes: u64, logs: u64) -> Catalog {
        let founders = (1..=nodes).map(|node| (NodeId::new(node), (Incarnation::new(node), format!("n{node}:1"))));
        let mut catalog = Catalog::default();
        apply(&mut catalog, catalog::bootstrap(ClusterId::new(7), catalog::bootstrap_nodes(&founders.collect())));
        let config = LogConfig { max_batch_bytes: Some(1 << 20), ..LogConfig::default() };
        for log in 0..logs {
            apply(&mut catalog, catalog::create_log(&format!("log-{log}").parse().expect("a name"), config, []));
        }
        catalog
    }

    fn space(nodes: impl IntoIterator<Item = u64>) -> Space {
        nodes.into_iter().map(|node| (NodeId::new(node), 100)).collect()
    }

    fn drain(catalog: &mut Catalog, node: u64, successor: Option<u64>) {
        let all: Vec<NodeId> = catalog.active_nodes().collect();
        apply(catalog, catalog::change_node(NodeId::new(node), NodePhase::Draining, successor.map(NodeId::new), all));
    }

    fn route(catalog: &Catalog, space: &Space, bytes: u64) -> Result<[u64; 2], Obstacle> {
        let Route { from, to } = next_move(catalog, &catalog.logs()[&FIRST], space, bytes)?;
        Ok([from, to].map(|node| node.map_or(0, NodeId::get)))
    }

    #[test]
    fn drain_moves_each_replica_once_and_spreads_them_evenly() {
        let mut catalog = cluster(9, 9_000);
        drain(&mut catalog, 1, None);
        let waiting = |catalog: &Catalog| -> Vec<LogId> {
            catalog.logs().iter().filter(|(_, log)| is_waiting(catalog, log)).map(|(id, _)| *id).collect()
        };
        assert_eq!(waiting(&catalog).len(), 3_000);
        for id in waiting(&catalog) {
            let Route { from, to } = next_move(&catalog, &catalog.logs()[&id], &space(1..=9), 0).expect("a route");
            apply(&mut catalog, catalog::begin_move(id, from, to, 0));
            let revision = catalog.version();
            apply(&mut catalog, catalog::finish_move(id, revision));
        }
        assert_eq!(waiting(&catalog), []);
        // Nodes 2 and 3 have had the same logs as node 1.
        let replicas: Vec<u64> = (1..=9).map(|node| catalog.replicas_on(NodeId::new(node))).collect();
        assert_eq!(replicas, [0, 3_000, 3_000, 3_500, 3_500, 3_500, 3_500, 3_500, 3_500]);
    }

    #[test]
    fn target_answers_has_the_space_and_is_the_successor_if_possible() {
        let mut catalog = cluster(5, 1);
        drain(&mut catalog, 1, Some(5));
        assert_eq!(route(&catalog, &space(1..=5), 99), Ok([1, 5]));
        assert_eq!(route(&catalog, &space(2..=4), 99), Ok([1, 4]));
        assert_eq!(route(&catalog, &space(1..=5), 100), Err(Obstacle::TargetsFull(100)));
        assert_eq!(route(&catalog, &space(1..=3), 0), Err(Obstacle::TargetsSilent));
        assert_eq!(route(&catalog, &space(3..=5), 0), Err(Obstacle::Minority));
    }

    #[test]
    fn moves_that_have_begun_take_space() {
        let mut catalog = cluster(4, 1);
        apply(&mut catalog, catalog::begin_move(FIRST, Some(NodeId::new(1)), Some(NodeId::new(4)), 60));
        assert_eq!([39, 40].map(|bytes| has_space(&catalog, &space(1..=4), NodeId::new(4), bytes)), [true, false]);
    }

    #[test]
    fn silent_replica_is_dropped_first() {
        let mut catalog = cluster(3, 1);
        apply(
            &mut catalog,
            catalog::alter_log(FIRST, LogAlteration { replicas: Some(Some(1)), ..LogAlteration::default() }),
        );
        assert_eq!(route(&catalog, &space([1, 3]), 0), Ok([2, 0]));
    }
}
