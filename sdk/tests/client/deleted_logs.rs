//! Tests that calls for a deleted log never affect a later log of the same name.

use std::time::Duration;

use crate::scripted::{ScriptedCluster, log};
use quipu_protocol::v1;
use quipu_sdk::{
    AlterLogError, AppendId, ConfigError, Consistency, Cursor, CursorError, DeleteLogError, LogAlteration, LogError,
    LogRef, Offset, ProducerConfig, ProducerEpoch, ProducerId, ReadError, ReaderConfig, Sequence, TrimError,
    WriterEpoch, WriterError,
};

const MINUTE: Duration = Duration::from_secs(60);

fn cursor(cluster: &ScriptedCluster) -> Cursor {
    cluster.client().cursor(&log(), &"mine".parse().expect("a name"))
}

/// Replaces the log by another one of the same name while `call` is being retried, since its
/// outcome is unknown.
async fn meets_another_log<T>(cluster: &ScriptedCluster, call: impl IntoFuture<Output = T>) -> T {
    cluster.on_change(std::iter::repeat_n(v1::Error::outcome_unknown("the leader was lost"), 1_000));
    let before = cluster.changes();
    let replaced = async {
        cluster.until(|cluster| cluster.changes() > before).await;
        cluster.replace_log().await;
        cluster.on_change_clear();
    };
    let (outcome, ()) = tokio::join!(call, replaced);
    assert_eq!(cluster.marks().await, 0, "the new log has nothing of it");
    outcome
}

#[tokio::test(start_paused = true)]
async fn retried_cursor_call_never_reaches_a_new_log_of_the_same_name() {
    let cluster = ScriptedCluster::start(3).await;
    let gone = |error: CursorError| {
        assert!(matches!(&error, CursorError::UnknownLog { log: gone, maybe_done: true } if *gone == log()), "{error}");
        assert!(!error.has_no_side_effects() && !error.is_retryable());
    };
    let mine = cursor(&cluster);
    gone(meets_another_log(&cluster, mine.commit(Offset::new(0))).await.expect_err("its log is gone"));
    gone(meets_another_log(&cluster, cursor(&cluster).claim(1)).await.expect_err("its log is gone"));
    gone(meets_another_log(&cluster, cursor(&cluster).delete()).await.expect_err("its log is gone"));
    cursor(&cluster).hold(Offset::new(0), MINUTE).await.expect("held");
    gone(meets_another_log(&cluster, cursor(&cluster).release()).await.expect_err("its log is gone"));

    let late = mine.commit(Offset::new(0)).await.expect_err("it keeps to its log");
    assert!(matches!(&late, CursorError::UnknownLog { maybe_done: false, .. }), "{late}");
    assert!(mine.get().await.is_err() && late.has_no_side_effects());
    cursor(&cluster).commit(Offset::new(0)).await.expect("another one is the new log's");
    assert_eq!(cluster.marks().await, 1);
}

#[tokio::test(start_paused = true)]
async fn retried_trim_never_reaches_a_new_log_of_the_same_name() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    cluster.fill(&["a", "b"]).await;
    let error = meets_another_log(&cluster, client.trim(&log, Offset::new(1))).await.expect_err("its log is gone");
    assert!(matches!(&error, TrimError::UnknownLog { log: gone, maybe_done: true } if *gone == log), "{error}");
    assert!(!error.has_no_side_effects() && !error.is_retryable());

    let id = client.describe_log(&log).await.expect("there").log.id;
    cluster.replace_log().await;
    cluster.fill(&["c", "d"]).await;
    let error = client.trim_past_holds(LogRef::new(&log, id), Offset::new(1)).await.expect_err("another log's");
    assert!(matches!(&error, TrimError::UnknownLog { maybe_done: false, .. }) && error.has_no_side_effects());
    assert_eq!(cluster.marks().await, 0, "the new log is as it was");
    client.trim(&log, Offset::new(1)).await.expect("it is the one that has the name");
    assert_eq!(cluster.marks().await, 1);
}

#[tokio::test(start_paused = true)]
async fn retried_acquisition_never_reaches_a_new_log_of_the_same_name() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    let error = meets_another_log(&cluster, client.acquire_writer(&log, "db-1")).await.expect_err("its log is gone");
    assert!(matches!(&error, WriterError::UnknownLog { log: gone, maybe_done: true } if *gone == log), "{error}");
    assert!(!error.has_no_side_effects() && !error.is_retryable());

    let acquired = client.acquire_writer(&log, "db-1").request_id(&[7; 16]).await.expect("acquired");
    cluster.replace_log().await;
    let meant = LogRef::new(&log, acquired.log);
    let error = client.acquire_writer(meant, "db-1").request_id(&[7; 16]).await.expect_err("another log's");
    assert!(matches!(&error, WriterError::UnknownLog { maybe_done: false, .. }) && error.has_no_side_effects());
    assert!(matches!(client.describe_writer(meant).await, Err(WriterError::UnknownLog { maybe_done: false, .. })));
    assert_eq!(cluster.marks().await, 0, "the new log is as it was");
}

