//! All nodes lose power at once, and with it all unsynced data.

use quipu_tests::{Cluster, LossyDisk, not_tested};

/// Enough for three nodes with segments of 4 MiB.
const DISK_BYTES: u64 = 1 << 30;

async fn on_a_lossy_disk(nodes: u16, rocksdb: u64) -> Option<Cluster> {
    if !LossyDisk::can_be_mounted() {
        not_tested("no file system can be mounted here (that takes root and /dev/fuse)");
        return None;
    }
    Some(Cluster::of(nodes).setting("storage.rocksdb", rocksdb).on_lossy_disk(DISK_BYTES).start().await)
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_power_loss_of_all_nodes() {
    loses_no_record(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_power_loss_without_rocksdb() {
    loses_no_record(0).await;
}

async fn loses_no_record(rocksdb: u64) {
    let Some(cluster) = on_a_lossy_disk(3, rocksdb).await else { return };
    let appender = cluster.keeps_appending_to("orders").await;
    let mut lost = 0;
    for _ in 0..5 {
        appender.acknowledges_more(200).await;
        lost += cluster.lose_power();
        cluster.start_all().await;
    }
    appender.acknowledges_more(200).await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
    assert!(lost > 0, "the disk lost no unsynced change: the test has proved nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_creation_and_trim_of_a_log_survive_an_immediate_power_loss() {
    let Some(cluster) = on_a_lossy_disk(3, 1).await else { return };
    cluster.quipu(["log", "create", "orders"]).succeeds().await;
    cluster.quipu(["append", "orders"]).input("0\n1\n2\n3\n4\n").succeeds().await;
    cluster.quipu(["log", "trim", "orders", "--to", "3"]).succeeds().await.prints("orders has 3..5 (2 records)\n");
    cluster.quipu(["log", "create", "returns"]).succeeds().await;
    cluster.lose_power();

    cluster.start_all().await;
    cluster.quipu(["append", "returns"]).input("r\n").succeeds().await.prints("appended 1 record at 0..1\n");
    cluster.quipu(["append", "orders"]).input("5\n").succeeds().await.prints("appended 1 record at 5..6\n");
    cluster.quipu(["read", "orders", "--from", "start"]).succeeds().await.prints("3\n4\n5\n");
}
