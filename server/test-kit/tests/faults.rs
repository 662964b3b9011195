//! Each fault of the kit has its real effect.

use std::time::Duration;

use quipu_test::sdk::{AppendError, Client, Consistency, LogConfig, LogName, ProducerConfig};
use quipu_test::{Cluster, Node, cluster};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

fn log() -> LogName {
    "orders".parse().unwrap()
}

async fn with_record(config: LogConfig) -> (Cluster, Client) {
    let cluster = cluster(3).await;
    let client = cluster.client();
    client.create_log(&log(), config).await.unwrap();
    assert_eq!(append(&client).await.unwrap(), 0);
    (cluster, client)
}

async fn append(client: &Client) -> Result<u64, AppendError> {
    let producer = client.producer(&log(), ProducerConfig::default()).unwrap();
    Ok(producer.append(vec![producer.record("record")]).await?.start().get())
}

#[tokio::test(start_paused = true)]
async fn start_waits_for_no_timeout() {
    for nodes in [1, 3, 5] {
        let waited = cluster(nodes).await.environment().clock.monotonic();
        assert!(waited < Duration::from_millis(20), "{nodes} nodes: {waited:?} of the paused clock");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn record_survives_a_stop_and_the_death_of_all_nodes() {
    let (cluster, client) = with_record(LogConfig::default()).await;
    cluster.leader(&log()).await.stop().await;
    assert_eq!(append(&client).await.unwrap(), 1);
    cluster.nodes().iter().for_each(Node::kill);
    for node in cluster.nodes() {
        node.start().await;
    }
    assert_eq!(append(&client).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_cut_off_is_replaced_and_returns() {
    let (cluster, client) = with_record(LogConfig::default()).await;
    let old = cluster.leader(&log()).await;
    old.cut_off();
    assert_eq!(append(&client).await.unwrap(), 1);
    assert_ne!(cluster.leader(&log()).await.id(), old.id());
    old.client().barrier(&log()).await.unwrap_err();
    old.reconnect();
    old.ready().await;
    assert_eq!(append(&old.client()).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn fill_disk_stops_appends_and_free_disk_resumes_them() {
    let (cluster, client) = with_record(LogConfig::default()).await;
    for node in cluster.nodes() {
        node.fill_disk().await;
    }
    let error = append(&client).await.unwrap_err();
    assert!(format!("{error:?}").contains("nearly full"), "{error:?}");
    for node in cluster.nodes() {
        node.free_disk().await;
    }
    assert_eq!(append(&client).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn advanced_clock_lets_retention_trim() {
    let (cluster, client) = with_record(LogConfig::default().retention_ms(86_400_000)).await;
    let trimmed = async || {
        while !client.offsets(&log(), Consistency::Linearizable).await.unwrap().is_empty() {
            sleep(MINUTE / 60).await;
        }
    };
    timeout(MINUTE, trimmed()).await.unwrap_err();
    cluster.advance(48 * 60 * MINUTE);
    timeout(MINUTE, trimmed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropped_cluster_leaves_no_task() {
    drop(with_record(LogConfig::default()).await);
    sleep(MINUTE).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}
