//! A cluster that begins with one node.

use std::collections::BTreeSet;

use quipu_sdk::LogConfig;
use quipu_tests::{Cluster, Command, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn log_with_the_default_number_of_replicas_grows_with_its_cluster() {
    let cluster = Cluster::of(3).founded_by(1).prepare();
    cluster.node(1).start().serves().await;
    cluster.create("default").await;
    cluster.create_with("chosen", LogConfig { replicas: Some(1), ..LogConfig::default() }).await;
    cluster.quipu(["topic", "create", "events", "--partitions", "1"]).succeeds().await;

    cluster.node(2).start().serves().await;
    assert_eq!(cluster.describe("default").await.replicas.len(), 1, "two replicas survive no failure");
    cluster.node(3).start().serves().await;
    cluster.is_whole("default", 3, &BTreeSet::new()).await;
    cluster.is_whole("events/0", 3, &BTreeSet::new()).await;
    assert_eq!(cluster.describe("chosen").await.replicas.len(), 1);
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

    let flags = node.arguments().iter().skip(1).cloned();
    Command::new(["init".into()].into_iter().chain(flags)).succeeds().await;
    node.serves().await;
    cluster.create("orders").await;
    node.kill().start().serves().await;

    node.kill().erase_data().start();
    waits_and_says_why().await;
}
