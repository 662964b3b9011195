//! `quipu queue`.

use quipu_sdk::QueueConfig;
use quipu_tests::{Cluster, eventually, within};
use rustix::process::{Pid, Signal, kill_process};

use super::{add_jobs, create_queue, dead_letters, until};

/// Prints its job, unless that says how to fail.
const PROGRAM: &str = r#"job=$(cat)
case $job in
  bad) echo "no such customer" >&2; exit 65 ;;
  flaky) [ "$JOB_ATTEMPT" = 2 ] || exit 1 ;;
  broken) exit 3 ;;
esac
echo "$JOB_OFFSET $job""#;

#[tokio::test(flavor = "multi_thread")]
async fn exit_code_is_the_answer_and_dead_letters_are_sent_back_once_to_their_own_queue() {
    let cluster = Cluster::start(1).await;
    let work = |name, program| {
        cluster.quipu([
            "queue",
            "work",
            "jobs",
            "--name",
            name,
            "--until-empty",
            "--retry-delay",
            "10ms",
            "--",
            "sh",
            "-c",
            program,
        ])
    };
    let created = cluster.quipu(["queue", "create", "jobs", "--max-attempts", "2"]).succeeds().await;
    created.prints("created the log jobs\ncreated the queue of jobs; its dead letters go to jobs.dead\n");
    work("other", "true").is_refused().await.mentions("has no queue \"other\"");
    cluster.quipu(["queue", "create", "jobs", "--name", "other"]).succeeds().await;
    cluster.quipu(["append", "jobs"]).input("good\nbad\nflaky\nbroken\n").succeeds().await;

    let worked = work("default", PROGRAM).succeeds().await.prints("0 good\n2 flaky\n");
    worked
        .mentions("job 3 is a dead letter after 2 attempts: exit code 3")
        .mentions("accepted 2 jobs; 4 attempts failed");
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    let letters = dead_letters(&cluster, &queue).await;
    let facts: Vec<_> = letters.iter().map(|letter| ["value", "cause", "reason"].map(|fact| &letter[fact])).collect();
    assert_eq!(facts, [["bad", "rejected", "exit code 65: no such customer"], ["broken", "released", "exit code 3"]]);
    cluster.quipu(["queue", "describe", "jobs"]).succeeds().await.shows("2; they go to jobs.dead");

    let listed = cluster.quipu(["queue", "dead-letters", "jobs"]).succeeds().await;
    listed.shows("1         1  rejected  exit code 65: no such customer  bad");
    cluster.quipu(["queue", "retry", "jobs", "--name", "other"]).succeeds().await.shows("sent 0 dead letters");
    cluster.quipu(["queue", "retry", "jobs", "--count", "1"]).succeeds().await.shows("sent 1 dead letter back");
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter back");
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 0 dead letters");
    work("default", "cat; echo").succeeds().await.prints("bad\nbroken\n");
    work("other", "cat; echo").succeeds().await.prints("good\nbad\nflaky\nbroken\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn program_that_outlasts_the_lock_keeps_its_job_until_its_timeout() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs", "--lock", "2s", "--max-attempts", "1"]).succeeds().await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["endless"]).await;
    let work = cluster.quipu(["queue", "work", "jobs", "--until-empty", "--job-timeout", "5s", "--", "sleep", "600"]);
    work.succeeds().await;
    assert_eq!(dead_letters(&cluster, &queue).await[0]["reason"], "killed after 5s");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_keeps_its_attempts_if_the_program_is_missing_or_the_worker_is_interrupted() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs", "--lock", "1h", "--max-attempts", "1"]).succeeds().await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["precious"]).await;
    cluster.quipu(["queue", "work", "jobs", "--", "./missing"]).is_refused().await.mentions("cannot run ./missing");

    let mut worker = cluster.quipu(["queue", "work", "jobs", "--", "sleep", "600"]).spawn();
    until(&queue, "the job runs", |queue| queue.locked == 1).await;
    let pid = Pid::from_raw(worker.id().expect("it runs").cast_signed()).expect("a process");
    eventually("the worker ends", async || {
        let _ = kill_process(pid, Signal::INT);
        worker.try_wait().expect("a status").ok_or_else(|| "it runs".to_owned())
    })
    .await;
    let after = within(queue.describe()).await.expect("an answer");
    assert_eq!((after.waiting, after.locked, after.totals.dead_letters), (1, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_is_altered_moved_and_deleted_only_as_confirmed() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs", "--lock", "1ms"]).run().await.exits_with(2).mentions("100ms");
    cluster.quipu(["read", "jobs"]).is_refused().await;
    cluster.create("jobs").await;
    cluster.quipu(["append", "jobs"]).input("old\n").succeeds().await;
    cluster.quipu(["queue", "create", "jobs", "--dead-letter-log", "jobs"]).is_refused().await.mentions("another log");
    cluster.quipu(["queue", "create", "jobs", "--from", "2"]).is_refused().await.mentions("ends at 1");
    cluster.quipu(["queue", "create", "jobs", "--from", "end"]).succeeds().await;
    cluster.quipu(["queue", "create", "jobs", "--lock", "1m"]).is_refused().await.mentions("other settings");
    cluster.quipu(["queue", "alter", "jobs", "--lock", "1m"]).succeeds().await;
    cluster.quipu(["queue", "create", "jobs", "--lock", "1m"]).succeeds().await.shows("found the queue");

    let waiting =
        async || cluster.quipu(["queue", "list", "jobs", "--json"]).succeeds().await.json()["waiting"].clone();
    assert_eq!(waiting().await, 0);
    cluster.quipu(["queue", "delete", "jobs"]).run().await.exits_with(2).mentions("runs them again");
    cluster.quipu(["queue", "seek", "jobs", "--to", "start"]).run().await.exits_with(2).mentions("--yes");
    cluster.quipu(["queue", "seek", "jobs", "--to", "start", "--yes"]).succeeds().await;
    assert_eq!(waiting().await, 1);
    cluster.quipu(["cursor", "commit", "jobs", "queue/default", "1"]).is_refused().await.mentions("quipu queue seek");
    cluster.quipu(["log", "trim", "jobs", "--to", "1"]).is_refused().await.mentions("queue/default");

    cluster.quipu(["queue", "delete", "jobs"]).run().await.exits_with(2).mentions("1 unfinished job");
    cluster.quipu(["queue", "delete", "jobs", "--yes"]).succeeds().await.prints("deleted the queue of jobs\n");
    cluster.quipu(["queue", "delete", "jobs"]).succeeds().await.prints("the queue of jobs does not exist\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_of_a_share_group_refuses_settings_that_the_group_would_undo() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs", "--name", "share/senders"]).succeeds().await;
    let alter = |flag, value| cluster.quipu(["queue", "alter", "jobs", "--name", "share/senders", flag, value]);
    alter("--lock", "1m").is_refused().await.mentions("--entity-type groups --entity-name senders");
    alter("--hold", "on").succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hangup_lets_the_running_job_finish() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs"]).succeeds().await;
    cluster.quipu(["append", "jobs"]).input("long\n").succeeds().await;
    let work = cluster.quipu(["queue", "work", "jobs", "--", "sh", "-c", "kill -HUP $PPID; sleep 1"]);
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    let _worker = work.spawn();
    let after = until(&queue, "the job is accepted", |queue| queue.totals.accepted == 1).await;
    assert_eq!(after.totals.redelivered, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_of_a_failed_attempt_do_not_run_beside_the_next_one() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs"]).succeeds().await;
    cluster.quipu(["append", "jobs"]).input("job\n").succeeds().await;
    // Each attempt locks the file, and a process that it has left behind keeps that lock.
    let file = tempfile::NamedTempFile::new().expect("a file");
    let program = r#"exec 9>"$0"; flock 9; [ "$JOB_ATTEMPT" = 2 ] || { sleep 600 & exit 1; }"#;
    let path = file.path().to_str().expect("a text");
    let work = cluster.quipu(["queue", "work", "jobs", "--until-empty", "--", "sh", "-c", program, path]);
    work.succeeds().await.prints("");
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_output_stops_the_worker_and_fails_no_job() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    let mut worker = cluster.quipu(["queue", "work", "jobs", "--", "echo", "done"]).spawn();
    drop(worker.stdout.take().expect("a pipe"));
    add_jobs(&cluster, &queue, ["first", "second"]).await;

    assert!(!within(worker.wait()).await.expect("has ended").success());
    let after = within(queue.describe()).await.expect("a description");
    assert_eq!((after.totals.accepted, after.waiting, after.totals.redelivered), (1, 1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_creation_names_the_next_step_and_leaves_no_log() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["topic", "create", "orders"]).succeeds().await;
    cluster.quipu(["queue", "create", "orders"]).is_refused().await.mentions("such as orders/0");

    let long_name = "x".repeat(253);
    cluster.quipu(["queue", "create", &long_name]).run().await.exits_with(2).mentions("--dead-letter-log");
    cluster.quipu(["read", &long_name]).is_refused().await.mentions("there is no log");
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_job_is_accepted_although_nobody_reads_the_output() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["job"]).await;
    // That is more than one pipe holds, and less than two do.
    let _worker = cluster.quipu(["queue", "work", "jobs", "--", "head", "-c", "100000", "/dev/zero"]).spawn();
    until(&queue, "the job is accepted", |queue| queue.totals.accepted == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn output_of_a_process_that_outlives_its_program_is_passed_on() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["queue", "create", "jobs"]).succeeds().await;
    cluster.quipu(["append", "jobs"]).input("leave\nwake\n").succeeds().await;
    // The first job leaves a process behind, which prints what the second one sends to it.
    let program = r#"case $(cat) in
      leave) mkfifo "$0/fifo"; cat "$0/fifo" & ;;
      wake) echo late >"$0/fifo" ;;
    esac"#;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_str().expect("a text");
    let work = cluster.quipu(["queue", "work", "jobs", "--until-empty", "--", "sh", "-c", program, path]);
    work.succeeds().await.prints("late\n");
}
