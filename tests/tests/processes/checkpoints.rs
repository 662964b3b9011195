//! Checkpoints: their commands, their files, and faults of these.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use quipu_sdk::{CheckpointError, ChunkSize, Digest, LogConfig, LogId, Offset};
use quipu_tests::{Cluster, Command, Node, eventually, metric, quipu};

use crate::nodes::{nodes_of, one_replica};

/// Bytes that look random, and follow from `seed`.
pub(crate) fn state(seed: u64, bytes: u64) -> Vec<u8> {
    let hash = |number: u64| *Digest::of(&(u128::from(seed) << 64 | u128::from(number)).to_le_bytes()).as_bytes();
    (0..bytes / 32).map(hash).collect::<Vec<_>>().concat()
}

pub(crate) fn directory(node: &Node, log: LogId) -> PathBuf {
    node.data_directory().join(format!("chunks/{log}"))
}

/// Names of the chunks of `log` on `node`.
pub(crate) fn chunks(node: &Node, log: LogId) -> BTreeSet<String> {
    let names = fs::read_dir(directory(node, log)).into_iter().flatten().flatten();
    names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.parse::<Digest>().is_ok())
        .collect()
}

pub(crate) async fn all_have(cluster: &Cluster, log: LogId, expected: &BTreeSet<String>) {
    eventually("each node has exactly the expected chunks", async || {
        let other = cluster.nodes().iter().find(|node| chunks(node, log) != *expected);
        other.map_or(Ok(()), |node| Err(format!("node {} has {:?}", node.id(), chunks(node, log))))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn put_and_get_transfer_only_the_chunks_that_the_other_side_lacks() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    cluster.quipu(["append", "orders"]).input("a\n".repeat(10)).succeeds().await;
    let (old, path) = (state(1, 8 << 20), cluster.directory().join("copy"));
    let (new, file) = ([&old[..4 << 20], b"an insertion", &old[4 << 20..]].concat(), path.to_str().expect("text"));
    let put = async |offset, state: &[u8]| {
        let put = cluster.quipu(["checkpoint", "put", "orders", "--offset", offset, "--json"]).input(state);
        put.succeeds().await.json()["transferred_bytes"].as_u64().expect("a number")
    };
    let get = async |id| {
        let got = cluster.quipu(["checkpoint", "get", "orders", file, "--id", id, "--json"]).succeeds().await;
        got.json()["transferred_bytes"].as_u64().expect("a number")
    };
    let (whole, changed) = (put("3", &old).await, put("7", &new).await);
    assert!(whole > 8 << 20 && changed < 1 << 20, "{whole} and {changed} bytes");
    assert_eq!([get("1").await, get("2").await], [whole, changed]);
    assert!(fs::read(&path).expect("a file") == new);

    // An interrupted download, which ends within a chunk.
    fs::remove_file(&path).expect("a file");
    fs::write(path.with_extension("partial"), &old[..5 << 20]).expect("is written");
    assert!((3 << 20..4 << 20).contains(&get("1").await));
    assert!(fs::read(&path).expect("a file") == old && !path.with_extension("partial").exists());
    assert!(cluster.quipu(["checkpoint", "get", "orders"]).succeeds().await.bytes() == new);

    let trim = || cluster.quipu(["log", "trim", "orders", "--to", "5"]);
    trim().is_refused().await.complains_of("checkpoint 1 (from offset 3)");
    cluster.quipu(["checkpoint", "delete", "orders", "1"]).succeeds().await.prints("deleted checkpoint 1 of orders\n");
    trim().succeeds().await;
    assert_eq!(cluster.quipu(["checkpoint", "list", "orders", "--json"]).succeeds().await.json()["offset"], 7);
    cluster
        .quipu(["checkpoint", "put", "orders", "--offset", "4"])
        .input("x")
        .is_refused()
        .await
        .complains_of("from 5 to 10");
    cluster.quipu(["checkpoint", "get", "orders", "--id", "1"]).is_refused().await.complains_of("has no checkpoint 1");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn download_of_a_trailer_skips_earlier_chunks_and_their_lists() {
    const AVERAGE_CHUNK: usize = 256;
    let cluster = Cluster::start(1).await;
    let log = cluster.create("orders").await;
    let size = ChunkSize::new(AVERAGE_CHUNK).expect("in range");
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(size);
    // More chunks than one list has. They repeat, so that few are stored.
    let state = state(1, 16 << 10).repeat(100);
    let checkpoint = checkpoints.put(Offset::ZERO, &state).await.expect("is committed").checkpoint;

    let mut list_bytes = Vec::new();
    for wanted in [0, 1, 5_000, state.len() / 2, state.len() - 1, state.len(), usize::MAX] {
        let (mut download, mut tail) = (checkpoints.download(checkpoint), Vec::new());
        download.skip_to_last(wanted as u64).await.expect("is read");
        let (remaining, wanted) = (download.remaining_bytes(), wanted.min(state.len()));
        assert!((wanted as u64..(wanted + 4 * AVERAGE_CHUNK) as u64).contains(&remaining), "{remaining} for {wanted}");
        list_bytes.push(download.received_bytes());
        if wanted <= state.len() / 2 {
            download.write_to(&mut tail).await.expect("is read");
            assert!(tail.len() as u64 == remaining && state.ends_with(&tail), "the last {wanted} bytes");
        }
    }
    assert!(list_bytes.is_sorted() && list_bytes[1] < list_bytes[4], "{list_bytes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_download_repeats_only_its_last_chunk_and_the_lists() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(ChunkSize::new(16 << 10).expect("in range"));
    let state = state(1, 512 << 10);
    let checkpoint = checkpoints.put(Offset::ZERO, &state).await.expect("is committed").checkpoint;
    let mut interrupted = checkpoints.download(checkpoint);
    // The ends of these chunks in the state.
    let (mut fourth, mut fifth) = (0_usize, 0_usize);
    for _ in 0..5 {
        fourth = fifth;
        fifth += interrupted.next().await.expect("is read").expect("a chunk").len();
    }
    let lists = interrupted.received_bytes() - fifth as u64;
    assert!(lists < 4 << 10, "{lists} bytes were received beyond the five chunks");

    let path = cluster.directory().join("copy");
    for (written, intact) in [(fourth + 1, fourth), (fifth - 1, fourth), (fifth, fifth)] {
        let expected = lists + (state.len() - intact) as u64;
        let (mut download, mut copy) = (checkpoints.download(checkpoint), state[..intact].to_vec());
        assert_eq!(download.resume(&state[..written]).await.expect("is read"), intact as u64);
        download.write_to(&mut copy).await.expect("is read");
        assert_eq!((download.received_bytes(), copy == state), (expected, true));

        fs::write(path.with_extension("partial"), &state[..written]).expect("is written");
        let get = cluster.quipu(["checkpoint", "get", "orders", path.to_str().expect("text"), "--json"]);
        assert_eq!(get.succeeds().await.json()["transferred_bytes"], expected);
        assert!(fs::read(&path).expect("a file") == state);
        fs::remove_file(&path).expect("a file");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_ends_only_an_upload_and_delete_only_a_checkpoint() {
    let cluster = Cluster::start(3).await;
    let checkpoints = cluster.client().checkpoints(&cluster.create("orders").await);
    let command = |verb, id| cluster.quipu(["checkpoint", verb, "orders", id]);
    let first = checkpoints.upload(Offset::ZERO).await.expect("begins");
    command("delete", "1").is_refused().await.complains_of("run quipu checkpoint abort orders 1");
    let committed = first.finish().await.expect("is committed").checkpoint;
    command("abort", "1").is_refused().await.complains_of("upload 1 was already committed");

    let second = checkpoints.upload(Offset::ZERO).await.expect("begins");
    command("abort", "2").succeeds().await.prints("aborted upload 2 of orders\n");
    command("abort", "2").succeeds().await.prints("there is no upload 2 of orders\n");
    let gone = second.finish().await;
    assert!(matches!(gone, Err(CheckpointError::Gone { .. })), "{gone:?}");
    assert_eq!(checkpoints.list().await.expect("a list"), [committed]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn upload_and_download_continue_after_kills_and_need_a_majority() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    // So many chunks need several lists.
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(ChunkSize::new(256).expect("in range"));
    let state = state(1, 640 << 10);
    let mut upload = checkpoints.upload(Offset::ZERO).await.expect("begins");
    for half in state.chunks(320 << 10) {
        upload.write(half).await.expect("is stored");
        let killed = cluster.leader_of("orders").await.kill();
        assert_eq!(checkpoints.list().await.expect("a list"), []);
        killed.start().serves().await;
    }
    let checkpoint = upload.finish().await.expect("is committed").checkpoint;
    cluster.kill_all();
    let [one, other] = [1, 2].map(|number| cluster.node(number).start());
    let (mut download, mut copy) = (checkpoints.download(checkpoint), Vec::new());
    copy.extend(download.next().await.expect("is read").expect("a chunk"));
    cluster.node(3).start().serves().await;
    one.kill();
    download.write_to(&mut copy).await.expect("is read");
    assert!(copy == state);
    other.kill();
    let put = cluster.quipu(["checkpoint", "put", "orders", "--offset", "0", "--timeout", "1"]).input("x");
    assert_eq!(put.run().await.code(), Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_replica_votes_only_with_all_chunks_and_damaged_ones_are_fetched_again() {
    let cluster = Cluster::of(3).setting("storage.scrub_interval_ms", 1_000).start().await;
    let log = cluster.create("orders").await;
    let (id, state) = (cluster.describe("orders").await.log.id, state(1, 4 << 20));
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(ChunkSize::new(16 << 10).expect("in range"));
    let checkpoint = checkpoints.put(Offset::ZERO, &state).await.expect("is committed").checkpoint;
    let all = chunks(cluster.leader_of("orders").await, id);
    let node = cluster.follower_of("orders").await;
    let former = cluster.replica_of("orders", node).await;
    node.kill().erase_data().start().serves().await;
    cluster.is_whole("orders", 3, &[former].into()).await;
    assert_eq!(chunks(node, id), all);

    all_have(&cluster, id, &all).await;
    let paths: Vec<PathBuf> = all.iter().take(2).map(|name| directory(node, id).join(name)).collect();
    let intact: Vec<Vec<u8>> = paths.iter().map(|path| fs::read(path).expect("a chunk")).collect();
    let mut flipped = intact[0].clone();
    flipped[20] ^= 1;
    fs::write(&paths[0], flipped).and_then(|()| fs::remove_file(&paths[1])).expect("is damaged");
    let mut copy = Vec::new();
    checkpoints.download(checkpoint).write_to(&mut copy).await.expect("is read");
    assert!(copy == state);
    eventually("both chunks are restored", async || {
        let found: Vec<Vec<u8>> = paths.iter().filter_map(|path| fs::read(path).ok()).collect();
        if found == intact { Ok(()) } else { Err("they differ".to_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_voter_fetches_a_missed_checkpoint_without_the_copy_rate() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    let id = cluster.describe("orders").await.log.id;
    // At this rate, the checkpoint would take more than three minutes.
    cluster.quipu(["node", "policy", "--copy-rate", "100kB"]).succeeds().await;
    let node = cluster.follower_of("orders").await.kill();
    cluster.client().checkpoints(&log).put(Offset::ZERO, &state(1, 20 << 20)).await.expect("is committed");
    let all = chunks(cluster.leader_of("orders").await, id);

    node.start();
    all_have(&cluster, id, &all).await;
}

/// Size of each checkpoint of [`begin_slow_copies`]. Its copy takes 40 s.
const SLOW_COPY_BYTES: u64 = 4 << 20;

/// Moves logs with checkpoints to `target`, and returns their names once the first copy has begun.
async fn begin_slow_copies(cluster: &Cluster, target: &Node) -> Vec<String> {
    cluster.quipu(["node", "policy", "--copy-rate", "100kB"]).succeeds().await;
    let mut moving = Vec::new();
    for number in 0..18 {
        let name = format!("moving-{number}");
        let log = cluster.create_with(&name, one_replica()).await;
        let home = nodes_of(cluster, &name).await[0];
        if home != target.id().get() {
            let checkpoint = state(number, SLOW_COPY_BYTES);
            cluster.client().checkpoints(&log).put(Offset::ZERO, &checkpoint).await.expect("is committed");
            moving.push((name, home));
        }
    }
    for (name, home) in &moving {
        let (from, to) = (home.to_string(), target.id().to_string());
        cluster.quipu(["log", "move", name, "--from", &from, "--to", &to, "--no-wait"]).succeeds().await;
    }
    let (first, _) = &moving[0];
    let first = cluster.describe(first).await.log.id;
    let has_begun = async || if chunks(target, first).is_empty() { Err("no chunk".to_owned()) } else { Ok(()) };
    eventually("the first copy has begun", has_begun).await;
    moving.into_iter().map(|(name, _)| name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_is_copied_at_the_busy_rate_while_only_its_sender_is_busy() {
    let cluster = Cluster::of(2).setting("server.cores", 1).start().await;
    cluster.quipu(["node", "policy", "--busy-copy-rate-per-core", "100kB"]).succeeds().await;
    let log = cluster.create_with("orders", one_replica()).await;
    cluster.client().checkpoints(&log).put(Offset::ZERO, &state(1, 8 << 20)).await.expect("is committed");
    let id = cluster.describe("orders").await.log.id;
    let home = nodes_of(&cluster, "orders").await[0];
    let (sender, receiver) = (cluster.node(home), cluster.node(3 - home));
    let (from, to) = (sender.id().to_string(), receiver.id().to_string());
    let busy = cluster.create_with("busy", one_replica()).await;
    if nodes_of(&cluster, "busy").await != [home] {
        cluster.quipu(["log", "move", "busy", "--from", &to, "--to", &from]).succeeds().await;
    }
    let larger = state(2, 64 << 20);
    let appender = cluster.keeps_appending_to(busy.as_str()).await;
    appender.acknowledges_more(10).await;

    cluster.quipu(["log", "move", "orders", "--from", &from, "--to", &to, "--no-wait"]).succeeds().await;
    let has_begun = async || if chunks(receiver, id).is_empty() { Err("no chunk".to_owned()) } else { Ok(()) };
    eventually("the copy has begun", has_begun).await;
    // Without the rate, the copy would take less time than this upload of a larger checkpoint.
    cluster.client().checkpoints(&busy).put(Offset::ZERO, &larger).await.expect("is committed");
    assert!(chunks(receiver, id).len() < chunks(sender, id).len(), "the copy has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_copies_do_not_fetch_the_rest_of_their_checkpoints() {
    let cluster = Cluster::of(3).with_http().start().await;
    let target = cluster.node(3);
    let moving = begin_slow_copies(&cluster, target).await;
    for name in &moving {
        cluster.quipu(["log", "move", name, "--cancel"]).succeeds().await;
        let id = cluster.describe(name).await.log.id;
        let is_removed = async || if chunks(target, id).is_empty() { Ok(()) } else { Err("it has some".to_owned()) };
        eventually("the target has no chunks of the log", is_removed).await;
    }
    let fetched = metric(&cluster.http_of(target), "quipu_chunks_fetched_bytes_total").await;
    let all = SLOW_COPY_BYTES * moving.len() as u64;
    assert!(fetched < all / 2, "the target has fetched {fetched} of {all} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_fetches_and_removes_chunks_while_its_node_copies_other_logs_slowly() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create_with("orders", LogConfig::default().keep_checkpoints(1)).await;
    let id = cluster.describe("orders").await.log.id;
    let checkpoints = cluster.client().checkpoints(&log);
    let target = cluster.node(3);
    begin_slow_copies(&cluster, target).await;

    target.kill();
    let missed = checkpoints.put(Offset::ZERO, &state(100, 1 << 20)).await.expect("is committed").checkpoint;
    let of_missed = chunks(cluster.leader_of("orders").await, id);
    target.start();
    all_have(&cluster, id, &of_missed).await;

    // This checkpoint replaces the missed one, at a time when the replica has caught up.
    checkpoints.put(Offset::ZERO, &state(101, 1 << 20)).await.expect("is committed");
    eventually("the root of the missed checkpoint is removed", async || {
        let has_it = chunks(target, id).contains(&missed.root.to_string());
        if has_it { Err("the node has it".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.quipu(["status"]).succeeds().await.shows("moves from node");
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_are_removed_with_their_checkpoint_upload_or_log_unless_an_upload_reuses_them() {
    let cluster = Cluster::start(3).await;
    let config = LogConfig::default().keep_checkpoints(1).trim_to_checkpoint(true);
    let log = cluster.create_with("orders", config).await;
    cluster.quipu(["append", "orders"]).input("a\n".repeat(10)).succeeds().await;
    let (id, leader) = (cluster.describe("orders").await.log.id, cluster.leader_of("orders").await);
    let checkpoints = cluster.client().checkpoints(&log).with_chunk_size(ChunkSize::new(256).expect("in range"));
    let reused = state(1, 32 << 10);
    let first = checkpoints.put(Offset::new(2), &reused).await.expect("is committed").checkpoint;
    let of_first = chunks(leader, id);
    let mut slow = checkpoints.upload(Offset::new(8)).await.expect("begins");
    slow.write(&reused).await.expect("is stored");
    let mut aborted = checkpoints.upload(Offset::new(9)).await.expect("begins");
    aborted.write(&state(3, 32 << 10)).await.expect("is stored");
    aborted.abort().await.expect("ends");
    checkpoints.put(Offset::new(5), &[]).await.expect("is committed");
    assert_eq!(
        cluster.client().offsets(&log, quipu_sdk::Consistency::Linearizable).await.expect("offsets").start().get(),
        5
    );
    eventually("the root of the first checkpoint is removed", async || {
        let has_it = cluster.nodes().iter().any(|node| chunks(node, id).contains(&first.root.to_string()));
        if has_it { Err("a node has it".to_owned()) } else { Ok(()) }
    })
    .await;
    let gone = checkpoints.download(first).next().await;
    assert!(matches!(gone, Err(CheckpointError::Gone { .. })), "{gone:?}");
    assert_eq!(slow.finish().await.expect("is committed").checkpoint.root, first.root);
    all_have(&cluster, id, &of_first).await;

    let down = cluster.follower_of("orders").await.kill();
    cluster.client().delete_log(&log).await.expect("is deleted");
    down.start().serves().await;
    eventually("the directories are removed", async || {
        cluster
            .nodes()
            .iter()
            .find(|node| directory(node, id).exists())
            .map_or(Ok(()), |node| Err(format!("node {}", node.id())))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn download_beyond_the_limit_on_file_sizes_fails_with_a_message() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "orders", "--replicas", "1"]).succeeds().await;
    cluster.quipu(["checkpoint", "put", "orders", "--offset", "0"]).input(state(1, 1 << 20)).succeeds().await;

    let copy = cluster.directory().join("copy");
    let limited = format!("ulimit -f 100 && exec '{}' checkpoint get orders '{}'", quipu().display(), copy.display());
    let download = Command::program("sh", ["-c", &limited]).variable("QUIPU_BOOTSTRAP", &cluster.bootstrap());
    download.run().await.exits_with(1).complains_of("File too large");
}
