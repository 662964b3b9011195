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
    /// Hash of its root chunk, which covers all bytes of the state.
    pub root: Digest,
    /// Time of its commit, on the clock of the log's leader.
    pub created_at: Timestamp,
}

impl v1::Checkpoint {
    /// Creates the message for `checkpoint`.
    pub fn of(checkpoint: Checkpoint) -> Self {
        let Checkpoint { id, offset, bytes, root, created_at } = checkpoint;
        Self { id: id.get(), offset: offset.get(), bytes, root: root.to_bytes(), created_at: created_at.get() }
    }

    /// Converts the message. Fails if its root is not a hash.
    pub fn parse(self) -> Result<Checkpoint, DigestError> {
        Ok(Checkpoint {
            id: CheckpointId::new(self.id),
            offset: Offset::new(self.offset),
            bytes: self.bytes,
            root: self.root[..].try_into()?,
            created_at: Timestamp::new(self.created_at),
        })
    }
}
