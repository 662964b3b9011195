//! Chunks of checkpoints that are removed from running nodes, or damaged on all of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use quipu_sdk::{Checkpoint, ChunkSize, LogConfig, LogId, Offset, ReplicaError, ResyncError};
use quipu_tests::{Cluster, History, eventually, within};

use crate::checkpoints::{all_have, chunks, directory, state};
use crate::nodes::{comes_to_list, has_replicas, nodes_of, one_replica};

/// Overwrites the largest chunk that the log has got since `before`, on node 1.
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

/// Begins to move the only replica of `orders`, whose chunks are hidden as by a disk that fails to read them. Returns
/// once the move waits, with the path and the content of each hidden file.
async fn move_unreadable_checkpoint(cluster: &Cluster, checkpoint: &[u8]) -> Vec<(PathBuf, Vec<u8>)> {
    let log = cluster.create_with("orders", one_replica()).await;
    cluster.client().checkpoints(&log).put(Offset::ZERO, checkpoint).await.expect("is committed");
    let id = cluster.describe("orders").await.log.id;
    let home = nodes_of(cluster, "orders").await[0];
    let mut hidden = Vec::new();
    for name in chunks(cluster.node(home), id) {
        let path = directory(cluster.node(home), id).join(name);
        let content = fs::read(&path).expect("a chunk");
        fs::write(&path, "unreadable").expect("is written");
        hidden.push((path, content));
    }
    let (from, to) = (home.to_string(), (home % 3 + 1).to_string());
    cluster.quipu(["log", "move", "orders", "--from", &from, "--to", &to, "--no-wait"]).succeeds().await;
    comes_to_list(cluster, "waits, because no replica can read a part of a checkpoint").await;
    hidden
}

async fn move_ends(cluster: &Cluster) {
    eventually("the move ends", async || {
        let moves = cluster.client().placement().describe(None).await.map_err(|error| error.to_string())?.moves;
        if moves.is_empty() { Ok(()) } else { Err(format!("{moves:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_keeps_its_source_until_that_can_read_its_chunks_again() {
    let cluster = Cluster::start(3).await;
    let checkpoint = state(1, 1 << 20);
    for (path, content) in move_unreadable_checkpoint(&cluster, &checkpoint).await {
        fs::write(path, content).expect("the source still has its directory");
    }
    move_ends(&cluster).await;
    let file = cluster.directory().join("state");
    cluster.quipu(["checkpoint", "get", "orders", file.to_str().expect("UTF-8")]).succeeds().await;
    assert!(fs::read(file).expect("a file") == checkpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn move_continues_once_a_lost_checkpoint_is_deleted() {
    let cluster = Cluster::start(3).await;
    move_unreadable_checkpoint(&cluster, &state(1, 1 << 20)).await;
    cluster.quipu(["checkpoint", "delete", "orders", "1"]).succeeds().await;
    move_ends(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unnoticed_damage_of_a_chunk_is_repaired_before_all_other_replicas_are_dropped() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    let id = cluster.describe("orders").await.log.id;
    let checkpoint = state(1, 1 << 20);
    let stored = cluster.client().checkpoints(&log).put(Offset::ZERO, &checkpoint).await.expect("is committed");
    all_have(&cluster, id, &chunks(cluster.leader_of("orders").await, id)).await;

    // The preferred leader is the replica that stays.
    cluster.quipu(["log", "lead", "orders", "--node", "1"]).succeeds().await;
    damage_a_new_chunk(&cluster, id, &BTreeSet::new());
    fs::write(directory(cluster.node(1), id).join(stored.checkpoint.root.to_string()), "damaged").expect("is written");
    cluster.quipu(["log", "alter", "orders", "--replicas", "1"]).succeeds().await;
    has_replicas(&cluster, "orders", 1).await;

    assert_eq!(nodes_of(&cluster, "orders").await, [1]);
    let file = cluster.directory().join("state");
    cluster.quipu(["checkpoint", "get", "orders", file.to_str().expect("UTF-8")]).succeeds().await;
    assert!(fs::read(file).expect("a file") == checkpoint);
}
