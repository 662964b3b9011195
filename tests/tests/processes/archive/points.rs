//! A restore to a point has everything as of that point, or refuses.

use std::time::Duration;

use quipu_sdk::{Record, Timestamp, system};
use quipu_tests::Cluster;

use super::{append, appends, back_up, quipu, reads};
use crate::transactions::{accounts, teller, transfer};

const LONG: Duration = Duration::from_secs(600);

/// A time in ms that is after everything that has happened, and before everything that will.
pub(super) async fn point() -> String {
    let clock = system::environment().clock;
    clock.sleep(Duration::from_millis(5)).await;
    let now = clock.wall();
    clock.sleep(Duration::from_millis(5)).await;
    now.get().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn point_in_time_follows_the_appends_and_not_the_timestamps_of_records() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let log = cluster.create("orders").await;
    let stamped = |ms: i64, value: &'static str| Record::new(Timestamp::new(ms), value.into());
    append(cluster, &log, [stamped(4_000_000_000_000, "from the future")]).await;
    appends(cluster, "orders", "good\n").await;
    let before = &point().await;
    append(cluster, &log, [stamped(1, "bad, and backdated")]).await;
    back_up(cluster, store).await;
    let restore = |time| quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", time]);

    let plan = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before, "--dry-run", "--json"]);
    let planned = &plan.succeeds().await.json()["contents"][0];
    assert!(planned["name"] == "old-orders" && planned["end"] == 2 && planned["cut_offsets"] == 1, "{planned}");
    assert_eq!(cluster.client().list_logs().await.expect("are listed").len(), 1);
    let after_the_backup = point().await;
    restore(&after_the_backup).is_refused().await.mentions("after the backup");
    let beyond = quipu(cluster, store, ["restore", "orders", "--prefix", "far-", "--until-offset", "4"]);
    beyond.is_refused().await.mentions("only up to offset 3");

    restore(before).succeeds().await;
    reads(cluster, "old-orders", "from the future\ngood\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn later_cursors_offsets_and_checkpoints_are_named_or_left_out() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("out").await;
    cluster.quipu(["topic", "create", "clicks"]).succeeds().await;
    cluster.quipu(["log", "create", "state", "--trim-to-checkpoint", "on", "--keep-checkpoints", "1"]).succeeds().await;
    let work = async |line: &'static str, end: &str| {
        for log in ["out", "clicks", "state"] {
            appends(cluster, log, line).await;
        }
        cluster.quipu(["checkpoint", "put", "state", "--offset", end]).input(line).succeeds().await;
        cluster.quipu(["cursor", "commit", "out", "pipeline", end]).succeeds().await;
        cluster.quipu(["group", "seek", "billing", "--topic", "clicks", "--to", end]).succeeds().await;
    };
    work("good\n", "1").await;
    cluster.quipu(["cursor", "commit", "out", "idle", "1"]).succeeds().await;
    let before = &point().await;
    work("bad\n", "2").await;
    back_up(cluster, store).await;

    let refused = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before]).is_refused().await;
    refused.mentions("log old-state").mentions("cursor pipeline of old-out").mentions("group old-billing");
    quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before, "--omit-unknown"]).succeeds().await;

    reads(cluster, "old-out", "good\n").await;
    let cursors = cluster.quipu(["cursor", "list", "old-out"]).succeeds().await.shows("idle");
    assert!(!cursors.text().contains("pipeline"), "{cursors}");
    cluster.quipu(["group", "describe", "old-billing"]).is_refused().await;
    cluster.quipu(["log", "describe", "old-state"]).is_refused().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_cursors_and_groups_that_were_deleted_after_the_point_are_named() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    for log in ["long-gone", "orders", "out"] {
        cluster.create(log).await;
    }
    cluster.quipu(["topic", "create", "clicks"]).succeeds().await;
    cluster.quipu(["cursor", "commit", "out", "pipeline", "0"]).succeeds().await;
    cluster.quipu(["group", "seek", "billing", "--topic", "clicks", "--to", "0"]).succeeds().await;
    back_up(cluster, store).await;
    cluster.quipu(["log", "delete", "long-gone", "--yes"]).succeeds().await;
    let last_with_orders = back_up(cluster, store).await;
    let before = &point().await;
    cluster.quipu(["log", "delete", "orders", "--yes"]).succeeds().await;
    cluster.quipu(["cursor", "delete", "out", "pipeline"]).succeeds().await;
    cluster.quipu(["group", "delete", "billing"]).succeeds().await;
    back_up(cluster, store).await;
    back_up(cluster, store).await;

    let refused = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before]).is_refused().await;

    let refused = refused.mentions(&format!("log old-orders: it was deleted after backup {last_with_orders}"));
    let refused = refused.mentions("cursor pipeline of old-out").mentions("group old-billing");
    assert!(!refused.to_string().contains("long-gone"), "{refused}");
    quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before, "--omit-unknown"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_were_trimmed_after_the_point_are_named() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    for log in ["earlier", "partly", "wholly"] {
        cluster.create(log).await;
        appends(cluster, log, "a\nb\n").await;
    }
    cluster.quipu(["log", "trim", "earlier", "--to", "1"]).succeeds().await;
    let before = &point().await;
    cluster.quipu(["log", "trim", "partly", "--to", "1"]).succeeds().await;
    cluster.quipu(["log", "trim", "wholly", "--to", "2"]).succeeds().await;
    back_up(cluster, store).await;

    let refused = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before]).is_refused().await;

    let refused = refused.mentions("old-partly before offset 1").mentions("old-wholly before offset 2");
    assert!(!refused.stderr().contains("old-earlier"), "{refused}");
    quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before, "--omit-unknown"]).succeeds().await;
    reads(cluster, "old-partly", "b\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_are_found_in_backups_of_other_patterns_and_an_unreadable_one_is_named() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    for log in ["other", "shop-gone", "shop-state"] {
        cluster.create(log).await;
    }
    appends(cluster, "shop-state", "a\n").await;
    let put = |offset| cluster.quipu(["checkpoint", "put", "shop-state", "--offset", offset]).input("state");
    cluster.quipu(["log", "alter", "shop-state", "--keep-checkpoints", "1"]).succeeds().await;
    put("0").succeeds().await;
    let whole = back_up(cluster, store).await;
    let before = &point().await;
    for log in ["other", "shop-gone"] {
        cluster.quipu(["log", "delete", log, "--yes"]).succeeds().await;
    }
    put("1").succeeds().await;
    let created = quipu(cluster, store, ["backup", "create", "shop-*", "--json"]).succeeds().await.json();
    let id = created["id"].as_str().expect("an id");
    let restore = || quipu(cluster, store, ["restore", "--id", id, "--prefix", "old-", "--until-time", before]);

    let refused = restore().is_refused().await.mentions("log old-shop-gone");

    let refused = refused.mentions("the checkpoint of old-shop-state at offset 0");
    assert!(!refused.stderr().contains("old-other"), "{refused}");
    std::fs::write(store.join("backups").join(&whole), "damaged").expect("is written");
    restore().is_refused().await.mentions(&format!("after backup {whole}: that cannot be read"));
}

