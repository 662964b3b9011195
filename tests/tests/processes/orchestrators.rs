//! An orchestrator restarts nodes blindly, keeps or loses their volumes, and believes their probes.

use std::fs;

use quipu_sdk::{LogConfig, NodePhase};
use quipu_tests::{Cluster, Command, Node, eventually, http_get};

use crate::nodes::nodes_of;

async fn answers(cluster: &Cluster, node: &Node, path: &str, status: u16, reason: &str) {
    eventually(&format!("{path} answers {status}"), async || {
        let answer = http_get(&cluster.http_of(node), path).await.map_err(|error| error.to_string())?;
        if answer.0 == status && answer.1.contains(reason) { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
}

async fn doctor_finds(cluster: &Cluster, finding: &str) {
    eventually(&format!("the doctor finds {finding}"), async || {
        let report = cluster.quipu(["doctor"]).run().await;
        if report.text().contains(finding) { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
}

/// Creates the log `single`, with one replica and one record. Returns the node that has it.
async fn create_single(cluster: &Cluster) -> &Node {
    cluster.create_with("single", LogConfig::default().replicas(1)).await;
    cluster.quipu(["append", "single"]).input("tea\n").succeeds().await;
    cluster.leader_of("single").await
}

#[tokio::test(flavor = "multi_thread")]
async fn start_with_a_wrong_mount_gives_up_no_log() {
    let cluster = Cluster::of(3).with_http().start().await;
    let node = create_single(&cluster).await;
    let volume = cluster.directory().join("not-mounted");
    fs::rename(node.kill().data_directory(), &volume).expect("is moved");

    node.start();
    answers(&cluster, node, "/readyz", 503, "single has no majority without").await;
    answers(&cluster, node, "/healthz", 200, "").await;
    answers(&cluster, node, "/may-stop", 200, "yes").await;
    doctor_finds(&cluster, &format!("[empty-directory:{}]", node.id())).await;
    // A client asks the nodes in turn. The empty one must not answer for the cluster.
    for _ in 0..12 {
        assert_eq!(cluster.client().status().await.expect("a status").nodes.len(), 3);
    }

    fs::rename(volume, node.kill().erase_data().data_directory()).expect("is moved");
    node.start().serves().await;
    cluster.quipu(["read", "single"]).succeeds().await.prints("tea\n");
    let number = node.id().to_string();
    cluster.quipu(["node", "confirm-loss", &number, "--yes"]).is_refused().await.mentions("does not wait");
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_the_empty_directories_of_a_majority() {
    let cluster = Cluster::start(3).await;
    cluster.appends("orders", 1).await;
    let empty_nodes = [2, 3].map(|number| cluster.node(number).kill());
    // While node 2 starts, node 3 is still down.
    for (number, node) in (2..).zip(empty_nodes) {
        node.erase_data().start();
        doctor_finds(&cluster, &format!("[empty-without-majority:{number}]")).await;
    }

    // An empty node lists no nodes. That must not pass for a cluster in which all is well.
    let key = "ab".repeat(32);
    for arguments in [&["status"][..], &["log-level", "debug"], &["certs", "revoke", &key]] {
        let command = Command::new([arguments, &["--bootstrap", cluster.node(2).address()]].concat());
        command.run().await.exits_with(4).prints("").complains_of("has not joined a cluster");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn confirmation_of_a_loss_names_the_logs_and_covers_no_later_loss() {
    let cluster = Cluster::of(3).with_http().start().await;
    let node = create_single(&cluster).await;
    let number = node.id().to_string();
    node.kill().erase_data().start();
    doctor_finds(&cluster, "quipu node confirm-loss").await;

    let unconfirmed = cluster.quipu(["node", "confirm-loss", &number]).run().await;
    unconfirmed.exits_with(2).complains_of("1 log would have no majority, and be lost\n  single: 0 of 1");
    cluster.quipu(["node", "confirm-loss", &number, "--yes"]).succeeds().await;
    node.serves().await;

    node.kill().erase_data().start();
    answers(&cluster, node, "/readyz", 503, "quipu node confirm-loss").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_mount_beside_a_node_that_is_down_gives_up_no_log_of_both() {
    let cluster = Cluster::of(5).with_http().start().await;
    cluster.appends("orders", 1).await;
    let replicas = cluster.is_whole("orders", 3, &[].into()).await.replicas;
    cluster.node(replicas[0].node.get()).kill();
    let node = cluster.node(replicas[1].node.get()).kill().erase_data().start();
    answers(&cluster, node, "/readyz", 503, "orders has no majority without").await;

    cluster.node(replicas[0].node.get()).start();
    node.serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_scaling_removes_no_node() {
    let cluster = Cluster::start(5).await;
    cluster.create_with("four", LogConfig::default().replicas(4)).await;
    cluster.quipu(["node", "scale", "3"]).is_refused().await.mentions("four");
    let nodes = cluster.client().placement().describe(None).await.expect("an answer").nodes;
    assert_eq!(nodes.iter().filter(|node| node.phase == NodePhase::Active).count(), 5, "{nodes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mark_of_another_removed_node_deletes_nothing() {
    let cluster = Cluster::of(2).founded_by(1).prepare();
    let second = cluster.node(2).add_flags(&["--set", "raft.rejoin_after_removal=true"]);
    cluster.start_all().await;
    cluster.quipu(["node", "scale", "1"]).succeeds().await;
    second.exits().await;

    // The volume of node 2 is used again, for the data of node 1.
    let first = cluster.node(1);
    create_single(&cluster).await;
    fs::copy(second.data_directory().join("REMOVED"), first.kill().data_directory().join("REMOVED")).expect("a mark");
    first.add_flags(&["--set", "raft.rejoin_after_removal=true", "--join", first.address()]).start().serves().await;
    cluster.quipu(["read", "single"]).succeeds().await.prints("tea\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_waits_on_its_old_volume_until_the_cluster_grows_again() {
    let cluster = Cluster::of(4).founded_by(3).with_http().prepare();
    let fourth = cluster.node(4).add_flags(&["--set", "raft.rejoin_after_removal=true"]);
    cluster.start_all().await;
    let foreign_file = fourth.data_directory().join("notes");
    fs::write(&foreign_file, "of the operator").expect("is written");

    for _ in 0..2 {
        cluster.quipu(["node", "scale", "3"]).succeeds().await.shows("node 4 is removed");
        fourth.exits().await;
        answers(&cluster, fourth.start(), "/serving", 503, "quipu node resume 4").await;
        answers(&cluster, fourth.kill().start(), "/serving", 503, "quipu node resume 4").await;
        answers(&cluster, fourth, "/healthz", 200, "").await;
        doctor_finds(&cluster, "[removed-node:4]").await;

        // A growth that is taken back before the node has started.
        fourth.kill();
        cluster.quipu(["node", "scale", "4"]).succeeds().await;
        cluster.quipu(["node", "scale", "3"]).succeeds().await;
        answers(&cluster, fourth.start(), "/serving", 503, "quipu node resume 4").await;

        cluster.quipu(["node", "scale", "4"]).succeeds().await;
        answers(&cluster, fourth, "/serving", 200, "").await;
    }
    assert!(foreign_file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_a_drained_node_that_leaves_new_logs_with_two_replicas() {
    let cluster = Cluster::start(3).await;
    cluster.quipu(["node", "drain", "3"]).succeeds().await;
    let report = cluster.quipu(["doctor", "--ignore", "backup"]).is_refused().await;
    report.shows("[drained-node:3]").shows("New logs get only 2 replicas");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a target counts as gone after a minute"]
async fn doctor_names_a_drain_whose_only_target_has_gone() {
    let cluster = Cluster::start(4).await;
    cluster.create("orders").await;
    // At this rate, the copy would take 100 s.
    let records = format!("{}\n", "x".repeat(10_000)).repeat(1_000);
    cluster.quipu(["append", "orders", "--compression", "none"]).input(records).succeeds().await;
    cluster.quipu(["node", "policy", "--copy-rate", "100kB"]).succeeds().await;
    let nodes = nodes_of(&cluster, "orders").await;
    let target = (1..=4).find(|node| !nodes.contains(node)).expect("a fourth node");

    cluster.quipu(["node", "drain", &nodes[0].to_string(), "--no-wait"]).succeeds().await;
    cluster.node(target).kill();
    doctor_finds(&cluster, &format!("[stuck-drain:{}]", nodes[0])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_majority_is_neither_ready_nor_for_clients_but_stays_healthy() {
    let cluster = Cluster::of(3).with_http().start().await;
    let node = cluster.node(1);
    answers(&cluster, node, "/serving", 200, "").await;
    cluster.node(2).pause();
    cluster.node(3).pause();
    answers(&cluster, node, "/serving", 503, "reaches no majority").await;
    answers(&cluster, node, "/readyz", 503, "reaches no majority").await;
    answers(&cluster, node, "/healthz", 200, "").await;

    cluster.node(2).goes_on();
    answers(&cluster, node, "/serving", 200, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_full_disk_is_not_ready_but_stays_for_clients() {
    let cluster = Cluster::of(1).with_http().start().await;
    let node = cluster.node(1);
    node.kill().add_flags(&["--set", "storage.low_space_bytes=1024GiB"]).start();
    answers(&cluster, node, "/readyz", 503, "too full").await;
    answers(&cluster, node, "/serving", 200, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_with_one_replica_blocks_no_rollout_and_is_named() {
    let cluster = Cluster::of(3).with_http().start().await;
    let node = create_single(&cluster).await;
    let asked =
        cluster.quipu(["node", "may-stop", "--wait"]).variable("QUIPU_NODE_ID", &format!("quipu-{}", node.id()));
    asked.succeeds().await.mentions("unavailable meanwhile\n  single:");
    answers(&cluster, node, "/may-stop", 200, "single:").await;

    cluster.node(node.id().get() % 3 + 1).kill();
    let number = node.id().to_string();
    let too_late = cluster.quipu(["node", "may-stop", &number, "--wait", "--at-most", "1s"]).is_refused().await;
    too_late.complains_of("may still not stop");
}
