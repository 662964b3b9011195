//! A cluster that begins with one node.

use std::collections::BTreeSet;

use quipu_sdk::{Client, ClientConfig, LogConfig, LogName, system};
use quipu_tests::{Cluster, eventually, within};

#[tokio::test(flavor = "multi_thread")]
async fn log_with_the_default_number_of_replicas_grows_with_its_cluster() {
    let cluster = Cluster::of(3).founded_by(1).prepare();
    cluster.node(1).start().serves().await;
    cluster.create("default").await;
    cluster.create_with("chosen", LogConfig::default().replicas(1)).await;
    cluster.quipu(["topic", "create", "events", "--partitions", "1"]).succeeds().await;

    cluster.node(2).start().serves().await;
    assert_eq!(cluster.describe("default").await.replicas.len(), 1, "two replicas survive no failure");
    cluster.node(3).start().serves().await;
    cluster.is_whole("default", 3, &BTreeSet::new()).await;
    cluster.is_whole("events/0", 3, &BTreeSet::new()).await;
    assert_eq!(cluster.describe("chosen").await.replicas.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_are_ready_only_once_no_default_log_has_a_single_copy() {
    let cluster = Cluster::of(3).founded_by(1).prepare();
    cluster.node(1).start().serves().await;
    cluster.quipu(["topic", "create", "events", "--partitions", "40"]).succeeds().await;
    cluster.node(2).start().serves().await;
    cluster.node(3).start().serves().await;

    for number in [3, 2] {
        eventually("a new node is ready", async || cluster.node(number).readiness().await).await;
    }
    cluster.node(1).kill();
    let client = Client::new(ClientConfig::new([cluster.node(2).address()]), system::environment()).expect("a client");
    for partition in 0..40 {
        let log: LogName = format!("events/{partition}").parse().expect("a name");
        within(client.barrier(&log)).await.expect("has a majority");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_export_leave_a_number_of_replicas_open_that_will_grow() {
    let (old, new) = tokio::join!(Cluster::start(1), Cluster::start(3));
    old.create("default").await;
    old.create_with("chosen", LogConfig::default().replicas(1)).await;
    old.quipu(["topic", "create", "events", "--partitions", "1"]).succeeds().await;
    let export = old.quipu(["export"]).succeeds().await;
    assert_eq!(export.text().matches("replicas = 1").count(), 1, "{export}");

    let store = old.directory().join("store");
    let store = store.to_str().expect("a path of UTF-8");
    old.quipu(["backup", "create", "--max-pause-ms", "800", "--store", store]).succeeds().await;
    new.quipu(["restore", "--store", store]).succeeds().await;
    for (log, replicas) in [("default", 3), ("events/0", 3), ("chosen", 1)] {
        assert_eq!(new.describe(log).await.replicas.len(), replicas, "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_explicit_founding_creates_one_cluster_and_none_after_the_loss_of_its_disk() {
    let cluster = Cluster::of(1).setting("raft.explicit_founding", 1).prepare();
    let node = cluster.node(1);
    let waits_and_says_why = async || {
        eventually("the node says what it waits for", async || {
            let output = node.log_tail();
            let last_start = output.rsplit("starting").next().unwrap_or_default();
            if last_start.contains("run `quipu init`") { Ok(()) } else { Err(output) }
        })
        .await;
        assert!(node.health().await.is_err(), "it has created a cluster");
    };
    node.start();
    waits_and_says_why().await;

    let init = || cluster.quipu(["init"]);
    init().succeeds().await;
    node.serves().await;
    init().is_refused().await.mentions("has a cluster already");
    cluster.quipu(["init", "--allow-existing"]).succeeds().await;
    cluster.create("orders").await;
    node.kill().start().serves().await;

    node.kill().erase_data().start();
    waits_and_says_why().await;
}
