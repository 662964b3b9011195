//! Identities of nodes: their certificates, their calls to each other, and join tokens.

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::peer::{Frame, frame};
use quipu_protocol::access::Subject;
use quipu_protocol::environment::{HttpVersion, Listener};
use quipu_protocol::v1::access_client::AccessClient;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::node_status::State;
use quipu_protocol::{NodeId, UserName, v1};
use quipu_sdk::system::tls::{JoinError, JoinToken, Pem, inspect, join};
use quipu_server::{SecurityError, StartError};
use tokio::io::AsyncReadExt as _;
use tonic::Code;

use super::cluster::{Cluster, node_subject};
use super::descriptors::{Answer, Outcome, calls};
use super::identity::Identity;
use super::{MINUTE, answer, at_leader, eventually, parsed};
use crate::node::{LOG, within};

const PEERS: &str = "quipu.peer.v1.";

#[tokio::test]
async fn administrator_cannot_make_any_call_between_nodes() {
    let cluster = Cluster::start().await;
    for call in calls(PEERS) {
        let answer = call.send(cluster.admin.link(), LOG).await;
        assert_eq!(answer.outcome(), Outcome::Denied, "{}: {}", call.name, answer.text());
    }
}

/// Returns the message of a refusal: a status for a unary call, and the first frame for a stream.
fn refusal(answer: &Answer) -> Option<String> {
    match &answer.0 {
        Err(status) => (status.code() == Code::PermissionDenied).then(|| status.message().to_owned()),
        Ok(message) => match Frame::decode(message.clone()).ok()?.kind? {
            frame::Kind::Refusal(refusal) => Some(refusal.message),
            _ => None,
        },
    }
}

#[tokio::test]
async fn certificate_of_node_2_cannot_act_as_node_3_in_any_call() {
    let cluster = Cluster::start().await;
    let link = cluster.as_node(2).link();
    for call in calls(PEERS) {
        let (forged, honest) = (call.send_as(link.clone(), LOG, 3).await, call.send_as(link.clone(), LOG, 2).await);
        let expected = "the certificate of node 2 cannot act as node 3";
        assert_eq!(refusal(&forged).as_deref(), Some(expected), "{}: {}", call.name, forged.text());
        assert!(honest.0.is_ok() && !honest.reveals("cannot act as"), "{}: {}", call.name, honest.text());
    }
}

/// Accepts a connection with the certificate of `identity`. Returns true if any data follows the handshake.
async fn receives_data(listener: &mut dyn Listener, identity: &Identity) -> bool {
    let (connection, from) = within(listener.accept()).await.expect("a connection");
    let tls = identity.environment.tls.as_ref().expect("a certificate");
    let mut handshake =
        within(tls.accept(connection, from, HttpVersion::Http2)).await.expect("the certificate is valid");
    within(handshake.connection.read_u8()).await.is_ok()
}

#[tokio::test]
async fn node_sends_nothing_to_the_certificate_of_node_2_at_the_address_of_node_3() {
    let mut cluster = Cluster::without_nodes();
    let mut listener = cluster.environment.network.listen("node:3").await.expect("the address is free");
    cluster.add(1, &node_subject(1), &[1, 3], &[]).await.expect("the node starts");
    let (impostor, owner) = (cluster.as_node(2), cluster.as_node(3));
    for _ in 0..2 {
        assert!(!receives_data(&mut *listener, &impostor).await);
    }
    eventually(async || receives_data(&mut *listener, &owner).await.then_some(())).await;
}

#[tokio::test]
async fn node_with_a_revoked_key_is_cut_off() {
    let cluster = Cluster::start_with(&[1, 2, 3], &[]).await;
    let leader = cluster.catalog_leader().await;
    let (revoked, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let link = cluster.admin.link_to(leader);
    let status_of_revoked = async || {
        let status = answer(ClusterClient::new(link.clone()).status(v1::StatusRequest::default())).await.ok()?;
        status.nodes.into_iter().find(|node| node.id == revoked)
    };
    let key_id = eventually(async || status_of_revoked().await?.security).await.key_id;
    let revocation = v1::RevokeKeyRequest { request_id: Bytes::from_static(&[1; 16]), key_id };
    at_leader(async || AccessClient::new(link.clone()).revoke_key(revocation.clone()).await).await;
    eventually(async || status_of_revoked().await.filter(|node| node.state() == State::Down)).await;

    let (request_id, user) = (Bytes::from_static(&[2; 16]), "ann".to_owned());
    let creation = v1::CreateUserRequest { request_id, user, credentials: None, quotas: None };
    at_leader(async || AccessClient::new(link.clone()).create_user(creation.clone()).await).await;
    let has_user = |node: u64| {
        let server = &cluster.servers[usize::try_from(node - 1).expect("a small number")];
        server.node().access_rules().is_some_and(|local| local.rules.user(&parsed("ann")).is_some())
    };
    eventually(async || has_user(other).then_some(())).await;
    assert!(!has_user(revoked), "the revoked node still receives entries");
}

#[tokio::test]
async fn node_does_not_start_with_the_certificate_of_another_node_or_a_user() {
    for subject in [node_subject(2), Subject::User(UserName::admin())] {
        let error = Cluster::without_nodes().add(1, &subject, &[1], &[]).await.expect_err("is refused");
        let StartError::Security(SecurityError::NotItsOwn { found, .. }) = &error else { panic!("{error}") };
        assert_eq!(found.as_ref(), Some(&subject));
        assert!(error.to_string().contains("quipu certs node 1"), "{error}");
    }
}

async fn token_for_node_4(cluster: &Cluster) -> JoinToken {
    let hosts = ["four.example".to_owned()];
    let secret = within(cluster.access().create_join_token(NodeId::new(4), &hosts, 10 * MINUTE)).await;
    JoinToken { secret: secret.expect("is created"), authorities: vec![cluster.authority.certificate().clone()] }
}

async fn assert_refused(cluster: &Cluster, token: &JoinToken) {
    let joined = within(join(token, &["node:1".to_owned()], cluster.plaintext().environment)).await;
    let is_refused =
        matches!(&joined, Err(JoinError::Refused { message, .. }) if message.contains("used, revoked or expired"));
    assert!(is_refused, "{joined:?}");
}

#[tokio::test]
async fn join_token_yields_one_certificate_of_its_node() {
    let cluster = Cluster::start().await;
    let token = token_for_node_4(&cluster).await;
    assert_refused(&cluster, &JoinToken { secret: cluster.access().generate_secret(), ..token.clone() }).await;
    let issued = within(join(&token, &["node:1".to_owned()], cluster.plaintext().environment)).await.expect("joins");
    assert_refused(&cluster, &token).await;

    let certificate = inspect(&issued.certificate).expect("a certificate").remove(0);
    assert_eq!(certificate.subject, Some(node_subject(4)));
    assert!(certificate.hosts.iter().any(|host| host == "four.example"), "{:?}", certificate.hosts);
    let pem = Pem { authorities: token.authorities_pem(), own: Some((issued.certificate, issued.key)) };
    let link = Identity::new(&cluster.environment, Some(pem)).link();
    let hello = calls("quipu.peer.v1.Peers/Hello").remove(0).send_as(link, LOG, 4).await;
    assert!(hello.0.is_ok(), "{}", hello.text());
}

#[tokio::test]
async fn join_token_expires() {
    let cluster = Cluster::start().await;
    let token = token_for_node_4(&cluster).await;
    cluster.clock.advance(11 * MINUTE);
    assert_refused(&cluster, &token).await;
}
