//! Age of replicas' states.

use std::time::Duration;

use quipu_protocol::v1;
use quipu_state::LogReplica;

use crate::cluster::{Cluster, address, log_name};

impl Cluster {
    fn now(&self) -> Duration {
        self.environment.clock.monotonic()
    }

    async fn create_orders(&self, replicas: u32) {
        self.create(1, "orders", v1::LogConfig { replicas: Some(replicas), ..v1::LogConfig::default() }).await;
    }

    /// Waits until `replica` reports that it has everything that was acknowledged before now.
    async fn fresh_as_of_now(&self, replica: &LogReplica) {
        let now = self.now();
        self.eventually("a replica knows that it is fresh", async || {
            replica.staleness().as_of.filter(|as_of| *as_of >= now)
        })
        .await;
    }
}

#[tokio::test]
async fn follower_proves_its_freshness_until_it_is_isolated() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    cluster.create_orders(3).await;
    let appended = cluster.append("orders", "a").await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("another node");
    let replica = cluster.node(follower).log(&log_name("orders")).await.expect("it is there");
    cluster.fresh_as_of_now(&replica).await;
    assert_eq!(replica.range().end(), appended.end(), "what was acknowledged before is there");
    assert_eq!(replica.staleness().reach, appended.end().get());

    cluster.wires.cut(&address(follower));
    let cut = cluster.now();
    cluster.append("orders", "b").await;
    let staleness = replica.staleness();
    assert!(staleness.as_of <= Some(cut), "{staleness:?} without what was acknowledged after {cut:?}");
    assert_eq!((staleness.reach, replica.range().end()), (appended.end().get(), appended.end()));
}

#[tokio::test]
async fn first_reader_waits_for_an_unread_follower_unless_that_is_cut_off() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    cluster.create_orders(3).await;
    let ((leader, _), name) = (cluster.leader("orders").await, log_name("orders"));
    let followers = cluster.replicas("orders").await.into_iter().filter(|(node, _)| *node != leader);
    for ((node, replica), is_cut_off) in followers.zip([false, true]) {
        // Each takes more than a heartbeat. After eight, a replica counts as unread.
        for _ in 0..10 {
            cluster.fresh_as_of_now(&replica).await;
        }
        let handle = cluster.node(node).local_log(&name, None).await.expect("a local replica");
        if is_cut_off {
            cluster.wires.cut(&address(node));
        }
        let asked = cluster.now();
        cluster.within("the first reader is answered", handle.catch_up(Duration::ZERO)).await;
        assert_eq!(handle.staleness().as_of >= Some(asked), !is_cut_off);
    }
}

#[tokio::test]
async fn isolated_leader_does_not_report_itself_as_fresh() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    cluster.create_orders(3).await;
    cluster.append("orders", "a").await;
    let (leader, replica) = cluster.leader("orders").await;
    cluster.fresh_as_of_now(&replica).await;
    cluster.wires.cut(&address(leader));
    let cut = cluster.now();
    // Heartbeats are still sent meanwhile, but do not arrive.
    cluster.environment.clock.sleep(Duration::from_millis(300)).await;
    let staleness = replica.staleness();
    assert!(staleness.as_of.is_some_and(|as_of| as_of <= cut), "{staleness:?}, cut off at {cut:?}");
}

#[tokio::test]
async fn the_only_replica_is_always_fresh() {
    let cluster = Cluster::founded(1).await;
    cluster.create_orders(1).await;
    cluster.append("orders", "a").await;
    let (_, replica) = cluster.leader("orders").await;
    let now = cluster.now();
    assert!(replica.staleness().as_of >= Some(now));
}

#[tokio::test]
async fn isolated_node_turns_new_producers_away() {
    let cluster = Cluster::founded(3).await;
    cluster.create_orders(3).await;
    cluster.append("orders", "a").await;
    cluster.fresh_as_of_now(&cluster.node(3).log(&log_name("orders")).await.expect("it is there")).await;
    cluster.wires.cut(&address(3));
    cluster
        .eventually("the node knows that it is cut off", async || {
            cluster.node(3).allocate_producer().await.err().filter(|error| error.to_string().contains("is cut off"))
        })
        .await;
}
