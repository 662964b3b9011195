//! Errors of the operations on nodes and moves.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::{NodeId, v1};

use super::{CallError, RequestError};

/// Error of an operation of [`Placement`](crate::Placement).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The cluster cannot do that, or has no such node or log.
    #[error("{reason}")]
    Refused {
        /// The reason, and the next step.
        reason: String,
    },
    /// The leadership was transferred several times, and other nodes have won the elections.
    #[error("node {node} has not won the election: see if it lags, with `quipu log describe`")]
    NotElected {
        /// The node that should lead.
        node: NodeId,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl PlacementError {
    /// True if the same call may succeed later. Repeating it is safe.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { .. } => false,
            Self::NotElected { .. } => true,
            Self::Request(error) => error.is_retryable(),
        }
    }

    /// True if it is certain that nothing was changed.
    pub const fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Refused { .. } => true,
            Self::NotElected { .. } => false,
            Self::Request(error) => error.has_no_side_effects(),
        }
    }

    /// Converts the error of a change.
    pub(crate) fn of(error: CallError) -> Self {
        // A refusal says nothing about an earlier attempt, which may have been carried out.
        if let CallError::Refused { refusal, maybe_done: false } = &error {
            match &refusal.error.kind {
                Some(Kind::InvalidArgument(v1::InvalidArgument { reason, .. })) => {
                    return Self::Refused { reason: reason.clone() };
                }
                Some(Kind::UnknownLog(_)) => return Self::Refused { reason: refusal.error.message.clone() },
                _ => {}
            }
        }
        error.into_request_error().into()
    }

    /// Converts the error of a request that changes nothing.
    pub(crate) fn of_query(error: CallError) -> Self {
        Self::of(error.with_maybe_done(false))
    }
}
