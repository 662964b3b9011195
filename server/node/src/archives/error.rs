//! Errors of rewrites, and of reads from an archive.

use std::sync::Arc;

use quipu_objects::StoreError;
use quipu_protocol::NodeId;
use quipu_protocol::batch::BatchError;
use quipu_protocol::chunk_list::ChunkListError;
use quipu_protocol::lossless::Undecodable;
use quipu_raft::group::ProposeError;
use quipu_raft::types::RewriteRefusal;
use quipu_state::log::ReadError;

use crate::chunks::ChunkError;
use crate::errors::CatalogError;

/// Error of an operation on an archive. The operation may be repeated after any of these errors.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The work was given up because its circumstances have changed: for example the log, its leader or its
    /// configuration. The leader may also have lost its majority, or the node may be shutting down.
    #[error("the log has changed meanwhile")]
    Overtaken,
    /// The log has refused the new archive, for a reason that may persist.
    #[error(transparent)]
    CommitRefused(RewriteRefusal),
    /// The node has no object store.
    #[error("node {0} has no object store: set archive.store on all nodes")]
    NoStore(NodeId),
    /// The store lacks the identity object with this name, so it is not the cluster's store.
    #[error(
        "the object store is not that of the cluster, since it lacks {0}: check that it is mounted, and that archive.store \
         is right. If it was lost as a whole, see `quipu tier adopt`"
    )]
    OtherStore(String),
    /// The object with this name, which identifies the store, has other bytes than were written.
    #[error("the object {0}, which identifies the store, is damaged: `quipu tier adopt` writes a new one")]
    DamagedIdentity(String),
    /// This node does not see the store as another one does.
    #[error("{0}")]
    Differs(String),
    /// Too few nodes see the store as this one does.
    #[error("too few nodes see the object store as this one does: {0}")]
    Unconfirmed(String),
    /// A request does not fit the objects of its log. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The catalog's leader does not answer.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// Batches or an index are not well-formed.
    #[error("{0}")]
    Invalid(String),
    /// An index has a part that this build does not know. Its records are not lost.
    #[error("the index of the archive cannot be read: {0}")]
    LaterRelease(String),
    /// The object store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Chunks cannot be read or stored.
    #[error(transparent)]
    Chunks(Arc<ChunkError>),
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

    /// Returns true if chunks are missing or data is malformed. Records are lost only if this concerns the log's newest
    /// archive, since the chunks of a replaced archive are deleted.
    pub(super) fn is_missing(&self) -> bool {
        match self {
            Self::Chunks(error) => matches!(**error, ChunkError::Missing(_)),
            other => matches!(other, Self::Invalid(_)),
        }
    }
}

impl From<ChunkError> for ArchiveError {
    fn from(error: ChunkError) -> Self {
        Self::Chunks(Arc::new(error))
    }
}

impl From<RewriteRefusal> for ArchiveError {
    fn from(refusal: RewriteRefusal) -> Self {
        match refusal {
            // The next plan takes the other rewrite or the hold into account.
            RewriteRefusal::Ended | RewriteRefusal::Held => Self::Overtaken,
            RewriteRefusal::OutOfRange => Self::CommitRefused(refusal),
        }
    }
}

impl From<BatchError> for ArchiveError {
    fn from(error: BatchError) -> Self {
        Self::invalid(error)
    }
}

impl From<ChunkListError> for ArchiveError {
    fn from(error: ChunkListError) -> Self {
        match error {
            ChunkListError::Invalid(_) => Self::invalid(error),
            ChunkListError::Later(_) => Self::LaterRelease(error.to_string()),
        }
    }
}

impl From<Undecodable> for ArchiveError {
    fn from(error: Undecodable) -> Self {
        match error {
            Undecodable::Malformed(_) => Self::invalid(error),
            Undecodable::UnknownField => Self::LaterRelease(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_that_does_not_fit_its_log_is_a_failure_with_a_reason() {
        let error = ArchiveError::from(RewriteRefusal::OutOfRange);
        assert_eq!(error.to_string(), RewriteRefusal::OutOfRange.to_string());
        assert!(matches!(RewriteRefusal::Held.into(), ArchiveError::Overtaken));
    }
}
