//! `quipu append`: where it stops, and the records that it leaves in the log.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::Timestamp;
use quipu_sdk::{Header, LogConfig, ProducerConfig, Record};
use quipu_tests::{Cluster, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Time for which a process that must not end is watched.
const WATCHED_FOR: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
async fn append_ends_at_the_first_refused_line_and_can_be_continued_from_there() {
    let cluster = Cluster::start(1).await;
    let config = LogConfig::default().max_batch_bytes(1 << 10);
    cluster.create_with("orders", config).await;
    // Many more lines follow the bad one than are in flight at a time.
    let mut lines: Vec<String> = (0..5_000).map(|line| format!("line {line}")).collect();
    lines[100] = "x".repeat(2_000);
    let append = cluster.quipu(["append", "orders", "--batch-records", "1"]).input(lines.join("\n"));
    let refused = append.is_refused().await.complains_of("max_batch_bytes");
    refused.mentions("100 records were appended at 0..100, and none from line 101 on");
    cluster.each_replica_reads("orders").await.equals(&lines[..100]);

    lines.remove(100);
    // Together they exceed the limit of a batch, and are sent in several.
    let rest = cluster.quipu(["append", "orders"]).input(lines[100..].join("\n"));
    rest.succeeds().await.prints("appended 4,899 records at 100..4999\n");
    cluster.each_replica_reads("orders").await.equals(&lines);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_line_ends_an_append_after_all_lines_before_it() {
    let cluster = Cluster::start(1).await;
    cluster.create("orders").await;
    let append = |input: &'static str| cluster.quipu(["append", "orders", "--key-separator", "="]).input(input);
    let refused = append("a=1\nb=2\nc\nd=4\n").is_refused().await.complains_of("line 3: no key separator \"=\"");
    refused.mentions("2 records were appended at 0..2, and none from line 3 on");
    append("c=\n=4\n").succeeds().await.prints("appended 2 records at 2..4\n");
    cluster.each_replica_reads("orders").await.equals(["1", "2", "", "4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_timestamp_ends_an_append_at_its_own_line() {
    let cluster = Cluster::start(1).await;
    let config = LogConfig::default().max_timestamp_after_ms(60_000);
    cluster.create_with("orders", config).await;
    let append = |lines: &[&str]| cluster.quipu(["append", "orders", "--format", "json"]).input(lines.join("\n"));
    // A batch contains several lines.
    let too_new = r#"{"timestamp":9000000000000000,"value":"dGhyZWU="}"#;
    let lines = [r#"{"value":"b25l"}"#, r#"{"value":"dHdv"}"#, too_new, r#"{"value":"Zm91cg=="}"#];
    let refused = append(&lines).is_refused().await.complains_of("max_timestamp_after_ms");
    refused.mentions("2 records were appended at 0..2, and none from line 3 on");
    append(&lines[2..]).is_refused().await.complains_of("line 1: the log rejected the batch");
    append(&lines[3..]).succeeds().await.prints("appended 1 record at 2..3\n");
    cluster.each_replica_reads("orders").await.equals(["one", "two", "four"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_can_be_copied_record_by_record() {
    let cluster = Cluster::start(1).await;
    let original = cluster.create("original").await;
    cluster.create("copy").await;
    let bytes = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
    let header = |key: &str, value| Header { key: key.to_owned(), value };
    let record = |timestamp, key, value, headers| Record { timestamp: Timestamp::new(timestamp), key, value, headers };
    let records = [
        record(1_790_000_000_123, bytes(b"key"), bytes(b"value"), vec![]),
        // Neither keys nor values, and empty ones.
        record(1_790_000_000_122, bytes(b"deleted"), None, vec![]),
        record(0, None, None, vec![]),
        record(1, bytes(b""), bytes(b""), vec![]),
        // Bytes that are no text.
        record(2, bytes(b"\0\xff\n"), bytes(b"\r\n\"\\\xf0\x28"), vec![]),
        record(
            3,
            None,
            bytes(b"x"),
            vec![header("a", bytes(b"\x80")), header("a", None), header("ü \"\n", bytes(b""))],
        ),
    ];
    let producer = cluster.client().producer(&original, ProducerConfig::default()).expect("a producer");
    // Written in several batches.
    for batch in records.chunks(4) {
        producer.append(batch.to_vec()).await.expect("acknowledged");
    }

    let read = async |log: &str| {
        let read = cluster.quipu(["read", log, "--format", "json"]).succeeds().await;
        read.text().to_owned()
    };
    let printed = read("original").await;
    assert_eq!(printed.lines().count(), records.len());
    let append = cluster.quipu(["append", "copy", "--format", "json"]).input(&printed);
    append.succeeds().await.prints(format!("appended {} records at 0..{}\n", records.len(), records.len()));
    assert_eq!(read("copy").await, printed);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_signals_from_timeout_are_one_request_to_end() {
    let cluster = Cluster::of(1).stallable().start().await;
    cluster.create("orders").await;
    let mut append = cluster.quipu(["append", "orders"]).spawn_fed();
    let mut input = append.stdin.take().expect("a pipe");
    input.write_all(b"one\n").await.expect("it reads");
    eventually("the first line is appended", async || match cluster.describe("orders").await.range.end().get() {
        1 => Ok(()),
        end => Err(format!("the log ends at {end}")),
    })
    .await;

    // The second line stays in flight.
    let held = cluster.stall(cluster.node(1));
    input.write_all(b"two\n").await.expect("it reads");
    held.hangs().await;
    let pid = append.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    for _ in 0..2 {
        kill_process(pid, Signal::TERM).expect("it runs");
    }
    let ended = tokio::time::timeout(WATCHED_FOR, append.wait()).await;
    assert!(ended.is_err(), "it did not wait for the second line: {ended:?}");
    drop(held);
    let mut printed = String::new();
    append.stdout.take().expect("a pipe").read_to_string(&mut printed).await.expect("text");
    let status = append.wait().await.expect("it can be awaited");
    assert_eq!(status.code(), Some(0), "{printed}");
    assert!(printed.starts_with("appended "), "{printed}");
}
