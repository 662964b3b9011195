//! Access without a login: probes, the address for metrics, and `security.allow_plaintext`.

use quipu_protocol::LogName;
use quipu_protocol::access::{Action, Subject};
use quipu_sdk::{LogConfig, ProducerConfig};

use super::cluster::{Cluster, issue};
use super::descriptors::{Outcome, calls};
use super::identity::Identity;
use super::{MINUTE, parsed};
use crate::node::{LOG, within};

#[tokio::test]
async fn probes_need_neither_tls_nor_a_login() {
    let cluster = Cluster::start().await;
    for identity in [cluster.plaintext(), cluster.anonymous()] {
        for path in ["/healthz", "/readyz"] {
            let (status, text) = identity.get("http:1", path).await;
            assert!(status == 200 && text.ends_with("\r\n\r\nok\n"), "{path}: {text}");
        }
    }
    assert_eq!(cluster.metric("quipu_failed_logins_total").await, 0, "a probe is no failed login");
}

#[tokio::test]
async fn node_whose_certificate_has_expired_is_not_ready() {
    let cluster = Cluster::start().await;
    cluster.clock.advance(25 * 60 * MINUTE);
    assert_eq!(cluster.plaintext().get("http:1", "/readyz").await.0, 503);
    assert!(cluster.servers[0].why_not_ready().is_some_and(|why| why.contains("certificate has expired")));
}

#[tokio::test]
async fn metrics_need_tls_a_login_and_monitor_on_all_logs() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let (scraper, secret) = cluster.user_with_secret("scraper", &[(Action::Monitor, "*")]).await;
    for (case, identity, expected) in [
        ("plaintext", cluster.plaintext(), 401),
        ("a secret in plaintext", cluster.plaintext().with_secret("scraper", &secret), 401),
        ("no login", cluster.anonymous(), 401),
        ("a wrong secret", cluster.guessing("scraper"), 401),
        ("some logs", cluster.user("ann", &[(Action::Administer, "o*")]).await, 403),
        ("a secret", scraper, 200),
        ("a certificate", cluster.admin.clone(), 200),
    ] {
        let (status, text) = identity.get("http:1", "/metrics").await;
        assert_eq!((status, text.contains(LOG)), (expected, expected == 200), "{case}: {text}");
        assert_eq!(text.contains("www-authenticate: Basic"), expected == 401, "{case}: {text}");
    }
}

#[tokio::test]
async fn address_for_metrics_serves_them_without_a_login_and_nothing_else() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.metric("quipu_tls_required").await, 1);
    let expiry = cluster.metric("quipu_certificate_expiry_timestamp_seconds{certificate=\"ca\"}").await;
    assert_eq!(expiry * 1_000, cluster.authority.certificate().expires_at.get().unsigned_abs());
    assert_eq!(cluster.plaintext().get("metrics:1", "/healthz").await.0, 404);
}

#[tokio::test]
async fn allowed_plaintext_client_uses_logs_but_manages_no_users() {
    let cluster = Cluster::start_with(&[1], &[("security.allow_plaintext", 1)]).await;
    let (plaintext, log): (_, LogName) = (cluster.plaintext(), parsed(LOG));
    let client = plaintext.client();
    within(client.create_log(&log, LogConfig::default())).await.expect("is created");
    let producer = client.producer(&log, ProducerConfig::default()).expect("a good configuration");
    within(producer.append(vec![producer.record("a")])).await.expect("is acknowledged");
    assert_eq!(cluster.end(LOG).await, 1);
    assert_eq!(cluster.metric("quipu_tls_required").await, 0);
    assert!(cluster.metric("quipu_plaintext_connections").await >= 1);

    for call in calls("quipu.v1.Access/") {
        let answer = call.send(plaintext.link(), LOG).await;
        assert_eq!(answer.outcome(), Outcome::Unauthenticated, "{}: {}", call.name, answer.text());
    }
    let append = calls("quipu.v1.Records/AppendOne").remove(0);
    assert_eq!(append.send(plaintext.link(), "_audit").await.outcome(), Outcome::Denied);
    assert_eq!(append.send(cluster.anonymous().link(), LOG).await.outcome(), Outcome::Unauthenticated);
}

