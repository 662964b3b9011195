//! Several listeners for Kafka's clients: their addresses, and the logins that each protocol allows.

use std::fs;

use quipu_kafka::*;
use quipu_protocol::access::{Action, Secret, Subject};
use quipu_sdk::system::tls::{Authority, CERTIFICATE_FILE, KEY_FILE, Pem};
use quipu_server::StartError;

use super::audit::record;
use super::cluster::{Cluster, DAY, authority, issue, node_subject};
use super::identity::Identity;
use super::{eventually, parsed};
use crate::batches::batch;
use crate::kafka::client::Kafka;
use crate::node::within;

/// Starts `nodes` with these values of `--set`.
async fn start(nodes: &[u64], flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::without_nodes();
    cluster.flags = flags.iter().map(ToString::to_string).collect();
    for node in nodes {
        cluster.add(*node, &node_subject(*node), nodes, &[]).await.expect("the node starts");
    }
    for server in &cluster.servers {
        within(server.ready()).await.expect("the node takes part");
    }
    cluster
}

async fn connect(identity: &Identity, address: &str) -> Kafka {
    Kafka(identity.connect(address).await)
}

/// Returns true if the node answers a request that needs a login.
async fn is_served(kafka: &mut Kafka) -> bool {
    use tokio::io::AsyncWriteExt as _;
    let request = encode_request(*ApiKey::Metadata.versions().end(), 7, "test", &metadata::Request::default());
    // The node may have closed the connection already.
    let _ = kafka.0.write_all(&request.concat()).await;
    let _ = kafka.0.flush().await;
    kafka.frame().await.is_some()
}

async fn log_in(kafka: &mut Kafka, user: &str, secret: &Secret) -> ErrorCode {
    let offered = kafka.call(sasl_handshake::Request { mechanism: "PLAIN".into() }).await;
    if offered.error_code != ErrorCode::NONE {
        return offered.error_code;
    }
    let token = format!("\0{user}\0{}", secret.expose());
    kafka.call(sasl_authenticate::Request { auth_bytes: token.into() }).await.error_code
}

#[tokio::test]
async fn client_gets_the_addresses_of_its_own_listener_only() {
    let flags = ["kafka.listen=IN://in:1,OUT://out:1", "kafka.advertise=IN://in:1,OUT://public:9001"];
    let mut cluster = start(&[1], &flags).await;
    cluster.flags = vec!["kafka.listen=IN://in:2".to_owned(), "kafka.advertise=IN://in:2".to_owned()];
    cluster.add(2, &node_subject(2), &[1, 2], &[]).await.expect("the node starts");

    let mut inside = connect(&cluster.admin, "in:1").await;
    let brokers = async |kafka: &mut Kafka| -> Vec<String> {
        let brokers = kafka.call(metadata::Request::default()).await.brokers;
        brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect()
    };
    eventually(async || (brokers(&mut inside).await == ["in:1", "in:2"]).then_some(())).await;

    let mut outside = connect(&cluster.admin, "out:1").await;
    assert_eq!(brokers(&mut outside).await, ["public:9001"], "node 2 lacks the listener");
    let described = outside.call(describe_cluster::Request::default()).await.brokers;
    assert_eq!(Vec::from_iter(described.iter().map(|broker| broker.host.as_str())), ["public"]);
}

#[tokio::test]
async fn coordinator_is_named_by_its_address_on_the_listener() {
    let cluster = start(&[1], &["kafka.listen=IN://in:1,OUT://out:1"]).await;
    for host in ["in", "out"] {
        let mut kafka = connect(&cluster.admin, &format!("{host}:1")).await;
        let request = || find_coordinator::Request { coordinator_keys: vec!["g".into()], ..Default::default() };
        let found = eventually(async || {
            let coordinator = kafka.call(request()).await.coordinators.remove(0);
            (coordinator.error_code == ErrorCode::NONE).then_some(coordinator)
        });
        assert_eq!(found.await.host, host);
    }
}

