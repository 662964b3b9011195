//! Each engine of the metadata survives `kill -9`, and a data directory can change between them.

use quipu_tests::{Cluster, Node, has_rocksdb};

/// Segments so small that the index of the first one is in the metadata soon.
const SEGMENT_BYTES: u64 = 2 << 20;
const IN_RUST: &str = "--set=storage.rocksdb=false";

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_kills_with_rocksdb_and_changes_of_the_engine() {
    if !has_rocksdb() {
        return;
    }
    let cluster = Cluster::of(3).setting("journal.segment_bytes", SEGMENT_BYTES).start().await;
    let sealed = format!("{}\n", "x".repeat(100_000)).repeat(30);
    cluster.create("sealed").await;
    cluster.quipu(["append", "sealed"]).input(sealed.clone()).succeeds().await;
    let appender = cluster.keeps_appending_to("orders").await;

    for wants_rocksdb in [true, false, false, true] {
        appender.acknowledges_more(100).await;
        cluster.kill_all();
        for node in cluster.nodes() {
            node.remove_flag(IN_RUST);
            if !wants_rocksdb {
                node.add_flags(&[IN_RUST]);
            }
        }
        cluster.start_all().await;
        for node in cluster.nodes() {
            assert_eq!(uses_rocksdb(node), wants_rocksdb, "node {}", node.id());
        }
        let read = cluster.quipu(["read", "sealed", "--from", "start"]).succeeds().await;
        assert!(read.text() == sealed, "the sealed records differ");
    }

    appender.acknowledges_more(100).await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

/// Only RocksDB has a file of this name.
fn uses_rocksdb(node: &Node) -> bool {
    node.data_directory().join("metadata/CURRENT").exists()
}
