//! Elections while every fsync takes longer than a request for a vote may, as on overloaded or throttled disks.

use std::time::Duration;

use quipu_protocol::environment::Task;
use quipu_protocol::v1;
use quipu_storage::Lane;

use crate::cluster::Cluster;

/// Durations of a commit, from just below the deadline of a request to just below that of a stalled disk.
const COMMIT_MS: [u64; 4] = [300, 600, 1_000, 1_600];

/// Makes each commit of `node` take `commit_ms`, for as long as the returned task exists.
fn slow_down(cluster: &Cluster, node: u64, commit_ms: u64) -> Task {
    let (disk, _) = cluster.image(node);
    let clock = cluster.environment.clock.clone();
    disk.hold();
    let run_operations = async move {
        loop {
            // A commit is a write and an fsync.
            clock.sleep(Duration::from_millis(commit_ms / 2)).await;
            disk.step(Lane::Commit);
            for lane in [Lane::Read, Lane::Background, Lane::Chunks] {
                while disk.step(lane) {}
            }
        }
    };
    cluster.environment.tasks.spawn("slow-disk", Box::pin(run_operations))
}

/// A cluster whose log `orders` has a record, with the node that leads it and its term.
async fn cluster_with_a_leader() -> (Cluster, u64, u64) {
    let cluster = Cluster::on_paused_clock(3).sleeping_after(None).found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let end = cluster.append("orders", "first").await.end();
    for node in cluster.ids() {
        cluster.catches_up(node, "orders", end).await;
    }
    let (leader, replica) = cluster.leader("orders").await;
    let term = replica.group().status().term.get();
    (cluster, leader, term)
}

/// Appends a record, and returns the term of the leader that has accepted it.
async fn term_after_an_append(cluster: &Cluster) -> u64 {
    cluster.append("orders", "next").await;
    let (_, leader) = cluster.leader("orders").await;
    leader.group().status().term.get()
}

#[tokio::test(start_paused = true)]
async fn leader_is_replaced_while_one_or_both_remaining_disks_are_slow() {
    for commit_ms in COMMIT_MS {
        for slow_nodes in [0..1, 1..2, 0..2] {
            let (mut cluster, leader, term) = cluster_with_a_leader().await;
            let followers: Vec<u64> = cluster.ids().into_iter().filter(|node| *node != leader).collect();
            let slow_nodes = &followers[slow_nodes];
            let _disks: Vec<Task> = slow_nodes.iter().map(|node| slow_down(&cluster, *node, commit_ms)).collect();

            cluster.kill(leader);

            let elections = term_after_an_append(&cluster).await - term;
            assert!(elections <= 2, "{elections} elections with commits of {commit_ms} ms on nodes {slow_nodes:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_log_elects_its_first_leader_while_all_disks_are_slow() {
    for commit_ms in COMMIT_MS {
        let cluster = Cluster::on_paused_clock(3).found().await;
        cluster.create(1, "orders", v1::LogConfig::default()).await;
        let _disks: Vec<Task> = cluster.ids().into_iter().map(|node| slow_down(&cluster, node, commit_ms)).collect();

        let term = term_after_an_append(&cluster).await;

        assert!(term <= 2, "term {term} with commits of {commit_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_stays_while_all_disks_are_slow() {
    for commit_ms in COMMIT_MS {
        let (cluster, _, term) = cluster_with_a_leader().await;
        let _disks: Vec<Task> = cluster.ids().into_iter().map(|node| slow_down(&cluster, node, commit_ms)).collect();
        for _ in 0..10 {
            assert_eq!(term_after_an_append(&cluster).await, term, "with commits of {commit_ms} ms");
        }
    }
}
