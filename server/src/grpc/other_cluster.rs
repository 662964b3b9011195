//! Rejection of calls for another cluster.
//!
//! An address may be reassigned to a node of another cluster, which may have logs with the same names. Clients
//! therefore name their cluster in every call ([`CLUSTER_ID`]), and a node rejects calls that name a different one.
//! Calls that name no cluster are accepted.
//!
//! A node without a cluster rejects calls that name one, too. They would wait for the catalog, and
//! then be served by whatever cluster the node joins.
//!
//! The id protects a client only after its first contact. A client that is configured with the name of its cluster
//! ([`CLUSTER_NAME`]) is protected from the start. A node knows that name even before it has a cluster.

use quipu_protocol::transport::{CLUSTER_ID, CLUSTER_NAME};
use quipu_protocol::{ClusterId, v1};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::services::SharedNode;

/// Rejects calls that name a cluster other than this node's.
#[derive(Clone)]
pub(crate) struct ClusterCheck {
    shared: SharedNode,
}

impl ClusterCheck {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }
}

impl Interceptor for ClusterCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let name = self.shared.cluster_name.as_deref().unwrap_or_default();
        if let Some(expected) = request.metadata().get(CLUSTER_NAME)
            && expected.as_bytes() != name.as_bytes()
        {
            let expected = String::from_utf8_lossy(expected.as_bytes());
            return Err(v1::Error::other_cluster_name(self.shared.node_id, name, &expected).into());
        }
        let Some(named) = request.metadata().get(CLUSTER_ID) else { return Ok(request) };
        let number = named.to_str().ok().and_then(|named| named.parse().ok());
        let expected = number.map(ClusterId::new).ok_or_else(|| {
            v1::Error::invalid_argument(CLUSTER_ID, "expected a decimal number, the cluster_id that Status returns")
        })?;
        match self.shared.node.cluster() {
            Some(own) if own != expected => {
                let is_recovered = self.shared.node.is_recovered_from(expected);
                Err(v1::Error::other_cluster(self.shared.node_id, own, expected, is_recovered).into())
            }
            Some(_) => Ok(request),
            None => Err(v1::Error::unavailable("this node has no cluster yet").into()),
        }
    }
}
