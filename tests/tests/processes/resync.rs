//! Resync sessions, from the command line and from the SDK.

use std::fs;
use std::time::Duration;

use quipu_sdk::{ChunkSize, LogConfig, Offset, ProducerConfig, ResyncConfig, ResyncEvent, ResyncPhase, system};
use quipu_tests::{Cluster, Finished, TIMEOUT, eventually, metric};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::checkpoints::state;

async fn resync(cluster: &Cluster) -> Finished {
    let directory = cluster.directory().join("state");
    cluster.quipu(["resync", "orders", "--state", directory.to_str().expect("text")]).run().await
}

/// Offsets of the records that a run has printed.
fn offsets(run: Finished) -> Vec<u64> {
    run.exits_with(0).text().lines().map(offset).collect()
}

/// Offset of a printed record.
fn offset(line: &str) -> u64 {
    serde_json::from_str::<serde_json::Value>(line).expect("JSON")["offset"].as_u64().expect("an offset")
}

/// Content of the state's file `position`.
fn position(cluster: &Cluster) -> serde_json::Value {
    serde_json::from_slice(&fs::read(cluster.directory().join("state/position")).expect("a file")).expect("JSON")
}

async fn append(cluster: &Cluster, lines: &str) {
    cluster.quipu(["append", "orders"]).input(lines).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_continues_at_its_position_and_takes_a_checkpoint_if_that_is_needed() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    append(&cluster, "a\nb\n").await;
    let read = cluster.quipu(["read", "orders", "--format", "json"]).succeeds().await;
    resync(&cluster).await.exits_with(0).prints(read.bytes());
    append(&cluster, "c\nd\ne\n").await;
    let (state, directory) = (state(1, 1 << 20), cluster.directory().join("state"));
    let put = async |offset| {
        cluster.quipu(["checkpoint", "put", "orders", "--offset", offset]).input(&state).succeeds().await
    };
    put("4").await;
    assert_eq!(offsets(resync(&cluster).await), [2, 3, 4], "the records are smaller than the checkpoint");
    assert!(offsets(resync(&cluster).await).is_empty() && !directory.join("checkpoint").exists());

    append(&cluster, "f\ng\nh\n").await;
    cluster.quipu(["log", "trim", "orders", "--to", "6", "--force", "--yes"]).succeeds().await;
    resync(&cluster).await.exits_with(1).complains_of("cannot catch up: offset 5 is needed, the log starts at 6");
    put("7").await;
    assert_eq!(offsets(resync(&cluster).await), [7]);
    assert!(fs::read(directory.join("checkpoint")).expect("a file") == state);
    let saved = position(&cluster);
    assert_eq!([&saved["checkpoint_offset"], &saved["next"]], [7, 8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_follows_the_log_without_a_gap_or_a_repeat_and_saves_its_position() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    append(&cluster, "a\nb\n").await;
    let directory = cluster.directory().join("state");
    let mut child =
        cluster.quipu(["resync", "orders", "--state", directory.to_str().expect("text"), "--follow"]).spawn();
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let mut next = async || {
        let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await.expect("it prints or ends");
        line.expect("a pipe").as_deref().map(offset)
    };
    assert_eq!([next().await, next().await], [Some(0), Some(1)]);
    append(&cluster, "c\nd\n").await;
    assert_eq!([next().await, next().await], [Some(2), Some(3)]);
    cluster.leader_of("orders").await.kill();
    append(&cluster, "e\n").await;
    assert_eq!(next().await, Some(4));
    eventually("the position is saved while the command runs", async || {
        let saved = position(&cluster);
        if saved["next"] == 5 { Ok(()) } else { Err(saved.to_string()) }
    })
    .await;

    append(&cluster, "f\n").await;
    assert_eq!(next().await, Some(5));
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    kill_process(pid, Signal::TERM).expect("it can be signalled");
    assert_eq!(next().await, None);
    assert_eq!(child.wait().await.expect("a child can be awaited").code(), Some(0));
    append(&cluster, "g\n").await;
    assert_eq!(offsets(resync(&cluster).await), [6]);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_command_fails_and_ends_although_its_output_is_not_read() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    // More than a pipe holds.
    append(&cluster, &"a\n".repeat(50_000)).await;
    let directory = cluster.directory().join("state");
    let mut child = cluster.quipu(["resync", "orders", "--state", directory.to_str().expect("text")]).spawn();
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    assert_eq!(lines.next_line().await.expect("a pipe").as_deref().map(offset), Some(0));
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    kill_process(pid, Signal::TERM).expect("it can be signalled");
    let ended = tokio::time::timeout(TIMEOUT, child.wait()).await.expect("it ends");
    assert_eq!(ended.expect("a child can be awaited").code(), Some(4));
    let mut printed = 1;
    while lines.next_line().await.expect("a pipe").is_some_and(|line| line.ends_with('}')) {
        printed += 1;
    }
    let rest = offsets(resync(&cluster).await);
    assert!(rest[0] <= printed && rest.last() == Some(&49_999), "{printed} were printed, then {} on", rest[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn own_position_is_saved_after_a_checkpoint_but_not_after_records() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    append(&cluster, "a\nb\n").await;
    let directory = cluster.directory().join("state");
    let arguments = ["resync", "orders", "--state", directory.to_str().expect("text"), "--own-position"];
    let printed = async || offsets(cluster.quipu(arguments).run().await);
    assert_eq!([printed().await, printed().await], [[0, 1], [0, 1]]);

    let own =
        serde_json::json!({ "cluster": position(&cluster)["cluster"], "log": position(&cluster)["log"], "next": 1 });
    fs::write(directory.join("position"), own.to_string()).expect("is written");
    assert_eq!(printed().await, [1]);
    assert_eq!(position(&cluster), own);

    append(&cluster, "c\nd\n").await;
    cluster.quipu(["checkpoint", "put", "orders", "--offset", "3"]).input("state").succeeds().await;
    cluster.quipu(["log", "trim", "orders", "--to", "3"]).succeeds().await;
    assert_eq!(printed().await, [3]);
    let saved = position(&cluster);
    assert_eq!([&saved["checkpoint_offset"], &saved["next"]], [3, 3]);
}

/// A node is busy from the heartbeat after a write on, and 512 KiB then take about 500 ms at the rate. Without the
/// limit they take a few milliseconds.
#[tokio::test(flavor = "multi_thread")]
async fn background_reads_of_records_and_chunks_are_limited_after_a_write() {
    const LIMITED: Duration = Duration::from_millis(400);
    let cluster = Cluster::of(1).setting("server.background_read_bytes_per_second", 1 << 20).with_http().start().await;
    let (log, client, clock) = (cluster.create("orders").await, cluster.client(), system::environment().clock);
    let (state, producer) =
        (state(1, 512 << 10), client.producer(&log, ProducerConfig::default()).expect("a producer"));
    for value in state.chunks(32 << 10) {
        producer.append(vec![producer.record(value.to_vec())]).await.expect("is appended");
    }
    // Succeeds if a session after a write is as slow as the rate demands.
    let write_and_resync = async || {
        let config = ResyncConfig::new("cache".parse().expect("a name")).follow(false);
        let (mut session, began) = (client.resync(&log, None, config).await.expect("a plan"), clock.monotonic());
        producer.append(vec![producer.record("write")]).await.expect("is appended");
        while let Some(event) = session.next().await.expect("an event") {
            if let ResyncEvent::Checkpoint(mut download) = event {
                download.write_to(tokio::io::sink()).await.expect("is read");
            }
        }
        let took = clock.monotonic().saturating_sub(began);
        if took >= LIMITED { Ok(()) } else { Err(format!("a session took {took:?}")) }
    };
    eventually("reads of records are limited", &write_and_resync).await;

    let checkpoints = client.checkpoints(&log).with_chunk_size(ChunkSize::new(32 << 10).expect("in range"));
    checkpoints.put(Offset::new(16), &state).await.expect("is committed");
    eventually("reads of chunks are limited", &write_and_resync).await;
    let counted = metric(&cluster.http_of(cluster.node(1)), "quipu_background_read_bytes_total").await;
    assert!(counted >= 1 << 20, "{counted} bytes were background reads");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_has_diverged_is_refused_with_the_offset() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    append(&cluster, "a\nb\nc\n").await;
    offsets(resync(&cluster).await);
    let path = cluster.directory().join("state/position");
    let saved = fs::read_to_string(&path).expect("a position");
    let refused = [
        (saved.replace(r#""next":3"#, r#""next":2"#), "its record at offset 1 has another hash"),
        (saved.replace(r#""next":3"#, r#""next":4"#), "it is at offset 4, and the log ends at 3"),
        (saved[1..].to_owned(), "expected JSON such as"),
    ];
    for (position, complaint) in refused {
        fs::write(&path, &position).expect("is written");
        resync(&cluster).await.exits_with(1).prints("").complains_of(complaint);
        assert_eq!(fs::read_to_string(&path).expect("a position"), position);
    }
    fs::write(&path, saved).expect("is written");
    cluster.client().delete_log(&log).await.expect("is deleted");
    cluster.create("orders").await;
    append(&cluster, "a\nb\nc\nd\n").await;
    resync(&cluster).await.exits_with(1).prints("").complains_of("the log of that name has the id");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_reads_from_followers_plans_again_after_a_deletion_and_is_listed() {
    let cluster = Cluster::of(3).with_http().start().await;
    let log = cluster.create_with("orders", LogConfig::default().keep_checkpoints(1)).await;
    cluster.quipu(["append", "orders"]).input("a\n".repeat(10)).succeeds().await;
    let (client, leader) = (cluster.client(), cluster.leader_of("orders").await);
    client.checkpoints(&log).put(Offset::new(3), &state(1, 1 << 20)).await.expect("is committed");
    // The name needs escapes in metrics.
    let name = r#"cache "1" \ eu"#;
    let mut session =
        client.resync(&log, None, ResyncConfig::new(name.parse().expect("a name"))).await.expect("a plan");
    let Ok(Some(ResyncEvent::Checkpoint(mut download))) = session.next().await else { panic!("no checkpoint") };
    let first = download.next().await.expect("is read").expect("a chunk").len() as u64;
    let progress = session.progress();
    assert_eq!(
        (progress.phase, progress.total_bytes - progress.done_bytes),
        (ResyncPhase::Checkpoint, session.plan().bytes() - first)
    );
    assert_eq!(session.position(), None);

    client.checkpoints(&log).put(Offset::new(8), b"newer").await.expect("is committed");
    let Ok(Some(ResyncEvent::Checkpoint(mut download))) = session.next().await else { panic!("no checkpoint") };
    let full = tokio::fs::File::create("/dev/full").await.expect("a device");
    download.write_to(full).await.expect_err("there is no space");
    download.write_to(Vec::new()).await.expect_err("a chunk is lost");
    let Ok(Some(ResyncEvent::Checkpoint(mut download))) = session.next().await else { panic!("no checkpoint") };
    let mut state = Vec::new();
    download.write_to(&mut state).await.expect("is read");
    assert_eq!((&state[..], session.position().map(|position| position.next.get())), (&b"newer"[..], Some(8)));
    let mut events = Vec::new();
    while events.len() < 4 {
        events.push(match session.next().await.expect("an event") {
            Some(ResyncEvent::Record(record)) => Some(record.offset.get()),
            Some(ResyncEvent::CaughtUp) => {
                append(&cluster, "live\n").await;
                None
            }
            _ => panic!("another event after {events:?}"),
        });
    }
    assert_eq!(events, [Some(8), Some(9), None, Some(10)]);
    assert_eq!(metric(&cluster.http_of(leader), "quipu_background_read_bytes_total").await, 0);

    let listed = cluster.quipu(["resync", "list", "--json"]).succeeds().await.json();
    assert_eq!([&listed["name"], &listed["phase"]], [name, "live"]);
    assert_eq!([&listed["next"], &listed["lag"]], [11, 0]);
    let series = r#"quipu_resync_lag_records{log="orders",session="cache \"1\" \\ eu"}"#;
    assert_eq!(metric(&cluster.http_of(leader), series).await, 0);
    drop(session);
    eventually("the session is not listed any more", async || {
        match &client.resync_sessions().await.expect("a list")[..] {
            [] => Ok(()),
            listed => Err(format!("{listed:?}")),
        }
    })
    .await;
}
