//! Failures of commands, and their exit codes.

use std::error::Error;
use std::fmt::Display;
use std::io;

use quipu_sdk::{
    AccessError, AlterLogError, AppendError, CheckpointError, ConfigError, CreateLogError, CursorError,
    DeadLetterError, DeleteLogError, GroupError, LogError, NameError, PlacementError, ProposeError, QueueError,
    ReadError, ReplicaError, RequestError, ResyncError, SendError, TopicError, TrimError, UpgradeError, WriterError,
};

/// Exit codes of failures. Scripts rely on them.
pub mod code {
    /// The request, the input, the configuration or the login was refused, or a permission is missing.
    pub const REFUSED: u8 = 1;
    /// The command line is wrong.
    pub const USAGE: u8 = 2;
    /// A change may or may not have been made.
    pub const OUTCOME_UNKNOWN: u8 = 3;
    /// No response came in time. Nothing was changed.
    pub const UNAVAILABLE: u8 = 4;
    /// A comparison has found a difference. Nothing was changed.
    pub const DIFFERS: u8 = 5;
}

/// Reason why a command ended early, with the message for its user.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The request, the input or the configuration was refused.
    Refused(String),
    /// The command line is wrong.
    Usage(String),
    /// A change may or may not have been made.
    OutcomeUnknown(String),
    /// No response came in time. Nothing was changed.
    Unavailable(String),
    /// A comparison has found a difference. Nothing was changed.
    Differs(String),
    /// The reader of standard output has ended, as `head` does. This is not an error.
    OutputClosed,
}

impl Failure {
    /// Returns the exit code of the process.
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::OutputClosed => 0,
            Self::Refused(_) => code::REFUSED,
            Self::Usage(_) => code::USAGE,
            Self::OutcomeUnknown(_) => code::OUTCOME_UNKNOWN,
            Self::Unavailable(_) => code::UNAVAILABLE,
            Self::Differs(_) => code::DIFFERS,
        }
    }

    /// Returns the message for the user, if there is one.
    pub fn message(&self) -> Option<&str> {
        match self {
            Self::OutputClosed => None,
            Self::Refused(message)
            | Self::Usage(message)
            | Self::OutcomeUnknown(message)
            | Self::Unavailable(message)
            | Self::Differs(message) => Some(message),
        }
    }

    /// Puts `what` and a colon in front of the message, as context.
    pub fn context(self, what: impl Display) -> Self {
        let with_context = |message: String| format!("{what}: {message}");
        match self {
            Self::Refused(message) => Self::Refused(with_context(message)),
            Self::Usage(message) => Self::Usage(with_context(message)),
            Self::OutcomeUnknown(message) => Self::OutcomeUnknown(with_context(message)),
            Self::Unavailable(message) => Self::Unavailable(with_context(message)),
            Self::Differs(message) => Self::Differs(with_context(message)),
            Self::OutputClosed => Self::OutputClosed,
        }
    }

    /// Returns the failure of an operation on a file, a port or a process: `cannot {what}: …`.
    pub fn system(what: impl Display, error: &(dyn Error + 'static)) -> Self {
        Self::Refused(format!("cannot {what}: {}", with_causes(error)))
    }

    /// Failure of a query about users or permissions, which changes nothing.
    pub fn from_access_query(error: AccessError) -> Self {
        Self::from_read(&error, error.is_retryable())
    }

    /// Classifies the error of a call that may have changed something. `retryable` and `no_side_effects` are the
    /// answers of the error's `is_retryable` and `has_no_side_effects`.
    fn from_change(error: &(dyn Error + 'static), retryable: bool, no_side_effects: bool) -> Self {
        let message = with_causes(error);
        if !no_side_effects {
            Self::OutcomeUnknown(message)
        } else if retryable {
            Self::Unavailable(message)
        } else {
            Self::Refused(message)
        }
    }

    /// Failure of a call that changes nothing.
    fn from_read(error: &(dyn Error + 'static), retryable: bool) -> Self {
        Self::from_change(error, retryable, true)
    }
}

/// Returns an error and its sources in one line, without repetitions.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let text = cause.to_string();
        if !message.contains(&text) {
            message = format!("{message}: {text}");
        }
        source = cause.source();
    }
    message
}

