//! A follower's answer to an append.

use openraft::raft::{AppendError, AppendResult};

use super::{RaftLogId, TypeConfig, Vote};

/// A follower's answer to an append. Unlike openraft's result, it names no entry, so a peer cannot acknowledge an
/// entry that was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendAnswer {
    Success,
    /// The follower lacks the previous entry.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// An answer that no follower can give.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a conflict answers an append without a previous entry")]
pub(crate) struct ImpossibleConflict;

impl AppendAnswer {
    pub(crate) const fn is_success(&self) -> bool {
        matches!(self, Self::Success)
    }

    /// Result of the append that follows `previous` and ends with `last`.
    pub(crate) fn into_result(
        self,
        previous: Option<RaftLogId>,
        last: Option<RaftLogId>,
    ) -> Result<AppendResult<TypeConfig>, ImpossibleConflict> {
        Ok(match self {
            Self::Success => Ok(last),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous.ok_or(ImpossibleConflict)?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_without_a_previous_entry_is_refused() {
        let last = Some(RaftLogId::new_term_index(1, 1));
        assert_eq!(AppendAnswer::Conflict.into_result(None, last), Err(ImpossibleConflict));
    }
}
