//! Errors, one type per operation. Each includes [`RequestError`], for failures that any request
//! can have.
//!
//! Two methods of each type help a caller to decide what to do next:
//!
//! - `is_retryable`: true if the same call may succeed later.
//! - `has_no_side_effects`: true if it is certain that nothing was changed.

mod append;
mod checkpoints;
mod cursors;
mod groups;
mod logs;
mod operation;
mod read;
mod refusal;
mod request;

pub use append::{AppendError, SendError};
pub use checkpoints::{CheckpointError, Divergence, ResyncError};
pub use cursors::{CursorError, CursorRefusal};
pub use groups::{GroupError, PositionError};
pub use logs::{AlterLogError, CreateLogError, DeleteLogError, LogError, TrimError, WriterError};
pub use read::ReadError;
pub(crate) use refusal::{CallError, Refusal};
pub use request::{ClusterMismatch, FailedAttempt, RequestError};
