//! A backup has whole transactions, whole topics and one history, and no keys that were erased before it.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{LogConfig, LogName, ReaderConfig, TopicConfig};
use quipu_tests::{Cluster, eventually, within};

use super::{appends, back_up, files, fill, quipu, read, reads};
use crate::transactions::{accounts, teller, transfer};

const LONG: Duration = Duration::from_secs(600);

/// Moves money between the `logs` until `is_done`. Every fifth transfer is aborted.
async fn keep_transferring(cluster: &Cluster, logs: &[LogName], number: usize, is_done: &AtomicBool) {
    let mut producer = teller(cluster, &format!("teller-{number}"), LONG).await;
    for step in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let from = (number + step) % logs.len();
        let to = (from + 1 + step % (logs.len() - 1)) % logs.len();
        let amount = i64::try_from(step).expect("is small") + 1;
        let transaction = transfer(&mut producer, &[logs[from].clone(), logs[to].clone()], amount).await;
        if step % 5 == 4 {
            within(transaction.abort()).await.expect("is aborted");
        } else {
            within(transaction.commit()).await.expect("is committed");
        }
    }
}

/// The number of records in the copies of `logs`, and their sum.
async fn count_and_sum(cluster: &Cluster, prefix: &str, logs: &[LogName]) -> (usize, i64) {
    let mut amounts = Vec::new();
    for log in logs {
        for record in read(cluster, &format!("{prefix}{log}"), ReaderConfig::default()).await {
            amounts.push(serde_json::from_slice::<i64>(&record.value.expect("an amount")).expect("a number"));
        }
    }
    (amounts.len(), amounts.iter().sum())
}

