//! Errors of a database.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_sdk::{AppendError, LogName, ProposeError, ReplicaError};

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
    /// The log has not stored the transaction, and never will.
    #[error("the transaction is rolled back, since the log has not stored it")]
    NotAppended(#[source] AppendError),
    /// The primary was deposed or closed before the cluster answered.
    #[error("the transaction may or may not be committed: look for its effect before you repeat it")]
    OutcomeUnknown,
    /// The transactions of one group have changed too many pages. All of them are rolled back.
    #[error("a commit changes more than {limit_bytes} bytes of pages: split the transaction")]
    TooLarge {
        /// The bound.
        limit_bytes: usize,
    },
    /// The program was linked with an older SQLite than the bundled one.
    #[error("SQLite {version} is too old: use the bundled one, or 3.51 or later")]
    OldLibrary {
        /// Its version.
        version: &'static str,
    },
    /// Another copy uses the directory.
    #[error("another copy uses the directory {0}: give each copy its own")]
    DirectoryInUse(PathBuf),
    /// The log does not exist.
    #[error("the cluster has no log {0}: check the addresses and the name, or set Config::creates_log")]
    NoLog(LogName),
    /// The directory has a database that the log lacks, and would be overwritten.
    #[error(
        "{path} has a database, but the log {log} is missing or empty: check the addresses, or move that file away"
    )]
    OtherDatabase {
        /// The file.
        path: PathBuf,
        /// The log.
        log: LogName,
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
            Self::NotPrimary => true,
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

    /// Converts the failure of an earlier record. Without the last one, a group has no effect.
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

/// Returns the error for bytes that break their format.
pub(crate) fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
