//! Errors of the finalization of an upgrade.

use quipu_protocol::NodeId;
use quipu_protocol::v1::error::Kind;

use super::{CallError, RequestError};

/// Error of [`Client::finalize_upgrade`](crate::Client::finalize_upgrade).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// Not every node is known to support the level. Nothing was changed.
    #[error("{reason}")]
    #[non_exhaustive]
    Blocked {
        /// Nodes whose builds do not support the level.
        lacking: Vec<NodeId>,
        /// Nodes that do not answer, so that their builds are unknown.
        down: Vec<NodeId>,
        /// The same as a text, with the next step.
        reason: String,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl UpgradeError {
    /// True if the same call may succeed later, without an operator's help. Repeating it is safe.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Blocked { .. } => false,
            Self::Request(error) => error.is_retryable(),
        }
    }

    /// True if it is certain that nothing was changed.
    pub const fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Blocked { .. } => true,
            Self::Request(error) => error.has_no_side_effects(),
        }
    }

    pub(crate) fn of(error: CallError) -> Self {
        // A refusal says nothing about an earlier attempt, which may have been carried out.
        if let CallError::Refused { refusal, maybe_done: false } = &error
            && let Some(Kind::UpgradeBlocked(blocked)) = &refusal.error.kind
        {
            let nodes = |numbers: &[u64]| numbers.iter().copied().map(NodeId::new).collect();
            let reason = refusal.error.message.clone();
            return Self::Blocked { lacking: nodes(&blocked.lacking), down: nodes(&blocked.down), reason };
        }
        error.into_request_error().into()
    }
}
