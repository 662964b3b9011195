//! Errors of base backups.

use std::time::Duration;

use quipu_sdk::{CheckpointError, CheckpointId, CursorError, TrimError};

use crate::client::ConnectionError;
use crate::log::WalLogError;
use crate::wal::{Position, SystemId};

/// Error of an operation on base backups.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] WalLogError),
    /// A checkpoint cannot be written, read or deleted.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The log cannot be trimmed.
    #[error(transparent)]
    Trim(#[from] TrimError),
    /// A hold cannot be read or changed.
    #[error(transparent)]
    Hold(#[from] CursorError),
    /// A restore needs the backup that would be deleted.
    #[error("a restore downloads backup {0}, which this would delete: repeat it afterwards")]
    InUse(CheckpointId),
    /// The server failed.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The label would damage `backup_label`.
    #[error("invalid label {0:?}: expected at most 1000 bytes without control characters")]
    Label(String),
    /// The server belongs to another database cluster.
    #[error("the server has system identifier {server}, but the log has {log}: check --source and --log")]
    Foreign {
        /// The server's identifier.
        server: SystemId,
        /// The log's identifier.
        log: SystemId,
    },
    /// The log will never have the server's WAL.
    #[error("the server is at {server}, but the log is fenced or has another history: back up the current primary")]
    Diverged {
        /// Position that the backup needs.
        server: Position,
    },
    /// The log has received no WAL for some time, and lacks WAL that the backup needs.
    #[error(
        "the backup needs the WAL up to {needed}, but the log has ended at {end} for {waited:?}: start `receive`. \
         If it runs, its output says what it waits for, such as a full disk of Quipu"
    )]
    NoReceiver {
        /// Position that the backup needs.
        needed: Position,
        /// The log's end.
        end: Position,
        /// Time without new WAL.
        waited: Duration,
    },
    /// The log begins after the backup's first segment.
    #[error(
        "the backup needs the WAL from {needed} on, but the log begins at {start}: back up the primary, or repeat \
         this after the standby's next restartpoint"
    )]
    BeforeLog {
        /// Start of the backup's first segment.
        needed: Position,
        /// The log's start.
        start: Position,
    },
    /// No backup has the id.
    #[error("the log has no backup {0}: see `backup list`")]
    Unknown(CheckpointId),
    /// The log has no backup.
    #[error("the log has no backup: take one with `backup`")]
    NoBackup,
    /// A backup has a higher version of the format than this program reads.
    #[error("backup {id} has the format version {version}: it needs the later release of Quipu that has written it")]
    LaterRelease {
        /// Id of the checkpoint.
        id: CheckpointId,
        /// Its version.
        version: u8,
    },
    /// A checkpoint has another format.
    #[error("backup {id} has an invalid {part}: another program or a later version has written it")]
    Malformed {
        /// Id of the checkpoint.
        id: CheckpointId,
        /// The invalid part.
        part: &'static str,
    },
}

impl BackupError {
    /// Returns true if the operation may succeed when it is started again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Log(error) => error.is_retryable(),
            Self::Checkpoint(error) => error.is_retryable(),
            Self::Trim(error) => error.is_retryable(),
            Self::Connection(error) => error.is_retryable(),
            Self::Hold(error) => error.is_retryable(),
            Self::InUse(_) => true,
            _ => false,
        }
    }
}
