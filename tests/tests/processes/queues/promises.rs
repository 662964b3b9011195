//! The promises of a queue, with workers of the SDK.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_sdk::{
    Client, ClientConfig, Compression, LogConfig, Offset, ProducerConfig, QueueConfig, QueueError, ReplicaState, system,
};
use quipu_tests::{Cluster, eventually, within};

use super::{add_jobs, create_queue, dead_letters, next, until, value, worker};
use crate::transactions::{accounts, teller, transfer};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread")]
async fn accepted_job_is_never_delivered_again_while_leaders_are_killed() {
    const JOBS: u64 = 1_500;
    let cluster = Cluster::start(3).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().max_attempts(100)).await;
    add_jobs(&cluster, &queue, 0..JOBS).await;
    let is_bad = |offset: Offset| offset.get().is_multiple_of(10);

    let confirmed = Mutex::new(BTreeSet::new());
    let work = async |prefetch| {
        let worker = worker(&queue, prefetch);
        loop {
            let Ok(job) = worker.next().await else { continue };
            let offset = job.offset;
            assert_eq!(value(&job), offset.to_string());
            assert!(!confirmed.lock().contains(&offset), "job {offset} is delivered after its confirmation");
            let confirmation = if is_bad(offset) { job.reject("bad") } else { job.accept() };
            if confirmation.await.is_ok() {
                assert!(confirmed.lock().insert(offset), "job {offset} is confirmed twice");
            }
        }
    };
    let disturb = async {
        for log in ["jobs", "jobs.dead", "jobs"] {
            let before = confirmed.lock().len();
            let has_gone_on = || confirmed.lock().len() as u64 >= JOBS.min(before as u64 + 100);
            eventually("jobs are finished", async || if has_gone_on() { Ok(()) } else { Err("too few".into()) }).await;
            cluster.leader_of(log).await.kill().start().serves().await;
        }
        dead_letters(&cluster, &queue).await
    };
    let letters = tokio::select! {
        letters = disturb => letters,
        _ = join_all([1, 1, 5, 20].map(work)) => unreachable!("workers never end"),
    };

    let mut dead: Vec<u64> = letters.iter().map(|letter| letter["offset"].parse().expect("a number")).collect();
    dead.sort_unstable();
    assert_eq!(dead, (0..JOBS).step_by(10).collect::<Vec<_>>(), "each bad job is a dead letter exactly once");
    assert_eq!(within(queue.describe()).await.expect("an answer").totals.accepted, JOBS - JOBS / 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_survives_the_loss_of_all_nodes() {
    let cluster = Cluster::start(3).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().lock(HOUR)).await;
    add_jobs(&cluster, &queue, ["slow", "quick"]).await;
    let slow = next(&worker(&queue, 1)).await;

    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!(value(&next(&worker(&queue, 1)).await), "quick");
    within(slow.accept()).await.expect("the lock has lasted");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_of_a_silent_worker_goes_to_another_and_at_last_to_the_dead_letters_without_any_worker() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let config = QueueConfig::default().lock(Duration::from_secs(2)).max_attempts(2);
    let queue = create_queue(&cluster, "jobs", config).await;
    add_jobs(&cluster, &queue, ["stuck"]).await;

    let first = next(&worker(&queue, 1)).await;
    let second = next(&worker(&queue, 1)).await;
    assert_eq!((first.attempt(), second.attempt(), second.is_last_attempt()), (1, 2, true));
    assert!(matches!(within(first.accept()).await, Err(QueueError::LockLost { .. })));

    let letters = dead_letters(&cluster, &queue).await;
    let facts = ["value", "log", "queue", "offset", "attempts", "cause"].map(|fact| letters[0][fact].as_str());
    assert_eq!((letters.len(), facts), (1, ["stuck", "jobs", "default", "0", "2", "timed-out"]));
    assert!(matches!(within(second.accept()).await, Err(QueueError::LockLost { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetched_jobs_of_a_busy_worker_go_back_without_using_an_attempt() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let config = QueueConfig::default().lock(Duration::from_secs(6)).max_attempts(1);
    let queue = create_queue(&cluster, "jobs", config).await;
    add_jobs(&cluster, &queue, ["slow", "prefetched"]).await;
    let busy = worker(&queue, 2);
    let _slow = next(&busy).await;

    let prefetched = next(&worker(&queue, 1)).await;
    assert_eq!((value(&prefetched).as_str(), prefetched.attempt()), ("prefetched", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_are_never_delivered_and_open_ones_not_yet() {
    let cluster = Cluster::start(1).await;
    let logs = accounts(&cluster).await;
    let queue = create_queue(&cluster, "bob", QueueConfig::default()).await;
    let mut teller = teller(&cluster, "teller", HOUR / 6).await;
    within(transfer(&mut teller, &logs, 5).await.abort()).await.expect("is aborted");
    within(transfer(&mut teller, &logs, 6).await.commit()).await.expect("is committed");
    let open = transfer(&mut teller, &logs, 7).await;
    add_jobs(&cluster, &queue, ["plain"]).await;

    let worker = worker(&queue, 3);
    let accept = async |expected: &str| {
        let job = next(&worker).await;
        assert_eq!(value(&job), expected);
        within(job.accept()).await.expect("is confirmed");
    };
    accept("0").await;
    accept("6").await;
    within(open.abort()).await.expect("is aborted");
    accept("plain").await;
    assert_eq!(dead_letters(&cluster, &queue).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_and_compressed_jobs_arrive_whole_and_become_dead_letters() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().max_attempts(1)).await;
    let config = ProducerConfig::default().compression(Compression::Zstd);
    let producer = cluster.client().producer(&log, config).expect("a producer");
    let values = ["a", "b", "c"].map(|letter| letter.repeat(2 << 20));
    within(producer.append(values.clone().map(|value| producer.record(value)).into())).await.expect("is appended");

    let worker = worker(&queue, 3);
    for expected in &values {
        let job = next(&worker).await;
        assert!(value(&job) == *expected && job.attempt() == 1, "job {} is wrong", job.offset);
        within(job.release(Duration::ZERO, "too large")).await.expect("is confirmed");
    }
    let letters = dead_letters(&cluster, &queue).await;
    assert!(letters.iter().map(|letter| &letter["value"]).eq(&values));
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_wait_for_their_log_and_stop_no_other_job() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    within(cluster.client().delete_log(&"jobs.dead".parse().expect("a name"))).await.expect("is deleted");
    add_jobs(&cluster, &queue, ["bad", "good"]).await;
    let worker = worker(&queue, 1);
    within(next(&worker).await.reject("no such customer")).await.expect("is confirmed");
    within(next(&worker).await.accept()).await.expect("is confirmed");

    let stuck = until(&queue, "the problem is reported", |queue| queue.dead_letter_problem.is_some()).await;
    assert!(stuck.dead_letter_problem.expect("a problem").contains("quipu log create jobs.dead"));
    cluster.quipu(["queue", "delete", "jobs", "--yes"]).is_refused().await.mentions("would be lost");
    cluster.create("jobs.dead").await;
    assert_eq!(dead_letters(&cluster, &queue).await[0]["reason"], "no such customer");
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_holds_its_unfinished_jobs_against_retention_and_trims_the_finished_ones() {
    let cluster = Cluster::start(1).await;
    cluster.create_with("retained", LogConfig::default().retention_bytes(1)).await;
    cluster.create("trimmed").await;
    for (log, trim) in [("retained", false), ("trimmed", true)] {
        let queue = create_queue(&cluster, log, QueueConfig::default().lock(HOUR).trim(trim)).await;
        for job in ["done", "unfinished", "done too", "waiting"] {
            add_jobs(&cluster, &queue, [job]).await;
        }
        let worker = worker(&queue, 2);
        within(next(&worker).await.accept()).await.expect("is confirmed");
        let unfinished = next(&worker).await;
        within(next(&worker).await.accept()).await.expect("is confirmed");
        let starts_at = async |expected: u64| {
            eventually("the log is trimmed", async || {
                let start = cluster.describe(log).await.range.start().get();
                assert!(start <= expected, "{log} starts at {start}");
                if start == expected { Ok(()) } else { Err(format!("it starts at {start}")) }
            })
            .await;
        };
        starts_at(1).await;
        within(unfinished.accept()).await.expect("is confirmed");
        starts_at(3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_sleeps_while_workers_wait_and_wakes_for_a_job_and_for_the_end_of_a_delay() {
    let cluster = Cluster::of(3).setting("raft.sleep_after_ms", 300).start().await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().lock(HOUR)).await;
    let worker = worker(&queue, 1);
    let sleeps = async || {
        eventually("the log sleeps", async || {
            let replicas = cluster.describe("jobs").await.replicas;
            let sleeps = replicas.iter().all(|replica| replica.state == ReplicaState::Asleep);
            if sleeps { Ok(()) } else { Err(format!("{replicas:?}")) }
        })
        .await;
    };
    let (job, ()) = tokio::join!(next(&worker), async {
        sleeps().await;
        add_jobs(&cluster, &queue, ["later"]).await;
    });
    within(job.release(Duration::from_secs(8), "")).await.expect("is confirmed");
    sleeps().await;
    assert_eq!(next(&worker).await.attempt(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn answer_outlasts_an_outage_that_is_longer_than_its_lock() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().lock(Duration::from_secs(10))).await;
    add_jobs(&cluster, &queue, ["done"]).await;
    let impatient = ClientConfig::new([cluster.node(1).address()]).retry_timeout(Duration::from_secs(2));
    let impatient = Client::new(impatient, system::environment()).expect("a client");
    let worker = worker(&impatient.queue(&log, queue.name()), 1);
    let job = next(&worker).await;

    cluster.kill_all();
    let confirmation = job.accept();
    for _ in 0..7 {
        within(impatient.list_logs()).await.expect_err("the client's time has passed");
    }
    cluster.start_all().await;
    within(confirmation).await.expect("is confirmed");
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_worker_leaves_new_jobs_to_others_and_uses_up_none_of_their_attempts() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().lock(Duration::from_hours(1))).await;
    add_jobs(&cluster, &queue, ["slow"]).await;
    let stopping = worker(&queue, 4);
    let slow = next(&stopping).await;

    stopping.pause();
    add_jobs(&cluster, &queue, ["a", "b", "c"]).await;
    let other = worker(&queue, 3);
    for _ in 0..3 {
        let job = next(&other).await;
        assert_eq!(job.attempt(), 1);
        within(job.accept()).await.expect("is confirmed");
    }
    within(slow.accept()).await.expect("is confirmed");
}
