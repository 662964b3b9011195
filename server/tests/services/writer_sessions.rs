//! Writer sessions and leases: their states, and each refusal of an invalid request.

use bytes::Bytes;
use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use tonic::{Response, Status};

use crate::node::{LOG, Node, kind, within};

type Session = Option<v1::WriterSessionId>;

const ENDED: v1::WriterSessionState = v1::WriterSessionState { alive: false, fences: 0, timeout_ms: 0 };

async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Kind> {
    within(call).await.map(Response::into_inner).map_err(|status| kind(&status))
}

async fn open(node: &Node, timeout_ms: u64) -> Result<Session, Kind> {
    let mut sessions = WriterSessionsClient::new(node.channel());
    within(async {
        loop {
            match answer(sessions.open(v1::OpenWriterSessionRequest { shard: 7, timeout_ms })).await {
                // Waits until the coordinators have elected themselves.
                Err(Kind::NotLeader(_) | Kind::Unavailable(_)) => tokio::task::yield_now().await,
                opened => return opened.map(|opened| opened.session),
            }
        }
    })
    .await
}

async fn heartbeat(node: &Node, session: Session) -> Result<v1::WriterSessionState, Kind> {
    answer(WriterSessionsClient::new(node.channel()).heartbeat(v1::WriterHeartbeatRequest { session })).await
}

async fn watch(node: &Node, session: Session, wait_ms: u32) -> Result<v1::WriterSessionState, Kind> {
    answer(WriterSessionsClient::new(node.channel()).watch(v1::WatchWriterSessionRequest { session, wait_ms })).await
}

async fn report_fence(node: &Node, session: Session) -> Result<(), Kind> {
    answer(WriterSessionsClient::new(node.channel()).report_fence(v1::ReportFenceRequest { session })).await.map(drop)
}

async fn close(node: &Node, session: Session) -> Result<(), Kind> {
    answer(WriterSessionsClient::new(node.channel()).close(v1::CloseWriterSessionRequest { session })).await.map(drop)
}

/// Acquires the epoch of [`LOG`]. The request id consists of bytes with the value `number`.
async fn acquire(node: &Node, number: u8, if_epoch: Option<u64>, session: Session) -> Result<(u64, Session), Kind> {
    let (log, holder, request_id) = (LOG.to_owned(), format!("db-{number}"), Bytes::from(vec![number; 16]));
    let request = v1::AcquireWriterRequest { log, holder, request_id, log_id: 0, if_epoch, session };
    answer(node.records().acquire_writer(request)).await.map(|acquired| (acquired.epoch, acquired.fenced_session))
}

async fn release(node: &Node, request_id: &[u8]) -> Result<(), Kind> {
    let request =
        v1::ReleaseWriterRequest { log: LOG.to_owned(), log_id: 0, request_id: Bytes::copy_from_slice(request_id) };
    answer(node.records().release_writer(request)).await.map(drop)
}

/// Returns the epoch and the lease of [`LOG`]. Waits up to `wait_ms` while it has neither.
async fn describe(node: &Node, wait_ms: u32) -> Result<(u64, Option<v1::WriterLease>), Kind> {
    let request = v1::DescribeWriterRequest { log: LOG.to_owned(), wait_ms, ..Default::default() };
    answer(node.records().describe_writer(request)).await.map(|writer| (writer.epoch, writer.lease))
}

