//! Idle logs sleep, and wake up only for work.
//!
//! The clock is paused. On a busy machine, real timeouts cause elections, whose messages wake logs that these tests
//! expect to sleep.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quipu_node::LogReader;
use quipu_protocol::v1::{self, LogConfig};
use quipu_protocol::{LogAlteration, Offset};

use crate::cluster::{Cluster, address, log_name, values};

const IDLE: Option<Duration> = Some(Duration::from_millis(200));

/// Three nodes whose logs `log-0`, `log-1`, … have one record each, and sleep.
async fn sleeping(cluster: Cluster, logs: usize) -> Cluster {
    let cluster = cluster.sleeping_after(IDLE).found().await;
    let names: Vec<String> = (0..logs).map(|number| format!("log-{number}")).collect();
    join_all(names.iter().map(|name| cluster.create(1, name, LogConfig::default()))).await;
    join_all(names.iter().map(|name| cluster.append(name, "first"))).await;
    all_sleep(&cluster, logs).await;
    cluster
}

/// Waits until so many voters sleep on each running node, with the same entries.
async fn all_sleep(cluster: &Cluster, logs: usize) {
    let sleep = async || {
        let mut nodes = cluster.running().map(|(_, node)| {
            let voters = node.sleeping_replicas().into_iter().filter(|replica| replica.votes);
            voters.map(|replica| replica.last).collect::<Vec<_>>()
        });
        let first = nodes.next()?;
        (first.len() == logs && nodes.all(|other| other == first)).then_some(())
    };
    cluster.eventually("all logs sleep", sleep).await;
}

fn wake_ups(cluster: &Cluster) -> u64 {
    cluster.running().map(|(_, node)| node.wake_ups()).sum()
}

async fn local(cluster: &Cluster, node: u64) -> LogReader {
    cluster.node(node).local_log(&log_name("log-0"), None).await.expect("a local replica")
}

async fn read(handle: &mut LogReader) -> Vec<String> {
    let chunk = handle.read(Offset::ZERO, 1 << 20).await.expect("readable");
    chunk.batches.into_iter().flat_map(|batch| values(&batch.into_bytes())).collect()
}

