//! Life of a node: start, service, shutdown, failure.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::read_request::{From, Start};
use quipu_server::Server;
use quipu_storage::MemoryDisk;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;

use crate::batches::batch;
use crate::node::{LOG, Node, config, environment_with_clock, kind, outside, within};

#[tokio::test]
async fn health_is_reported_for_the_node_and_each_service() {
    let node = Node::start().await;
    for service in ["", "quipu.v1.Records", "quipu.v1.Cluster", "quipu.v1.Operator", "quipu.peer.v1.Peers"] {
        let request = HealthCheckRequest { service: service.to_owned() };
        let answer = within(node.health().check(request)).await.expect(service).into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving, "{service}");
    }
}

#[tokio::test]
async fn health_changes_when_the_node_ends() {
    let node = Node::start().await;
    let request = HealthCheckRequest { service: String::new() };
    let mut watched = within(node.health().watch(request)).await.expect("is watched").into_inner();
    let mut next = async || within(watched.message()).await.expect("no error").expect("a status").status();
    assert_eq!(next().await, ServingStatus::Serving);
    let server = Arc::clone(&node.server);
    let (turned, ()) = tokio::join!(next(), server.shutdown());
    assert_eq!(turned, ServingStatus::NotServing);
}

#[tokio::test]
async fn a_connection_that_sends_nothing_for_ten_seconds_is_closed() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await;
    let mut silent = within(node.environment.network.connect("node:1")).await.expect("is accepted");
    let mut received = Vec::new();
    // Returns once the connection is closed; the node sends its HTTP/2 settings before.
    let mut closed = Box::pin(silent.read_to_end(&mut received));
    within(async {
        loop {
            // Its time begins once the node has accepted it.
            clock.advance(Duration::from_secs(10));
            tokio::select! {
                biased;
                _ = &mut closed => return,
                () = tokio::task::yield_now() => {}
            }
        }
    })
    .await;
}

#[tokio::test]
async fn shutdown_ends_following_readers_and_refuses_new_requests() {
    let node = Node::with_log().await;
    let request = v1::ReadRequest {
        log: LOG.to_owned(),
        from: Some(From::Start(Start {})),
        follow: true,
        ..v1::ReadRequest::default()
    };
    let mut follower = within(node.records().read(request)).await.expect("is taken").into_inner();
    let first = within(follower.message()).await.expect("no error").expect("where it is");
    assert_eq!(first.next, 0);
    within(node.server.shutdown()).await;
    let status = within(follower.message()).await.expect_err("the node has ended");
    assert!(matches!(kind(&status), Kind::Unavailable(_)), "{status:?}");
    assert!(node.append(LOG, batch(&["a"])).await.is_err());
    // A second shutdown does nothing.
    within(node.server.shutdown()).await;
}

#[tokio::test]
async fn acknowledged_records_are_readable_after_a_restart() {
    let node = Node::with_log().await;
    node.append(LOG, batch(&["a", "b"])).await.expect("is appended");
    within(node.server.shutdown()).await;
    let disk = Arc::new(node.disk.restore(7));
    let server = Server::start(config(1), outside(&node.environment, Arc::clone(&disk))).await.expect("starts again");
    within(server.ready()).await.expect("takes part");
    let node = Node { server: Arc::new(server), disk, environment: node.environment };
    let again = within(async {
        loop {
            match node.offsets_of(LOG, v1::Consistency::Linearizable).await {
                Ok(offsets) => break offsets,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    assert_eq!(again.await.end, 2);
}

#[tokio::test]
async fn address_in_use_is_refused_with_its_name() {
    let node = Node::start().await;
    let outside = outside(&node.environment, Arc::new(MemoryDisk::new(2)));
    let error = Server::start(config(1), outside).await.err().expect("is refused");
    assert!(error.to_string().contains("cannot listen on node:1"), "{error}");
}

#[tokio::test]
async fn failed_sync_ends_the_node_with_the_next_step() {
    let node = Node::with_log().await;
    node.append(LOG, batch(&["a"])).await.expect("is appended");
    node.disk.fail_next_sync();
    let status = node.append(LOG, batch(&["b"])).await.expect_err("was not made durable");
    assert!(!status.message().is_empty());
    let failure = within(node.server.failed()).await;
    assert!(failure.reason.contains("disk"), "{failure}");
}

#[tokio::test]
async fn connection_outlives_many_calls_that_are_cancelled_before_they_begin() {
    // Frames of RFC 9113. The headers are those of `POST http://n/`.
    const HEADERS: u8 = 1;
    let frame = |kind, flags, stream, payload: &[u8]| {
        [&[0, 0, u8::try_from(payload.len()).expect("short"), kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let call = |stream| frame(HEADERS, 5, stream, b"\x83\x86\x84\x01\x01n");
    let (settings, cancel) = (frame(4, 0, 0, &[]), |stream| frame(3, 0, stream, &[0, 0, 0, 8]));
    let mut frames = vec![b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), settings];
    frames.extend((1..201).step_by(2).flat_map(|stream| [call(stream), cancel(stream)]));
    frames.push(call(201));

    let node = Node::start().await;
    let mut connection = node.environment.network.connect("node:1").await.expect("the node listens");
    connection.write_all(&frames.concat()).await.expect("is sent");
    let mut head = [0; 9];
    while (head[3], head[8]) != (HEADERS, 201) {
        within(connection.read_exact(&mut head)).await.expect("the last call is answered");
        let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
        within(connection.read_exact(&mut payload)).await.expect("a whole frame");
    }
}
