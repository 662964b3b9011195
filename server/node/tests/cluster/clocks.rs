//! Nodes with wrong wall clocks: retention by age, and the expiry of producers, while the
//! leader's clock is wrong.

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::batch::{BatchBuilder, Compression, Producer, Record};
use quipu_protocol::v1::{self, NodeStatus};
use quipu_protocol::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quipu_raft::Skew;
use quipu_state::{AppendError, Appended, CommandError, CursorAction, LogReplica};

use crate::cluster::{Cluster, batch, log_name};

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

/// Creates a log that keeps four batches, and none older than ten minutes.
async fn log_that_keeps_little(cluster: &Cluster) -> (u64, LogReplica) {
    let retention_bytes = Some(4 * batch(&[&[7; 100]]).len() as u64);
    let config = v1::LogConfig { retention_bytes, retention_ms: Some(600_000), ..v1::LogConfig::default() };
    cluster.create(1, "orders", config).await;
    cluster.leader("orders").await
}

/// Appends to a replica that leads, or is about to.
async fn append(cluster: &Cluster, log: &LogReplica, batch: Bytes) -> Appended {
    cluster
        .eventually("it is appended", async || match log.append(batch.clone()).await {
            Ok(appended) => Some(appended),
            Err(AppendError::Command(CommandError::NotLeader { .. })) => None,
            Err(error) => panic!("the append failed: {error}"),
        })
        .await
}

