//! `raft.rejoin_after_removal`: a removed node empties its data directory, so that it can return later.
//!
//! An orchestrator restarts a removed node, and gives it the same volume again when the cluster grows. That directory is
//! refused for good. It also holds nothing that is needed: a node is removed only after its last replica.
//!
//! ```text
//!   the node learns of its removal ─▶ REMOVED ─ next start: delete the data ─▶ EMPTIED_AFTER_REMOVAL ─▶ joins
//! ```
//!
//! A crash during the deletion leaves the first mark, so that the next start completes it. The second mark makes the
//! cluster refuse the node until an operator resumes it.
//!
//! The first mark names the data that it is for. So it cannot delete other data that an operator has put in their place.
//!
//! A later release may have files that [`DATA`] lacks. It has raised the level in the identity before it wrote them. This
//! build then cannot decode the identity, and so deletes nothing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use quipu_storage::identity::{self, EMPTIED_FILE, IDENTITY_FILE};

/// Name of the file that marks the directory of a removed node.
const REMOVED_FILE: &str = "REMOVED";

/// The directories and the files with a member's data, besides its identity. Anything else may be the operator's, and stays.
const DATA: [&str; 5] = ["journal", "metadata", "chunks", "AUDIT-WAITING", "REFUSED"];

/// Records durably that the node of `directory` was removed from its cluster.
pub(super) fn mark_removed(directory: &Path) -> io::Result<()> {
    let name = name_of_data(directory)?.ok_or(ErrorKind::NotFound)?;
    let mut mark = File::create(directory.join(REMOVED_FILE))?;
    mark.write_all(name.as_bytes())?;
    mark.sync_all()?;
    File::open(directory)?.sync_all()
}

/// Deletes the data in `directory` if its node was removed. The caller holds the directory's lock.
pub(super) fn empty_if_removed(directory: &Path) -> io::Result<()> {
    let mark = directory.join(REMOVED_FILE);
    let Some(marked) = unless_missing(fs::read(&mark))? else { return Ok(()) };
    match name_of_data(directory)? {
        Some(name) if name.as_bytes() == marked => delete_data(directory)?,
        Some(_) => return fs::remove_file(mark),
        // The identity is deleted last, so an earlier start has deleted everything.
        None => {}
    }
    fs::rename(mark, directory.join(EMPTIED_FILE))?;
    File::open(directory)?.sync_all()
}

/// Returns a text that identifies the data in `directory`; `None` if it has no identity.
fn name_of_data(directory: &Path) -> io::Result<Option<String>> {
    let Some(content) = unless_missing(fs::read(directory.join(IDENTITY_FILE)))? else { return Ok(None) };
    let identity = identity::decode(&content, quipu_sdk::system::supported_levels()).map_err(io::Error::other)?;
    Ok(Some(format!(
        "node {}, cluster {:x}, incarnation {:x}\n",
        identity.node, identity.cluster_id, identity.incarnation
    )))
}

fn delete_data(directory: &Path) -> io::Result<()> {
    tracing::warn!(directory = %directory.display(), "deleting the data of this node, which was removed from its cluster");
    for name in DATA {
        let path = directory.join(name);
        let deleted = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        unless_missing(deleted)?;
    }
    File::open(directory)?.sync_all()?;
    fs::remove_file(directory.join(IDENTITY_FILE))?;
    File::open(directory)?.sync_all()
}

/// Converts the error for a missing file to `None`.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
