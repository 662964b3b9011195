//! Addresses that pass to another cluster, and nodes that were bootstrapped separately.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::Environment;
use quipu_protocol::transport::{CLUSTER_ID, ChannelOptions, channel};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterId, v1};
use quipu_sdk::{
    AppendError, Client, ClientConfig, ClusterMismatch, Consistency, CreateLogError, CursorError, FailedAttempt,
    GroupConfig, GroupRecords, LogConfig, LogError, LogName, Offset, ProducerConfig, ReadError, ReaderConfig,
    RequestError,
};
use quipu_server::Server;
use quipu_server::config::{Draft, ServerConfig};
use quipu_storage::MemoryDisk;
use tonic::Request;

use crate::batches::batch;
use crate::http::get;
use crate::node::{LOG, Node, config, environment, kind, outside, within};

fn log() -> LogName {
    LOG.parse().expect("a name")
}

fn client(environment: &Environment, bootstrap: &[&str]) -> Client {
    let config = ClientConfig::new(bootstrap.iter().copied()).retry_timeout(Duration::from_secs(20));
    Client::new(config, environment.clone()).expect("a good configuration")
}

fn cluster(node: &Node) -> ClusterId {
    node.server.node().cluster().expect("the node has a cluster")
}

/// Ends `node`. Its address passes to a node of another cluster that has a log of the same
/// name, with other records.
async fn pass_address_on(node: &Node) -> Node {
    within(node.server.shutdown()).await;
    let other = Node::start_in(node.environment.clone(), config(1)).await.having(v1::LogConfig::default()).await;
    other.append(LOG, batch(&["theirs", "theirs"])).await.expect("is appended");
    other
}

#[tokio::test]
async fn client_does_not_follow_an_address_into_another_cluster() {
    let node = Node::with_log().await;
    let client = client(&node.environment, &["node:1"]);
    let producer = client.producer(&log(), ProducerConfig::default()).expect("a good configuration");
    within(producer.append(vec![producer.record("ours")])).await.expect("is acknowledged");
    let follow = ReaderConfig::default().follow(true);
    let mut reader = client.reader(&log(), follow).expect("a good configuration");
    assert_eq!(within(reader.next()).await.expect("is read").expect("a record").value, Some("ours".into()));
    let cursor = client.cursor(&log(), &"here".parse().expect("a name"));
    within(cursor.commit(Offset::new(1))).await.expect("is committed");

    let other = pass_address_on(&node).await;
    let (expected, found) = (cluster(&node), cluster(&other));
    assert_ne!(expected, found);
    let moved = ClusterMismatch::Moved { address: "node:1".to_owned(), expected, found };

    let append =
        async || within(producer.append(vec![producer.record("lost")])).await.expect_err("it is not our cluster");
    let mut error = append().await;
    // The stream to the former node may have accepted it before its end was noticed.
    if let AppendError::OutcomeUnknown { last, .. } = &error {
        assert!(matches!(last, Some(FailedAttempt::OtherCluster(mismatch)) if *mismatch == moved), "{last:?}");
        error = append().await;
    }
    assert!(matches!(&error, AppendError::ClusterMismatch(mismatch) if *mismatch == moved), "{error}");
    assert!(!error.is_retryable() && error.has_no_side_effects());
    let text = error.to_string();
    assert!(text.contains("node:1") && text.contains(&expected.to_string()) && text.contains(&found.to_string()));

    let is_moved =
        |error: &RequestError| matches!(error, RequestError::ClusterMismatch { mismatch, .. } if *mismatch == moved);
    let error = within(reader.next()).await.expect_err("it is not our cluster");
    assert!(matches!(&error, ReadError::Request(error) if is_moved(error)), "{error}");
    let error = within(cursor.commit(Offset::new(2))).await.expect_err("it is not our cluster");
    assert!(matches!(&error, CursorError::Request(error) if is_moved(error)), "{error}");
    let error = within(client.offsets(&log(), Consistency::Local)).await.expect_err("it is not our cluster");
    assert!(matches!(&error, LogError::Request(error) if is_moved(error)), "{error}");
    let error = within(client.status()).await.expect_err("it is not our cluster");
    assert!(is_moved(&error), "{error}");

    assert_eq!(other.end().await, 2, "nothing was appended there");
    assert!(within(other.server.node().list_logs("", None, 10)).await.expect("the logs").logs.len() == 1);
}

#[tokio::test]
async fn reader_group_does_not_follow_an_address_into_another_cluster() {
    let node = Node::with_log().await;
    node.append(LOG, batch(&["ours"])).await.expect("is appended");
    let client = client(&node.environment, &["node:1"]);
    let group = client.reader_group(&"billing".parse().expect("a name"), &LOG.parse().expect("a pattern"));
    let mut reader = within(group.config(GroupConfig::default()).join()).await.expect("joins");
    let GroupRecords { records, .. } = within(reader.next()).await.expect("is read");
    assert_eq!(records.len(), 1);
    let _ = within(reader.commit()).await.expect("is committed");

    let other = pass_address_on(&node).await;
    let error = within(reader.next()).await.expect_err("it is not our cluster");
    assert!(!error.is_retryable(), "{error}");
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(&error);
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    assert!(text.contains(&cluster(&node).to_string()) && text.contains(&cluster(&other).to_string()), "{text}");
    // Nothing was read since the last commit.
    let _ = within(reader.commit()).await;
    assert_eq!(other.described().await.cursors, 0, "no position was committed there");
}

