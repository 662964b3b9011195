use std::collections::BTreeMap;

use quipu_formats::stored::catalog_command::Command;
use quipu_formats::{peer, stored};
use quipu_protocol::v1::NodePhase;
use quipu_protocol::v1::rebalance_step::Goal;
use quipu_protocol::{ClusterId, Incarnation, Index, LogAlteration, LogConfig, LogId, NodeId, Term, Timestamp};
use quipu_raft::machine::Machine;
use quipu_state::catalog::{self, Catalog};
use quipu_storage::journal::EntryId;

use super::balance::{Balance, Step};
use super::plan::*;
use crate::reports::{NodeFacts, Survey};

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
    with_logs(catalog, logs)
}

fn with_logs(mut catalog: Catalog, logs: u64) -> Catalog {
    let config = LogConfig { max_batch_bytes: Some(1 << 20), ..LogConfig::default() };
    for log in 0..logs {
        apply(&mut catalog, catalog::create_log(&format!("log-{log}").parse().expect("a name"), config, []));
    }
    catalog
}

fn survey(nodes: impl IntoIterator<Item = u64>) -> Survey {
    nodes.into_iter().map(|node| (NodeId::new(node), NodeFacts { space: 100, ..NodeFacts::default() })).collect()
}

fn drain(catalog: &mut Catalog, node: u64, successor: Option<u64>) {
    let all: Vec<NodeId> = catalog.active_nodes().collect();
    apply(catalog, catalog::change_node(NodeId::new(node), NodePhase::Draining, successor.map(NodeId::new), all));
}

fn route(catalog: &Catalog, survey: &Survey, bytes: u64) -> Result<[u64; 2], Obstacle> {
    let Route { from, to, .. } = next_move(catalog, &catalog.logs()[&FIRST], survey, bytes)?;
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
        let Route { from, to, .. } = next_move(&catalog, &catalog.logs()[&id], &survey(1..=9), 0).expect("a route");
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
    assert_eq!(route(&catalog, &survey(1..=5), 99), Ok([1, 5]));
    assert_eq!(route(&catalog, &survey(2..=4), 99), Ok([1, 4]));
    assert_eq!(route(&catalog, &survey(1..=5), 100), Err(Obstacle::TargetsFull(100)));
    assert_eq!(route(&catalog, &survey(1..=3), 0), Err(Obstacle::TargetsSilent));
    assert_eq!(route(&catalog, &survey(3..=5), 0), Err(Obstacle::Minority));
}

#[test]
fn reassignment_reaches_its_nodes_and_drops_no_replica_before_the_last_copy() {
    let mut catalog = cluster(6, 1);
    for (target, expected) in
        [(&[6, 2, 4][..], &[(3, 4), (3, 6)][..]), (&[5], &[(3, 5), (3, 0), (2, 0)]), (&[3, 5, 1], &[(1, 1)])]
    {
        let nodes: Vec<NodeId> = target.iter().copied().map(NodeId::new).collect();
        apply(&mut catalog, catalog::reassign([(FIRST, nodes.clone())], true));
        // Each step is listed with the number of replicas before it, and the node that gets one.
        let mut steps = Vec::new();
        while is_waiting(&catalog, &catalog.logs()[&FIRST]) {
            let log = &catalog.logs()[&FIRST];
            let Route { from, to, companion } = next_move(&catalog, log, &survey(1..=6), 0).expect("a route");
            steps.push((log.wanted.len(), to.map_or(0, NodeId::get)));
            assert!(steps.len() <= expected.len(), "{steps:?}");
            apply(&mut catalog, catalog::reassignment_step(FIRST, from, to, companion, 0));
            let revision = catalog.version();
            apply(&mut catalog, catalog::finish_move(FIRST, revision));
        }
        assert_eq!(steps, expected);
        assert_eq!(catalog.logs()[&FIRST].established().collect::<Vec<_>>(), nodes);
        assert!(catalog.relocations().is_empty());
    }
}

#[test]
fn moves_that_have_begun_take_space() {
    let mut catalog = cluster(4, 1);
    apply(&mut catalog, catalog::begin_move(FIRST, Some(NodeId::new(1)), Some(NodeId::new(4)), 60));
    assert_eq!([39, 40].map(|bytes| has_space(&catalog, &survey(1..=4), NodeId::new(4), bytes)), [true, false]);
}

#[test]
fn silent_replica_is_dropped_first() {
    let mut catalog = cluster(3, 1);
    apply(
        &mut catalog,
        catalog::alter_log(FIRST, LogAlteration { replicas: Some(Some(1)), ..LogAlteration::default() }),
    );
    assert_eq!(route(&catalog, &survey([1, 3]), 0), Ok([2, 0]));
}

/// Starts the nodes from `first` on, each in the zone of its letter. A space means none.
fn with_zones(mut catalog: Catalog, first: u64, zones: &str) -> Catalog {
    for (node, zone) in (first..).zip(zones.chars()) {
        let zone = zone.to_string().trim().to_owned();
        let start = peer::Introduction { node, incarnation: node, boot_count: 1, zone, ..Default::default() };
        apply(&mut catalog, catalog::register(&start));
    }
    catalog
}

fn at_risk(catalog: &Catalog) -> usize {
    catalog.logs().values().filter(|log| catalog.fatal_zone(&log.established().collect::<Vec<_>>()).is_some()).count()
}

