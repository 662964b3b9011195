//! Replicated state machines: outputs, reads, checkpoints, and faults of the state machine.

use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_sdk::{
    AppendError, CheckpointError, CheckpointPolicy, LogConfig, LogName, ProducerConfig, Progress, ProposeError,
    ReadError, Replica, ReplicaError, ResyncError, View,
};
use quipu_tests::{Cluster, History, Step, eventually, within};
use tokio::sync::watch;

/// Number of batches in a row after which a replica is the sole writer, with a margin.
const SOLE_WRITER_BATCHES: usize = 80;

pub(crate) async fn node_with_log(config: LogConfig) -> (Cluster, LogName) {
    let cluster = Cluster::start(1).await;
    let log = cluster.create_with("orders", config).await;
    (cluster, log)
}

pub(crate) async fn start(cluster: &Cluster, log: &LogName, history: History) -> Replica<History> {
    within(cluster.client().replica(log, history).start()).await.expect("starts")
}

/// Starts a replica, and waits until it is live.
pub(crate) async fn live(cluster: &Cluster, log: &LogName, history: History) -> Replica<History> {
    let replica = start(cluster, log, history).await;
    within(replica.caught_up()).await.expect("catches up");
    replica
}

pub(crate) async fn propose(replica: &Replica<History>, command: &str) -> String {
    within(replica.propose(command.to_owned())).await.expect("is applied")
}

pub(crate) async fn propose_each(replica: &Replica<History>, commands: &[&str]) {
    for command in commands {
        propose(replica, command).await;
    }
}

pub(crate) async fn read(replica: &Replica<History>) -> Vec<String> {
    within(replica.read(History::commands)).await.expect("is read")
}

pub(crate) async fn peek(replica: &Replica<History>) -> Vec<String> {
    within(replica.peek(History::commands)).await.expect("has a state")
}

