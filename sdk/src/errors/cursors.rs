//! Errors of cursors.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::{CursorName, CursorRefusal, LogName};

use super::operation::operation_error;

operation_error! {
    /// Error of an operation on a cursor. After an unknown outcome, read the cursor's position.
    CursorError on a log {
        /// The cursor cannot be changed as requested.
        #[error("cursor {cursor}: {refusal}")]
        Refused {
            /// The cursor.
            cursor: CursorName,
            /// The reason.
            refusal: CursorRefusal,
        },
    }
}

impl CursorError {
    fn refused(_: &LogName, kind: &Kind) -> Option<Self> {
        let Kind::CursorRefused(refused) = kind else { return None };
        Some(Self::Refused { cursor: refused.cursor.parse().ok()?, refusal: refused.refusal()? })
    }
}
