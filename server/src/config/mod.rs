//! A node's configuration: drafted in layers, then validated into a type
//! whose existence proves that it is valid.
//!
//! ```text
//!   defaults ◀─ file (TOML) ◀─ environment ◀─ flags    each layer overrides the
//!        └────────────── Draft ───────────────┘       one before
//!                  │ validate: ranges, addresses, contradictions
//!                  ▼
//!             ServerConfig
//! ```
//!
//! Unknown keys are refused, with the nearest known one; contradictory values
//! are refused, with the names of both. Unknown environment variables are ignored
//! and reported.
//!
//! Each setting is one row of `settings`, from which its flag, its variable, its checks and the example file are
//! derived.

mod checks;
mod draft;
mod environment;
mod error;
mod example;
mod fit;
mod keys;
mod listeners;
#[cfg(test)]
mod listeners_tests;
mod machine;
mod mapping_rules;
mod nearest;
mod oauth;
mod origin;
mod placeholders;
mod settings;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quipu_objects::Location;
use quipu_protocol::NodeId;

pub use draft::Draft;
pub use error::ConfigError;
pub use example::example;
pub use fit::AMPLE_MEMORY_BYTES;
pub use keys::{IgnoredVariable, variable_of};
pub use listeners::{ListenerConfig, SecurityProtocol};
pub use machine::Machine;
pub use mapping_rules::{MappingRules, RuleError};
pub(crate) use oauth::{KeysLocation, OauthConfig};
pub use origin::{Entry, Origin};
pub use settings::{InvalidNumber, SETTINGS, Setting, Settings, Unit};

/// Maximum number of nodes in a cluster's configuration.
pub const MAX_NODES: usize = 128;

/// A node's configuration. Invariants: the node is one of the peers, no two
/// peers share an address, every setting lies in its range, and no two
/// settings contradict each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    node: NodeId,
    listen: String,
    http: Option<String>,
    metrics: Option<String>,
    kafka_listeners: Vec<ListenerConfig>,
    certs_directory: Option<PathBuf>,
    oauth: Option<OauthConfig>,
    console_hosts: Vec<String>,
    otlp_endpoint: Option<String>,
    join: Option<String>,
    cluster_name: Option<String>,
    zone: Option<String>,
    peers: BTreeMap<NodeId, String>,
    data_directory: Option<PathBuf>,
    store: Option<Location>,
    settings: Settings,
    fitted_keys: Vec<&'static str>,
}

impl ServerConfig {
    /// Keys of the settings whose defaults the node has fitted to its machine.
    pub fn fitted_keys(&self) -> &[&'static str] {
        &self.fitted_keys
    }

    /// Number of the node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Address to listen on, `host:port`.
    pub fn listen(&self) -> &str {
        &self.listen
    }

    /// HTTP address (metrics, health), `host:port`; `None` without HTTP.
    pub fn http(&self) -> Option<&str> {
        self.http.as_deref()
    }

    /// Address for `/metrics` in plaintext and without a login, `host:port`; `None` without one.
    pub fn metrics(&self) -> Option<&str> {
        self.metrics.as_deref()
    }

    /// The listeners for Kafka's clients.
    pub fn kafka_listeners(&self) -> &[ListenerConfig] {
        &self.kafka_listeners
    }

    /// Address to which the clients of `listener` connect, `host:port`. Default: the host on which it listens,
    /// with `bound_port`. The host of [`advertised`](Self::advertised) replaces `0.0.0.0` and `[::]`.
    pub fn kafka_advertised(&self, listener: &ListenerConfig, bound_port: u16) -> String {
        if let Some(address) = &listener.advertise {
            return address.clone();
        }
        let is_reachable = checks::is_reachable(checks::host(&listener.listen));
        let address = if is_reachable { &listener.listen } else { self.advertised() };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        format!("{host}:{bound_port}")
    }

    /// Directory with the node's certificates; `None` without one.
    pub fn certs_directory(&self) -> Option<&Path> {
        self.certs_directory.as_deref()
    }

    /// The OpenID provider whose tokens are accepted; `None` without one.
    pub(crate) fn oauth(&self) -> Option<&OauthConfig> {
        self.oauth.as_ref()
    }

    /// Further names under which browsers reach the console, in lower case.
    pub fn console_hosts(&self) -> &[String] {
        &self.console_hosts
    }

    /// Address of the collector for spans (OTLP over gRPC), `host:port`; `None` without one.
    pub fn otlp_endpoint(&self) -> Option<&str> {
        self.otlp_endpoint.as_deref()
    }

    /// Address for other nodes and clients: the node's own entry of the peers.
    pub fn advertised(&self) -> &str {
        &self.peers[&self.node]
    }

    /// Address of one or more members through which a new node joins, `host:port`; `None` without one.
    pub fn join(&self) -> Option<&str> {
        self.join.as_deref()
    }

    /// The name of the node's cluster; `None` if it is not set.
    pub fn cluster_name(&self) -> Option<&str> {
        self.cluster_name.as_deref()
    }

    /// The node's rack or availability zone; `None` if it is not set.
    pub fn zone(&self) -> Option<&str> {
        self.zone.as_deref()
    }

    /// Addresses of all nodes of the cluster, including this one.
    pub fn peers(&self) -> &BTreeMap<NodeId, String> {
        &self.peers
    }

    /// Data directory; `None` in a simulation.
    pub fn data_directory(&self) -> Option<&Path> {
        self.data_directory.as_deref()
    }

    /// Object store for old records; `None` without one.
    pub fn store(&self) -> Option<&Location> {
        self.store.as_ref()
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}
