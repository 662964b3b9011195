//! Errors of a node, by operation.

use quipu_protocol::{ClusterId, NodeAddress, NodeId, v1};
use quipu_storage::KvError;
use quipu_storage::identity::IdentityError;
use quipu_storage::journal::OpenError;

use super::config::ConfigError;

/// A node could not be started.
#[derive(Debug, thiserror::Error)]
pub enum NodeStartError {
    /// The node's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The identity file of the data directory cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory belongs to a member of a cluster, and its journal is missing.
    #[error(
        "the data directory's journal is gone, and with it the votes and entries of this node; remove the whole \
         data directory to let the node join again"
    )]
    JournalGone,
    /// The data directory has left its cluster, and is not that of a new one yet.
    #[error("a recovery of the data directory was interrupted; run `quipu recover` again")]
    RecoveryInterrupted,
    /// The journal ends before the commit that it had at the node's last start. An old copy was
    /// put in its place, or the disk lost writes that it had confirmed.
    #[error(
        "the data directory's journal ends with commit {found}, but had commit {remembered} when this node last \
         started: it is an old copy, and later votes and entries of this node are lost; remove the whole data \
         directory to let the node join again"
    )]
    JournalOlder {
        /// Last commit in the journal.
        found: u64,
        /// Last commit at the node's last start.
        remembered: u64,
    },
    /// The metadata store cannot be opened.
    #[error("cannot open the node's metadata: {0}")]
    Metadata(#[from] KvError),
    /// Files of the journal are missing, truncated, swapped or unreadable. Votes may be lost
    /// with them, and no peer has a copy of those.
    #[error(
        "the data directory's journal is incomplete, so votes and entries of this node may be lost: {0}; restore \
         the file, or remove the whole data directory to let the node join again"
    )]
    JournalIncomplete(OpenError),
    /// The journal cannot be opened.
    #[error(transparent)]
    Journal(OpenError),
}

impl From<OpenError> for NodeStartError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Older { found, remembered } => Self::JournalOlder { found, remembered },
            OpenError::ManifestDamaged { .. }
            | OpenError::ManifestMissing { .. }
            | OpenError::ManifestOlder { .. }
            | OpenError::SegmentMissing { .. }
            | OpenError::SegmentLength { .. }
            | OpenError::Unreadable { .. }
            | OpenError::WrongSegment { .. } => Self::JournalIncomplete(error),
            OpenError::Config(_)
            | OpenError::Disk { .. }
            | OpenError::NewerVersion { .. }
            | OpenError::LaterRelease { .. }
            | OpenError::Foreign { .. }
            | OpenError::Index(_) => Self::Journal(error),
        }
    }
}

/// Reason for which a node cannot continue. The process should end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The journal failed, so the content of its disk is unknown. Never retried.
    #[error("the journal failed: {reason}")]
    Journal {
        /// Error of the journal.
        reason: String,
    },
    /// The journal or the identity could not be opened or written.
    #[error("opening the data directory: {reason}")]
    Storage {
        /// The error.
        reason: String,
    },
    /// The cluster refuses this node, and will do so until an operator acts.
    #[error("the cluster refuses this node: {reason}")]
    Refused {
        /// The node that refused it.
        by: NodeId,
        /// The reason.
        reason: String,
    },
    /// The data directory is an old copy of itself, or another one has replaced it. Its data is left
    /// unchanged.
    #[error("{reason}. No data in the directory was changed or removed")]
    OldDisk {
        /// The node that noticed.
        by: NodeId,
        /// The evidence.
        reason: String,
    },
    /// The node was removed from its cluster. Its data is left unchanged.
    #[error("node {node} was removed from its cluster, and leaves its data directory as it is")]
    Removed {
        /// Id of the node.
        node: NodeId,
    },
    /// The data directory belongs to one cluster, and the peers to another. Nothing was changed
    /// in either.
    #[error("the data directory belongs to cluster {own}, but {} to cluster {theirs}", subject(.nodes))]
    OtherCluster {
        /// Cluster of the data directory.
        own: ClusterId,
        /// Cluster of the peers.
        theirs: ClusterId,
        /// Peers that reported this.
        nodes: Vec<NodeId>,
    },
    /// A recovered cluster has taken the place of the data directory's cluster. The directory is kept.
    #[error("the data directory belongs to cluster {own}, from which node {by} was recovered as cluster {theirs}")]
    Recovered {
        /// Cluster of the data directory.
        own: ClusterId,
        /// The recovered cluster.
        theirs: ClusterId,
        /// Peer that belongs to it.
        by: NodeId,
    },
    /// The node has an empty data directory and lists no peers, but a cluster has a member at its
    /// address.
    #[error(
        "this node is new and lists no other nodes, but node {by} of cluster {cluster}, at {address}, expects a \
         member of that cluster here"
    )]
    Expected {
        /// That cluster.
        cluster: ClusterId,
        /// The node that has called.
        by: NodeId,
        /// Its address.
        address: String,
    },
    /// The node's build does not fit the cluster's level, or has met something that it does not know.
    #[error("{reason}")]
    OtherRelease {
        /// What the build lacks, and the release that has it.
        reason: String,
    },
    /// This node's replica of the catalog stopped.
    #[error("the catalog's replica stopped: {reason}")]
    Catalog {
        /// The reason.
        reason: String,
    },
}

