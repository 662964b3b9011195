//! A cluster spreads, restores and balances its replicas by itself. The commands are those of `docs/operate/balance.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quipu_sdk::{LogName, ProducerConfig};
use quipu_tests::{Cluster, Load, Secured, eventually};

use crate::nodes::{has_replicas, nodes_of, start};

pub(crate) async fn comes_to_be_on(cluster: &Cluster, log: &str, nodes: &[u64]) {
    eventually(&format!("{log} is on {nodes:?}"), async || {
        let present = nodes_of(cluster, log).await;
        if present == nodes { Ok(()) } else { Err(format!("{present:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn three_more_nodes_get_their_share_of_300_logs_with_the_fewest_moves() {
    let cluster = Cluster::of(6).founded_by(3).setting("raft.sleep_after_ms", 300).prepare();
    start(&cluster, &[1, 2, 3]).await;
    let fill = async |log: u32| {
        let log = cluster.create(&format!("log-{log}")).await;
        let producer = cluster.client().producer(&log, ProducerConfig::default()).expect("a producer");
        producer.append(vec![producer.record(log.to_string())]).await.expect("is appended");
        log
    };
    let logs: Vec<LogName> = stream::iter(0..300).map(fill).buffered(8).collect().await;
    start(&cluster, &[4, 5, 6]).await;
    let placement = cluster.client().placement();
    eventually("all nodes are up", async || placement.rebalance().await.map_err(|error| error.to_string())).await;
    // On a busy machine, a node may miss a report. The cluster then continues by itself.
    cluster.quipu(["node", "policy", "--balance-after", "1s"]).succeeds().await;

    let mut left = u64::MAX;
    while left > 0 {
        left = eventually("the balancing advances", async || {
            let plan = placement.plan_rebalance().await.map_err(|error| error.to_string())?;
            let steps = plan.steps.len() as u64 + plan.pending;
            if plan.nodes.len() == 6 && steps < left {
                Ok(steps)
            } else {
                Err(format!("{steps} steps: {}", plan.obstacle))
            }
        })
        .await;
    }

    let nodes = placement.describe(None).await.expect("an answer").nodes;
    assert!(nodes.iter().all(|node| node.replicas.abs_diff(150) <= 7 && node.leaders.abs_diff(50) <= 2), "{nodes:?}");
    // Each move takes one more replica id.
    let mut ids = BTreeMap::new();
    for log in &logs {
        let described = cluster.describe(log.as_str()).await;
        assert_eq!(described.range.end().get(), 1, "{described:?}");
        ids.extend(described.replicas.iter().map(|replica| (replica.replica.get(), replica.node.get())));
    }
    let first_moved = ids.iter().find(|(_, node)| **node > 3).expect("a moved replica").0;
    let moves = ids.last_key_value().expect("a replica").0 + 1 - first_moved;
    assert!(moves <= 450, "{moves} moves");
    cluster.quipu(["rebalance", "--dry-run"]).succeeds().await.shows("nothing to move");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn zone_of_three_dies_under_load_and_its_replica_is_restored_and_returned() {
    let cluster = Secured::of(Cluster::of(6).prepare()).await;
    for (node, zone) in cluster.nodes().iter().zip(["a", "a", "b", "b", "c", "c"]) {
        node.add_flags(&["--zone", zone]);
    }
    cluster.start_all().await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    let zones = async || nodes_of(&cluster, "orders").await.iter().map(|node| (node - 1) / 2).collect::<Vec<_>>();
    assert_eq!(zones().await, [0, 1, 2]);
    load.continues().await;

    cluster.succeeds(cluster.quipu(["node", "may-stop", "1", "2", "--wait"])).await;
    cluster.node(1).kill();
    cluster.node(2).kill();
    load.continues().await;
    cluster.succeeds(cluster.quipu(["node", "policy", "--restore-after", "2s", "--balance-after", "1s"])).await;
    eventually("orders has left zone a", async || {
        let zones = zones().await;
        if zones.len() == 3 && !zones.contains(&0) { Ok(()) } else { Err(format!("{zones:?}")) }
    })
    .await;
    cluster.succeeds(cluster.quipu(["status"])).await.shows("has 2 of 3 replicas");
    load.continues().await;

    start(&cluster, &[1, 2]).await;
    eventually("orders is in all zones again", async || {
        let zones = zones().await;
        if zones == [0, 1, 2] { Ok(()) } else { Err(format!("{zones:?}")) }
    })
    .await;
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_tolerates_another_failure_after_it_has_restored_a_dead_node() {
    let cluster = Cluster::start(4).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    cluster.quipu(["node", "policy", "--restore-after", "10ms"]).is_refused().await.complains_of("at least 1000");
    cluster.node(1).kill();
    cluster.quipu(["node", "policy", "--restore-after", "2s"]).succeeds().await;
    comes_to_be_on(&cluster, "orders", &[2, 3, 4]).await;
    cluster.quipu(["node", "may-stop", "2", "--wait"]).succeeds().await;
    cluster.quipu(["node", "list"]).succeeds().await.shows("no: dead");
    cluster.node(2).kill();
    load.continues().await;
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_returns_to_the_preferred_leader_after_its_restart() {
    let cluster = Cluster::start(3).await;
    let load = Load::start(&cluster.create("orders").await, cluster.client(), cluster.client());
    cluster.quipu(["log", "lead", "orders", "--node", "2"]).succeeds().await;
    cluster.node(2).kill();
    load.continues().await;
    cluster.quipu(["rebalance"]).is_refused().await.complains_of("cannot balance while node");
    cluster.quipu(["node", "policy", "--balance-after", "1s"]).succeeds().await;
    start(&cluster, &[2]).await;
    eventually("node 2 leads again", async || match cluster.leader_of("orders").await.id().get() {
        2 => Ok(()),
        other => Err(format!("node {other} leads")),
    })
    .await;
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_keeps_to_its_rate_until_the_limit_is_lifted() {
    let cluster = Cluster::start(4).await;
    cluster.create("orders").await;
    // At this rate, the copy would take 400 s.
    cluster.quipu(["append", "orders"]).input(format!("{}\n", "x".repeat(10_000)).repeat(4_000)).succeeds().await;
    cluster.quipu(["node", "policy", "--copy-rate", "100kB"]).succeeds().await.shows("100 kB/s");
    let nodes = nodes_of(&cluster, "orders").await;
    let to = (1..=4).find(|node| !nodes.contains(node)).expect("a fourth node").to_string();
    cluster
        .quipu(["log", "move", "orders", "--from", &nodes[0].to_string(), "--to", &to, "--no-wait"])
        .succeeds()
        .await;
    let moving = eventually("the copy has run for a while", async || {
        let moving = cluster.client().placement().describe(None).await.expect("an answer").moves.pop().expect("a move");
        if moving.copied_bytes > 0 && moving.elapsed > Duration::from_secs(3) {
            Ok(moving)
        } else {
            Err(format!("{moving:?}"))
        }
    })
    .await;
    assert!(moving.copied_bytes < moving.bytes / 2, "{moving:?}");
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    cluster.quipu(["node", "policy", "--copy-rate", "off"]).succeeds().await;
    has_replicas(&cluster, "orders", 3).await;
}
