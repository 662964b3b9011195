use quipu_formats::peer::Introduction;
use quipu_protocol::{ClusterId, Index, LogId, ReplicaId, Term, Timestamp, v1};
use quipu_raft::machine::Machine;
use quipu_state::catalog::{self, bootstrap_nodes, create_log, delete_log, encode, register, replace_replica};
use quipu_storage::journal::EntryId;

use super::*;

const ORDERS: LogId = LogId::new(1);
const HERE: NodeId = NodeId::new(1);
const DISK: Incarnation = Incarnation::new(10);

/// A catalog to which commands are applied. It begins with one node and one log.
struct Story {
    catalog: Catalog,
    index: u64,
}

impl Story {
    fn new() -> Self {
        let founders = [(HERE, (DISK, "n1:1".to_owned()))].into_iter().collect();
        let config = v1::LogConfig { replicas: Some(1), max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
        let mut story = Self { catalog: Catalog::default(), index: 0 };
        story.apply(catalog::bootstrap(ClusterId::new(7), bootstrap_nodes(&founders)));
        story.apply(create_log(&"orders".parse().expect("a log's name"), config, [HERE]));
        story
    }

    fn apply(&mut self, command: quipu_formats::stored::catalog_command::Command) {
        self.index += 1;
        let id = EntryId { term: Term::new(1), index: Index::new(self.index) };
        self.catalog.apply(id, &encode(Timestamp::new(1), command)).expect("a known command");
    }

    fn wanted(&self) -> ReplicaKey {
        ReplicaKey { group: ORDERS, replica: self.catalog.logs()[&ORDERS].replica_on(HERE).expect("it is wanted") }
    }

    fn is_obsolete(&self, key: ReplicaKey) -> bool {
        is_obsolete(&self.catalog, HERE, DISK, key)
    }
}

#[test]
fn replica_is_removed_once_a_newer_one_replaces_it() {
    let mut story = Story::new();
    let old = story.wanted();
    assert!(!story.is_obsolete(old));
    story.apply(replace_replica(ORDERS, old.replica));
    let new = story.wanted();
    assert!(story.is_obsolete(old) && !story.is_obsolete(new));
}

#[test]
fn outdated_state_of_the_catalog_removes_no_replica() {
    let story = Story::new();
    let wanted = story.wanted();
    let newer = ReplicaKey { replica: ReplicaId::new(wanted.replica.get() + 1), ..wanted };
    let newer_log = ReplicaKey { group: LogId::new(ORDERS.get() + 1), ..wanted };
    let catalogs = ReplicaKey { group: LogId::CATALOG, replica: ReplicaId::new(1) };
    for key in [newer, newer_log, catalogs] {
        assert!(!story.is_obsolete(key), "{key}");
    }
}

#[test]
fn replica_of_a_replaced_disk_is_removed_only_if_its_log_is_deleted() {
    let mut story = Story::new();
    let old = story.wanted();
    let disk = Introduction { node: 1, incarnation: 11, boot_count: 1, boot: 7, ..Introduction::default() };
    story.apply(register(&disk));
    assert!(story.wanted().replica > old.replica);
    assert!(!story.is_obsolete(old), "the node on this disk ends, and keeps its data");
    story.apply(delete_log(ORDERS, &"orders".parse().expect("a log's name")));
    assert!(story.is_obsolete(old));
}