#[tokio::test]
async fn sasl_plaintext_needs_a_login_even_while_plaintext_is_allowed() {
    let flags = ["kafka.listen=SASL_PLAINTEXT://clear:1,SASL_SSL://tls:1", "security.allow_plaintext=true"];
    let cluster = start(&[1], &flags).await;
    let (_, secret) = cluster.user_with_secret("ann", &[]).await;
    for address in ["clear:1", "tls:1"] {
        assert!(!is_served(&mut connect(&cluster.plaintext(), address).await).await, "{address}");
    }
    let mut guessing = connect(&cluster.plaintext(), "clear:1").await;
    let wrong = cluster.access().generate_secret();
    assert_eq!(log_in(&mut guessing, "ann", &wrong).await, ErrorCode::SASL_AUTHENTICATION_FAILED);

    let mut ann = connect(&cluster.plaintext(), "clear:1").await;
    assert_eq!(log_in(&mut ann, "ann", &secret).await, ErrorCode::NONE);
    assert_eq!(ann.create(1, &[]).await, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
}

#[tokio::test]
async fn protocol_of_a_listener_allows_only_its_own_kind_of_login() {
    let cluster = start(&[1], &["kafka.listen=SSL://ssl:1,SASL_SSL://sasl:1"]).await;
    let (_, secret) = cluster.user_with_secret("ann", &[]).await;
    assert!(is_served(&mut connect(&cluster.admin, "ssl:1").await).await);
    let mut by_secret = connect(&cluster.anonymous(), "ssl:1").await;
    assert_eq!(log_in(&mut by_secret, "ann", &secret).await, ErrorCode::UNSUPPORTED_SASL_MECHANISM);

    assert!(!is_served(&mut connect(&cluster.admin, "sasl:1").await).await);
    let mut with_certificate = connect(&cluster.admin, "sasl:1").await;
    assert_eq!(log_in(&mut with_certificate, "ann", &secret).await, ErrorCode::NONE);
    assert_eq!(with_certificate.create(1, &[]).await, ErrorCode::TOPIC_AUTHORIZATION_FAILED, "it acts as ann");
}

#[tokio::test]
async fn client_without_a_login_has_the_permissions_of_the_anonymous_user_while_that_exists() {
    let flags = [
        "kafka.listen=SSL://ssl:1,PLAINTEXT://clear:1",
        "kafka.listeners.ssl.anonymous_user=guest",
        "kafka.listeners.plaintext.anonymous_user=guest",
    ];
    let cluster = start(&[1], &flags).await;
    let clients = [(cluster.anonymous(), "ssl:1"), (cluster.plaintext(), "clear:1")];
    for (identity, address) in &clients {
        assert!(!is_served(&mut connect(identity, address).await).await, "the user does not exist yet");
    }

    cluster.user("guest", &[(Action::Read, "events/*")]).await;
    assert_eq!(connect(&cluster.admin, "ssl:1").await.create(1, &[]).await, ErrorCode::NONE);
    let mut guests = Vec::new();
    for (identity, address) in &clients {
        let mut guest = connect(identity, address).await;
        assert_eq!(guest.call(metadata::Request::default()).await.topics.len(), 1);
        assert_eq!(guest.produce(0, batch(&["a"])).await, Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        guests.push(guest);
    }
    assert_eq!(record(&cluster, "kafka/Produce", "denied").await["user"], "guest");

    cluster.access().delete_user(&parsed("guest")).await.expect("is deleted");
    for mut guest in guests {
        assert_eq!(guest.frame().await, None);
    }
}

#[tokio::test]
async fn plaintext_listener_without_a_user_is_refused_on_a_node_with_certificates() {
    let mut cluster = Cluster::without_nodes();
    cluster.flags = vec!["kafka.listen=PLAINTEXT://clear:1".to_owned()];
    let refused = cluster.add(1, &node_subject(1), &[1], &[]).await;
    assert!(matches!(refused, Err(StartError::Security(error)) if error.to_string().contains("anonymous_user")));
}

/// A cluster whose listener `own:1` has a certificate of another CA, and trusts only that CA.
struct Estate {
    cluster: Cluster,
    authority: Authority,
    directory: tempfile::TempDir,
}

impl Estate {
    /// Starts the cluster. The built-in CA writes the subject `CN=user NAME` or `CN=node NUMBER`.
    async fn start() -> Self {
        let authority = authority();
        let directory = tempfile::tempdir().expect("a directory");
        let (certificate, key) = issue(&authority, &node_subject(9), DAY).own.expect("a certificate");
        let clients = authority.certificate().pem();
        for (file, text) in [(CERTIFICATE_FILE, certificate), (KEY_FILE, key), ("clients.crt", clients)] {
            fs::write(directory.path().join(file), text).expect("is written");
        }
        let path = directory.path().display();
        let flags = [
            "kafka.listen=kafka:1,OWN://own:1",
            &format!("kafka.listeners.own.certs_dir={path}"),
            &format!("kafka.listeners.own.client_ca_file={path}/clients.crt"),
            "kafka.listeners.own.principal_mapping_rules=RULE:CN=user (.*)/$1/L",
        ];
        let cluster = start(&[1], &flags).await;
        Self { cluster, authority, directory }
    }

    /// Returns a client with a certificate of the estate's CA, which trusts only that CA.
    fn client(&self, subject: &Subject) -> Identity {
        Identity::new(&self.cluster.environment, Some(issue(&self.authority, subject, DAY)))
    }
}

#[tokio::test]
async fn ca_of_a_listener_names_users_by_subject_and_never_a_node_or_admin() {
    let estate = Estate::start().await;
    let cluster = &estate.cluster;
    let (_, secret) = cluster.user_with_secret("ann", &[(Action::Create, "events/*")]).await;
    let mut ann = connect(&estate.client(&Subject::User(parsed("ANN"))), "own:1").await;
    assert_eq!(ann.create(1, &[]).await, ErrorCode::NONE);

    for subject in [node_subject(1), Subject::User(parsed("admin")), Subject::User(parsed("ADMIN"))] {
        let client = estate.client(&subject);
        assert!(!is_served(&mut connect(&client, "own:1").await).await, "{subject}");
        let mut by_sasl = connect(&client, "own:1").await;
        assert_eq!(log_in(&mut by_sasl, "ann", &secret).await, ErrorCode::NONE, "{subject} names nobody");
    }

    let Pem { authorities, own } = issue(&estate.authority, &Subject::User(parsed("ann")), DAY);
    let authorities = authorities + &cluster.authority.certificate().pem();
    let trusting_both = Identity::new(&cluster.environment, Some(Pem { authorities, own }));
    assert!(is_served(&mut connect(&trusting_both, "own:1").await).await);
    assert!(!is_served(&mut connect(&trusting_both, "kafka:1").await).await, "another listener");
    assert_eq!(record(cluster, "kafka/CreateTopics", "ok").await["user"], "ann");
}

#[tokio::test]
async fn connection_ends_when_its_key_is_revoked_or_its_ca_leaves_the_listener() {
    let estate = Estate::start().await;
    estate.cluster.user("ann", &[]).await;
    let [revoked, other] = [(); 2].map(|()| estate.client(&Subject::User(parsed("ann"))));
    let mut first = connect(&revoked, "own:1").await;
    let mut second = connect(&other, "own:1").await;
    assert!(is_served(&mut first).await && is_served(&mut second).await);

    estate.cluster.access().revoke_key(revoked.key()).await.expect("is revoked");
    assert_eq!(first.frame().await, None);
    assert!(is_served(&mut second).await);

    fs::write(estate.directory.path().join("clients.crt"), authority().certificate().pem()).expect("is written");
    assert_eq!(second.frame().await, None);
}
