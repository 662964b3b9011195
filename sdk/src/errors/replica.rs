//! Errors of replicas and their leaderships.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{CheckpointId, NameError, Offset, OffsetRange, WriterEpoch};

use super::{AppendError, CheckpointError, CreateLogError, CursorError, LogError, ResyncError, WriterError};
use crate::{AppendId, ConfigError};

/// Replicas of one log have had different states at the same offset.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("the state of {} differs from that of other replicas since one of the offsets {offsets}", minority.join(", "))]
#[non_exhaustive]
pub struct StateDivergence {
    /// Names of the replicas that did not have the most common state. If no state was the most common one, all of them.
    pub minority: Vec<String>,
    /// The range of records in which the difference began. The states were equal at its start, unless that is 0, and
    /// differed at its end.
    pub offsets: OffsetRange,
}

/// Error of a [`Replica`](crate::Replica). Once it has stopped, its calls return the reason.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The replica's name is invalid.
    #[error("invalid name of a replica")]
    Name(#[from] NameError),
    /// The log could not be created.
    #[error(transparent)]
    Create(Box<CreateLogError>),
    /// The state cannot be brought up to date, or the log cannot be read.
    #[error(transparent)]
    Resync(#[from] ResyncError),
    /// The log's end could not be confirmed for a read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A checkpoint could not be read or written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The reports of the other replicas could not be read, so that no checkpoint was stored.
    #[error(transparent)]
    Reports(#[from] CursorError),
    /// No checkpoint was stored, because its trial has failed.
    #[error("the state at offset {offset} cannot be restored from its own image")]
    Unrestorable {
        /// Offset of the state.
        offset: Offset,
        /// Error of the state machine, or the difference.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// No checkpoint was stored, because a divergence is not resolved.
    #[error("{0}: stop the replicas that are wrong, and run `quipu state resolve`")]
    Diverged(StateDivergence),
    /// No checkpoint was stored, because no other replica has agreed with it.
    #[error("the state at offset {offset} is not confirmed: {reason}")]
    Unconfirmed {
        /// Offset of the state.
        offset: Offset,
        /// Reason why no replica has agreed.
        reason: String,
    },
    /// A campaign has failed.
    #[error(transparent)]
    Writer(#[from] WriterError),
    /// [`decode`](crate::StateMachine::decode) has rejected a record. The state has all records before it.
    #[error("the record at offset {offset} cannot be decoded: start a version of the program that knows it")]
    Undecodable {
        /// Offset of the record.
        offset: Offset,
        /// Error of the state machine.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// [`restore`](crate::StateMachine::restore) has failed, and neither an older checkpoint nor the records can replace
    /// this one.
    #[error("the state cannot be restored from checkpoint {checkpoint}")]
    Restore {
        /// Id of the checkpoint.
        checkpoint: CheckpointId,
        /// Error of the state machine.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The state machine could not restore the image of an [`empty`](crate::StateMachine::empty) one.
    #[error("the state cannot be emptied")]
    Reset {
        /// Error of the state machine.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// [`commit`](crate::StateMachine::commit) has failed.
    #[error("the state cannot be committed up to offset {next}")]
    Commit {
        /// Offset after the last record of the commit.
        next: Offset,
        /// Error of the state machine.
        #[source]
        source: Arc<dyn Error + Send + Sync>,
    },
    /// A method of the state machine has panicked.
    #[error("the state machine has panicked at offset {offset}")]
    Panicked {
        /// Offset of the first record that was not applied.
        offset: Offset,
    },
    /// The replica was closed.
    #[error("the replica is closed")]
    Closed,
}

impl ReplicaError {
    /// True if the same call may succeed later. False for the reason why a replica has stopped.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Create(error) => error.is_retryable(),
            Self::Resync(error) => error.is_retryable(),
            Self::Log(error) => error.is_retryable(),
            Self::Checkpoint(error) => error.is_retryable() || matches!(error, CheckpointError::OtherUpload { .. }),
            Self::Writer(error) => error.is_retryable(),
            Self::Reports(error) => error.is_retryable(),
            Self::Unconfirmed { .. } => true,
            _ => false,
        }
    }

    /// True if it is certain that nothing was changed in the cluster.
    pub const fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Create(error) => error.has_no_side_effects(),
            Self::Checkpoint(error) => error.has_no_side_effects(),
            Self::Writer(error) => error.has_no_side_effects(),
            _ => true,
        }
    }
}

/// Error of a proposal.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// [`decode`](crate::StateMachine::decode) rejects the command. It was not appended, since it would
    /// stop every replica.
    #[error("the command cannot be decoded, and was not appended")]
    Undecodable(#[source] Arc<dyn Error + Send + Sync>),
    /// The leadership is lost. The command was not appended.
    #[error("this replica does not lead any more: {0}")]
    NotLeader(Lost),
    /// The log does not end at the expected offset. The command was not appended.
    #[error("the log ends at {end}, and not at {expected}")]
    OffsetMismatch {
        /// The expected end.
        expected: Offset,
        /// The log's end when it processed the command.
        end: Offset,
    },
    /// The command was not appended, and never will be.
    #[error(transparent)]
    NotAppended(AppendError),
    /// The replica has stopped. The command was not appended.
    #[error("the replica has stopped")]
    Stopped(#[source] ReplicaError),
    /// The command **was appended**, and other replicas apply it. This one has no output for it: it has
    /// stopped, or has restored a checkpoint that includes the command.
    #[error("the command was appended at offset {offset}, but this replica has not applied it")]
    OutputLost {
        /// Offset of its record.
        offset: Offset,
    },
    /// The command may have been appended. The leadership or the replica ended before the cluster
    /// answered, or the log has forgotten the append.
    #[error("the command may or may not have been appended")]
    OutcomeUnknown {
        /// Argument for [`resolve`](crate::Client::resolve), if it is known.
        append: Option<AppendId>,
    },
}

impl ProposeError {
    /// True if the same proposal may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::NotAppended(error) if error.is_retryable())
    }

    /// True if it is certain that the command was not appended, and never will be.
    pub const fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::OutputLost { .. } | Self::OutcomeUnknown { .. })
    }
}

impl From<AppendError> for ProposeError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::WriterFenced { current, holder } => Self::NotLeader(Lost::Fenced { current, holder }),
            AppendError::OffsetMismatch { expected, end } => Self::OffsetMismatch { expected, end },
            AppendError::OutcomeUnknown { append, .. } => Self::OutcomeUnknown { append },
            error => Self::NotAppended(error),
        }
    }
}

