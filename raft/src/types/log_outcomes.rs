//! Outcomes of commands to a log, as its state machine reports them to the proposer.

use bytes::Bytes;
use quipu_protocol::{
    Checkpoint, CheckpointId, CursorRefusal, LogId, Offset, OffsetRange, ProducerEpoch, Resolution, Sequence,
    Timestamp, WriterEpoch, v1,
};
use quipu_storage::chunks::PinId;

use super::queue_outcomes::{QueueAnswer, QueueRefusal};

pub use quipu_formats::stored::HoldState;

/// Outcome of a cursor command that was proposed together with others.
pub type CommandOutcome = Result<CursorAnswer, CursorRefusal>;

/// Result of a cursor command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CursorAnswer {
    /// The position was committed, by this command or by an earlier attempt of it.
    Committed,
    /// The cursor was claimed. Contains its new state.
    Claimed(Cursor),
    /// The cursor does not exist any more.
    Deleted {
        /// True if the cursor existed before.
        existed: bool,
    },
    /// Outcome of a command to the cursor's queue.
    Queue(Result<QueueAnswer, QueueRefusal>),
}

/// Result of a trim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trimmed {
    /// Readable offsets after the trim.
    pub range: OffsetRange,
    /// Holds that ended because the trim deleted their records.
    pub ended: Vec<Hold>,
}

/// An acquired writer epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// The epoch. A newer one may have been acquired since.
    pub epoch: WriterEpoch,
    /// End of the log at the acquisition. Appends under older epochs lie before it.
    pub end: Offset,
    /// Session of a lease that held an older epoch. Its client may not know yet that it is fenced.
    pub fenced_session: Option<quipu_protocol::WriterSessionId>,
}

/// The log's writer epoch is not the one that a command expects. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochMismatch {
    /// The log's epoch; 0 if it has none.
    pub current: WriterEpoch,
    /// Name of the holder of that epoch.
    pub holder: String,
}

/// Outcome of one batch, decided when its entry is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The batch's records have these offsets.
    Appended(OffsetRange),
    /// The batch repeats a remembered append, whose records have these offsets.
    Duplicate(OffsetRange),
    /// Another holder has replaced the batch's writer epoch.
    Fenced {
        /// Current epoch.
        current: WriterEpoch,
        /// Holder of the current epoch.
        holder: String,
    },
    /// The batch's writer epoch has never been acquired.
    EpochAhead {
        /// Current epoch.
        current: WriterEpoch,
    },
    /// The log requires a writer epoch.
    WriterRequired,
    /// The log does not end at the expected offset.
    OffsetMismatch {
        /// End of the log.
        end: Offset,
    },
    /// A cursor refused the commit that the append carries.
    CursorRefused {
        /// Name of the cursor.
        cursor: String,
        /// Reason for the refusal.
        refusal: CursorRefusal,
    },
    /// The producer id is in use under a newer epoch.
    ProducerFenced {
        /// Newer epoch.
        current: ProducerEpoch,
    },
    /// The batch neither follows the producer's last append nor repeats a remembered one.
    OutOfSequence {
        /// Next expected sequence.
        expected: Sequence,
    },
    /// The log does not remember the producer, and the batch cannot be the first one of a new
    /// producer.
    UnknownProducer,
    /// The log has forgotten the producer since the batch was proposed.
    NotSearched,
    /// The producer is new, and the log has the maximum number of producers, all of them active.
    TooManyProducers {
        /// Maximum number of slots for producers.
        limit: u64,
    },
    /// The transaction has ended here, or an earlier one of its producer has not.
    TransactionNotOpen,
    /// The log has the maximum number of open transactions.
    TooManyTransactions,
    /// The batch's header cannot be decoded. Appends are validated before they are proposed, so
    /// that this is a bug in the proposer. Nothing was changed.
    Malformed,
}

/// State of a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Next offset to read; `None` until the first commit.
    pub position: Option<Offset>,
    /// Log to which `position` refers; `None` for the cursor's own log.
    pub of: Option<LogId>,
    /// Fencing generation: commits under a lower one are refused.
    pub generation: u64,
    /// Opaque data of the user.
    pub metadata: Bytes,
    /// Log time of the last commit or claim. For the leader's clock, see
    /// `CursorView::committed_at`.
    pub committed_at: Timestamp,
    /// The cursor's present or last hold, which keeps records from being trimmed; `None` if it never had one.
    pub hold: Option<CursorHold>,
    /// User of the last commit or claim; empty without access control.
    pub owner: String,
}

/// Hold of a cursor, active or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorHold {
    /// Number of the hold, from 1. Never reused in the log.
    pub number: u64,
    /// Time without a commit or claim after which the hold ends, in ms.
    pub ms: u64,
    /// Active, or the reason for its end.
    pub state: HoldState,
    /// True if several users have used the cursor while it held records.
    pub is_shared: bool,
}

/// An active hold. It keeps the records from its offset on from being trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Name of the hold's cursor, or `checkpoint N`, or `upload N`.
    pub cursor: String,
    /// [Owner](Cursor::owner) of its cursor; empty for a checkpoint or an upload.
    pub owner: String,
    /// True if a user other than the owner may depend on the hold. The hold then outlasts its owner.
    pub is_shared: bool,
    /// True if the hold belongs to a checkpoint or an upload. A limit of bytes never ends it then.
    pub is_checkpoint: bool,
    /// First offset that the hold keeps.
    pub offset: Offset,
    /// Expiry in log time. A `LogView` returns it by the leader's clock.
    pub until: Timestamp,
}

