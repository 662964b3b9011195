//! The Read stream and the offsets.

use quipu_protocol::v1::read_request::{End, From, Start};
use quipu_protocol::v1::{self, Consistency};
use tonic::Streaming;

use crate::batches::{batch, batch_of, values};
use crate::node::{LOG, Node, config_with, within};

fn read(from: From) -> v1::ReadRequest {
    v1::ReadRequest { log: LOG.to_owned(), from: Some(from), ..v1::ReadRequest::default() }
}

async fn start(node: &Node, request: v1::ReadRequest) -> Streaming<v1::ReadResponse> {
    within(node.records().read(request)).await.expect("the read is taken").into_inner()
}

/// Returns all records of a read.
async fn all(node: &Node, request: v1::ReadRequest) -> Vec<(u64, String)> {
    let mut stream = start(node, request).await;
    let mut found = Vec::new();
    while let Some(answer) = within(stream.message()).await.expect("no error") {
        found.extend(values(&answer.batches));
    }
    found
}

async fn node_with(batches: &[&[&str]]) -> Node {
    let node = Node::with_log().await;
    for values in batches {
        node.append(LOG, batch(values)).await.expect("is appended");
    }
    node
}

fn numbered(values: &[(u64, &str)]) -> Vec<(u64, String)> {
    values.iter().map(|&(offset, value)| (offset, value.to_owned())).collect()
}

#[tokio::test]
async fn read_returns_the_appended_records_and_ends() {
    let node = node_with(&[&["a", "b"], &["c"], &["d", "e"]]).await;
    let everything = numbered(&[(0, "a"), (1, "b"), (2, "c"), (3, "d"), (4, "e")]);
    assert_eq!(all(&node, read(From::Start(Start {}))).await, everything);
    assert_eq!(all(&node, read(From::Offset(2))).await, everything[2..]);
    assert_eq!(all(&node, read(From::Offset(5))).await, []);
    assert_eq!(all(&node, read(From::End(End {}))).await, []);
    let local = v1::ReadRequest { consistency: Consistency::Local.into(), ..read(From::Start(Start {})) };
    assert_eq!(all(&node, local).await, everything);
}

#[tokio::test]
async fn read_returns_whole_batches_up_to_its_record_count() {
    let node = node_with(&[&["a", "b"], &["c"], &["d", "e"]]).await;
    let bounded = |from, max_records| v1::ReadRequest { max_records, ..read(From::Offset(from)) };
    // The reader skips records: the first batch begins before the offset, and the last one ends
    // after the count.
    assert_eq!(all(&node, bounded(1, 3)).await, numbered(&[(0, "a"), (1, "b"), (2, "c"), (3, "d"), (4, "e")]));
    assert_eq!(all(&node, bounded(0, 2)).await, numbered(&[(0, "a"), (1, "b")]));
    assert_eq!(all(&node, bounded(0, u64::MAX)).await.len(), 5);
}

#[tokio::test]
async fn first_answer_of_a_read_has_the_start_position() {
    let node = node_with(&[&["a", "b"]]).await;
    let mut stream = start(&node, v1::ReadRequest { follow: true, ..read(From::End(End {})) }).await;
    let first = within(stream.message()).await.expect("no error").expect("an answer");
    assert_eq!((first.batches.len(), first.start, first.end, first.next), (0, 0, 2, 2));
}

#[tokio::test]
async fn following_read_returns_later_appends_up_to_its_count() {
    let node = node_with(&[&["a"]]).await;
    let mut stream = start(&node, v1::ReadRequest { follow: true, max_records: 3, ..read(From::Offset(0)) }).await;
    let mut found = Vec::new();
    for later in ["b", "c"] {
        let answer = within(stream.message()).await.expect("no error").expect("an answer");
        found.extend(values(&answer.batches));
        node.append(LOG, batch(&[later])).await.expect("is appended");
    }
    while let Some(answer) = within(stream.message()).await.expect("no error") {
        found.extend(values(&answer.batches));
    }
    assert_eq!(found, numbered(&[(0, "a"), (1, "b"), (2, "c")]));
}

#[tokio::test]
async fn answer_of_a_read_has_a_size_limit_and_at_least_one_batch() {
    let node = node_with(&[&["a"], &["b"], &["c"]]).await;
    let mut stream = start(&node, v1::ReadRequest { max_bytes: 1, ..read(From::Offset(0)) }).await;
    let mut sizes = Vec::new();
    while let Some(answer) = within(stream.message()).await.expect("no error") {
        sizes.push(answer.batches.len());
    }
    assert_eq!(sizes, [1, 1, 1]);
}