/// Converts an error of standard output, where a broken pipe is not a failure. Use [`Failure::system`] for all other
/// I/O.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::system("write to standard output", &error),
        }
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::Usage(with_causes(&error))
    }
}

impl From<TrimError> for Failure {
    fn from(error: TrimError) -> Self {
        if matches!(error, TrimError::RecordsHeld { .. }) {
            return Self::Refused(format!("{error}. Trim to a lower offset, end these holds, or pass --force"));
        }
        Self::from_change(&error, error.is_retryable(), error.has_no_side_effects())
    }
}

/// Implements `From` for each listed error type, with the conversion that follows the semicolon.
macro_rules! from_errors {
    ($($error:ty),*; $convert:expr) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                let convert: fn(&$error) -> Self = $convert;
                convert(&error)
            }
        }
    )*};
}

from_errors!(RequestError, LogError, ReadError, ResyncError, quipu_backup::BackupError; |error| Self::from_read(error, error.is_retryable()));
from_errors!(
    AccessError, CreateLogError, AlterLogError, DeleteLogError, CheckpointError, WriterError, GroupError,
    CursorError, SendError, AppendError, ReplicaError, ProposeError, PlacementError, TopicError,
    UpgradeError, QueueError, DeadLetterError;
    |error| Self::from_change(error, error.is_retryable(), error.has_no_side_effects())
);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quipu_sdk::Denial;

    use super::*;

    #[test]
    fn exit_codes_distinguish_refused_unknown_and_unavailable() {
        let waited = Duration::from_secs(1);
        let code = |failure: Failure| failure.exit_code();
        let unavailable = |maybe_done| RequestError::Unavailable { waited, attempts: 3, maybe_done, last: None };
        let refused =
            |maybe_done| RequestError::Refused { address: "a:1".to_owned(), message: "no".to_owned(), maybe_done };

        assert_eq!(code(unavailable(false).into()), 4);
        // A read changes nothing, even if its outcome is unknown.
        assert_eq!(code(unavailable(true).into()), 4);
        assert_eq!(code(CreateLogError::from(unavailable(true)).into()), 3);
        assert_eq!(code(CreateLogError::from(unavailable(false)).into()), 4);
        assert_eq!(code(CreateLogError::from(refused(false)).into()), 1);
        assert_eq!(code(CreateLogError::from(refused(true)).into()), 3);
        assert_eq!(code(AppendError::OutcomeUnknown { append: None, waited, last: None }.into()), 3);
        assert_eq!(code(AppendError::Unavailable { waited, last: None }.into()), 4);
        assert_eq!(code(ConfigError::NoBootstrap.into()), 2);
        assert_eq!(code(io::Error::from(io::ErrorKind::BrokenPipe).into()), 0);
        assert_eq!(code(io::Error::from(io::ErrorKind::StorageFull).into()), 1);
    }

    #[test]
    fn denial_is_a_refusal_unless_an_earlier_attempt_may_have_changed_something() {
        let code = |failure: Failure| failure.exit_code();
        let denial = || Denial::PermissionDenied { missing: None, message: "no".to_owned() };
        let denied = |maybe_done| RequestError::Denied { address: "a:1".to_owned(), denial: denial(), maybe_done };

        assert_eq!(code(denied(true).into()), 1);
        assert_eq!(code(AppendError::Denied(denial()).into()), 1);
        assert_eq!(code(AccessError::from(denied(false)).into()), 1);
        assert_eq!(code(AccessError::from(denied(true)).into()), 3);
        assert_eq!(code(Failure::from_access_query(denied(true).into())), 1);
        assert_eq!(code(ConfigError::LoginWithoutTls.into()), 2);
    }
}
