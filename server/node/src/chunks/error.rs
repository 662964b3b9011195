//! Errors of operations on chunks.

use std::io;

use quipu_formats::peer;
use quipu_formats::peer::refusal::Reason;
use quipu_protocol::chunk_list::ChunkListError;
use quipu_protocol::{ByteCount, Digest, DigestError};
use quipu_raft::group::BarrierError;
use quipu_raft::peers::refusal;
use quipu_storage::journal::LowSpace;

/// Error of an operation on chunks.
#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    /// This node's copy of the catalog lacks the log, so that its other replicas are unknown.
    #[error("the log was deleted")]
    UnknownLog,
    /// A hash, a chunk or a list is not what the caller says.
    #[error("{0}")]
    Invalid(String),
    /// Every replica has answered, and none has an intact copy of this chunk.
    #[error("no replica has an intact copy of chunk {0}")]
    Missing(Digest),
    /// A disk that is needed for a majority has no space for the chunks.
    #[error("a disk has {} free, and checkpoints need {} (storage.low_space_bytes)", ByteCount(.0.free), ByteCount(.0.bound))]
    NoSpace(LowSpace),
    /// A disk has failed, or too few replicas have answered. A repetition may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// This replica has failed to confirm that it leads.
    #[error(transparent)]
    Barrier(#[from] BarrierError),
}

impl From<io::Error> for ChunkError {
    fn from(error: io::Error) -> Self {
        tracing::warn!(%error, "an operation on chunks has failed");
        Self::Unavailable(error.to_string())
    }
}

impl From<DigestError> for ChunkError {
    fn from(error: DigestError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ChunkListError> for ChunkError {
    fn from(error: ChunkListError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ChunkError> for peer::Refusal {
    fn from(error: ChunkError) -> Self {
        let is_malformed = matches!(error, ChunkError::Invalid(_));
        refusal(if is_malformed { Reason::Malformed } else { Reason::NotNow }, error.to_string())
    }
}
