//! Errors of passes, and of reads from an archive.

use std::sync::Arc;

use quipu_objects::StoreError;
use quipu_protocol::NodeId;
use quipu_protocol::batch::BatchError;

use crate::group::ProposeError;
use crate::log::ReadError;
use crate::node::checkpoints::CheckpointError;
use crate::types::CheckpointRefusal;

/// Error of an operation on an archive. Each may be repeated.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The log, its leader or its configuration has changed meanwhile.
    #[error("the log has changed meanwhile")]
    Overtaken,
    /// The node has no object store.
    #[error("node {0} has no object store: set archive.store on all nodes")]
    NoStore(NodeId),
    /// The store lacks the newest object of the log, and is probably not the right one.
    #[error(
        "the store lacks {0}: check that it is mounted, and the same on all nodes. If the object is lost, trim the log past it"
    )]
    OtherStore(String),
    /// Batches or an index are not well-formed.
    #[error("{0}")]
    Invalid(String),
    /// The object store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Chunks cannot be read or stored.
    #[error(transparent)]
    Chunks(Arc<CheckpointError>),
    /// Records cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A command has failed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl ArchiveError {
    pub(super) fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }

    /// Returns true if data do not exist. That is a loss only if the newest archive names them.
    pub(super) fn is_missing(&self) -> bool {
        match self {
            Self::Chunks(error) => matches!(**error, CheckpointError::ChunkMissing(_)),
            other => matches!(other, Self::Store(StoreError::Missing(_)) | Self::Invalid(_)),
        }
    }
}

impl From<CheckpointError> for ArchiveError {
    fn from(error: CheckpointError) -> Self {
        Self::Chunks(Arc::new(error))
    }
}

impl From<CheckpointRefusal> for ArchiveError {
    fn from(_: CheckpointRefusal) -> Self {
        Self::Overtaken
    }
}

impl From<BatchError> for ArchiveError {
    fn from(error: BatchError) -> Self {
        Self::invalid(error)
    }
}
