//! Key compaction, the object store, and backups.

mod append_times;
mod backups;
mod compaction;
mod consistency;
mod losses;
mod permissions;
mod points;
mod stores;
mod tier_keys;
mod tiering;

use std::ops::Range;
use std::path::{Path, PathBuf};

use quipu_sdk::{ArchiveSummary, LogName, ProducerConfig, ReadRecord, ReaderConfig, Record, Timestamp};
use quipu_tests::{Cluster, Command, eventually, within};

/// The command line, with `store` as that of its backups.
fn quipu<const N: usize>(cluster: &Cluster, store: &Path, arguments: [&str; N]) -> Command {
    let command = cluster.quipu(arguments).variable("QUIPU_BACKUP_STORE", store.to_str().expect("text"));
    // The quick build on a busy machine needs longer than the default.
    command.variable("QUIPU_BACKUP_MAX_PAUSE_MS", "800")
}

/// Makes a backup of the whole cluster, and returns its id.
async fn back_up(cluster: &Cluster, store: &Path) -> String {
    let created = quipu(cluster, store, ["backup", "create", "--json"]).succeeds().await.json();
    created["id"].as_str().expect("an id").to_owned()
}

async fn appends(cluster: &Cluster, log: &str, lines: &'static str) {
    cluster.quipu(["append", log]).input(lines).succeeds().await;
}

async fn reads(cluster: &Cluster, log: &str, lines: &str) {
    cluster.quipu(["read", log]).succeeds().await.prints(lines);
}

/// Gives `command` a key file with one key for each of the `letters`.
fn with_keys(cluster: &Cluster, letters: &str, command: Command) -> Command {
    let file = cluster.directory().join(format!("keys-{letters}"));
    let keys: String = letters.chars().map(|letter| format!("{letter}{}=\n", "A".repeat(42))).collect();
    std::fs::write(&file, keys).expect("is written");
    command.variable("QUIPU_BACKUP_KEY_FILE", file.to_str().expect("text"))
}

/// A record of about 1 kB, with one of a hundred keys. Its number is its timestamp.
fn record(number: u64) -> Record {
    let value = format!("{number:09} ").repeat(100);
    Record {
        key: Some((number % 100).to_string().into()),
        ..Record::new(Timestamp::new(number.cast_signed()), value.into())
    }
}

async fn append(cluster: &Cluster, log: &LogName, records: impl IntoIterator<Item = Record>) {
    let producer = cluster.client().producer(log, ProducerConfig::default()).expect("a producer");
    for batch in Vec::from_iter(records).chunks(170) {
        within(producer.append(batch.to_vec())).await.expect("is appended");
    }
}

async fn fill(cluster: &Cluster, log: &LogName, numbers: Range<u64>) {
    append(cluster, log, numbers.map(record)).await;
}

async fn read(cluster: &Cluster, log: &str, config: ReaderConfig) -> Vec<ReadRecord> {
    let mut reader = cluster.client().reader(&log.parse::<LogName>().expect("a name"), config).expect("a reader");
    let mut records = Vec::new();
    while let Some(record) = within(reader.next()).await.expect("is read") {
        records.push(record);
    }
    records
}

/// Offsets of a log that [`fill`] has written. Checks each record.
async fn offsets(cluster: &Cluster, log: &str, config: ReaderConfig) -> Vec<u64> {
    let records = read(cluster, log, config).await;
    assert!(records.iter().all(|stored| stored.value == record(stored.offset.get()).value
        && stored.timestamp == record(stored.offset.get()).timestamp));
    records.iter().map(|stored| stored.offset.get()).collect()
}

pub(crate) async fn archive(cluster: &Cluster, log: &str, is_done: impl Fn(&ArchiveSummary) -> bool) -> ArchiveSummary {
    eventually("a rewrite of the archive ends", async || {
        let archive = cluster.describe(log).await.archive;
        archive.filter(&is_done).ok_or(format!("{archive:?}"))
    })
    .await
}

async fn compacted_to(cluster: &Cluster, log: &str, end: u64) {
    archive(cluster, log, |summary| summary.compaction.is_some_and(|compaction| compaction.compacted_end.get() == end))
        .await;
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
