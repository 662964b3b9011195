//! Peers and backups of other releases.

use futures_util::stream;
use prost::Message as _;
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{Frame, Introduction, JoinRequest, ProposeRequest, frame, join_reply, propose_reply};
use quipu_formats::stored;
use quipu_protocol::v1::backups_client::BackupsClient;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{SupportedLevels, TEST_LEVEL, WITH_TEST_LEVEL, v1};

use crate::node::{Node, within};

/// Number of a field that no message has.
const UNKNOWN_FIELD: u32 = 999;

fn peer() -> Introduction {
    let supported_levels = Some(v1::SupportedLevels::of(SupportedLevels::RELEASED));
    Introduction { node: 2, incarnation: 7, boot_count: 1, boot: 7, supported_levels, ..Introduction::default() }
}

async fn cluster_id(node: &Node) -> u64 {
    let status = within(ClusterClient::new(node.channel()).status(v1::StatusRequest::default())).await;
    status.expect("a status").into_inner().cluster_id
}

#[tokio::test]
async fn build_that_has_dropped_the_level_of_the_cluster_cannot_join() {
    let node = Node::with_log().await;
    let later = SupportedLevels { min: TEST_LEVEL, max: TEST_LEVEL };
    let from = Introduction { supported_levels: Some(v1::SupportedLevels::of(later)), ..peer() };

    let reply = within(PeersClient::new(node.channel()).join(JoinRequest { from: Some(from) })).await;

    let outcome = reply.expect("an answer").into_inner().outcome;
    let Some(join_reply::Outcome::Refusal(refusal)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(refusal.reason(), Reason::UnsupportedLevel);
    assert!(refusal.message.contains("run `quipu upgrade finalize`"), "{}", refusal.message);
}

#[tokio::test]
async fn member_with_a_later_build_is_admitted() {
    let node = Node::with_log().await;
    let supported_levels = Some(v1::SupportedLevels::of(WITH_TEST_LEVEL));
    let from = Introduction { cluster_id: cluster_id(&node).await, supported_levels, ..peer() };

    let frames = stream::iter([Frame { kind: Some(frame::Kind::Introduction(from)) }]);
    let mut answers = within(PeersClient::new(node.channel()).control(frames)).await.expect("a stream").into_inner();

    let first = within(answers.message()).await.expect("an answer").and_then(|frame| frame.kind);
    assert!(matches!(first, Some(frame::Kind::Introduction(_))), "{first:?}");
}

#[tokio::test]
async fn leader_does_not_propose_a_command_without_its_unknown_field() {
    let node = Node::with_log().await;
    let allocation = stored::catalog_command::Command::AllocateProducers(stored::AllocateProducers { count: 1 });
    let mut command = stored::CatalogCommand { command: Some(allocation), ..Default::default() }.encode_to_vec();
    prost::encoding::uint64::encode(UNKNOWN_FIELD, &1, &mut command);
    let from = Introduction { cluster_id: cluster_id(&node).await, ..peer() };

    let request = ProposeRequest { from: Some(from), to: 1, command: command.into() };
    let reply = within(PeersClient::new(node.channel()).propose(request)).await;

    let outcome = reply.expect("an answer").into_inner().outcome;
    let Some(propose_reply::Outcome::Refusal(refusal)) = outcome else { panic!("{outcome:?}") };
    assert!(refusal.message.contains("a field that this build does not know"), "{}", refusal.message);
}

#[tokio::test]
async fn state_from_the_backup_of_a_later_level_is_refused() {
    let node = Node::with_log().await;
    let of_later_level = stored::ImportCluster { level: TEST_LEVEL.get(), ..Default::default() }.encode_to_vec();
    let mut with_unknown_field = stored::ImportCluster::default().encode_to_vec();
    prost::encoding::uint64::encode(UNKNOWN_FIELD, &1, &mut with_unknown_field);

    for (state, reason) in [(of_later_level, "and the cluster only"), (with_unknown_field, "does not know")] {
        let request = v1::ImportClusterRequest { state: state.into(), created_at: 0 };
        let refusal = within(BackupsClient::new(node.channel()).import_cluster(request)).await.expect_err("is refused");
        assert!(refusal.message().contains(reason), "{refusal}");
    }
}
