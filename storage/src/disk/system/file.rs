//! An open file of the operating system, with or without `O_DIRECT`.
//!
//! File systems refuse `O_DIRECT` either when a file is opened (`EINVAL`) or only when it
//! is read or written. In both cases the file falls back to the page cache. That is
//! slower and equally safe: a sync means the same.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, retry_on_intr};

use super::super::request::failed;
use super::super::{ALIGNMENT, Access, AlignedBuffer};
use super::ownership::FILE_MODE;

/// Logs, once for each data directory, that its file system does not support `O_DIRECT`.
pub(super) struct DirectIoWarning {
    root: PathBuf,
    logged: AtomicBool,
}

impl DirectIoWarning {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), logged: AtomicBool::new(false) }
    }

    fn log_once(&self) {
        if !self.logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                data_directory = %self.root.display(),
                "the file system does not support O_DIRECT: using the page cache, which is slower and equally safe"
            );
        }
    }
}

pub(super) struct OpenFile {
    /// Path as given by the caller, for errors.
    path: String,
    file: File,
    requested: Access,
    direct: AtomicBool,
    warning: Arc<DirectIoWarning>,
}

impl OpenFile {
    pub(super) fn open(
        path: &str,
        absolute: &Path,
        access: Access,
        warning: &Arc<DirectIoWarning>,
    ) -> io::Result<Self> {
        Self::with(File::options().read(true).write(true), path, absolute, access, warning)
    }

    pub(super) fn create(
        path: &str,
        absolute: &Path,
        access: Access,
        warning: &Arc<DirectIoWarning>,
    ) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        Self::with(&mut options, path, absolute, access, warning)
    }

    fn with(
        options: &mut OpenOptions,
        path: &str,
        absolute: &Path,
        access: Access,
        warning: &Arc<DirectIoWarning>,
    ) -> io::Result<Self> {
        let (file, direct) = match access {
            Access::Buffered => (options.open(absolute)?, false),
            Access::Direct => match options.custom_flags(OFlags::DIRECT.bits().cast_signed()).open(absolute) {
                Err(error) if refuses_direct(&error) => {
                    warning.log_once();
                    (open_refused(options.custom_flags(0), absolute)?, false)
                }
                opened => (opened?, true),
            },
        };
        if !file.metadata()?.is_file() {
            return Err(ErrorKind::IsADirectory.into());
        }
        let path = path.to_owned();
        let direct = AtomicBool::new(direct);
        Ok(Self { path, file, requested: access, direct, warning: Arc::clone(warning) })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn access(&self) -> Access {
        if self.direct.load(Ordering::Relaxed) { Access::Direct } else { Access::Buffered }
    }

    pub(super) fn length(&self) -> io::Result<u64> {
        let metadata = self.file.metadata().map_err(|error| failed("measure", &self.path, error))?;
        Ok(metadata.len())
    }

    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.with_fallback(|| fill(&self.file, offset, buffer));
        read.map_err(|error| failed("read", &self.path, error))
    }

    pub(super) fn write_at(&self, offset: u64, buffer: &AlignedBuffer) -> io::Result<()> {
        let written = self.with_fallback(|| self.file.write_all_at(buffer, offset));
        written.map_err(|error| failed("write", &self.path, error))
    }

    pub(super) fn allocate(&self, length: u64) -> io::Result<()> {
        retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), 0, length)).map_err(|errno| {
            let is_unsupported = matches!(errno, Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL);
            let error = if is_unsupported { io::Error::new(ErrorKind::Unsupported, errno) } else { errno.into() };
            failed("allocate", &self.path, error)
        })
    }

    /// Makes the file's data durable. An error is final: the kernel may have dropped the pages that it could not
    /// write, and would report success for the next sync.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data().map_err(|error| failed("sync", &self.path, error))
    }

    /// Runs `transfer`, and once more through the page cache if it fails because of
    /// `O_DIRECT`.
    fn with_fallback<T>(&self, mut transfer: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match transfer() {
            Err(error) if self.requested == Access::Direct && refuses_direct(&error) => {
                let flags = fcntl_getfl(&self.file)?;
                fcntl_setfl(&self.file, flags - OFlags::DIRECT)?;
                self.direct.store(false, Ordering::Relaxed);
                self.warning.log_once();
                transfer()
            }
            transferred => transferred,
        }
    }
}

/// Opens a file without `O_DIRECT` after the attempt with it was refused. Some
/// file systems refuse only after having created the file.
fn open_refused(options: &mut OpenOptions, absolute: &Path) -> io::Result<File> {
    match options.open(absolute) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => options.create_new(false).open(absolute),
        opened => opened,
    }
}

fn refuses_direct(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::INVAL | Errno::OPNOTSUPP))
}

/// Reads until `buffer` is full or the file ends. Returns the number of bytes read.
fn fill(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        let read = match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read?,
        };
        filled += read;
        // A partial block occurs only at the end of the file. A read from inside a block
        // would be refused.
        if read == 0 || !filled.is_multiple_of(ALIGNMENT) {
            break;
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_opened_without_direct_access_if_that_is_refused() {
        // procfs does not support O_DIRECT, on any kernel.
        let warning = Arc::new(DirectIoWarning::new(Path::new("/proc")));
        let file = OpenFile::open("comm", Path::new("/proc/self/comm"), Access::Direct, &warning).unwrap();
        assert_eq!(file.access(), Access::Buffered);
        assert!(warning.logged.load(Ordering::Relaxed), "nothing was logged");
    }

    #[test]
    fn file_continues_without_direct_access_after_a_refused_transfer() {
        let directory = tempfile::tempdir().unwrap();
        let warning = Arc::new(DirectIoWarning::new(directory.path()));
        let file = OpenFile::create("a", &directory.path().join("a"), Access::Direct, &warning).unwrap();
        let mut attempts = 0;
        let transferred = file.with_fallback(|| {
            attempts += 1;
            if attempts == 1 { Err(Errno::INVAL.into()) } else { Ok(()) }
        });
        assert!(transferred.is_ok() && attempts == 2);
        assert_eq!(file.access(), Access::Buffered);
        assert!(!fcntl_getfl(&file.file).unwrap().contains(OFlags::DIRECT));
        assert!(warning.logged.load(Ordering::Relaxed), "nothing was logged");
        file.write_at(0, &AlignedBuffer::zeroed(ALIGNMENT)).unwrap();
    }

    #[test]
    fn other_errors_are_returned_without_a_retry() {
        let directory = tempfile::tempdir().unwrap();
        let warning = Arc::new(DirectIoWarning::new(directory.path()));
        let file = OpenFile::create("a", &directory.path().join("a"), Access::Direct, &warning).unwrap();
        let mut attempts = 0;
        let transferred: io::Result<()> = file.with_fallback(|| {
            attempts += 1;
            Err(Errno::IO.into())
        });
        assert!(transferred.is_err() && attempts == 1);
    }
}
