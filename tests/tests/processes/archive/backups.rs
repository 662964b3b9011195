//! `quipu backup` and `quipu restore`.

use std::fs;
use std::time::Duration;

use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{LogConfig, LogName, Offset, PartitionOffset, ReaderConfig, TopicConfig};
use quipu_tests::postgres::{Commits, Installation, Site};
use quipu_tests::{Cluster, Command, LossyDisk, eventually, not_tested, within};
use rustix::process::{Pid, Signal, kill_process};

use super::{back_up, compacted_to, files, fill, offsets, quipu};

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_records_positions_and_checkpoints_and_higher_numbers() {
    let (old, new) = tokio::join!(Cluster::start(3), Cluster::start(3));
    let (store, client) = (&old.directory().join("store"), old.client());
    let (orders, prices) = (old.create("orders").await, old.create_with("prices", super::compaction::eager()).await);
    client.create_topic(&"clicks".parse().expect("a name"), TopicConfig::new(2)).await.expect("is created");
    for log in [&orders, &prices, &"clicks/1".parse().expect("a name")] {
        fill(&old, log, 0..1_000).await;
    }
    compacted_to(&old, "prices", 1_000).await;
    quipu(&old, store, ["backup", "create"]).succeeds().await;
    client.trim(&orders, Offset::new(333)).await.expect("is trimmed");
    let (cursor, group) = ("billing".parse().expect("a name"), "web".parse().expect("a name"));
    client.cursor(&orders, &cursor).commit(Offset::new(900)).await.expect("is committed");
    client.checkpoints(&orders).put(Offset::new(800), b"state").await.expect("is stored");
    let beyond_the_end = PartitionOffset::new("clicks", 1, Offset::new(1_200)).metadata("stream time");
    client.seek_consumer_group(&group, &[beyond_the_end]).await.expect("is committed");
    quipu(&old, store, ["backup", "create"]).succeeds().await;
    let later = client.acquire_writer(&orders, "after the backup").await.expect("is acquired").epoch;
    quipu(&old, store, ["restore"]).is_refused().await.mentions("never overwrites");
    old.kill_all();

    quipu(&new, store, ["restore"]).succeeds().await;
    new.kill_all();
    new.start_all().await;
    fill(&new, &orders, 1_000..1_010).await;
    quipu(&new, store, ["restore", "orders", "--prefix", "a-", "--until-offset", "850"]).succeeds().await;
    quipu(&new, store, ["restore", "prices", "--prefix", "c-", "--until-offset", "950"])
        .is_refused()
        .await
        .mentions("compacted");
    for (log, expected) in [
        ("orders", 333..1_010),
        ("prices", 900..1_000),
        ("clicks/0", 0..0),
        ("a-orders", 333..850),
        ("clicks/1", 0..1_000),
    ] {
        assert_eq!(offsets(&new, log, ReaderConfig::default()).await, Vec::from_iter(expected), "{log}");
    }
    let client = new.client();
    for (log, position) in [(&orders, 900), (&"a-orders".parse().expect("a name"), 850)] {
        assert_eq!(client.cursor(log, &cursor).claim(1).await.expect("is claimed"), Some(Offset::new(position)));
    }
    assert_eq!(
        client.describe_consumer_group(&group).await.expect("answers").expect("exists").partitions[0].offset,
        Some(Offset::new(1_000))
    );
    let cut = BackupCalls::new(client).cut_transactions(Default::default()).await.expect("is made");
    assert_eq!(cut.groups[0].offsets[0].metadata, "stream time");
    assert!(client.describe_writer(&orders).await.expect("answers").epoch > later);
    new.quipu(["checkpoint", "get", "orders"]).succeeds().await.prints("state");
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_fails_if_the_restore_would() {
    let (old, new) = tokio::join!(Cluster::start(3), Cluster::start(1));
    let store = &old.directory().join("store");
    fill(&old, &old.create("orders").await, 0..10).await;
    back_up(&old, store).await;
    let plan_for_one_node = || quipu(&new, store, ["restore", "--dry-run", "--replicas", "1"]);

    quipu(&new, store, ["restore", "--dry-run"]).is_refused().await.mentions("orders has 3 replicas");
    plan_for_one_node().succeeds().await;
    fs::remove_file(&files(&store.join("data"))[0]).expect("is removed");
    plan_for_one_node().is_refused().await.mentions("is missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_checkpoints_trim_nothing_and_a_second_copy_displaces_none() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let log = cluster.create("state").await;
    fill(cluster, &log, 0..10).await;
    for offset in [4, 8] {
        cluster.client().checkpoints(&log).put(Offset::new(offset), b"state").await.expect("is stored");
    }
    cluster.quipu(["log", "alter", "state", "--trim-to-checkpoint", "on"]).succeeds().await;
    back_up(cluster, store).await;
    quipu(cluster, store, ["restore", "--prefix", "copy-"]).succeeds().await;
    cluster.quipu(["log", "alter", "state", "--keep-checkpoints", "1"]).succeeds().await;
    back_up(cluster, store).await;

    quipu(cluster, store, ["restore", "state", "--prefix", "lowered-"]).succeeds().await;
    let lowered = cluster.client().checkpoints(&"lowered-state".parse::<LogName>().expect("a name"));
    assert_eq!(lowered.list().await.expect("are listed").len(), 2);
    // As an equal restore would, which runs at the same time.
    let copy = cluster.client().checkpoints(&"copy-state".parse::<LogName>().expect("a name"));
    copy.put(Offset::new(8), b"state").await.expect("is stored");

    assert_eq!(offsets(cluster, "copy-state", ReaderConfig::default()).await, Vec::from_iter(0..10));
    let kept = copy.list().await.expect("are listed");
    assert_eq!(Vec::from_iter(kept.iter().map(|checkpoint| checkpoint.offset.get())), [4, 8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_backup_with_newer_records_is_the_newest() {
    let cluster = &Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let log = cluster.create("orders").await;
    fill(cluster, &log, 0..10_000).await;
    let mut slow = quipu(cluster, store, ["backup", "create"]).spawn();
    let pid = slow.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
    let has_begun = async || (!files(&store.join("data")).is_empty()).then_some(()).ok_or("no part".to_owned());
    eventually("the backup copies", has_begun).await;

    kill_process(pid, Signal::STOP).expect("is stopped");
    back_up(cluster, store).await;
    fill(cluster, &log, 10_000..10_001).await;
    kill_process(pid, Signal::CONT).expect("continues");
    assert!(within(slow.wait()).await.expect("ends").success());

    let listed = quipu(cluster, store, ["backup", "list", "--json"]).succeeds().await.json();
    assert!(listed[0]["created_at_ms"].as_i64() <= listed[1]["created_at_ms"].as_i64(), "{listed}");
    quipu(cluster, store, ["backup", "prune", "--keep", "1"]).succeeds().await;
    quipu(cluster, store, ["backup", "verify"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_does_not_fit_the_disks_creates_nothing() {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return;
    }
    let small = Cluster::of(1)
        .on_lossy_disk(32 << 20)
        .setting("storage.low_space_bytes", 20 << 20)
        .setting("log.max_batch_bytes", 1 << 20)
        .setting("journal.segment_bytes", 2 << 20);
    let (old, new) = tokio::join!(Cluster::start(1), small.start());
    let store = &old.directory().join("store");
    fill(&old, &old.create("orders").await, 0..13_000).await;
    quipu(&old, store, ["backup", "create"]).succeeds().await;

    quipu(&new, store, ["restore"]).is_refused().await.mentions("the nodes have room for");

    new.quipu(["log", "describe", "orders"]).is_refused().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a search"]
async fn backup_and_restore_survive_ten_kills_and_a_second_backup_is_small() {
    let cluster = Cluster::start(1).await;
    let (store, log) = (&cluster.directory().join("store"), cluster.create("orders").await);
    fill(&cluster, &log, 0..50_000).await;
    let finishes_after_kills = async |command: &dyn Fn() -> Command| {
        for round in 1..=10 {
            let mut child = command().spawn();
            let _ = tokio::time::timeout(Duration::from_millis(round * round * 8), child.wait()).await;
            let _ = child.kill().await;
        }
        command().succeeds().await.json()
    };
    let create = || quipu(&cluster, store, ["backup", "create", "--json"]);
    let first = finishes_after_kills(&create).await["bytes"].as_u64().expect("a size");
    fill(&cluster, &log, 50_000..50_500).await;
    assert!(create().succeeds().await.json()["written_bytes"].as_u64().expect("a size") <= first / 50);
    quipu(&cluster, store, ["backup", "prune", "--keep", "1"]).succeeds().await;
    finishes_after_kills(&|| quipu(&cluster, store, ["restore", "--prefix", "copy-", "--json"])).await;
    assert!(offsets(&cluster, "copy-orders", ReaderConfig::default()).await.into_iter().eq(0..50_500));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_says_that_its_restore_is_incomplete() {
    let cluster = Cluster::start(1).await;
    cluster.create_with("orders", LogConfig::default().restoring(7)).await;
    cluster.quipu(["log", "describe", "orders"]).succeeds().await.shows("its restore is incomplete");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_key_and_bad_objects_create_nothing_and_a_key_can_be_replaced() {
    let cluster = Cluster::start(1).await;
    let store = &cluster.directory().join("store");
    let with_keys = |letters, command| super::with_keys(&cluster, letters, command);
    let restore = || quipu(&cluster, store, ["restore", "--prefix", "copy-"]);
    fill(&cluster, &cluster.create("orders").await, 0..10).await;
    with_keys("a", quipu(&cluster, store, ["backup", "create"])).succeeds().await;
    restore().is_refused().await.mentions("name its key file");
    with_keys("ba", quipu(&cluster, store, ["backup", "rekey"])).succeeds().await;
    with_keys("a", restore()).is_refused().await.mentions("the key file lacks");
    with_keys("b", quipu(&cluster, store, ["backup", "verify"])).succeeds().await;

    let object = &files(&store.join("data"))[0];
    let content = fs::read(object).expect("is read");
    assert!(!content.windows(8).any(|window| window == b"00000000"));
    fs::write(object, &content[..content.len() - 1]).expect("is written");
    with_keys("b", restore()).is_refused().await.mentions("is damaged");
    fs::remove_file(object).expect("is removed");
    with_keys("b", restore()).is_refused().await.mentions("is missing");
    assert_eq!(cluster.client().list_logs().await.expect("are listed").len(), 1);
    with_keys("b", quipu(&cluster, store, ["backup", "create"])).succeeds().await;
    with_keys("b", restore()).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn postgresql_continues_on_a_restored_cluster() {
    let (Some(first), Some(second)) = (Installation::find(), Installation::find()) else { return };
    let (old, new) = tokio::join!(Cluster::start(3), Cluster::start(3));
    let (store, site, ledger) = (&old.directory().join("store"), Site::new(first, &old), Commits::default());
    let (mut primary, _receiver) = site.primary_with_backup(&[]).await;
    ledger.add(&primary, 50).await;
    quipu(&old, store, ["backup", "create"]).succeeds().await;
    primary.destroy().await;
    old.kill_all();

    quipu(&new, store, ["restore"]).succeeds().await;
    let site = Site::new(second, &new);
    let serve = site.serve(&[]).await;
    let mut standby = site.restore(&["--standby", &serve.conninfo()]).await;
    standby.start().await;
    let _receiver = site.take_over(&standby).await;
    ledger.add(&standby, 10).await;
    ledger.is_kept_by(&standby).await;
}
