//! Errors of a group, by operation.

use std::io;

use quipu_protocol::{NodeId, ReplicaId};
use quipu_storage::journal::{Damage, JournalError};

use super::OptionsError;
use crate::machine::LoadError;

/// A replica could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The journal is damaged below its durable end. The replica has to be replaced by one with
    /// a new id.
    #[error("the replica's entries are damaged: {0}")]
    Damaged(Damage),
    /// The options contradict each other.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// The state of the replica cannot be loaded.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The first entry of a new group cannot be written to the journal.
    #[error("the group's first entry cannot be written")]
    Bootstrap(#[source] io::Error),
    /// openraft rejected the stored state.
    #[error("openraft cannot start: {0}")]
    Raft(String),
}

impl StartError {
    /// True if the replica may start once the key-value store has recovered.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Load(LoadError::Kv(error) | LoadError::Journal(JournalError::Index(error))) if error.is_transient()
        )
    }
}

/// A command was not applied, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica does not lead. Nothing was changed.
    #[error("another replica leads: {leader:?}")]
    NotLeader {
        /// The leader, if known.
        leader: Option<(ReplicaId, NodeId)>,
    },
    /// Leadership was lost before the command was known to be committed. It may still be
    /// committed later.
    #[error("the outcome is unknown: leadership was lost before the command was committed")]
    OutcomeUnknown,
    /// The replica has stopped. Nothing was changed.
    #[error("the replica stopped: {0}")]
    Stopped(StopReason),
}

/// A read barrier failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// This replica does not lead.
    #[error("another replica leads: {leader:?}")]
    NotLeader {
        /// The leader, if known.
        leader: Option<(ReplicaId, NodeId)>,
    },
    /// No majority answered in time.
    #[error("no majority answered")]
    Unavailable,
    /// The replica has stopped.
    #[error("the replica stopped: {0}")]
    Stopped(StopReason),
}

/// Reason for the end of a replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// It was shut down.
    #[error("shut down")]
    Shutdown,
    /// The journal, the key-value store or the state machine failed.
    #[error("storage failed: {0}")]
    Storage(String),
    /// A task panicked, which is a defect.
    #[error("a task panicked")]
    Panicked,
}
