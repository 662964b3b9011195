//! The feature of [the level that exists only in tests](TEST_LEVEL).
//!
//! At that level each command begins with a *mark*, and each snapshot with the number of marks so far. The field is in
//! no `.proto` file. So it is really unknown to a build without the level, as the fields of the next release will be.
//! A replica that dropped one would have another state than its peers.

use bytes::{Buf as _, Bytes};
use prost::Message;
use prost::encoding::{WireType, decode_key, fixed64};
use quipu_protocol::{SupportedLevels, TEST_LEVEL};

use crate::types::Command;

/// Number of the field with the marks.
const FIELD: u32 = 1000;

/// Encodes `command` with a mark.
pub fn marked_command(command: &impl Message) -> Command {
    join(1, command).into()
}

/// Encodes `message` behind its number of `marks`.
pub(super) fn join(marks: u64, message: &impl Message) -> Bytes {
    if marks == 0 {
        return message.encode_to_vec().into();
    }
    let mut encoded = Vec::new();
    fixed64::encode(FIELD, &marks, &mut encoded);
    message.encode_raw(&mut encoded);
    encoded.into()
}

/// Returns the number of marks, and the message behind them. A build without the level finds none.
pub(super) fn split(encoded: &Bytes, supported: SupportedLevels) -> (u64, Bytes) {
    if supported.contains(TEST_LEVEL) {
        let mut rest = encoded.clone();
        if decode_key(&mut rest) == Ok((FIELD, WireType::SixtyFourBit))
            && let Ok(marks) = rest.try_get_u64_le()
        {
            return (marks, rest);
        }
    }
    (0, encoded.clone())
}