#[tokio::test]
async fn allowed_plaintext_client_cannot_plant_a_user_by_posing_as_a_node() {
    use prost::Message as _;
    use quipu_formats::peer::{self, peers_client::PeersClient, propose_reply::Outcome};
    use quipu_formats::stored::{self, catalog_command::Command, change_access::Change};

    let cluster = Cluster::start_with(&[1], &[("security.allow_plaintext", 1)]).await;
    let mut peers = PeersClient::new(cluster.plaintext().link());
    let from = within(peers.hello(peer::HelloRequest::default())).await.expect("is answered").into_inner().from;
    let change = Some(Change::CreateUser(Default::default()));
    let change = stored::ChangeAccess {
        request_id: vec![1; 16].into(),
        user: "mallory".to_owned(),
        change,
        ..Default::default()
    };
    let command = stored::CatalogCommand { command: Some(Command::ChangeAccess(change)), ..Default::default() };
    let reply =
        within(peers.propose(peer::ProposeRequest { from, to: 1, command: command.encode_to_vec().into() })).await;
    let outcome = reply.expect("is answered").into_inner().outcome;
    assert!(
        matches!(&outcome, Some(Outcome::Refusal(refusal)) if refusal.message.contains("certificates")),
        "{outcome:?}"
    );
    assert_eq!(within(cluster.access().users()).await.expect("are listed"), []);
}

#[tokio::test]
async fn node_may_ask_if_it_may_stop_and_learns_no_names() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let (status, text) = cluster.as_node(1).get("http:1", "/may-stop").await;
    assert!(status == 200 && !text.contains(LOG), "{text}");
    assert!(cluster.admin.get("http:1", "/may-stop").await.1.contains(LOG));
    assert_eq!(cluster.as_node(1).get("http:1", "/metrics").await.0, 403);

    let check = within(cluster.as_node(1).client().placement().may_stop(&[1].map(quipu_sdk::NodeId::new))).await;
    let interrupted = check.expect("is allowed").interrupted;
    assert!(interrupted.count > 0 && interrupted.first.iter().all(|group| group.name != LOG), "{interrupted:?}");
}

#[tokio::test]
async fn nodes_that_share_one_certificate_form_a_cluster() {
    let mut cluster = Cluster::without_nodes();
    let nodes = [1, 2, 3];
    for node in nodes {
        cluster.add(node, &Subject::AnyNode, &nodes, &[]).await.expect("the node starts");
    }
    for server in &cluster.servers {
        within(server.ready()).await.expect("the node takes part");
    }
    cluster.create_log(LOG).await;
    cluster.user("ann", &[]).await;
}

#[tokio::test]
async fn key_that_all_nodes_use_is_not_revoked() {
    let mut cluster = Cluster::without_nodes();
    let nodes = [1, 2, 3];
    let shared = issue(&cluster.authority, &Subject::AnyNode, 60 * MINUTE);
    let key = Identity::new(&cluster.environment, Some(shared.clone())).key();
    for node in nodes {
        cluster.add_with(node, shared.clone(), &nodes, &[]).await.expect("the node starts");
    }
    for server in &cluster.servers {
        within(server.ready()).await.expect("the node takes part");
    }
    let ann = cluster.user("ann", &[]).await;

    let refusal = cluster.access().revoke_key(key).await.expect_err("would stop all nodes").to_string();
    assert!(refusal.contains("this shared key is in use by node"), "{refusal}");
    assert!(cluster.access().revoked_keys().await.expect("are listed").is_empty());
    assert!(cluster.access().revoke_key(ann.key()).await.expect("another key is revoked"));
}
