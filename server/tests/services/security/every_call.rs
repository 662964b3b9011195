//! Tries every call in the descriptors as each kind of client that must not get through.

use bytes::Bytes;
use quipu_protocol::access::{Action, Subject};
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{UserName, v1};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

use super::cluster::Cluster;
use super::descriptors::{Call, GROUP, Outcome, REDEEM, calls};
use super::identity::Identity;
use super::streams::append_of;
use super::{MINUTE, answer, at_leader, eventually, parsed};
use crate::batches::batch;
use crate::node::within;

/// Requests name these two, which are equally long.
const EXISTING: &str = "ledger-a";
const MISSING: &str = "ledger-b";
/// No request names this log. The reader group [`GROUP`] shares it.
const HIDDEN: &str = "payroll";

const EVERYTHING: [(Action, &str); 1] = [(Action::Administer, "*")];

async fn cluster_with_secret_logs() -> Cluster {
    let cluster = Cluster::start().await;
    let link = cluster.admin.link();
    for log in [EXISTING, HIDDEN] {
        cluster.create_log(log).await;
        answer(RecordsClient::new(link.clone()).append_one(append_of(log, batch(&["a"])))).await.expect("is appended");
    }
    let join = v1::JoinReaderGroupRequest {
        group: GROUP.to_owned(),
        pattern: HIDDEN.to_owned(),
        client: "admin".to_owned(),
        session_ms: 60_000,
        request_id: Bytes::from_static(&[1; 16]),
        wait_for_logs: false,
    };
    at_leader(async || ReaderGroupsClient::new(link.clone()).join(join.clone()).await).await;
    cluster
}

/// Makes `call` for an existing and for a missing log, and checks that the answers reveal no log. Each
/// request has its own connection, since a node limits the calls before a login.
async fn check(identity: &Identity, call: &Call, expected: Outcome) {
    let (existing, missing) = tokio::join!(call.send(identity.link(), EXISTING), call.send(identity.link(), MISSING));
    let name = &call.name;
    for answer in [&existing, &missing] {
        assert_eq!(answer.outcome(), expected, "{name}: {}", answer.text());
        assert!(!answer.reveals(HIDDEN), "{name}: {}", answer.text());
    }
    assert!(!missing.reveals(EXISTING), "{name}: {}", missing.text());
    // The text of a broken connection depends on the side that has noticed it first.
    if expected != Outcome::Disconnected {
        assert_eq!(existing.text().replace(EXISTING, MISSING), missing.text(), "{name} shows which log exists");
    }
}

/// Checks all calls of clients, of nodes, and of reflection.
async fn check_all(identity: &Identity, expected: Outcome) {
    for call in calls("") {
        check(identity, &call, expected).await;
    }
}

/// Checks that the node itself breaks off the handshake for every call.
async fn check_handshakes(cluster: &Cluster, identity: &Identity) {
    check_all(identity, Outcome::Disconnected).await;
    let handshakes = 2 * calls("").len() as u64;
    eventually(async || (cluster.metric("quipu_failed_logins_total").await >= handshakes).then_some(())).await;
}

#[tokio::test]
async fn every_call_is_refused_in_plaintext_even_with_a_valid_secret() {
    let cluster = cluster_with_secret_logs().await;
    let (_, secret) = cluster.user_with_secret("ann", &EVERYTHING).await;
    check_all(&cluster.plaintext(), Outcome::Unauthenticated).await;
    check_all(&cluster.plaintext().with_secret("ann", &secret), Outcome::Unauthenticated).await;
}

#[tokio::test]
async fn every_call_is_refused_without_a_certificate_or_a_secret() {
    let cluster = cluster_with_secret_logs().await;
    check_all(&cluster.anonymous(), Outcome::Unauthenticated).await;
}

#[tokio::test]
async fn every_call_is_refused_with_a_certificate_of_another_ca() {
    let cluster = cluster_with_secret_logs().await;
    check_handshakes(&cluster, &cluster.foreign(&Subject::User(UserName::admin()))).await;
}

#[tokio::test]
async fn every_call_is_refused_with_an_expired_certificate() {
    let cluster = cluster_with_secret_logs().await;
    let admin = cluster.certified(&Subject::User(UserName::admin()), 10 * MINUTE);
    within(admin.client().status()).await.expect("the certificate is still valid");
    cluster.clock.advance(11 * MINUTE);
    check_handshakes(&cluster, &admin).await;
}

#[tokio::test]
async fn every_call_is_refused_with_the_certificate_of_a_deleted_user() {
    let cluster = cluster_with_secret_logs().await;
    let ann = cluster.user("ann", &EVERYTHING).await;
    within(ann.client().status()).await.expect("the user still exists");
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    check_all(&ann, Outcome::Unauthenticated).await;
}

#[tokio::test]
#[ignore = "long: a slow variant"]
async fn every_call_is_refused_with_the_secret_of_a_deleted_user() {
    let cluster = cluster_with_secret_logs().await;
    let (ann, _) = cluster.user_with_secret("ann", &EVERYTHING).await;
    within(ann.client().status()).await.expect("the user still exists");
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    check_all(&ann, Outcome::Unauthenticated).await;
}

