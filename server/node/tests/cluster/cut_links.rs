//! One link is cut, and every group keeps its majority. The clock is paused, so that times are those of the protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_protocol::NodeId;
use quipu_protocol::v1::{self, Detour};

use crate::cluster::{Cluster, address, is_up, log_name};

/// Time after a cut within which everything has to work again.
const RECOVERY: Duration = Duration::from_secs(5);

/// A cluster of three nodes, with the catalog's leader first.
async fn three_nodes() -> (Cluster, [u64; 3]) {
    let cluster = Cluster::on_paused_clock(3).found().await;
    let leader = cluster.node(1).reports().cluster_status().await.catalog_leader;
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// The detours of all nodes, as `through` learns of them.
async fn detours(cluster: &Cluster, through: u64) -> Vec<(u64, Detour)> {
    let nodes = cluster.node(through).reports().cluster_status().await.nodes;
    nodes.iter().flat_map(|node| node.detours.iter().map(|detour| (node.id, *detour))).collect()
}

#[tokio::test(start_paused = true)]
async fn node_that_is_cut_from_the_catalogs_leader_changes_and_reads_the_catalog() {
    for is_silent in [true, false] {
        let (cluster, [leader, apart, third]) = three_nodes().await;
        if is_silent {
            cluster.wires.hold_between(&address(leader), &address(apart));
        } else {
            cluster.wires.cut_between(&address(leader), &address(apart));
        }
        let use_catalog = async {
            cluster.create(third, "elsewhere", v1::LogConfig::default()).await;
            cluster.node(apart).refresh_catalog().await.expect("its copy is up to date");
            cluster.create(apart, "here", v1::LogConfig::default()).await;
        };
        cluster.environment.clock.timeout(RECOVERY, use_catalog).await.expect("it works during the cut");
        assert!(cluster.node(apart).log_id(&log_name("elsewhere")).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn status_shows_a_detour_until_the_link_is_back_and_its_relay_may_not_stop() {
    let (cluster, [leader, apart, third]) = three_nodes().await;
    cluster.wires.hold_between(&address(leader), &address(apart));
    let expected = (leader, Detour { peer: apart, relay: third });
    cluster.eventually("a detour", async || detours(&cluster, third).await.contains(&expected).then_some(())).await;
    let all_are_up = async || cluster.node(leader).reports().cluster_status().await.nodes.iter().all(is_up);
    cluster.eventually("all nodes are up", async || all_are_up().await.then_some(())).await;

    let needing = async |node| {
        let answer = cluster.node(third).placement().may_stop(&BTreeSet::from([NodeId::new(node)])).await;
        answer.expect("an answer").without_majority.unwrap_or_default().count
    };
    assert!(needing(third).await > 0, "the two others would be apart");
    assert_eq!(needing(apart).await, 0);

    cluster.wires.release();
    cluster.eventually("no detour", async || detours(&cluster, third).await.is_empty().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn another_node_relays_once_the_first_one_is_gone() {
    let mut cluster = Cluster::on_paused_clock(5).found().await;
    cluster.wires.hold_between(&address(1), &address(2));
    let relay_of = async |cluster: &Cluster| {
        let of_node_1 = detours(cluster, 1).await.into_iter().find(|(node, detour)| (*node, detour.peer) == (1, 2));
        of_node_1.map(|(_, detour)| detour.relay)
    };
    let first = cluster.eventually("a relay", async || relay_of(&cluster).await).await;
    cluster.kill(first);
    cluster.eventually("another relay", async || relay_of(&cluster).await.filter(|relay| *relay != first)).await;
}

#[tokio::test(start_paused = true)]
async fn ends_of_a_chain_of_five_nodes_reach_each_other() {
    let cluster = Cluster::on_paused_clock(5).found().await;
    for one in 1..=5 {
        for other in one + 2..=5 {
            cluster.wires.hold_between(&address(one), &address(other));
        }
    }
    let has_all_reports = async || cluster.node(1).reports().cluster_status().await.nodes.iter().all(is_up);
    cluster.eventually("node 1 reaches all others", async || has_all_reports().await.then_some(())).await;
    cluster.create(1, "first", v1::LogConfig::default()).await;
    cluster.create(5, "last", v1::LogConfig::default()).await;
}

#[tokio::test(start_paused = true)]
async fn peer_that_is_slow_for_all_gets_no_detour() {
    let (cluster, [leader, slow, third]) = three_nodes().await;
    for pause_ms in (500..4_000).step_by(170) {
        for other in [leader, third] {
            cluster.wires.hold_between(&address(other), &address(slow));
        }
        cluster.environment.clock.sleep(Duration::from_millis(pause_ms)).await;
        cluster.wires.release();
        cluster.environment.clock.sleep(Duration::from_millis(400)).await;
        assert_eq!(detours(&cluster, leader).await, [], "after {pause_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_is_back_while_the_relays_are_tried_gets_no_detour() {
    let (cluster, [leader, peer, _]) = three_nodes().await;
    cluster.wires.cut_between(&address(leader), &address(peer));
    cluster.environment.clock.sleep(Duration::from_millis(200)).await;
    cluster.wires.mend_between(&address(leader), &address(peer));
    cluster.environment.clock.sleep(Duration::from_millis(700)).await;
    assert_eq!(detours(&cluster, leader).await, []);
}

#[tokio::test(start_paused = true)]
async fn leader_whose_large_packets_get_lost_is_replaced() {
    let cluster = Cluster::on_paused_clock(3).found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", "first").await;
    let (leader, _) = cluster.leader("orders").await;
    for peer in (1..=3).filter(|peer| *peer != leader) {
        cluster.wires.hold_large_chunks_between(&address(leader), &address(peer), 1_400);
    }
    let began = cluster.environment.clock.monotonic();

    let large: String = (0..10_000).map(|number: u32| number.to_string()).collect();
    cluster.append("orders", &large).await;

    let waited = cluster.environment.clock.monotonic() - began;
    assert!(waited < Duration::from_secs(16), "{waited:?}");
}
