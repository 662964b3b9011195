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
//! Terms:
//! - A *run* is one execution of [`Backups::create`]. Its *base* is the earlier run whose parts it reuses.
//! - A *part* is one stored object with records, or with a chunk of a checkpoint.
//! - The *marker of a run* tells a prune that the run is in progress. It is unrelated to the markers in a log, which
//!   are control batches that end a transaction or stand in for missing records.
//! - A *cut* is the set of transactions that were committed at one moment, with the offsets that groups had then.
//!
//! There are no locks. When two commands conflict, each first writes its own intent to the store, and then looks for
//! the intent of the other command. So at least one of them sees the other:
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
