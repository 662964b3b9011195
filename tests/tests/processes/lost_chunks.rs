//! Chunks of checkpoints that are removed from running nodes, or damaged on all of them.

use std::collections::BTreeSet;
use std::fs;

use quipu_sdk::{Checkpoint, ChunkSize, LogConfig, LogId, Offset, ReplicaError, ResyncError};
use quipu_tests::{Cluster, History, within};

use crate::checkpoints::{all_have, chunks, directory, state};

/// Overwrites the largest chunk that the log has got since `before`, on a cluster of one node.
pub(crate) fn damage_a_new_chunk(cluster: &Cluster, log: LogId, before: &BTreeSet<String>) {
    let node = cluster.node(1);
    let new = (&chunks(node, log) - before).into_iter().map(|name| directory(node, log).join(name));
    // The header of a file has the length of its data from byte 8 on.
    let length = |path: &std::path::Path| {
        fs::read(path).map(|file| u64::from_le_bytes(file[8..16].try_into().expect("8 bytes")))
    };
    let largest = new.max_by_key(|path| length(path).expect("a chunk")).expect("a new chunk");
    fs::write(largest, "damaged").expect("is written");
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_continues_with_an_older_checkpoint_or_with_records() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("orders").await;
    cluster.quipu(["append", "orders"]).input("a\nb\nc\n").succeeds().await;
    let (id, checkpoints) = (cluster.describe("orders").await.log.id, cluster.client().checkpoints(&log));
    let older = state(1, 1 << 20);
    checkpoints.put(Offset::new(1), &older).await.expect("is committed");
    let of_older = chunks(cluster.node(1), id);
    checkpoints.put(Offset::new(2), &state(2, 1 << 20)).await.expect("is committed");
    damage_a_new_chunk(&cluster, id, &of_older);
    let path = |name| cluster.directory().join(name);
    let resync = |name| cluster.quipu(["resync", "orders", "--state", path(name).to_str().expect("text")]);

    let run = resync("one").succeeds().await.mentions("chunk of checkpoint 2").mentions("plan: checkpoint 1");
    assert_eq!(run.text().lines().count(), 2);
    assert!(fs::read(path("one").join("checkpoint")).expect("a file") == older);
    cluster.quipu(["checkpoint", "get", "orders"]).is_refused().await.mentions("with --id");

    checkpoints.delete(quipu_sdk::CheckpointId::new(1)).await.expect("is deleted");
    assert_eq!(resync("two").succeeds().await.text().lines().count(), 3);
    cluster.client().trim(&log, Offset::new(2)).await.expect("is trimmed");
    resync("three").is_refused().await.complains_of("checkpoint 2 is damaged on all replicas");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_restores_an_older_checkpoint_if_the_newest_is_damaged() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create_with("orders", LogConfig::default().trim_to_checkpoint(true)).await;
    let start = async || within(cluster.client().replica(&log, History::default()).start()).await.expect("starts");
    let first = start().await;
    let mut stored: Vec<Checkpoint> = Vec::new();
    for command in ["a", "b"] {
        within(first.propose(command.to_owned())).await.expect("is applied");
        stored.push(within(first.checkpoint()).await.expect("is written"));
    }
    let id = cluster.describe("orders").await.log.id;
    let damage = |checkpoint: &Checkpoint| {
        fs::write(directory(cluster.node(1), id).join(checkpoint.root.to_string()), "damaged")
    };

    damage(&stored[1]).expect("is written");
    assert_eq!(within(start().await.read(History::commands)).await.expect("is read"), ["a", "b"]);
    damage(&stored[0]).expect("is written");
    let stopped = within(start().await.caught_up()).await;
    let Err(ReplicaError::Resync(ResyncError::CheckpointDamaged { id })) = stopped else { panic!("{stopped:?}") };
    assert_eq!(id, stored[1].id);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_node_fetches_removed_chunks_again_without_a_read() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    let id = cluster.describe("orders").await.log.id;
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(ChunkSize::new(16 << 10).expect("in range"));
    checkpoints.put(Offset::ZERO, &state(1, 128 << 10)).await.expect("is committed");
    let all = chunks(cluster.leader_of("orders").await, id);
    // The first removal may precede the pass that follows a commit. The second one cannot.
    for round in 0..2 {
        all_have(&cluster, id, &all).await;
        fs::remove_file(directory(cluster.node(1), id).join(all.first().expect("a chunk"))).expect("is removed");
        // In one step: the node would refill a directory whose files are removed one by one.
        let aside = cluster.directory().join(format!("removed-{round}"));
        fs::rename(cluster.node(2).data_directory().join("chunks"), aside).expect("is removed");
    }
    all_have(&cluster, id, &all).await;
}
