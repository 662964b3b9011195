//! A follower's answer to an append.

use openraft::raft::{AppendError, AppendResult, ConflictHint};

use super::{RaftLogId, TypeConfig, Vote};

/// A follower's answer to an append. Unlike openraft's result, a success names no entry, so a peer cannot
/// acknowledge an entry that was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendAnswer {
    Success,
    /// The follower lacks the previous entry.
    Conflict {
        /// The follower's last entry; `None` if it has none. The leader tries to continue after it. Otherwise it would
        /// need a binary search, in which each step reads and sends a whole append in vain.
        last: Option<RaftLogId>,
    },
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { hint, .. }) => Self::Conflict { last: hint.and_then(last_of) },
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

fn last_of(mut hint: ConflictHint<TypeConfig>) -> Option<RaftLogId> {
    hint.log_ids.pop()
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
            Self::Conflict { last: last_of_follower } => {
                let hint = ConflictHint::new(Vec::from_iter(last_of_follower));
                Err(AppendError::Conflict { log_id: previous.ok_or(ImpossibleConflict)?, hint: Some(hint) })
            }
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
        assert_eq!(AppendAnswer::Conflict { last: None }.into_result(None, last), Err(ImpossibleConflict));
    }
}
