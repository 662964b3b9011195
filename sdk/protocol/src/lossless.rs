//! Decoding that drops no field.
//!
//! Protobuf skips the fields that a reader does not know. That suits the answer to a request. It does not suit what a
//! reader applies, or stores again: it would act on a part of the meaning, and lose the rest.
//!
//! prost keeps no unknown fields, but it writes each value in one way only. So a message that prost has written is as
//! long as its decoded form, unless the decoder has skipped something. This does not hold for other encoders.

use bytes::Bytes;
use prost::{DecodeError, Message};

/// A message cannot be decoded completely.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// The bytes are no message of the expected type.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The message is well-formed, and has more fields than this build knows.
    #[error("it has a field that this build does not know: a later release of Quipu has written it")]
    UnknownField,
}

/// Decodes a message that a build of Quipu has encoded.
///
/// # Errors
/// If the bytes are malformed, or have an unknown field at any depth.
pub fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Undecodable> {
    let length = encoded.len();
    let message = M::decode(encoded)?;
    check(&message, length)?;
    Ok(message)
}

/// Checks that `message` has all fields of the `length` bytes from which it was decoded.
///
/// # Errors
/// [`Undecodable::UnknownField`] if it does not.
pub fn check(message: &impl Message, length: usize) -> Result<(), Undecodable> {
    if message.encoded_len() == length { Ok(()) } else { Err(Undecodable::UnknownField) }
}

#[cfg(test)]
mod tests {
    use prost::encoding::{bytes, uint64};

    use super::*;
    use crate::{LogConfig, v1};

    const UNKNOWN_NUMBER: u32 = 999;

    fn config() -> LogConfig {
        LogConfig { replicas: Some(3), ..LogConfig::default() }
    }

    #[test]
    fn known_fields_are_decoded() {
        let request = v1::CreateLogRequest { name: "orders".to_owned(), config: Some(config()) };
        assert_eq!(decode(request.encode_to_vec().into()), Ok(request));
    }

    #[test]
    fn unknown_field_of_an_inner_message_is_refused() {
        let mut config = config().encode_to_vec();
        uint64::encode(UNKNOWN_NUMBER, &1, &mut config);
        let mut request = v1::CreateLogRequest { name: "orders".to_owned(), config: None }.encode_to_vec();
        bytes::encode(2, &config, &mut request);

        assert_eq!(decode::<v1::CreateLogRequest>(request.into()), Err(Undecodable::UnknownField));
    }
}
