//! The object store loses objects. Each loss is named with its offsets, and can be refilled or accepted.

use std::ffi::OsString;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use quipu_sdk::{LogName, Offset, ReadError, ReaderConfig, ResyncConfig, ResyncError, ResyncEvent, ResyncPosition};
use quipu_tests::{Cluster, Command, eventually, metric, within};
use tempfile::TempDir;

use super::points::point;
use super::tiering::{status_with, with_store};
use super::{archive, back_up, compacted_to, files, fill, offsets, quipu};

const RECORDS: u64 = 1_700;

/// A cluster whose log `events` has all its records in the store.
struct Site {
    cluster: Cluster,
    log: LogName,
    store: TempDir,
}

impl Site {
    async fn start(nodes: u16) -> Self {
        let store = tempfile::tempdir().expect("a directory");
        let cluster = with_store(nodes, store.path().to_str().expect("text")).with_http().start().await;
        let log = cluster.create("events").await;
        fill(&cluster, &log, 0..RECORDS).await;
        cluster.quipu(["log", "alter", "events", "--local-retention-ms", "1"]).succeeds().await;
        archive(&cluster, "events", |summary| summary.end.get() == RECORDS).await;
        Self { cluster, log, store }
    }

    /// The files of the objects, with their offsets.
    fn objects(&self) -> Vec<(PathBuf, Range<u64>)> {
        let start_of = |file: &PathBuf| file.to_str()?.rsplit_once('-')?.1.parse::<u64>().ok();
        let mut objects = files(&self.store.path().join("logs"));
        objects.sort_by_key(start_of);
        let starts: Vec<u64> = objects.iter().filter_map(start_of).chain([RECORDS]).collect();
        objects.into_iter().zip(starts.windows(2).map(|pair| pair[0]..pair[1])).collect()
    }

    /// Empties the caches of the nodes.
    async fn restart(&self) {
        self.cluster.kill_all();
        self.cluster.start_all().await;
    }

    fn backups(&self) -> PathBuf {
        self.cluster.directory().join("backups")
    }

    fn accept(&self, lost: &Range<u64>) -> Command {
        let (from, to) = (lost.start.to_string(), lost.end.to_string());
        self.cluster.quipu(["tier", "accept-loss", "events", "--from", &from, "--to", &to, "--yes"])
    }

    async fn has_no_loss(&self) {
        for node in self.cluster.nodes() {
            eventually("the node reports no loss", async || {
                let lost = metric(&self.cluster.http_of(node), "quipu_archive_lost_offsets").await;
                if lost == 0 { Ok(()) } else { Err(format!("{lost} offsets")) }
            })
            .await;
        }
    }
}

