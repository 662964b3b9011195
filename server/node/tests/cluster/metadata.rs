//! The metadata store is a cache of the journal, so its errors stop nothing.

use std::time::Duration;

use quipu_protocol::{Offset, v1};
use quipu_storage::{Kv, KvOperation};

use crate::cluster::{Cluster, log_name, values};

const VALUES: u64 = 60;

/// Large enough that the journal seals a segment from time to time.
fn value(number: u64) -> String {
    format!("value {number} ").repeat(4000)
}

/// All values of the node's own replica. Failed reads are repeated.
async fn own_copy(cluster: &Cluster, node: u64, end: u64) -> Vec<String> {
    let (mut next, mut all) = (Offset::ZERO, Vec::new());
    while next < Offset::new(end) {
        let chunk = cluster
            .eventually("a replica can be read", async || {
                let replica = cluster.node(node).log(&log_name("orders")).await.ok()?;
                replica.read(next, 1 << 20).await.ok().filter(|chunk| chunk.next > next)
            })
            .await;
        all.extend(chunk.batches.into_iter().flat_map(|batch| values(&batch.into_bytes())));
        next = chunk.next;
    }
    all
}

async fn all_have_all(cluster: &Cluster, end: u64) {
    for node in cluster.ids() {
        assert_eq!(own_copy(cluster, node, end).await, (0..end).map(value).collect::<Vec<_>>(), "node {node}");
        assert_eq!(cluster.node(node).failed_replicas(), [], "node {node}");
        let stopped = cluster.node(node).journal().replicas().into_iter().map(|key| cluster.node(node).restarts(key));
        assert_eq!(stopped.sum::<u64>(), 0, "a replica on node {node} has stopped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_continue_while_operations_of_the_metadata_store_fail() {
    let cluster = Cluster::new(3).with_segments_of(1 << 20).without_cache().found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for node in cluster.ids() {
        let mut operations = 0_u32;
        cluster.image(node).1.set_faults(move |_| {
            operations += 1;
            operations.is_multiple_of(20)
        });
    }
    for number in 0..VALUES {
        cluster.append("orders", &value(number)).await;
    }
    all_have_all(&cluster, VALUES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_metadata_store_is_rebuilt_while_the_node_runs() {
    let cluster = Cluster::new(3).with_segments_of(1 << 20).without_cache().found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    for number in 0..VALUES / 2 {
        cluster.append("orders", &value(number)).await;
    }
    let (leader, _) = cluster.leader("orders").await;
    let kv = cluster.image(leader).1;
    kv.spoil();
    for number in VALUES / 2..VALUES {
        cluster.append("orders", &value(number)).await;
    }
    cluster.eventually("the store is recovered", async || (kv.losses() == 1).then_some(())).await;
    all_have_all(&cluster, VALUES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_waits_for_the_index_delays_no_other_log() {
    let cluster = Cluster::new(3).without_cache().found().await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    let (leader, _) = cluster.leader("orders").await;
    let follower = leader % 3 + 1;
    let end = cluster.fill_disk(follower, "orders").await;
    let (disk, kv) = cluster.image(follower);
    // The index is lost, and each attempt to rebuild it fails.
    kv.set_faults(|operation| operation == KvOperation::Write);
    kv.spoil();
    disk.limit_bytes(None);
    let journal = cluster.node(follower).journal();
    cluster.eventually("the disk has space", async || journal.low_space().is_none().then_some(())).await;
    // Between two attempts, the node starts failed replicas if it can.
    let attempts = kv.losses();
    cluster.eventually("two attempts fail", async || (kv.losses() >= attempts + 2).then_some(())).await;
    cluster.create(leader, "others", v1::LogConfig::default()).await;
    let range = cluster.append("others", "not kept waiting").await;
    cluster.catches_up(follower, "others", range.end()).await;
    kv.clear_faults();
    cluster.catches_up(follower, "orders", end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_starts_even_if_its_metadata_store_fails_at_first() {
    let mut cluster = Cluster::founded(3).await;
    cluster.create(1, "orders", v1::LogConfig::default()).await;
    cluster.append("orders", &value(0)).await;
    cluster.kill(2);
    // First the journal needs the store, then the catalog's replica.
    let mut has_failed = false;
    cluster.image(2).1.set_faults(move |_| !std::mem::replace(&mut has_failed, true));
    cluster.hide_states(2, true);
    cluster.start(2).await;
    let waiting = cluster.environment.clock.timeout(Duration::from_secs(1), cluster.node(2).ready()).await;
    waiting.expect_err("the catalog's state cannot be read");
    cluster.hide_states(2, false);
    cluster.ready(2).await;
    assert_eq!(own_copy(&cluster, 2, 1).await, [value(0)]);
}
