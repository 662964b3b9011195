//! Errors of backups and restores.

use std::error::Error;

use quipu_objects::StoreError;
use quipu_protocol::{ClusterLevel, UnsupportedLevel};
use quipu_sdk::{
    AlterLogError, CheckpointError, CreateLogError, GroupError, LogError, LogPattern, NameError, PlacementError,
    ReadError, RequestError, TopicError,
};

/// Error of an operation on backups. Each operation may be repeated, and continues where it was.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The store has failed, or an object cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A request to the cluster has failed.
    #[error("{source}")]
    Cluster {
        /// The error of the request.
        source: Box<dyn Error + Send + Sync>,
        /// True if a repetition may succeed.
        is_retryable: bool,
    },
    /// A manifest has a format that this version does not read.
    #[error("{name} has the format {found}, and this program reads {expected}: use the version that has written it")]
    Format {
        /// Name of the object.
        name: String,
        /// The format that the object has.
        found: u8,
        /// The format of this version.
        expected: u8,
    },
    /// This program is too old for the cluster or for the backup, and would leave out what it does not know.
    #[error("{what} has {unsupported}")]
    UnsupportedLevel {
        /// The cluster or the backup.
        what: &'static str,
        /// Its level, and those of this program.
        unsupported: UnsupportedLevel,
    },
    /// The backup has a higher level than the cluster. Nothing was changed.
    #[error(
        "the backup has level {backup}, and the cluster only {cluster}: upgrade it, and run `quipu upgrade finalize`"
    )]
    ClusterTooOld {
        /// Level of the backup.
        backup: ClusterLevel,
        /// Level of the cluster.
        cluster: ClusterLevel,
    },
    /// A log or a topic has the name of one that is to be restored. Nothing was changed.
    #[error("{0} exists, and a restore never overwrites a log: restore with a prefix, or delete it")]
    Exists(String),
    /// The request does not fit the store or the backup. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// A change of the store's key has begun, and not ended.
    #[error("the key of the store is being changed: wait for `quipu backup rekey`, or run it again")]
    KeyIsChanging,
    /// The cluster has no log that matches the pattern of a new backup.
    #[error("no log matches {0}")]
    NoMatch(LogPattern),
    /// The last verification could not read this object: it is damaged, or has a key that was not given.
    #[error("`quipu backup verify` could not read {0}")]
    FailedVerification(String),
    /// The backup does not say what some logs, cursors or groups had at the point of a restore. Nothing was changed.
    #[error("the backup does not have everything as of that point:\n  {}", .0.join("\n  "))]
    NotOfThatPoint(Vec<String>),
    /// A log of the backup has more replicas than the cluster can place. Nothing was changed.
    #[error(
        "{log} has {replicas} replicas, and the cluster can place only {nodes}: add nodes, or restore with --replicas"
    )]
    TooFewNodes {
        /// Name under which the log would be restored.
        log: String,
        /// Number of its replicas.
        replicas: u32,
        /// Number of nodes that may get replicas.
        nodes: usize,
    },
    /// Trims, key compaction, a prune or a change of the key were faster than the command.
    #[error("{0}: repeat the command")]
    Overtaken(String),
}

impl BackupError {
    /// Adds the name of `log` to an error of the cluster.
    pub(crate) fn of_log(self, log: impl std::fmt::Display) -> Self {
        let Self::Cluster { source, is_retryable } = self else { return self };
        let mut text = format!("{log}: {source}");
        let mut cause = source.source();
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        Self::Cluster { source: text.into(), is_retryable }
    }

    /// Returns true if one object cannot be used, although the store answers.
    pub(crate) const fn is_unreadable(&self) -> bool {
        match self {
            Self::Store(error) => !matches!(error, StoreError::Unavailable(_) | StoreError::Config(_)),
            other => matches!(other, Self::Format { .. } | Self::UnsupportedLevel { .. }),
        }
    }

    /// Returns true if one object cannot be used, and the cause is neither the store nor the keys, which others share.
    pub(crate) const fn concerns_one_object(&self) -> bool {
        self.is_unreadable() && !self.is_about_keys()
    }

    /// Returns true if an object is intact, and this build does not know its format.
    pub const fn is_about_format(&self) -> bool {
        matches!(self, Self::Format { .. } | Self::UnsupportedLevel { .. } | Self::Store(StoreError::LaterRelease(_)))
    }

    /// Returns true if the key file does not fit an object.
    pub(crate) const fn is_about_keys(&self) -> bool {
        matches!(self, Self::Store(StoreError::NoKey(_) | StoreError::WrongKey(_) | StoreError::NotEncrypted(_)))
    }

    /// Returns true if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Store(StoreError::Unavailable(_)) | Self::Cluster { is_retryable: true, .. } | Self::Overtaken(_)
        )
    }
}

impl From<NameError> for BackupError {
    fn from(error: NameError) -> Self {
        Self::Invalid(error.to_string())
    }
}

macro_rules! of_cluster {
    ($($error:ty),*) => {$(
        impl From<$error> for BackupError {
            fn from(error: $error) -> Self {
                Self::Cluster { is_retryable: error.is_retryable(), source: error.into() }
            }
        }
    )*};
}

of_cluster!(
    AlterLogError,
    CheckpointError,
    CreateLogError,
    GroupError,
    LogError,
    PlacementError,
    ReadError,
    RequestError,
    TopicError
);