/// Carries out plans until one is empty. Returns the moves of replicas.
fn balance(catalog: &mut Catalog, sizes: &BTreeMap<LogId, u64>, space: u64) -> Vec<Step> {
    let survey = catalog.active_nodes().map(|node| (node, NodeFacts { space, ..NodeFacts::default() })).collect();
    let mut moves = Vec::new();
    for _ in 0..4 {
        let steps = Balance::of(catalog, &survey, sizes).plan().steps;
        if steps.is_empty() {
            return moves;
        }
        for step in steps {
            let before = catalog.version();
            apply(catalog, step.command());
            assert!(catalog.version() > before, "{step:?} was refused");
            apply(catalog, catalog::finish_move(step.log, before + 1));
            moves.extend((step.goal != Goal::Leaders).then_some(step));
        }
    }
    panic!("the balancing does not come to rest");
}

fn assert_even(catalog: &Catalog, percent: u64, load: impl Fn(&Catalog, NodeId) -> u64) {
    let loads: Vec<u64> = catalog.active_nodes().map(|node| load(catalog, node)).collect();
    let mean = loads.iter().sum::<u64>() / loads.len() as u64;
    assert!(loads.iter().all(|load| 100 * load.abs_diff(mean) <= percent * mean), "{loads:?}");
}

#[test]
fn three_more_nodes_are_balanced_with_the_fewest_moves_and_then_nothing_moves() {
    for (old, new) in [("         ", "   "), ("aaabbbccc", "abc"), ("      ", "   ")] {
        let nodes = old.len() as u64;
        let mut catalog = with_zones(with_logs(with_zones(cluster(nodes, 0), 1, old), 9_000), nodes + 1, new);
        let moves = balance(&mut catalog, &BTreeMap::new(), 100).len() as u64;
        assert_even(&catalog, 5, Catalog::replicas_on);
        assert_even(&catalog, 5, Catalog::leaders_on);
        let arrived: u64 = (1..=3).map(|new| catalog.replicas_on(NodeId::new(nodes + new))).sum();
        assert!(moves == arrived && moves <= 3 * 27_000 / (nodes + 3), "{moves} moves, {arrived} arrived");
        assert_eq!(at_risk(&catalog), 0);
    }
}

#[test]
fn large_logs_are_swapped_for_small_ones_only_where_there_is_space() {
    let mut catalog = cluster(6, 60);
    let size = |log: &catalog::CatalogLog| if log.replica_on(NodeId::new(1)).is_some() { 10 << 30 } else { 1 << 20 };
    let sizes: BTreeMap<LogId, u64> = catalog.logs().iter().map(|(id, log)| (*id, size(log))).collect();
    assert_eq!(balance(&mut catalog, &sizes, 10 << 30), []);
    balance(&mut catalog, &sizes, u64::MAX);
    assert_even(&catalog, 5, Catalog::replicas_on);
    assert_even(&catalog, 20, |catalog, node| {
        catalog.logs().iter().filter(|(_, log)| log.replica_on(node).is_some()).map(|(id, _)| sizes[id]).sum()
    });
}

#[test]
fn log_that_is_larger_than_all_others_together_stays() {
    assert_eq!(balance(&mut cluster(6, 60), &[(FIRST, 1 << 40)].into(), u64::MAX), []);
}

#[test]
fn logs_and_voters_are_spread_when_nodes_name_their_zones_later() {
    let mut catalog = with_zones(cluster(7, 70), 1, "aaabbbc");
    assert_eq!(catalog.fatal_zone(&catalog.voters().collect::<Vec<_>>()), None);
    assert!(at_risk(&catalog) > 0);
    balance(&mut catalog, &BTreeMap::new(), 100);
    // Zones count more than even numbers.
    assert_eq!((at_risk(&catalog), catalog.replicas_on(NodeId::new(7))), (0, 70));
}

#[test]
fn drained_replica_stays_in_its_zone() {
    let mut catalog = with_logs(with_zones(cluster(6, 0), 1, "abcbca"), 1);
    drain(&mut catalog, 1, None);
    assert_eq!(route(&catalog, &survey(1..=6), 0), Ok([1, 6]));
}

#[test]
fn log_that_an_operator_has_moved_is_not_moved_back() {
    let mut catalog = cluster(6, 6);
    apply(&mut catalog, catalog::move_by_operator(FIRST, NodeId::new(1), NodeId::new(4), 0));
    let revision = catalog.version();
    apply(&mut catalog, catalog::finish_move(FIRST, revision));
    assert!(matches!(balance(&mut catalog, &BTreeMap::new(), 100)[..], [step] if step.log != FIRST));
}

#[test]
fn dead_node_loses_its_replica_only_to_a_substitute_and_not_in_an_outage() {
    let with_dead_node = |nodes| {
        let mut catalog = cluster(nodes, 1);
        apply(&mut catalog, Command::SetDead(stored::SetDead { node: 1, is_dead: true, reachable: vec![2, 3, 4] }));
        catalog
    };
    let three = with_dead_node(3);
    assert!(!is_waiting(&three, &three.logs()[&FIRST]));
    assert_eq!(route(&with_dead_node(6), &survey(2..=5), 0), Ok([1, 4]));
    assert_eq!(route(&with_dead_node(6), &survey(2..=4), 0), Err(Obstacle::Outage));
}

#[test]
fn node_that_another_drain_needs_is_not_drained() {
    let mut catalog = cluster(4, 1);
    drain(&mut catalog, 1, None);
    drain(&mut catalog, 4, None);
    assert_eq!(route(&catalog, &survey(1..=4), 0), Ok([1, 4]));
}
