//! Description of a checkpoint.

use crate::{CheckpointId, Digest, DigestError, Offset, Timestamp, v1};

/// A user's state as of an offset, kept beside its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Its id within the log.
    pub id: CheckpointId,
    /// The state includes the records before this offset.
    pub offset: Offset,
    /// Size of the state in bytes.
    pub bytes: u64,
    /// Hash of its [root chunk](crate::chunk_list), which covers all bytes of the state.
    pub root: Digest,
    /// Time of its commit, on the clock of the log's leader.
    pub created_at: Timestamp,
}

impl From<Checkpoint> for v1::Checkpoint {
    fn from(Checkpoint { id, offset, bytes, root, created_at }: Checkpoint) -> Self {
        Self { id: id.get(), offset: offset.get(), bytes, root: root.to_bytes(), created_at: created_at.get() }
    }
}

impl TryFrom<v1::Checkpoint> for Checkpoint {
    type Error = DigestError;

    fn try_from(message: v1::Checkpoint) -> Result<Self, DigestError> {
        Ok(Self {
            id: CheckpointId::new(message.id),
            offset: Offset::new(message.offset),
            bytes: message.bytes,
            root: message.root[..].try_into()?,
            created_at: Timestamp::new(message.created_at),
        })
    }
}
