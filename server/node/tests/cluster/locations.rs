//! The facts behind Kafka's Metadata, while peers are slow, gone or behind. The clock is paused.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_node::Locations;
use quipu_protocol::{LogId, NodeId, Offset, v1};

use crate::cluster::{Cluster, address, log_name};

const LOG: &str = "orders";

/// Three nodes whose replicas of a log are in sync.
async fn with_log() -> (Cluster, LogId) {
    let cluster = Cluster::on_paused_clock(3).found().await;
    cluster.create(1, LOG, v1::LogConfig::default()).await;
    cluster.append(LOG, "first").await;
    let log = cluster.node(1).log_id(&log_name(LOG)).expect("it exists");
    let all_in_sync = async || (locate(&cluster, log).await.logs[&log].in_sync.len() == 3).then_some(());
    cluster.eventually("all replicas are in sync", all_in_sync).await;
    let all_are_brokers = async || (locate(&cluster, log).await.brokers.len() == 3).then_some(());
    cluster.eventually("all nodes have registered their addresses", all_are_brokers).await;
    (cluster, log)
}

/// Five nodes, a log, and the three nodes that have its replicas.
async fn five_nodes_with_log() -> (Cluster, LogId, Vec<NodeId>) {
    let cluster = Cluster::on_paused_clock(5).found().await;
    cluster.create(1, LOG, v1::LogConfig::default()).await;
    cluster.append(LOG, "first").await;
    let log = cluster.node(1).log_id(&log_name(LOG)).expect("it exists");
    let replicas = locate(&cluster, log).await.logs.remove(&log).expect("it exists").replicas;
    (cluster, log, replicas)
}

/// Asks node 1.
async fn locate(cluster: &Cluster, log: LogId) -> Locations {
    cluster.node(1).leaders().locate(&BTreeSet::from([log]), "DEFAULT").await
}

