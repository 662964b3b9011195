//! The reasons for which a replica is still damaged. Operators see them in the replica's status.

use quipu_protocol::NodeId;
use quipu_raft::peers::UnaryError;
use quipu_storage::journal::{Damage, JournalError, ReadError, RepairError};

use crate::errors::CatalogError;

/// A failed attempt to repair a replica. A later one may succeed, unless the failure is [`Permanent`](Self::Permanent).
#[derive(Debug, thiserror::Error)]
pub(super) enum RepairFailure {
    /// The lost entries cannot be restored.
    #[error("{0}")]
    Permanent(Damage),
    #[error("the local copy of the catalog does not have its log")]
    UnknownLog,
    #[error("it is being started or stopped")]
    Changing,
    #[error("it does not run")]
    NotRunning,
    #[error("node {peer}: {error}")]
    SilentPeer { peer: NodeId, error: UnaryError },
    #[error("further damage: {0}")]
    FurtherDamage(Damage),
    #[error("{0} is not purged yet")]
    NotPurged(Damage),
    #[error("{lost}: the entries cannot be restored; {error}")]
    ReplacementFailed { lost: Damage, error: CatalogError },
    #[error("{lost}: the entries cannot be restored; {message}")]
    ReplacementRefused { lost: Damage, message: String },
    #[error("the journal dropped an operation")]
    Dropped,
    #[error(transparent)]
    Survey(#[from] ReadError),
    #[error(transparent)]
    Rewrite(#[from] RepairError),
    #[error(transparent)]
    Journal(#[from] JournalError),
}
