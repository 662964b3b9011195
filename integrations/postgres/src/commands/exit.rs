//! The exit codes of all commands, and the failure that carries one.

use std::error::Error;
use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::client::{ConnectionError, ConninfoError};
use crate::log::WalLogError;
use crate::report::with_sources;

/// Exit code of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command has succeeded, or a signal has stopped a command that runs without an end.
    Success = 0,
    /// The command has failed. For `fetch`: the file does not exist.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// Quipu or PostgreSQL is unavailable. The command may be repeated.
    Unavailable = 4,
    /// Another writer has acquired the log. A supervisor should not restart the command.
    Fenced = 10,
    /// The server does not continue the log. A supervisor should not restart the command.
    Refused = 11,
    /// The server has removed WAL that the log lacks. A supervisor should not restart the command.
    WalRemoved = 12,
    /// `fetch` cannot deliver a file that may exist. PostgreSQL aborts recovery for codes above 125, and
    /// takes all lower ones as the end of the WAL.
    AbortRecovery = 200,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The failure of a command.
#[derive(Debug)]
pub struct Failure {
    /// Its exit code.
    pub exit: Exit,
    /// Its message for standard error.
    pub message: String,
}

impl Failure {
    /// Creates a failure with the messages of `error` and its sources.
    pub fn new(exit: Exit, error: &dyn Error) -> Self {
        Self { exit, message: with_sources(error) }
    }

    /// Prints the message, and returns the exit code.
    pub fn report(self) -> ExitCode {
        // `eprintln!` panics if standard error is closed or full, which would change the exit code.
        let _ = writeln!(io::stderr(), "error: {}", self.message);
        self.exit.into()
    }
}

impl From<ConninfoError> for Failure {
    fn from(error: ConninfoError) -> Self {
        Self::new(Exit::Usage, &error)
    }
}

impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Self {
        Self::new(if error.is_retryable() { Exit::Unavailable } else { Exit::Failed }, &error)
    }
}

impl From<WalLogError> for Failure {
    fn from(error: WalLogError) -> Self {
        Self::new(if error.is_retryable() { Exit::Unavailable } else { Exit::Failed }, &error)
    }
}
