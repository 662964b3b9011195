//! Errors, one type per operation. Each includes [`RequestError`], for failures that any request
//! can have.
//!
//! Each type has the two methods of [`ClientError`], which help a caller to decide what to do next.

mod access;
mod append;
mod checkpoints;
mod cursors;
mod groups;
mod logs;
mod operation;
mod placement;
mod queues;
mod read;
mod refusal;
mod replica;
mod request;
mod topics;
mod transactions;
mod upgrades;

pub use access::AccessError;
pub use append::{AppendError, SendError};
pub use checkpoints::{CheckpointError, ResyncError};
pub use cursors::CursorError;
pub use groups::{GroupError, PositionError};
pub use logs::{AlterLogError, CreateLogError, DeleteLogError, LogError, TrimError, WriterError};
pub use placement::PlacementError;
pub use queues::{DeadLetterError, QueueError};
pub use read::{Divergence, ReadError};
pub(crate) use refusal::{CallError, Refusal};
pub use replica::{Lost, ProposeError, ReplicaError, StateDivergence};
pub use request::{ClusterMismatch, Denial, FailedAttempt, RequestError};
pub use topics::TopicError;
pub use transactions::TransactionError;
pub use upgrades::UpgradeError;

use crate::ConfigError;

/// Error of any operation of this crate, for code that handles all of them alike.
///
/// Each error type also has both methods itself, so that other code needs no import.
///
/// ```no_run
/// use std::time::Duration;
///
/// use quipu_sdk::{Client, ClientError, LogConfig, LogName};
///
/// /// Repeats a call while that is safe and may help.
/// async fn retry<T, E: ClientError>(call: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
///     loop {
///         match call().await {
///             Err(error) if error.is_retryable() && error.has_no_side_effects() => eprintln!("retrying: {error}"),
///             outcome => return outcome,
///         }
///         tokio::time::sleep(Duration::from_secs(1)).await;
///     }
/// }
///
/// # async fn example(client: &Client, log: &LogName) -> Result<(), Box<dyn std::error::Error>> {
/// retry(async || client.create_log(log, LogConfig::default()).await).await?;
/// let description = retry(async || client.describe_log(log).await).await?;
/// # Ok(())
/// # }
/// ```
pub trait ClientError: std::error::Error {
    /// True if the same call may succeed later.
    fn is_retryable(&self) -> bool;

    /// True if it is certain that nothing was changed.
    fn has_no_side_effects(&self) -> bool;
}

/// Implements [`ClientError`] for each type, by its inherent methods of the same names.
macro_rules! client_errors {
    ($($name:ty),* $(,)?) => {$(
        impl ClientError for $name {
            fn is_retryable(&self) -> bool {
                Self::is_retryable(self)
            }

            fn has_no_side_effects(&self) -> bool {
                Self::has_no_side_effects(self)
            }
        }
    )*};
}

client_errors! {
    AccessError,
    AlterLogError,
    AppendError,
    CheckpointError,
    ConfigError,
    CreateLogError,
    CursorError,
    DeleteLogError,
    GroupError,
    LogError,
    PlacementError,
    PositionError,
    ProposeError,
    QueueError,
    DeadLetterError,
    ReadError,
    ReplicaError,
    RequestError,
    ResyncError,
    SendError,
    TopicError,
    TransactionError,
    TrimError,
    WriterError,
}
