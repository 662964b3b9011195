//! Logins, permissions, quotas and the audit log on Kafka's port.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quipu_kafka::*;
use quipu_protocol::access::{Action, Quota, Secret, sha256};
use quipu_protocol::environment::Clock as _;
use quipu_raft::Gauge;
use quipu_sdk::Quotas;
use ring::{hmac, pbkdf2};

use super::audit::record;
use super::cluster::Cluster;
use super::identity::Identity;
use super::{MINUTE, eventually, parsed, permission};
use crate::batches::{batch, batch_of};
use crate::kafka::client::{Kafka, fetching};

pub(super) const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

pub(super) async fn connect(identity: &Identity) -> Kafka {
    Kafka(identity.connect("kafka:1").await)
}

async fn token(kafka: &mut Kafka, token: String) -> Result<String, ErrorCode> {
    let answer = kafka.call(sasl_authenticate::Request { auth_bytes: token.into() }).await;
    if answer.error_code == ErrorCode::NONE {
        Ok(String::from_utf8(answer.auth_bytes.into()).expect("text"))
    } else {
        Err(answer.error_code)
    }
}

/// Logs in by SCRAM-SHA-256, as RFC 5802 describes it.
async fn log_in(cluster: &Cluster, user: &str, secret: &Secret) -> Result<Kafka, ErrorCode> {
    let mut kafka = connect(&cluster.anonymous()).await;
    kafka.call(sasl_handshake::Request { mechanism: "SCRAM-SHA-256".into() }).await;
    let challenge = token(&mut kafka, format!("n,,n={user},r=abc")).await?;
    let fields: Vec<&str> = challenge.split(',').map(|field| &field[2..]).collect();
    let (salt, mut salted) = (STANDARD.decode(fields[1]).expect("a salt"), [0; 32]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, parsed(fields[2]), &salt, secret.expose().as_bytes(), &mut salted);
    let sign =
        |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec();
    let (key, last) = (sign(&salted, "Client Key"), format!("c=biws,r={}", fields[0]));
    let signature = sign(&sha256(&key), &format!("n={user},r=abc,{challenge},{last}"));
    let proof: Vec<u8> = key.iter().zip(signature).map(|(key, signed)| key ^ signed).collect();
    token(&mut kafka, format!("{last},p={}", STANDARD.encode(proof))).await.map(|_| kafka)
}

