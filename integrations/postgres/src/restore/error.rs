//! Errors of a restore.

use std::io;
use std::path::{Path, PathBuf};

use quipu_sdk::CheckpointId;

use super::time::TargetTime;
use crate::backup::BackupError;
use crate::log::WalLogError;
use crate::wal::{Lsn, TimelineId};

/// Error of [`restore`](super::restore). PostgreSQL refuses to start from the files that it leaves.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The log or the backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// No backup can reach the target.
    #[error("no backup ends before the target and on the history of the log's timeline: see `backup list`")]
    NoneFits,
    /// The requested backup cannot reach the target.
    #[error("backup {0} ends after the target, or on an abandoned timeline: omit --backup, or see `backup list`")]
    Unfit(CheckpointId),
    /// The log has no record at or after the LSN.
    #[error("the log has no WAL record at or after {0}: omit the target to restore everything")]
    BeyondEnd(Lsn),
    /// PostgreSQL stops only at a later commit, and fails without one.
    #[error(
        "the log has no commit after {}; its last one since the backup: {}. Omit the target to restore everything",
        .target.rfc3339(), .last.map_or("none".to_owned(), TargetTime::rfc3339)
    )]
    NoLaterCommit {
        /// The target.
        target: TargetTime,
        /// Time of the last commit or abort after the backup.
        last: Option<TargetTime>,
    },
    /// The WAL has no such restore point.
    #[error("the WAL after backup {backup} has no restore point {name:?}: check the name, --backup and --timeline")]
    UnknownName {
        /// The name.
        name: String,
        /// The backup.
        backup: CheckpointId,
    },
    /// Two timelines have different states for the time.
    #[error(
        "at that time, timeline {timeline} had commits that were abandoned later: pass --timeline {timeline} to restore \
         them, or --timeline {newest} for the state before them"
    )]
    Abandoned {
        /// The timeline of the primary at that time.
        timeline: TimelineId,
        /// The log's newest timeline.
        newest: TimelineId,
    },
    /// Recovery would write to the directory of the original's tablespace.
    #[error(
        "the WAL creates a tablespace in {location} at {lsn}, and PostgreSQL cannot replay that elsewhere: use a later \
         backup or an earlier target, or pass --tablespace {location}={location} on a machine where that is empty"
    )]
    LaterTablespace {
        /// Its directory.
        location: String,
        /// Start of the WAL record.
        lsn: Lsn,
    },
    /// A tablespace has no directory.
    #[error("the backup has a tablespace in {0}: pass --tablespace {0}=DIRECTORY")]
    Unmapped(String),
    /// A mapping names no tablespace.
    #[error("the backup has no tablespace in {0}: see `backup list --json`")]
    UnknownTablespace(String),
    /// A directory has files.
    #[error("{} is not empty: empty it, or choose another directory", .0.display())]
    NotEmpty(PathBuf),
    /// An archive is malformed or unsafe.
    #[error("the backup contains {0}: restore another one")]
    Archive(String),
    /// A file or a directory cannot be written.
    #[error("cannot write {}", .path.display())]
    Write {
        /// Its path.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

impl From<WalLogError> for RestoreError {
    fn from(error: WalLogError) -> Self {
        Self::Backup(error.into())
    }
}

/// Returns a function that turns an I/O error into a [`RestoreError::Write`] for `path`.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    move |source| RestoreError::Write { path: path.to_owned(), source }
}
