use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::peer::{Introduction, Joined, ProducersAllocated, refusal};
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::{self, CreateLogResponse};
use quipu_protocol::{ClusterId, Incarnation, Index, LogId, NodeId, Term, Timestamp};
use quipu_raft::machine::Machine;
use quipu_storage::journal::EntryId;

use super::*;

mod leader_epochs;
mod logs;
mod moves;
mod reassignments;
mod topics;

const NOW: i64 = 1_700_000_000_000;

/// A catalog that applies commands. After each of them, its snapshot is checked.
struct Story {
    catalog: Catalog,
    index: u64,
    now: i64,
}

impl Story {
    /// A cluster founded by so many nodes; node n has disk 10·n.
    fn founded(nodes: u64) -> Self {
        let founders = (1..=nodes).map(|node| (NodeId::new(node), (Incarnation::new(10 * node), format!("n{node}:1"))));
        let founders = bootstrap_nodes(&founders.collect());
        let mut story = Self { catalog: Catalog::default(), index: 0, now: NOW };
        assert_eq!(story.apply(bootstrap(ClusterId::new(7), founders)), Outcome::Done(true));
        story
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.index += 1;
        let id = EntryId { term: Term::new(1), index: Index::new(self.index) };
        let reply = self.catalog.apply(id, &encode(Timestamp::new(self.now), command)).expect("a known command");
        // The snapshot restores the same state.
        let mut copy = Catalog::default();
        copy.install(&self.catalog.snapshot()).expect("its own snapshot");
        assert_eq!(copy, self.catalog);
        assert_eq!(reply.version, self.catalog.version());
        reply.outcome.expect("an outcome")
    }

    fn register(&mut self, node: u64, disk: u64, starts: u64, boot: u64, address: &str) -> Outcome {
        self.apply(register(&Introduction {
            node,
            incarnation: disk,
            boot_count: starts,
            boot,
            address: address.to_owned(),
            ..Introduction::default()
        }))
    }

    fn create(&mut self, name: &str, replicas: u32, reachable: &[u64]) -> Outcome {
        let config =
            v1::LogConfig { replicas: Some(replicas), max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
        let name = name.parse().expect("a log name");
        self.apply(create_log(&name, config, reachable.iter().copied().map(NodeId::new)))
    }

    fn created(&mut self, name: &str, replicas: u32) -> CatalogLog {
        match self.create(name, replicas, &[]) {
            Outcome::LogCreated(CreateLogResponse { created: true, .. }) => {}
            other => panic!("{other:?}"),
        }
        self.log(name)
    }

    fn id(&self, name: &str) -> LogId {
        self.catalog.log_named(&name.parse().expect("a log name")).expect("the log").0
    }

    fn log(&self, name: &str) -> CatalogLog {
        self.catalog.log_named(&name.parse().expect("a log name")).expect("the log").1.clone()
    }
}

fn nodes_of(places: &[Place]) -> Vec<u64> {
    places.iter().map(|place| place.node.get()).collect()
}

fn joined(outcome: Outcome) -> Joined {
    match outcome {
        Outcome::Joined(joined) => joined,
        other => panic!("{other:?}"),
    }
}

fn refused(outcome: Outcome) -> refusal::Reason {
    match outcome {
        Outcome::Refusal(refusal) => refusal.reason(),
        other => panic!("{other:?}"),
    }
}

fn error(outcome: Outcome) -> v1::error::Kind {
    match outcome {
        Outcome::Error(error) => error.kind.expect("a kind"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn second_bootstrap_changes_nothing() {
    let mut story = Story::founded(3);
    let before = story.catalog.clone();
    story.apply(bootstrap(ClusterId::new(8), Vec::new()));
    assert_eq!(story.catalog, before);
}

#[test]
fn catalog_has_up_to_five_voters_and_never_four() {
    for (nodes, voters) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 5), (7, 5)] {
        let story = Story::founded(nodes);
        let voting = story.catalog.nodes().values().filter(|node| node.catalog_voter).count();
        assert_eq!(voting, voters, "of {nodes} nodes");
    }
}

#[test]
fn catalog_gets_more_voters_as_nodes_join() {
    let mut story = Story::founded(1);
    for (node, voters) in [(2, 1), (3, 3), (4, 3), (5, 5), (6, 5)] {
        joined(story.register(node, 10 * node, 1, 1, "a:1"));
        let voting = story.catalog.nodes().values().filter(|node| node.catalog_voter).count();
        assert_eq!(voting, voters, "of {node} nodes");
    }
}

#[test]
fn internal_groups_get_a_replica_on_each_voter_of_the_catalog_as_nodes_join() {
    let mut story = Story::founded(1);
    story.apply(create_coordinators([]));
    story.created("_audit", 0);
    let log = story.created("a", 1);
    let founders: Vec<Vec<Place>> = coordinators(&story).map(|log| log.founders.clone()).collect();
    for (node, voters) in [(2, 1), (3, 3), (4, 3), (5, 5), (6, 5)] {
        let version = story.catalog.version();
        joined(story.register(node, 10 * node, 1, 1, "a:1"));
        assert!(story.catalog.version() > version, "other nodes have to know");
        for log in coordinators(&story).chain([&story.log("_audit")]) {
            assert_eq!(nodes_of(&log.wanted), Vec::from_iter(1..=voters), "of {node} nodes");
            assert_eq!(log.config.replicas.map(u64::from), Some(voters));
        }
    }
    assert_eq!(coordinators(&story).map(|log| log.founders.clone()).collect::<Vec<_>>(), founders);
    let mut ids: Vec<_> =
        coordinators(&story).chain([&log]).flat_map(|log| &log.wanted).map(|place| place.replica).collect();
    let places = ids.len();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), places, "each replica has an id of its own");
    assert_eq!(story.log("a"), log, "a log keeps the number of replicas that its creator has chosen");
}

