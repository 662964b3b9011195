//! Permissions and ownership of a data directory. Only the owner of its files and their group have access.
//!
//! The group is not excluded, because Kubernetes shares a volume through it. All other users are, whatever the umask
//! says, since containers have a lax one, and their volumes may be directories of the host.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

/// Permissions of a new file, before the umask.
pub(super) const FILE_MODE: u32 = 0o660;

/// Permissions of a new directory, before the umask.
const DIRECTORY_MODE: u32 = 0o770;

/// Creates a directory that other users cannot enter. Its parent has to exist.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Returns the owner of `lock_file` if that is an ordinary user, and this process runs as root.
///
/// The lock file tells whose node has used the directory. The directory itself does not: a container that runs as
/// root may get any user's directory as its volume.
pub(super) fn owner_harmed_by_root(lock_file: &Path) -> Option<u32> {
    let this_user = rustix::process::geteuid();
    let owner = fs::metadata(lock_file).ok()?.uid();
    (this_user.is_root() && owner != this_user.as_raw()).then_some(owner)
}
