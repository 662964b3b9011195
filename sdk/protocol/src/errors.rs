//! Conversion of errors between [`v1::Error`] and gRPC statuses.
//!
//! ```text
//!   status.code      for proxies and generic clients, see `refusals`
//!   status.message   for people
//!   status.details   google.rpc.Status { details: [Any { quipu.v1.Error }] }
//! ```
//!
//! Clients of Quipu use only the kind of the error.

use prost::Message;
use tonic::{Code, Status};

use crate::batch::BatchError;
use crate::v1::cursor_refused::Reason;
use crate::v1::error::Kind;
use crate::{BadSetting, v1};

const TYPE_URL: &str = "type.googleapis.com/quipu.v1.Error";

/// Returns the gRPC status code of an error. It follows from the error's kind, except for two cursor refusals that have
/// codes of their own.
const fn code(kind: Option<&Kind>) -> Code {
    match kind {
        Some(Kind::CursorRefused(v1::CursorRefused { reason: Some(Reason::BeyondEnd(_)), .. })) => Code::OutOfRange,
        Some(Kind::CursorRefused(v1::CursorRefused { reason: Some(Reason::TooMany(_)), .. })) => {
            Code::ResourceExhausted
        }
        Some(kind) => kind.refusal().status,
        None => Code::Unknown,
    }
}

impl From<v1::Error> for Status {
    fn from(error: v1::Error) -> Self {
        let code = code(error.kind.as_ref());
        let message = error.message.clone();
        let detail = prost_types::Any { type_url: TYPE_URL.to_owned(), value: error.encode_to_vec() };
        let status = tonic_types::Status { code: code.into(), message: message.clone(), details: vec![detail] };
        Self::with_details(code, message, status.encode_to_vec().into())
    }
}

impl From<BatchError> for v1::Error {
    fn from(error: BatchError) -> Self {
        match error {
            BatchError::TooLarge { bound, limit, actual } => {
                Self { message: error.to_string(), ..Self::too_large(bound, limit, actual) }
            }
            malformed => Self::bad_batch(batch_reason(&malformed).unwrap_or_default(), malformed),
        }
    }
}

impl From<BadSetting> for v1::Error {
    fn from(error: BadSetting) -> Self {
        Self::invalid_argument(error.setting, error.reason)
    }
}

impl v1::Error {
    /// Returns the error that `status` contains, if any. Invalid details are ignored.
    pub fn from_status(status: &Status) -> Option<Self> {
        let status = tonic_types::Status::decode(status.details()).ok()?;
        let detail = status.details.into_iter().find(|detail| detail.type_url == TYPE_URL)?;
        Self::decode(detail.value.as_slice()).ok()
    }
}

/// Returns the reason on the wire. `None` for [`BatchError::TooLarge`], which is another kind of error
/// there.
const fn batch_reason(error: &BatchError) -> Option<v1::bad_batch::Reason> {
    use v1::bad_batch::Reason;
    Some(match error {
        BatchError::Empty => Reason::Empty,
        BatchError::Truncated { .. } => Reason::Truncated,
        BatchError::Length { .. } => Reason::Length,
        BatchError::Magic { .. } => Reason::Magic,
        BatchError::BaseOffset { .. } => Reason::BaseOffset,
        BatchError::Crc { .. } => Reason::Crc,
        BatchError::Count { .. } | BatchError::MissingRecords { .. } | BatchError::TrailingBytes { .. } => {
            Reason::Count
        }
        BatchError::Codec { .. } => Reason::Codec,
        BatchError::Compression { .. } | BatchError::Record { .. } | BatchError::MaxTimestamp { .. } => Reason::Records,
        BatchError::Control => Reason::Control,
        BatchError::Attributes { .. } => Reason::Attributes,
        BatchError::Sequence { .. } => Reason::Sequence,
        BatchError::TooLarge { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::refusals::NAMES;
    use crate::refusals::tests::one_of_each_kind;

    #[test]
    fn every_kind_of_error_survives_a_round_trip_in_a_status() {
        for error in one_of_each_kind() {
            let status = Status::from(error.clone());
            assert_eq!(status.message(), error.message);
            assert!(!error.message.is_empty());
            assert_eq!(v1::Error::from_status(&status), Some(error));
        }
    }

    #[test]
    fn status_of_a_refused_cursor_follows_from_the_reason() {
        let code = |reason| Status::from(v1::Error::cursor_refused("c", reason)).code();
        assert_eq!(code(Reason::Fenced(v1::CursorFenced { generation: 4 })), Code::Aborted);
        assert_eq!(code(Reason::Mismatch(v1::CursorMismatch::default())), Code::Aborted);
        assert_eq!(code(Reason::BeyondEnd(v1::CursorBeyondEnd { end: 4 })), Code::OutOfRange);
        assert_eq!(code(Reason::TooMany(v1::TooManyCursors { limit: 4 })), Code::ResourceExhausted);
    }

    #[test]
    fn a_batch_error_keeps_its_reason() {
        let error = v1::Error::from(BatchError::Codec { codec: 2 });
        assert!(error.message.contains("snappy"), "{}", error.message);
        let reason = v1::bad_batch::Reason::Codec.into();
        assert_eq!(error.kind, Some(Kind::BadBatch(v1::BadBatch { reason })));

        let error = v1::Error::from(BatchError::TooLarge { bound: "max_batch_bytes", limit: 10, actual: 11 });
        assert!(matches!(error.kind, Some(Kind::TooLarge(v1::TooLarge { limit: 10, actual: 11, .. }))));
    }

    #[test]
    fn a_status_without_details_carries_no_error() {
        assert_eq!(v1::Error::from_status(&Status::unavailable("gone")), None);
    }

    proptest! {
        #[test]
        fn hostile_details_of_a_status_cause_no_panic(details: Vec<u8>) {
            let status = Status::with_details(Code::Unknown, "", details.into());
            let _ = v1::Error::from_status(&status);
        }

        #[test]
        fn damaged_details_of_a_status_cause_no_panic(which in 0..NAMES.len(), at: prop::sample::Index, bits: u8) {
            let error = one_of_each_kind().swap_remove(which);
            let mut details = Status::from(error).details().to_vec();
            let at = at.index(details.len());
            details[at] ^= bits;
            let _ = v1::Error::from_status(&Status::with_details(Code::Unknown, "", details.into()));
        }
    }
}