#[tokio::test(start_paused = true)]
async fn slow_peers_delay_no_answer_and_stay_brokers_until_they_are_gone() {
    let (cluster, log) = with_log().await;
    let clock = &cluster.environment.clock;
    for peer in [2, 3] {
        cluster.wires.hold_between(&address(1), &address(peer));
    }
    let began = clock.monotonic();
    let first = locate(&cluster, log).await;
    assert!(clock.monotonic() - began < Duration::from_millis(200));
    assert!(first.logs[&log].leader.is_some(), "{first:?}");

    clock.sleep(Duration::from_secs(5)).await;
    let asked_at = clock.monotonic();
    let late = locate(&cluster, log).await;
    assert_eq!(clock.monotonic(), asked_at);
    assert!(late.has_majority && late.brokers.len() == 3, "{late:?}");
    assert_eq!(late.logs[&log].in_sync, [], "its own replica may have missed records too");

    clock.sleep(Duration::from_secs(6)).await;
    let gone = locate(&cluster, log).await;
    assert!(!gone.has_majority && gone.brokers.len() == 1, "{gone:?}");

    cluster.wires.release();
    let is_back = async || (locate(&cluster, log).await.logs[&log].in_sync.len() == 3).then_some(());
    cluster.eventually("the peers are back", is_back).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_is_cut_off_still_names_a_peer_as_the_leader_but_not_itself() {
    let (cluster, log) = with_log().await;
    let leader = locate(&cluster, log).await.logs[&log].leader.expect("it has one");
    let leader_as_seen_by =
        async |node| cluster.node(node).leaders().locate(&BTreeSet::from([log]), "DEFAULT").await.logs[&log].leader;
    for node in 1..=3 {
        assert_eq!(leader_as_seen_by(node).await, Some(leader));
    }
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.wires.hold_between(&address(one), &address(other));
    }
    for node in 1..=3 {
        leader_as_seen_by(node).await;
    }
    cluster.environment.clock.sleep(Duration::from_secs(5)).await;
    for node in 1..=3 {
        assert_eq!(leader_as_seen_by(node).await, (node != leader.get()).then_some(leader), "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_replica_is_in_sync_only_once_it_has_caught_up() {
    let (mut cluster, log) = with_log().await;
    cluster.kill(3);
    let end = append_more_than_the_links_carry(&cluster).await;
    cluster.start(3).await;
    is_in_sync_only_at(&cluster, 3, log, end).await;
}

#[tokio::test(start_paused = true)]
async fn replica_that_was_cut_off_is_in_sync_only_once_it_has_caught_up() {
    let (cluster, log) = with_log().await;
    for peer in [1, 2] {
        cluster.wires.cut_between(&address(3), &address(peer));
    }
    cluster.environment.clock.sleep(Duration::from_secs(6)).await;
    let end = append_more_than_the_links_carry(&cluster).await;
    for peer in [1, 2] {
        cluster.wires.mend_between(&address(3), &address(peer));
    }
    is_in_sync_only_at(&cluster, 3, log, end).await;
}

#[tokio::test(start_paused = true)]
async fn replica_that_was_frozen_briefly_is_in_sync_only_once_it_has_caught_up() {
    let (cluster, log) = with_log().await;
    let (_, follower) = leader_and_follower(&cluster).await;
    for peer in 1..=3 {
        cluster.wires.hold_between(&address(follower), &address(peer));
    }
    let end = append_more_than_the_links_carry(&cluster).await;
    // For a frozen process, the clock jumps.
    tokio::time::advance(Duration::from_millis(2_500)).await;
    cluster.wires.release();
    is_in_sync_only_at(&cluster, follower, log, end).await;
}

#[tokio::test(start_paused = true)]
async fn replica_that_gets_heartbeats_and_no_entries_is_not_in_sync() {
    let (cluster, log) = with_log().await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    cluster.wires.hold_large_chunks_between(&address(leader), &address(follower), 1_400);
    let end = append_more_than_the_links_carry(&cluster).await;
    cluster.environment.clock.sleep(Duration::from_secs(9)).await;
    assert!(cluster.node(follower).readiness().has_absent_replicas());
    cluster.wires.release();
    is_in_sync_only_at(&cluster, follower, log, end).await;
}

#[tokio::test(start_paused = true)]
async fn leader_whose_entries_reach_nobody_is_not_in_sync() {
    let (cluster, log) = with_log().await;
    let (leader, _) = cluster.leader(LOG).await;
    for peer in (1..=3).filter(|peer| *peer != leader) {
        cluster.wires.hold_large_chunks_between(&address(leader), &address(peer), 1_400);
    }
    let is_noticed = async {
        cluster.environment.clock.sleep(Duration::from_secs(9)).await;
        let in_sync = locate(&cluster, log).await.logs.remove(&log).expect("it exists").in_sync;
        assert!(!in_sync.contains(&NodeId::new(leader)), "{in_sync:?}");
        cluster.wires.release();
    };
    let large: String = (0..10_000).map(|number: u32| number.to_string()).collect();
    tokio::join!(cluster.append(LOG, &large), is_noticed);
    let is_back = async || (locate(&cluster, log).await.logs[&log].in_sync.len() == 3).then_some(());
    cluster.eventually("the leader is in sync", is_back).await;
}

/// The follower is not node 1, which the tests ask.
async fn leader_and_follower(cluster: &Cluster) -> (u64, u64) {
    let (leader, _) = cluster.leader(LOG).await;
    (leader, if leader == 3 { 2 } else { 3 })
}

/// Returns the log's end. A replica then needs seconds to catch up.
async fn append_more_than_the_links_carry(cluster: &Cluster) -> Offset {
    let mut end = cluster.append(LOG, "second").await.end();
    for number in 0..20 {
        end = cluster.append(LOG, &number.to_string().repeat(50_000)).await.end();
    }
    cluster.wires.limit(300_000);
    end
}

async fn is_in_sync_only_at(cluster: &Cluster, node: u64, log: LogId, end: Offset) {
    let mut was_listed_while_behind = false;
    let is_in_sync = async || {
        let locations = locate(cluster, log).await;
        let is_in_sync = locations.logs[&log].in_sync.contains(&NodeId::new(node));
        was_listed_while_behind |= !is_in_sync && locations.brokers.contains_key(&NodeId::new(node));
        is_in_sync.then_some(())
    };
    cluster.eventually("the node is in sync", is_in_sync).await;
    let replica = cluster.node(node).log(&log_name(LOG)).await.expect("it runs");
    assert_eq!(replica.range().end(), end);
    assert!(was_listed_while_behind);
}

#[tokio::test(start_paused = true)]
async fn log_without_a_majority_has_no_leader() {
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    cluster.create(1, LOG, v1::LogConfig { replicas: Some(2), ..v1::LogConfig::default() }).await;
    cluster.append(LOG, "first").await;
    let log = cluster.node(1).log_id(&log_name(LOG)).expect("it exists");
    let replicas = locate(&cluster, log).await.logs.remove(&log).expect("it exists").replicas;
    let stopped = replicas.into_iter().map(NodeId::get).find(|node| *node != 1).expect("it has two");
    cluster.kill(stopped);
    cluster.environment.clock.sleep(Duration::from_secs(3)).await;
    let locations = locate(&cluster, log).await;
    assert!(locations.has_majority);
    assert_eq!(locations.logs[&log].leader, None);
}

#[tokio::test(start_paused = true)]
async fn no_log_looks_fully_replicated_while_the_catalog_needs_all_remaining_nodes() {
    let (mut cluster, log, replicas) = five_nodes_with_log().await;
    let others = (1..=5).filter(|node| !replicas.contains(&NodeId::new(*node)));
    for (stopped, in_sync) in others.zip([3, 2]) {
        cluster.kill(stopped);
        cluster.environment.clock.sleep(Duration::from_secs(10)).await;
        let locations = cluster.node(replicas[0].get()).leaders().locate(&BTreeSet::from([log]), "DEFAULT").await;
        assert_eq!(locations.logs[&log].in_sync.len(), in_sync, "{locations:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_log_looks_fully_replicated_while_a_needed_voter_depends_on_a_relay() {
    let (mut cluster, log, replicas) = five_nodes_with_log().await;
    let others: Vec<u64> = (1..=5).filter(|node| !replicas.contains(&NodeId::new(*node))).collect();
    cluster.kill(others[0]);
    cluster.wires.hold_between(&address(others[1]), &address(replicas[1].get()));
    cluster.environment.clock.sleep(Duration::from_secs(15)).await;
    let locations = cluster.node(replicas[0].get()).leaders().locate(&BTreeSet::from([log]), "DEFAULT").await;
    assert_eq!(locations.logs[&log].in_sync.len(), 2, "{locations:?}");
}

#[tokio::test(start_paused = true)]
async fn first_question_after_a_long_time_tells_a_slow_peer_from_one_that_is_gone() {
    let (cluster, log) = with_log().await;
    let clock = &cluster.environment.clock;
    clock.sleep(Duration::from_secs(20)).await;
    cluster.wires.hold_between(&address(1), &address(3));
    assert_eq!(locate(&cluster, log).await.logs[&log].in_sync.len(), 3);
    cluster.wires.release();

    clock.sleep(Duration::from_secs(1)).await;
    for peer in [1, 2] {
        cluster.wires.hold_between(&address(peer), &address(3));
    }
    clock.sleep(Duration::from_secs(20)).await;
    assert_eq!(locate(&cluster, log).await.brokers.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn only_one_end_of_a_cut_link_is_in_sync() {
    let (cluster, log) = with_log().await;
    cluster.wires.hold_between(&address(2), &address(3));
    cluster.environment.clock.sleep(Duration::from_secs(8)).await;
    let location = locate(&cluster, log).await.logs.remove(&log).expect("it exists");
    assert_eq!(location.in_sync.len(), 2, "{location:?}");
    assert!(location.leader.is_some_and(|leader| location.in_sync.contains(&leader)), "{location:?}");
}