/// Appends four more batches and waits until the log's start has moved, which shows that
/// retention was applied. All batches that fit its size must still be there.
async fn only_bytes_count(cluster: &Cluster, log: &LogReplica) {
    for _ in 0..4 {
        append(cluster, log, batch(&[&[7; 100]])).await;
    }
    let end = log.range().end().get();
    cluster.eventually("what is too much goes", async || (log.range().start().get() + 4 >= end).then_some(())).await;
    assert_eq!(log.range().start(), Offset::new(end - 4), "nothing goes for its age");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_clock_is_an_hour_ahead_trims_nothing_by_age_until_it_is_right() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    let (leader, log) = log_that_keeps_little(&cluster).await;
    for _ in 0..4 {
        append(&cluster, &log, batch(&[&[7; 100]])).await;
    }
    cluster.set_clock_off_by(leader, HOUR_MS);
    for _ in 0..3 {
        only_bytes_count(&cluster, &log).await;
    }
    // The node keeps its leadership, and its state is visible to all.
    assert_eq!(cluster.leader("orders").await.0, leader);
    let (skew, held) = cluster.node(leader).skew();
    assert!(matches!(skew, Skew::Ahead { ms, .. } if (HOUR_MS - 5_000..HOUR_MS + 5_000).contains(&ms)), "{skew:?}");
    assert!(held);
    cluster
        .eventually("the others know which of them is wrong", async || {
            let status = cluster.node(1).reports().cluster_status().await;
            let holds = |node: &&NodeStatus| node.age_retention_held;
            let held = status.nodes.iter().filter(holds).map(|node| node.id);
            (held.collect::<Vec<_>>() == [leader]).then_some(())
        })
        .await;
    let described = cluster.node(1).describe_log(&log_name("orders"), None).await.expect("it is described");
    assert!(described.age_retention_held);

    // Batches that were appended meanwhile have their age by the right time.
    cluster.set_clock_off_by(leader, 0);
    let kept_shortly = v1::LogAlteration { retention_ms: Some(Some(1)), ..v1::LogAlteration::default() };
    cluster.node(1).alter_log(&log_name("orders"), None, kept_shortly).await.expect("it is altered");
    cluster.eventually("what is old goes", async || log.range().is_empty().then_some(())).await;
    assert_eq!(cluster.leader("orders").await.0, leader);
    let described = cluster.node(1).describe_log(&log_name("orders"), None).await.expect("it is described");
    assert!(!described.age_retention_held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_a_wrong_clock_does_not_stop_retention() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    let (leader, log) = log_that_keeps_little(&cluster).await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("a follower");
    cluster.set_clock_off_by(follower, HOUR_MS);
    cluster.eventually("it is found out there", async || cluster.node(follower).skew().1.then_some(())).await;
    only_bytes_count(&cluster, &log).await;
    let kept_shortly = v1::LogAlteration { retention_ms: Some(Some(1)), ..v1::LogAlteration::default() };
    cluster.node(1).alter_log(&log_name("orders"), None, kept_shortly).await.expect("it is altered");
    cluster.eventually("what is old goes", async || log.range().is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_clock_is_days_ahead_forgets_no_producer() {
    let cluster = Cluster::new(3).with_stable_leaders().found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let (leader, log) = cluster.leader("orders").await;
    let (id, _) = cluster.node(1).allocate_producer().await.expect("an id is allotted");
    append(&cluster, &log, numbered(id, 0)).await;
    cluster.set_clock_off_by(leader, 72 * HOUR_MS);
    // The first of these appends would have expired the producer, by the leader's clock.
    append(&cluster, &log, batch(&[b"of nobody"])).await;
    let next = append(&cluster, &log, numbered(id, 1)).await;
    assert_eq!((next.range.start(), next.duplicate), (Offset::new(2), false));
    let again = append(&cluster, &log, numbered(id, 0)).await;
    assert_eq!((again.range.start(), again.duplicate), (Offset::new(0), true));
    // Nor later, when the clock is right again.
    cluster.set_clock_off_by(leader, 0);
    append(&cluster, &log, numbered(id, 2)).await;
}

/// The first append of a new producer.
async fn append_as_new(cluster: &Cluster, log: &LogReplica) {
    let (id, _) = cluster.node(1).allocate_producer().await.expect("an id is allotted");
    assert!(!append(cluster, log, numbered(id, 0)).await.duplicate);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_whose_clock_was_a_year_ahead_loses_nothing() {
    let cluster = Cluster::founded(1).await;
    let (_, log) = log_that_keeps_little(&cluster).await;
    let (id, _) = cluster.node(1).allocate_producer().await.expect("an id is allotted");
    append(&cluster, &log, numbered(id, 0)).await;
    let commit = CursorAction::Commit(stored::CommitCursor { position: 1, ..stored::CommitCursor::default() });
    let committed = log.run_cursor("reader".to_owned(), commit, String::new());
    cluster.within("a cursor is committed", committed).await.expect("the position is there");

    cluster.set_clock_off_by(1, YEAR_MS);
    assert_eq!(append(&cluster, &log, numbered(id, 1)).await.range.start(), Offset::new(1));
    append_as_new(&cluster, &log).await;
    only_bytes_count(&cluster, &log).await;
    assert!(log.local_cursors(|cursors| cursors.get("reader").is_some()), "it was committed just now");

    cluster.set_clock_off_by(1, 0);
    assert!(!append(&cluster, &log, numbered(id, 2)).await.duplicate);
    append_as_new(&cluster, &log).await;
    only_bytes_count(&cluster, &log).await;
    let kept_shortly = v1::LogAlteration { retention_ms: Some(Some(1)), ..v1::LogAlteration::default() };
    cluster.node(1).alter_log(&log_name("orders"), None, kept_shortly).await.expect("it is altered");
    cluster.eventually("what is old goes", async || log.range().is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_starts_with_a_clock_a_year_ahead_keeps_and_reports_old_records() {
    let mut cluster = Cluster::founded(1).await;
    let config = v1::LogConfig { retention_ms: Some(600_000), ..v1::LogConfig::default() };
    cluster.create(1, "orders", config).await;
    let (_, log) = cluster.leader("orders").await;
    let (id, _) = cluster.node(1).allocate_producer().await.expect("an id is allotted");
    append(&cluster, &log, numbered(id, 0)).await;
    drop(log);
    cluster.kill(1);
    cluster.set_clock_off_by(1, YEAR_MS);
    cluster.start(1).await;
    cluster.ready(1).await;
    let (_, log) = cluster.leader("orders").await;
    assert_eq!(append(&cluster, &log, numbered(id, 1)).await.range.start(), Offset::new(1));

    let described = cluster.node(1).describe_log(&log_name("orders"), None).await.expect("it is described");
    let leader = described;
    assert_eq!(leader.start, 0);
    let year = YEAR_MS.unsigned_abs();
    assert!((year..=year + 600_000).contains(&leader.uncounted_ms), "{leader:?}");
    let now = cluster.environment.clock.wall().get() + YEAR_MS;
    assert!((now..=now + 600_000).contains(&leader.trimmed_at), "{leader:?}");
    // The node may have cached this list before the log had started.
    let largest = async || cluster.node(1).reports().cluster_status().await.nodes.pop()?.largest_logs.pop();
    let report = cluster.eventually("the log is among the largest", largest).await;
    assert!(report.uncounted_ms.abs_diff(leader.uncounted_ms) < 600_000, "{report:?}");
}

/// A producer's batch with one record.
fn numbered(id: ProducerId, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::new(Timestamp::new(1), Bytes::from_static(b"value"))).expect("it fits");
    let producer = Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(sequence) };
    builder.finish(Some(producer)).expect("a batch")
}
