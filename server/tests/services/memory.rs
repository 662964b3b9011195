//! The requests of gRPC clients stay within the node's memory for appends.

use std::convert::Infallible;
use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use quipu_protocol::v1;
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_raft::Gauge;
use quipu_sdk::{Client, ClientConfig, ProducerConfig};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

use crate::appends::Stream;
use crate::batches::batch;
use crate::node::{LOG, Node, config_with, environment_with_clock, kind, within};

const BUFFER_BYTES: u64 = 1 << 20;

/// Number of calls that may wait on a node with so little memory.
const PLACES: usize = 8;

async fn small_node() -> Node {
    Node::with_log_as(config_with(1, &[("server.append_buffer_bytes", BUFFER_BYTES)])).await
}

fn request_of(bytes: usize) -> v1::AppendRequest {
    v1::AppendRequest { log: LOG.to_owned(), batch: batch(&[&"x".repeat(bytes)]), ..v1::AppendRequest::default() }
}

async fn append_large(mut records: RecordsClient) -> Result<(), Kind> {
    let answer = records.append_one(request_of(900_000)).await;
    answer.map(drop).map_err(|status| kind(&status))
}

/// Begins a call with a message of `length` bytes, and sends none of them. The call ends when the sender is dropped.
async fn stall(node: &Node, length: u32) -> (oneshot::Sender<()>, impl Future<Output = Status> + use<>) {
    let (end, ended) = oneshot::channel();
    let prefix = Bytes::from_iter([0].into_iter().chain(length.to_be_bytes()));
    let frames = stream::iter([Ok::<_, Infallible>(Frame::data(prefix))]).chain(stream::pending().take_until(ended));
    let request = http::Request::post("/quipu.v1.Records/AppendOne").header("content-type", "application/grpc");
    let request = request.body(Body::new(StreamBody::new(frames))).expect("a request");
    let mut channel = node.channel();
    poll_fn(|cx| channel.poll_ready(cx)).await.expect("a channel");
    let response = channel.call(request);
    let status = async move {
        let _open = channel;
        Status::from_header_map(response.await.expect("a response").headers()).expect("a status")
    };
    (end, status)
}

/// Uses up the node's memory with a stalled call.
async fn fill_memory(node: &Node) -> (oneshot::Sender<()>, impl Future<Output = Status> + use<>) {
    let stalled = stall(node, 2 << 20).await;
    let is_reserved = |gauge: &Gauge| gauge.name == "append-stream-bytes" && gauge.value >= BUFFER_BYTES;
    within(async {
        while !node.server.footprint().iter().any(is_reserved) {
            tokio::task::yield_now().await;
        }
    })
    .await;
    stalled
}

/// Sends a large append with each of `clients` while the memory is used up. Checks that only `waiting` of them wait.
async fn only_some_wait(node: &Node, clients: Vec<RecordsClient>, waiting: usize) {
    let (end_stall, _stalled) = fill_memory(node).await;
    let mut calls: FuturesUnordered<_> = clients.into_iter().map(append_large).collect();
    while calls.len() > waiting {
        let outcome = within(calls.next()).await;
        assert!(matches!(outcome, Some(Err(Kind::Overloaded(_)))), "{outcome:?}");
    }
    let small = node.append(LOG, batch(&["a"])).await.expect("a small append needs no reservation");
    assert_eq!(small.start, 0);

    drop(end_stall);
    assert_eq!(within(calls.collect::<Vec<_>>()).await, vec![Ok(()); waiting]);
}

#[tokio::test]
async fn large_requests_wait_for_memory_until_the_places_are_taken() {
    let node = small_node().await;
    only_some_wait(&node, (0..PLACES + 4).map(|_| node.records()).collect(), PLACES).await;
}

#[tokio::test]
async fn waiting_requests_leave_a_part_of_their_connection_free() {
    let node = small_node().await;
    only_some_wait(&node, vec![node.records(); PLACES], 3).await;
}

#[tokio::test]
async fn stream_without_a_place_gets_refusals_and_stays_open() {
    const APPENDS: usize = 200;
    let node = small_node().await;
    let _stalled = fill_memory(&node).await;
    let mut waiting: FuturesUnordered<_> = (0..=PLACES).map(|_| append_large(node.records())).collect();
    within(waiting.next()).await.expect("a call").expect_err("the places are taken");

    let mut stream = Stream::open(&node).await;
    for _ in 0..APPENDS {
        stream.ask(request_of(1)).await;
    }
    let mut refused = 0;
    for _ in 0..APPENDS {
        if let (_, Outcome::Error(error)) = stream.answer().await {
            assert!(matches!(error.kind, Some(Kind::Overloaded(_))), "{error:?}");
            refused += 1;
        }
    }
    assert!((1..APPENDS).contains(&refused), "{refused}");
    assert_eq!(node.end().await, (APPENDS - refused) as u64);
}

#[tokio::test]
async fn more_producers_than_places_append_each_record_once() {
    const PRODUCERS: usize = 3 * PLACES;
    const RECORDS: usize = 4;
    let node = small_node().await;
    let produce = async || {
        let client = Client::new(ClientConfig::new(["node:1"]), node.environment.clone()).expect("a client");
        let producer = client.producer(&LOG.parse().expect("a name"), ProducerConfig::default()).expect("a producer");
        let appends = (0..RECORDS).map(|_| producer.append(vec![producer.record("x".repeat(300_000))]));
        futures_util::future::try_join_all(appends).await.expect("all are acknowledged");
    };
    within(futures_util::future::join_all((0..PRODUCERS).map(|_| produce()))).await;
    assert_eq!(node.end().await, (PRODUCERS * RECORDS) as u64);
}

#[tokio::test]
async fn stalled_request_loses_its_memory() {
    let (clock, environment) = environment_with_clock();
    let config = config_with(1, &[("server.append_buffer_bytes", BUFFER_BYTES)]);
    let node = Node::start_in(environment, config).await.having(v1::LogConfig::default()).await;
    let (_open, stalled) = fill_memory(&node).await;
    clock.advance(Duration::from_secs(21));
    let status = within(stalled).await;
    assert!(status.message().contains("arrives too slowly"), "{status:?}");
    assert!(node.server.footprint().iter().all(|gauge| gauge.name != "append-stream-bytes" || gauge.value == 0));
}

#[tokio::test]
async fn request_that_cannot_fit_is_refused_before_it_arrives() {
    let node = small_node().await;
    let (_open, stalled) = stall(&node, 9 << 20).await;
    let too_large =
        v1::TooLarge { bound: "max_message_bytes".to_owned(), limit: (8 << 20) + (64 << 10), actual: 9 << 20 };
    assert_eq!(kind(&within(stalled).await), Kind::TooLarge(too_large));
}

#[tokio::test]
async fn small_messages_that_stall_count_for_the_memory() {
    const LENGTH: u32 = 60_000;
    let node = small_node().await;
    let mut stalled = Vec::new();
    let mut refusals = FuturesUnordered::new();
    for _ in 0..2 * BUFFER_BYTES / u64::from(LENGTH) {
        let (open, status) = stall(&node, LENGTH).await;
        stalled.push(open);
        refusals.push(status);
    }
    let first = within(refusals.next()).await.expect("a call");
    assert!(matches!(kind(&first), Kind::Overloaded(_)), "{first:?}");
}
