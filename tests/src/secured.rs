//! A cluster with TLS, whose certificates and users are made with the command line.
//!
//! ```text
//!   certs/ca        the CA            certs/admin     the built-in administrator
//!   certs/node-N    a node            certs/public    the CA's certificate only
//! ```
//!
//! Marks every key and generated secret, and keeps the output of every command. A story ends with
//! [`Secured::has_leaked_nothing`].

use std::collections::BTreeSet;
use std::fs;
use std::ops::Deref;

use quipu_sdk::{LogName, NodeSecurity, ReaderConfig};
use serde_json::Value;

use crate::{Cluster, Command, Finished, Identity, Node, Secrets, eventually, http_get};

/// Index of the port for the metrics of node 1, in the cluster's block.
const FIRST_METRICS_PORT: u16 = 6;

/// A [`Cluster`] with TLS. Its client is the administrator's.
pub struct Secured {
    cluster: Cluster,
    admin: Identity,
    secrets: Secrets,
}

impl Secured {
    /// Starts a cluster with `nodes` nodes, and waits until they are ready.
    pub async fn start(nodes: u16) -> Self {
        let secured = Self::of(Cluster::of(nodes).prepare()).await;
        secured.start_all().await;
        secured
    }

    /// Creates the certificates. Each node uses them from its next start on.
    pub async fn of(cluster: Cluster) -> Self {
        let mut secured = Self { cluster, admin: Identity::plaintext(), secrets: Secrets::default() };
        fs::create_dir_all(secured.path("public")).expect("the scratch directory can be written");
        // Not the default lifetime, so that a later CA has another end.
        secured.succeeds(Command::new(["certs", "init", &secured.path("ca"), "--valid", "720h"])).await;
        for node in secured.nodes() {
            secured.issue_node(node, &[]).await;
            node.add_flags(&["--certs", &secured.path_of(node), "--metrics", &secured.metrics_of(node)]);
        }
        secured.issue_user("admin", "admin").await;
        secured.trust("public").await;
        secured.admin = Identity::by_certificate(&secured.path("admin"));
        let client = secured.admin.client(&secured.cluster);
        secured.cluster.replace_client(client);
        secured
    }

    /// Credentials of the cluster's client.
    pub fn admin(&self) -> &Identity {
        &self.admin
    }

    /// The marked secrets.
    pub fn secrets(&self) -> &Secrets {
        &self.secrets
    }

    /// Path of `certs/NAME`.
    pub fn path(&self, name: &str) -> String {
        self.directory().join("certs").join(name).to_str().expect("a path in UTF-8").to_owned()
    }

    /// Directory with the certificates of a node.
    pub fn path_of(&self, node: &Node) -> String {
        self.path(&format!("node-{}", node.id()))
    }

    /// Address at which a node serves its metrics without a login.
    pub fn metrics_of(&self, node: &Node) -> String {
        let number = u16::try_from(node.id().get()).expect("a small number");
        format!("127.0.0.1:{}", self.ports().get(FIRST_METRICS_PORT + number - 1))
    }

    /// A `quipu` command of the administrator.
    pub fn quipu<const N: usize>(&self, arguments: [&str; N]) -> Command {
        self.cluster.quipu(arguments).variable("QUIPU_CERTS", &self.path("admin"))
    }

    /// A `quipu` command of a user with a secret.
    pub fn quipu_as<const N: usize>(&self, user: &str, secret: &str, arguments: [&str; N]) -> Command {
        let command = self.cluster.quipu(arguments).variable("QUIPU_CERTS", &self.path("public"));
        command.variable("QUIPU_USER", user).variable("QUIPU_SECRET", secret)
    }

    /// Runs a command, and keeps its outputs.
    pub async fn run(&self, command: Command) -> Finished {
        let finished = command.run().await;
        self.secrets.keep_outputs(&finished);
        self.secrets.mark_keys(&self.directory().join("certs"));
        finished
    }

    /// Runs a command, and asserts that it succeeded.
    pub async fn succeeds(&self, command: Command) -> Finished {
        self.run(command).await.exits_with(0)
    }

    /// Runs a command, and asserts that it exited with an error.
    pub async fn fails(&self, command: Command) -> Finished {
        let finished = self.run(command).await;
        assert!(finished.code().is_some_and(|code| code != 0), "expected an error: {finished}");
        finished
    }

    /// Runs a command that prints a secret or a token on purpose, and returns that.
    pub async fn prints_secret(&self, command: Command) -> String {
        let finished = command.succeeds().await;
        let printed = finished.text().trim_end();
        // The rest of a token is public.
        let secret = printed.split_once(',').map_or(printed, |(secret, _)| secret);
        self.secrets.mark(&format!("the secret from `{}`", finished.line()), secret);
        self.secrets.keep(&format!("standard error of `{}`", finished.line()), finished.stderr());
        printed.to_owned()
    }

