//! The configuration of an embedded node, and its start.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_sdk::system::tls::TlsError;
use quipu_sdk::{Client, ClientConfig, Environment, NodeId};
use quipu_server::config::{ConfigError, Draft};
use quipu_server::{Server, system};
use quipu_storage::disk::OpenDiskError;

use crate::network::Shortcut;
use crate::node::Node;

/// Default size of a journal segment. It is small, because a node reserves about three segments, and the state of an
/// embedding program is mostly small.
const SEGMENT_BYTES: u64 = 32 << 20;

/// Opens RocksDB as the metadata store. `None` without the cargo feature `rocksdb`.
#[cfg(feature = "rocksdb")]
const ROCKSDB: Option<quipu_storage::OpenKv> = quipu_rocksdb::OPEN;
#[cfg(not(feature = "rocksdb"))]
const ROCKSDB: Option<quipu_storage::OpenKv> = None;

/// Configuration of a [`Node`]. Later calls override earlier ones, and [`start`](Self::start) reports all errors.
#[must_use]
pub struct Builder {
    id: u64,
    directory: PathBuf,
    /// The configuration so far, or the first error in it, which `start` returns.
    draft: Result<Draft, ConfigError>,
    client: ClientConfig,
    client_certificates: Option<PathBuf>,
}

/// Reason why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node does not know its address.
    #[error("the node has no address: call peers() for a new cluster, or join() for an existing one")]
    NoPeers,
    /// A node without TLS would listen on a network.
    #[error(
        "{address} is reachable from other machines: call certificates(), or insecure() on a network that you trust"
    )]
    Exposed {
        /// The address that is not loopback.
        address: String,
    },
    /// The node's configuration is invalid.
    #[error(transparent)]
    Config(ConfigError),
    /// The client's configuration is invalid.
    #[error(transparent)]
    Client(#[from] quipu_sdk::ConfigError),
    /// The client cannot use its certificates.
    #[error(transparent)]
    Certificates(#[from] TlsError),
    /// The data directory cannot be opened, or another node uses it.
    #[error(transparent)]
    Directory(#[from] OpenDiskError),
    /// The node cannot listen, or refuses its certificates or its data.
    #[error(transparent)]
    Node(#[from] quipu_server::StartError),
}

impl From<ConfigError> for StartError {
    fn from(error: ConfigError) -> Self {
        match error {
            ConfigError::Missing { key: "peers", .. } => Self::NoPeers,
            ConfigError::Exposed { address, .. } => Self::Exposed { address },
            other => Self::Config(other),
        }
    }
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("id", &self.id).field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Builder {
    pub(crate) fn new(id: u64, directory: PathBuf) -> Self {
        let draft = Draft::new().set("journal.segment_bytes", SEGMENT_BYTES);
        Self { id, directory, draft, client: ClientConfig::new([""; 0]), client_certificates: None }
    }

    /// Names the founders of the cluster with their addresses (`host:port`), this node included. Each of them gets the
    /// same list, at every start.
    pub fn peers(self, peers: impl IntoIterator<Item = (u64, impl AsRef<str>)>) -> Self {
        let peers: Vec<_> = peers.into_iter().map(|(id, address)| format!("{id}={}", address.as_ref())).collect();
        self.with(|draft| draft.peers_text(&peers.join(",")))
    }

    /// Lets an empty node create a cluster only after [`Node::found_cluster`], here or at another founder. Otherwise it waits.
    ///
    /// Without this, a sole founder that has lost its disk creates a second cluster, unless a member of the first one
    /// calls it within 1.5 s.
    pub fn explicit_founding(self) -> Self {
        self.set("raft.explicit_founding", 1)
    }

    /// Joins the cluster of the node at `member`. Others reach this node at `address`.
    pub fn join(self, address: &str, member: &str) -> Self {
        let own = [(NodeId::new(self.id), address.to_owned())].into();
        self.with(|draft| Ok(draft.peers(own).join(member)))
    }

    /// Listens on another address than the one that others use, such as `0.0.0.0:7001`.
    pub fn listen(self, address: &str) -> Self {
        self.with(|draft| Ok(draft.listen(address)))
    }

    /// Names the rack or availability zone.
    pub fn zone(self, zone: &str) -> Self {
        self.with(|draft| Ok(draft.zone(zone)))
    }

    /// Serves metrics and health on this address. Needs the cargo feature `http`.
    pub fn http(self, address: &str) -> Self {
        self.with(|draft| Ok(draft.http(address)))
    }

    /// Serves Kafka's clients on this address, or on a list of `NAME://host:port`. Needs the cargo feature `kafka`.
    pub fn kafka(self, address: &str) -> Self {
        self.with(|draft| Ok(draft.kafka(address)))
    }

    /// Turns on TLS. `node` is the directory of the node's certificate. `user` is the directory of the user certificate
    /// with which [`Node::client`] authenticates.
    pub fn certificates(self, node: impl Into<PathBuf>, user: impl Into<PathBuf>) -> Self {
        Self { client_certificates: Some(user.into()), ..self }.with(|draft| Ok(draft.certs_directory(node)))
    }

    /// Allows other addresses than loopback without TLS. Anybody who reaches one can read and delete all logs.
    pub fn insecure(self) -> Self {
        self.set("security.insecure", 1)
    }

    /// Changes a setting, as `quipu serve --set` does: `set("raft.heartbeat_ms", 50)`.
    pub fn set(self, key: &str, value: impl std::fmt::Display) -> Self {
        self.with(|draft| draft.set_text(&format!("{key}={value}")))
    }

    /// Reads a configuration file of `quipu serve`. Its `node_id` and `data_dir` have no effect.
    pub fn file(self, path: impl AsRef<Path>) -> Self {
        self.with(|draft| draft.file(path.as_ref()))
    }

    /// Changes the timeouts or the login of [`Node::client`].
    pub fn client(mut self, change: impl FnOnce(&mut ClientConfig)) -> Self {
        change(&mut self.client);
        self
    }

    /// Starts the node, and returns once it listens. It then looks for its peers: see [`Node::ready`].
    pub async fn start(mut self) -> Result<Node, StartError> {
        let config = self.draft?.node(self.id).data_directory(&self.directory).validate()?;
        config.check_exposure()?;
        let environment = match &self.client_certificates {
            Some(directory) => quipu_sdk::system::environment_with_tls(directory)?,
            None => quipu_sdk::system::environment(),
        };
        let network = Arc::new(Shortcut::new(Arc::clone(&environment.network), &config));
        // The client tries this node first, then the other known nodes, and then the addresses that the caller has added.
        let others = config.peers().values().map(String::as_str).chain(config.join());
        let others = others.filter(|address| *address != config.advertised());
        let node_addresses = [config.advertised()].into_iter().chain(others);
        self.client.bootstrap.splice(..0, node_addresses.map(ToOwned::to_owned));
        let environment = Environment { network: network.clone(), ..environment };
        let client = Client::new(self.client.clone(), environment.clone())?;

        let mut outside = system::environment(&self.directory, config.settings(), ROCKSDB)?;
        outside.environment.network = network;
        outside.environment.states = Arc::clone(&environment.states);
        let disk = Arc::clone(&outside.disk);
        let server = Server::start(config, outside).await?;
        Ok(Node::new(server, client, self.client, environment, disk))
    }

    /// Applies `change` to the configuration, unless an earlier change has failed.
    fn with(self, change: impl FnOnce(Draft) -> Result<Draft, ConfigError>) -> Self {
        Self { draft: self.draft.and_then(change), ..self }
    }
}
