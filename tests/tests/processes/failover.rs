//! Nodes are killed (SIGKILL) while records are appended.

use quipu_sdk::{Consistency, ReadFrom, ReaderConfig};
use quipu_tests::{Cluster, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_the_leaders_kill() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    appender.has_acknowledged(2_000).await;

    let killed = cluster.leader_of("orders").await.kill();
    appender.acknowledges_more(2_000).await;
    assert_ne!(cluster.leader_of("orders").await.id(), killed.id(), "another node leads");

    killed.start().serves().await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_repeated_kills_of_the_leader() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    for _ in 0..3 {
        appender.acknowledges_more(300).await;
        let killed = cluster.leader_of("orders").await.kill();
        appender.acknowledges_more(300).await;
        killed.start().serves().await;
    }
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_the_kill_of_every_node() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    appender.has_acknowledged(2_000).await;
    let cluster_id = async || cluster.client().status().await.expect("a status").cluster;
    let before = cluster_id().await;

    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!(cluster_id().await, before, "the nodes have founded another cluster");

    appender.acknowledges_more(500).await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_cluster_has_all_its_logs() {
    let cluster = Cluster::start(3).await;
    let orders = cluster.appends("orders", 10).await;
    let returns = cluster.appends("returns", 20).await;
    let before = cluster.client().list_logs().await.expect("the logs");

    cluster.kill_all();
    cluster.start_all().await;

    assert_eq!(cluster.client().list_logs().await.expect("the logs"), before);
    cluster.each_replica_reads("orders").await.holds(&orders);
    cluster.each_replica_reads("returns").await.holds(&returns);
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_misses_nothing_when_the_leader_is_killed() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    let name = "orders".parse().expect("a name");
    let config = ReaderConfig::default().from(ReadFrom::Start).follow(true);
    let mut tail = cluster.client().reader(&name, config).expect("a reader");

    appender.has_acknowledged(500).await;
    cluster.leader_of("orders").await.kill();
    appender.acknowledges_more(500).await;
    let ledger = appender.stop().await;
    let end = cluster.client().offsets(&name, Consistency::Linearizable).await.expect("the offsets").end();

    let mut acknowledged = ledger.acknowledged.iter().peekable();
    for expected in 0..end.get() {
        let next = tokio::time::timeout(TIMEOUT, tail.next()).await.expect("the tail goes on");
        let record = next.expect("the tail finds the new leader").expect("a tail has no end");
        assert_eq!(record.offset.get(), expected, "a tail skips and repeats nothing");
        if let Some((_, value)) = acknowledged.next_if(|(offset, _)| *offset == record.offset) {
            assert_eq!(record.value.as_ref(), Some(value), "the record at {expected}");
        }
    }
    assert_eq!(acknowledged.next(), None, "the tail saw every acknowledged record");
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_wait_for_a_majority_and_continue_once_there_is_one() {
    let cluster = Cluster::start(3).await;
    let appender = cluster.keeps_appending_to("orders").await;
    appender.has_acknowledged(100).await;

    let follower = cluster.follower_of("orders").await.kill();
    let leader = cluster.leader_of("orders").await.kill();
    let before = appender.acknowledged();
    // Answers to the 64 appends in flight may still arrive.
    let waiting = tokio::time::timeout(std::time::Duration::from_secs(3), appender.acknowledges_more(65));
    assert!(waiting.await.is_err(), "one node of three acknowledged records beyond the {before} before");

    follower.start();
    appender.acknowledges_more(500).await;
    leader.start().serves().await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}
