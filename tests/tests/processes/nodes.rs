//! Nodes join and leave a cluster while clients use it. The commands are those of `docs/operate/scaling.md`.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quipu_sdk::{LogConfig, NodeId};
use quipu_tests::{Cluster, Command, Load, Node, Secured, eventually, http_get};

pub(crate) async fn start(cluster: &Cluster, nodes: &[u64]) {
    join_all(nodes.iter().map(|node| cluster.node(*node).start().serves())).await;
}

pub(crate) async fn nodes_of(cluster: &Cluster, log: &str) -> Vec<u64> {
    let placement = cluster.client().placement().describe(Some(&log.parse().expect("a name"))).await;
    BTreeSet::from_iter(placement.expect("an answer").nodes_of_log).into_iter().map(NodeId::get).collect()
}

/// Waits until `log` has so many replicas, and nothing moves.
pub(crate) async fn has_replicas(cluster: &Cluster, log: &str, count: usize) {
    eventually(&format!("{log} has {count} replicas"), async || {
        let placement = cluster.client().placement().describe(Some(&log.parse().expect("a name"))).await;
        let placement = placement.map_err(|error| error.to_string())?;
        if placement.moves.is_empty() && placement.nodes_of_log.len() == count {
            Ok(())
        } else {
            Err(format!("{placement:?}"))
        }
    })
    .await;
}

async fn ends_as_removed(node: &Node) {
    assert!(!node.exits().await.success());
    let said = node.log_tail();
    let last = said.lines().last().unwrap_or_default();
    assert!(last.contains(&format!("node {} was removed from its cluster", node.id())), "{said}");
}

