//! A node is `up` and ready only if the next node may go.

use futures_util::future::join_all;
use quipu_sdk::{Consistency, LogConfig, LogName, ProducerConfig, Record, ReplicaState, Timestamp};
use quipu_tests::{Cluster, LossyDisk, Node, eventually, http_get, metric, not_tested};
use serde_json::Value;

use crate::checkpoints;

const LOGS: usize = 24;

/// Three nodes whose logs sleep soon, and are woken for a resync one at a time.
async fn with_sleeping_logs() -> (Cluster, Vec<LogName>) {
    let shape = Cluster::of(3).with_http().setting("raft.sleep_after_ms", 200);
    let cluster = shape.setting("raft.background_wake_ups", 1).start().await;
    join_all(cluster.nodes().iter().map(|node| is_ready_in_every_way(&cluster, node))).await;
    let mut logs = Vec::new();
    for number in 0..LOGS {
        logs.push(cluster.create(&format!("log-{number}")).await);
        for node in cluster.nodes() {
            assert_eq!(readyz(&cluster, node).await, Ok(()), "a new log changes no node's readiness");
        }
    }
    append_and_sleep(&cluster, &logs, cluster.nodes()).await;
    (cluster, logs)
}

/// Appends a record to each log, and waits until they sleep on `nodes`.
async fn append_and_sleep(cluster: &Cluster, logs: &[LogName], nodes: &[Node]) {
    join_all(logs.iter().map(async |log| {
        let producer = cluster.client().producer(log, ProducerConfig::default()).expect("a producer");
        producer.append(vec![Record::new(Timestamp::new(1), "tea".into())]).await.expect("acknowledged");
    }))
    .await;
    for node in nodes {
        eventually("all logs sleep", async || match metric(&cluster.http_of(node), "quipu_replicas_asleep").await {
            asleep if asleep == logs.len() as u64 => Ok(()),
            asleep => Err(format!("{asleep} do")),
        })
        .await;
    }
}

async fn readyz(cluster: &Cluster, node: &Node) -> Result<(), String> {
    let (status, why) = http_get(&cluster.http_of(node), "/readyz").await.map_err(|error| error.to_string())?;
    if status == 200 { Ok(()) } else { Err(why) }
}

async fn status(cluster: &Cluster) -> Value {
    cluster.quipu(["status", "--json"]).succeeds().await.json()
}

fn of<'a>(status: &'a Value, node: &Node) -> &'a Value {
    let nodes = status["nodes"].as_array().expect("a list of nodes");
    nodes.iter().find(|listed| listed["id"] == node.id().get()).unwrap_or(&Value::Null)
}

fn names(problems: &Value) -> Vec<&str> {
    problems["first"].as_array().into_iter().flatten().filter_map(|problem| problem["name"].as_str()).collect()
}

/// The answers of `/readyz`, gRPC's health service, the metrics and `quipu status`.
async fn readiness(cluster: &Cluster, node: &Node) -> [bool; 4] {
    let page = http_get(&cluster.http_of(node), "/metrics").await.map(|(_, page)| page).unwrap_or_default();
    [
        readyz(cluster, node).await.is_ok(),
        node.readiness().await.is_ok(),
        page.lines().any(|line| line == "quipu_ready 1"),
        of(&status(cluster).await, node)["state"] == "up",
    ]
}

async fn is_ready_in_any_way(cluster: &Cluster, node: &Node) {
    eventually("the node is ready", async || match readiness(cluster, node).await {
        [false, false, false, false] => Err(format!("{:?}", readyz(cluster, node).await)),
        _ => Ok(()),
    })
    .await;
}

