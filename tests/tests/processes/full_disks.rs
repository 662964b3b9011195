//! Clusters in which some disks are full, or all.

use std::collections::BTreeSet;
use std::ops::Range;

use quipu_sdk::{QueueName, WorkerConfig};
use quipu_tests::{Cluster, ClusterShape, LossyDisk, eventually, not_tested, within};
use serde_json::Value;

const SMALL: u64 = 24 << 20;
const LARGE: u64 = 128 << 20;
/// Records in a portion. It has a megabyte.
const PORTION: u64 = 1_000;

fn portion(number: u64) -> String {
    (0..PORTION).map(|line| format!("{number:04}/{line:04} {}\n", "x".repeat(1_000))).collect()
}

/// Three nodes on disks of these sizes; `None` if this machine cannot mount them.
fn on_disks(bytes: [u64; 3]) -> Option<ClusterShape> {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return None;
    }
    let shape = Cluster::of(3).on_own_disks(&bytes).setting("storage.low_space_bytes", 4 << 20);
    Some(shape.setting("log.max_batch_bytes", 1 << 20).setting("journal.segment_bytes", 2 << 20))
}

async fn appends(cluster: &Cluster, log: &str, portions: Range<u64>) {
    for number in portions {
        cluster.quipu(["append", log]).input(portion(number)).succeeds().await;
    }
}

/// Appends to `log` until that is refused for lack of space.
async fn fills(cluster: &Cluster, log: &str) {
    for number in 0..LARGE >> 21 {
        let append = cluster.quipu(["append", log, "--timeout", "3"]).input(portion(number)).run().await;
        if append.stderr().contains("storage.low_space_bytes") {
            return;
        }
    }
    panic!("no append was refused for lack of space");
}

/// The status of a node, as JSON.
async fn status_of(cluster: &Cluster, node: usize) -> Value {
    cluster.quipu(["status", "--json"]).succeeds().await.json()["nodes"][node - 1].take()
}

