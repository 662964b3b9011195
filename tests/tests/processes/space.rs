//! A disk that is nearly full.

use quipu_tests::{Cluster, LossyDisk, eventually, not_tested};

const DISK_BYTES: u64 = 64 << 20;
const LOW_SPACE_BYTES: u64 = 20 << 20;
const MAX_BATCH_BYTES: u64 = 1 << 20;

/// Lines of one megabyte together.
fn portion(number: u64) -> String {
    (0..1_000).map(|line| format!("{number:04}/{line:04} {}\n", "x".repeat(1_000))).collect()
}

async fn on_a_small_disk() -> Cluster {
    let shape = Cluster::of(1)
        .on_lossy_disk(DISK_BYTES)
        .setting("storage.low_space_bytes", LOW_SPACE_BYTES)
        .setting("log.max_batch_bytes", MAX_BATCH_BYTES)
        .setting("journal.segment_bytes", 2 << 20)
        .internal("log.floor_step_bytes", 1);
    shape.start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn nearly_full_disk_refuses_appends_but_serves_reads_and_trims() {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return;
    }
    let cluster = on_a_small_disk().await;
    cluster.quipu(["log", "create", "orders", "--replicas", "1"]).succeeds().await;
    let mut portions = 0;
    let refused = loop {
        let append = cluster.quipu(["append", "orders", "--timeout", "3"]).input(portion(portions)).run().await;
        if append.code() != Some(0) {
            break append;
        }
        portions += 1;
        assert!(portions < DISK_BYTES >> 20, "more was accepted than the disk can hold");
    };
    refused.complains_of("storage.low_space_bytes");
    assert!(portions > 10, "only {portions} MB were accepted");
    let read = cluster.quipu(["read", "orders", "--from", "0", "--max-records", "1000"]).succeeds().await;
    assert!(read.bytes() == portion(0).as_bytes(), "acknowledged records can be read");
    let end = cluster.describe("orders").await.range.end();
    cluster.quipu(["log", "trim", "orders", "--to", &end.to_string()]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hold_that_fills_the_disk_is_named_in_errors_and_in_the_status() {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return;
    }
    let cluster = on_a_small_disk().await;
    for create in [["events", "--retention-bytes=1000000"], ["orders", "--retention-bytes=none"]] {
        let [log, retention] = create;
        cluster.quipu(["log", "create", log, "--replicas", "1", retention]).succeeds().await;
    }
    cluster.quipu(["cursor", "hold", "events", "nightly-report", "--for", "30days"]).succeeds().await;
    let (mut portions, mut others) = (0, 0);
    // The appends of another log are rejected too, once the journal has freed what it can.
    let (append, status) = loop {
        while takes(&cluster, "events", portions).await {
            portions += 1;
            assert!(portions < DISK_BYTES >> 20, "more was accepted than the disk can hold");
        }
        let append = cluster.quipu(["append", "orders", "--timeout", "3"]).input("one\n").run().await;
        let status = cluster.quipu(["status"]).succeeds().await;
        // The journal may have freed another segment since the refusal.
        if append.code() != Some(0) && status.text().contains("node 1 is too full for appends") {
            break (append, status);
        }
        others += 1;
        assert!(others < 50, "a full disk accepts the records of another log");
    };
    append.complains_of(" MB of events are kept for nightly-report until ");
    assert!(status.text().contains(" MB of events are kept for nightly-report until "), "{status}");
}

/// Appends a portion to `log`. Returns false if there is no space.
async fn takes(cluster: &Cluster, log: &str, number: u64) -> bool {
    let append = cluster.quipu(["append", log, "--timeout", "3"]).input(portion(number)).run().await;
    if append.code() == Some(0) {
        return true;
    }
    append.complains_of("storage.low_space_bytes");
    false
}

/// Appends until the disk is full: to `orders` and, if `evenly`, every third portion to `invoices`.
/// Returns the number of portions in `invoices`.
async fn fills(cluster: &Cluster, evenly: bool) -> u64 {
    let mut taken = [0, 0];
    loop {
        let log = usize::from(evenly && taken[0] > 2 * taken[1]);
        if !takes(cluster, ["orders", "invoices"][log], taken[log]).await {
            return taken[1];
        }
        taken[log] += 1;
        assert!(taken[0] + taken[1] < DISK_BYTES >> 20, "more was accepted than the disk can hold");
    }
}

async fn trims_orders(cluster: &Cluster) {
    let end = cluster.describe("orders").await.range.end();
    cluster.quipu(["log", "trim", "orders", "--to", &end.to_string()]).succeeds().await;
}

/// Waits until both logs accept appends again.
async fn takes_again(cluster: &Cluster) {
    for log in ["orders", "invoices"] {
        eventually("appends are accepted again", async || {
            let append = cluster.quipu(["append", log, "--timeout", "3"]).input("taken\n").run().await;
            if append.code() == Some(0) { Ok(()) } else { Err(append.to_string()) }
        })
        .await;
    }
}

/// A cluster of one node whose disk is full, and the number of portions in `invoices`: a third of
/// all.
async fn filled() -> (Cluster, u64) {
    let cluster = on_a_small_disk().await;
    for log in ["orders", "invoices"] {
        cluster.quipu(["log", "create", log, "--replicas", "1"]).succeeds().await;
    }
    let kept = fills(&cluster, true).await;
    assert!(kept > 3, "only {kept} MB of the other log were accepted");
    (cluster, kept)
}

/// Asserts that all portions of `invoices` can be read.
async fn keeps(cluster: &Cluster, kept: u64) {
    let read = cluster.quipu(["read", "invoices", "--from", "0", "--max-records", &(kept * 1000).to_string()]);
    let all: String = (0..kept).map(portion).collect();
    assert!(read.succeeds().await.bytes() == all.as_bytes(), "a log that was not trimmed has lost records");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn trim_on_a_nearly_full_disk_makes_space_for_appends_even_after_a_kill() {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return;
    }
    let (cluster, kept) = filled().await;
    for _ in 0..5 {
        trims_orders(&cluster).await;
        takes_again(&cluster).await;
        fills(&cluster, false).await;
    }
    // All nodes are killed right after the acknowledgement of the trim.
    trims_orders(&cluster).await;
    cluster.kill_all();
    cluster.start_all().await;
    takes_again(&cluster).await;
    keeps(&cluster, kept).await;
}
