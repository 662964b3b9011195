//! Busy logs come back quickly after a crash of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::v1::LogConfig;
use quipu_protocol::{Index, Offset};
use quipu_storage::journal::{Entry, EntryId, ReplicaKey};
use tokio::sync::oneshot;

use crate::cluster::{Cluster, log_name};

/// Creates `logs` logs with one record each. Returns their names.
async fn create_logs(cluster: &Cluster, logs: usize) -> Vec<String> {
    let names: Vec<String> = (0..logs).map(|number| format!("log-{number}")).collect();
    join_all(names.iter().map(|name| cluster.create(1, name, LogConfig::default()))).await;
    join_all(names.iter().map(|name| cluster.append(name, "first"))).await;
    names
}

/// Gives each replica of the logs `names` an uncommitted entry, as a crash beside busy clients would.
async fn mark_as_interrupted(cluster: &Cluster, names: &[String]) {
    let mut replicas = Vec::new();
    for name in names {
        let (_, leader) = cluster.leader(name).await;
        for (node, replica) in cluster.replicas(name).await {
            cluster.catches_up(node, name, leader.range().end()).await;
            replicas.push((node, replica.key()));
        }
    }
    for (node, key) in replicas {
        repeat_last_entry(cluster, node, key).await;
    }
}

fn kill_all(cluster: &mut Cluster) {
    for node in cluster.ids() {
        cluster.kill(node);
    }
}

async fn no_replica_is_absent(cluster: &Cluster) {
    let none_is_absent = || cluster.running().all(|(_, node)| !node.readiness().has_absent_replicas());
    cluster.eventually("no replica is absent", async || none_is_absent().then_some(())).await;
}

/// Number of reads of a node's disk since its last crash.
fn disk_reads(cluster: &Cluster, node: u64) -> u64 {
    let (disk, _) = cluster.image(node);
    disk.reads()
}

