//! Checks the arguments of disk operations, and builds and classifies their errors. All disks share this code.

use std::io;

use rustix::io::Errno;

use super::{ALIGNMENT, Lane, MAX_READ_BYTES};

/// Maximum length of a path, in bytes.
const MAX_PATH_BYTES: usize = 1024;

/// Refuses a path that could leave the data directory, contains a NUL or is too long. The empty path is the
/// data directory itself.
pub(super) fn check_path(path: &str) -> io::Result<()> {
    let inside = path.is_empty() || path.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if !inside || path.contains('\0') || path.len() > MAX_PATH_BYTES {
        return Err(invalid(format!("invalid path {path:?}: expected a relative path inside the data directory")));
    }
    Ok(())
}

/// Refuses a path that cannot name a file.
pub(super) fn check_file_path(path: &str) -> io::Result<()> {
    check_path(path)?;
    if path.is_empty() {
        return Err(invalid("invalid path: expected a file, not the data directory itself"));
    }
    Ok(())
}

/// Refuses a rename between directories: no file system makes both ends
/// durable at once.
pub(super) fn check_rename(from: &str, to: &str) -> io::Result<()> {
    check_file_path(from)?;
    check_file_path(to)?;
    let (from_directory, _) = split(from);
    let (to_directory, _) = split(to);
    if from_directory == to_directory {
        Ok(())
    } else {
        Err(invalid(format!("cannot rename {from} to {to}: they are in different directories")))
    }
}

/// Refuses an offset or length that `O_DIRECT` does not support, and a range that does not end below 2^63.
/// Buffered files follow the same rule, so that all disks behave alike.
pub(super) fn check_position(offset: u64, length: usize) -> io::Result<()> {
    let aligned = offset.is_multiple_of(ALIGNMENT as u64) && length.is_multiple_of(ALIGNMENT);
    let addressable = offset.checked_add(length as u64).is_some_and(|end| i64::try_from(end).is_ok());
    if aligned && addressable {
        Ok(())
    } else {
        Err(invalid(format!(
            "invalid range of {length} bytes at {offset}: both must be multiples of {ALIGNMENT}, and below 2^63"
        )))
    }
}

/// Refuses a read of more than [`MAX_READ_BYTES`].
pub(super) fn check_read_length(length: usize) -> io::Result<()> {
    if length <= MAX_READ_BYTES {
        Ok(())
    } else {
        Err(invalid(format!("cannot read {length} bytes at once: the limit is {MAX_READ_BYTES}")))
    }
}

/// A path's directory and name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(super) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

/// Error for an operation that finds the queue of its [`Lane`] full.
pub(super) fn queue_is_full(lane: Lane) -> io::Error {
    let bound = lane.queue_bound();
    io::Error::new(
        io::ErrorKind::WouldBlock,
        format!("the disk's {lane} lane is full: {bound} operations wait, the limit"),
    )
}

/// Adds the operation and the path to `source`; keeps its kind.
pub(super) fn failed(operation: &'static str, path: &str, source: io::Error) -> io::Error {
    let path = if path.is_empty() { "the data directory" } else { path };
    io::Error::new(source.kind(), Failed { operation, path: path.to_owned(), source })
}

/// Returns whether a read failed because of the medium. Other bytes of the file may still
/// be readable.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // Errors that file systems and drives report for a bad sector or a wrong checksum.
    let known = [Errno::IO, Errno::REMOTEIO, Errno::NODATA, Errno::BADMSG, Errno::UCLEAN, Errno::ILSEQ];
    errno(error).is_some_and(|errno| known.contains(&errno))
}

/// Returns true if `error` is typical of a failed `open`: the file is missing, access is denied, or no file descriptor
/// is free. Only the error code is examined, so use this only where no step after the `open` returns these codes.
pub(crate) fn is_unopened(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || matches!(errno(error), Some(Errno::MFILE | Errno::NFILE | Errno::ACCESS))
}

/// Returns the error code of the operating system. It looks through one wrapping by [`failed`], but not through two.
fn errno(error: &io::Error) -> Option<Errno> {
    let source = error.get_ref().and_then(|inner| inner.downcast_ref::<Failed>()).map(|failed| &failed.source);
    Errno::from_io_error(source.unwrap_or(error))
}

#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {path}")]
struct Failed {
    operation: &'static str,
    path: String,
    source: io::Error,
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::io;

    use super::{Errno, check_file_path, check_path, failed};

    #[test]
    fn paths_outside_of_the_data_directory_are_refused() {
        for path in ["/etc/passwd", "..", "a/../../b", "a//b", "a/", "./a", "a/.", "a\0b", &"x".repeat(2000)] {
            assert!(check_path(path).is_err(), "{path:?} was let through");
        }
        for path in ["", "a", "a/b", "journal/00000001.segment", "...", "a..b"] {
            assert!(check_path(path).is_ok(), "{path:?} was refused");
        }
        assert!(check_file_path("").is_err());
    }

    #[test]
    fn error_contains_the_path_and_its_source() {
        let error = failed("write", "journal/1", io::Error::from_raw_os_error(Errno::NOSPC.raw_os_error()));
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(error.to_string(), "cannot write journal/1");
        let source = error.source().expect("a source").downcast_ref::<io::Error>().expect("an io::Error");
        assert_eq!(source.raw_os_error(), Some(Errno::NOSPC.raw_os_error()));
    }
}