async fn reports(progress: &mut watch::Receiver<Progress>, is_expected: impl FnMut(&Progress) -> bool) {
    assert!(within(progress.wait_for(is_expected)).await.is_ok(), "the replica is gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_that_would_replace_the_timestamps_refuses_proposals() {
    let (cluster, log) = node_with_log(LogConfig::default().append_time(true)).await;
    let replica = live(&cluster, &log, History::default()).await;
    let refused = within(replica.propose("a".to_owned())).await;
    let Err(ProposeError::NotAppended(AppendError::NotAccepted { setting, .. })) = refused else {
        panic!("the proposer would have another timestamp than the other replicas: {refused:?}");
    };
    assert_eq!(setting, "append_time");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposers_on_two_replicas_each_get_their_own_output() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replicas = [live(&cluster, &log, History::default()).await, live(&cluster, &log, History::default()).await];
    let replicas = &replicas;
    let proposer = |number: usize| async move {
        let mut outputs = Vec::new();
        for round in 0..20 {
            let command = format!("{number}-{round}");
            outputs.push((propose(&replicas[number % 2], &command).await, command));
        }
        outputs
    };
    let outputs = join_all((0..16).map(proposer)).await.concat();

    let commands = read(&replicas[0]).await;
    assert_eq!((commands.len(), &commands), (outputs.len(), &read(&replicas[1]).await));
    for (output, command) in outputs {
        let index = commands.iter().position(|applied| *applied == command).expect("is in the state");
        assert_eq!(output, format!("{index}:{command}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_writer_still_applies_the_records_of_another_writer() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, History::default()).await;
    let producer = cluster.client().producer(&log, ProducerConfig::default()).expect("a producer");
    let interrupt = async |command: &'static str| {
        propose_each(&replica, &["own"; SOLE_WRITER_BATCHES]).await;
        producer.append(vec![producer.record(command)]).await.expect("is appended").end()
    };

    interrupt("before a read").await;
    assert_eq!(read(&replica).await.pop().as_deref(), Some("before a read"));

    let end = interrupt("before a proposal").await;
    assert_eq!(propose(&replica, "own").await, format!("{end}:own"));

    interrupt("before nothing").await;
    eventually("the replica applies the record by itself", async || match peek(&replica).await.pop() {
        Some(last) if last == "before nothing" => Ok(()),
        last => Err(format!("{last:?}")),
    })
    .await;
    assert_eq!(peek(&replica).await, read(&live(&cluster, &log, History::default()).await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_proposal_is_applied_to_the_state_that_was_read_or_not_at_all() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let (one, other) = (live(&cluster, &log, History::default()).await, live(&cluster, &log, History::default()).await);
    propose(&one, "a").await;
    let seen = within(other.read(View::next_offset)).await.expect("is read");
    assert_eq!(within(one.propose_at(seen, "b")).await.expect("the log ends there"), "1:b");

    let late = within(other.propose_at(seen, "c")).await;
    let Err(ProposeError::OffsetMismatch { expected, end }) = late else { panic!("{late:?}") };
    assert_eq!((expected.get(), end.get()), (1, 2));
    assert_eq!(within(other.propose_at(end, "d")).await.expect("the log ends there"), "2:d");
    assert_eq!(read(&one).await, ["a", "b", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_includes_every_command_that_another_replica_has_acknowledged() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let writer = &live(&cluster, &log, History::default()).await;
    let reader = &live(&cluster, &log, History::default()).await;
    // Some reads begin while the barrier of an earlier one is under way.
    let client = |number: usize| async move {
        for round in 0..20 {
            let command = format!("{number}-{round}");
            propose(writer, &command).await;
            assert!(read(reader).await.contains(&command), "{command} is missing");
        }
    };
    join_all((0..8).map(client)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_record_stops_a_replica_at_its_offset_and_is_never_skipped() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let following = live(&cluster, &log, History::default()).await;
    let producer = cluster.client().producer(&log, ProducerConfig::default()).expect("a producer");
    let records = vec![producer.record("a"), producer.record(History::UNDECODABLE), producer.record("b")];
    producer.append(records).await.expect("is appended");

    for replica in [following, start(&cluster, &log, History::default()).await] {
        let reason = within(replica.stopped()).await;
        assert!(matches!(reason, ReplicaError::Undecodable { offset, .. } if offset.get() == 1), "{reason:?}");
        assert_eq!(peek(&replica).await, ["a"]);
        let stale = within(replica.read(History::commands)).await;
        assert!(matches!(stale, Err(ReplicaError::Undecodable { .. })), "{stale:?}");
        let refused = within(replica.propose("c")).await;
        assert!(matches!(refused, Err(ProposeError::Stopped(ReplicaError::Undecodable { .. }))), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_command_is_not_appended() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, History::default()).await;
    let refused = within(replica.propose(History::UNDECODABLE)).await;
    assert!(matches!(refused, Err(ProposeError::Undecodable(_))), "{refused:?}");
    assert_eq!(propose(&replica, "a").await, "0:a");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_are_split_to_fit_the_log_and_a_too_large_one_fails_alone() {
    let (cluster, log) = node_with_log(LogConfig::default().max_batch_bytes(1 << 10)).await;
    let replica = live(&cluster, &log, History::default()).await;
    let mut commands: Vec<String> = (0..40).map(|number| format!("{number:0200}")).collect();
    commands.insert(20, "x".repeat(2 << 10));
    let mut outcomes = within(join_all(commands.iter().map(|command| replica.propose(command.clone())))).await;

    commands.remove(20);
    let refused = outcomes.remove(20);
    assert!(matches!(refused, Err(ProposeError::NotAppended(AppendError::TooLarge { .. }))), "{refused:?}");
    for (outcome, command) in outcomes.into_iter().zip(&commands) {
        assert!(outcome.expect("is applied").ends_with(command.as_str()));
    }
    let mut applied = read(&replica).await;
    applied.sort();
    assert_eq!(applied, commands);
}

#[tokio::test(flavor = "current_thread")]
async fn blocked_apply_does_not_block_the_runtime() {
    other_replica_continues_while_one_is_blocked().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_apply_does_not_block_the_only_worker() {
    other_replica_continues_while_one_is_blocked().await;
}

async fn other_replica_continues_while_one_is_blocked() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let (history, gate) = History::blocking(Step::Apply);
    let (blocked, other) = (live(&cluster, &log, history).await, live(&cluster, &log, History::default()).await);
    let meanwhile = async {
        gate.reached().await;
        assert_eq!(propose(&other, "b").await, "1:b");
        drop(gate);
    };
    assert_eq!(join(propose(&blocked, "a"), meanwhile).await.0, "0:a");
    assert_eq!(read(&blocked).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_replica_writes_a_checkpoint_at_a_time_and_applies_commands_meanwhile() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let (history, gate) = History::blocking(Step::WriteImage);
    let (writer, other) = (live(&cluster, &log, history).await, live(&cluster, &log, History::default()).await);
    propose(&writer, "a").await;
    let meanwhile = async {
        gate.reached().await;
        assert_eq!(propose(&writer, "b").await, "1:b");
        let refused = within(other.checkpoint()).await;
        assert!(matches!(refused, Err(ReplicaError::Checkpoint(CheckpointError::OtherUpload { .. }))), "{refused:?}");
        drop(gate);
    };
    let first = join(within(writer.checkpoint()), meanwhile).await.0.expect("is written");
    let mut state = Vec::new();
    cluster.client().checkpoints(&log).download(first).write_to(&mut state).await.expect("is read");
    assert_eq!((first.offset.get(), state), (1, b"a".to_vec()));

    read(&other).await;
    let second = within(other.checkpoint()).await.expect("is written");
    assert_eq!(second.offset.get(), 2);
    assert_eq!(within(writer.checkpoint()).await.expect("exists"), second, "the same state is not written again");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_replica_restores_a_large_checkpoint_after_a_trim_and_reports_it() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let first = live(&cluster, &log, History::default()).await;
    for command in 0..10 {
        let words: Vec<String> = (0..50_000).map(|word| format!("{command}-{word:07}")).collect();
        propose(&first, &words.join(" ")).await;
    }
    let checkpoint = within(first.checkpoint()).await.expect("is written");
    assert_eq!(cluster.client().trim(&log, checkpoint.offset).await.expect("is trimmed").start().get(), 10);
    propose(&first, "after the checkpoint").await;

    let (history, gate) = History::blocking(Step::Restore);
    let second = start(&cluster, &log, history).await;
    gate.reached().await;
    let mut progress = second.progress();
    reports(
        &mut progress,
        |report| matches!(report, Progress::Restoring { total_bytes, .. } if *total_bytes > 4 << 20),
    )
    .await;
    drop(gate);
    reports(&mut progress, |report| matches!(report, Progress::Live { next, .. } if next.get() == 11)).await;
    assert!(peek(&second).await == peek(&first).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_writes_checkpoints_by_its_policy() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let policy = CheckpointPolicy::default().records(3).bytes(100).pause(Duration::ZERO);
    let replica = cluster.client().replica(&log, History::default()).checkpoints(policy);
    let replica = within(replica.start()).await.expect("starts");
    let has_checkpoints_at = async |expected: &[u64]| {
        eventually("the checkpoints are written", async || {
            let listed = cluster.client().checkpoints(&log).list().await.expect("a list");
            let offsets: Vec<u64> = listed.iter().map(|checkpoint| checkpoint.offset.get()).collect();
            if offsets == expected { Ok(()) } else { Err(format!("{offsets:?}")) }
        })
        .await;
    };
    propose_each(&replica, &["a", "b", "c"]).await;
    has_checkpoints_at(&[3]).await;
    propose(&replica, &"d".repeat(100)).await;
    has_checkpoints_at(&[3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_with_a_position_continues_there_and_applies_nothing_twice() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let first = live(&cluster, &log, History::default()).await;
    propose_each(&first, &["a", "b"]).await;
    within(first.close()).await;
    let saved = first.peek(|view| History::clone(view)).await.expect("has a state");
    propose(&live(&cluster, &log, History::default()).await, "c").await;

    let restarted = start(&cluster, &log, saved).await;
    assert_eq!(propose(&restarted, "d").await, "3:d");
    assert_eq!(read(&restarted).await, ["a", "b", "c", "d"]);
}

/// Lets a replica fail at its second command. Checks that it shows no state, and returns its reason.
async fn stops_at_second_command(history: History) -> ReplicaError {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, history).await;
    propose(&replica, "a").await;
    let lost = within(replica.propose("b")).await;
    assert!(matches!(lost, Err(ProposeError::OutputLost { offset }) if offset.get() == 1), "{lost:?}");
    within(replica.peek(History::commands)).await.expect_err("the change has not finished");
    assert_eq!(read(&live(&cluster, &log, History::default()).await).await, ["a", "b"]);
    within(replica.stopped()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_apply_stops_the_replica_and_hides_its_state() {
    let reason = stops_at_second_command(History::failing(Step::Apply, 1)).await;
    assert!(matches!(reason, ReplicaError::Panicked { offset } if offset.get() == 1), "{reason:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_commit_stops_the_replica_and_hides_its_state() {
    let reason = stops_at_second_command(History::failing(Step::Commit, 2)).await;
    assert!(matches!(reason, ReplicaError::Commit { next, .. } if next.get() == 2), "{reason:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_restore_stops_the_replica_and_hides_its_state() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let first = live(&cluster, &log, History::default()).await;
    propose(&first, "a").await;
    let written = within(first.checkpoint()).await.expect("is written");
    cluster.client().trim(&log, written.offset).await.expect("is trimmed");

    let failing = start(&cluster, &log, History::failing(Step::Restore, 0)).await;
    let reason = within(failing.caught_up()).await.expect_err("stops");
    assert!(matches!(reason, ReplicaError::Restore { checkpoint, .. } if checkpoint == written.id), "{reason:?}");
    within(failing.peek(History::commands)).await.expect_err("the change has not finished");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_image_aborts_its_upload_and_stops_nothing() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let failing = live(&cluster, &log, History::failing(Step::WriteImage, 0)).await;
    propose(&failing, "a").await;
    let failed = within(failing.checkpoint()).await;
    assert!(matches!(failed, Err(ReplicaError::Checkpoint(CheckpointError::Io(_)))), "{failed:?}");
    assert_eq!(propose(&failing, "b").await, "1:b");

    let other = live(&cluster, &log, History::default()).await;
    let written = within(other.checkpoint()).await.expect("no upload is running");
    assert_eq!(cluster.client().checkpoints(&log).list().await.expect("a list"), [written]);
}

#[tokio::test(flavor = "multi_thread")]
async fn live_replica_reports_its_lag_and_its_age() {
    const OLD: Duration = Duration::from_secs(1);
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let (history, gate) = History::blocking(Step::Apply);
    let slow = live(&cluster, &log, history).await;
    propose_each(&live(&cluster, &log, History::default()).await, &["a", "b", "c"]).await;

    let mut progress = slow.progress();
    reports(
        &mut progress,
        |report| matches!(report, Progress::Live { next, lag: 3, age } if next.get() == 0 && *age > OLD),
    )
    .await;
    drop(gate);
    reports(
        &mut progress,
        |report| matches!(report, Progress::Live { next, lag: 0, age } if next.get() == 3 && *age < OLD),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_its_log_stops_a_replica() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, History::default()).await;
    propose(&replica, "a").await;
    cluster.client().delete_log(&log).await.expect("is deleted");
    cluster.create("orders").await;

    let reason = within(replica.stopped()).await;
    assert!(matches!(reason, ReplicaError::Resync(ResyncError::Read(ReadError::UnknownLog { .. }))), "{reason:?}");
    assert_eq!(peek(&replica).await, ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_replica_keeps_its_state_and_refuses_calls_of_all_clones() {
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, History::default()).await;
    let (clone, mut progress) = (replica.clone(), replica.progress());
    propose(&replica, "a").await;
    within(replica.close()).await;

    reports(&mut progress, |report| matches!(report, Progress::Stopped(ReplicaError::Closed))).await;
    let refused = within(clone.propose("b")).await;
    assert!(matches!(refused, Err(ProposeError::Stopped(ReplicaError::Closed))), "{refused:?}");
    let stale = within(clone.read(History::commands)).await;
    assert!(matches!(stale, Err(ReplicaError::Closed)), "{stale:?}");
    assert_eq!(propose(&live(&cluster, &log, History::default()).await, "c").await, "1:c");
    assert_eq!(peek(&clone).await, ["a"]);
}