#[tokio::test]
async fn invalid_requests_about_sessions_and_leases_are_refused_with_the_field_or_limit() {
    let node = Node::with_log().await;
    let session = open(&node, 300_000).await.expect("is opened");
    for (field, refusal) in [
        ("timeout_ms", open(&node, 0).await.err()),
        ("timeout_ms", open(&node, 199).await.err()),
        ("timeout_ms", open(&node, 300_001).await.err()),
        ("session", heartbeat(&node, None).await.err()),
        ("session", watch(&node, None, 0).await.err()),
        ("session", report_fence(&node, None).await.err()),
        ("session", close(&node, None).await.err()),
        ("if_epoch", acquire(&node, 1, None, session).await.err()),
        ("request_id", release(&node, &[1; 15]).await.err()),
        ("request_id", release(&node, &[1; 17]).await.err()),
    ] {
        assert!(
            matches!(&refusal, Some(Kind::InvalidArgument(invalid)) if invalid.field == field),
            "{field}: {refusal:?}"
        );
    }
    let too_long = Some(Kind::TooLarge(v1::TooLarge { bound: "wait_ms".to_owned(), limit: 60_000, actual: 60_001 }));
    assert_eq!(watch(&node, session, 60_001).await.err(), too_long);
    assert_eq!(describe(&node, 60_001).await.err(), too_long);
    assert_eq!(describe(&node, 0).await, Ok((0, None)));
}

#[tokio::test]
async fn unknown_session_is_not_alive_with_or_without_coordinators() {
    let node = Node::start().await;
    let unknown = Some(v1::WriterSessionId { shard: 7, number: 1 << 50, fence_key: 0 });
    for _ in 0..2 {
        assert_eq!(heartbeat(&node, unknown).await, Ok(ENDED));
        assert_eq!(watch(&node, unknown, 60_000).await, Ok(ENDED));
        assert_eq!(report_fence(&node, unknown).await, Ok(()));
        assert_eq!(close(&node, unknown).await, Ok(()));
        open(&node, 300_000).await.expect("is opened");
    }
}

#[tokio::test]
async fn session_counts_its_fences_and_stays_ended_after_a_close_or_an_expiry() {
    let node = Node::start().await;
    let closed = open(&node, 300_000).await.expect("is opened");
    let silent = open(&node, 200).await.expect("is opened");
    assert_eq!(watch(&node, silent, 60_000).await, Ok(ENDED));
    assert_eq!(heartbeat(&node, silent).await, Ok(ENDED));

    assert_eq!(
        watch(&node, closed, 1).await,
        Ok(v1::WriterSessionState { alive: true, fences: 0, timeout_ms: 300_000 })
    );
    assert_eq!(report_fence(&node, closed).await, Ok(()));
    assert_eq!(
        heartbeat(&node, closed).await,
        Ok(v1::WriterSessionState { alive: true, fences: 1, timeout_ms: 300_000 })
    );
    assert_eq!(tokio::join!(watch(&node, closed, 60_000), close(&node, closed)), (Ok(ENDED), Ok(())));
    assert_eq!(heartbeat(&node, closed).await, Ok(ENDED));
}

#[tokio::test]
async fn lease_outlasts_a_plain_acquisition_and_ends_by_its_own_release_only() {
    let node = Node::with_log().await;
    let session = open(&node, 300_000).await.expect("is opened");
    let described = session.map(|session| v1::WriterSessionId { fence_key: 0, ..session });
    let lease = Some(v1::WriterLease { epoch: 1, session: described, is_revoked: false });
    let (described, acquired) = tokio::join!(describe(&node, 60_000), acquire(&node, 1, Some(0), session));
    assert_eq!((described, acquired), (Ok((1, lease)), Ok((1, None))));
    let mismatch = v1::EpochMismatch { current_epoch: 1, holder: "db-1".to_owned() };
    assert_eq!(acquire(&node, 2, Some(0), session).await, Err(Kind::EpochMismatch(mismatch)));
    assert_eq!(acquire(&node, 1, Some(0), session).await, Ok((1, None)), "a retry gets its first answer");

    assert_eq!(acquire(&node, 3, None, None).await, Ok((2, session)));
    assert_eq!(release(&node, &[3; 16]).await, Ok(()));
    assert_eq!(describe(&node, 0).await, Ok((2, lease)));
    assert_eq!(release(&node, &[1; 16]).await, Ok(()));
    assert_eq!(describe(&node, 0).await, Ok((2, None)));
}
