//! More logs are needed at once than the nodes' CPU can serve: the cluster is slow, but never stuck.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quipu_sdk::{Client, LogConfig, LogName, ProducerConfig};
use quipu_tests::{Cluster, Node, TIMEOUT, eventually, metric, within};
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// So many logs that the elections of all of them need more than the nodes' core.
const LOGS: usize = 1_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn burst_of_wake_ups_is_served_beside_other_logs_and_ends() {
    let cluster = Cluster::of(3).with_http().setting("raft.sleep_after_ms", 5_000).start().await;
    let logs = create_logs(&cluster, LOGS).await;
    cluster.nodes().iter().for_each(|node| _ = node.confine_to_one_core());
    let bystander = cluster.create("bystander").await;

    // All at once: each log elects its first leader.
    append_to_each(cluster.client(), &logs, logs.len()).await;
    let mut member = cluster.quipu(["group", "join", "all", "many/*"]).spawn();
    let mut lines = BufReader::new(member.stdout.take().expect("a pipe")).lines();
    let mut errors = BufReader::new(member.stderr.take().expect("a pipe")).lines();
    let mut delivered = BTreeSet::new();
    while delivered.len() < LOGS {
        let line = tokio::select! {
            line = within(lines.next_line()) => line.expect("it prints text").expect("it runs"),
            // A full pipe would stop the member. It retries each log after its error.
            Ok(Some(_)) = errors.next_line() => continue,
        };
        delivered.insert(line);
        if delivered.len() % 100 == 0 {
            append_to_each(cluster.client(), std::slice::from_ref(&bystander), 1).await;
        }
    }

    member.kill().await.expect("it runs");
    sleeps_and_stays_so(&cluster, cluster.nodes(), LOGS + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn more_busy_logs_than_may_be_awake_are_all_served() {
    let cluster =
        Cluster::of(3).setting("raft.max_awake_logs", 16).setting("raft.concurrent_wake_ups", 2).start().await;
    let logs = create_logs(&cluster, 48).await;
    let mut busy = Vec::new();
    for log in &logs[..16] {
        busy.push(cluster.keeps_appending_to(log.as_str()).await);
    }
    for appender in &busy {
        appender.has_acknowledged(1).await;
    }
    append_to_each(cluster.client(), &logs[16..], 32).await;
    for appender in busy {
        assert!(appender.stop().await.unknown.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn replicas_without_a_majority_do_not_keep_waking_each_other() {
    let cluster = Cluster::of(5).with_http().setting("raft.sleep_after_ms", 500).start().await;
    let five = LogConfig::default().replicas(5);
    let logs: Vec<LogName> = stream::iter(0..20)
        .then(async |number| cluster.create_with(&format!("many/{number}"), five).await)
        .collect()
        .await;
    append_to_each(cluster.client(), &logs, logs.len()).await;
    sleeps_and_stays_so(&cluster, cluster.nodes(), logs.len()).await;

    let (remaining, lost) = cluster.nodes().split_at(2);
    lost.iter().for_each(|node| _ = node.kill());
    let before = metric(&cluster.http_of(&remaining[0]), "quipu_wake_ups_total").await;
    // Each request wakes its log on both nodes, at different times.
    let requests = logs.iter().map(|log| cluster.client().offsets(log, quipu_sdk::Consistency::Linearizable));
    let woken = eventually("the logs wake up", async || {
        let count = metric(&cluster.http_of(&remaining[0]), "quipu_wake_ups_total").await - before;
        if count >= logs.len() as u64 { Ok(()) } else { Err(format!("{count} have")) }
    });
    tokio::select! {
        answers = futures_util::future::join_all(requests) => panic!("answers without a majority: {answers:?}"),
        () = woken => {}
    }
    sleeps_and_stays_so(&cluster, remaining, logs.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_without_a_majority_do_not_block_the_others_of_their_client() {
    // They fill the window of the stream, too.
    let cluster = Cluster::of(3).internal("server.append_stream_appends", 8).start().await;
    let two = LogConfig::default().replicas(2);
    let pairs: Vec<LogName> = stream::iter(0..90)
        .then(async |number| cluster.create_with(&format!("pairs/{number}"), two).await)
        .collect()
        .await;
    let healthy = create_logs(&cluster, 6).await;
    append_to_each(cluster.client(), &pairs, pairs.len()).await;
    cluster.node(3).kill();
    let others = async {
        for _ in 0..20 {
            append_to_each(cluster.client(), &healthy, healthy.len()).await;
        }
    };
    tokio::select! {
        biased;
        () = append_to_each(cluster.client(), &pairs, pairs.len()) => panic!("appends without a majority"),
        () = others => {}
    }
}

async fn create_logs(cluster: &Cluster, count: usize) -> Vec<LogName> {
    stream::iter(0..count)
        .map(async |number| cluster.create(&format!("many/{number}")).await)
        .buffered(64)
        .collect()
        .await
}

/// Appends a record to each log, `at_once` logs at a time. Fails if none is acknowledged for long.
async fn append_to_each(client: &Client, logs: &[LogName], at_once: usize) {
    let append = async |log: &LogName| {
        let config = ProducerConfig::default().delivery_timeout(4 * TIMEOUT);
        let producer = client.producer(log, config).expect("a producer");
        let appended = producer.append(vec![producer.record(Bytes::from_static(b"record"))]).await;
        appended.unwrap_or_else(|error| panic!("{log}: {error:?}"));
    };
    let mut appends = stream::iter(logs).map(append).buffer_unordered(at_once);
    while within(appends.next()).await.is_some() {}
}

/// Waits until `logs` replicas sleep on each of `nodes`, and none has woken for longer than a replica
/// waits for a leader.
async fn sleeps_and_stays_so(cluster: &Cluster, nodes: &[Node], logs: usize) {
    let state = async || {
        let mut state = Vec::new();
        for http in nodes.iter().map(|node| cluster.http_of(node)) {
            state.push((metric(&http, "quipu_replicas_asleep").await, metric(&http, "quipu_wake_ups_total").await));
        }
        state
    };
    eventually("the cluster is at rest", async || {
        let before = state().await;
        if before.iter().any(|(asleep, _)| *asleep < logs as u64) {
            return Err(format!("replicas asleep and wake-ups: {before:?}"));
        }
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let after = state().await;
        if after == before { Ok(()) } else { Err(format!("{before:?}, and then {after:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heap_gets_huge_pages_except_while_history_is_moved() {
    let allows_huge_pages = |process: &str| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        status.contains("THP_enabled:\t1")
    };
    if !allows_huge_pages("self") {
        return quipu_tests::not_tested("this system has no transparent huge pages");
    }
    let cluster = Cluster::of(1).start().await;
    let process = cluster.node(1).pid().expect("it runs").to_string();
    let has_pages =
        |are_huge: bool| if allows_huge_pages(&process) == are_huge { Ok(()) } else { Err("not yet".to_owned()) };
    cluster.create("orders").await;
    eventually("an idle node has huge pages", async || has_pages(true)).await;

    let directory = tempfile::tempdir().expect("a directory");
    let state = directory.path().join("state");
    eventually("a node that serves a resync has small pages", async || {
        cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
        cluster.quipu(["resync", "orders", "--state", state.to_str().expect("text")]).succeeds().await;
        has_pages(false)
    })
    .await;
    eventually("the huge pages are back", async || has_pages(true)).await;
}
