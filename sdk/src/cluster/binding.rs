//! Adds the id of the client's cluster, and the client's login, to each call.
//!
//! A node's address may pass to a node of another cluster, which has logs of the same
//! names. A client is bound to the cluster of its first [`contact`](super::contact) for
//! as long as it exists. Every call names that cluster, and a node of another one
//! refuses. If the configuration has a name for the cluster, every call carries that too, including the first.

use std::sync::{Arc, OnceLock};

use quipu_protocol::ClusterId;
use quipu_protocol::transport::{CLUSTER_ID, CLUSTER_NAME};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::{ClientConfig, ConfigError, Login};

/// Maximum length of a cluster's name, in bytes.
const MAX_NAME_BYTES: usize = 253;

/// A connection whose calls name the client's cluster.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Binding>;

/// The client's cluster, once it is known. Clones share it.
#[derive(Clone)]
pub(crate) struct Binding {
    cluster: Arc<OnceLock<ClusterId>>,
    name: Option<AsciiMetadataValue>,
    login: Option<Login>,
}

impl Binding {
    pub(super) fn new(config: &ClientConfig) -> Result<Self, ConfigError> {
        let name = config.cluster_name.as_deref().map(name_as_metadata).transpose()?;
        Ok(Self { cluster: Arc::default(), name, login: config.login.clone() })
    }

    /// The client's cluster; `None` before the first contact.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Binds the client to `cluster` unless it is bound already. Returns the cluster that the client is bound to.
    pub(super) fn bind(&self, cluster: ClusterId) -> ClusterId {
        *self.cluster.get_or_init(|| cluster)
    }
}

impl Interceptor for Binding {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(cluster) = self.cluster() {
            request.metadata_mut().insert(CLUSTER_ID, cluster.get().into());
        }
        if let Some(name) = &self.name {
            request.metadata_mut().insert(CLUSTER_NAME, name.clone());
        }
        // Any call may be the first one on a new connection. A node verifies each secret once.
        if let Some(login) = &self.login {
            request.metadata_mut().insert("authorization", login.header());
        }
        Ok(request)
    }
}

/// Checks that a node could have the `cluster_name` `name`.
fn name_as_metadata(name: &str) -> Result<AsciiMetadataValue, ConfigError> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed);
    let value = name.parse().ok().filter(|_| is_valid);
    value.ok_or_else(|| ConfigError::BadClusterName { name: name.to_owned() })
}
