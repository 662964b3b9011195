//! The reasons for which one attempt to reach the catalog's leader fails. The last one is reported at the deadline.

use quipu_protocol::NodeId;
use quipu_raft::group::{BarrierError, ProposeError};
use quipu_raft::peers::UnaryError;

/// A failed attempt. Every command may be repeated, so each of these is retried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    /// The node that was asked does not lead. It names the leader if it knows one, which may be this node.
    #[error("the catalog has no leader")]
    NotLeader(Option<NodeId>),
    #[error("this node has no cluster yet")]
    NoCluster,
    #[error("the cluster is being founded")]
    NotFounded,
    #[error("no majority of the catalog answers")]
    NoMajority,
    #[error("node {node}: {error}")]
    CallFailed { node: NodeId, error: UnaryError },
    /// The node that was asked has refused the command for now.
    #[error("{message}")]
    Refused { message: String },
    #[error("node {node} does not know the outcome")]
    OutcomeUnknown { node: NodeId },
    #[error(transparent)]
    Barrier(BarrierError),
    #[error(transparent)]
    Proposal(ProposeError),
}

impl From<BarrierError> for AttemptError {
    fn from(error: BarrierError) -> Self {
        match error {
            BarrierError::NotLeader { leader } => Self::NotLeader(leader.map(|(_, node)| node)),
            error => Self::Barrier(error),
        }
    }
}

impl From<ProposeError> for AttemptError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader(leader.map(|(_, node)| node)),
            error => Self::Proposal(error),
        }
    }
}
