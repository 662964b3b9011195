//! Backups of a running cluster in an object store, and their restore.
//!
//! ```text
//!   backups/identity      the key with which the store is written
//!   backups/ID            manifest of a complete backup: settings, states, and the names and hashes of its parts
//!   backups/ID.running    marker of a run, with the parts that it takes over from an earlier one
//!   backups/ID.progress   the parts that the run has so far
//!   data/ID.NUMBER        a part: batches, or a chunk of a checkpoint. Never changed
//!   damaged/ID.NUMBER     a note that this part could not be read
//! ```
//!
//! A *run* is one execution of [`Backups::create`]. Its *base* is the earlier run whose parts it takes over.
//!
//! There are no locks. Of two commands, each first writes its own intent and then looks for that of the other. So at
//! least one of them sees the other:
//!
//! | one command | the other |
//! |---|---|
//! | a run writes its marker, and then checks that its base exists | a prune deletes manifests, and then looks for markers |
//! | a run writes its objects, and then checks the key | a change of the key writes the identity, and then lists the objects |
//! | a prune deletes manifests, and then checks that the key is not being changed | a change of the key writes the identity, and then lists the objects |
//!
//! Invariants:
//! - No object is deleted while a manifest or a marker names it, or while its run has a marker.
//! - A backup names only parts of its own run, and of runs with lower numbers. No clock decides the order of backups.
#![forbid(unsafe_code)]

mod backups;
mod error;
#[cfg(test)]
mod fixtures;
mod manifest;
mod names;
mod records;
mod sealed;

pub use backups::{
    Backups, Contents, CreateOptions, Created, Entry, LogContents, Plan, Point, Progress, Pruned, RestoreOptions,
    Retention,
};
pub use error::BackupError;
pub use manifest::Backup;