fn coordinators(story: &Story) -> impl Iterator<Item = &CatalogLog> {
    story.catalog.coordinators().into_iter().map(|id| &*story.catalog.logs()[&id])
}

#[test]
fn internal_groups_are_created_on_the_voters_of_the_catalog() {
    let mut story = Story::founded(7);
    story.apply(create_coordinators([2, 3, 4, 6, 7].map(NodeId::new)));
    assert!(matches!(error(story.create("_audit", 3, &[])), v1::error::Kind::InvalidArgument(_)));
    story.create("_audit", 0, &[2, 3, 4, 6, 7]);
    for log in coordinators(&story).chain([&story.log("_audit")]) {
        assert_eq!(BTreeSet::from_iter(nodes_of(&log.founders)), (1..=5).collect());
        assert!((2..=4).contains(&log.founders[0].node.get()), "a reachable node leads: {log:?}");
    }
}

#[test]
fn coordinators_restart_from_one_node_after_a_recovery() {
    let mut story = Story::founded(5);
    story.apply(create_coordinators([2, 3, 4].map(NodeId::new)));
    let before: Vec<Place> = coordinators(&story).flat_map(|log| log.wanted.clone()).collect();
    story.catalog.refound_internal_groups(NodeId::new(1));
    for log in coordinators(&story) {
        assert_eq!((log.wanted.len(), nodes_of(&log.founders)), (5, vec![1]));
        assert!(log.wanted.contains(&log.founders[0]) && !before.contains(&log.founders[0]), "{log:?}");
    }
    // This also checks the snapshot.
    story.created("a", 3);
}

#[test]
fn log_is_not_created_on_nodes_whose_disks_a_recovery_has_replaced() {
    let mut story = Story::founded(3);
    for node in [1, 2] {
        joined(story.register(node, 10 * node + 1, 0, 0, "a:1"));
    }
    let expected = v1::error::Kind::TooFewNodes(v1::TooFewNodes { replicas: 3, nodes: 1 });
    assert_eq!(error(story.create("a", 0, &[])), expected);
    joined(story.register(2, 22, 1, 1, "a:1"));
    story.create("b", 2, &[1]);
    assert_eq!(nodes_of(&story.log("b").founders), [2, 3]);
}