#[tokio::test(flavor = "multi_thread")]
async fn point_before_an_earlier_restore_is_refused() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("orders").await;
    appends(cluster, "orders", "a\n").await;
    let before = &point().await;
    back_up(cluster, store).await;
    quipu(cluster, store, ["restore", "--prefix", "copy-"]).succeeds().await;
    let after = &point().await;
    back_up(cluster, store).await;
    let restore = |time| quipu(cluster, store, ["restore", "copy-orders", "--prefix", "old-", "--until-time", time]);

    restore(before).is_refused().await.mentions("it was restored after that time");
    restore(after).succeeds().await;
    reads(cluster, "old-copy-orders", "a\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offset_splits_no_transaction_between_logs_or_from_its_input() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let logs = &accounts(cluster).await;
    cluster.create("bills").await;
    appends(cluster, "bills", "a\nb\nc\nd\n").await;
    let mut teller = teller(cluster, "teller", LONG).await;
    for amount in [1, 2] {
        transfer(&mut teller, logs, amount).await.commit().await.expect("is committed");
    }
    cluster.quipu(["group", "seek", "pipeline", "--topic", "bills", "--to", "2"]).succeeds().await;
    back_up(cluster, store).await;
    let restore = |pattern| quipu(cluster, store, ["restore", pattern, "--prefix", "old-", "--until-offset", "3"]);

    restore("???").is_refused().await.mentions("which offset 3 could split");
    restore("b*").is_refused().await.mentions("group old-pipeline");
    restore("bob").succeeds().await;
    reads(cluster, "old-bob", "0\n1\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_with_more_groups_is_no_repetition_of_one_that_has_left_them_out() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    cluster.create("clicks").await;
    let before = &point().await;
    cluster.quipu(["group", "seek", "billing", "--topic", "clicks", "--to", "0"]).succeeds().await;
    back_up(cluster, store).await;
    quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", before, "--omit-unknown"]).succeeds().await;

    quipu(cluster, store, ["restore", "--prefix", "old-"]).is_refused().await.mentions("old-clicks exists");
}

#[tokio::test(flavor = "multi_thread")]
async fn point_inside_a_transaction_has_none_of_it() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let logs = &accounts(cluster).await;
    let mut slow = teller(cluster, "slow", LONG).await;
    let mut quick = teller(cluster, "quick", LONG).await;
    let open = transfer(&mut slow, logs, 1).await;
    transfer(&mut quick, logs, 2).await.commit().await.expect("is committed");
    let inside = &point().await;
    open.commit().await.expect("is committed");
    back_up(cluster, store).await;

    quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", inside]).succeeds().await;
    reads(cluster, "old-ann", "0\n-2\n").await;
    reads(cluster, "old-bob", "0\n2\n").await;
    let torn = quipu(cluster, store, ["restore", "bob", "--prefix", "torn-", "--until-offset", "1"]);
    torn.is_refused().await.mentions("inside a transaction, which begins at 0 and ends before 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn point_inside_a_transaction_that_is_compacted_in_part_is_refused() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let logs = &accounts(cluster).await;
    let mut first = teller(cluster, "first", LONG).await;
    let mut second = teller(cluster, "second", LONG).await;
    let committed_later = transfer(&mut first, logs, 1).await;
    // It keeps the rewrite from the marker of the first one.
    let _open = transfer(&mut second, logs, 2).await;
    let inside = &point().await;
    committed_later.commit().await.expect("is committed");
    cluster
        .quipu(["log", "alter", "ann", "--cleanup-policy", "compact", "--max-compaction-lag-ms", "1"])
        .succeeds()
        .await;
    super::compacted_to(cluster, "ann", 2).await;
    back_up(cluster, store).await;

    let restore = quipu(cluster, store, ["restore", "--prefix", "old-", "--until-time", inside]);
    restore.is_refused().await.mentions("log old-ann: it may have been compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_trim_names_the_checkpoints_that_it_would_delete() {
    let cluster = &Cluster::start(1).await;
    cluster.create("wal").await;
    appends(cluster, "wal", "a\nb\nc\n").await;
    cluster.quipu(["checkpoint", "put", "wal", "--offset", "1"]).input("base").succeeds().await;

    cluster.quipu(["log", "trim", "wal", "--to", "1", "--force"]).succeeds().await;
    let unconfirmed = cluster.quipu(["log", "trim", "wal", "--to", "2", "--force"]);
    unconfirmed.is_refused().await.mentions("checkpoint 1 at offset 1").mentions("--yes");
    cluster.quipu(["checkpoint", "get", "wal"]).succeeds().await.prints("base");
    cluster.quipu(["log", "trim", "wal", "--to", "2", "--force", "--yes"]).succeeds().await;
    reads(cluster, "wal", "c\n").await;
}
