//! Tests of recoveries that are interrupted, or repeated.

use prost::Message as _;
use quipu_protocol::{Incarnation, Index, LogConfig, Timestamp};
use quipu_raft::group;
use quipu_raft::machine::Machine;
use quipu_state::catalog;
use quipu_state::log::LogMachine;
use quipu_storage::journal::JournalConfig;
use quipu_storage::{MemoryDisk, MemoryKv};

use super::*;

const CATALOG: ReplicaKey = ReplicaKey { group: LogId::CATALOG, replica: ReplicaId::new(1) };
const ORDERS: ReplicaKey =
    ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(catalog::FIRST_ALLOTTED_REPLICA) };

fn open(disk: &Arc<MemoryDisk>) -> Recovery {
    let journal = JournalConfig { segment_bytes: 1 << 20, low_space_bytes: 0, ..JournalConfig::default() };
    let mut config = NodeConfig::new(NodeId::new(1), "n1:1");
    config.storage.journal = journal;
    let kv: Arc<dyn Kv> = Arc::new(MemoryKv::new());
    let disk: Arc<dyn Disk> = Arc::<MemoryDisk>::clone(disk);
    Recovery::new(
        NodeContext::open(config, quipu_sdk::system::environment(), disk, || Ok(kv))
            .expect("the directory can be opened"),
    )
}

/// The disk of node 1 in a cluster of three nodes, with a replica of one log.
async fn member() -> Arc<MemoryDisk> {
    let disk = Arc::new(MemoryDisk::new(1));
    let node = open(&disk);
    let joined = node.context.remember_cluster(|identity| {
        (identity.cluster_id, identity.catalog_replica) = (7, CATALOG.replica.get());
    });
    joined.expect("the disk has space");
    for key in [CATALOG, ORDERS] {
        let founder = |node: u64| (ReplicaId::new(key.replica.get() + node - 1), NodeId::new(node));
        group::bootstrap(node.context.journal(), key, &(1..=3).map(founder).collect())
            .await
            .expect("the disk has space");
    }
    let incarnation = |id| if id == 1 { node.context.disk_incarnation() } else { Incarnation::new(id) };
    let founders = (1..=3).map(|id| (NodeId::new(id), (incarnation(id), format!("n{id}:1"))));
    let config = LogConfig { max_batch_bytes: Some(1 << 20), ..LogConfig::default() };
    let commands = [
        catalog::bootstrap(ClusterId::new(7), catalog::bootstrap_nodes(&founders.collect())),
        catalog::create_log(&"orders".parse().expect("a name"), config, []),
    ];
    let entries = (1..).zip(commands).map(|(index, command)| {
        types::command_entry(
            EntryId { term: Term::new(1), index: Index::new(index) },
            catalog::encode(Timestamp::default(), command).into(),
        )
    });
    log_store::append_durably(node.context.journal(), CATALOG, entries.collect()).await.expect("the disk has space");
    node.context.close().await;
    disk
}

async fn state<M: Machine + Default>(node: &Recovery, key: ReplicaKey) -> M {
    Shared::last_state(M::default(), node.context.journal(), key).await.expect("the journal can be read")
}

#[tokio::test]
async fn interrupted_recovery_leaves_the_directory_unchanged_or_outside_of_its_cluster() {
    let before = member().await;
    for cut in 1.. {
        let disk = Arc::new(before.copy(cut));
        let node = open(&disk);
        disk.cut_power_at(cut);
        let recovered = node.recover(RecoveryMode::IfComplete).await;
        node.context.close().await;

        let node = open(&Arc::new(disk.restore(cut)));
        let (identity, catalog) = (node.context.identity(), state::<Catalog>(&node, CATALOG).await);
        let last = node.context.journal().replica(ORDERS).and_then(|orders| orders.last).expect("it has entries");
        // The first entry has index 0. A membership and the command of the recovery follow.
        if identity.cluster_id == 7 {
            assert_eq!((catalog.origins().len(), last.index), (0, Index::new(0)), "cut {cut}");
        } else if !identity.is_recovering {
            assert_eq!((catalog.origins().len(), last.index), (1, Index::new(2)), "cut {cut}");
        }
        if identity.cluster_id == 7 || identity.is_recovering {
            assert!(recovered.is_err(), "cut {cut}");
            let repeated = node.recover(RecoveryMode::IfComplete).await.expect("a recovery can be repeated");
            let catalog: Catalog = state(&node, CATALOG).await;
            let origins: Vec<u64> = catalog.origins().iter().map(|origin| origin.cluster.get()).collect();
            assert_eq!((repeated.from.get(), repeated.cluster, origins), (7, catalog.cluster(), vec![7]), "cut {cut}");
            assert_eq!(node.context.identity().recovered_from, [7], "cut {cut}");
        }
        node.context.close().await;
        if recovered.is_ok() {
            return;
        }
    }
}

#[tokio::test]
async fn replica_with_a_snapshot_but_without_its_trim_is_incomplete_and_continues_after_the_snapshot() {
    let node = open(&member().await);
    let mut installed = LogMachine::new();
    installed.install(&stored::LogState { start: 1, end: 4, ..Default::default() }.encode_to_vec().into()).unwrap();
    Shared::replace_state(&installed, node.context.journal(), ORDERS, NodeId::new(1)).await.unwrap();

    let refused = node.recover(RecoveryMode::IfComplete).await;
    let Err(RecoveryError::Incomplete { logs, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(logs[0].completeness.to_string(), "lacks records before 4");
    node.recover(RecoveryMode::EvenIfIncomplete).await.expect("the disk has space");
    assert_eq!(state::<LogMachine>(&node, ORDERS).await.range().start().get(), 4);
    let again = node.recover(RecoveryMode::DryRun).await.expect("the journal can be read");
    assert_eq!(again.logs[0].completeness, Completeness::Complete);
    node.context.close().await;
}

#[tokio::test]
async fn each_recovery_continues_with_higher_numbers() {
    let node = open(&member().await);
    let mut before = 1 << 40;
    for _ in 0..3 {
        node.recover(RecoveryMode::IfComplete).await.expect("the disk has space");
        let catalog: Catalog = state(&node, CATALOG).await;
        let key = node.replica_here(&catalog, catalog.coordinators()[0]).expect("it begins here");
        let generation = state::<GroupCoordinator>(&node, key).await.generation().get();
        let epoch = state::<LogMachine>(&node, ORDERS).await.writer().epoch.get();
        assert!(generation > before && epoch == generation && key.replica.get() > epoch, "{generation} after {before}");
        before = generation;
    }
    node.context.close().await;
}

#[test]
fn recoveries_of_one_backup_get_different_numbers_even_with_a_wrong_clock() {
    let random = quipu_sdk::system::environment().random;
    let number = |ms| Catalog::default().unissued_number(Timestamp::new(ms), &*random);
    assert_eq!(number(1_800_000_000_000), 1_800_000_000_000_000);
    for wrong in [i64::MIN, 0, 1_000, i64::MAX] {
        let numbers = [number(wrong), number(wrong)];
        assert!(
            numbers[0] != numbers[1] && numbers.iter().all(|number| (1 << 40..1 << 53).contains(number)),
            "{numbers:?}"
        );
    }
}
