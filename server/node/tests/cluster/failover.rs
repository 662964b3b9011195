//! Elections that start because a leader's process has ended, and not because of a timeout.

use quipu_protocol::v1;

use crate::cluster::{Cluster, address};

/// A cluster whose nodes all have the first record of `orders`. Only the log's leader has
/// election timeouts.
async fn cluster_of(nodes: u32) -> Cluster {
    let mut cluster = Cluster::new(nodes.into()).with_stable_leaders().found().await.without_election_timeouts();
    cluster.create(1, "orders", v1::LogConfig { replicas: Some(nodes), ..v1::LogConfig::default() }).await;
    cluster.append("orders", "first").await;
    let (leader, _) = cluster.leader("orders").await;
    for node in cluster.ids().into_iter().filter(|node| *node != leader) {
        cluster.kill(node);
        cluster.start(node).await;
        cluster.ready(node).await;
        replicate(&cluster).await;
    }
    cluster
}

/// Appends a record, and waits until all running nodes have it.
async fn replicate(cluster: &Cluster) {
    let end = cluster.append("orders", "next").await.end();
    for (node, _) in cluster.running() {
        cluster.catches_up(node, "orders", end).await;
    }
}

#[tokio::test]
async fn killed_leaders_are_replaced_by_one_election_each() {
    let mut cluster = cluster_of(5).await;
    for _ in 0..2 {
        let (leader, replica) = cluster.leader("orders").await;
        let term = replica.group().status().term;
        cluster.kill(leader);
        replicate(&cluster).await;
        assert_eq!(cluster.leader("orders").await.1.group().status().term.get(), term.get() + 1);
    }
}

#[tokio::test]
async fn leader_stays_if_only_one_follower_cannot_connect_to_it() {
    let cluster = cluster_of(3).await;
    let (leader, replica) = cluster.leader("orders").await;
    let term = replica.group().status().term;
    // Both in turn: one of them would win the tie between equal logs.
    for follower in cluster.ids().into_iter().filter(|node| *node != leader) {
        cluster.wires.cut_between(&address(leader), &address(follower));
        // No event shows that an election does not start.
        cluster.environment.clock.sleep(std::time::Duration::from_millis(200)).await;
        cluster.wires.mend_between(&address(leader), &address(follower));
        replicate(&cluster).await;
    }
    assert_eq!(cluster.leader("orders").await.1.group().status().term, term);
}

#[tokio::test(start_paused = true)]
async fn only_node_that_reaches_a_majority_takes_over_all_logs() {
    let cluster = Cluster::on_paused_clock(5).without_relays().sleeping_after(None).found().await;
    // More than campaign at a time.
    let logs: Vec<_> = (0..60).map(|number| format!("log-{number}")).collect();
    for log in &logs {
        cluster.create(1, log, v1::LogConfig { replicas: Some(5), ..v1::LogConfig::default() }).await;
        let end = cluster.append(log, "first").await.end();
        for node in cluster.ids() {
            cluster.catches_up(node, log, end).await;
        }
    }
    for (one, other) in [(1, 3), (1, 4), (1, 5), (3, 4), (3, 5), (4, 5)] {
        cluster.wires.cut_between(&address(one), &address(other));
    }
    let take_over = async {
        for log in &logs {
            cluster.append(log, "second").await;
        }
    };
    cluster.within("node 2 leads all logs", take_over).await;
}
