use quipu_formats::peer::Introduction;
use quipu_protocol::{ClusterId, Index, Term, Timestamp, v1};
use quipu_raft::group::StartError;
use quipu_raft::machine::Machine;
use quipu_state::catalog::{self, Place, bootstrap_nodes, create_log, encode, register};
use quipu_storage::journal::{Entry, EntryId, Journal, JournalConfig, Owner, Vote};
use quipu_storage::{MemoryDisk, MemoryKv};
use tokio::sync::oneshot;

use super::*;
use crate::replicas::{FirstRole, prepare_start};

const ORDERS: LogId = LogId::new(1);

fn disk(number: u64) -> Incarnation {
    Incarnation::new(number)
}

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

/// The catalog after each of three commands. The first creates three nodes, node n with disk
/// 10·n; the second a log on all of them; the third gives node 1 disk 11.
fn catalogs() -> [Catalog; 3] {
    let founders = (1..=3).map(|number| (node(number), (disk(10 * number), format!("n{number}:1")))).collect();
    let orders = "orders".parse().expect("a log's name");
    let config = v1::LogConfig { replicas: Some(3), max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
    let new_disk = Introduction { node: 1, incarnation: 11, boot_count: 1, boot: 7, ..Introduction::default() };
    let commands = [
        catalog::bootstrap(ClusterId::new(7), bootstrap_nodes(&founders)),
        create_log(&orders, config, [node(1), node(2), node(3)]),
        register(&new_disk),
    ];
    let mut catalog = Catalog::default();
    let mut index = 0;
    commands.map(|command| {
        index += 1;
        let id = EntryId { term: Term::new(1), index: Index::new(index) };
        catalog.apply(id, &encode(Timestamp::new(1), command)).expect("a known command");
        catalog.clone()
    })
}

fn missing(catalog: &Catalog, here: NodeId, disk: Incarnation) -> Vec<(LogId, ReplicaId)> {
    let changes = changes(catalog, here, disk, &BTreeMap::new(), &Scope::All);
    assert!(changes.surplus.is_empty(), "nothing runs: {changes:?}");
    changes.missing
}

#[test]
fn wanted_replica_is_started_once() {
    let [_, created, _] = catalogs();
    let replica = created.logs()[&ORDERS].replica_on(node(2)).expect("it has a replica there");
    assert_eq!(missing(&created, node(2), disk(20)), [(ORDERS, replica)]);
    let running = BTreeMap::from([(ORDERS, replica)]);
    assert_eq!(changes(&created, node(2), disk(20), &running, &Scope::All), Changes::default());
}

#[test]
fn new_disk_never_runs_a_replica_of_the_lost_one() {
    let [founded, created, replaced] = catalogs();
    let old = created.logs()[&ORDERS].replica_on(node(1)).expect("it has a replica there");
    let new = replaced.logs()[&ORDERS].replica_on(node(1)).expect("it has a replica there");
    assert_ne!(old, new);
    // Earlier states of the catalog, through which the copy on the new disk passes.
    assert!(missing(&founded, node(1), disk(11)).is_empty());
    assert!(missing(&created, node(1), disk(11)).is_empty());
    assert_eq!(missing(&replaced, node(1), disk(11)), [(ORDERS, new)]);
}

#[test]
fn replaced_disk_starts_no_replica_and_keeps_its_data() {
    let [_, created, replaced] = catalogs();
    let old = created.logs()[&ORDERS].replica_on(node(1)).expect("it has a replica there");
    let running = BTreeMap::from([(ORDERS, old)]);
    assert_eq!(changes(&created, node(1), disk(10), &running, &Scope::All), Changes::default());
    assert!(missing(&replaced, node(1), disk(10)).is_empty());
    assert_eq!(changes(&replaced, node(1), disk(10), &running, &Scope::All), Changes::default());
}

/// Applies a command that creates or deletes a log. Returns the groups that an up-to-date node
/// has to check.
fn checked_after(catalog: &mut Catalog, command: quipu_formats::stored::catalog_command::Command) -> Scope {
    let version = catalog.version();
    let id = EntryId { term: Term::new(1), index: Index::new(100 + version) };
    catalog.apply(id, &encode(Timestamp::new(1), command)).expect("a known command");
    catalog.changed_since(version).map_or(Scope::All, Scope::Groups)
}

#[test]
fn creating_or_deleting_a_log_checks_no_other_log() {
    const LOGS: u64 = 1_000;
    let [_, mut catalog, _] = catalogs();
    let config = v1::LogConfig { replicas: Some(3), max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
    let mut running = BTreeMap::new();
    let mut looked_at = 0;
    let mut look = |catalog: &Catalog, running: &BTreeMap<LogId, ReplicaId>, scope: &Scope| {
        let Scope::Groups(groups) = scope else { panic!("all logs would be looked at") };
        looked_at += groups.len() as u64;
        changes(catalog, node(2), disk(20), running, scope)
    };
    for number in 0..LOGS {
        let name = format!("log-{number}").parse().expect("a log's name");
        let scope = checked_after(&mut catalog, create_log(&name, config, []));
        let Changes { missing, surplus } = look(&catalog, &running, &scope);
        assert_eq!((missing.len(), surplus.len()), (1, 0), "log {number}");
        running.extend(missing);
    }
    for (number, (id, _)) in running.clone().into_iter().enumerate() {
        let name = format!("log-{number}").parse().expect("a log's name");
        let scope = checked_after(&mut catalog, catalog::delete_log(id, &name));
        assert_eq!(look(&catalog, &running, &scope), Changes { missing: Vec::new(), surplus: vec![id] });
        running.remove(&id);
    }
    assert_eq!(looked_at, 2 * LOGS);
}

fn key(replica: u64) -> ReplicaKey {
    ReplicaKey { group: ORDERS, replica: ReplicaId::new(replica) }
}

/// The founders are the replicas 1 to 3, each on the node of its number.
fn founders() -> Vec<Place> {
    (1..=3).map(|number| Place { replica: ReplicaId::new(number), node: node(number) }).collect()
}

fn journal() -> Journal {
    let owner = Owner { cluster: ClusterId::new(1), node: node(1), incarnation: disk(10) };
    let config = JournalConfig { segment_bytes: 1 << 20, tail_cache_bytes: 1 << 20, ..JournalConfig::default() };
    let random = quipu_sdk::system::environment().random;
    let opened = Journal::open(Arc::new(MemoryDisk::new(1)), Arc::new(MemoryKv::new()), random, config, owner);
    opened.expect("a new journal").0
}

async fn entries(journal: &Journal, replica: u64) -> Vec<Entry> {
    let (done, read) = oneshot::channel();
    let all = Index::new(0)..Index::new(10);
    journal.read(key(replica), all, 1 << 20, Box::new(move |entries| drop(done.send(entries))));
    read.await.expect("an answer").expect("readable")
}

#[tokio::test]
async fn founders_write_the_same_first_entry_once_and_the_first_one_campaigns() {
    let journal = journal();
    let first = EntryId { term: Term::new(0), index: Index::new(0) };
    for (replica, role) in [(1, FirstRole::Campaigning), (2, FirstRole::Following), (3, FirstRole::Following)] {
        // Repeated, as after a crash.
        for _ in 0..2 {
            assert_eq!(prepare_start(&journal, key(replica), &founders()).await.expect("founded"), role);
            assert_eq!(journal.durable(key(replica)), Some(first));
        }
    }
    let written = entries(&journal, 1).await;
    assert_eq!(written.len(), 1);
    assert_eq!(entries(&journal, 2).await, written);
    assert_eq!(entries(&journal, 3).await, written);
}

#[tokio::test]
async fn first_founder_does_not_campaign_after_a_vote() {
    let journal = journal();
    prepare_start(&journal, key(1), &founders()).await.expect("founded");
    let vote = Vote { term: Term::new(1), voted_for: Some(ReplicaId::new(2)), committed: false };
    let (done, saved) = oneshot::channel();
    journal.save_vote(key(1), vote, Box::new(move |saving| drop(done.send(saving))));
    saved.await.expect("an answer").expect("saved");
    assert_eq!(prepare_start(&journal, key(1), &founders()).await.expect("founded"), FirstRole::Following);
}

#[tokio::test]
async fn replica_that_replaces_a_founder_writes_no_first_entry() {
    let journal = journal();
    assert_eq!(prepare_start(&journal, key(4), &founders()).await.expect("it may start"), FirstRole::Following);
    assert_eq!(journal.replica(key(4)), None);
}

#[tokio::test]
async fn retired_founder_does_not_start_again() {
    let journal = journal();
    prepare_start(&journal, key(1), &founders()).await.expect("founded");
    journal.retire(key(1), Box::new(drop));
    let refused = prepare_start(&journal, key(1), &founders()).await.expect_err("it is retired");
    assert!(matches!(refused, StartError::Bootstrap(_)), "{refused:?}");
}
