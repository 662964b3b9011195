//! Prevents a node from accidentally starting without TLS on a data directory that was served with TLS. A marker file
//! in the directory records that.

use std::io::ErrorKind;

use quipu_storage::Disk;
use quipu_storage::disk::write_whole_file;

use super::SecurityError;
use crate::config::Settings;

const FILE: &str = "SECURED";

/// Checks that a node may start on `disk` without TLS.
pub(crate) fn check(disk: &dyn Disk, settings: &Settings) -> Result<(), SecurityError> {
    if is_marked(disk) && settings.allow_downgrade == 0 { Err(SecurityError::Downgrade) } else { Ok(()) }
}

/// Records if the node that has started on `disk` uses TLS. After a failure, the next start tries again.
pub(crate) fn mark(disk: &dyn Disk, uses_tls: bool) {
    let marked = match (is_marked(disk), uses_tls) {
        (false, true) => write_whole_file(disk, FILE, b"This directory is served only with certificates.\n"),
        (true, false) => disk.remove(FILE),
        _ => Ok(()),
    };
    if let Err(error) = marked {
        tracing::warn!(%error, file = FILE, "cannot record whether the data directory is served with certificates");
    }
}

fn is_marked(disk: &dyn Disk) -> bool {
    match disk.open(FILE, quipu_storage::disk::Access::Buffered) {
        Ok(file) => {
            disk.close(file);
            true
        }
        // If it is unclear whether the file exists, it is assumed to. That is the safe choice: a node without TLS then
        // does not start.
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}
