//! Errors that any request can have.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::access::Permission;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterId, v1};

/// Error of a request without a usable answer.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No node has executed the request in time.
    #[error("no node could execute the request within {waited:.1?} ({attempts} attempts)")]
    Unavailable {
        /// Time spent on all attempts.
        waited: Duration,
        /// Number of attempts.
        attempts: u32,
        /// True if an attempt may have been executed nevertheless.
        maybe_done: bool,
        /// Failure of the last attempt.
        #[source]
        last: Option<FailedAttempt>,
    },
    /// A node refused, and a retry cannot help.
    #[error(
        "{address} refused: {message}{}",
        .maybe_done.then_some(" (an earlier attempt may have been executed)").unwrap_or_default()
    )]
    Refused {
        /// The node's address.
        address: String,
        /// The node's message.
        message: String,
        /// True if an earlier attempt of the same call may have been executed.
        maybe_done: bool,
    },
    /// The client is not logged in, or lacks a permission.
    #[error(
        "{address} refused: {denial}{}",
        .maybe_done.then_some(" (an earlier attempt may have been executed)").unwrap_or_default()
    )]
    Denied {
        /// The node's address.
        address: String,
        /// The reason.
        denial: Denial,
        /// True if an earlier attempt of the same call may have been executed.
        maybe_done: bool,
    },
    /// The request would have gone to another cluster.
    #[error(
        "{mismatch}{}",
        .maybe_done.then_some(" (an earlier attempt may have been executed in the client's own cluster)").unwrap_or_default()
    )]
    ClusterMismatch {
        /// The clusters and addresses.
        mismatch: ClusterMismatch,
        /// True if an earlier attempt of the same call may have been executed, in the client's own
        /// cluster.
        maybe_done: bool,
    },
    /// The bootstrap nodes that have answered belong to no cluster, so they know neither nodes nor logs.
    #[error(
        "each node that answered has an empty data directory, and has not joined a cluster: name another node, or run \
         `quipu doctor`"
    )]
    NoCluster,
    /// A response violates the protocol.
    #[error("{address} violated the protocol: {violation}")]
    Protocol {
        /// The node's address.
        address: String,
        /// The violation.
        violation: String,
    },
}

impl RequestError {
    /// True if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::NoCluster)
    }

    /// True if it is certain that nothing was changed.
    pub const fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Unavailable { maybe_done, .. }
            | Self::Refused { maybe_done, .. }
            | Self::Denied { maybe_done, .. }
            | Self::ClusterMismatch { maybe_done, .. } => !*maybe_done,
            Self::NoCluster => true,
            Self::Protocol { .. } => false,
        }
    }
}

impl From<ClusterMismatch> for RequestError {
    fn from(mismatch: ClusterMismatch) -> Self {
        Self::ClusterMismatch { mismatch, maybe_done: false }
    }
}

/// Reason why a node with TLS has denied access.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denial {
    /// The client uses no TLS, or has no valid certificate or secret.
    #[error("{message}")]
    Unauthenticated {
        /// The node's message.
        message: String,
    },
    /// The user lacks a permission.
    #[error("{message}")]
    PermissionDenied {
        /// A permission that would allow the request, if the node names one.
        missing: Option<Permission>,
        /// The node's message.
        message: String,
    },
}

impl Denial {
    /// Converts a node's error; `None` if it is of another kind.
    pub(crate) fn of(error: &v1::Error) -> Option<Self> {
        match error.kind.as_ref()? {
            Kind::Unauthenticated(_) => Some(Self::Unauthenticated { message: error.message.clone() }),
            Kind::PermissionDenied(v1::PermissionDenied { action, pattern, .. }) => {
                let missing = format!("{action} {pattern}").parse::<Permission>().ok();
                Some(Self::PermissionDenied { missing, message: error.message.clone() })
            }
            _ => None,
        }
    }
}

/// An address does not belong to the client's cluster. Nothing was read from the other
/// cluster or changed there.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterMismatch {
    /// The address belonged to a node of the client's cluster, or was named by one. A node
    /// of another cluster answers there now.
    #[error(
        "{address} belongs to cluster {found} now, and this client to cluster {expected}: name the addresses that \
         cluster {expected} has now, or start again to use cluster {found}"
    )]
    Moved {
        /// The address.
        address: String,
        /// The client's cluster, that of its first contact.
        expected: ClusterId,
        /// The cluster of the node that answers there.
        found: ClusterId,
    },
    /// The client's cluster was replaced by one that `quipu recover` has made of it.
    #[error(
        "cluster {expected} was recovered as cluster {found}, at {address}, and its last records may be lost: start \
         this client again. Saved positions are then checked against the records that survived"
    )]
    Recovered {
        /// Address of a node of the recovered cluster.
        address: String,
        /// The client's cluster, that of its first contact.
        expected: ClusterId,
        /// The recovered cluster.
        found: ClusterId,
    },
    /// The node at an address lacks the name in [`ClientConfig::cluster_name`](crate::ClientConfig::cluster_name).
    #[error("the node at {address} has the cluster_name {found:?}, and this client another one: check the address")]
    Named {
        /// The address.
        address: Box<str>,
        /// The name in the node's configuration; empty if it has none.
        found: Box<str>,
    },
    /// The addresses that the client starts from belong to different clusters.
    #[error(
        "the bootstrap addresses belong to different clusters: {}; name the nodes of one cluster. A node that was first \
         started without its peers is a cluster of its own, and so is one after `quipu recover`",
        list_clusters(.clusters)
    )]
    Bootstrap {
        /// Each address that answered, and its cluster.
        clusters: Vec<(String, ClusterId)>,
    },
}

fn list_clusters(clusters: &[(String, ClusterId)]) -> String {
    let named: Vec<String> = clusters.iter().map(|(address, cluster)| format!("{address} to {cluster}")).collect();
    named.join(", ")
}

/// Failure of one attempt of a request.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FailedAttempt {
    /// The connection could not be opened, or broke.
    #[error("{address} could not be reached")]
    Unreachable {
        /// The node's address.
        address: String,
        /// Error of the transport.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// A node has named the leader, but no connection to the leader could be opened.
    #[error(
        "{named_by} names {address} as the leader, which could not be reached ({source}). If that node runs, make its \
         address reachable from here, or give it another one in --peers: clients connect to each node, also behind a load balancer"
    )]
    LeaderUnreachable {
        /// The address that the leader advertises.
        address: String,
        /// Address of the node that has named it.
        named_by: String,
        /// Error of the transport.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The attempt has reached its timeout.
    #[error("{address} did not answer within {limit:?}")]
    TimedOut {
        /// The node's address.
        address: String,
        /// The timeout.
        limit: Duration,
    },
    /// The node declined the request. Another attempt may succeed.
    #[error("{address} answered: {message}")]
    Declined {
        /// The node's address.
        address: String,
        /// The node's message.
        message: String,
    },
    /// A node of another cluster answered.
    #[error(transparent)]
    OtherCluster(ClusterMismatch),
}
