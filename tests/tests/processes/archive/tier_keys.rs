//! The keys with which nodes encrypt the old records of logs.

use std::ffi::OsString;
use std::fs;

use quipu_sdk::ReaderConfig;
use quipu_tests::{Cluster, Command, Node};

use super::tiering::{status_with, tiered};
use super::{archive, files, fill, offsets, quipu, with_keys};

/// Nodes that share a store, and have not started yet.
fn prepare(nodes: u16) -> Cluster {
    let cluster = Cluster::of(nodes).internal("archive.step_bytes", 200_000).prepare();
    for node in cluster.nodes() {
        node.add_flags(&["--set", &format!("archive.store={}", cluster.directory().join("store").display())]);
    }
    cluster
}

/// Gives `node` one key for each of the `letters`, from its next start on. Returns the setting that names their file.
fn write_keys(cluster: &Cluster, node: &Node, letters: &str) -> String {
    let file = cluster.directory().join(format!("node-{}.key", node.id()));
    let keys: String = letters.chars().map(|letter| format!("{letter}{}=\n", "A".repeat(42))).collect();
    fs::write(&file, keys).expect("is written");
    format!("archive.key_file={}", file.display())
}

async fn restart_with(cluster: &Cluster, node: &Node, letters: &str) {
    write_keys(cluster, node, letters);
    node.terminates().await;
    node.start().serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_different_keys_or_none_upload_no_record() {
    let cluster = &prepare(3);
    for (node, letter) in cluster.nodes().iter().zip(["a", "b"]) {
        node.add_flags(&["--set", &write_keys(cluster, node, letter)]);
    }
    cluster.start_all().await;
    fill(cluster, &cluster.create_with("events", tiered()).await, 0..1_000).await;

    for node in ["1", "2", "3"] {
        cluster.quipu(["log", "lead", "events", "--node", node]).succeeds().await;
        status_with(cluster, &format!("node {node} cannot archive 1 log")).await;
    }

    assert!(files(&cluster.directory().join("store/logs")).is_empty());
    cluster.quipu(["doctor"]).run().await.shows("archive.key_file of node 2 lacks the first key of node 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_have_lost_their_key_file_upload_no_plain_text() {
    let cluster = &prepare(1);
    let node = cluster.node(1);
    let setting = format!("--set={}", write_keys(cluster, node, "a"));
    node.add_flags(&[&setting]).start().serves().await;
    let log = cluster.create_with("events", tiered()).await;
    fill(cluster, &log, 0..1_000).await;
    archive(cluster, "events", |summary| summary.end.get() > 0).await;

    node.terminates().await;
    node.remove_flag(&setting).start().serves().await;
    cluster.quipu(["tier", "adopt", "--yes"]).is_refused().await.mentions("only a key is missing");
    cluster.quipu(["tier", "rekey"]).is_refused().await.mentions("there is no key");
    fill(cluster, &log, 1_000..2_000).await;

    status_with(cluster, "cannot archive 1 log").await;
    for file in files(&cluster.directory().join("store/logs")) {
        assert!(!fs::read(&file).expect("is read").starts_with(b"QPO1"), "{file:?} is plain");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_of_a_tier_changes_only_once_all_nodes_have_it_and_never_with_that_of_backups() {
    let cluster = &prepare(3);
    let store = &cluster.directory().join("store");
    for node in cluster.nodes() {
        node.add_flags(&["--set", &write_keys(cluster, node, "ab")]);
    }
    cluster.start_all().await;
    fill(cluster, &cluster.create_with("events", tiered()).await, 0..1_000).await;
    archive(cluster, "events", |summary| summary.end.get() > 400).await;
    with_keys(cluster, "a", quipu(cluster, store, ["backup", "create"])).succeeds().await;
    with_keys(cluster, "ca", quipu(cluster, store, ["backup", "rekey"])).succeeds().await.mentions("quipu tier rekey");

    restart_with(cluster, cluster.node(1), "ba").await;
    cluster.quipu(["tier", "rekey", "--timeout", "2"]).run().await.mentions("begins with another key");
    for node in &cluster.nodes()[1..] {
        restart_with(cluster, node, "ba").await;
    }
    cluster.quipu(["tier", "rekey"]).succeeds().await.shows("encrypted again");
    for node in cluster.nodes() {
        restart_with(cluster, node, "b").await;
    }

    assert_eq!(offsets(cluster, "events", ReaderConfig::default()).await, Vec::from_iter(0..1_000));
    cluster.quipu(["tier", "check"]).succeeds().await.shows("intact");
}

#[tokio::test(flavor = "multi_thread")]
async fn change_of_the_key_fails_while_a_node_has_an_outdated_copy_of_the_store() {
    let cluster = &prepare(3);
    let [store, copy] = ["store", "copy"].map(|name| cluster.directory().join(name));
    for node in cluster.nodes() {
        node.add_flags(&["--set", &write_keys(cluster, node, "ab")]);
    }
    cluster.start_all().await;
    fill(cluster, &cluster.create_with("events", tiered()).await, 0..1_000).await;
    archive(cluster, "events", |summary| summary.end.get() > 400).await;
    cluster.kill_all();
    Command::program("cp", ["-a".as_ref(), store.as_path(), copy.as_path()]).succeeds().await;

    cluster.node(3).add_flags(&["--set", &format!("archive.store={}", copy.display())]);
    for node in cluster.nodes() {
        write_keys(cluster, node, "ba");
    }
    cluster.start_all().await;

    let rekeyed = cluster.quipu(["tier", "rekey", "--timeout", "2"]).run().await;
    assert_ne!(rekeyed.mentions("too few nodes see the object store").code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_cluster_changes_no_object_of_its_original() {
    let cluster = &prepare(1);
    let (node, store) = (cluster.node(1), cluster.directory().join("store"));
    cluster.start_all().await;
    let log = cluster.create_with("events", tiered()).await;
    fill(cluster, &log, 0..1_000).await;
    archive(cluster, "events", |summary| summary.end.get() > 400).await;
    node.terminates().await;
    let originals = Vec::from_iter(files(&store).into_iter().map(|file| (fs::read(&file).expect("is read"), file)));

    let flags = node.arguments()[1..].iter().cloned();
    let recover = Command::new(["recover", "--accept-data-loss"].map(OsString::from).into_iter().chain(flags));
    recover.variable("QUIPU_ARCHIVE_STORE", store.to_str().expect("text")).succeeds().await;
    node.add_flags(&["--set", &write_keys(cluster, node, "a")]).start().serves().await;
    cluster.quipu(["tier", "rekey"]).is_refused().await.mentions("keeps its key");

    assert!(originals.iter().all(|(content, file)| fs::read(file).is_ok_and(|now| now == *content)));
}
