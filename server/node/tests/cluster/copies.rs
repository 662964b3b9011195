//! Copies for a new disk leave room for clients: few run at a time, and each in small parts. Yet they all end.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::placement_policy::MIN_RATE;
use quipu_protocol::v1::{LogConfig, PlacementPolicy};
use quipu_protocol::{LogId, NodeId};

use crate::cluster::{Cluster, batch, log_name};
use crate::lost_disks::wait_until_settled;

const RECORD_BYTES: usize = 10_000;
/// Pause between appends that keep a node busy, and hardly enlarge their log.
const SLOW_APPENDS: Duration = Duration::from_millis(100);

/// Returns three nodes whose logs soon sleep, and whose copies are slow while clients append.
async fn cluster_with_slow_copies() -> Cluster {
    let cluster = Cluster::on_paused_clock(3).with_default_background_wake_ups();
    let cluster = cluster.sleeping_after(Some(Duration::from_secs(1))).found().await;
    let slow = PlacementPolicy { busy_copy_rate_per_core: Some(MIN_RATE), ..PlacementPolicy::default() };
    cluster.node(1).placement().change_policy(slow).await.expect("a valid policy");
    cluster
}

/// Creates a log with `records` entries of one record each.
async fn create_history(cluster: &Cluster, name: &str, records: usize) -> LogId {
    let log = cluster.create(1, name, LogConfig::default()).await;
    let value = "x".repeat(RECORD_BYTES);
    for _ in 0..records {
        cluster.append(name, &value).await;
    }
    LogId::new(log.id)
}

/// Gives node 3 an empty disk, and starts it once the other nodes have noticed appends to the log `name`. A tiny record
/// is appended after each `pause`, until the test ends or the log gets another leader.
async fn replace_disk_beside_appends(cluster: &mut Cluster, name: &str, pause: Duration) {
    cluster.wipe(3);
    cluster.append(name, "without it").await;
    let (leader, _) = cluster.leader(name).await;
    let node = cluster.node(leader).clone();
    let name = log_name(name);
    let appends = async move {
        // Each lookup keeps the log awake.
        while let Ok(replica) = node.log(&name).await
            && replica.append(batch(&[b"fresh"])).await.is_ok()
        {
            tokio::time::sleep(pause).await;
        }
    };
    cluster.environment.tasks.spawn("appends", Box::pin(appends)).detach();
    let are_busy = async || cluster.running().all(|(_, node)| node.is_busy()).then_some(());
    cluster.eventually("the nodes are busy", are_busy).await;
    cluster.start(3).await;
}

/// Returns the number of entries of `log` that node 3 has, if its replica is awake.
fn copied_entries(cluster: &Cluster, log: LogId) -> Option<u64> {
    let (_, _, status) = cluster.node(3).replicas().into_iter().find(|(id, ..)| *id == log)?;
    Some(status.last.map_or(0, |last| last.index.get()))
}

#[tokio::test(start_paused = true)]
async fn busy_node_copies_few_logs_at_a_time() {
    const LOGS: usize = 40;
    const RECORDS: usize = 20;
    let mut cluster = cluster_with_slow_copies().await;
    let names: Vec<String> = (0..LOGS).map(|number| format!("log-{number}")).collect();
    let logs = join_all(names.iter().map(|name| create_history(&cluster, name, RECORDS))).await;
    create_history(&cluster, "busy", 1).await;
    let all_sleep = async || cluster.running().all(|(_, node)| node.sleeping_replicas().len() >= LOGS).then_some(());
    cluster.eventually("the logs sleep", all_sleep).await;
    replace_disk_beside_appends(&mut cluster, "busy", SLOW_APPENDS).await;

    let mut most_at_once = 0;
    let mut begun = BTreeSet::new();
    let most_have_begun = async || {
        let is_running = |log: &&LogId| copied_entries(&cluster, **log).is_some_and(|entries| entries < RECORDS as u64);
        let running: Vec<LogId> = logs.iter().filter(is_running).copied().collect();
        most_at_once = most_at_once.max(running.len());
        begun.extend(running);
        (begun.len() >= LOGS * 3 / 4).then_some(())
    };
    cluster.eventually("most copies begin", most_have_begun).await;
    assert!(most_at_once < LOGS / 2, "{most_at_once} copies at once");
}

