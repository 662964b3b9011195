//! A cluster is created once, and exists again after a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_node::{CreateLogError, LogLookupError};
use quipu_protocol::v1::replica_description::Role;
use quipu_protocol::v1::{self, ReplicaDescription};
use quipu_protocol::{NodeId, Offset};

use crate::cluster::{Cluster, is_up, log_name};

async fn founds(nodes: u64) {
    let cluster = Cluster::founded(nodes).await;
    let mut clusters = BTreeSet::new();
    for id in cluster.ids() {
        let status = cluster
            .eventually("every node is up", async || {
                let status = cluster.node(id).reports().cluster_status().await;
                let all_are_up = status.nodes.len() as u64 == nodes && status.nodes.iter().all(is_up);
                (all_are_up && status.catalog_leader != 0).then_some(status)
            })
            .await;
        clusters.insert(status.cluster_id);
    }
    assert_eq!(clusters.len(), 1, "one cluster: {clusters:?}");
    assert!(!clusters.contains(&0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_creates_a_cluster() {
    founds(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_create_one_cluster() {
    founds(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_create_one_cluster() {
    founds(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_created_only_after_every_listed_node_has_answered() {
    let mut cluster = Cluster::new(3);
    cluster.start(1).await;
    cluster.start(2).await;
    let waiting = cluster.environment.clock.timeout(Duration::from_secs(1), cluster.node(1).ready()).await;
    waiting.expect_err("node 3 has not spoken");
    assert_eq!(cluster.node(1).reports().cluster_status().await.cluster_id, 0);
    cluster.start(3).await;
    cluster.all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_appended_to_and_read_on_every_replica() {
    let cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..20 {
        let range = cluster.append("orders", &format!("value {number}")).await;
        assert_eq!(range.start(), Offset::new(number));
    }
    let expected: Vec<String> = (0..20).map(|number| format!("value {number}")).collect();
    let replicas = cluster.replicas("orders").await;
    assert_eq!(replicas.len(), 3);
    for (node, replica) in replicas {
        assert_eq!(cluster.read_all(&replica, Offset::new(20)).await, expected, "on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_created_through_one_node_is_known_to_all_at_once() {
    let cluster = Cluster::founded(3).await;
    for (through, name) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.create(through, name, v1::LogConfig::default()).await;
        for id in cluster.ids() {
            cluster.node(id).log(&log_name(name)).await.unwrap_or_else(|error| panic!("{name} on {id}: {error}"));
            let listed = cluster.node(id).list_logs("", None, 10).await.expect("a list");
            assert!(listed.logs.iter().any(|log| log.name.as_str() == name), "{name} on {id}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn description_contains_the_report_of_each_replica() {
    let cluster = Cluster::founded(3).await;
    cluster.create(2, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "a value").await;
    let described = cluster
        .eventually("every replica has caught up", async || {
            let described = cluster.node(3).describe_log(&log_name("orders"), None).await.expect("a description");
            let done = |replica: &ReplicaDescription| replica.lag == 0 && replica.end == 1;
            described.replicas.iter().all(done).then_some(described)
        })
        .await;
    assert_eq!((described.start, described.end), (0, 1));
    let leads = |replica: &&ReplicaDescription| replica.role() == Role::Leader;
    let leaders = described.replicas.iter().filter(leads);
    assert_eq!(leaders.map(|replica| replica.node).collect::<Vec<_>>(), [described.leader]);
    let nodes: BTreeSet<u64> = described.replicas.iter().map(|replica| replica.node).collect();
    assert_eq!(nodes, [1, 2, 3].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_are_refused_with_a_reason_and_change_nothing() {
    let cluster = Cluster::founded(1).await;
    let node = cluster.node(1);
    let too_many = v1::LogConfig { replicas: Some(3), ..v1::LogConfig::default() };
    match node.create_log(&log_name("orders"), too_many).await {
        Err(CreateLogError::Refused(error)) => {
            assert!(matches!(error.kind, Some(v1::error::Kind::TooFewNodes(_))), "{error:?}");
        }
        other => panic!("{other:?}"),
    }
    let unknown = node.log(&log_name("orders")).await.err();
    assert_eq!(unknown, Some(LogLookupError::Unknown { name: "orders".to_owned() }));
    assert!(node.list_logs("", None, 10).await.expect("a list").logs.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_ids_are_unique_whichever_node_issues_them() {
    let cluster = Cluster::founded(3).await;
    let mut ids = BTreeSet::new();
    for round in 0..3 {
        for id in cluster.ids() {
            let (allotted, _) = cluster.node(id).allocate_producer().await.expect("an id");
            assert!(allotted.get() > 0);
            assert!(ids.insert(allotted), "round {round}: {allotted} again");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_before_a_shutdown() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    let (before, _) = cluster.leader("orders").await;
    cluster.node(before).leadership().hand_over().await;
    let (after, leader) = cluster.leader("orders").await;
    assert_ne!(after, before);
    assert_eq!(leader.group().status().leader.map(|(_, node)| node), Some(NodeId::new(after)));
    cluster.node(before).shutdown().await;
    drop(leader);
    cluster.kill(before);
    cluster.append("orders", "second").await;
}
