//! A cluster with TLS, its CA, and its administrator.

use std::sync::Arc;
use std::time::Duration;

use quipu_fakes::TestClock;
use quipu_protocol::access::{Action, Secret, Subject};
use quipu_protocol::environment::Environment;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogName, NodeId, UserName, v1};
use quipu_sdk::system::tls::{
    AUTHORITIES_FILE, AUTHORITY_KEY_FILE, Authority, CERTIFICATE_FILE, KEY_FILE, Pem, Validity,
};
use quipu_sdk::{Access, Client, Consistency, LogConfig, Quotas};
use quipu_server::config::Draft;
use quipu_server::{Server, StartError};
use quipu_storage::MemoryDisk;
use tempfile::TempDir;

use super::identity::Identity;
use super::{POLL_INTERVAL, answer, eventually, parsed, permission};
use crate::node::{environment_with_clock, outside, within};

/// Lifetime of the CA and of certificates. No test moves the clock that far.
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Settings of all nodes. A moved clock puts no log to sleep, and a shutdown does not wait.
const SETTINGS: [(&str, u64); 3] =
    [("journal.segment_bytes", 4 << 20), ("raft.sleep_after_ms", 0), ("server.shutdown_grace_ms", 0)];

/// Node N listens at `node:N`, `kafka:N`, `http:N` and `metrics:N`.
pub(super) struct Cluster {
    pub(super) servers: Vec<Server>,
    pub(super) disks: Vec<Arc<MemoryDisk>>,
    pub(super) authority: Authority,
    /// Clock of the nodes.
    pub(super) clock: Arc<TestClock>,
    /// Environment of the nodes, which take their TLS from `directories`.
    pub(super) environment: Environment,
    pub(super) admin: Identity,
    /// Client of `admin`.
    pub(super) client: Client,
    /// Values of `--set` for the nodes that are added.
    pub(super) flags: Vec<String>,
    directories: Vec<TempDir>,
}

impl Cluster {
    /// Starts a cluster of one node.
    pub(super) async fn start() -> Self {
        Self::start_with(&[1], &[]).await
    }

    pub(super) async fn start_with(nodes: &[u64], settings: &[(&str, u64)]) -> Self {
        let mut cluster = Self::without_nodes();
        for node in nodes {
            cluster.add(*node, &node_subject(*node), nodes, settings).await.expect("the node starts");
        }
        for server in &cluster.servers {
            within(server.ready()).await.expect("the node takes part");
        }
        cluster
    }

    pub(super) fn without_nodes() -> Self {
        let ((clock, environment), authority) = (environment_with_clock(), authority());
        let admin = Identity::new(&environment, Some(issue(&authority, &Subject::User(UserName::admin()), DAY)));
        let client = admin.client();
        Self {
            servers: Vec::new(),
            disks: Vec::new(),
            authority,
            clock,
            environment,
            admin,
            client,
            flags: Vec::new(),
            directories: Vec::new(),
        }
    }

    /// Starts `node` with the certificate of `subject`, and with the CA's key.
    pub(super) async fn add(
        &mut self,
        node: u64,
        subject: &Subject,
        peers: &[u64],
        settings: &[(&str, u64)],
    ) -> Result<(), StartError> {
        let pem = issue(&self.authority, subject, DAY);
        self.add_with(node, pem, peers, settings).await
    }

    /// Starts `node` with the certificate in `pem`, and with the CA's key.
    pub(super) async fn add_with(
        &mut self,
        node: u64,
        pem: Pem,
        peers: &[u64],
        settings: &[(&str, u64)],
    ) -> Result<(), StartError> {
        let Pem { authorities, own } = pem;
        let ((certificate, key), directory) = (own.expect("a certificate"), tempfile::tempdir().expect("a directory"));
        for (file, text) in [
            (AUTHORITIES_FILE, authorities),
            (AUTHORITY_KEY_FILE, self.authority.key_pem()),
            (CERTIFICATE_FILE, certificate),
            (KEY_FILE, key),
        ] {
            std::fs::write(directory.path().join(file), text).expect("is written");
        }
        let peers: Vec<String> = peers.iter().map(|peer| format!("{peer}=node:{peer}")).collect();
        let draft = Draft::new()
            .node(node)
            .http(format!("http:{node}"))
            .metrics(format!("metrics:{node}"))
            .kafka(format!("kafka:{node}"));
        let mut draft = draft.certs_directory(directory.path()).peers_text(&peers.join(",")).expect("valid peers");
        for flag in &self.flags {
            draft = draft.set_text(flag).expect(flag);
        }
        let draft = SETTINGS.iter().chain(settings).try_fold(draft, |draft, (key, value)| draft.set(key, *value));
        let config = draft.and_then(Draft::validate).expect("a valid configuration");
        self.directories.push(directory);
        let disk = Arc::new(MemoryDisk::new(node));
        self.servers.push(Server::start(config, outside(&self.environment, Arc::clone(&disk))).await?);
        self.disks.push(disk);
        Ok(())
    }

