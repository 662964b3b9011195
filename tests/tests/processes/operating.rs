//! `quipu doctor` and `quipu replay`.

use std::time::Duration;

use quipu_tests::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn doctor_recognizes_a_frozen_node_whose_port_takes_no_more_connections() {
    let (cluster, environment) = (Cluster::start(3).await, quipu_sdk::system::environment());
    let address = cluster.node(3).pause().address();
    while let Ok(queued) =
        environment.clock.timeout(Duration::from_millis(500), environment.network.connect(address)).await
    {
        queued.expect("the kernel accepts it");
    }
    cluster.quipu(["doctor"]).run().await.shows("[frozen-node:3]");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_prints_one_line_for_a_healthy_cluster_with_a_backup() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    cluster.quipu(["doctor"]).run().await.exits_with(1).shows("has no backup");
    cluster
        .quipu(["backup", "create", "--store", cluster.directory().join("store").to_str().expect("UTF-8")])
        .succeeds()
        .await;
    let report = eventually("all replicas have started", async || {
        let report = cluster.quipu(["doctor", "--ignore", "slow-fsync"]).run().await;
        if report.code() == Some(0) { Ok(report) } else { Err(report.to_string()) }
    });
    report.await.prints("all is well: 3 nodes, 1 log\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_keeps_partitions_and_is_never_ahead_of_its_pace() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    for cluster in [&source, &target] {
        cluster.quipu(["topic", "create", "orders", "--partitions", "2"]).succeeds().await;
    }
    for (log, ms, value) in [("orders/1", 1_000, "YQ=="), ("orders/0", 11_000, "Yg=="), ("orders/1", 21_000, "Yw==")] {
        source
            .quipu(["append", log, "--format", "json"])
            .input(format!("{{\"timestamp\":{ms},\"value\":\"{value}\"}}\n"))
            .succeeds()
            .await;
    }
    source.quipu(["replay", "orders", "--to", &source.bootstrap()]).is_refused().await.mentions("is the source");
    let began = quipu_sdk::system::environment().clock.wall().get();
    source
        .quipu(["replay", "orders", "--to", &target.bootstrap(), "--speed", "10"])
        .succeeds()
        .await
        .shows("3 records");
    target.quipu(["read", "orders/1"]).succeeds().await.prints("a\nc\n");
    let second = target.quipu(["read", "orders/0", "--format", "json"]).succeeds().await.json();
    assert!(second["timestamp"].as_i64() >= Some(began + 1_000), "{second}");
}