/// Brings a state at `position` up to date. Returns the offsets of the records that it gets, and its new position.
async fn resync(
    cluster: &Cluster,
    log: &str,
    position: Option<ResyncPosition>,
) -> Result<(Vec<u64>, Option<ResyncPosition>), ResyncError> {
    let log: LogName = log.parse().expect("a name");
    let config = ResyncConfig::new("cache".parse().expect("a name")).follow(false);
    let mut session = within(cluster.client().resync(&log, position, config)).await?;
    let mut offsets = Vec::new();
    while let Some(event) = within(session.next()).await? {
        match event {
            ResyncEvent::Checkpoint(mut download) => {
                offsets.clear();
                within(download.write_to(&mut Vec::new())).await.expect("is read");
            }
            ResyncEvent::Record(record) => offsets.push(record.offset.get()),
            ResyncEvent::CaughtUp => {}
        }
    }
    Ok((offsets, session.position()))
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_in_the_middle_is_named_everywhere_and_refilled_from_a_backup() {
    let site = Site::start(3).await;
    let (cluster, objects) = (&site.cluster, site.objects());
    back_up(cluster, &site.backups()).await;
    fs::remove_file(&objects[2].0).and_then(|()| fs::remove_file(&objects[3].0)).expect("are removed");
    let lost = objects[2].1.start..objects[3].1.end;
    site.restart().await;

    status_with(cluster, &format!("has lost the offsets {lost:?} of events")).await;
    cluster.quipu(["doctor"]).run().await.shows(&format!("{lost:?}")).shows("quipu tier refill events");
    cluster.quipu(["tier", "check"]).is_refused().await.shows(&format!("LOST {lost:?}"));
    let mut reader = cluster.client().reader(&site.log, ReaderConfig::default()).expect("a reader");
    for _ in 0..lost.start {
        within(reader.next()).await.expect("is intact");
    }
    let error = within(reader.next()).await.expect_err("is lost");
    assert!(matches!(error, ReadError::Lost { offsets } if offsets.to_string() == format!("{lost:?}")), "{error:?}");

    quipu(cluster, &site.backups(), ["tier", "refill"]).succeeds().await.shows("refilled 2 objects of 2");

    assert_eq!(offsets(cluster, "events", ReaderConfig::default()).await, Vec::from_iter(0..RECORDS));
    site.has_no_loss().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_of_the_newest_object_stops_no_upload_and_its_acceptance_keeps_all_other_records() {
    let site = Site::start(3).await;
    let cluster = &site.cluster;
    let (file, lost) = site.objects().pop().expect("an object");
    fs::remove_file(file).expect("is removed");
    fill(cluster, &site.log, RECORDS..2_000).await;
    archive(cluster, "events", |summary| summary.end.get() == 2_000).await;

    site.accept(&(0..lost.end)).is_refused().await.mentions("are not lost");
    site.accept(&(lost.start + 1..lost.end)).is_refused().await.mentions("no objects have exactly");
    site.accept(&lost).succeeds().await;
    site.accept(&lost).succeeds().await;

    let kept = Vec::from_iter((0..2_000).filter(|offset| !lost.contains(offset)));
    assert_eq!(offsets(cluster, "events", ReaderConfig::default()).await, kept);
    back_up(cluster, &site.backups()).await;
    quipu(cluster, &site.backups(), ["restore", "--prefix", "copy-"]).succeeds().await;
    assert_eq!(offsets(cluster, "copy-events", ReaderConfig::default()).await, kept);
    site.has_no_loss().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_name_an_accepted_loss() {
    let site = Site::start(1).await;
    let (cluster, store) = (&site.cluster, &site.backups());
    let complete = back_up(cluster, store).await;
    let before = &point().await;
    let (file, lost) = site.objects().pop().expect("an object");
    fs::remove_file(file).expect("is removed");
    site.accept(&lost).succeeds().await;
    let (count, sentence) =
        (format!("without {} lost", lost.end - lost.start), format!("lacks the records at {lost:?}"));

    quipu(cluster, store, ["backup", "create", "--full"]).succeeds().await.shows(&count);
    quipu(cluster, store, ["backup", "verify"]).succeeds().await.shows(&count);
    quipu(cluster, store, ["backup", "show"]).succeeds().await.shows(&sentence);
    let to_point = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before]);
    to_point.is_refused().await.mentions(&format!("{lost:?} of old-events: it was deleted after backup {complete}"));
    quipu(cluster, store, ["restore", "--prefix", "copy-"]).succeeds().await.mentions(&sentence);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_state_is_built_across_an_accepted_loss() {
    let site = Site::start(1).await;
    let cluster = &site.cluster;
    let (_, complete) = resync(cluster, "events", None).await.expect("catches up");
    let (file, lost) = site.objects().pop().expect("an object");
    fs::remove_file(file).expect("is removed");
    site.accept(&lost).succeeds().await;
    back_up(cluster, &site.backups()).await;
    quipu(cluster, &site.backups(), ["restore", "--prefix", "copy-"]).succeeds().await;
    let names_the_loss = |error: ResyncError| {
        let is_named = matches!(error, ResyncError::RecordsLost { offsets } if offsets.start().get() == lost.start);
        assert!(is_named, "{error:?}");
    };

    names_the_loss(resync(cluster, "events", None).await.expect_err("lacks records"));
    names_the_loss(resync(cluster, "copy-events", None).await.expect_err("lacks them too"));
    resync(cluster, "events", complete).await.expect("has all records already");

    fill(cluster, &site.log, RECORDS..RECORDS + 200).await;
    cluster.quipu(["log", "alter", "events", "--local-retention-ms", "none"]).succeeds().await;
    cluster
        .quipu(["log", "alter", "events", "--cleanup-policy", "compact", "--max-compaction-lag-ms", "1"])
        .succeeds()
        .await;
    compacted_to(cluster, "events", RECORDS + 200).await;
    names_the_loss(resync(cluster, "events", None).await.expect_err("still lacks them"));

    let end = Offset::new(RECORDS + 200);
    within(cluster.client().checkpoints(&site.log).put(end, b"state")).await.expect("is stored");
    resync(cluster, "events", None).await.expect("uses the checkpoint");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_cluster_refills_below_its_own_id() {
    let site = Site::start(1).await;
    let (cluster, node) = (&site.cluster, site.cluster.node(1));
    back_up(cluster, &site.backups()).await;
    let (file, _) = site.objects().swap_remove(1);
    node.terminates().await;
    let flags = node.arguments()[1..].iter().cloned();
    let recover = Command::new(["recover", "--accept-data-loss"].map(OsString::from).into_iter().chain(flags));
    recover.variable("QUIPU_ARCHIVE_STORE", site.store.path().to_str().expect("text")).succeeds().await;
    node.start().serves().await;
    fs::remove_file(&file).expect("is removed");

    quipu(cluster, &site.backups(), ["tier", "refill"]).succeeds().await.shows("refilled 1 object of 1");

    assert!(!file.exists(), "the original may have other keys");
    cluster.quipu(["tier", "check"]).succeeds().await;
    let read = cluster.quipu(["read", "events", "--from", "start"]).succeeds().await;
    assert_eq!(read.text().lines().count() as u64, RECORDS);
    site.has_no_loss().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_object_is_found_by_reading_and_no_other_history_refills_it() {
    let site = Site::start(1).await;
    let cluster = &site.cluster;
    let (file, lost) = site.objects().swap_remove(1);
    let other = Cluster::start(1).await;
    fill(&other, &other.create("events").await, 1..RECORDS + 1).await;
    back_up(&other, &site.backups()).await;
    fs::write(file, "QPO1 wrong").expect("is written");

    cluster.quipu(["tier", "check", "--quick"]).succeeds().await.shows("present");
    cluster.quipu(["tier", "check"]).is_refused().await.shows(&format!("LOST {lost:?}"));
    quipu(cluster, &site.backups(), ["tier", "refill"]).is_refused().await.mentions(&format!("events {lost:?}"));

    within(cluster.client().checkpoints(&site.log).put(Offset::ZERO, b"state")).await.expect("is stored");
    site.accept(&lost).is_refused().await.mentions("needs the records from offset 0 on");
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_was_lost_as_a_whole_is_adopted_and_refilled() {
    let site = Site::start(1).await;
    let cluster = &site.cluster;
    back_up(cluster, &site.backups()).await;
    for directory in ["logs", "stores"] {
        fs::remove_dir_all(site.store.path().join(directory)).expect("is removed");
    }

    site.accept(&(0..RECORDS)).is_refused().await.mentions("check that it is mounted");
    cluster.quipu(["tier", "adopt", "--yes"]).succeeds().await;
    status_with(cluster, &format!("has lost the offsets 0..{RECORDS} of events")).await;
    quipu(cluster, &site.backups(), ["tier", "refill", "events"]).succeeds().await;

    assert_eq!(offsets(cluster, "events", ReaderConfig::default()).await, Vec::from_iter(0..RECORDS));
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_is_found_after_the_local_retention_was_removed() {
    let site = Site::start(1).await;
    site.cluster.quipu(["log", "alter", "events", "--local-retention-ms", "none"]).succeeds().await;

    fs::remove_dir_all(site.store.path().join("logs")).expect("is removed");
    site.restart().await;

    status_with(&site.cluster, &format!("has lost the offsets 0..{RECORDS} of events")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_never_both_refilled_and_given_up() {
    let site = Site::start(1).await;
    let cluster = &site.cluster;
    back_up(cluster, &site.backups()).await;
    let mut kept = Vec::from_iter(0..RECORDS);

    for (file, lost) in site.objects() {
        fs::remove_file(file).expect("is removed");
        let refill = quipu(cluster, &site.backups(), ["tier", "refill", "--quick"]);
        let (refilled, accepted) = tokio::join!(refill.run(), site.accept(&lost).run());
        if accepted.code() == Some(0) {
            assert!(!refilled.text().contains("refilled 1"), "{refilled}");
            kept.retain(|offset| !lost.contains(offset));
        }
    }

    assert_eq!(offsets(cluster, "events", ReaderConfig::default()).await, kept);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_calls_no_log_complete_whose_objects_are_gone() {
    let site = Site::start(1).await;
    let node = site.cluster.node(1);
    node.terminates().await;
    let dry_run = || {
        let flags = node.arguments()[1..].iter().cloned();
        Command::new(["recover", "--dry-run"].map(OsString::from).into_iter().chain(flags))
    };
    let with_store = || dry_run().variable("QUIPU_ARCHIVE_STORE", site.store.path().to_str().expect("text"));
    with_store().succeeds().await.shows("has 1 complete log;");
    dry_run().succeeds().await.shows("object store not usable");

    let (file, lost) = site.objects().swap_remove(1);
    fs::remove_file(file).expect("is removed");

    let count = lost.end - lost.start;
    with_store().succeeds().await.shows(&format!("store lacks {count} offsets, the first at {}", lost.start));
}