    pub(super) fn plaintext(&self) -> Identity {
        Identity::new(&self.environment, None)
    }

    /// Returns a client with TLS, and without a certificate.
    pub(super) fn anonymous(&self) -> Identity {
        Identity::new(&self.environment, Some(Pem { authorities: self.authority.certificate().pem(), own: None }))
    }

    /// Returns a client with a new certificate.
    pub(super) fn certified(&self, subject: &Subject, lifetime: Duration) -> Identity {
        Identity::new(&self.environment, Some(issue(&self.authority, subject, lifetime)))
    }

    /// Returns a client with a new certificate of `node`.
    pub(super) fn as_node(&self, node: u64) -> Identity {
        self.certified(&node_subject(node), DAY)
    }

    /// Returns a client that trusts this cluster, and has a certificate of another CA.
    pub(super) fn foreign(&self, subject: &Subject) -> Identity {
        let mut pem = issue(&authority(), subject, DAY);
        pem.authorities.push_str(&self.authority.certificate().pem());
        Identity::new(&self.environment, Some(pem))
    }

    pub(super) fn access(&self) -> Access {
        self.client.access()
    }

    /// Creates a user, and returns its client with a certificate.
    pub(super) async fn user(&self, name: &str, permissions: &[(Action, &str)]) -> Identity {
        self.create_user(name, None, permissions).await;
        self.certified(&Subject::User(parsed(name)), DAY)
    }

    /// Creates a user, and returns its client with a secret, and that secret.
    pub(super) async fn user_with_secret(&self, name: &str, permissions: &[(Action, &str)]) -> (Identity, Secret) {
        let secret = self.access().generate_secret();
        self.create_user(name, Some(&secret), permissions).await;
        (self.anonymous().with_secret(name, &secret), secret)
    }

    /// Returns a client that logs in as `name`, with a secret that nobody has.
    pub(super) fn guessing(&self, name: &str) -> Identity {
        self.anonymous().with_secret(name, &self.access().generate_secret())
    }

    async fn create_user(&self, name: &str, secret: Option<&Secret>, permissions: &[(Action, &str)]) {
        let (access, name): (_, UserName) = (self.access(), parsed(name));
        within(access.create_user(&name, secret, Quotas::default())).await.expect("the user is created");
        let permissions: Vec<_> = permissions.iter().map(|(action, pattern)| permission(*action, pattern)).collect();
        if !permissions.is_empty() {
            within(access.grant(&name, &permissions)).await.expect("is granted");
        }
    }

    /// Creates a log, and waits until it has a leader.
    pub(super) async fn create_log(&self, name: &str) {
        within(self.client.create_log(&parsed(name), LogConfig::default())).await.expect("the log is created");
        self.end(name).await;
    }

    /// End of a log, which shows if an append has landed.
    pub(super) async fn end(&self, log: &str) -> u64 {
        let log: LogName = parsed(log);
        within(self.client.offsets(&log, Consistency::Linearizable)).await.expect("the offsets").end().get()
    }

    /// Waits until all nodes are up, and returns the leader of the catalog.
    pub(super) async fn catalog_leader(&self) -> u64 {
        let link = self.admin.link();
        eventually(async || {
            let status = answer(ClusterClient::new(link.clone()).status(v1::StatusRequest::default())).await.ok()?;
            let up = status.nodes.iter().filter(|node| node.state() == v1::node_status::State::Up).count();
            (up == self.servers.len() && status.catalog_leader != 0).then_some(status.catalog_leader)
        })
        .await
    }

    /// Value of a metric of node 1.
    pub(super) async fn metric(&self, name: &str) -> u64 {
        let (_, text) = self.plaintext().get("metrics:1", "/metrics").await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("no metric {name}: {text}"))
    }

    /// Moves the nodes' clock forward in steps of a second until `future` completes.
    pub(super) async fn hurry<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(within(future));
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                () = tokio::time::sleep(POLL_INTERVAL) => self.clock.advance(Duration::from_secs(1)),
            }
        }
    }
}

pub(super) fn node_subject(node: u64) -> Subject {
    Subject::Node(NodeId::new(node))
}

pub(super) fn authority() -> Authority {
    Authority::generate(from_now(DAY)).expect("a CA")
}

pub(super) fn issue(authority: &Authority, subject: &Subject, lifetime: Duration) -> Pem {
    let issued = authority.issue(subject, &[], from_now(lifetime)).expect("a certificate");
    Pem { authorities: authority.certificate().pem(), own: Some((issued.certificate, issued.key)) }
}

fn from_now(lifetime: Duration) -> Validity {
    Validity::starting(quipu_sdk::system::environment().clock.wall(), lifetime)
}