/// Reason why a leadership has ended.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Lost {
    /// Another writer has acquired the log's writer epoch.
    #[error("{holder:?} has acquired writer epoch {current}")]
    Fenced {
        /// The writer epoch now.
        current: WriterEpoch,
        /// Name of its holder.
        holder: String,
    },
    /// The cluster has received no heartbeat for the client's `session_timeout`.
    #[error("the session has expired: the cluster has received no heartbeat within session_timeout")]
    SessionExpired,
    /// The cluster has acknowledged no heartbeat for the client's `retry_timeout`, and at least two
    /// session timeouts.
    #[error("the cluster has acknowledged no heartbeat for {waited:.1?}")]
    Unconfirmed {
        /// Time since the last acknowledgement.
        waited: Duration,
    },
    /// The leader has resigned.
    #[error("the leader has resigned")]
    Resigned,
    /// The leader's replica has [stalled](crate::ReplicaBuilder::stall_timeout).
    #[error("the replica has applied no record for {waited:.1?}")]
    Stalled {
        /// Time for which a method of the state machine, or a read, has not returned.
        waited: Duration,
    },
    /// Most other replicas have another state than the leader's.
    #[error("the state of the replica differs from that of most others")]
    Outvoted,
    /// The leader's replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(ReplicaError),
    /// The log's writer cannot be observed any more, for example because the log was deleted.
    #[error("{0}")]
    Failed(WriterError),
}
