//! One bad replica of a state machine spoils no other one, and its problem is seen.

use std::time::Duration;

use futures_util::future::join;
use quipu_sdk::{
    CheckpointPolicy, Client, ClientConfig, ComparisonPolicy, LogConfig, LogName, Lost, Offset, ProducerConfig,
    Progress, Replica, ReplicaError, StateProblem, system,
};
use quipu_tests::{Cluster, History, Secured, Step, eventually, within};

use crate::replicas::{live, node_with_log, peek, propose, propose_each, read};

/// A log whose replicas can report at once, and which is trimmed by each checkpoint.
fn trimmed_log() -> LogConfig {
    LogConfig::default().cursor_commit_interval_ms(1).trim_to_checkpoint(true)
}

async fn named(cluster: &Cluster, log: &LogName, name: &'static str, history: History) -> Replica<History> {
    let comparisons = ComparisonPolicy::default().interval(Duration::from_millis(500));
    let replica = cluster.client().replica(log, history).name(name).comparisons(comparisons);
    let replica = within(replica.start()).await.expect("starts");
    within(replica.caught_up()).await.expect("catches up");
    replica
}

async fn checkpoint_offsets(cluster: &Cluster, log: &LogName) -> Vec<u64> {
    let listed = cluster.client().checkpoints(log).list().await.expect("a list");
    listed.iter().map(|checkpoint| checkpoint.offset.get()).collect()
}

async fn has_checkpoints(cluster: &Cluster, log: &LogName, count: usize) {
    eventually(&format!("the log has {count} checkpoints"), async || {
        let offsets = checkpoint_offsets(cluster, log).await;
        if offsets.len() >= count { Ok(()) } else { Err(format!("{offsets:?}")) }
    })
    .await;
}

async fn have_reported(cluster: &Cluster, log: &LogName, replicas: usize, offset: Offset) {
    eventually(&format!("{replicas} replicas have reported offset {offset}"), async || {
        let reports = cluster.client().state_reports(log).await.expect("a list");
        let count = reports.iter().filter(|report| report.offset == offset).count();
        if count == replicas { Ok(()) } else { Err(format!("{reports:?}")) }
    })
    .await;
}

async fn doctor_finds(cluster: &Cluster, check: &str) {
    eventually(&format!("the doctor finds {check}"), async || {
        let findings = cluster.quipu(["doctor", "--json"]).run().await;
        if findings.text().contains(check) { Ok(()) } else { Err(findings.text().to_owned()) }
    })
    .await;
}

