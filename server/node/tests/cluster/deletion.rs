//! Deletion of logs, on nodes that run and on nodes that do not.

use std::time::Duration;

use quipu_node::LogLookupError;
use quipu_node::RaftNode;
use quipu_protocol::{LogId, Offset, v1};
use quipu_state::{AppendError, CommandError};
use quipu_storage::Space;

use crate::cluster::{Cluster, batch, log_name};

/// Waits until nothing is left of the log `id` on the nodes that run.
async fn nothing_is_left(cluster: &Cluster, nodes: &[u64], id: LogId) {
    for node in nodes {
        cluster
            .eventually("a node has forgotten its replica", async || {
                let node_ = cluster.node(*node);
                let in_journal = node_.journal().replicas().iter().any(|key| key.group == id);
                let runs = node_.replicas().iter().any(|(group, ..)| *group == id);
                (!in_journal && !runs && rows(cluster, *node, id) == 0).then_some(())
            })
            .await;
    }
}

/// Number of rows of the log's replicas in a node's metadata store.
fn rows(cluster: &Cluster, node: u64, id: LogId) -> usize {
    use quipu_storage::Kv;
    let (_, kv) = cluster.image(node);
    let (start, end) = (id.get().to_be_bytes(), (id.get() + 1).to_be_bytes());
    let of = |space| kv.scan(space, &start, &end, 1_000).expect("readable").len();
    of(Space::State) + of(Space::Offsets)
}

async fn delete(cluster: &Cluster, through: u64, name: &str) -> LogId {
    let name = log_name(name);
    let deleted = cluster.within("a log is deleted", cluster.node(through).delete_log(&name, None)).await;
    let (id, deleted) = deleted.expect("the log is deleted");
    assert!(deleted, "it was there");
    id
}

async fn is_unknown(node: &RaftNode, name: &str, id: Option<LogId>) -> bool {
    matches!(node.log_as(&log_name(name), id).await, Err(LogLookupError::Unknown { .. }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_log_disappears_from_every_node_and_frees_its_name() {
    let cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.create(1, "invoices", v1::LogConfig::default()).await;
    cluster.append("orders", "old").await;
    cluster.append("invoices", "other").await;
    let (_, leader) = cluster.leader("orders").await;
    let id = delete(&cluster, 2, "orders").await;
    nothing_is_left(&cluster, &[1, 2, 3], id).await;
    // A client that still has a handle gets an error at once.
    let late = cluster.within("an answer", leader.append(batch(&[b"late"]))).await;
    assert!(matches!(late, Err(AppendError::Command(CommandError::Stopped(_)))), "{late:?}");
    for node in [1, 2, 3] {
        assert!(is_unknown(cluster.node(node), "orders", None).await);
        assert!(is_unknown(cluster.node(node), "orders", Some(id)).await);
    }
    let (again, deleted) = cluster.node(3).delete_log(&log_name("orders"), Some(id)).await.expect("gone already");
    assert_eq!((again, deleted), (id, false));

    let new = cluster.create(3, "orders", v1::LogConfig::default()).await;
    assert!(new.id > id.get(), "an id is not given twice");
    assert_eq!(cluster.append("orders", "new").await.start(), Offset::ZERO);
    for node in [1, 2, 3] {
        assert!(is_unknown(cluster.node(node), "orders", Some(id)).await, "the old one stays gone");
    }
    let (_, invoices) = cluster.leader("invoices").await;
    assert_eq!(cluster.read_all(&invoices, Offset::new(1)).await, ["other"], "another log is left alone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_was_down_during_a_deletion_removes_the_log_when_it_is_back() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.create(1, "invoices", v1::LogConfig::default()).await;
    for number in 0..20 {
        cluster.append("orders", &format!("value {number}")).await;
    }
    let (_, replica) = cluster.replicas("orders").await.pop().expect("a replica on node 3");
    cluster.within("node 3 has it all", replica.wait_past(Offset::new(19))).await.expect("it goes on");
    drop(replica);
    cluster.kill(3);
    let id = delete(&cluster, 1, "orders").await;
    let new = cluster.create(1, "orders", v1::LogConfig { replicas: Some(3), ..v1::LogConfig::default() }).await;
    nothing_is_left(&cluster, &[1, 2], id).await;
    cluster.start(3).await;
    cluster.ready(3).await;
    nothing_is_left(&cluster, &[3], id).await;
    assert!(is_unknown(cluster.node(3), "orders", Some(id)).await);
    let end = cluster.append("orders", "new").await.end();
    let found = cluster.within("node 3", cluster.node(3).log_as(&log_name("orders"), Some(LogId::new(new.id)))).await;
    assert_eq!(cluster.read_all(&found.expect("it has a replica"), end).await, ["new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_log_does_not_come_back_on_a_node_that_is_killed_and_cut_off() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "old").await;
    let id = delete(&cluster, 1, "orders").await;
    nothing_is_left(&cluster, &[1, 2, 3], id).await;
    // At first, a node knows only what its disk kept when it was killed.
    for node in [1, 2, 3] {
        cluster.kill(node);
    }
    cluster.start(3).await;
    let alone = cluster.environment.clock.timeout(Duration::from_secs(2), cluster.node(3).ready()).await;
    drop(alone);
    assert!(cluster.node(3).journal().replicas().iter().all(|key| key.group != id), "it is founded again");
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.all_ready().await;
    nothing_is_left(&cluster, &[1, 2, 3], id).await;
}

/// Largest number of append lanes that one stream of a peer has on the node.
fn lanes(cluster: &Cluster, node: u64) -> u64 {
    let gauges = cluster.node(node).footprint();
    gauges.iter().find(|gauge| gauge.name == "peer-lanes").map_or(0, |gauge| gauge.value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_logs_leave_no_streams_and_cause_no_snapshot_of_the_catalog() {
    const LOGS: usize = 12;
    let cluster = Cluster::founded(3).await;
    let names: Vec<String> = (0..LOGS).map(|number| format!("log-{number}")).collect();
    for name in &names {
        cluster.create(1, name, v1::LogConfig::default()).await;
        cluster.append(name, "value").await;
    }
    // The catalog has one, too.
    assert!(cluster.ids().iter().any(|node| lanes(&cluster, *node) > 2), "logs are replicated");
    for name in &names {
        let id = delete(&cluster, 1, name).await;
        nothing_is_left(&cluster, &[1, 2, 3], id).await;
    }
    for node in cluster.ids() {
        cluster.eventually("streams forget deleted logs", async || (lanes(&cluster, node) <= 1).then_some(())).await;
        let journal = cluster.node(node).journal();
        for key in journal.replicas_of(LogId::CATALOG) {
            assert_eq!(journal.replica(key).and_then(|held| held.snapshot), None, "node {node}");
        }
    }
}