#[tokio::test(start_paused = true)]
async fn writer_never_reaches_a_new_log_with_an_equal_epoch() {
    let cluster = ScriptedCluster::start(1).await;
    let (client, log) = (cluster.client(), log());
    let acquired = client.acquire_writer(&log, "db-1").await.expect("acquired");
    cluster.replace_log().await;
    assert_eq!(cluster.acquire_writer("db-2").await, acquired.epoch.get());
    let under = |epoch| ProducerConfig::default().writer_epoch(epoch);
    let late = client.producer(LogRef::new(&log, acquired.log), under(acquired.epoch)).expect("a good configuration");
    late.append(vec![late.record("late")]).await.expect_err("its log is gone");
    assert_eq!(cluster.values().await, [""; 0]);
    let now = client.producer(&log, under(WriterEpoch::new(1))).expect("a good configuration");
    now.append(vec![now.record("of the new log")]).await.expect("acknowledged");
}

#[tokio::test(start_paused = true)]
async fn resolution_is_for_the_log_that_the_append_was_sent_to() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    let id = client.describe_log(&log).await.expect("there").log.id;
    let (producer, epoch, sequence) = (ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(0));
    let append = AppendId { log: Some(id), producer, epoch, sequence };
    let error = meets_another_log(&cluster, client.resolve(&log, append)).await.expect_err("its log is gone");
    assert!(matches!(&error, WriterError::UnknownLog { maybe_done: true, .. }), "{error}");
    let error = client.resolve(&log, append).await.expect_err("the new log is none of its");
    assert!(matches!(&error, WriterError::UnknownLog { maybe_done: false, .. }), "{error}");
    let unbound = AppendId { log: None, ..append };
    let error = meets_another_log(&cluster, client.resolve(&log, unbound)).await.expect_err("its log is gone");
    assert!(matches!(&error, WriterError::UnknownLog { maybe_done: true, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn retried_alteration_never_reaches_a_new_log_of_the_same_name() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    let change = LogAlteration::default().retention_ms(9);
    let error = meets_another_log(&cluster, client.alter_log(&log, change)).await.expect_err("its log is gone");
    assert!(matches!(&error, AlterLogError::UnknownLog { log: gone, maybe_done: true } if *gone == log), "{error}");
    assert!(!error.has_no_side_effects() && !error.is_retryable());

    let id = client.describe_log(&log).await.expect("there").log.id;
    cluster.replace_log().await;
    let error = client.alter_log(LogRef::new(&log, id), change).await.expect_err("another log's");
    assert!(matches!(&error, AlterLogError::UnknownLog { maybe_done: false, .. }) && error.has_no_side_effects());
    assert_eq!(cluster.marks().await, 0, "the new log is as it was");
}

#[tokio::test(start_paused = true)]
async fn retried_deletion_never_reaches_a_new_log_of_the_same_name() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    let first = client.describe_log(&log).await.expect("there").log;
    let gone = meets_another_log(&cluster, client.delete_log(&log)).await.expect("it is gone");
    assert_eq!(gone, first);
    let second = client.describe_log(&log).await.expect("the new log is there").log;
    // The caller can protect its own retries in the same way.
    let error = client.delete_log(LogRef::new(&log, first.id)).await.expect_err("it is gone");
    assert!(matches!(&error, DeleteLogError::UnknownLog { .. }), "{error}");
    assert_eq!(client.describe_log(&log).await.expect("the new log is there").log, second);
    assert_eq!(client.delete_log(LogRef::new(&log, second.id)).await.expect("deleted"), second);
}

#[tokio::test(start_paused = true)]
async fn saved_position_continues_in_its_own_log_only() {
    let cluster = ScriptedCluster::start(3).await;
    cluster.fill(&["a", "b", "c"]).await;
    let (client, log) = (cluster.client(), log());
    let mut reader = client.reader(&log, ReaderConfig::default()).expect("a good configuration");
    assert_eq!(reader.position(), None);
    reader.next().await.expect("read");
    let saved = reader.position().expect("a record was read");
    let resume = async || client.reader_at(&log, saved, ReaderConfig::default()).expect("good").next().await;
    assert_eq!(resume().await.expect("read").and_then(|record| record.value), Some("b".into()));

    cluster.replace_log().await;
    cluster.fill(&["x", "y", "z"]).await;
    assert!(matches!(resume().await, Err(ReadError::UnknownLog { .. })));
}

#[tokio::test(start_paused = true)]
async fn call_with_the_id_of_a_deleted_log_reads_nothing_of_its_successor() {
    let cluster = ScriptedCluster::start(3).await;
    let (client, log) = (cluster.client(), log());
    let old = LogRef::new(&log, client.barrier(&log).await.expect("it exists").log);
    cluster.replace_log().await;
    let errors = [
        client.describe_log(old).await.err(),
        client.barrier(old).await.err(),
        client.offsets(old, Consistency::Local).await.err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(LogError::UnknownLog { .. }))), "{errors:?}");
    assert!(matches!(client.local_offsets(old, None).await, Err(ReadError::UnknownLog { .. })));
    assert!(matches!(client.cursors(old, "").await, Err(CursorError::UnknownLog { .. })));
    let cursor = client.cursor(old, &"mine".parse().expect("a name"));
    assert!(matches!(cursor.get().await, Err(CursorError::UnknownLog { .. })));

    let after = Some(client.barrier(&log).await.expect("it exists"));
    let mixed = client.reader(old, ReaderConfig::default().after(after));
    assert!(matches!(mixed, Err(ConfigError::BarrierOfOtherLog { .. })));
}
