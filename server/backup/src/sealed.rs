//! Stores a message together with its own hash, so that damage is detected. Manifests and the identity need that,
//! because no other object has their hashes.
//!
//! ```text
//!   BLAKE3 hash of the rest (32)   format (1)   a message, in Protocol Buffers
//! ```

use bytes::Bytes;
use prost::Message;
use quipu_objects::StoreError;
use quipu_protocol::Digest;
use quipu_protocol::lossless::{self, Undecodable};

use crate::error::BackupError;

const FORMAT: u8 = 2;

/// Encodes `message` as an object with a hash and a format.
pub(crate) fn seal(message: &impl Message) -> Bytes {
    let content = [&[FORMAT], &message.encode_to_vec()[..]].concat();
    [Digest::of(&content).as_bytes(), &content[..]].concat().into()
}

/// Checks and decodes the `object` with that `name`.
pub(crate) fn open<M: Message + Default>(name: String, object: &[u8]) -> Result<M, BackupError> {
    let content = match object.split_first_chunk() {
        Some((hash, content)) if Digest::of(content).as_bytes() == hash => content,
        _ => return Err(StoreError::Damaged(name).into()),
    };
    match content {
        [FORMAT, message @ ..] => Ok(decode(name, Bytes::copy_from_slice(message))?),
        [found, ..] => Err(BackupError::Format { name, found: *found, expected: FORMAT }),
        [] => Err(StoreError::Damaged(name).into()),
    }
}

/// Decodes the `message` in the object `name`, whose hash was checked. An unknown field is an error: it may name parts
/// that a prune has to keep, or something that a restore has to bring back.
pub(crate) fn decode<M: Message + Default>(name: String, message: Bytes) -> Result<M, StoreError> {
    lossless::decode(message).map_err(|error| match error {
        Undecodable::Malformed(_) => StoreError::Damaged(name),
        Undecodable::UnknownField => StoreError::LaterRelease(name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_format_is_told_from_damage() {
        let open = |object: &[u8]| open::<String>(String::new(), object);
        let newer = [Digest::of(&[3]).as_bytes(), &[3][..]].concat();
        assert!(matches!(open(&newer), Err(BackupError::Format { found: 3, .. })));
        let object = seal(&"content".to_owned());
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 2;
            assert!(matches!(open(&changed), Err(BackupError::Store(StoreError::Damaged(_)))));
        }
    }
}
