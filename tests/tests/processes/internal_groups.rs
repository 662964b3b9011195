//! The coordinators and the audit log work as long as the catalog does.

use futures_util::future::join_all;
use quipu_sdk::{Client, ClientConfig, LogConfig, NodeState, Writers, system};
use quipu_tests::{Cluster, Command, History, Node, Secured, eventually, metric, within};

/// Enough names to reach each of the four coordinators.
const GROUPS: usize = 8;

fn five_replicas() -> LogConfig {
    LogConfig::default().replicas(5)
}

/// Lets each reader group read one record of `orders`.
async fn each_group_reads(quipu: impl Fn([&str; 6]) -> Command, expected: &str) {
    join_all((0..GROUPS).map(async |number| {
        let join = quipu(["group", "join", &format!("group-{number}"), "orders", "--max-records", "1"]);
        join.succeeds().await.prints(format!("orders\t{expected}\n"));
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn reader_groups_and_leaderships_survive_two_lost_nodes_of_five_and_a_third_is_reported() {
    let cluster = Cluster::of(5).with_http().start().await;
    cluster.create_with("orders", five_replicas()).await;
    let led = cluster.create_with("led", five_replicas().writers(Writers::Exclusive)).await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    each_group_reads(|arguments| cluster.quipu(arguments), "tea").await;

    cluster.node(1).kill();
    cluster.node(2).kill();
    cluster.quipu(["append", "orders"]).input("coffee\n").succeeds().await;
    each_group_reads(|arguments| cluster.quipu(arguments), "coffee").await;
    let config = ClientConfig::new(cluster.nodes().iter().map(Node::address));
    let client = Client::new(config, system::environment()).expect("a client");
    let replica = within(client.replica(&led, History::default()).start()).await.expect("starts");
    within(replica.campaign("survivor")).await.expect("wins");
    let status = cluster.client().status().await.expect("a status");
    assert_eq!(status.without_majority.count, 0, "{status:?}");

    cluster.node(3).kill();
    let groups = "(catalog), (coordinator 1), (coordinator 2), (coordinator 3), (coordinator 4), orders, led";
    let report = format!("  {groups}: the replicas on nodes 1, 2, 3 cannot vote\n");
    eventually("the groups without a majority are reported", async || {
        let status = cluster.quipu(["status"]).succeeds().await;
        let leaderless = metric(&cluster.http_of(cluster.node(5)), "quipu_internal_groups_leaderless").await;
        if status.text().contains(&report) && leaderless == 5 { Ok(()) } else { Err(format!("{leaderless}: {status}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn coordinators_and_the_audit_log_grow_with_a_cluster_from_one_node_to_five() {
    let cluster = Secured::of(Cluster::of(5).growing().prepare()).await;
    let is_about = |log: &'static str| move |record: &serde_json::Value| record["target"].to_string().contains(log);
    cluster.node(1).start().serves().await;
    cluster.create("early").await;
    cluster.succeeds(cluster.quipu(["append", "early"]).input("tea\n")).await;
    cluster.succeeds(cluster.quipu(["group", "join", "first", "early", "--max-records", "1"])).await;
    cluster.audit_shows("the first log", is_about("early")).await;

    for node in &cluster.nodes()[1..] {
        node.start().serves().await;
    }
    cluster.create_with("orders", five_replicas()).await;
    eventually("all nodes are up", async || {
        let status = cluster.client().status().await.map_err(|error| error.to_string())?;
        let up = status.nodes.iter().filter(|node| node.state == NodeState::Up).count();
        if up == 5 { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    cluster.node(1).kill();
    cluster.node(2).kill();

    cluster.succeeds(cluster.quipu(["append", "orders"]).input("coffee\n")).await;
    each_group_reads(|arguments| cluster.quipu(arguments), "coffee").await;
    cluster.create("late").await;
    cluster.audit_shows("the first log", is_about("early")).await;
    cluster.audit_shows("the last log", is_about("late")).await;
}