#[tokio::test]
async fn no_request_is_answered_without_a_login() {
    let cluster = Cluster::start().await;
    macro_rules! check {
        ($(($key:ident, $module:ident))*) => {$(
            for identity in [cluster.plaintext(), cluster.anonymous()] {
                let mut kafka = connect(&identity).await;
                kafka.send(&$module::Request::default()).await;
                let is_open = matches!(ApiKey::$key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
                assert_eq!(kafka.frame().await.is_some(), is_open, "{:?}", ApiKey::$key);
            }
        )*};
    }
    for_each_api!(check);
    let offered = connect(&cluster.plaintext()).await.call(sasl_handshake::Request { mechanism: "PLAIN".into() }).await;
    assert_eq!(offered.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
}

#[tokio::test]
async fn scram_accepts_both_secrets_of_a_rotation_and_ends_with_its_secret() {
    let cluster = Cluster::start().await;
    let ((_, old), new) = (cluster.user_with_secret("ann", &[]).await, cluster.access().generate_secret());
    for user in ["ann", "nobody"] {
        assert_eq!(log_in(&cluster, user, &new).await.err(), Some(ErrorCode::SASL_AUTHENTICATION_FAILED));
    }
    record(&cluster, "kafka/SaslAuthenticate", "login_failed").await;

    cluster.access().rotate_secret(&parsed("ann"), &new, MINUTE).await.expect("is rotated");
    let mut former = log_in(&cluster, "ann", &old).await.expect("the old secret is kept");
    log_in(&cluster, "ann", &new).await.expect("the new secret is valid");
    cluster.access().rotate_secret(&parsed("ann"), &new, Duration::ZERO).await.expect("is rotated");
    assert_eq!(former.frame().await, None);
}

/// Gives `user` a password for SCRAM-SHA-256, as Kafka's tools do.
async fn set_password(kafka: &mut Kafka, user: &str, password: &str) -> ErrorCode {
    let mut salted = vec![0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, parsed("4096"), b"salt", password.as_bytes(), &mut salted);
    let upsertion = alter_user_scram_credentials::Upsertion {
        name: user.to_owned(),
        mechanism: 1,
        iterations: 4_096,
        salt: "salt".into(),
        salted_password: salted.into(),
    };
    let request = alter_user_scram_credentials::Request { upsertions: vec![upsertion], deletions: Vec::new() };
    kafka.call(request).await.results[0].error_code
}

#[tokio::test]
async fn only_an_administrator_of_the_cluster_sets_credentials_and_never_those_of_admin() {
    let cluster = Cluster::start().await;
    cluster.user_with_secret("boss", &[(Action::Administer, "*")]).await;
    let mut delegate = connect(&cluster.user("ann", &[(Action::Administer, "events/*")]).await).await;
    for user in ["boss", "ann", "new"] {
        assert_eq!(set_password(&mut delegate, user, "pencil").await, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    }
    let deletion = alter_user_scram_credentials::Deletion { name: "boss".to_owned(), mechanism: 1 };
    let removal = alter_user_scram_credentials::Request { deletions: vec![deletion], upsertions: Vec::new() };
    assert_eq!(delegate.call(removal).await.results[0].error_code, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    let listed = delegate.call(describe_user_scram_credentials::Request::default()).await;
    assert_eq!((listed.error_code, listed.results), (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, Vec::new()));
    record(&cluster, "kafka/AlterUserScramCredentials", "denied").await;

    let mut admin = connect(&cluster.admin).await;
    assert_eq!(set_password(&mut admin, "admin", "pencil").await, ErrorCode::UNACCEPTABLE_CREDENTIAL);
    assert_eq!(set_password(&mut admin, "CN=new,O=Shop", "pencil").await, ErrorCode::NONE);
    let mut first = log_in(&cluster, "CN=3Dnew=2CO=3DShop", &parsed("pencil")).await.expect("the user was created");
    assert_eq!(set_password(&mut admin, "CN=new,O=Shop", "crayon").await, ErrorCode::NONE);
    assert_eq!(first.frame().await, None);
}

#[tokio::test]
async fn each_request_needs_its_permission_and_a_denial_is_audited() {
    let cluster = Cluster::start().await;
    let (mut admin, mut ann) = (connect(&cluster.admin).await, connect(&cluster.user("ann", &[]).await).await);
    let grant = async |action, pattern| {
        cluster.access().grant(&parsed("ann"), &[permission(action, pattern)]).await.expect("is granted")
    };
    assert_eq!(ann.offset_at(-1).await, Err(DENIED), "the same as for a topic that exists");
    assert_eq!([ann.create(1, &[]).await, admin.create(1, &[]).await], [DENIED, ErrorCode::NONE]);
    assert_eq!(ann.offset_at(-1).await, Err(DENIED));
    assert_eq!(ann.call(metadata::Request::default()).await.topics, []);

    grant(Action::Monitor, "events/*").await;
    assert_eq!((ann.offset_at(-1).await, ann.produce(0, batch(&["a"])).await), (Ok(0), Err(DENIED)));
    assert_eq!([ann.fetch(0).await.error_code, ann.delete().await], [DENIED; 2]);
    assert_eq!(record(&cluster, "kafka/Produce", "denied").await["user"], "ann");
    record(&cluster, "kafka/CreateTopics", "ok").await;
    assert_eq!(ann.set_on_brokers(&[], true).await, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    assert_eq!(admin.set_on_brokers(&[], false).await, ErrorCode::NONE);
    record(&cluster, "kafka/AlterConfigs", "ok").await;

    grant(Action::Read, "events/*").await;
    assert_eq!(ann.commit(0).await, ErrorCode::GROUP_AUTHORIZATION_FAILED);
    assert_eq!(ann.committed().await, Err(ErrorCode::GROUP_AUTHORIZATION_FAILED));
    grant(Action::Group, "a*").await;
    assert_eq!(ann.commit(0).await, ErrorCode::NONE);

    ann.send(&fetching(&[(0, 0)])).await;
    cluster.access().revoke(&parsed("ann"), &[permission(Action::Read, "events/*")]).await.expect("is revoked");
    assert_eq!(admin.produce(0, batch(&["secret"])).await, Ok(0));
    assert_eq!(ann.receive::<fetch::Request>().await.responses[0].partitions[0].error_code, DENIED);
}

#[tokio::test]
async fn quota_delays_a_producer_and_refuses_no_batch() {
    let cluster = Cluster::start_with(&[1], &[("security.max_rules_age_ms", 0)]).await;
    let mut ann = connect(&cluster.user("ann", &[(Action::Administer, "events/*")]).await).await;
    ann.create(1, &[]).await;
    let mut quotas = Quotas::default();
    quotas.set(Quota::AppendRate, Some(1_000));
    cluster.access().set_quotas(&parsed("ann"), quotas).await.expect("is set");

    let began = cluster.environment.clock.monotonic();
    assert_eq!([ann.produce(0, batch_of(3_500)).await, ann.produce(0, batch(&["a"])).await], [Ok(0), Ok(1)]);
    assert!(cluster.environment.clock.monotonic() - began >= Duration::from_secs(2));
}

#[tokio::test]
async fn stalled_requests_of_one_user_delay_no_other_one_and_end() {
    const BUFFER_BYTES: u32 = 1 << 20;
    let cluster = Cluster::start_with(&[1], &[("server.append_buffer_bytes", BUFFER_BYTES.into())]).await;
    let mut admin = connect(&cluster.admin).await;
    assert_eq!(admin.create(1, &[]).await, ErrorCode::NONE);

    let ann = cluster.user("ann", &[]).await;
    for (offset, key) in [(0, ApiKey::Produce), (1, ApiKey::Metadata)] {
        let mut stalled = connect(&ann).await;
        stalled.write(&(8 * BUFFER_BYTES).to_be_bytes()).await;
        stalled.write(&key.code().to_be_bytes()).await;
        let is_reserved = |gauge: &Gauge| gauge.name == "append-stream-bytes" && gauge.value >= u64::from(BUFFER_BYTES);
        eventually(async || cluster.servers[0].footprint().iter().any(is_reserved).then_some(())).await;

        let stalled_at = cluster.clock.monotonic();
        assert_eq!(admin.produce(0, batch(&[&"x".repeat(100_000)])).await, Ok(offset));
        assert!(cluster.servers[0].footprint().iter().any(is_reserved), "it has waited for the stalled request");
        assert_eq!(cluster.hurry(stalled.frame()).await, None);
        // The whole request would have had 80 s at the slowest rate.
        assert!(cluster.clock.monotonic() < stalled_at + MINUTE, "{key:?}");
    }
}

#[tokio::test]
async fn produce_request_that_cannot_fit_ends_its_connection_before_it_arrives() {
    let cluster = Cluster::start_with(&[1], &[("server.append_buffer_bytes", 1 << 20)]).await;
    let mut admin = connect(&cluster.admin).await;
    admin.write(&(9_u32 << 20).to_be_bytes()).await;
    admin.write(&ApiKey::Produce.code().to_be_bytes()).await;
    let sent_at = cluster.clock.monotonic();
    assert_eq!(cluster.hurry(admin.frame()).await, None);
    assert!(cluster.clock.monotonic() < sent_at + Duration::from_secs(20), "the node has waited for the request");
}
