//! Logs whose records get the time of their append.

use std::collections::BTreeMap;

use quipu_sdk::{LogAlteration, Offset, ReadFrom, ReaderConfig, Timestamp, system};
use quipu_tests::{Cluster, eventually};

use super::compaction::eager;
use super::tiering::{tiered, with_store};
use super::{archive, back_up, compacted_to, fill, quipu, read};

async fn timestamps(cluster: &Cluster, log: &str) -> BTreeMap<Offset, Timestamp> {
    let records = read(cluster, log, ReaderConfig::default()).await;
    records.iter().map(|record| (record.offset, record.timestamp)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn append_times_survive_key_compaction_tiering_and_a_restore() {
    let directory = tempfile::tempdir().expect("a directory");
    let objects = directory.path().join("objects");
    let backups = directory.path().join("backups");
    std::fs::create_dir(&objects).expect("is created");
    let cluster = with_store(1, objects.to_str().expect("text")).start().await;
    let clock = system::environment().clock;

    let began = clock.wall();
    for (name, config) in [("prices", eager()), ("events", tiered())] {
        let log = cluster.create_with(name, config.append_time(true)).await;
        fill(&cluster, &log, 0..1_000).await;
    }
    let ended = clock.wall();
    compacted_to(&cluster, "prices", 1_000).await;
    archive(&cluster, "events", |summary| summary.stored_bytes > 0).await;
    back_up(&cluster, &backups).await;
    quipu(&cluster, &backups, ["restore", "--prefix", "restored-"]).succeeds().await;

    for (name, count) in [("prices", 100), ("events", 1_000)] {
        let stored = timestamps(&cluster, name).await;
        assert_eq!(stored.len(), count);
        assert!(stored.values().is_sorted() && stored.values().all(|time| (began..=ended).contains(time)));
        let restored = format!("restored-{name}");
        assert_eq!(timestamps(&cluster, &restored).await, stored);
        assert!(cluster.describe(&restored).await.log.config.append_time);

        let newest = *stored.values().next_back().expect("there are records");
        let expected = stored.iter().find(|(_, time)| **time == newest).map(|(offset, _)| *offset);
        let found = read(&cluster, &restored, ReaderConfig::default().from(ReadFrom::Time(newest))).await;
        assert_eq!(found.first().map(|record| record.offset), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_changes_only_the_timestamps_of_later_records() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("events").await;
    let began = system::environment().clock.wall();
    fill(&cluster, &log, 0..1).await;
    cluster.client().alter_log(&log, LogAlteration::default().append_time(true)).await.expect("is altered");

    let stored = eventually("a record gets an append time", async || {
        fill(&cluster, &log, 1..2).await;
        let stored: Vec<Timestamp> = timestamps(&cluster, "events").await.into_values().collect();
        if stored.last() >= Some(&began) { Ok(stored) } else { Err(format!("{stored:?}")) }
    })
    .await;
    assert_eq!(stored[0], Timestamp::new(0));
}
