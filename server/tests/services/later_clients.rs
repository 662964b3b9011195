//! Requests of a client of a later release: a field or a value that the node does not know is refused, and the request
//! changes nothing.

use bytes::{BufMut, Bytes};
use futures_util::stream;
use prost::encoding::{DecodeContext, WireType, uint64};
use prost::{DecodeError, Message};
use quipu_protocol::grpc::{Client, Transport as _};
use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::inspection_client::InspectionClient;
use tonic::{Request, Status};

use crate::batches::batch;
use crate::node::{LOG, Node, kind, within};

const LATER_FIELD: u32 = 999;

/// A message with one more field than this release has.
struct Later<M>(M);

impl<M: Message> Message for Later<M> {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.0.encode_raw(buffer);
        uint64::encode(LATER_FIELD, &1, buffer);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len() + uint64::encoded_len(LATER_FIELD, &1)
    }

    fn merge_field(
        &mut self,
        number: u32,
        wire_type: WireType,
        buffer: &mut impl bytes::Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.0.merge_field(number, wire_type, buffer, context)
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

fn client(node: &Node) -> Client {
    node.channel().into_client()
}

fn append() -> v1::AppendRequest {
    v1::AppendRequest { log: LOG.to_owned(), batch: batch(&["a"]), ..v1::AppendRequest::default() }
}

#[track_caller]
fn assert_names_the_field(status: &Status, message: &str) {
    let Kind::InvalidArgument(refused) = kind(status) else { panic!("{status:?}") };
    assert_eq!(refused.field, message);
    assert!(refused.reason.contains(&format!("field {LATER_FIELD}")), "{}", refused.reason);
}

#[tokio::test]
async fn single_append_with_an_unknown_field_is_refused() {
    let node = Node::with_log().await;
    let mut client = client(&node);

    let answer = client.unary::<_, v1::AppendResponse>("/quipu.v1.Records/AppendOne", Request::new(Later(append())));

    assert_names_the_field(&within(answer).await.expect_err("is refused"), "quipu.v1.AppendRequest");
    assert_eq!(node.end().await, 0);
}

#[tokio::test]
async fn append_with_an_unknown_field_ends_its_stream() {
    let node = Node::with_log().await;
    let mut client = client(&node);

    let requests = Request::new(stream::iter([Later(append())]));
    let opened = within(client.streaming::<_, v1::AppendResponse>("/quipu.v1.Records/Append", requests)).await;
    let answer = within(opened.expect("a stream").into_inner().message()).await;

    assert_names_the_field(&answer.expect_err("is refused"), "quipu.v1.AppendRequest");
    assert_eq!(node.end().await, 0);
}

#[tokio::test]
async fn append_that_carries_a_commit_with_an_unknown_field_is_refused() {
    let node = Node::with_log().await;
    let commit = Later(v1::CursorCommit { cursor: "billing".to_owned(), ..v1::CursorCommit::default() });
    let mut cursors = Vec::new();
    prost::encoding::message::encode(1, &commit, &mut cursors);

    let answer = node.append_as(v1::AppendRequest { cursors: Bytes::from(cursors), ..append() }).await;

    assert_names_the_field(&answer.expect_err("is refused"), "quipu.v1.CursorCommit");
    assert_eq!(node.end().await, 0);
}

#[tokio::test]
async fn read_with_an_unknown_field_is_refused() {
    let node = Node::with_log().await;
    let mut client = client(&node);

    let request = Request::new(Later(v1::ReadRequest { log: LOG.to_owned(), ..v1::ReadRequest::default() }));
    let answer = within(client.server_streaming::<_, v1::ReadResponse>("/quipu.v1.Records/Read", request)).await;

    assert_names_the_field(&answer.map(drop).expect_err("is refused"), "quipu.v1.ReadRequest");
}

#[tokio::test]
async fn unknown_selection_of_logs_is_refused() {
    let node = Node::with_log().await;

    let request = v1::InspectLogsRequest { selection: 99, limit: 1, ..v1::InspectLogsRequest::default() };
    let status = within(InspectionClient::new(node.channel()).inspect_logs(request)).await.expect_err("is refused");

    assert!(matches!(kind(&status), Kind::InvalidArgument(refused) if refused.field == "selection"));
}