#[tokio::test(start_paused = true)]
async fn slowly_growing_log_is_copied_in_small_parts() {
    const RECORDS: usize = 200;
    const MAX_PART_BYTES: u64 = 128 << 10;
    let mut cluster = cluster_with_slow_copies().await;
    let log = create_history(&cluster, "orders", RECORDS).await;
    replace_disk_beside_appends(&mut cluster, "orders", SLOW_APPENDS).await;

    let mut copied = 0;
    let mut largest_step = 0;
    let is_nearly_copied = async || {
        let entries = copied_entries(&cluster, log)?;
        largest_step = largest_step.max(entries - copied);
        copied = entries;
        (copied >= RECORDS as u64 / 2).then_some(())
    };
    cluster.eventually("half of the log is copied", is_nearly_copied).await;
    assert!(largest_step * RECORD_BYTES as u64 <= MAX_PART_BYTES, "{largest_step} entries at once");
}

#[tokio::test(start_paused = true)]
async fn copy_ends_although_tiny_entries_arrive_faster_than_its_rate_allows() {
    let mut cluster = cluster_with_slow_copies().await;
    create_history(&cluster, "orders", 1).await;
    // The rate allows about 100 entries a second, and 200 arrive.
    replace_disk_beside_appends(&mut cluster, "orders", Duration::from_millis(5)).await;
    cluster.ready(3).await;
    wait_until_settled(&cluster, 1, "orders").await;
    assert!(cluster.node(1).is_busy(), "the appends continue");
}

/// Returns four nodes whose copies are always slow, once node 4 is the target of a long move of each of `moves` logs. It
/// is also a voter of the log `orders`.
async fn cluster_with_long_moves(moves: usize) -> Cluster {
    let mut cluster = Cluster::on_paused_clock(3).sleeping_after(Some(Duration::from_secs(1))).found().await;
    let slow = PlacementPolicy { copy_rate: Some(MIN_RATE), ..PlacementPolicy::default() };
    cluster.node(1).placement().change_policy(slow).await.expect("a valid policy");
    let names: Vec<String> = (0..moves).map(|number| format!("moving-{number}")).collect();
    for name in &names {
        cluster.create(1, name, LogConfig::default()).await;
        for _ in 0..20 {
            cluster.append(name, &"x".repeat(500_000)).await;
        }
    }
    let target = NodeId::new(cluster.join().await);
    // A new log goes to the nodes with the fewest replicas.
    cluster.create(1, "orders", LogConfig::default()).await;
    for name in &names {
        let name = log_name(name);
        let begin = async || cluster.node(1).placement().move_log(&name, None, NodeId::new(1), target).await.ok();
        cluster.eventually("a move begins", begin).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn restarted_target_of_long_moves_catches_up_with_its_other_logs_and_is_ready() {
    let mut cluster = cluster_with_long_moves(Cluster::BACKGROUND_WAKE_UPS + 1).await;
    let before = cluster.append("orders", "before").await;
    cluster.catches_up(4, "orders", before.end()).await;
    let log = cluster.leader("orders").await.1.key().group;
    cluster.node(4).clone().shutdown().await;
    cluster.kill(4);
    cluster.append("orders", "missed").await;
    let (leader, _) = cluster.leader("orders").await;
    let sleeps =
        async || cluster.running().all(|(_, node)| node.replicas().iter().all(|(id, ..)| *id != log)).then_some(());
    cluster.eventually("the log sleeps", sleeps).await;

    cluster.start(4).await;
    cluster.ready(4).await;
    let is_ready = async || (!cluster.node(4).readiness().has_absent_replicas()).then_some(());
    cluster.eventually("no replica is absent", is_ready).await;
    let last_entry = |node| {
        let journal = cluster.node(node).journal();
        let key = journal.replicas().into_iter().find(|key| key.group == log).expect("a replica");
        journal.replica(key).expect("its state").last
    };
    assert_eq!(last_entry(4), last_entry(leader));
}