#[test]
fn new_disk_gets_new_replica_ids_everywhere() {
    let mut story = Story::founded(3);
    let before = story.created("a", 3);
    let joined = joined(story.register(2, 21, 1, 9, "n2:1"));
    let after = story.log("a");

    assert!(joined.catalog_replica >= FIRST_ALLOTTED_REPLICA, "{}", joined.catalog_replica);
    assert_eq!(after.founders, before.founders, "who wrote the first membership does not change");
    for (old, new) in before.wanted.iter().zip(&after.wanted) {
        assert_eq!(old.node, new.node);
        assert_eq!(old.replica == new.replica, old.node != NodeId::new(2), "{old:?} {new:?}");
    }
}

#[test]
fn replica_ids_are_never_reused() {
    let mut story = Story::founded(3);
    let mut seen = BTreeSet::new();
    let mut places = 0;
    for disk in 0..4 {
        for name in ["a", "b"] {
            if disk == 0 {
                story.created(name, 3);
            }
            for place in story.log(name).wanted.iter().filter(|place| disk == 0 || place.node == NodeId::new(1)) {
                seen.insert(place.replica);
                places += 1;
            }
        }
        seen.insert(joined(story.register(1, 100 + disk, 1, 1, "n1:1")).catalog_replica.into_replica());
        places += 1;
    }
    assert_eq!(seen.len(), places);
}

trait IntoReplica {
    fn into_replica(self) -> quipu_protocol::ReplicaId;
}

impl IntoReplica for u64 {
    fn into_replica(self) -> quipu_protocol::ReplicaId {
        quipu_protocol::ReplicaId::new(self)
    }
}

#[test]
fn repeated_registration_changes_nothing() {
    let mut story = Story::founded(3);
    let first = joined(story.register(2, 21, 1, 9, "n2:1"));
    let before = story.catalog.clone();
    assert_eq!(joined(story.register(2, 21, 1, 9, "n2:1")), first);
    assert_eq!(story.catalog, before);
}

#[test]
fn registration_of_a_former_incarnation_changes_nothing() {
    let mut story = Story::founded(3);
    joined(story.register(2, 21, 1, 9, "n2:1"));
    let before = story.catalog.clone();
    assert_eq!(refused(story.register(2, 20, 5, 1, "n2:1")), refusal::Reason::OlderDisk);
    assert_eq!(story.catalog, before);
}

#[test]
fn registration_from_an_old_copy_of_a_disk_is_refused() {
    let mut story = Story::founded(3);
    joined(story.register(2, 20, 6, 4, "n2:1"));
    assert_eq!(refused(story.register(2, 20, 5, 3, "n2:1")), refusal::Reason::OlderDisk);
    assert_eq!(refused(story.register(2, 20, 6, 5, "n2:1")), refusal::Reason::OlderDisk);
    joined(story.register(2, 20, 7, 8, "n2:1"));
}

#[test]
fn moved_node_is_found_at_its_new_address() {
    let mut story = Story::founded(3);
    joined(story.register(2, 20, 2, 1, "n2:1"));
    let version = story.catalog.version();
    joined(story.register(2, 20, 3, 2, "elsewhere:1"));
    assert_eq!(story.catalog.nodes()[&NodeId::new(2)].address, "elsewhere:1");
    assert!(story.catalog.version() > version, "other nodes have to know");
}

