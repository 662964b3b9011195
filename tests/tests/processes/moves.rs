//! Replicas and leaderships move between nodes. The commands are those of `docs/operate/move-a-log.md`.

use std::path::Path;

use quipu_tests::{Cluster, Load, eventually};

use crate::nodes::{comes_to_list, has_replicas, nodes_of, one_replica, start};

fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_moves_away_and_back_under_load_with_its_checkpoint() {
    let cluster = Cluster::start(3).await;
    let orders = cluster.create_with("orders", one_replica()).await;
    let load = Load::start(&orders, cluster.client(), cluster.client());
    load.continues().await;
    cluster.quipu(["checkpoint", "put", "orders", "--offset", "1"]).input("the state").succeeds().await;
    let home = nodes_of(&cluster, "orders").await[0];
    for (from, to) in [(home, home % 3 + 1), (home % 3 + 1, home)] {
        let moved = cluster.quipu(["log", "move", "orders", "--from", &from.to_string(), "--to", &to.to_string()]);
        moved.succeeds().await.prints(format!("orders is on node {to}\n"));
        load.continues().await;
        cluster.quipu(["checkpoint", "get", "orders"]).succeeds().await.prints("the state");
        let chunks = |node: u64| bytes_below(&cluster.node(node).data_directory().join("chunks"));
        assert!(chunks(to) > 0);
        eventually("the old chunks are removed", async || {
            if chunks(from) == 0 { Ok(()) } else { Err(format!("{} bytes", chunks(from))) }
        })
        .await;
    }
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_to_a_node_that_hangs_is_shown_and_cancelled_and_another_survives_the_death_of_all_nodes() {
    let cluster = Cluster::of(4).founded_by(3).stallable().prepare();
    start(&cluster, &[1, 2, 3]).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    start(&cluster, &[4]).await;
    let begin = || cluster.quipu(["log", "move", "orders", "--from", "1", "--to", "4", "--no-wait"]).succeeds();

    let stall = cluster.stall(cluster.node(4));
    begin().await;
    cluster.node(4).kill();
    drop(stall);
    let waits = "orders moves from node 1 to node 4: waits, because node 4 does not answer\n";
    cluster.quipu(["node", "list"]).succeeds().await.shows(waits);
    cluster.quipu(["status"]).succeeds().await.shows(waits);
    load.continues().await;
    cluster.quipu(["log", "move", "orders", "--cancel"]).succeeds().await.prints("orders is on nodes 1, 2, 3\n");
    let refused = cluster.quipu(["log", "move", "orders", "--from", "1", "--to", "4"]).is_refused().await;
    refused.complains_of("node 4 does not answer");
    let ledger = load.stop().await;

    start(&cluster, &[4]).await;
    let stall = cluster.stall(cluster.node(4));
    begin().await;
    cluster.kill_all();
    drop(stall);
    cluster.start_all().await;
    has_replicas(&cluster, "orders", 3).await;
    assert_eq!(nodes_of(&cluster, "orders").await, [2, 3, 4]);
    begin().await.shows("nothing to move");
    let copy = cluster.quipu(["read", "orders", "--replica", "4", "--format", "json"]).succeeds().await;
    assert_eq!(copy.text().lines().count(), ledger.acknowledged.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn move_of_a_sleeping_only_replica_to_a_dead_node_can_be_cancelled() {
    let cluster = Cluster::of(4).founded_by(3).stallable().setting("raft.sleep_after_ms", 300).prepare();
    start(&cluster, &[1, 2, 3]).await;
    cluster.create_with("orders", one_replica()).await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    start(&cluster, &[4]).await;
    let home = nodes_of(&cluster, "orders").await[0];
    let stall = cluster.stall(cluster.node(4));
    cluster.quipu(["log", "move", "orders", "--from", &home.to_string(), "--to", "4", "--no-wait"]).succeeds().await;
    cluster.node(4).kill();
    drop(stall);
    // After a restart, the log sleeps, and its node compares it with the dead one.
    cluster.node(home).kill().start().serves().await;
    cluster.quipu(["log", "move", "orders", "--cancel"]).succeeds().await.prints(format!("orders is on node {home}\n"));
    cluster.quipu(["read", "orders"]).succeeds().await.prints("tea\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_replica_can_be_made_the_leader_under_load() {
    let cluster = Cluster::start(4).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    let nodes = nodes_of(&cluster, "orders").await;
    for node in &nodes {
        cluster.quipu(["log", "lead", "orders", "--node", &node.to_string()]).succeeds().await;
        assert_eq!(cluster.leader_of("orders").await.id().get(), *node);
        load.continues().await;
    }
    let other = (1..=4).find(|node| !nodes.contains(node)).expect("a fourth node").to_string();
    cluster.quipu(["log", "lead", "orders", "--node", &other]).is_refused().await.complains_of("has no replica");
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn growth_from_one_replica_to_three_can_be_undone_and_survives_the_loss_of_a_new_disk() {
    let cluster = Cluster::start(3).await;
    cluster.create_with("orders", one_replica()).await;
    let records = format!("{}\n", "x".repeat(10_000)).repeat(2_000);
    cluster.quipu(["append", "orders"]).input(records.clone()).succeeds().await;
    cluster.quipu(["node", "policy", "--copy-rate", "100kB"]).succeeds().await;
    let home = nodes_of(&cluster, "orders").await[0];
    let others = [home % 3 + 1, (home + 1) % 3 + 1];
    let grow = async || {
        cluster.quipu(["log", "alter", "orders", "--replicas", "3"]).succeeds().await;
        for node in others {
            comes_to_list(&cluster, &format!("orders gets a replica on node {node}")).await;
        }
    };
    grow().await;
    cluster.quipu(["log", "alter", "orders", "--replicas", "1"]).succeeds().await;
    has_replicas(&cluster, "orders", 1).await;

    grow().await;
    cluster.node(others[0]).kill();
    cluster.quipu(["node", "policy", "--copy-rate", "off"]).succeeds().await;
    eventually("one copy is complete", async || {
        let moves = cluster.client().placement().describe(None).await.map_err(|error| error.to_string())?.moves;
        if moves.iter().any(|moving| moving.copied_bytes >= moving.bytes) { Ok(()) } else { Err(format!("{moves:?}")) }
    })
    .await;
    cluster.node(others[1]).kill().erase_data();
    start(&cluster, &others).await;
    has_replicas(&cluster, "orders", 3).await;
    cluster.node(home).kill();
    cluster.quipu(["read", "orders"]).succeeds().await.prints(records);
}
