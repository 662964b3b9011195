//! Errors of the administration of access.

use quipu_protocol::v1::error::Kind;

use super::{CallError, RequestError};

/// Error of a method of [`Access`](crate::Access).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// There is no user of that name.
    #[error("there is no user {user:?}")]
    UnknownUser {
        /// The name.
        user: String,
    },
    /// A user of that name exists.
    #[error("user {user:?} exists")]
    UserExists {
        /// The name.
        user: String,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl AccessError {
    /// True if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Request(error) if error.is_retryable())
    }

    /// True if it is certain that nothing was changed.
    pub const fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::Request(error) if !error.has_no_side_effects())
    }

    pub(crate) fn of(error: CallError) -> Self {
        // An earlier attempt that is delayed may still succeed after a refusal.
        let CallError::Refused { refusal, maybe_done: false } = &error else {
            return error.into_request_error().into();
        };
        match &refusal.error.kind {
            Some(Kind::UnknownUser(unknown)) => Self::UnknownUser { user: unknown.name.clone() },
            Some(Kind::UserExists(exists)) => Self::UserExists { user: exists.name.clone() },
            _ => error.into_request_error().into(),
        }
    }
}