#[tokio::test(start_paused = true)]
async fn request_to_any_node_has_the_last_leader_elected_in_the_next_term() {
    let cluster = sleeping(Cluster::on_paused_clock(3).with_stable_leaders(), 1).await;
    let (name, leader) = (log_name("log-0"), cluster.leader("log-0").await.1.key().replica);
    for node in cluster.ids() {
        all_sleep(&cluster, 1).await;
        let key = cluster.node(node).sleeping_replicas()[0].key;
        let vote = || cluster.node(node).journal().replica(key).and_then(|held| held.vote).expect("a vote");
        let (term, changes) = (vote().term.get(), cluster.node(node).leadership().leader_changes());
        cluster.node(node).log(&name).await.expect("it wakes up");
        all_sleep(&cluster, 1).await;
        assert_eq!((vote().term.get(), vote().voted_for), (term + 1, Some(leader)));
        assert_eq!(cluster.node(node).leadership().leader_changes(), changes);
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_shuts_down_is_not_elected_by_a_log_that_wakes_up() {
    let cluster = sleeping(Cluster::on_paused_clock(3).with_stable_leaders(), 1).await;
    let (leaving, _) = cluster.leader("log-0").await;
    all_sleep(&cluster, 1).await;
    cluster.node(leaving).leadership().leave().await;
    assert_ne!(cluster.leader("log-0").await.0, leaving);
}

#[tokio::test(start_paused = true)]
async fn local_reads_descriptions_and_metrics_wake_nothing() {
    let cluster = sleeping(Cluster::on_paused_clock(3).with_stable_leaders(), 1).await;
    let before = wake_ups(&cluster);
    for (id, node) in cluster.running() {
        let mut handle = local(&cluster, id).await;
        assert_eq!(read(&mut handle).await, ["first"]);
        assert_eq!(handle.confirm_newest().await, Ok(()));
        let described = node.describe_log(&log_name("log-0"), None).await.expect("a description");
        assert_eq!((described.leader, described.end), (0, 1));
        assert_eq!(node.reports().observe_logs(10).await[0].range.end(), Offset::new(1));
        assert_eq!(
            cluster.eventually("its size is known", async || node.reports().largest_logs().pop()).await.log,
            "log-0"
        );
    }
    assert_eq!(wake_ups(&cluster), before);
}

#[tokio::test(start_paused = true)]
async fn waiting_reader_follows_its_log_through_sleeps() {
    let cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    let mut handle = local(&cluster, 2).await;
    let mut third = pin!(handle.wait_past(Offset::new(2)));
    let second = async {
        cluster.append("log-0", "second").await;
        all_sleep(&cluster, 1).await;
    };
    tokio::select! {
        early = &mut third => panic!("{early:?} before the third record"),
        () = second => {}
    }
    cluster.append("log-0", "third").await;
    assert_eq!(cluster.within("the reader gets the record", third).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn deletion_of_a_sleeping_log_ends_its_readers() {
    let cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    let mut handle = local(&cluster, 2).await;
    let key = handle.view().key();
    let mut next = pin!(handle.wait_past(Offset::new(5)));
    assert!(next.as_mut().now_or_never().is_none());
    cluster.node(1).delete_log(&log_name("log-0"), None).await.expect("it is deleted");
    assert!(cluster.within("the reader ends", next).await.is_err());
    let journal = cluster.node(2).journal();
    cluster.eventually("its entries are gone", async || journal.replica(key).is_none().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn reader_that_needs_an_age_keeps_the_log_awake_from_any_replica() {
    let cluster = sleeping(Cluster::on_paused_clock(3).with_stable_leaders(), 2).await;
    for node in cluster.ids() {
        let mut handle = local(&cluster, node).await;
        assert_eq!(handle.staleness().as_of, None);
        handle.keep_awake().await;
        assert!(handle.staleness().as_of.is_some());
        // A log that is used later falls asleep first.
        cluster.append("log-1", "next").await;
        all_sleep(&cluster, 1).await;
        assert!(!handle.is_outdated());
        drop(handle);
        all_sleep(&cluster, 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn returning_node_wakes_only_the_logs_that_have_changed() {
    let mut cluster = sleeping(Cluster::on_paused_clock(3), 12).await;
    cluster.node(3).shutdown().await;
    cluster.kill(3);
    let before = cluster.node(1).sleeping_replicas();
    cluster.append("log-0", "second").await;
    all_sleep(&cluster, 12).await;
    // No node remembers that node 3 has missed something.
    for node in [1, 2] {
        cluster.node(node).shutdown().await;
        cluster.kill(node);
    }
    cluster.start_all().await;
    all_sleep(&cluster, 12).await;
    assert_eq!(read(&mut local(&cluster, 3).await).await, ["first", "second"]);
    let after = cluster.node(1).sleeping_replicas();
    assert_eq!(after.iter().filter(|replica| !before.contains(replica)).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn replica_that_was_cut_off_catches_up_without_a_request() {
    let mut cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    let name = log_name("log-0");
    [1, 2].into_iter().for_each(|node| cluster.wires.cut_between(&address(node), &address(3)));
    let appended = async || {
        for node in [1, 2] {
            let replica = cluster.node(node).log(&name).await.ok()?;
            if replica.append(crate::cluster::batch(&[b"second"])).await.is_ok() {
                return Some(node);
            }
        }
        None
    };
    let leader = cluster.eventually("a majority appends", appended).await;
    let sleep = async || cluster.running().all(|(_, node)| node.sleeping_count() == 1).then_some(());
    cluster.eventually("the majority sleeps", sleep).await;
    // The follower knows as well that a member was missing.
    cluster.kill(leader);
    [1, 2].into_iter().for_each(|node| cluster.wires.mend_between(&address(node), &address(3)));
    all_sleep(&cluster, 1).await;
    assert_eq!(read(&mut local(&cluster, 3).await).await, ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn waiting_reader_wakes_a_replica_that_is_behind_before_its_turn() {
    let mut cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    cluster.node(3).shutdown().await;
    cluster.kill(3);
    cluster.append("log-0", "second").await;
    all_sleep(&cluster, 1).await;
    cluster.start(3).await;
    cluster.ready(3).await;
    // Ends the queue of wake-ups.
    cluster.node(3).leadership().leave().await;
    let mut handle = local(&cluster, 3).await;
    assert_eq!(cluster.within("the reader gets the record", handle.wait_past(Offset::new(1))).await, Ok(()));
}

/// Makes the records of all sleeping logs expire after this time.
async fn expire_after(cluster: &Cluster, logs: usize, retention: Duration) {
    let change = LogAlteration { retention_ms: Some(Some(1_000 * retention.as_secs())), ..LogAlteration::default() };
    let names: Vec<_> = (0..logs).map(|number| log_name(&format!("log-{number}"))).collect();
    for altered in join_all(names.iter().map(|name| cluster.node(1).alter_log(name, None, change))).await {
        altered.expect("it is altered");
    }
    all_sleep(cluster, logs).await;
}

#[tokio::test(start_paused = true)]
async fn due_trims_without_a_majority_leave_the_queue_of_wake_ups_empty() {
    const LOGS: usize = 4 * Cluster::BACKGROUND_WAKE_UPS;
    let mut cluster = sleeping(Cluster::on_paused_clock(3), LOGS).await;
    expire_after(&cluster, LOGS, Duration::from_secs(8)).await;
    cluster.kill(2);
    cluster.kill(3);
    let (node, before) = (cluster.node(1), wake_ups(&cluster));
    let rests = async || {
        let is_calm = node.sleeping_count() == LOGS && node.wake_queue_delay().is_zero();
        (wake_ups(&cluster) > before && is_calm).then_some(())
    };
    cluster.eventually("trims are due, and the queue is empty all the same", rests).await;
}

#[tokio::test(start_paused = true)]
async fn due_trims_wake_nothing_once_another_log_has_missed_its_majority() {
    const LOGS: usize = 4;
    const RETENTION: Duration = Duration::from_secs(30);
    let mut cluster = sleeping(Cluster::on_paused_clock(3), LOGS).await;
    expire_after(&cluster, LOGS, RETENTION).await;
    cluster.leader("log-0").await;
    cluster.kill(2);
    cluster.kill(3);
    let before = wake_ups(&cluster);
    tokio::time::sleep(2 * RETENTION).await;
    assert_eq!(wake_ups(&cluster), before);
    assert_eq!(cluster.node(1).sleeping_count(), LOGS);
}

#[tokio::test(start_paused = true)]
async fn isolated_replica_does_not_confirm_its_end_and_falls_asleep_again() {
    let cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    cluster.wires.cut(&address(3));
    assert!(local(&cluster, 3).await.confirm_newest().await.is_err());
    all_sleep(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
async fn new_disk_gets_sleeping_logs_a_few_at_a_time() {
    const LOGS: usize = 6 * Cluster::BACKGROUND_WAKE_UPS;
    let mut cluster = sleeping(Cluster::on_paused_clock(3), LOGS).await;
    cluster.wipe(3);
    cluster.start(3).await;
    cluster.ready(3).await;
    let node = cluster.node(3);
    let resynced = async || {
        let learners = node.replicas().into_iter().skip(1).filter(|(_, id, status)| !status.membership.is_voter(*id));
        assert!(learners.count() <= Cluster::BACKGROUND_WAKE_UPS);
        let reported = node.reports().cluster_status().await.nodes.pop()?;
        (reported.state() == v1::node_status::State::Up).then_some(())
    };
    cluster.eventually("the node has resynced", resynced).await;
    assert!(node.sleeping_replicas().iter().all(|replica| replica.votes));
    all_sleep(&cluster, LOGS).await;
    assert_eq!(read(&mut local(&cluster, 3).await).await, ["first"]);
}

#[tokio::test(start_paused = true)]
async fn sleeping_log_is_trimmed_even_without_its_last_leader() {
    let mut cluster = sleeping(Cluster::on_paused_clock(3), 1).await;
    let (leader, _) = cluster.leader("log-0").await;
    all_sleep(&cluster, 1).await;
    cluster.kill(leader);
    let (id, node) = cluster.running().next().expect("two nodes run");
    let change = LogAlteration { retention_ms: Some(Some(2_000)), ..LogAlteration::default() };
    node.alter_log(&log_name("log-0"), None, change).await.expect("it is altered");
    let is_empty = async || local(&cluster, id).await.view().range().is_empty().then_some(());
    cluster.eventually("the record is trimmed", is_empty).await;
    all_sleep(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_keeps_logs_that_were_never_used() {
    let mut cluster = Cluster::on_paused_clock(1).found().await;
    for number in 0..70 {
        cluster.create(1, &format!("log-{number}"), LogConfig::default()).await;
    }
    let unused = async || cluster.node(1).sleeping_replicas().pop().filter(|replica| replica.last.is_none());
    cluster.eventually("a log begins asleep", unused).await;
    cluster.kill(1);
    let recovered = cluster.recover_from(1).await.expect("it is recovered");
    assert_eq!(recovered.logs.iter().filter(|log| log.survived.is_some()).count(), 70);
}

#[tokio::test(start_paused = true)]
async fn sleeping_logs_of_a_recovered_node_are_present_before_other_nodes_join() {
    let mut cluster = sleeping(Cluster::on_paused_clock(3), 2).await;
    for node in cluster.ids() {
        cluster.node(node).shutdown().await;
        cluster.kill(node);
    }
    cluster.recover_from(1).await.expect("it is recovered");
    cluster.start(1).await;
    cluster.ready(1).await;
    let is_present = async || (!cluster.node(1).readiness().has_absent_replicas()).then_some(());
    cluster.eventually("no replica is absent", is_present).await;
}
