//! Errors of a database.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::{AppendError, LogName, ProposeError, ReplicaError};
use rusqlite::ffi;

use crate::limits::{MAX_GROUP_PAGES, PAGE_BYTES};

/// Error of a [`Database`](crate::Database). A failed transaction has no effect, unless the error is
/// [`OutcomeUnknown`](Self::OutcomeUnknown).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The closure has returned this error, or SQLite has refused the commit.
    #[error(transparent)]
    Sql(Arc<rusqlite::Error>),
    /// This copy is a standby, or was deposed before the commit.
    #[error("this copy is not the primary: run the transaction on the primary, or wait with Database::primary")]
    NotPrimary,
    /// [`become_primary`](crate::Database::become_primary) has given up, for this reason.
    #[error("this copy cannot become the primary now: {0}")]
    NotElected(String),
    /// The log has not stored the transaction, and never will.
    #[error("the transaction is rolled back, since the log has not stored it")]
    NotAppended(#[source] AppendError),
    /// The primary was deposed or closed before the cluster answered.
    #[error("the transaction may or may not be committed: look for its effect before you repeat it")]
    OutcomeUnknown,
    /// The transactions of one group have changed too many pages. All of them are rolled back.
    #[error("a commit changes more than {limit_bytes} bytes of pages: split the transaction")]
    TooLarge {
        /// Largest size of the pages that one commit may change.
        limit_bytes: usize,
    },
    /// The closure's statements were interrupted.
    #[error("the closure has run for longer than {limit:?}: make it quicker, or raise the time limit of the Config")]
    TimeLimit {
        /// The limit.
        limit: Duration,
    },
    /// A closure of the transaction's group has not returned, although its time was over. This copy is not the primary
    /// any more.
    #[error("a closure has not returned within its time limit of {limit:?}, so that this copy has resigned")]
    Stuck {
        /// The limit of that closure.
        limit: Duration,
    },
    /// A page of the local file cannot be read, or differs from what the log has. The copy rebuilds the file.
    #[error("the local file is damaged, and is being rebuilt: repeat the call")]
    Damaged(#[source] Arc<io::Error>),
    /// The file to import belongs to another copy, and does not match the checksum in that copy's label.
    #[error(
        "{0} is damaged, or was being written during a crash: take the file of another copy, or else rename this one"
    )]
    DamagedSource(PathBuf),
    /// A connection could not be opened, usually because [`on_connect`](crate::Config::on_connect) has failed.
    #[error("a connection cannot be prepared")]
    Connect(#[source] Arc<rusqlite::Error>),
    /// A time limit of the configuration is out of range.
    #[error("{field} is {limit:?}: expected more than 0, and at most a day")]
    InvalidTimeLimit {
        /// Name of the field.
        field: &'static str,
        /// Its value.
        limit: Duration,
    },
    /// Another copy uses the directory.
    #[error("another copy uses the directory {0}: give each copy its own")]
    DirectoryInUse(PathBuf),
    /// The log does not exist.
    #[error("the cluster has no log {0}: check the addresses and the name, or set Config::creates_log")]
    NoLog(LogName),
    /// The directory has a database that may have transactions which the log lacks. It was left unchanged.
    #[error(
        "{path} does not continue in the log {log}: {reason}. Check the addresses. Otherwise move the directory away, and \
         import that file if it has transactions that you need"
    )]
    OtherDatabase {
        /// The file.
        path: PathBuf,
        /// The log.
        log: LogName,
        /// The difference between them.
        reason: String,
    },
    /// An import would replace tables.
    #[error("the database has tables: import into a new one")]
    NotEmpty,
    /// A local file cannot be read or written.
    #[error("cannot use the file {path}")]
    File {
        /// The file.
        path: PathBuf,
        /// Error of the operating system or of SQLite, or the damage that was found.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// The copy cannot start, follow its log, or campaign.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The database was closed.
    #[error("the database is closed")]
    Closed,
}

impl Error {
    /// True if the same call may succeed later, on this copy or on another one.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NotPrimary | Self::NotElected(_) | Self::Damaged(_) => true,
            Self::NotAppended(error) => error.is_retryable(),
            Self::Replica(error) => error.is_retryable(),
            _ => false,
        }
    }

    /// True if it is certain that the database was not changed.
    pub const fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown)
    }

    pub(crate) fn of_file(path: &Path, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::File { path: path.to_owned(), source: Arc::new(source) }
    }

    /// Converts the failure of the record that commits a group.
    pub(crate) fn of_commit(error: ProposeError) -> Self {
        if error.has_no_side_effects() { Self::before_commit(error) } else { Self::OutcomeUnknown }
    }

    /// Converts the failure of a record before the last one of its group. The group then has no effect, because only
    /// its last record commits it.
    pub(crate) fn before_commit(error: ProposeError) -> Self {
        match error {
            ProposeError::NotAppended(error) => Self::NotAppended(error),
            ProposeError::Stopped(error) => Self::Replica(error),
            _ => Self::NotPrimary,
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sql(Arc::new(error))
    }
}

/// A failure of a connection's file. Afterwards neither its results nor its changes may be used.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// A page of the database file is damaged.
    Damaged(Arc<io::Error>),
    /// The connection has written more than [`MAX_GROUP_PAGES`] pages.
    TooLarge,
    /// SQLite has tried to change the size of a page.
    OtherPageSize,
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Damaged(error) => Self::Damaged(error),
            Failure::TooLarge => Self::TooLarge { limit_bytes: MAX_GROUP_PAGES * PAGE_BYTES },
            Failure::OtherPageSize => {
                let message = format!("the size of a page has to stay {PAGE_BYTES} bytes");
                rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_MISUSE), Some(message)).into()
            }
        }
    }
}

/// End of the message for a record or a checkpoint with another magic number.
pub(crate) const OTHER_WRITER: &str = "Another program or a later release of Quipu has written it";

/// Returns the error for bytes that break their format.
pub(crate) fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
