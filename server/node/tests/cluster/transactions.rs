//! A decided transaction gets its markers from the nodes alone. The clock is paused, so that times are those of the protocol.

use std::time::Duration;

use quipu_formats::stored::TransactionCommand;
use quipu_formats::stored::transaction_command::{Action, End, Init};
use quipu_node::Enlistment;
use quipu_protocol::batch::{Producer, in_transaction};
use quipu_protocol::{Offset, ProducerEpoch, Sequence, TransactionalId, v1};
use quipu_raft::Role;
use quipu_state::{AppendConditions, CoordinatorReplica, LogReplica};

use crate::cluster::{Cluster, address, batch};

/// Time after a fault within which a commit has to be readable.
const RECOVERY: Duration = Duration::from_secs(5);

/// The node that coordinates `id`, and its replica.
async fn coordinator_of(cluster: &Cluster, id: &TransactionalId) -> (u64, CoordinatorReplica) {
    let leading = async || {
        for (node, _) in cluster.running() {
            let Ok(replica) = cluster.node(node).coordinator_of_shard(id.stable_hash()).await else { continue };
            if replica.group().status().role == Role::Leader {
                return Some((node, replica));
            }
        }
        None
    };
    cluster.eventually("the coordinator has a leader", leading).await
}

/// A transaction with the first record of a log. Two different nodes lead the log and the coordinator.
struct OpenTransaction {
    key: v1::TransactionKey,
    log: LogReplica,
    log_leader: u64,
    coordinator: CoordinatorReplica,
    coordinator_leader: u64,
    commit: TransactionCommand,
}

impl OpenTransaction {
    async fn begin(cluster: &Cluster) -> Self {
        cluster.create(1, "orders", v1::LogConfig::default()).await;
        let (log_leader, log) = cluster.leader("orders").await;
        cluster.node(1).coordinator_id(0).await.expect("the coordinators exist");
        let mut ids = (0..100).map(|number| format!("shop-{number}"));
        let (transactional_id, coordinator_leader, coordinator) = loop {
            let id = ids.next().expect("another node leads a coordinator");
            let (node, coordinator) = coordinator_of(cluster, &id.parse().expect("a good id")).await;
            if node != log_leader {
                break (id, node, coordinator);
            }
        };
        let (id, _) = cluster.node(1).allocate_producer().await.expect("an id");
        let command = |producer, action| TransactionCommand {
            transactional_id: transactional_id.clone(),
            producer,
            proposed_at: 0,
            spare_producer: id.get(),
            connection: 0,
            action: Some(action),
        };
        let init = Action::Init(Init { timeout_ms: 60_000, ..Init::default() });
        let producer = coordinator.change_transaction(command(None, init)).await.expect("it begins").next;

        let key = v1::TransactionKey { transactional_id: transactional_id.clone(), producer, number: 0 };
        let key = cluster
            .node(log_leader)
            .transactions()
            .enlist(key, &[log.key().group], Enlistment::Add)
            .await
            .expect("it is open");
        let first = Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(0) };
        let conditions = AppendConditions { transaction: Some(Box::new(key.clone())), ..AppendConditions::default() };
        log.append_for(in_transaction(batch(&[b"paid"]), first), conditions, None).await.expect("it is stored");

        let commit = command(producer, Action::End(End { commit: true, ..End::default() }));
        Self { key, log, log_leader, coordinator, coordinator_leader, commit }
    }

    async fn commit(&self) {
        assert!(self.coordinator.change_transaction(self.commit.clone()).await.expect("it ends").is_committed);
    }

    /// Cuts the link between the log's leader and the coordinator, and commits.
    async fn commit_across_a_cut(&self, cluster: &Cluster) {
        cluster.wires.hold_between(&address(self.log_leader), &address(self.coordinator_leader));
        self.commit().await;
        assert_eq!(self.log.log_range().stable_end, Offset::ZERO);
    }

    async fn is_readable_within(&self, cluster: &Cluster, limit: Duration) -> bool {
        matches!(cluster.environment.clock.timeout(limit, self.log.wait_past(Offset::ZERO)).await, Ok(Ok(())))
    }
}

#[tokio::test(start_paused = true)]
async fn commit_becomes_readable_without_waiting_for_a_timer() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    let transaction = OpenTransaction::begin(&cluster).await;
    transaction.commit().await;
    assert!(transaction.is_readable_within(&cluster, Duration::from_millis(50)).await);
}

#[tokio::test(start_paused = true)]
async fn new_leader_of_a_coordinator_completes_a_commit_of_its_predecessor() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    let transaction = OpenTransaction::begin(&cluster).await;
    transaction.commit_across_a_cut(&cluster).await;
    let OpenTransaction { coordinator, coordinator_leader, commit, .. } = transaction;
    drop(coordinator);
    cluster.kill(coordinator_leader);

    let id = commit.transactional_id;
    let (_, successor) = coordinator_of(&cluster, &id.parse().expect("a good id")).await;
    let is_complete =
        async || successor.local_transaction(&id).filter(|row| row.state() == v1::TransactionState::Committed);
    cluster.eventually("the transaction is complete", is_complete).await;
    let (_, log) = cluster.leader("orders").await;
    assert_eq!(log.log_range().stable_end, Offset::new(2));
}

#[tokio::test(start_paused = true)]
async fn transaction_becomes_readable_although_its_coordinator_is_cut_from_the_logs_leader() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    let transaction = OpenTransaction::begin(&cluster).await;
    transaction.commit_across_a_cut(&cluster).await;
    assert!(transaction.is_readable_within(&cluster, RECOVERY).await, "the marker arrives during the cut");
}

#[tokio::test(start_paused = true)]
async fn leader_fetches_a_late_marker_for_a_request_that_depends_on_it() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    let transaction = OpenTransaction::begin(&cluster).await;
    transaction.commit_across_a_cut(&cluster).await;
    cluster.node(transaction.log_leader).transactions().resolve_open_in(transaction.log.key().group).await;
    assert_eq!(transaction.log.log_range().stable_end, Offset::new(2));
}

#[tokio::test(start_paused = true)]
async fn late_cancellation_never_reports_a_committed_transaction_as_aborted() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    let transaction = OpenTransaction::begin(&cluster).await;
    let OpenTransaction { key, log, log_leader, .. } = &transaction;
    let group = log.key().group;
    let node = cluster.node(*log_leader);
    transaction.commit().await;
    assert_eq!(node.transactions().cancel(key, &[group].into()).await, Ok(false));

    let next = node.transactions().enlist(key.clone(), &[group], Enlistment::Add).await.expect("the next one is open");
    assert_ne!(next.number, key.number);
    node.transactions().cancel(key, &[group].into()).await.expect_err("the outcome is forgotten");
    assert_eq!(node.transactions().cancel(&next, &[group].into()).await, Ok(true));
}
