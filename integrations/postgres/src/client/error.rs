//! Errors of a connection to a PostgreSQL server.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::wire::{ServerError, WireError};

/// Error of a connection to a server.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The server cannot be reached.
    #[error("cannot connect to PostgreSQL at {address}")]
    Connect {
        /// Its address.
        address: String,
        /// The reason.
        source: io::Error,
    },
    /// The server did not respond in time.
    #[error("PostgreSQL did not respond within {0:?}")]
    Timeout(Duration),
    /// The connection failed, or a message is malformed.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The server reported an error.
    #[error("PostgreSQL reported {0}")]
    Server(ServerError),
    /// The server does not offer TLS.
    #[error("PostgreSQL does not offer TLS, which sslmode requires: set ssl = on")]
    NoTls,
    /// The TLS handshake failed.
    #[error("the TLS 1.3 handshake with PostgreSQL failed")]
    Tls(#[source] io::Error),
    /// A certificate or a key cannot be used.
    #[error("cannot use {}", .path.display())]
    File {
        /// Its file.
        path: PathBuf,
        /// The reason.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The login cannot be completed with these settings.
    #[error("cannot log in to PostgreSQL: {0}")]
    Login(String),
    /// A result lacks a value, or has an invalid one.
    #[error("invalid result from PostgreSQL: {0}")]
    Result(String),
}

impl ConnectionError {
    /// Returns true if the server reported an error with this SQLSTATE.
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Server(error) if error.code == code)
    }

    /// Returns true if a new connection may succeed without a change of configuration.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Timeout(_) | Self::Wire(WireError::Io(_) | WireError::Closed) => true,
            // rustls reports rejected certificates and alerts as invalid data.
            Self::Tls(error) => error.kind() != io::ErrorKind::InvalidData,
            // These are the classes for logins, unknown databases, and syntax or permissions.
            Self::Server(error) => !["28", "3D", "42"].iter().any(|class| error.code.starts_with(class)),
            Self::Wire(_) | Self::NoTls | Self::File { .. } | Self::Login(_) | Self::Result(_) => false,
        }
    }
}
