//! Access control of a node with TLS: logins, permissions, quotas and the audit log.
//!
//! ```text
//!   accept ─▶ gate ─▶ handshake ─▶ first call ─▶ login ─▶ Caller ─▶ permission ─▶ quota ─▶ service
//!              │ limits of time, bytes and calls   │                    │
//!              └───────── until the login ─────────┘                    │
//!   catalog ─▶ rules ─┬─▶ connections whose login has ended are closed  │
//!                     └─────────────────────────────────────────────────┘
//! ```
//!
//! This module is independent of the wire protocols. docs/reference/security.md has the threat model.
//!
//! # Invariants
//! - A call is allowed only by rules that are at most `security.max_rules_age_ms` old. The age is the
//!   catalog replica's staleness. [`Need`] lists the exceptions, with which an outage can be diagnosed.
//! - A login or a permission is denied only by rules that are newer than the call. A lagging node
//!   answers that it is unavailable.
//! - No secret is stored, logged or audited.
//! - Without TLS, `security` does not run at all.

mod audit;
mod caller;
mod connections;
pub(crate) mod downgrade;
mod gate;
mod guesses;
mod kafka_listener;
mod login;
mod need;
mod node_tls;
mod oauth;
mod quotas;
mod rules;
mod scram;
mod stored_bytes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_node::RaftNode;
use quipu_protocol::access::{Certificate, Subject};
use quipu_protocol::environment::{Clock, Environment, Task};
use quipu_protocol::transport::CertifiedNode;
use quipu_protocol::{UserName, v1};
use quipu_storage::Disk;

use crate::config::ServerConfig;

pub(crate) use audit::check_alteration as check_audit_alteration;
pub(crate) use caller::{AuditedCall, Caller, WithoutAudit};
pub(crate) use connections::{Connection, Connections, Port, Registration};
pub(crate) use gate::Accepted;
pub(crate) use kafka_listener::KafkaListener;
pub(crate) use need::Need;
pub use node_tls::{SecurityError, check_listener_security};
pub(crate) use node_tls::{secure, secure_listener};
pub(crate) use quotas::Traffic;
pub(crate) use scram::ScramExchange;

/// Interval at which the catalog's rules are checked for changes.
const RULES_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the certificates are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Access control of a node.
pub(crate) struct Security {
    node: RaftNode,
    clock: Arc<dyn Clock>,
    pub(crate) connections: Arc<Connections>,
    /// Maximum age of rules that may allow a call; `None` if unlimited.
    max_rules_age: Option<Duration>,
    /// The rules contain every change that was acknowledged before this moment.
    rules_as_of: Mutex<Option<Duration>>,
    /// Held while the catalog's leader is asked for the newest rules.
    catching_up: tokio::sync::Mutex<()>,
    /// Held while a secret is verified, so that logins occupy one thread at most.
    verifying: tokio::sync::Mutex<()>,
    guesses: guesses::Guesses,
    /// The OpenID provider whose tokens are accepted, if there is one.
    pub(crate) provider: Option<Arc<oauth::Provider>>,
    quotas: quotas::ByteQuotas,
    stored_bytes: stored_bytes::StoredBytes,
    pub(crate) audit: audit::Audit,
    pub(crate) counters: Counters,
}

/// The identity under which a connection acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// A connection without TLS, while `security.allow_plaintext` is set. It may do everything except manage users and
    /// permissions, as before the cluster was secured.
    Plaintext,
    /// A node, which may make calls between nodes, and append to the audit log.
    Node(CertifiedNode),
    /// A user.
    User(UserName),
}

impl Principal {
    fn of(certificate: &Certificate) -> Self {
        match &certificate.subject {
            Subject::Node(node) => Self::Node(CertifiedNode::One(*node)),
            Subject::AnyNode => Self::Node(CertifiedNode::Any),
            Subject::User(user) => Self::User(user.clone()),
        }
    }
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Plaintext => f.write_str("a client without TLS"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::User(user) => write!(f, "user {user}"),
        }
    }
}

