//! Peers whose build has other formats.

use futures_util::stream;
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::{Frame, HelloRequest, Introduction, JoinRequest, frame};
use quipu_storage::identity::FORMAT_VERSION;

use crate::node::{Node, within};

#[tokio::test]
async fn peer_with_another_format_version_cannot_join_or_open_a_stream() {
    let node = Node::with_log().await;
    let mut peers = PeersClient::new(node.channel());
    let same = Introduction { node: 2, incarnation: 7, format_version: FORMAT_VERSION, ..Introduction::default() };
    within(peers.hello(HelloRequest { from: Some(same.clone()) })).await.expect("the same version is answered");

    for format_version in [0, FORMAT_VERSION + 1] {
        let from = Introduction { format_version, ..same.clone() };
        let hello = within(peers.hello(HelloRequest { from: Some(from.clone()) })).await.expect_err("is refused");
        let join = within(peers.join(JoinRequest { from: Some(from.clone()) })).await.expect_err("is refused");
        let frames = stream::iter([Frame { kind: Some(frame::Kind::Introduction(from)) }]);
        let mut answers = within(peers.control(frames)).await.expect("a stream").into_inner();
        let first = within(answers.message()).await.expect("an answer").and_then(|frame| frame.kind);
        let Some(frame::Kind::Refusal(refusal)) = first else { panic!("{first:?}") };
        for message in [hello.message(), join.message(), &refusal.message] {
            assert!(message.contains(&format!("format version {format_version}")), "{message}");
        }
    }
}
