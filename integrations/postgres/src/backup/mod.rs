//! Base backups, stored as checkpoints of the log that has their WAL.
//!
//! ```text
//!   BASE_BACKUP ─► start ─► tar … tar, manifest ─► end ─► the log has the end ─► commit
//!                    └ upload: holds the WAL from the start's segment on ─────────┴ checkpoint: holds it
//! ```
//!
//! Invariant: the log has all WAL that a listed backup needs to become consistent. The commit of the
//! checkpoint is the only step with a lasting effect. A crash before it leaves an upload, which expires.

mod catalog;
mod error;
mod format;
mod holds;
mod info;
mod source;
mod take;

pub use catalog::{Trimmed, delete, delete_before, list, open, trim};
pub use error::BackupError;
pub use format::BackupReader;
pub use holds::{Download, recovery_hold, release};
pub use info::{BackupInfo, BackupPiece, Tablespace};
pub use take::take;