#[tokio::test]
async fn any_call_that_names_another_cluster_is_refused() {
    let node = Node::with_log().await;
    let own = cluster(&node);
    let naming = |cluster: &str| {
        let mut request = Request::new(v1::StatusRequest::default());
        request.metadata_mut().insert(CLUSTER_ID, cluster.parse().expect("text"));
        request
    };
    within(node.cluster().status(naming(&own.get().to_string()))).await.expect("is answered");
    let status = within(node.cluster().status(naming("7"))).await.expect_err("is refused");
    assert_eq!(
        kind(&status),
        Kind::OtherCluster(v1::OtherCluster { cluster_id: own.get(), expected: 7, ..v1::OtherCluster::default() })
    );
    let status = within(node.cluster().status(naming("seven"))).await.expect_err("is refused");
    assert!(matches!(kind(&status), Kind::InvalidArgument(_)), "{status:?}");
    // Programs that use reflection and health do not know the cluster's id.
    within(node.cluster().status(v1::StatusRequest::default())).await.expect("is answered");

    // A waiting call would be served by whatever cluster the node joins.
    let environment = environment();
    let _waiting = start(&environment, 1, MemoryDisk::new(1)).await;
    let channel = channel(&environment, "node:1", ChannelOptions::default()).expect("an address");
    let status = within(ClusterClient::new(channel).status(naming("7"))).await.expect_err("it has no cluster yet");
    assert!(matches!(kind(&status), Kind::Unavailable(_)), "{status:?}");
}

/// Configuration of node `node` of a cluster of three.
fn one_of_three(node: u64) -> ServerConfig {
    let settings = "[journal]\nsegment_bytes = 4194304\n";
    let draft = Draft::new().node(node).toml(settings);
    let draft = draft.and_then(|draft| draft.peers_text("1=node:1,2=node:2,3=node:3"));
    draft.map(|draft| draft.http(format!("http:{node}"))).and_then(Draft::validate).expect("a valid configuration")
}

async fn start(environment: &Environment, node: u64, disk: MemoryDisk) -> Server {
    Server::start(one_of_three(node), outside(environment, Arc::new(disk))).await.expect("the node starts")
}

#[tokio::test]
async fn separate_clusters_do_not_merge_but_one_can_join_the_other() {
    let environment = environment();
    let mut apart = Vec::new();
    for node in 1..=3 {
        apart.push(Node::start_in(environment.clone(), config(node)).await);
    }
    let clusters: Vec<ClusterId> = apart.iter().map(cluster).collect();
    let addresses = ["node:1", "node:2", "node:3"];
    let error = within(client(&environment, &addresses).create_log(&log(), LogConfig::default())).await;
    match error.expect_err("three clusters are named") {
        CreateLogError::Request(RequestError::ClusterMismatch {
            mismatch: ClusterMismatch::Bootstrap { clusters: named },
            ..
        }) => {
            let expected = addresses.map(ToOwned::to_owned).into_iter().zip(clusters.iter().copied());
            assert_eq!(named, expected.collect::<Vec<_>>());
        }
        other => panic!("{other}"),
    }
    for node in &apart {
        let logs = within(node.server.node().list_logs("", None, 10)).await.expect("the logs").logs;
        assert!(logs.is_empty(), "created in one of three clusters: {logs:?}");
    }

    // Given the right peers, the nodes find one another.
    let mut nodes = Vec::new();
    for node in &apart {
        within(node.server.shutdown()).await;
    }
    for (node, before) in (1..).zip(&apart) {
        nodes.push(start(&environment, node, before.disk.restore(7)).await);
    }
    within(async {
        loop {
            let (status, why) = get(&environment, "/readyz").await;
            if clusters.iter().all(|cluster| why.contains(&cluster.to_string())) {
                assert_eq!(status, 503);
                assert!(why.contains("node 2") && why.contains("node 3") && why.contains("data directories"), "{why}");
                break;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;

    // The message names the solution: two of them start again with empty directories.
    for node in nodes.drain(1..) {
        within(node.shutdown()).await;
    }
    for node in 2..=3 {
        nodes.push(start(&environment, node, MemoryDisk::new(node)).await);
    }
    for node in &nodes {
        within(node.ready()).await.expect("the node takes part");
        assert_eq!(node.node().cluster(), Some(clusters[0]));
    }
    within(client(&environment, &addresses).create_log(&log(), LogConfig::default())).await.expect("one cluster");
}
