//! Topics and consumer groups, through the `quipu` command.

use quipu_sdk::{ProducerConfig, Record, ReplicaState, SendError, partition_for_key};
use quipu_tests::{Cluster, Secured, TIMEOUT, eventually};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

#[tokio::test(flavor = "multi_thread")]
async fn one_producer_writes_to_all_partitions_in_order_through_one_small_buffer() {
    let cluster = with_orders(3).await;
    let topic = cluster.client().describe_topic(&"orders".parse().unwrap()).await.unwrap();
    let config = ProducerConfig::default().buffer_bytes(4096).batch_bytes(1024);
    let producer = cluster.client().topic_producer(&topic, config).unwrap();
    let mut deliveries = Vec::new();
    for key in (0..300).map(|key| key.to_string()) {
        let (partition, delivery) =
            producer.send(Record { key: Some(key.clone().into()), ..producer.record("paid") }).await.unwrap();
        assert_eq!(partition, partition_for_key(key.as_bytes(), 3));
        deliveries.push((partition as usize, delivery));
    }
    producer.clone().close().await.unwrap();
    let mut ends = [0; 3];
    for (partition, delivery) in deliveries {
        assert_eq!(delivery.await.unwrap().get(), ends[partition]);
        ends[partition] += 1;
    }
    assert!(matches!(producer.send(producer.record("late")).await, Err(SendError::Closed)));
    assert!(producer.partition(3).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_partition_is_replaced_by_an_empty_one_and_the_others_stay() {
    let cluster = Cluster::start(3).await;
    cluster.quipu(["topic", "create", "single", "--partitions", "3", "--replicas", "1"]).succeeds().await;
    for log in ["single/0", "single/1"] {
        cluster.quipu(["append", log]).input(log).succeeds().await;
    }
    let node = cluster.describe("single/0").await.replicas[0].node;
    cluster.confirm_loss(cluster.node(node.get()).kill().erase_data().start()).await;
    eventually("the partition is lost", async || match cluster.describe("single/0").await.replicas[0].state {
        ReplicaState::Lost => Ok(()),
        state => Err(format!("{state:?}")),
    })
    .await;

    cluster.quipu(["log", "delete", "single/0", "--yes"]).succeeds().await;
    cluster.quipu(["read", "single"]).succeeds().await.prints("single/1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_is_created_changed_and_deleted_as_a_whole() {
    let cluster = with_orders(3).await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "3"]).succeeds().await.shows("exists already");
    cluster.quipu(["topic", "create", "orders", "--partitions", "2"]).is_refused().await.complains_of("exists already");
    cluster.quipu(["log", "delete", "orders/1", "--yes"]).is_refused().await;
    cluster.quipu(["topic", "alter", "orders", "--partitions", "2"]).is_refused().await;
    cluster
        .quipu(["topic", "alter", "orders", "--partitions", "4", "--property", "segment.bytes=1024"])
        .succeeds()
        .await;
    let topic = cluster.quipu(["topic", "describe", "orders", "--json"]).succeeds().await.json();
    assert_eq!(topic["logs"][3]["name"], "orders/3");
    assert_eq!(topic["properties"], json!({ "segment.bytes": "1024" }));
    let removal = cluster.quipu(["topic", "alter", "orders", "--remove-property", "segment.bytes", "--json"]);
    assert_eq!(removal.succeeds().await.json()["properties"], json!({}));

    cluster.create("plain").await;
    cluster.quipu(["topic", "list"]).succeeds().await.prints("orders\nplain\n");
    cluster.quipu(["topic", "delete", "orders"]).run().await.exits_with(2).complains_of("--yes");
    cluster.quipu(["topic", "delete", "orders", "--yes"]).succeeds().await;
    cluster.quipu(["topic", "delete", "orders", "--yes"]).is_refused().await.complains_of("there is no topic orders");
    cluster.quipu(["log", "list"]).succeeds().await.prints("plain\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_partitioned_by_key_and_read_from_all_partitions() {
    let cluster = with_orders(3).await;
    let input: String = (0..100).map(|key| format!("{key}={key}\n")).collect();
    cluster
        .quipu(["append", "orders", "--key-separator", "="])
        .input(input)
        .succeeds()
        .await
        .prints("appended 100 records to topic orders\n");
    let mut all = String::new();
    for partition in 0..3 {
        let keys = (0..100).filter(|key| partition_for_key(key.to_string().as_bytes(), 3) == partition);
        let lines: String = keys.map(|key| format!("{key}\n")).collect();
        cluster.quipu(["read", &format!("orders/{partition}")]).succeeds().await.prints(&lines);
        all += &lines;
    }
    cluster.quipu(["read", "orders"]).succeeds().await.prints(all);
    assert_eq!(cluster.quipu(["read", "orders", "--max-records", "70"]).succeeds().await.text().lines().count(), 70);

    let mut tail = cluster.quipu(["tail", "orders", "--from", "start", "--format", "json"]).spawn();
    let mut lines = BufReader::new(tail.stdout.take().expect("a pipe")).lines();
    for _ in 0..100 {
        let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await.expect("a line in time");
        assert!(line.expect("a pipe").expect("a line").contains("orders/"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn append_finds_a_topic_while_a_node_is_silent() {
    let cluster = with_orders(3).await;
    cluster.node(1).pause();
    cluster.quipu(["append", "orders"]).input("a\n").succeeds().await.prints("appended 1 record to topic orders\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_without_keys_are_spread_in_runs() {
    let cluster = with_orders(1).await;
    let line = "x".repeat(1023) + "\n";
    cluster.quipu(["append", "orders"]).input(line.repeat(48)).succeeds().await;
    for log in ["orders/0", "orders/1", "orders/2"] {
        cluster.quipu(["read", log]).succeeds().await.prints(line.repeat(16));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_a_partition_or_the_line_to_continue_from() {
    let cluster = with_orders(1).await;
    cluster.quipu(["read", "orders", "--from", "0"]).run().await.exits_with(2).complains_of("orders/0");
    cluster.quipu(["tail", "orders", "--from", "0"]).run().await.exits_with(2).complains_of("orders/0");
    cluster
        .quipu(["append", "orders", "--expect-end", "0"])
        .input("a\n")
        .run()
        .await
        .exits_with(2)
        .complains_of("orders/0");
    cluster.quipu(["append", "orders"]).succeeds().await.prints("appended 0 records to topic orders\n");
    cluster
        .quipu(["append", "orders", "--key-separator", "="])
        .input("a=1\nb\nc=3\n")
        .is_refused()
        .await
        .complains_of("all lines before line 2");
    cluster.quipu(["read", "orders"]).succeeds().await.prints("1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn group_without_members_says_that_its_lag_leaves_out_partitions() {
    let cluster = with_orders(3).await;
    let seek = ["group", "seek", "billing", "--topic", "orders", "--partition", "1", "--to", "end"];
    cluster.quipu(seek).succeeds().await;
    cluster.quipu(["group", "describe", "billing"]).succeeds().await.shows("it leaves out 2 partitions");
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_sets_the_offsets_and_the_lag_of_a_consumer_group() {
    let cluster = with_orders(3).await;
    cluster.quipu(["append", "orders/1"]).input("a\nb\nc\n").succeeds().await;
    let id = "two\nlines";
    let lag = async || cluster.quipu(["group", "describe", id, "--json"]).succeeds().await.json()["lag"].clone();
    cluster.quipu(["group", "seek", id, "--topic", "orders", "--to", "end"]).succeeds().await;
    assert_eq!(lag().await, 0);
    let seek = cluster.quipu(["group", "seek", id, "--topic", "orders", "--partition", "1", "--to", "2", "--json"]);
    assert_eq!(seek.succeeds().await.json(), json!({ "topic": "orders", "partition": 1, "before": 3, "after": 2 }));
    cluster
        .quipu(["group", "seek", id, "--topic", "orders", "--to", "1"])
        .is_refused()
        .await
        .complains_of("outside orders/0");
    cluster.quipu(["group", "seek", id, "--topic", "orders", "--to", "start", "--dry-run"]).succeeds().await;
    assert_eq!(lag().await, 1);
    cluster.quipu(["group", "seek", id, "--topic", "orders", "--since", "-1h"]).succeeds().await;
    assert_eq!(lag().await, 3);
    cluster.quipu(["group", "list"]).succeeds().await.shows(r"two\nlines");
    cluster.quipu(["group", "delete", id]).succeeds().await.prints("deleted 1 consumer group\n");
    cluster.quipu(["group", "describe", id]).is_refused().await.complains_of("there is no group");
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_on_a_topic_and_a_group_are_sufficient() {
    let cluster = Secured::start(1).await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "3"]).succeeds().await;
    let secret = cluster.user_with_secret("ann", "group", "ann-*").await;
    cluster.quipu(["access", "grant", "ann", "append,read", "--topic", "orders"]).succeeds().await.shows("orders/*");
    cluster.quipu_as("ann", &secret, ["append", "orders"]).input("one\n").succeeds().await;
    cluster.quipu_as("ann", &secret, ["read", "orders"]).succeeds().await.prints("one\n");
    cluster.quipu_as("ann", &secret, ["group", "seek", "ann-1", "--topic", "orders", "--to", "end"]).succeeds().await;
    cluster
        .quipu_as("ann", &secret, ["group", "seek", "bob-1", "--topic", "orders", "--to", "end"])
        .is_refused()
        .await
        .complains_of("lacks the permission");
    cluster.quipu(["access", "revoke", "ann", "append,read", "--topic", "orders"]).succeeds().await;
    cluster.quipu_as("ann", &secret, ["read", "orders"]).is_refused().await.complains_of("lacks the permission");
    cluster.quipu_as("ann", &secret, ["group", "list"]).succeeds().await.shows("ann-1");
    cluster
        .quipu_as("ann", &secret, ["group", "delete", "ann-1"])
        .succeeds()
        .await
        .prints("deleted 1 consumer group\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn lower_default_needs_a_confirmation_and_deletes_records_only_in_the_topics_that_follow_it() {
    let cluster = Secured::start(1).await;
    cluster.quipu(["topic", "create", "follows", "--property", "retention.ms=default"]).succeeds().await;
    cluster.quipu(["topic", "create", "forever"]).succeeds().await;
    for topic in ["follows", "forever"] {
        for record in ["old\n", "new\n"] {
            cluster.quipu(["append", topic]).input(record).succeeds().await;
        }
    }
    let retention = async |topic| {
        let described = cluster.quipu(["topic", "describe", topic, "--json"]).succeeds().await.json();
        described["config"]["retention_ms"].as_u64()
    };

    cluster.quipu(["topic", "defaults", "--set", "log.retention.ms=2592000000"]).succeeds().await.shows("2592000000");
    let unconfirmed = cluster.quipu(["topic", "defaults", "--set", "log.retention.ms=1"]).run().await;
    unconfirmed.exits_with(2).complains_of("1 topic (follows)");
    assert_eq!([retention("follows").await, retention("forever").await], [Some(2_592_000_000), None]);

    cluster.quipu(["topic", "defaults", "--set", "log.retention.ms=1", "--yes"]).succeeds().await;
    cluster.quipu(["read", "_audit"]).succeeds().await.shows(r#""shortens the retention of follows""#);
    eventually("the old record is deleted", async || {
        let described = cluster.quipu(["topic", "describe", "follows", "--json"]).succeeds().await.json();
        let start = &described["logs"][0]["start"];
        if start.as_u64() > Some(0) { Ok(()) } else { Err(format!("the log starts at {start}")) }
    })
    .await;
    cluster.quipu(["read", "forever"]).succeeds().await.prints("old\nnew\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn alteration_by_which_a_default_deletes_records_needs_a_confirmation() {
    let cluster = Cluster::start(1).await;
    let follows = ["--property", "retention.ms=default"];
    let deletes = ["--cleanup-policy", "delete"];
    cluster.quipu(["topic", "create", "forever"]).succeeds().await;
    cluster.quipu(["topic", "create", "compacted", "--cleanup-policy", "compact"]).succeeds().await;
    cluster.quipu(["topic", "alter", "compacted", follows[0], follows[1]]).succeeds().await;

    for (topic, [flag, value]) in [("forever", follows), ("compacted", deletes)] {
        let unconfirmed = cluster.quipu(["topic", "alter", topic, flag, value]).run().await;
        unconfirmed.exits_with(2).complains_of("retention.ms=604800000");
        cluster.quipu(["topic", "alter", topic, flag, value, "--yes"]).succeeds().await.shows("changed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_carries_the_defaults_to_another_cluster() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    source.quipu(["topic", "defaults", "--set", "log.retention.ms=30d"]).succeeds().await;
    source.quipu(["topic", "create", "follows", "--property", "retention.ms=default"]).succeeds().await;
    let file = source.quipu(["export"]).succeeds().await.text().to_owned();
    let path = target.directory().join("cluster.toml").display().to_string();
    std::fs::write(&path, &file).expect("a file");

    target.quipu(["apply", &path]).succeeds().await;
    target.quipu(["topic", "describe", "follows"]).succeeds().await.shows("retention_ms 2592000000");
    target.quipu(["apply", &path]).succeeds().await.prints("made 0 changes\n");
}

/// Starts a cluster with the topic `orders`, which has three partitions.
async fn with_orders(nodes: u16) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "3"]).succeeds().await.shows("created orders");
    cluster
}
