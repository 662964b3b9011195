//! Nodes that lost their data directory join again without a command.

use std::collections::BTreeSet;
use std::fs;

use quipu_tests::{Cluster, Node, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_lost_its_disk_rejoins_under_a_new_replica_id() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    appender.has_acknowledged(2_000).await;

    loses_its_disk(&cluster, cluster.follower_of("orders").await).await;

    appender.acknowledges_more(200).await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_lost_its_disk_rejoins_under_a_new_replica_id() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    appender.has_acknowledged(2_000).await;

    loses_its_disk(&cluster, cluster.leader_of("orders").await).await;

    appender.acknowledges_more(200).await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

/// At the end, none of the disks is left on which the records were acknowledged, and nodes that
/// lost their disks have led the catalog.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn every_disk_can_be_lost_in_turn() {
    let cluster = Cluster::start(3).await;
    let ledger = cluster.appends("orders", 1_000).await;
    for node in cluster.nodes() {
        loses_its_disk(&cluster, node).await;
    }
    cluster.each_replica_reads("orders").await.holds(&ledger);

    cluster.kill_all();
    cluster.start_all().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

/// If the old replica still counted, the catalog would have four voters, and two running nodes
/// would be no majority.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_lost_its_disk_counts_once_in_the_catalog() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    let (lost, aside) = (cluster.node(1), cluster.directory().join("aside"));
    lost.kill();
    fs::rename(lost.data_directory(), &aside).expect("the node does not run");
    fs::create_dir(lost.data_directory()).expect("nothing is there");
    loses_its_disk(&cluster, lost).await;

    cluster.node(2).kill();
    cluster.quipu(["log", "create", "returns", "--replicas", "2"]).succeeds().await;
    cluster.quipu(["log", "list"]).succeeds().await.prints("orders\nreturns\n");

    // The node is started with its old disk.
    lost.kill().erase_data();
    fs::rename(&aside, lost.data_directory()).expect("nothing is there");
    assert_eq!(lost.start().exits().await.code(), Some(1));
    let (log, directory) = (lost.log_tail(), lost.data_directory().display().to_string());
    for part in ["node 1 has another ", "remove this one", &format!("(data directory: {directory})")] {
        assert!(log.contains(part), "{part:?} is missing: {log}");
    }
    assert!(lost.data_directory().join("IDENTITY").is_file(), "its data is left to the operator");
}

/// Kills a node, deletes its data, starts it again, and waits until it has a voting replica of
/// `orders` with a new id.
async fn loses_its_disk(cluster: &Cluster, node: &Node) {
    let old = cluster.replica_of("orders", node).await;
    node.kill().erase_data().start().serves().await;
    // The log's description does not include the catalog's replica: the status does.
    eventually("every node takes part in all of its groups", async || {
        let status = cluster.quipu(["status", "--check"]).run().await;
        if status.code() == Some(0) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    let whole = cluster.is_whole("orders", 3, &BTreeSet::from([old])).await;
    assert!(
        whole.replicas.iter().any(|replica| replica.node == node.id()),
        "a replica is on the node again: {whole:?}"
    );
}