#[test]
fn repeated_creation_succeeds_unless_it_names_other_replicas() {
    let mut story = Story::founded(3);
    let log = story.created("a", 3);
    for replicas in [3, 0] {
        match story.create("a", replicas, &[]) {
            Outcome::LogCreated(CreateLogResponse { created: false, log: Some(summary) }) => {
                assert_eq!(summary.config, Some(log.config));
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(matches!(error(story.create("a", 2, &[])), v1::error::Kind::LogExists(_)));
    assert_eq!(story.log("a"), log);
}

#[test]
fn log_has_three_replicas_by_default_or_one_on_each_node() {
    for (nodes, replicas) in [(1, 1), (2, 2), (3, 3), (5, 3)] {
        assert_eq!(Story::founded(nodes).created("a", 0).config.replicas, Some(replicas), "on {nodes} nodes");
    }
}

#[test]
fn log_with_more_replicas_than_nodes_is_refused() {
    let mut story = Story::founded(2);
    let version = story.catalog.version();
    let expected = v1::error::Kind::TooFewNodes(v1::TooFewNodes { replicas: 3, nodes: 2 });
    assert_eq!(error(story.create("a", 3, &[])), expected);
    assert_eq!(story.catalog.version(), version);
    assert!(story.catalog.logs().is_empty());
}

#[test]
fn logs_and_their_leaders_are_spread_over_all_nodes() {
    let mut story = Story::founded(5);
    let mut replicas: BTreeMap<u64, u32> = BTreeMap::new();
    let mut leads: BTreeMap<u64, u32> = BTreeMap::new();
    for number in 0..50 {
        let log = story.created(&format!("log-{number}"), 3);
        let nodes = nodes_of(&log.founders);
        assert_eq!(nodes.iter().collect::<BTreeSet<_>>().len(), 3, "one replica a node: {nodes:?}");
        *leads.entry(nodes[0]).or_default() += 1;
        for node in nodes {
            *replicas.entry(node).or_default() += 1;
        }
    }
    assert!(replicas.values().all(|count| *count == 30), "{replicas:?}");
    assert!(leads.values().all(|count| *count == 10), "{leads:?}");
}

#[test]
fn reachable_nodes_are_preferred_for_a_new_log() {
    let mut story = Story::founded(5);
    story.create("a", 3, &[2, 4, 5]);
    assert_eq!(nodes_of(&story.log("a").founders).into_iter().collect::<BTreeSet<_>>(), [2, 4, 5].into());
    story.create("b", 3, &[5]);
    assert_eq!(nodes_of(&story.log("b").founders)[0], 5, "one that answers leads");
}

#[test]
fn producer_ids_increase_even_if_the_clock_does_not() {
    let mut story = Story::founded(1);
    let mut last = 0;
    for (now, count) in [(NOW, 1), (NOW, 3), (NOW - 5_000, 2), (NOW + 1, 1)] {
        story.now = now;
        match story.apply(allocate_producers(count)) {
            Outcome::Producers(ProducersAllocated { first, count: allotted, allocated_at }) => {
                assert!(first > last, "{first} after {last}");
                assert_eq!((allotted, allocated_at), (count, now.max(NOW)));
                assert_eq!(crate::log::allocated_at(quipu_protocol::ProducerId::new(first)).get(), now.max(NOW));
                last = first + i64::from(allotted) - 1;
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn producer_blocks_are_bounded() {
    let mut story = Story::founded(1);
    for count in [0, MAX_PRODUCER_BLOCK + 1] {
        assert!(matches!(error(story.apply(allocate_producers(count))), v1::error::Kind::TooLarge(_)), "{count}");
    }
}

#[test]
fn logs_are_listed_in_pages() {
    let mut story = Story::founded(1);
    for name in ["c", "a", "b"] {
        story.created(name, 1);
    }
    let names = |after: &str, limit| {
        let (page, more) = story.catalog.logs_after(after, None, limit);
        (page.into_iter().map(|log| log.name.to_string()).collect::<Vec<_>>(), more)
    };
    assert_eq!(names("", 2), (vec!["a".to_owned(), "b".to_owned()], true));
    assert_eq!(names("b", 2), (vec!["c".to_owned()], false));
    assert_eq!(names("c", 2), (Vec::new(), false));
}

#[test]
fn command_of_a_newer_version_stops_the_replica() {
    let mut catalog = Catalog::default();
    let id = EntryId { term: Term::new(1), index: Index::new(1) };
    for bytes in [stored::CatalogCommand { stamp: 1, ..Default::default() }.encode_to_vec(), vec![0xff; 8]] {
        catalog.apply(id, &Bytes::from(bytes)).expect_err("it cannot be applied");
    }
}

#[test]
fn snapshot_with_exhausted_counters_is_refused() {
    let snapshot = |change: fn(&mut stored::Catalog)| {
        let mut snapshot = stored::Catalog::decode(Story::founded(3).catalog.snapshot()).expect("a snapshot");
        change(&mut snapshot);
        Catalog::default().install(&snapshot.encode_to_vec().into())
    };
    snapshot(|_| {}).expect("its own snapshot");
    snapshot(|snapshot| snapshot.next_log = u64::MAX).expect_err("no log could follow");
    snapshot(|snapshot| snapshot.next_replica = u64::MAX).expect_err("no replica could follow");
    snapshot(|snapshot| snapshot.version = u64::MAX).expect_err("no change could follow");
}