async fn is_ready_in_every_way(cluster: &Cluster, node: &Node) {
    eventually("the node is ready", async || match readiness(cluster, node).await {
        [true, true, true, true] => Ok(()),
        answers => Err(format!("{answers:?}: {:?}", readyz(cluster, node).await)),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn next_disk_may_go_as_soon_as_a_replaced_node_is_ready() {
    let (cluster, logs) = with_sleeping_logs().await;
    is_ready_in_any_way(&cluster, cluster.node(3).kill().erase_data().start()).await;
    cluster.node(2).kill().erase_data();

    for log in &logs {
        let offsets = cluster.client().offsets(log, Consistency::Linearizable).await;
        assert_eq!(offsets.unwrap_or_else(|error| panic!("{log} has no majority: {error}")).end().get(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_is_ready_only_after_it_has_fetched_what_it_missed() {
    let (cluster, logs) = with_sleeping_logs().await;
    let restarted = cluster.node(3).kill();
    append_and_sleep(&cluster, &logs, &cluster.nodes()[..2]).await;
    let durable_on = async |node: &Node, log: &LogName| {
        let replicas = cluster.describe(log.as_str()).await.replicas;
        replicas.into_iter().find(|replica| replica.node == node.id()).expect("a replica").durable_index
    };
    let missed = join_all(logs.iter().map(|log| durable_on(cluster.node(1), log))).await;

    is_ready_in_any_way(&cluster, restarted.start()).await;
    cluster.node(1).kill();
    cluster.node(2).kill();

    for (log, missed) in logs.iter().zip(missed) {
        let has = async || {
            let here = cluster
                .describe(log.as_str())
                .await
                .replicas
                .into_iter()
                .find(|replica| replica.node == restarted.id());
            here.filter(|replica| replica.state.is_healthy()).ok_or_else(|| "it is being started or stopped".to_owned())
        };
        assert!(eventually("the replica is described", has).await.durable_index >= missed, "{log} lacks entries");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_is_ready_only_with_the_checkpoint_that_it_missed() {
    let cluster = Cluster::of(3).with_http().start().await;
    cluster.appends("orders", 10).await;
    cluster.each_replica_reads("orders").await;
    let (log, restarted) = (cluster.describe("orders").await.log.id, cluster.node(3).kill());
    let put = cluster.quipu(["checkpoint", "put", "orders", "--offset", "10"]);
    put.input(checkpoints::state(1, 20 << 20)).succeeds().await;

    is_ready_in_any_way(&cluster, restarted.start()).await;
    restarted.kill();
    assert_eq!(checkpoints::chunks(restarted, log), checkpoints::chunks(cluster.node(1), log));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn node_whose_new_disk_is_too_small_is_not_up_and_names_the_log() {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return;
    }
    // The reserve is smaller than the entries that a leader sends ahead.
    let shape = Cluster::of(3).with_http().setting("storage.low_space_bytes", 4 << 20);
    let cluster = shape.setting("journal.segment_bytes", 2 << 20).start().await;
    cluster.create("large").await;
    let lines = format!("{}\n", "x".repeat(9_999)).repeat(2_400);
    cluster.quipu(["append", "large"]).input(lines).succeeds().await;

    let small = cluster.node(3).kill().erase_data();
    std::fs::create_dir_all(small.data_directory()).expect("the scratch directory can be written");
    let _disk = LossyDisk::mount(small.data_directory(), 20 << 20);
    small.start().serves().await;

    eventually("the status names the log that does not fit", async || {
        let status = status(&cluster).await;
        let node = of(&status, small);
        assert_ne!(node["state"], "up", "{status}");
        let reason =
            node["absent_replicas"]["first"].as_array().into_iter().flatten().find(|absent| absent["name"] == "large");
        let is_named = reason.and_then(|absent| absent["reason"].as_str()).is_some_and(|why| why.contains("space"));
        if is_named { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert_eq!(readiness(&cluster, small).await, [false; 4]);
    let why = readyz(&cluster, small).await.expect_err("it is not ready");
    assert!(why.contains("\nlarge: "), "{why}");
    let checked = cluster.quipu(["status", "--check"]).is_refused().await.mentions("node 3 is degraded");
    assert!(checked.text().contains("node 3 has ") && checked.text().contains("large"), "{checked}");
    // A part of the log would look like all of it.
    let read = cluster.quipu(["read", "large", "--replica", "3", "--timeout", "1"]).run().await;
    read.exits_with(4).prints("");
    small.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_logs_are_named_and_block_neither_readiness_nor_the_next_replacement() {
    let cluster = Cluster::of(3).with_http().start().await;
    let ledger = cluster.appends("orders", 10).await;
    for (log, replicas) in [("single", 1), ("pair-1", 2), ("pair-2", 2)] {
        cluster.create_with(log, LogConfig::default().replicas(replicas)).await;
        cluster.quipu(["append", log]).input("tea\n").succeeds().await;
    }
    let replaced = cluster.leader_of("single").await;
    let mut pair = None;
    for log in ["pair-1", "pair-2"] {
        let whole = cluster.is_whole(log, 2, &[].into()).await;
        pair = pair.or(whole.replicas.iter().any(|replica| replica.node == replaced.id()).then_some(log));
    }
    let pair = pair.expect("the replicas are spread evenly");

    cluster.confirm_loss(replaced.kill().erase_data().start()).await;
    let early = cluster.quipu(["read", "single", "--local", "--timeout", "1"]).run().await;
    assert_ne!(early.code(), Some(0), "a lost log is not an empty one: {early}");
    is_ready_in_every_way(&cluster, replaced).await;

    let lost = cluster.quipu(["status", "--check", "--json"]).succeeds().await.json();
    assert_eq!(names(&lost["lost"]), ["single", pair], "{lost}");
    assert_eq!(metric(&cluster.http_of(replaced), "quipu_logs_lost").await, 2);
    assert_eq!(cluster.describe("single").await.replicas[0].state, ReplicaState::Lost);
    let read = cluster.quipu(["read", "single", "--local", "--timeout", "1"]).run().await;
    read.exits_with(4).complains_of("has not received the log, and never will");
    let node = replaced.id().to_string();
    cluster.quipu(["read", "single", "--replica", &node, "--from", "end"]).is_refused().await.complains_of("is lost");
    cluster.quipu(["read", pair, "--local"]).succeeds().await.prints("tea\n");

    let next = cluster.node(replaced.id().get() % 3 + 1);
    cluster.confirm_loss(next.kill().erase_data().start()).await;
    is_ready_in_every_way(&cluster, next).await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
    for log in ["single", "pair-1", "pair-2"] {
        cluster.quipu(["log", "delete", log, "--yes"]).succeeds().await;
    }
    eventually("deleted logs are not reported", async || {
        let status = status(&cluster).await;
        if status["lost"]["count"] == 0 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}