/// A log could not be created.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CreateLogError {
    /// The request was refused, and nothing was changed. Names the bound or the reason.
    #[error("{}", .0.message)]
    Refused(v1::Error),
    /// The catalog could not be reached in time. Creating again is safe.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// A log could not be changed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ChangeLogError {
    /// There is no log of that name.
    #[error("there is no log {name:?}")]
    Unknown {
        /// The name.
        name: String,
    },
    /// The request was refused, and nothing was changed. Names the bound or the reason.
    #[error("{}", .0.message)]
    Refused(v1::Error),
    /// The catalog could not be reached in time. Changing again is safe.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// A request about nodes, moves or the cluster's level has failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PlacementError {
    /// The request was refused, and nothing was changed. Names the reason.
    #[error("{}", .0.message)]
    Refused(v1::Error),
    /// The catalog could not be reached in time. Repeating the request is safe.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// The catalog could not be changed or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// No leader of the catalog answered in time. The outcome of a change is unknown. Every
    /// change may be repeated.
    #[error("the catalog has no leader that answers: {reason}")]
    Unavailable {
        /// Error of the last attempt.
        reason: String,
    },
}

/// A producer id could not be allotted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocateProducerError {
    /// The catalog could not be reached in time.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The catalog has no ids left.
    #[error("{reason}")]
    Refused {
        /// The reason.
        reason: String,
    },
}

/// This node has no usable replica of the log.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum LogLookupError {
    /// There is no log of that name.
    #[error("there is no log {name:?}")]
    Unknown {
        /// The name.
        name: String,
    },
    /// The log has its replicas on other nodes.
    #[error("this node has no replica of the log")]
    NoReplicaHere {
        /// Nodes with a replica.
        replicas: Vec<NodeAddress>,
    },
    /// This node's replica has damaged entries.
    #[error("this node's replica is damaged: {reason}")]
    Damaged {
        /// Description of the damage.
        reason: String,
        /// Nodes with a replica.
        replicas: Vec<NodeAddress>,
    },
    /// The log sleeps, and has waited too long for its turn to wake up.
    #[error("the log sleeps, and {limit} others are being woken")]
    WakeUpsExhausted {
        /// The configured number of [concurrent wake-ups](super::SleepOptions::concurrent_wake_ups).
        limit: u64,
    },
    /// This node's replica is not running yet, or not any more.
    #[error("this node's replica is not running: {reason}")]
    Starting {
        /// The reason.
        reason: String,
        /// Nodes with a replica.
        replicas: Vec<NodeAddress>,
    },
}

/// Formats the subject and verb of an error message: `node 2 belongs` or `nodes 2, 3 belong`.
fn subject(nodes: &[NodeId]) -> String {
    let named: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match named.len() {
        1 => format!("node {} belongs", named[0]),
        _ => format!("nodes {} belong", named.join(", ")),
    }
}

/// An error and its causes, in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