/// Events since the node started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) failed_logins: AtomicU64,
    pub(crate) denials: AtomicU64,
    /// Requests that a quota has delayed, and has refused.
    pub(crate) delayed: AtomicU64,
    pub(crate) throttled: AtomicU64,
    /// True while the files of the certificates are invalid.
    pub(crate) reload_fails: AtomicBool,
}

impl Security {
    /// Starts the access control of `node`. It works until the returned tasks are dropped.
    pub(crate) fn start(
        config: &ServerConfig,
        environment: &Environment,
        node: RaftNode,
        connections: Arc<Connections>,
        listeners: Vec<Arc<KafkaListener>>,
        disk: Arc<dyn Disk>,
    ) -> (Arc<Self>, Vec<Task>) {
        let max_rules_age = Duration::from_millis(config.settings().max_rules_age_ms);
        let security = Arc::new(Self {
            node,
            clock: Arc::clone(&environment.clock),
            connections,
            max_rules_age: Some(max_rules_age).filter(|age| !age.is_zero()),
            rules_as_of: Mutex::default(),
            catching_up: tokio::sync::Mutex::default(),
            verifying: tokio::sync::Mutex::default(),
            guesses: guesses::Guesses::default(),
            provider: config.oauth().map(|oauth| Arc::new(oauth::Provider::new(oauth, config.settings(), environment))),
            quotas: quotas::ByteQuotas::default(),
            stored_bytes: stored_bytes::StoredBytes::default(),
            audit: audit::Audit::new(config.node(), Arc::clone(&environment.clock), disk),
            counters: Counters::default(),
        });
        let addresses = config.peers().values().cloned().collect();
        let outside = security.node.routed_environment();
        let writer = Arc::clone(&security);
        let mut tasks = vec![
            environment.tasks.spawn("access-rules", Box::pin(Arc::clone(&security).follow_rules())),
            environment.tasks.spawn("certificates", Box::pin(Arc::clone(&security).reload_certificates(listeners))),
            environment
                .tasks
                .spawn("audit", Box::pin(async move { writer.audit.run(&writer.node, addresses, outside).await })),
        ];
        if let Some(provider) = security.provider.clone() {
            let connections = Arc::clone(&security.connections);
            let following = provider.follow_keys(move || connections.on_key_withdrawn());
            tasks.push(environment.tasks.spawn("oauth-keys", Box::pin(following)));
        }
        (security, tasks)
    }

    /// Copies the access rules from the local catalog at each [`RULES_INTERVAL`].
    async fn follow_rules(self: Arc<Self>) {
        loop {
            self.update_rules(None);
            self.clock.sleep(RULES_INTERVAL).await;
        }
    }

    /// Reads the certificate files again at each [`RELOAD_INTERVAL`]. An error is logged only when it changes.
    async fn reload_certificates(self: Arc<Self>, listeners: Vec<Arc<KafkaListener>>) {
        let mut reported = None;
        loop {
            self.clock.sleep(RELOAD_INTERVAL).await;
            let mut failure = self.connections.tls().reload().err().map(|error| error.to_string());
            for listener in &listeners {
                if let Err(error) = self.connections.reload(listener) {
                    failure.get_or_insert(format!("listener {}: {error}", listener.name()));
                }
            }
            if let Some(error) = &failure
                && failure != reported
            {
                tracing::warn!(error, "cannot reload the certificates: the former ones stay in use");
            }
            self.counters.reload_fails.store(failure.is_some(), Ordering::Relaxed);
            reported = failure;
        }
    }
}

/// The answer on a connection that is being closed. The client opens another one, with the
/// credentials that it has then.
fn reconnect() -> v1::Error {
    v1::Error::unavailable("the login of this connection has ended: connect again")
}

/// A guard that runs a function when it is dropped, unless it was disarmed first. It notices when the future that owns
/// it is cancelled.
struct UnlessDisarmed<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> UnlessDisarmed<F> {
    fn new(on_drop: F) -> Self {
        Self(Some(on_drop))
    }

    fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for UnlessDisarmed<F> {
    fn drop(&mut self) {
        if let Some(on_drop) = self.0.take() {
            on_drop();
        }
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