async fn sum_is_exact_in_each_of(backups: usize) {
    let cluster = &Cluster::start(3).await;
    let store = &cluster.directory().join("store");
    let mut logs = Vec::new();
    for number in 0..10 {
        let config = LogConfig::default().transactions(true);
        logs.push(cluster.create_with(&format!("account-{number}"), config).await);
    }

    let is_done = &AtomicBool::new(false);
    let tellers = join_all((0..3).map(|number| keep_transferring(cluster, &logs, number, is_done)));
    let make_backups = async {
        let mut ids = Vec::new();
        for _ in 0..backups {
            ids.push(back_up(cluster, store).await);
        }
        is_done.store(true, Ordering::Relaxed);
        ids
    };
    let (_, ids) = tokio::join!(tellers, make_backups);

    let mut counts = Vec::new();
    for (number, id) in ids.iter().enumerate() {
        let prefix = format!("copy-{number}-");
        quipu(cluster, store, ["restore", "--id", id, "--prefix", &prefix, "--replicas", "1"]).succeeds().await;
        let (count, sum) = count_and_sum(cluster, &prefix, &logs).await;
        assert_eq!(sum, 0, "in backup {id}, of {count} records");
        counts.push(count);
    }
    assert!(counts.is_sorted() && counts.first() < counts.last(), "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_between_ten_logs_are_whole_in_every_backup() {
    sum_is_exact_in_each_of(4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn transfers_between_ten_logs_are_whole_in_fifty_backups() {
    sum_is_exact_in_each_of(50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transaction_holds_back_no_other_record_and_is_in_the_next_backup() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let logs = &accounts(cluster).await;
    let mut slow = teller(cluster, "slow", LONG).await;
    let mut quick = teller(cluster, "quick", LONG).await;
    let open = transfer(&mut slow, logs, 1).await;
    transfer(&mut quick, logs, 2).await.commit().await.expect("is committed");
    appends(cluster, "bob", "3\n").await;

    back_up(cluster, store).await;
    quipu(cluster, store, ["restore", "bob", "--prefix", "first-"]).succeeds().await;
    open.commit().await.expect("is committed");
    quipu(cluster, store, ["backup", "create"]).succeeds().await;
    quipu(cluster, store, ["restore", "bob", "--prefix", "second-"]).succeeds().await;

    reads(cluster, "first-bob", "0\n2\n3\n").await;
    reads(cluster, "second-bob", "0\n1\n0\n2\n3\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_that_is_deleted_during_a_backup_is_whole_or_absent() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let name = "orders".parse().expect("a name");
    let topic = cluster.client().create_topic(&name, TopicConfig::new(24)).await.expect("is created").topic;
    for number in 0..24 {
        fill(cluster, &name.partition(number), 0..340).await;
    }

    let delete = async {
        let has_begun = async || (!files(&store.join("data")).is_empty()).then_some(()).ok_or("no part".to_owned());
        eventually("the backup copies", has_begun).await;
        cluster.client().delete_topic(&name, topic.id).await.expect("is deleted");
    };
    let (created, ()) = tokio::join!(quipu(cluster, store, ["backup", "create", "--json"]).succeeds(), delete);

    let shown = quipu(cluster, store, ["backup", "show", "--json"]).succeeds().await.json();
    let logs = shown["contents"].as_array().expect("a list");
    let deleted = created.json()["deleted"].as_array().expect("a list").len();
    assert!([(24, 0), (0, 24)].contains(&(logs.len(), deleted)), "{shown}");
    assert!(logs.iter().all(|log| log["end"] == 340), "{shown}");
}

async fn copy_directory(from: &Path, to: &Path) {
    quipu_tests::Command::program("cp", [Path::new("-a"), from, to]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_that_was_rolled_back_is_copied_again() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let snapshot = cluster.directory().join("snapshot");
    let logs = ["same-end", "longer", "shorter", "untouched"];
    for log in logs {
        cluster.create(log).await;
        appends(cluster, log, "kept\n").await;
    }
    cluster.node(1).terminates().await;
    copy_directory(cluster.node(1).data_directory(), &snapshot).await;
    cluster.start_all().await;
    for log in &logs[..3] {
        appends(cluster, log, "undone-1\nundone-2\n").await;
    }
    cluster.create("undone").await;
    back_up(cluster, store).await;
    let before = &super::points::point().await;

    cluster.node(1).terminates().await;
    std::fs::remove_dir_all(cluster.node(1).data_directory()).expect("is removed");
    copy_directory(&snapshot, cluster.node(1).data_directory()).await;
    cluster.start_all().await;
    cluster.create("with-its-id").await;
    let later = ["paid-1\npaid-2\n", "paid-1\npaid-2\npaid-3\n", "paid-1\n", ""];
    for (log, lines) in logs.into_iter().zip(later) {
        appends(cluster, log, lines).await;
    }
    let created = quipu(cluster, store, ["backup", "create", "--json"]).succeeds().await.mentions("rollback");

    assert_eq!(created.json()["diverged"], serde_json::json!(["longer", "same-end", "shorter"]));
    let to_point = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before]);
    to_point.is_refused().await.mentions("the range 1..3 of old-longer").mentions("log old-undone");
    quipu(cluster, store, ["restore", "--prefix", "copy-"]).succeeds().await;
    for (log, lines) in logs.into_iter().zip(later) {
        reads(cluster, &format!("copy-{log}"), &format!("kept\n{lines}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_a_rollback_has_aborted_leaves_the_next_backup() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let snapshot = cluster.directory().join("snapshot");
    let logs = &accounts(cluster).await;
    let mut first = teller(cluster, "first", LONG).await;
    let mut second = teller(cluster, "second", LONG).await;
    let committed = transfer(&mut first, logs, 1).await;
    // It keeps the marker of the first one behind the last stable offset.
    let _open = transfer(&mut second, logs, 2).await;
    cluster.node(1).terminates().await;
    copy_directory(cluster.node(1).data_directory(), &snapshot).await;
    cluster.start_all().await;
    within(committed.commit()).await.expect("is committed");
    eventually("the marker arrives", async || {
        let read = cluster.quipu(["read", "bob"]).succeeds().await;
        if read.text() == "0\n1\n" { Ok(()) } else { Err(read.to_string()) }
    })
    .await;
    back_up(cluster, store).await;

    cluster.node(1).terminates().await;
    std::fs::remove_dir_all(cluster.node(1).data_directory()).expect("is removed");
    copy_directory(&snapshot, cluster.node(1).data_directory()).await;
    cluster.start_all().await;
    // A new producer with the same id aborts the open transaction.
    teller(cluster, "first", LONG).await;
    appends(cluster, "bob", "3\n").await;
    back_up(cluster, store).await;

    quipu(cluster, store, ["restore", "bob", "--prefix", "copy-"]).succeeds().await;
    reads(cluster, "copy-bob", "3\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_value_is_in_no_backup_after_its_compaction() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create_with("people", super::compaction::eager()).await;
    let append = || cluster.quipu(["append", "people", "--key-separator", "=", "--tombstone", "-"]);
    let has_address = || {
        let mut contents = files(store).into_iter().map(|file| std::fs::read(file).expect("is read"));
        contents.any(|content| content.windows(12).any(|bytes| bytes == b"ANNS-ADDRESS"))
    };
    append().input("ann=ANNS-ADDRESS\nbob=\n").succeeds().await;
    back_up(cluster, store).await;
    assert!(has_address());

    append().input("ann=-\n").succeeds().await;
    super::compacted_to(cluster, "people", 3).await;
    reads(cluster, "people", "\n(tombstone)\n").await;
    back_up(cluster, store).await;
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).succeeds().await;

    assert!(!has_address());
}