async fn status_shows(cluster: &Cluster, parts: &[&str]) {
    eventually(&format!("the status shows {parts:?}"), async || {
        let status = cluster.quipu(["status", "--disks"]).succeeds().await;
        if parts.iter().all(|part| status.text().contains(part)) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

async fn is_full(cluster: &Cluster, node: usize, expected: bool) {
    eventually(&format!("node {node} is full: {expected}"), async || {
        let status = status_of(cluster, node).await;
        let is_so = status["state"] != "down" && status["low_space"].is_null() != expected;
        if is_so { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

/// Waits until no disk is full, and each of `logs` has a further record on all replicas.
async fn heals(cluster: &Cluster, logs: &[&str]) {
    for node in 1..=3 {
        is_full(cluster, node, false).await;
    }
    for log in logs {
        cluster.quipu(["append", log]).input("healed\n").succeeds().await;
        cluster.is_whole(log, 3, &BTreeSet::new()).await;
    }
}

async fn trims(cluster: &Cluster, log: &str, to: u64) {
    cluster.quipu(["log", "trim", log, "--to", &to.to_string()]).succeeds().await;
}

async fn keeps(cluster: &Cluster, log: &str, portions: Range<u64>) {
    let [from, count] =
        [portions.start, portions.end - portions.start].map(|portions| (portions * PORTION).to_string());
    let read = cluster.quipu(["read", log, "--from", &from, "--max-records", &count]).succeeds().await;
    assert!(read.bytes() == portions.map(portion).collect::<String>().as_bytes(), "{log} has lost records");
}

/// Creates logs until `node` leads one, and returns its name.
async fn log_led_by(cluster: &Cluster, node: u64, prefix: &str) -> String {
    for number in 0..30 {
        let log = format!("{prefix}-{number}");
        cluster.create(&log).await;
        if cluster.leader_of(&log).await.id().get() == node {
            return log;
        }
    }
    panic!("node {node} leads none of 30 new logs");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn full_follower_hands_over_its_logs_and_frees_a_trim_that_it_has_no_space_to_receive() {
    let Some(shape) = on_disks([LARGE, LARGE, SMALL]) else { return };
    let cluster = shape.start().await;
    let (orders, bystander) = (log_led_by(&cluster, 1, "orders").await, log_led_by(&cluster, 3, "bystander").await);
    // The follower has space for 20 MiB above its low-space mark, of which spare segments may take some.
    appends(&cluster, &orders, 0..21).await;
    is_full(&cluster, 3, true).await;
    cluster.quipu(["append", &bystander]).input("unrelated\n").succeeds().await;
    assert_ne!(cluster.leader_of(&bystander).await.id().get(), 3);

    cluster.node(3).kill().start().serves().await;
    let held = eventually("the follower has loaded the log", async || {
        let status = status_of(&cluster, 3).await;
        status["disk"]["records"].as_u64().filter(|bytes| *bytes > 10_000_000).ok_or_else(|| status.to_string())
    });
    // The trim ends within the follower's records, so that no snapshot tells it.
    let trimmed = held.await / portion(0).len() as u64 - 1;
    assert!(trimmed < 19, "the follower has had space for {trimmed} portions");
    trims(&cluster, &orders, trimmed * PORTION).await;
    heals(&cluster, &[&orders, &bystander]).await;
    keeps(&cluster, &orders, trimmed..21).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn leader_refuses_appends_before_two_followers_are_full_and_a_trim_heals_them() {
    let Some(shape) = on_disks([LARGE, SMALL, SMALL]) else { return };
    let cluster = shape.start().await;
    let orders = log_led_by(&cluster, 1, "orders").await;
    for restarts in [false, true] {
        fills(&cluster, &orders).await;
        if restarts {
            cluster.kill_all();
            cluster.start_all().await;
        }
        cluster.leader_of(&orders).await;
        trims(&cluster, &orders, cluster.describe(&orders).await.range.end().get()).await;
        heals(&cluster, &[&orders]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn deletion_heals_a_full_cluster_after_a_restart_although_older_records_stay() {
    let Some(shape) = on_disks([SMALL + (12 << 20), SMALL + (12 << 20), SMALL]) else { return };
    let cluster = shape.start().await;
    for log in ["invoices", "debug"] {
        cluster.create(log).await;
    }
    appends(&cluster, "invoices", 0..4).await;
    // The third node is full long before the others.
    fills(&cluster, "debug").await;
    cluster.kill_all();
    cluster.start_all().await;
    cluster.quipu(["log", "delete", "debug", "--yes"]).succeeds().await;
    heals(&cluster, &["invoices"]).await;
    keeps(&cluster, "invoices", 0..4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn nodes_start_and_heal_on_disks_that_another_program_has_filled_to_the_last_byte() {
    let Some(shape) = on_disks([LARGE; 3]) else { return };
    let cluster = shape.start().await;
    for (log, portions) in [("invoices", 4), ("debug", 18)] {
        cluster.create(log).await;
        appends(&cluster, log, 0..portions).await;
    }
    let fill = || cluster.nodes().iter().for_each(|node| cluster.disk_of(node).fill());
    fill();
    for node in 1..=3 {
        is_full(&cluster, node, true).await;
    }
    status_shows(&cluster, &[" MB of other programs' files, "]).await;
    cluster.kill_all();
    fill();
    cluster.start_all().await;
    cluster.quipu(["log", "delete", "debug", "--yes"]).succeeds().await;
    heals(&cluster, &["invoices"]).await;
    keeps(&cluster, "invoices", 0..4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn reader_whose_hold_has_filled_the_disks_frees_them_with_a_commit() {
    let Some(shape) = on_disks([SMALL; 3]) else { return };
    let cluster = shape.start().await;
    cluster.quipu(["log", "create", "events", "--retention-bytes", "1000000"]).succeeds().await;
    cluster.quipu(["cursor", "hold", "events", "slow", "--for", "1h"]).succeeds().await;
    fills(&cluster, "events").await;
    let end = cluster.describe("events").await.range.end().to_string();
    cluster.quipu(["cursor", "commit", "events", "slow", &end]).succeeds().await;
    heals(&cluster, &["events"]).await;
}

/// Bytes in which no chunk repeats.
fn state(megabytes: u64) -> Vec<u8> {
    (0..megabytes << 17).flat_map(|word: u64| word.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn checkpoint_larger_than_the_free_space_fails_and_frees_its_chunks_while_appends_go_on() {
    let Some(shape) = on_disks([LARGE, SMALL, SMALL]) else { return };
    let cluster = shape.start().await;
    // The followers lack the space, and then the leader itself.
    for leader in [1, 2] {
        let log = log_led_by(&cluster, leader, &format!("led-by-{leader}")).await;
        let file = cluster.directory().join("state");
        std::fs::write(&file, state(SMALL >> 20)).expect("the file is written");
        let put = cluster.quipu(["checkpoint", "put", &log, "--offset", "0", file.to_str().expect("UTF-8")]);
        put.run().await.complains_of("have no space for it");
        cluster.quipu(["append", &log]).input("accepted\n").succeeds().await;
        for node in 1..=3 {
            eventually("the chunks are removed", async || {
                let status = status_of(&cluster, node).await;
                assert!(status["low_space"].is_null(), "{status}");
                if status["disk"]["checkpoints"] == 0 { Ok(()) } else { Err(status.to_string()) }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_a_checkpoint_are_not_dropped_for_one_that_has_no_space_for_it() {
    let Some(shape) = on_disks([LARGE, LARGE, SMALL]) else { return };
    let cluster = shape.start().await;
    let orders = log_led_by(&cluster, 1, "orders").await;
    let checkpoint = state(SMALL >> 20);
    cluster.quipu(["checkpoint", "put", &orders, "--offset", "0"]).input(checkpoint.clone()).succeeds().await;

    // The preferred leader is the replica that stays.
    cluster.quipu(["log", "lead", &orders, "--node", "3"]).succeeds().await;
    cluster.quipu(["log", "alter", &orders, "--replicas", "1"]).succeeds().await;
    status_shows(&cluster, &["waits, because a replica that stays has yet to fetch"]).await;

    cluster.quipu(["log", "alter", &orders, "--replicas", "3"]).succeeds().await;
    let file = cluster.directory().join("state");
    cluster.quipu(["checkpoint", "get", &orders, file.to_str().expect("UTF-8")]).succeeds().await;
    assert!(std::fs::read(file).expect("a file") == checkpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_every_byte_and_a_full_follower_frees_a_deleted_checkpoint() {
    let Some(shape) = on_disks([LARGE, LARGE, SMALL]) else { return };
    let cluster = shape.start().await;
    let orders = log_led_by(&cluster, 1, "orders").await;
    cluster.quipu(["checkpoint", "put", &orders, "--offset", "0"]).input(state(4)).succeeds().await;
    appends(&cluster, &orders, 0..14).await;
    is_full(&cluster, 3, true).await;
    eventually("the account is complete", async || {
        let disk = status_of(&cluster, 3).await["disk"].take();
        let bytes = |name: &str| disk[name].as_u64().unwrap_or_default();
        let named: u64 =
            ["records", "checkpoints", "reclaimable", "reserved", "metadata", "free"].map(bytes).iter().sum();
        let is_right = named.abs_diff(SMALL) < 50_000 && bytes("records") > 5 << 20 && bytes("checkpoints") > 4 << 20;
        if is_right { Ok(()) } else { Err(disk.to_string()) }
    })
    .await;
    status_shows(&cluster, &["the disk of node 1:", ", and 4 MB in checkpoints and archives"]).await;

    cluster.quipu(["checkpoint", "delete", &orders, "1"]).succeeds().await;
    eventually("the follower removes the chunks", async || {
        let status = status_of(&cluster, 3).await;
        if status["disk"]["checkpoints"] == 0 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_system_that_reports_no_size_is_not_full() {
    let Some(shape) = on_disks([LARGE; 3]) else { return };
    let cluster = shape.prepare();
    cluster.nodes().iter().for_each(|node| cluster.disk_of(node).hide_size());
    cluster.start_all().await;
    cluster.create("orders").await;
    appends(&cluster, "orders", 0..5).await;
    cluster.quipu(["checkpoint", "put", "orders", "--offset", "0"]).input(state(1)).succeeds().await;
    status_shows(&cluster, &["on a file system that reports no size"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_free_full_disks_although_the_first_job_is_a_dead_letter() {
    let Some(shape) = on_disks([SMALL; 3]) else { return };
    let cluster = shape.start().await;
    cluster.quipu(["queue", "create", "jobs", "--trim", "on"]).succeeds().await;
    fills(&cluster, "jobs").await;
    let store = tempfile::tempdir().expect("a directory");
    cluster.quipu(["backup", "create", "--store", store.path().to_str().expect("a text")]).succeeds().await;

    let queue = cluster.client().queue(&"jobs".parse().expect("a name"), &QueueName::default());
    let worker = queue.worker(WorkerConfig::default().prefetch(1_000)).expect("a worker");
    let end = cluster.describe("jobs").await.range.end();
    for _ in 0..end.get() {
        let job = within(worker.next()).await.expect("a job");
        drop(if job.offset.get() == 0 { job.reject("") } else { job.accept() });
    }
    // The backup pauses the trims again whenever the disks have some room. So new jobs keep them full.
    eventually("the finished jobs are trimmed", async || {
        cluster.quipu(["append", "jobs", "--timeout", "3"]).input(portion(0)).run().await;
        let start = cluster.describe("jobs").await.range.start();
        if start == end { Ok(()) } else { Err(format!("the log starts at {start}: {:?}", queue.describe().await)) }
    })
    .await;
    assert_eq!(cluster.describe("jobs.dead").await.range.end().get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_without_a_hold_takes_answers_on_a_full_disk() {
    let Some(shape) = on_disks([SMALL; 3]) else { return };
    let cluster = shape.start().await;
    cluster.quipu(["queue", "create", "jobs", "--hold", "off", "--lock", "1h"]).succeeds().await;
    cluster.quipu(["append", "jobs"]).input("running\n").succeeds().await;
    let queue = cluster.client().queue(&"jobs".parse().expect("a name"), &QueueName::default());
    let worker = queue.worker(WorkerConfig::default()).expect("a worker");
    let job = within(worker.next()).await.expect("a job");

    fills(&cluster, "jobs").await;
    within(job.renew()).await.expect("is confirmed");
    within(job.accept()).await.expect("is confirmed");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_pauses_the_trims_of_a_queue_although_one_disk_of_three_is_full() {
    let Some(shape) = on_disks([LARGE, LARGE, SMALL]) else { return };
    let cluster = shape.start().await;
    let (saved, other) = (log_led_by(&cluster, 1, "saved").await, log_led_by(&cluster, 1, "other").await);
    let orders = log_led_by(&cluster, 1, "orders").await;
    appends(&cluster, &orders, 0..21).await;
    is_full(&cluster, 3, true).await;
    for log in [&saved, &other] {
        cluster.quipu(["queue", "create", log, "--trim", "on", "--discard-dead-letters"]).succeeds().await;
    }
    let store = tempfile::tempdir().expect("a directory");
    cluster.quipu(["backup", "create", &saved, "--store", store.path().to_str().expect("a text")]).succeeds().await;

    for log in [&saved, &other] {
        cluster.quipu(["append", log]).input("job\n").succeeds().await;
        cluster.quipu(["queue", "work", log, "--until-empty", "--", "true"]).succeeds().await;
    }
    let start_of = async |log| cluster.describe(log).await.range.start().get();
    eventually(
        "the other log is trimmed",
        async || if start_of(&other).await == 1 { Ok(()) } else { Err("it is not".into()) },
    )
    .await;
    assert_eq!(start_of(&saved).await, 0);
}