/// The client knows only node 1, which is gone in the end.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn cluster_grows_from_one_node_to_five_and_shrinks_to_three_under_load() {
    let cluster = Secured::of(Cluster::of(5).founded_by(1).prepare()).await;
    start(&cluster, &[1]).await;
    let orders = cluster.create("orders").await;
    cluster.create("idle").await;
    cluster.succeeds(cluster.quipu(["append", "idle"]).input("tea\ncoffee\n")).await;
    let read_in_group = || cluster.succeeds(cluster.quipu(["group", "join", "cooks", "idle", "--max-records", "1"]));
    read_in_group().await.prints("idle\ttea\n");
    let load = Load::start(&orders, cluster.client(), cluster.client());

    start(&cluster, &[2, 3]).await;
    for log in ["orders", "idle"] {
        cluster.succeeds(cluster.quipu(["log", "alter", log, "--replicas", "3"])).await;
        has_replicas(&cluster, log, 3).await;
    }
    load.continues().await;
    start(&cluster, &[4, 5]).await;

    cluster.succeeds(cluster.quipu(["node", "drain", "1"])).await.prints("node 1 is drained\n");
    assert!(!nodes_of(&cluster, "orders").await.contains(&1));
    load.continues().await;
    for node in ["1", "2"] {
        cluster.succeeds(cluster.quipu(["node", "remove", node])).await.prints(format!("node {node} is removed\n"));
        ends_as_removed(cluster.node(node.parse().expect("a number"))).await;
        load.continues().await;
    }

    // Everything tolerates the loss of one of the three that are left.
    cluster.succeeds(cluster.quipu(["node", "may-stop", "3", "--wait"])).await;
    cluster.node(3).kill();
    load.continues().await;
    load.stop().await;
    assert_eq!(nodes_of(&cluster, "idle").await, [3, 4, 5]);
    read_in_group().await.prints("idle\tcoffee\n");
    cluster.create("late").await;
    cluster.audit_shows("the drain", |record| record["target"].to_string().contains("node 1: Draining")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn all_three_original_nodes_are_replaced_under_load() {
    let cluster = Secured::of(Cluster::of(6).founded_by(3).prepare()).await;
    start(&cluster, &[1, 2, 3]).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        start(&cluster, &[new]).await;
        cluster.succeeds(cluster.quipu(["node", "replace", &old.to_string(), "--with", &new.to_string()])).await;
        ends_as_removed(cluster.node(old)).await;
        load.continues().await;
    }
    load.stop().await;
    assert_eq!(nodes_of(&cluster, "orders").await, [4, 5, 6]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_is_removed_and_deletes_nothing_when_it_returns() {
    let cluster = Secured::of(Cluster::of(4).founded_by(3).setting("raft.sleep_after_ms", 300).prepare()).await;
    start(&cluster, &[1, 2, 3]).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    cluster.create("unused").await;
    cluster.create("asleep").await;
    cluster.succeeds(cluster.quipu(["append", "asleep"]).input("a record of node 1\n")).await;
    cluster.is_whole("asleep", 3, &BTreeSet::new()).await;
    let dead = cluster.node(1).kill();

    let refused = cluster.quipu(["node", "remove", "1"]).is_refused().await;
    refused.complains_of("no other node can take node 1's replica of orders, unused, asleep");
    start(&cluster, &[4]).await;
    cluster.succeeds(cluster.quipu(["node", "remove", "1"])).await;
    cluster.succeeds(cluster.quipu(["node", "may-stop", "2", "--wait"])).await;
    ends_as_removed(dead.start()).await;
    let journal = std::fs::read_dir(dead.data_directory().join("journal")).expect("its journal");
    let has_record = |bytes: Vec<u8>| bytes.windows(18).any(|window| window == b"a record of node 1");
    assert!(journal.flatten().filter_map(|file| std::fs::read(file.path()).ok()).any(has_record));

    cluster.node(2).kill();
    load.continues().await;
    load.stop().await;
    cluster.succeeds(cluster.quipu(["read", "asleep"])).await.prints("a record of node 1\n");
    cluster.succeeds(cluster.quipu(["append", "unused"]).input("tea\n")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_tolerates_a_failure_again_after_two_added_nodes_that_are_off_were_removed() {
    let cluster = Cluster::of(5).founded_by(3).with_http().start().await;
    let five = LogConfig::default().replicas(5);
    cluster.create_with("orders", five).await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    cluster.quipu(["node", "may-stop", "4", "5", "--wait"]).succeeds().await.prints("nodes 4, 5 may stop\n");
    cluster.node(4).kill();
    cluster.node(5).kill();
    let no = cluster.quipu(["node", "may-stop", "1"]).is_refused().await;
    no.complains_of("(catalog): 2 of 5 replicas would be left\n  orders: 2 of 5 replicas would be left");
    let http = cluster.http_of(cluster.node(1));
    let status_of = async |path| http_get(&http, path).await.expect("an answer").0;
    assert_eq!([status_of("/may-stop").await, status_of("/may-stop?nodes=4%2C5").await], [503, 200]);
    assert_eq!([status_of("/may-stop?nodes=9").await, status_of("/may-stop?node").await], [400, 400]);

    cluster.quipu(["node", "remove", "4"]).is_refused().await.complains_of("quipu log alter --replicas");
    cluster.quipu(["log", "alter", "orders", "--replicas", "3"]).succeeds().await;
    cluster.quipu(["node", "remove", "4"]).succeeds().await;
    cluster.quipu(["node", "remove", "5"]).succeeds().await;
    cluster.quipu(["node", "may-stop", "1", "--wait"]).succeeds().await;
    cluster.node(1).kill();
    cluster.quipu(["append", "orders"]).input("coffee\n").succeeds().await;
    cluster.quipu(["log", "create", "late"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_cluster_drops_and_replaces_the_nodes_that_never_return() {
    let cluster = Cluster::of(4).founded_by(3).prepare();
    start(&cluster, &[1, 2, 3]).await;
    cluster.create("orders").await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    cluster.is_whole("orders", 3, &BTreeSet::new()).await;
    cluster.kill_all();
    let survivor = cluster.node(1);
    let flags = survivor.arguments()[1..].iter().map(|flag| flag.to_str().expect("UTF-8"));
    Command::new(["recover", "--accept-data-loss"].into_iter().chain(flags)).succeeds().await;
    survivor.start().serves().await;
    cluster.node(4).replace_argument("--join", survivor.address()).start().serves().await;

    cluster.quipu(["log", "alter", "orders", "--replicas", "2"]).succeeds().await;
    for node in ["2", "3"] {
        cluster.quipu(["node", "remove", node]).succeeds().await;
    }
    let replicas = cluster.quipu(["log", "describe", "orders", "--json"]).succeeds().await.json()["replicas"].take();
    assert_eq!([&replicas[0]["node"], &replicas[1]["node"]], [1, 4], "{replicas}");
    cluster.quipu(["append", "orders"]).input("coffee\n").succeeds().await;
    cluster.quipu(["read", "orders"]).succeeds().await.prints("tea\ncoffee\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_node_with_an_address_to_join_creates_no_cluster() {
    let cluster = Cluster::of(2).founded_by(1).prepare();
    let joining = cluster.node(2).start();
    eventually("node 2 waits", async || {
        let said = joining.log_tail();
        if said.contains("no other node of this cluster answers at") { Ok(()) } else { Err(said) }
    })
    .await;
    start(&cluster, &[1]).await;
    joining.serves().await;
    assert_eq!(cluster.client().placement().describe(None).await.expect("an answer").nodes.len(), 2);
}

pub(crate) fn one_replica() -> LogConfig {
    LogConfig::default().replicas(1)
}

/// Waits until the output of `quipu node list` contains `text`, and returns it.
pub(crate) async fn comes_to_list(cluster: &Cluster, text: &str) -> String {
    eventually(text, async || {
        let list = cluster.quipu(["node", "list"]).run().await.to_string();
        if list.contains(text) { Ok(list) } else { Err(list) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_does_not_depend_on_a_second_one() {
    let cluster = Cluster::of(2).founded_by(1).start().await;
    cluster.quipu(["node", "may-stop", "2"]).succeeds().await;
    cluster.node(2).kill().erase_data();
    cluster.create_with("orders", one_replica()).await;
    cluster.quipu(["node", "remove", "2", "--no-wait"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistyped_number_does_not_displace_a_stopped_node_with_an_only_replica() {
    let cluster = Cluster::of(4).founded_by(3).prepare();
    start(&cluster, &[1, 2, 3]).await;
    cluster.create_with("orders", one_replica()).await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    let home = nodes_of(&cluster, "orders").await[0];
    cluster.node(home).terminates().await;
    let mistyped = cluster.node(4).replace_argument("--node-id", &home.to_string());
    mistyped.replace_argument("--join", cluster.node(home % 3 + 1).address()).start();
    eventually("it is refused", async || {
        let said = mistyped.log_tail();
        if said.contains("orders has no majority without the one") { Ok(()) } else { Err(said) }
    })
    .await;
    start(&cluster, &[home]).await;
    assert!(!mistyped.exits().await.success());
    cluster.quipu(["read", "orders"]).succeeds().await.prints("tea\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn lost_logs_are_named_and_keep_no_other_log_on_a_drained_node() {
    let cluster = Cluster::of(4).founded_by(3).prepare();
    start(&cluster, &[1, 2, 3]).await;
    let mut lost = Vec::new();
    for name in (0..30).map(|number| format!("single-{number}")) {
        cluster.create_with(&name, one_replica()).await;
        lost.extend((nodes_of(&cluster, &name).await == [2]).then_some(name));
    }
    assert!(lost.len() > 8, "more than move at a time: {lost:?}");
    cluster.create("orders").await;
    cluster.confirm_loss(cluster.node(2).kill().erase_data().start()).await;
    start(&cluster, &[4]).await;
    cluster.quipu(["node", "drain", "2", "--no-wait"]).succeeds().await;
    comes_to_list(&cluster, "it is lost").await;
    crate::balance::comes_to_be_on(&cluster, "orders", &[1, 3, 4]).await;
    for name in &lost {
        cluster.quipu(["log", "delete", name, "--yes"]).succeeds().await;
    }
    cluster.quipu(["node", "drain", "2"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_names_the_dead_node_whose_vote_it_needs() {
    let cluster = Cluster::start(3).await;
    cluster.node(3).kill();
    cluster.quipu(["node", "drain", "2", "--no-wait"]).succeeds().await;
    let list = comes_to_list(&cluster, "(catalog) cannot move yet: it needs the vote of node 3").await;
    assert!(!list.contains("learner"), "{list}");
    cluster.quipu(["node", "remove", "3"]).succeeds().await;
    cluster.quipu(["node", "drain", "2"]).succeeds().await;
}