async fn has_problem(replica: &Replica<History>, expected: Option<StateProblem>) {
    eventually(&format!("the replica's problem is {expected:?}"), async || {
        let problem = replica.status().problem;
        if problem.as_ref().map(|(kind, _)| *kind) == expected { Ok(()) } else { Err(format!("{problem:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_that_cannot_be_restored_replaces_no_checkpoint_and_is_reported() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let replica = named(&cluster, &log, "only", History::unable_to_restore("NaN")).await;
    propose(&replica, "a").await;
    within(replica.checkpoint()).await.expect("is written");

    for _ in 0..2 {
        propose(&replica, "NaN").await;
        let refused = within(replica.checkpoint()).await;
        assert!(matches!(refused, Err(ReplicaError::Unrestorable { .. })), "{refused:?}");
    }
    assert_eq!(checkpoint_offsets(&cluster, &log).await, [1]);
    doctor_finds(&cluster, "unconfirmed-checkpoint").await;
    let next = named(&cluster, &log, "next", History::unable_to_restore("NaN")).await;
    assert_eq!(read(&next).await, ["a", "NaN", "NaN"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn minority_is_named_and_no_checkpoint_is_stored_until_somebody_decides() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let one = named(&cluster, &log, "one", History::default()).await;
    let two = named(&cluster, &log, "two", History::default()).await;
    let faulty = named(&cluster, &log, "faulty", History::diverging(1)).await;
    propose_each(&one, &["a", "b", "c"]).await;

    // Three records are far below the number at which states are compared.
    has_problem(&faulty, Some(StateProblem::Outvoted)).await;
    assert_eq!(within(faulty.diverged()).await.minority, ["faulty"]);
    for replica in [&faulty, &one] {
        let refused = within(replica.checkpoint()).await;
        assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "{refused:?}");
    }
    doctor_finds(&cluster, "diverged-state").await;
    cluster.quipu(["state", "list", "orders"]).run().await.exits_with(1).shows("faulty");

    within(faulty.close()).await;
    let refused = within(two.checkpoint()).await;
    assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "the end of a replica decides nothing: {refused:?}");
    cluster.quipu(["state", "resolve", "orders"]).succeeds().await.shows("faulty");
    has_checkpoints(&cluster, &log, 1).await;
    has_problem(&one, None).await;
    assert_eq!(read(&live(&cluster, &log, History::default()).await).await, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_that_may_be_wrong_is_superseded_once_the_divergence_is_resolved() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let sound = named(&cluster, &log, "sound", History::default()).await;
    propose_each(&sound, &["a", "b"]).await;
    // As if a wrong replica had stored it while it was alone.
    within(cluster.client().checkpoints(&log).put(Offset::new(2), b"a\nwrong")).await.expect("is stored");
    let faulty = named(&cluster, &log, "faulty", History::default()).await;
    within(sound.diverged()).await;
    within(faulty.close()).await;

    cluster.client().resolve_divergence(&log).await.expect("is resolved");
    has_checkpoints(&cluster, &log, 2).await;
    assert_eq!(read(&named(&cluster, &log, "faulty", History::default()).await).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_can_be_resolved_as_soon_as_a_replica_tells_of_it() {
    // In this log, storing a report takes up to a second.
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let sound = named(&cluster, &log, "sound", History::default()).await;
    let faulty = named(&cluster, &log, "faulty", History::diverging(0)).await;
    propose(&sound, "a").await;

    let first = async {
        tokio::select! {
            divergence = sound.diverged() => divergence,
            divergence = faulty.diverged() => divergence,
        }
    };
    let divergence = within(first).await;
    let resolved = cluster.client().resolve_divergence(&log).await.expect("is resolved");
    assert_eq!(resolved, divergence.minority);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_has_just_fallen_silent_is_still_awaited_as_a_witness() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let crashed = named(&cluster, &log, "crashed", History::default()).await;
    have_reported(&cluster, &log, 1, Offset::ZERO).await;
    drop(crashed);
    let alone = named(&cluster, &log, "alone", History::diverging(0)).await;
    propose(&alone, "a").await;

    let refused = within(alone.checkpoint()).await.expect_err("has no witness").to_string();
    assert!(refused.contains("crashed are silent"), "{refused}");
    within(alone.close()).await;

    let comparisons = ComparisonPolicy::default().absence_timeout(Duration::ZERO);
    let impatient = cluster.client().replica(&log, History::default()).comparisons(comparisons);
    let impatient = within(impatient.start()).await.expect("starts");
    within(impatient.checkpoint()).await.expect("is written");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_on_a_quiet_log_keeps_reporting() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let comparisons = ComparisonPolicy::default()
        .interval(Duration::from_millis(50))
        .absence_timeout(Duration::from_secs(2))
        .records(100);
    let replica = cluster.client().replica(&log, History::default()).comparisons(comparisons);
    let _replica = within(replica.start()).await.expect("starts");
    have_reported(&cluster, &log, 1, Offset::ZERO).await;

    let reported_at = async || cluster.client().state_reports(&log).await.expect("a list")[0].reported_at;
    let first = reported_at().await;
    eventually("it reports again", async || if reported_at().await > first { Ok(()) } else { Err(first.to_string()) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_is_damaged_after_its_comparison_enters_no_checkpoint() {
    for witnesses in [0, 1] {
        let (cluster, log) = node_with_log(trimmed_log()).await;
        let damaged = named(&cluster, &log, "damaged", History::default()).await;
        let _witness =
            if witnesses > 0 { Some(named(&cluster, &log, "sound", History::default()).await) } else { None };
        propose(&damaged, "a").await;
        have_reported(&cluster, &log, 1 + witnesses, Offset::new(1)).await;

        damaged.peek(|history| history.damage()).await.expect("has a state");
        let refused = within(damaged.checkpoint()).await;
        assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "{refused:?}");
        doctor_finds(&cluster, "diverged-state").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_one_name_are_compared() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let sound = named(&cluster, &log, "jobs", History::default()).await;
    propose(&sound, "a").await;
    have_reported(&cluster, &log, 1, Offset::new(1)).await;
    let faulty = named(&cluster, &log, "jobs", History::diverging(0)).await;

    let refused = within(faulty.checkpoint()).await;
    assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "{refused:?}");
    assert_eq!(within(faulty.diverged()).await.minority, ["jobs"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn outvoted_leader_loses_its_leadership() {
    let (cluster, log) = node_with_log(trimmed_log().writers(quipu_sdk::Writers::Exclusive)).await;
    let one = named(&cluster, &log, "one", History::default()).await;
    let two = named(&cluster, &log, "two", History::default()).await;
    let faulty = named(&cluster, &log, "faulty", History::diverging(0)).await;
    let leadership = within(faulty.campaign("faulty")).await.expect("is elected");
    within(leadership.propose("a")).await.expect("is applied");

    let reason = within(leadership.lost()).await;
    assert!(matches!(reason, Lost::Outvoted), "{reason:?}");
    drop(within(one.campaign("one")).await.expect("takes over"));

    within(join(one.close(), two.close())).await;
    let refused = within(faulty.checkpoint()).await;
    assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "{refused:?}");
    assert!(
        matches!(faulty.status().problem, Some((StateProblem::Outvoted, _))),
        "the end of the others decides nothing"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn image_or_fingerprint_that_fails_is_reported() {
    for step in [Step::WriteImage, Step::WriteFingerprint] {
        let (cluster, log) = node_with_log(trimmed_log()).await;
        let policy = CheckpointPolicy::default().records(1);
        let checkpoints = (step == Step::WriteImage).then_some(policy);
        let replica = cluster.client().replica(&log, History::failing(step, 1)).checkpoints(checkpoints);
        let replica = within(replica.start()).await.expect("starts");
        propose(&replica, "a").await;

        has_problem(&replica, Some(StateProblem::Unconfirmed)).await;
        doctor_finds(&cluster, "unconfirmed-checkpoint").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_is_cut_off_is_not_ready_until_it_is_current_again() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let replica = cluster.client().replica(&log, History::default()).stall_timeout(Duration::from_secs(10));
    let replica = within(replica.start()).await.expect("starts");
    has_problem(&replica, None).await;

    cluster.node(1).pause();
    has_problem(&replica, Some(StateProblem::Behind)).await;
    cluster.node(1).goes_on();
    has_problem(&replica, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_who_may_only_read_has_no_vote_and_resolves_nothing() {
    let cluster = Secured::start(1).await;
    cluster.succeeds(cluster.quipu(["log", "create", "orders"])).await;
    let log: LogName = "orders".parse().expect("a name");
    let secret = cluster.user_with_secret("viewer", "read", "orders").await;
    let admin = cluster.admin().client(&cluster);
    let service = within(admin.replica(&log, History::default()).name("service").start()).await.expect("starts");
    let viewer = cluster.login("viewer", &secret).client(&cluster);
    let dashboard = viewer.replica(&log, History::diverging(0)).name("dashboard");
    let dashboard = within(dashboard.start()).await.expect("starts");
    propose(&service, "a").await;

    within(dashboard.diverged()).await;
    let reports = within(admin.state_reports(&log)).await.expect("a list");
    assert!(reports.iter().all(|report| report.replica == "service"), "{reports:?}");

    let faulty = within(admin.replica(&log, History::diverging(0)).start()).await.expect("starts");
    within(faulty.diverged()).await;
    eventually("the viewer is refused", async || match viewer.resolve_divergence(&log).await {
        Err(error) => Ok(error),
        Ok(resolved) => Err(format!("{resolved:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_restore_falls_back_to_an_older_checkpoint_or_to_the_records() {
    for has_older_checkpoint in [true, false] {
        let config = trimmed_log().trim_to_checkpoint(has_older_checkpoint);
        let (cluster, log) = node_with_log(config).await;
        let new_version = named(&cluster, &log, "new", History::default()).await;
        propose(&new_version, "a").await;
        if has_older_checkpoint {
            within(new_version.checkpoint()).await.expect("is written");
        }
        propose(&new_version, "new format").await;
        within(new_version.checkpoint()).await.expect("is written");
        within(new_version.close()).await;

        let old_version = named(&cluster, &log, "old", History::unable_to_restore("new format")).await;
        assert_eq!(read(&old_version).await, ["a", "new format"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_replica_makes_its_program_unready_and_the_doctor_sees_it() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let environment = system::environment();
    let client = Client::new(ClientConfig::new([cluster.bootstrap()]), environment.clone()).expect("a client");
    let replica = within(client.replica(&log, History::failing(Step::Apply, 0)).name("web-1").start()).await;
    let replica = replica.expect("starts");
    within(replica.caught_up()).await.expect("catches up");
    assert_eq!(environment.states.why_not_ready(), None);

    within(replica.propose("a")).await.expect_err("its apply panics");
    let reason = environment.states.why_not_ready().expect("it is not ready");
    assert!(reason.starts_with("the replica web-1 of orders has stopped"), "{reason}");
    doctor_finds(&cluster, "stopped-state").await;
    cluster.quipu(["state", "list", "orders"]).run().await.exits_with(1).shows("panicked");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_leader_loses_its_leadership() {
    let (cluster, log) = node_with_log(trimmed_log().writers(quipu_sdk::Writers::Exclusive)).await;
    let (history, gate) = History::blocking(Step::Apply);
    let stalling = cluster.client().replica(&log, history).stall_timeout(Duration::from_millis(500));
    let stalling = within(stalling.start()).await.expect("starts");
    let leadership = within(stalling.campaign("stalling")).await.expect("is elected");
    let other = live(&cluster, &log, History::default()).await;

    let meanwhile = async {
        let reason = leadership.lost().await;
        assert!(matches!(reason, Lost::Stalled { .. }), "{reason:?}");
        let successor = other.campaign("other").await.expect("takes over");
        assert_eq!(successor.propose("b").await.expect("is applied"), "1:b");
        doctor_finds(&cluster, "stalled-state").await;
        drop(gate);
    };
    let _outcome = within(join(leadership.propose("a"), meanwhile)).await;
    has_problem(&stalling, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_starts_from_one_node_without_a_majority_and_continues_with_one() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    let first = live(&cluster, &log, History::default()).await;
    propose_each(&first, &["a", "b"]).await;
    within(first.checkpoint()).await.expect("is written");
    within(first.close()).await;
    let leader = cluster.leader_of("orders").await.id();
    for node in cluster.nodes().iter().filter(|node| node.id() != leader) {
        node.kill();
    }

    let alone = within(cluster.client().replica(&log, History::default()).start()).await.expect("starts");
    assert_eq!(peek(&alone).await, ["a", "b"]);
    assert!(matches!(*alone.progress().borrow(), Progress::Waiting { next } if next == Offset::new(2)));
    let old_version = cluster.client().replica(&log, History::unable_to_restore("b"));
    let old_version = within(old_version.start()).await.expect("falls back to the records");
    assert_eq!(peek(&old_version).await, ["a", "b"]);

    cluster.start_all().await;
    assert_eq!(propose(&alone, "c").await, "2:c");
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_whose_callers_have_gone_are_not_sent() {
    const CALLS: usize = 400;
    let (cluster, log) = node_with_log(LogConfig::default()).await;
    let replica = live(&cluster, &log, History::default()).await;
    propose(&replica, "first").await;

    cluster.node(1).pause();
    for call in 0..CALLS {
        let timed_out = tokio::time::timeout(Duration::from_millis(5), replica.propose(call.to_string())).await;
        assert!(timed_out.is_err(), "a paused node has answered");
    }
    cluster.node(1).goes_on();
    propose(&replica, "last").await;
    // Only the batches arrive that were sent while their callers waited.
    let applied = read(&replica).await;
    assert!(applied.len() <= 2 + ProducerConfig::MAX_IN_FLIGHT, "{applied:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn premature_end_of_a_divergence_lets_no_wrong_state_into_a_checkpoint() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let sound = named(&cluster, &log, "sound", History::default()).await;
    propose_each(&sound, &["a", "b"]).await;
    let faulty = named(&cluster, &log, "faulty", History::diverging(1)).await;
    within(faulty.diverged()).await;

    cluster.client().resolve_divergence(&log).await.expect("is resolved");
    let refused = within(faulty.checkpoint()).await;
    assert!(matches!(refused, Err(ReplicaError::Diverged(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn process_that_returns_under_another_name_loses_its_earlier_vote() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let sound = named(&cluster, &log, "sound", History::default()).await;
    propose_each(&sound, &["a", "b"]).await;
    let crashed = named(&cluster, &log, "first-life", History::diverging(1)).await;
    within(crashed.diverged()).await;
    drop(crashed);
    let returned = named(&cluster, &log, "second-life", History::diverging(1)).await;

    eventually("the returned process is named, and outvotes nobody", async || {
        let minority = returned.diverged().await.minority;
        if minority.contains(&"second-life".to_owned()) { Ok(()) } else { Err(format!("{minority:?}")) }
    })
    .await;
    has_problem(&sound, Some(StateProblem::Diverged)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_on_disk_counts_the_records_of_earlier_runs_for_its_checkpoint() {
    let (cluster, log) = node_with_log(trimmed_log()).await;
    let policy = CheckpointPolicy::default().records(3);
    let start = async |history| {
        within(cluster.client().replica(&log, history).checkpoints(policy).start()).await.expect("starts")
    };
    let first = start(History::default()).await;
    propose_each(&first, &["a", "b"]).await;
    within(first.close()).await;

    let second = start(first.peek(|view| History::clone(view)).await.expect("has a state")).await;
    within(second.caught_up()).await.expect("catches up");
    propose(&second, "c").await;
    eventually("a checkpoint is written", async || match checkpoint_offsets(&cluster, &log).await[..] {
        [3] => Ok(()),
        ref offsets => Err(format!("{offsets:?}")),
    })
    .await;
}
