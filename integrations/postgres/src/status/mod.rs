//! The state of a log and of its server, for people, scripts and Prometheus. Changes nothing.

mod certificate;
mod endpoint;
mod figures;
mod metrics;

pub use certificate::warn_before_expiry;
pub use endpoint::serve_metrics;
pub use figures::{BackupStatus, LogStatus, ServerStatus, SlotStatus, Status};