#[tokio::test]
async fn background_reads_are_complete_and_only_some_read_ahead() {
    let node = Node::with_log_as(config_with(1, &[("server.background_read_bytes_per_second", 1 << 30)])).await;
    // Much more than the window of a stream, so that a reader that waits stays in the middle.
    for _ in 0..100 {
        node.append(LOG, batch_of(100_000)).await.expect("is appended");
    }
    let gauge =
        || node.server.footprint().into_iter().find(|gauge| gauge.name == "read-ahead-readers").expect("a gauge");
    let mut streams = Vec::new();
    for _ in 0..gauge().bound + 2 {
        let mut stream = start(&node, v1::ReadRequest { background: true, ..read(From::Offset(0)) }).await;
        let first = within(stream.message()).await.expect("no error");
        streams.push((stream, first));
    }
    assert_eq!(gauge().value, gauge().bound);
    for (mut stream, mut answer) in streams.into_iter().rev() {
        let mut offsets = Vec::new();
        while let Some(v1::ReadResponse { batches, next, .. }) = answer {
            offsets.extend(batches.iter().map(|batch| batch.base_offset().expect("a batch").get()));
            assert_eq!(next, offsets.len() as u64);
            answer = within(stream.message()).await.expect("no error");
        }
        assert_eq!(offsets, (0..100).collect::<Vec<_>>());
    }
    assert_eq!(gauge().value, 0);
}

#[tokio::test]
async fn offsets_are_linearizable_or_local() {
    let node = node_with(&[&["a", "b"]]).await;
    for consistency in [Consistency::Unspecified, Consistency::Linearizable, Consistency::Local] {
        let offsets = node.offsets_of(LOG, consistency).await.expect("the offsets");
        assert_eq!((offsets.start, offsets.end), (0, 2), "{consistency:?}");
    }
}

#[tokio::test]
#[ignore = "long: scale"]
async fn thousands_of_readers_at_old_offsets_wait_for_the_disk_and_none_fails() {
    const CONNECTIONS: u64 = 8;
    const READERS: u64 = 5000;
    let node = Node::with_log_as(config_with(1, &[("journal.tail_cache_bytes", 1 << 20)])).await;
    node.append(LOG, batch(&["a"])).await.expect("is appended");
    for _ in 0..4 {
        // Removes the first record from the cache.
        node.append(LOG, batch_of(500_000)).await.expect("is appended");
    }
    node.disk.hold();
    let local = Consistency::Local.into();
    let request = v1::ReadRequest { max_records: 1, max_bytes: 1, consistency: local, ..read(From::Offset(0)) };
    let mut streams = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut records = node.records();
        for _ in 0..READERS / CONNECTIONS {
            streams.push(within(records.read(request.clone())).await.expect("the read is taken").into_inner());
        }
    }
    let waiting = || {
        let footprint = node.server.footprint();
        let gauge = footprint.into_iter().find(|gauge| gauge.name == "waiting-client-reads").expect("it is reported");
        assert!(!gauge.is_over(), "{gauge:?}");
        gauge.value
    };
    within(async {
        // All but a few, which the disk works on.
        while waiting() < READERS - 10 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    node.disk.release();
    for mut stream in streams {
        let answer = within(stream.message()).await.expect("no error").expect("an answer");
        assert_eq!(values(&answer.batches), numbered(&[(0, "a")]));
    }
    assert_eq!(waiting(), 0);
}

#[tokio::test]
async fn open_streams_let_a_log_sleep_and_continue_afterwards() {
    let node = Node::with_log_as(config_with(1, &[("raft.sleep_after_ms", 100)])).await;
    let mut tail = start(&node, v1::ReadRequest { follow: true, ..read(From::Offset(0)) }).await;
    within(tail.message()).await.expect("the reader's position");
    let (requests, sent) = tokio::sync::mpsc::unbounded_channel();
    let sent = futures_util::stream::unfold(sent, |mut sent| async { Some((sent.recv().await?, sent)) });
    let mut answers = within(node.records().append(sent)).await.expect("a stream").into_inner();
    let asleep = async || while node.described().await.replicas[0].state() != v1::replica_description::State::Asleep {};
    for offset in 0..3 {
        within(asleep()).await;
        let append = v1::AppendRequest { log: LOG.to_owned(), batch: batch(&["a"]), ..v1::AppendRequest::default() };
        requests.send(append).expect("the stream is open");
        let outcome = within(answers.message()).await.expect("no error").expect("an answer").outcome;
        assert!(matches!(outcome, Some(v1::append_response::Outcome::Appended(_))), "{outcome:?}");
        let records = within(tail.message()).await.expect("no error").expect("an answer");
        assert_eq!(values(&records.batches), numbered(&[(offset, "a")]));
    }
    within(asleep()).await;
    let local = v1::ReadRequest { consistency: Consistency::Local.into(), ..read(From::Offset(0)) };
    assert_eq!(all(&node, v1::ReadRequest { max_age_ms: Some(5_000), ..local }).await.len(), 3);
}
