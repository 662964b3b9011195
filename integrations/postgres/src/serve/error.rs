//! Failures of a command or a connection, and the SQLSTATE under which a client receives them.

use std::io;
use std::time::Duration;

use super::command::CommandError;
use super::scram::ScramError;
use crate::backup::BackupError;
use crate::log::WalLogError;
use crate::wal::{Lsn, Position, TimelineId};
use crate::wire::{ServerError, WireError};

#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the client did not respond within {0:?}")]
    Timeout(Duration),
    #[error("the TLS 1.3 handshake failed")]
    Tls(#[source] io::Error),
    #[error("this server requires TLS: set sslmode=verify-full")]
    TlsRequired,
    #[error("unsupported protocol version {}.{}: expected 3.0", .0 >> 16, .0 & 0xFFFF)]
    Version(u32),
    #[error("this server has no database, and offers only physical replication: connect with replication=true")]
    NotReplication,
    #[error(transparent)]
    Scram(#[from] ScramError),
    #[error("all {0} connections are in use: raise --max-connections")]
    Full(u16),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("replication slot {0:?} does not exist: this server has no permanent slots, so connect without one")]
    UnknownSlot(String),
    #[error("this connection has the temporary slot {0:?}, and may have only one: drop it first")]
    SecondSlot(String),
    #[error("timeline {0} has no history file in the log")]
    NoHistory(TimelineId),
    #[error("requested starting point {from} is ahead of the log's end {end}: check that `receive` runs")]
    Ahead { from: Position, end: Lsn },
    #[error("requested starting point {from} is not in the log's history, which forks to {switch}: rewind the client")]
    Forked { from: Position, switch: Position },
    #[error("the log has no base backup in its present history: store one with `backup`")]
    NoBackup,
    #[error("the stored backup has {0}: store a new one with `backup`")]
    DamagedBackup(&'static str),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Log(#[from] WalLogError),
}

impl ServeError {
    /// Returns true if the client has closed or lost the connection.
    pub(super) const fn is_disconnect(&self) -> bool {
        matches!(self, Self::Wire(WireError::Closed | WireError::Io(_)))
    }

    /// Returns true if the connection cannot accept another command.
    pub(super) const fn is_fatal(&self) -> bool {
        matches!(self, Self::Wire(_) | Self::Timeout(_))
    }

    /// Returns the SQLSTATE that the client receives.
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::Wire(_) | Self::Tls(_) | Self::Scram(ScramError::Malformed(_)) => "08P01",
            Self::Timeout(_) => "08006",
            Self::TlsRequired | Self::Scram(ScramError::Binding) => "28000",
            Self::Scram(ScramError::Password) => "28P01",
            Self::Command(CommandError::Syntax(_)) => "42601",
            Self::Version(_) | Self::NotReplication | Self::Command(_) => "0A000",
            Self::Full(_) => "53300",
            Self::SecondSlot(_) => "53400",
            Self::UnknownSlot(_) => "42704",
            Self::NoHistory(_) | Self::Log(WalLogError::Missing { .. }) => ServerError::UNDEFINED_FILE,
            Self::Log(error) if error.is_retryable() => "57P03",
            Self::Ahead { .. } | Self::Forked { .. } | Self::NoBackup | Self::Log(_) => "55000",
            Self::DamagedBackup(_) => "XX001",
            Self::Backup(_) => "58000",
        }
    }
}
