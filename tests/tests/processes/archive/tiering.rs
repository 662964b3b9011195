//! Logs whose old records are in an object store.

use std::fs;
use std::path::Path;

use quipu_sdk::{LogAlteration, LogConfig, Offset, ReaderConfig};
use quipu_tests::{Cluster, ClusterShape, Minio, eventually};

use super::{archive, files, fill, offsets};

pub(super) fn with_store(nodes: u16, store: &str) -> ClusterShape {
    Cluster::of(nodes)
        .variables([("QUIPU_ARCHIVE_STORE".to_owned(), store.to_owned())])
        .internal("archive.step_bytes", 200_000)
        .internal("log.floor_step_bytes", 1)
}

pub(super) fn tiered() -> LogConfig {
    LogConfig::default().local_retention_bytes(200_000)
}

async fn has_at_most(directory: &Path, count: usize) {
    eventually("objects are deleted", async || {
        Some(files(directory))
            .filter(|objects| objects.len() > count)
            .map_or(Ok(()), |objects| Err(format!("{objects:?}")))
    })
    .await;
}

pub(super) async fn reports_a_failure(cluster: &Cluster) {
    status_with(cluster, "behind with uploads").await;
    status_with(cluster, "cannot archive 1 log").await;
}

/// Waits until `quipu status` prints `part`, and returns all that it has printed.
pub(super) async fn status_with(cluster: &Cluster, part: &str) -> String {
    eventually("the status names the problem", async || {
        let status = cluster.quipu(["status"]).succeeds().await;
        if status.text().contains(part) { Ok(status.text().to_owned()) } else { Err(status.to_string()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn minio_that_is_away_stops_no_append_and_serves_logs_and_backups_afterwards() {
    let Some(mut minio) = Minio::find().await else { return };
    let cluster = with_store(3, Minio::STORE).variables(minio.variables()).start().await;
    let log = cluster.create_with("events", tiered()).await;
    minio.kill();
    fill(&cluster, &log, 0..3_000).await;
    reports_a_failure(&cluster).await;
    assert_eq!(cluster.describe("events").await.archive, None);
    minio.start().await;
    assert_eq!(archive(&cluster, "events", |summary| summary.end.get() > 2_400).await.local_bytes, 0);

    minio.lets_in(cluster.quipu(["backup", "create"])).succeeds().await;
    cluster.client().delete_log(&log).await.expect("is deleted");
    has_at_most(&minio.objects().join("logs"), 0).await;
    minio.lets_in(cluster.quipu(["restore"])).succeeds().await;
    assert_eq!(offsets(&cluster, "events", ReaderConfig::default()).await, Vec::from_iter(0..3_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_and_trims_reach_the_store_and_spare_another_cluster_there() {
    let store = tempfile::tempdir().expect("a directory");
    let start = async || {
        let cluster = with_store(1, store.path().to_str().expect("text")).start().await;
        let log = cluster.create_with("events", tiered()).await;
        fill(&cluster, &log, 0..8_000).await;
        archive(&cluster, "events", |summary| summary.end.get() > 7_400).await;
        (cluster, log)
    };
    let ((cluster, log), (other, _)) = tokio::join!(start(), start());
    let own = store.path().join(format!("logs/{}", cluster.client().status().await.expect("a status").cluster));
    cluster.client().alter_log(&log, LogAlteration::default().retention_bytes(2_000_000)).await.expect("is altered");
    has_at_most(&own, 12).await;
    assert!(cluster.describe("events").await.bytes >= 2_000_000);
    cluster.client().trim(&log, Offset::new(8_000)).await.expect("is trimmed");
    has_at_most(&own, 0).await;
    assert_eq!(offsets(&other, "events", ReaderConfig::default()).await, Vec::from_iter(0..8_000));

    for object in files(&store.path().join("logs")) {
        fs::write(object, "QPO1 wrong").expect("is written");
    }
    other.node(1).kill().start().serves().await;
    let read = other.quipu(["read", "events", "--from", "start", "--timeout", "5"]).run().await;
    assert!(read.mentions("has lost the records").bytes().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_records_leave_the_disk_without_further_appends() {
    let store = tempfile::tempdir().expect("a directory");
    let cluster =
        with_store(1, store.path().to_str().expect("text")).setting("journal.segment_bytes", 1 << 20).start().await;
    fill(&cluster, &cluster.create("events").await, 0..30_000).await;
    cluster.quipu(["log", "alter", "events", "--local-retention-bytes", "200000"]).succeeds().await;
    archive(&cluster, "events", |summary| summary.end.get() > 29_400).await;
    has_at_most(&cluster.node(1).data_directory().join("journal"), 15).await;
    cluster.node(1).kill().start().serves().await;
    assert!(offsets(&cluster, "events", ReaderConfig::default()).await.into_iter().eq(0..30_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_mount_point_gets_no_records_and_a_read_names_the_cause() {
    let directory = tempfile::tempdir().expect("a directory");
    let [store, aside] = ["store", "aside"].map(|name| directory.path().join(name));
    let cluster = with_store(3, store.to_str().expect("text")).start().await;
    let log = cluster.create("events").await;
    fill(&cluster, &log, 0..1_000).await;
    cluster.quipu(["log", "alter", "events", "--local-retention-ms", "1"]).succeeds().await;
    archive(&cluster, "events", |summary| summary.end.get() == 1_000).await;
    fs::rename(&store, &aside).and_then(|()| fs::create_dir(&store)).expect("is replaced");
    fill(&cluster, &log, 1_000..2_000).await;
    reports_a_failure(&cluster).await;
    cluster.quipu(["read", "events", "--timeout", "5"]).run().await.mentions("check that it is mounted");
    let status = status_with(&cluster, "cannot use the object store").await;
    assert!(!status.contains("has lost"), "{status}");
    fs::rename(&aside, &store).expect("has stayed empty");
    archive(&cluster, "events", |summary| summary.end.get() == 2_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_upload_of_a_log_notices_an_empty_mount_point() {
    let directory = tempfile::tempdir().expect("a directory");
    let [store, aside] = ["store", "aside"].map(|name| directory.path().join(name));
    let cluster = with_store(1, store.to_str().expect("text")).start().await;
    fill(&cluster, &cluster.create_with("first", tiered()).await, 0..500).await;
    archive(&cluster, "first", |summary| summary.end.get() > 0).await;
    cluster.quipu(["log", "alter", "first", "--local-retention-bytes", "none"]).succeeds().await;
    cluster.node(1).terminates().await;
    fs::rename(&store, &aside).and_then(|()| fs::create_dir(&store)).expect("is replaced");
    cluster.start_all().await;

    fill(&cluster, &cluster.create_with("second", tiered()).await, 0..1_000).await;

    status_with(&cluster, "second: the object store is not that of the cluster").await;
    assert!(files(&store).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn records_stay_on_nodes_that_do_not_share_their_directory() {
    let cluster = Cluster::of(3).internal("archive.step_bytes", 200_000).prepare();
    for node in cluster.nodes() {
        let own = cluster.directory().join(format!("store-{}", node.id()));
        node.add_flags(&["--set", &format!("archive.store={}", own.display())]);
    }
    cluster.start_all().await;

    fill(&cluster, &cluster.create_with("events", tiered()).await, 0..1_000).await;

    status_with(&cluster, "too few nodes see the object store as this one does").await;
    cluster.quipu(["doctor"]).run().await.shows("differ in archive.store").shows("cannot archive 1 log");
    cluster.leader_of("events").await.kill().erase_data();
    assert_eq!(offsets(&cluster, "events", ReaderConfig::default()).await, Vec::from_iter(0..1_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn local_retention_needs_a_store() {
    let cluster = Cluster::start(1).await;
    cluster
        .quipu(["log", "create", "events", "--local-retention-ms", "5"])
        .is_refused()
        .await
        .mentions("archive.store");
}
