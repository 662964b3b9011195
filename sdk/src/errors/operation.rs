//! Macro that declares the errors of operations.

/// Declares the error of an operation that may change something: its own variants, and `Request`
/// for failures that any request can have.
///
/// `NAME on a log` is for an operation on an existing log, and adds `UnknownLog`. `NAME on a log, with
/// WriterFenced` is for one that can carry a writer epoch, and adds that variant too.
///
/// The type also needs a function `refused`, which converts a refusal to one of the type's own
/// variants; `None` if there is no variant for it.
macro_rules! operation_error {
    ($(#[$about:meta])* $name:ident on a log $(, with $fenced:ident)? { $($own:tt)* }) => {
        operation_error! {
            $(#[$about])*
            $name, UnknownLog $(; $fenced)? {
                /// The log does not exist, or was deleted and replaced by another one of the same
                /// name.
                #[error("there is no log {log}")]
                UnknownLog {
                    /// The name.
                    log: $crate::LogName,
                    /// True if an earlier attempt of the same call may have been executed, in the
                    /// log that was deleted.
                    maybe_done: bool,
                },
                $(
                    /// Another writer has acquired the log's writer epoch. Stop acting as the primary.
                    #[error("the writer is fenced: {holder:?} holds epoch {current}")]
                    $fenced {
                        /// The writer epoch now.
                        current: $crate::WriterEpoch,
                        /// Name of its holder.
                        holder: String,
                        /// True if an earlier attempt of the same call may have been executed, before
                        /// the writer was fenced.
                        maybe_done: bool,
                    },
                )?
                $($own)*
            }
        }

        impl From<$crate::LogError> for $name {
            fn from(error: $crate::LogError) -> Self {
                match error {
                    $crate::LogError::UnknownLog { log } => Self::UnknownLog { log, maybe_done: false },
                    $crate::LogError::Request(error) => Self::Request(error),
                }
            }
        }
    };
    ($(#[$about:meta])* $name:ident $(, $unknown_log:ident)? $(; $fenced:ident)? { $($own:tt)* }) => {
        $(#[$about])*
        #[derive(Clone, Debug, thiserror::Error)]
        #[non_exhaustive]
        pub enum $name {
            $($own)*
            /// The request failed.
            #[error(transparent)]
            Request(#[from] $crate::RequestError),
        }

        impl $name {
            /// True if the same call may succeed later. Repeating it is safe.
            pub const fn is_retryable(&self) -> bool {
                matches!(self, Self::Request(error) if error.is_retryable())
            }

            /// True if it is certain that nothing was changed.
            pub const fn has_no_side_effects(&self) -> bool {
                match self {
                    Self::Request(error) => error.has_no_side_effects(),
                    $(Self::$unknown_log { maybe_done: true, .. } => false,)?
                    $(Self::$fenced { maybe_done: true, .. } => false,)?
                    _ => true,
                }
            }

            /// Converts the error of an operation on `log`.
            pub(crate) fn of(log: &$crate::LogName, error: $crate::errors::CallError) -> Self {
                if let $crate::errors::CallError::Refused { refusal, maybe_done } = &error
                    && let Some(kind) = &refusal.error.kind
                {
                    $(if let quipu_protocol::v1::error::Kind::UnknownLog(_) = kind {
                        return Self::$unknown_log { log: log.clone(), maybe_done: *maybe_done };
                    })?
                    $(if let quipu_protocol::v1::error::Kind::Fenced(fenced) = kind {
                        let current = $crate::WriterEpoch::new(fenced.current_epoch);
                        return Self::$fenced { current, holder: fenced.holder.clone(), maybe_done: *maybe_done };
                    })?
                    // A refusal says nothing about an earlier attempt, which may have been carried out.
                    if !maybe_done && let Some(refused) = Self::refused(log, kind) {
                        return refused;
                    }
                }
                error.into_request_error().into()
            }
        }
    };
}

pub(crate) use operation_error;
