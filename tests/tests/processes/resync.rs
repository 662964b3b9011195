//! Resync sessions, from the command line and from the SDK.

use std::fs;

use quipu_sdk::{LogConfig, Offset, ResyncConfig, ResyncEvent, ResyncPhase};
use quipu_tests::{Cluster, Finished, eventually, metric};

use crate::checkpoints::state;

async fn resync(cluster: &Cluster) -> Finished {
    let directory = cluster.directory().join("state");
    cluster.quipu(["resync", "orders", "--state", directory.to_str().expect("text")]).run().await
}

/// Offsets of the records that a run has printed.
fn offsets(run: Finished) -> Vec<u64> {
    let offset =
        |line| serde_json::from_str::<serde_json::Value>(line).expect("JSON")["offset"].as_u64().expect("an offset");
    run.exits_with(0).text().lines().map(offset).collect()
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
    cluster.quipu(["log", "trim", "orders", "--to", "6", "--force"]).succeeds().await;
    resync(&cluster).await.exits_with(1).complains_of("cannot catch up: offset 5 is needed, the log starts at 6");
    put("7").await;
    assert_eq!(offsets(resync(&cluster).await), [7]);
    assert!(fs::read(directory.join("checkpoint")).expect("a file") == state);
    let position: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join("position")).expect("a file")).expect("JSON");
    assert_eq!([&position["checkpoint_offset"], &position["next"]], [7, 8]);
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
    let log = cluster.create_with("orders", LogConfig { keep_checkpoints: Some(1), ..LogConfig::default() }).await;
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
    assert_eq!((&state[..], session.position().map(|it| it.next.get())), (&b"newer"[..], Some(8)));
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