#[tokio::test]
async fn every_call_is_refused_with_a_revoked_key() {
    let cluster = cluster_with_secret_logs().await;
    let leaked = cluster.certified(&Subject::User(UserName::admin()), 10 * MINUTE);
    within(leaked.client().status()).await.expect("the key is still valid");
    within(cluster.access().revoke_key(leaked.key())).await.expect("is revoked");
    check_all(&leaked, Outcome::Unauthenticated).await;
    within(cluster.admin.client().status()).await.expect("the user's other key stays valid");
}

#[tokio::test]
async fn every_call_is_refused_with_a_wrong_secret() {
    let cluster = cluster_with_secret_logs().await;
    cluster.user_with_secret("ann", &EVERYTHING).await;
    check_all(&cluster.guessing("ann"), Outcome::Unauthenticated).await;
}

#[tokio::test]
async fn wrong_secret_gets_the_same_answer_for_known_and_unknown_users() {
    let cluster = Cluster::start().await;
    cluster.user_with_secret("ann", &EVERYTHING).await;
    cluster.user("certified", &EVERYTHING).await;
    let status = calls("quipu.v1.Cluster/Status").remove(0);
    let known = status.send(cluster.guessing("ann").link(), EXISTING).await;
    assert_eq!(known.outcome(), Outcome::Unauthenticated);
    for user in ["nobody", "certified", "admin"] {
        assert_eq!(status.send(cluster.guessing(user).link(), EXISTING).await.text(), known.text(), "{user}");
    }
}

#[tokio::test]
async fn every_call_is_denied_to_a_user_without_permissions() {
    let cluster = cluster_with_secret_logs().await;
    let ann = cluster.user("ann", &[]).await;
    for call in calls("quipu.") {
        check(&ann, &call, if call.name == REDEEM { Outcome::Unauthenticated } else { Outcome::Denied }).await;
    }
}

#[tokio::test]
async fn permissions_on_other_logs_allow_no_call_that_names_a_log_and_reveal_none() {
    let cluster = cluster_with_secret_logs().await;
    let ann = cluster.user("ann", &Action::ON_LOGS.map(|action| (action, "ann/*"))).await;
    let (naming, others): (Vec<_>, Vec<_>) = calls("quipu.").into_iter().partition(Call::names_a_log);
    assert!(naming.len() >= 30, "only {} calls were found to name a log", naming.len());
    for call in naming {
        if call.name.ends_with("/InspectLogs") {
            // A search finds neither.
            let (existing, missing) = (call.send(ann.link(), EXISTING).await, call.send(ann.link(), MISSING).await);
            assert_eq!((existing.outcome(), existing.text()), (Outcome::Admitted, missing.text()));
            continue;
        }
        check(&ann, &call, Outcome::Denied).await;
    }
    for call in others {
        let answer = call.send(ann.link(), MISSING).await;
        assert!(!answer.reveals(EXISTING) && !answer.reveals(HIDDEN), "{}: {}", call.name, answer.text());
    }
}

/// Shows that the requests above are refused for their senders, and not for their contents.
#[tokio::test]
async fn public_calls_admit_the_administrator_and_those_between_nodes_a_node() {
    let cluster = cluster_with_secret_logs().await;
    for (identity, prefix) in [(cluster.admin.clone(), "quipu.v1."), (cluster.as_node(2), "quipu.peer.")] {
        let link = identity.link();
        for call in calls(prefix).iter().filter(|call| call.name != REDEEM) {
            let answer = call.send(link.clone(), EXISTING).await;
            assert_eq!(answer.outcome(), Outcome::Admitted, "{}: {}", call.name, answer.text());
        }
    }
}

#[tokio::test]
async fn certificate_of_a_node_neither_manages_users_nor_reads_logs() {
    let cluster = cluster_with_secret_logs().await;
    let link = cluster.as_node(2).link();
    for call in
        calls("quipu.v1.Access/").iter().chain(&calls("quipu.v1.Records/Read")).filter(|call| call.name != REDEEM)
    {
        let answer = call.send(link.clone(), EXISTING).await;
        assert_eq!(answer.outcome(), Outcome::Denied, "{}: {}", call.name, answer.text());
    }
}

#[tokio::test]
async fn reflection_needs_a_login_and_no_permission() {
    let cluster = Cluster::start().await;
    let ann = cluster.user("ann", &[]).await;
    let question = Some(MessageRequest::ListServices(String::new()));
    let requests = tokio_stream::iter([ServerReflectionRequest { host: String::new(), message_request: question }]);
    let answers = answer(ServerReflectionClient::new(ann.link()).server_reflection_info(requests)).await;
    let listed = within(answers.expect("is allowed").message()).await.expect("is answered");
    assert!(format!("{listed:?}").contains("quipu.v1.Records"), "{listed:?}");
    let anonymous = calls("grpc.reflection.").remove(0).send(cluster.anonymous().link(), MISSING).await;
    assert_eq!(anonymous.outcome(), Outcome::Unauthenticated);
}
