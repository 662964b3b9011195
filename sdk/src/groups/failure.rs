//! Errors of requests to a reader group.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ReaderGroupName, v1};

use crate::GroupError;
use crate::cluster::{CallError, Refusal};

/// Converts the error of a request to `group`.
pub(super) fn group_error_of(group: &ReaderGroupName, error: CallError) -> GroupError {
    let group = group.clone();
    match error {
        CallError::Refused { refusal: Refusal { address, error }, maybe_done } => match error.kind {
            Some(Kind::UnknownReaderGroup(_)) => GroupError::UnknownGroup { group },
            Some(Kind::OtherPattern(v1::OtherPattern { pattern })) => GroupError::OtherPattern { group, pattern },
            Some(Kind::NoMatchingLogs(v1::NoMatchingLogs { pattern })) => GroupError::NoMatchingLogs { pattern },
            Some(Kind::TooLarge(v1::TooLarge { bound, limit, actual })) => GroupError::TooMany { bound, limit, actual },
            _ => Refusal { address, error }.into_request_error(maybe_done).into(),
        },
        CallError::GivenUp(error) => error.into(),
    }
}
