//! Errors of checkpoints and of resync sessions.

use std::io;
use std::sync::Arc;

use quipu_protocol::v1::checkpoint_refused::Reason;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{CheckpointId, LogName, Offset, OffsetRange, WriterEpoch};

use super::operation::operation_error;
use super::{CallError, Divergence, ReadError};

operation_error! {
    /// Error of an operation on a checkpoint. After an unknown outcome, list the checkpoints.
    CheckpointError on a log, with WriterFenced {
        /// The log does not have the records from the checkpoint's offset on.
        #[error("the offset of a checkpoint must be from {start} to {end}, which are the log's start and end")]
        OutOfRange {
            /// The log's start.
            start: Offset,
            /// The log's end.
            end: Offset,
        },
        /// The checkpoint was deleted, or its upload has ended: it was aborted, it was idle for 10
        /// minutes, eight newer ones have begun, its log has run out of disk space, or a forced trim has passed it.
        #[error("checkpoint {id} was deleted, or its upload has ended")]
        Gone {
            /// Its id.
            id: CheckpointId,
        },
        /// The upload to abort has become a checkpoint, which is kept.
        #[error("upload {id} was already committed as checkpoint {id}")]
        AlreadyCommitted {
            /// Id of both.
            id: CheckpointId,
        },
        /// The checkpoint to delete is still an upload, which continues.
        #[error("{id} is the id of a running upload, not of a checkpoint")]
        NotCommitted {
            /// Id of the upload.
            id: CheckpointId,
        },
        /// A replica cannot write a checkpoint now, because another upload is running.
        #[error("upload {id} is running: wait for it, or abort it")]
        OtherUpload {
            /// Id of that upload.
            id: CheckpointId,
        },
        /// The call's writer epoch was never acquired for this log.
        #[error("that writer epoch was never acquired: the log's is {current}")]
        EpochAhead {
            /// The log's writer epoch; 0 if there is none.
            current: WriterEpoch,
        },
        /// The log already keeps its maximum number of checkpoints, and all of them have higher offsets.
        #[error("the log keeps only checkpoints with higher offsets: see its keep_checkpoints")]
        Superseded,
        /// No replica has an intact copy of one of its chunks. Upload it again. A resync session
        /// continues without this checkpoint.
        #[error("no replica has an intact copy of a chunk of checkpoint {id}")]
        ChunkMissing {
            /// Its id.
            id: CheckpointId,
        },
        /// The log's leader, or a majority of its replicas, has no disk space for the state. The upload
        /// has ended, and its chunks are removed.
        #[error(
            "upload {id} has ended: the disks of its log have no space for it (storage.low_space_bytes); see what \
             fills them with quipu status --disks"
        )]
        NoSpace {
            /// Id of the upload.
            id: CheckpointId,
        },
        /// The state has more chunks than a checkpoint may have. With chunks of the default size, it
        /// has more than 512 GiB.
        #[error("the checkpoint has too many chunks after {bytes} bytes")]
        TooLarge {
            /// Size of the state so far.
            bytes: u64,
        },
        /// An earlier write of this upload or download has failed or was dropped. Begin another one.
        #[error("an earlier write did not finish: begin another upload or download")]
        Interrupted,
        /// A reader or writer of the caller has failed.
        #[error("cannot read or write the state")]
        Io(#[source] Arc<io::Error>),
    }
}

impl CheckpointError {
    fn refused(_: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::OutOfRange(range) => {
                Some(Self::OutOfRange { start: Offset::new(range.start), end: Offset::new(range.end) })
            }
            Kind::CheckpointRefused(refused) => match (refused.reason(), CheckpointId::new(refused.id)) {
                (Reason::Gone, id) => Some(Self::Gone { id }),
                (Reason::ChunkMissing, id) => Some(Self::ChunkMissing { id }),
                (Reason::AlreadyCommitted, id) => Some(Self::AlreadyCommitted { id }),
                (Reason::NotCommitted, id) => Some(Self::NotCommitted { id }),
                (Reason::NoSpace, id) => Some(Self::NoSpace { id }),
                (Reason::Superseded, _) => Some(Self::Superseded),
                (Reason::OtherUpload, id) => Some(Self::OtherUpload { id }),
                (Reason::NotNeeded | Reason::Unspecified, _) => None,
            },
            Kind::EpochAhead(ahead) => Some(Self::EpochAhead { current: WriterEpoch::new(ahead.current_epoch) }),
            _ => None,
        }
    }

    /// Converts the error of a call that neither creates nor deletes a checkpoint. It is reported as having no side
    /// effects, even if an attempt was executed.
    pub(crate) fn of_harmless(log: &LogName, error: CallError) -> Self {
        Self::of(log, error.with_maybe_done(false))
    }
}

impl From<io::Error> for CheckpointError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

/// Error of a resync session.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ResyncError {
    /// Key compaction has removed tombstones that the state may need, and no checkpoint replaces them.
    #[error(
        "cannot catch up from offset {next}: tombstones before {before} have expired (delete_retention_ms). Begin with an empty state"
    )]
    TombstonesRemoved {
        /// Offset of the next record that the state needs.
        next: Offset,
        /// The log has all tombstones from here on.
        before: Offset,
    },
    /// The records that the state needs were trimmed, and no checkpoint replaces them.
    #[error("cannot catch up: offset {next} is needed, the log starts at {start}, and it has no checkpoint")]
    CannotCatchUp {
        /// Offset of the next record that the state needs.
        next: Offset,
        /// The log's start.
        start: Offset,
    },
    /// The object store has lost records that the state needs, and no checkpoint replaces them. Unlike a reader, a
    /// session does not skip them once their loss is accepted.
    #[error(
        "cannot catch up: the records at offsets {offsets} are lost, and the log has no checkpoint from after them. \
         Refill them, unless they were given up (`quipu tier check`), or store such a checkpoint"
    )]
    RecordsLost {
        /// The lost offsets.
        offsets: OffsetRange,
    },
    /// The state is not made of this log's records. Discard it, and begin without a position.
    #[error("the state has diverged from the log: {0}")]
    Diverged(Divergence),
    /// The session has returned a checkpoint, which was not read to its end, and the log has no
    /// checkpoint any more. Discard the state, and begin without a position.
    #[error("the checkpoint was deleted while it was read, and the log has no other one")]
    CheckpointGone,
    /// The state needs a checkpoint, and each one that would serve has a chunk that no replica has. The
    /// next call tries them again.
    #[error(
        "checkpoint {id} is damaged on all replicas, and no other one can replace it: store a new checkpoint, or delete \
         this one if the log has all its records"
    )]
    CheckpointDamaged {
        /// Id of the newest one.
        id: CheckpointId,
    },
    /// A read has failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl ResyncError {
    /// True if the same call may succeed later. A session then continues where it was.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Read(error) if error.is_retryable())
    }

    /// Always true: a session changes nothing in the cluster.
    pub const fn has_no_side_effects(&self) -> bool {
        true
    }
}
