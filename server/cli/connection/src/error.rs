//! Reasons why the flags, variables and profiles give no connection.

use std::io;
use std::path::PathBuf;

use quipu_sdk::ConfigError;
use quipu_sdk::system::tls::TlsError;

/// The flags, variables and profiles give no connection. No request was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A value is missing, or contradicts another one. The text says what to set.
    #[error("{0}")]
    Usage(String),
    /// The SDK refuses a value, such as an address.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A profile or a secret is invalid or unknown.
    #[error("{0}")]
    Invalid(String),
    /// The file of profiles cannot be used.
    #[error("cannot use profiles (--profile none skips them)")]
    Profiles(#[source] Box<Self>),
    /// A file cannot be read.
    #[error("cannot read {what}")]
    Unreadable {
        /// Description of the file, with its path.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error("cannot use the certificates in {}", directory.display())]
    Certificates {
        /// Value of `--certs`.
        directory: PathBuf,
        /// The reason.
        source: TlsError,
    },
}

impl ConnectError {
    /// Returns true if the command line is wrong, and false if a file is.
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::Usage(_) | Self::Config(_))
    }
}