#[tokio::test(start_paused = true)]
async fn reads_after_a_crash_grow_with_the_logs_and_not_with_their_entries() {
    const LOGS: usize = 20;
    const RECORDS: u64 = 40;
    let mut cluster = Cluster::on_paused_clock(3).with_segments_of(32 << 20).found().await;
    let names = create_logs(&cluster, LOGS).await;
    // The entries of a log lie too far apart for one read to cover two of them.
    let value = "x".repeat(8_000);
    for _ in 1..RECORDS {
        join_all(names.iter().map(|name| cluster.append(name, &value))).await;
    }
    kill_all(&mut cluster);
    cluster.start_all().await;
    cluster.all_ready().await;
    for name in &names {
        assert_eq!(cluster.append(name, "next").await.end(), Offset::new(RECORDS + 1));
    }
    no_replica_is_absent(&cluster).await;
    for node in cluster.ids() {
        let reads = disk_reads(&cluster, node);
        assert!(reads < 4 * LOGS as u64, "node {node} has read its disk {reads} times");
    }
    // The rows of the new saved states locate every record.
    for (_, replica) in cluster.replicas("log-0").await {
        assert_eq!(cluster.read_all(&replica, Offset::new(RECORDS + 1)).await.len() as u64, RECORDS + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_logs_wake_up_no_faster_than_their_elections_end() {
    const LOGS: usize = 60;
    let mut cluster = Cluster::on_paused_clock(3).found().await;
    let names = create_logs(&cluster, LOGS).await;
    let mut former_terms = BTreeMap::new();
    for name in &names {
        let (_, leader) = cluster.leader(name).await;
        former_terms.insert(leader.key().group, leader.group().status().term);
    }
    mark_as_interrupted(&cluster, &names).await;
    kill_all(&mut cluster);
    // Each message takes a moment, so that elections take longer than the starts of replicas.
    cluster.wires.limit(200_000);
    cluster.start_all().await;

    let mut most_without_election = 0;
    let all_have_elected = async {
        // A log without clients falls asleep again soon after its election.
        let mut elected = BTreeSet::new();
        while elected.len() < LOGS {
            for (_, node) in cluster.running() {
                let mut without_election = 0;
                for (log, _, status) in node.replicas() {
                    match former_terms.get(&log) {
                        Some(former) if status.term == *former => without_election += 1,
                        Some(_) => drop(elected.insert(log)),
                        None => {}
                    }
                }
                most_without_election = most_without_election.max(without_election);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    cluster.within("all logs elect a leader", all_have_elected).await;
    assert!(most_without_election <= 3 * Cluster::BACKGROUND_WAKE_UPS, "{most_without_election} logs at once");
}

#[tokio::test(start_paused = true)]
async fn interrupted_logs_all_recover_although_many_elections_at_once_would_time_out() {
    const LOGS: usize = 150;
    let mut cluster = Cluster::on_paused_clock(3).with_default_background_wake_ups().found().await;
    let names = create_logs(&cluster, LOGS).await;
    mark_as_interrupted(&cluster, &names).await;
    kill_all(&mut cluster);
    // Each vote has to queue behind the others. With 64 elections on each node, it comes too late.
    cluster.wires.limit(12_000);
    cluster.start_all().await;
    cluster.all_ready().await;
    no_replica_is_absent(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn start_of_a_replica_reads_no_entries_to_find_its_terms() {
    let cluster = Cluster::on_paused_clock(1).without_cache().sleeping_after(Some(Duration::from_millis(200)));
    let cluster = cluster.found().await;
    cluster.create(1, "log", LogConfig::default()).await;
    let mut reads_of_wake_ups = Vec::new();
    for _ in 0..20 {
        let before = disk_reads(&cluster, 1);
        cluster.append("log", "record").await;
        cluster.eventually("the log sleeps", async || cluster.node(1).sleeping_replicas().pop()).await;
        reads_of_wake_ups.push(disk_reads(&cluster, 1) - before);
    }
    assert!(reads_of_wake_ups[19] <= reads_of_wake_ups[2], "{reads_of_wake_ups:?}");
}

#[tokio::test]
async fn last_leader_with_a_shorter_log_leaves_the_election_to_the_next_replica_at_once() {
    let mut cluster = Cluster::founded(3).await;
    create_logs(&cluster, 1).await;
    let (last_leader, leader) = cluster.leader("log-0").await;
    let followers = cluster.replicas("log-0").await.into_iter().filter(|(node, _)| *node != last_leader);
    let followers: Vec<(u64, ReplicaKey)> = followers.map(|(node, replica)| (node, replica.key())).collect();
    for (node, _) in &followers {
        cluster.catches_up(*node, "log-0", leader.range().end()).await;
    }
    drop(leader);
    cluster.kill(last_leader);
    for (node, key) in followers {
        repeat_last_entry(&cluster, node, key).await;
        cluster.kill(node);
    }

    // An election that waited for any timeout would not end within the test.
    let mut cluster = cluster.without_election_timeouts();
    cluster.start_all().await;
    cluster.all_ready().await;
    cluster.node(last_leader).log(&log_name("log-0")).await.expect("the log wakes up");
    assert_ne!(cluster.leader("log-0").await.0, last_leader);
}

/// Gives a follower one more entry, as if its leader had sent that entry and crashed before its own write.
async fn repeat_last_entry(cluster: &Cluster, node: u64, key: ReplicaKey) {
    let journal = cluster.node(node).journal();
    let last = journal.replica(key).and_then(|stored| stored.last).expect("an entry");
    let range = last.index.get()..last.index.get() + 1;
    let stored = quipu_raft::log_store::read(journal, key, range, u64::MAX).await.expect("readable").remove(0);
    let next = Entry { id: EntryId { index: Index::new(last.index.get() + 1), ..last }, ..stored };
    let (done, written) = oneshot::channel();
    journal.append(key, vec![next], Box::new(move |outcome| drop(done.send(outcome))));
    written.await.expect("the journal answers").expect("the entry is written");
}