/// Result of a command to a checkpoint or an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointAnswer {
    /// The upload is running.
    Running(CheckpointId),
    /// The checkpoint exists.
    Committed(Checkpoint),
    /// True if the upload was running.
    Aborted(bool),
    /// True if the checkpoint existed.
    Deleted(bool),
}

/// Reason why a command to a checkpoint or an upload was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointRefusal {
    /// The offset of a new upload is not in this range, nor at its end.
    #[error("its offset is outside of the log, which has {0}")]
    OutOfRange(OffsetRange),
    /// There is no such upload or checkpoint.
    #[error("it was deleted, or its upload has ended")]
    Gone,
    /// The upload to abort has become a checkpoint.
    #[error("its upload was committed, and cannot be aborted")]
    AlreadyCommitted,
    /// The checkpoint to delete is still an upload.
    #[error("its upload is still running, and can only be aborted")]
    NotCommitted,
    /// An exclusive upload cannot begin, because this one is running.
    #[error("its upload is running, and another one was to be the only one")]
    OtherUpload(CheckpointId),
    /// An exclusive upload need not begin, because of this checkpoint.
    #[error("it is recent enough, and no other one is needed")]
    NotNeeded(CheckpointId),
    /// The new checkpoint would be deleted at once, because the log has enough newer ones. The upload has ended.
    #[error("the log keeps {keep} checkpoints (keep_checkpoints), and has as many with higher offsets")]
    Superseded {
        /// Number of checkpoints that the log keeps.
        keep: u32,
    },
}

/// Id of a rewrite of a log's archive, and of the archive that it writes. From 1, never reused in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct RewriteId(u64);

impl RewriteId {
    /// Wraps a number from a command, a snapshot or the name of an object.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The number, for a command or a snapshot.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<RewriteId> for PinId {
    fn from(rewrite: RewriteId) -> Self {
        Self::new(rewrite.get())
    }
}

/// Reason why the commit of a rewrite was refused. The log keeps its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RewriteRefusal {
    /// The rewrite was committed or aborted before, or another one has begun.
    #[error("the rewrite has ended")]
    Ended,
    /// The new archive ends before the present one, or at an offset that the log does not allow.
    #[error("the archive does not fit the offsets of the log")]
    OutOfRange,
    /// A hold or a checkpoint needs records that the key compaction may have removed.
    #[error("the key compaction has passed a hold")]
    Held,
}

impl From<Hold> for v1::Hold {
    fn from(hold: Hold) -> Self {
        Self { cursor: hold.cursor, owner: hold.owner, offset: hold.offset.get(), until: hold.until.get() }
    }
}

/// Response of a log to the proposer of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogReply {
    /// The command has no outcome.
    None,
    /// Outcome of each batch, and of each other command in the entry.
    Append(Vec<BatchOutcome>, Vec<CommandOutcome>),
    /// A log was trimmed.
    Trim(Trimmed),
    /// The log was not trimmed, because of these holds.
    Held(Vec<Hold>),
    /// True if a hold was released.
    Released(bool),
    /// Outcome of a command to a checkpoint or an upload.
    Checkpoint(Result<CheckpointAnswer, CheckpointRefusal>),
    /// A rewrite of the archive has begun.
    RewriteBegun(RewriteId),
    /// Outcome of the commit of a rewrite.
    RewriteCommitted(Result<(), RewriteRefusal>),
    /// Acquired writer epoch.
    Acquired(Acquired),
    /// The command was refused, because it expects another writer epoch.
    EpochMismatch(EpochMismatch),
    /// Final outcome of an append.
    Resolved(Resolution),
    /// The state of a backup was imported, or was refused.
    Imported(Result<(), ImportRefusal>),
}

/// The state of a backup was not imported, because it cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ImportRefusal {
    /// The part that cannot be read, and its defect.
    pub reason: String,
}

outcomes! { LogReply:
    (Vec<BatchOutcome>, Vec<CommandOutcome>) { Append(batches, commands) => (batches, commands) }
    Result<Trimmed, Vec<Hold>> { Trim(trimmed) => Ok(trimmed), Held(holds) => Err(holds) }
    bool { Released(released) => released }
    Result<CheckpointAnswer, CheckpointRefusal> { Checkpoint(answer) => answer }
    RewriteId { RewriteBegun(rewrite) => rewrite }
    Result<(), RewriteRefusal> { RewriteCommitted(outcome) => outcome }
    Result<Acquired, EpochMismatch> { Acquired(acquired) => Ok(acquired), EpochMismatch(mismatch) => Err(mismatch) }
    Resolution { Resolved(resolution) => resolution }
    Result<(), ImportRefusal> { Imported(outcome) => outcome }
}

outcomes! { CheckpointAnswer:
    CheckpointId { Running(upload) => upload }
    Checkpoint { Committed(checkpoint) => checkpoint }
    bool { Aborted(was_running) => was_running, Deleted(existed) => existed }
}