    /// Issues or renews the certificate of a node. `flags` are those of `quipu certs node`.
    pub async fn issue_node(&self, node: &Node, flags: &[&str]) {
        let (number, ca, out) = (node.id().to_string(), self.path("ca"), self.path_of(node));
        let arguments: [&str; 7] = ["certs", "node", &number, "--ca", &ca, "--out", &out];
        self.succeeds(Command::new(arguments.iter().chain(flags))).await;
    }

    /// Issues or renews a certificate of `user` in `certs/NAME`.
    pub async fn issue_user(&self, user: &str, name: &str) {
        self.succeeds(Command::new(["certs", "user", user, "--ca", &self.path("ca"), "--out", &self.path(name)])).await;
    }

    /// Copies the present CAs to `certs/NAME`.
    pub async fn trust(&self, name: &str) {
        self.succeeds(Command::new(["certs", "trust", "--ca", &self.path("ca"), "--out", &self.path(name)])).await;
    }

    /// Creates a user who may perform `actions` on `pattern`, with a certificate in `certs/USER`.
    pub async fn user_with_certificate(&self, user: &str, actions: &str, pattern: &str) -> Identity {
        self.succeeds(self.quipu(["user", "create", user, "--certificate-only"])).await;
        self.succeeds(self.quipu(["access", "grant", user, actions, pattern])).await;
        self.issue_user(user, user).await;
        Identity::by_certificate(&self.path(user))
    }

    /// Creates a user who may perform `actions` on `pattern`. Returns its secret.
    pub async fn user_with_secret(&self, user: &str, actions: &str, pattern: &str) -> String {
        let secret = self.prints_secret(self.quipu(["user", "create", user])).await;
        self.succeeds(self.quipu(["access", "grant", user, actions, pattern])).await;
        secret
    }

    /// Credentials of a user with a secret, which are marked.
    pub fn login(&self, user: &str, secret: &str) -> Identity {
        self.secrets.mark_login("a user's secret", user, secret);
        Identity::by_secret(&self.path("public"), user, secret)
    }

    /// Waits until the cluster's status shows TLS on every node, in a state that `is_reached` accepts.
    pub async fn status_shows(&self, what: &str, is_reached: impl Fn(&Node, NodeSecurity) -> bool) {
        eventually(what, async || {
            let status = self.client().status().await.map_err(|error| format!("{error:?}"))?;
            let of = |node: &Node| {
                status.nodes.iter().find(|listed| listed.id == node.id()).and_then(|listed| listed.security)
            };
            let shown = self.nodes().iter().all(|node| of(node).is_some_and(|security| is_reached(node, security)));
            if shown { Ok(()) } else { Err(format!("{:?}", self.nodes().iter().map(of).collect::<Vec<_>>())) }
        })
        .await;
    }

    /// Waits until the audit log has a record that `is_wanted` accepts.
    pub async fn audit_shows(&self, what: &str, is_wanted: impl Fn(&Value) -> bool) {
        eventually(&format!("the audit log has {what}"), async || {
            let audit = self.audit().await?;
            let mut records = audit.lines().map(|line| serde_json::from_str::<Value>(line).expect("a record in JSON"));
            if records.any(|record| is_wanted(&record)) { Ok(()) } else { Err(audit.clone()) }
        })
        .await;
    }

    /// Returns the audit log, one record in a line.
    async fn audit(&self) -> Result<String, String> {
        let mut reader = self.client().reader(&LogName::audit(), ReaderConfig::default()).expect("a reader");
        let mut lines = String::new();
        while let Some(record) = reader.next().await.map_err(|error| format!("{error:?}"))? {
            lines.push_str(&String::from_utf8_lossy(&record.value.unwrap_or_default()));
            lines.push('\n');
        }
        Ok(lines)
    }

    /// Searches the outputs of all commands, the audit log, and the metrics, logs and data of all
    /// nodes. See [`Secrets::search`].
    pub async fn leaks(&self) -> BTreeSet<String> {
        self.secrets.keep("the audit log", eventually("the audit log is read", async || self.audit().await).await);
        for node in self.nodes() {
            let (status, page) = http_get(&self.metrics_of(node), "/metrics").await.expect("an answer");
            assert_eq!(status, 200, "{page}");
            self.secrets.keep(&format!("the metrics of node {}", node.id()), page);
        }
        self.secrets.search(self.directory())
    }

    /// Asserts that [`Self::leaks`] finds nothing.
    pub async fn has_leaked_nothing(&self) {
        let leaks = self.leaks().await;
        assert!(leaks.is_empty(), "{leaks:#?}");
    }
}

impl Deref for Secured {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
