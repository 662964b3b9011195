//! The reasons for which a local replica gives no answer to a request.

use crate::group::{BarrierError, ImplausibleRequest, NoSpace, ProposeError, StopReason};

/// A local replica has not handled a request of a peer, or of its own node.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// No other replica can have sent the request.
    #[error(transparent)]
    Implausible(#[from] ImplausibleRequest),
    /// The replica's disk is nearly full.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The replica could not confirm that it leads.
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// The replica accepts no commands.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The replica has stopped.
    #[error(transparent)]
    Stopped(#[from] StopReason),
    /// openraft has refused the request, or has stopped.
    #[error(transparent)]
    Raft(Box<dyn std::error::Error + Send + Sync>),
}

impl EndpointError {
    pub(super) fn raft(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Raft(Box::new(error))
    }
}
