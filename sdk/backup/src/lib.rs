//! Backups of a running cluster in an object store, and their restore.
//!
//! ```text
//!   backups/ID            manifest of a complete backup: settings, states, and the names and hashes of its parts
//!   backups/ID.running    marker of a run, with the parts that it takes over from an earlier one
//!   backups/ID.progress   the parts that the run has so far
//!   data/ID.NUMBER        a part: batches, or a chunk of a checkpoint. Never changed
//! ```
//!
//! There are no locks. A run writes its marker, and then checks that its base still exists. A prune deletes
//! manifests, and then looks for markers. So one of the two sees the other.
//!
//! Invariant: No object is deleted while a manifest or a marker names it, or while its run has a marker.
#![forbid(unsafe_code)]

mod backups;
mod error;
mod manifest;

pub use backups::{Backups, CreateOptions, Created, Point, Progress, Pruned, RestoreOptions, Restored};
pub use error::BackupError;
pub use manifest::Backup;
