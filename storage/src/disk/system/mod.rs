//! The operating system's disk.
//!
//! ```text
//!   commit      ──► 1 thread    in order, woken at once: appends wait for it
//!   read        ──► 4 threads   in no order
//!   background  ──► 1 thread    in order
//!   chunks      ──► 1 thread    in order
//! ```
//!
//! Owns the data directory: a lock file excludes other processes during the value's
//! lifetime, and no path leads out of the directory. Other users of the machine can read nothing that it creates.

mod file;
mod lanes;
mod ownership;
mod removals;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use self::file::{DirectIoWarning, OpenFile};
use self::lanes::{Lanes, Work};
pub(crate) use self::ownership::create_private_directory;
use self::ownership::{FILE_MODE, owner_harmed_by_root};
use self::removals::Removals;
use super::request::{check_file_path, check_path, check_position, check_read_length, check_rename, failed, invalid};
use super::{Access, AlignedBuffer, Completion, Disk, FileId, Lane, Operation};

/// File whose lock excludes a second process. Contains the process id of the first one.
const LOCK_FILE: &str = "LOCK";

/// A [`Disk`] over a directory of the operating system; its lanes are threads.
pub struct SystemDisk {
    root: PathBuf,
    warning: Arc<DirectIoWarning>,
    open: RwLock<OpenFiles>,
    /// Serializes the creation of directories: making them durable takes several steps.
    making_directories: Mutex<()>,
    lanes: Lanes,
    removals: Removals,
    /// Pretended size of the file system: see [`Self::with_capacity`].
    capacity: Option<u64>,
    /// Only kept: dropping it releases the directory.
    _lock: HeldLock,
}

#[derive(Default)]
struct OpenFiles {
    files: BTreeMap<FileId, Arc<OpenFile>>,
    next: u64,
}

/// Error when opening a data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenDiskError {
    /// Another process uses it, or this one opened it before.
    #[error("the data directory {} is in use by {}", root.display(), Holder(*pid))]
    InUse {
        /// The data directory.
        root: PathBuf,
        /// Id of that process, if the lock file contains it.
        pid: Option<u32>,
    },
    /// This process runs as root, and another user's node has the directory. That node could not open root's files.
    #[error(
        "the data directory {} belongs to the user {owner}, who could not use the files that root would write. Run \
         the command as that user, with `sudo -u '#{owner}'`",
        root.display()
    )]
    OtherOwner {
        /// The data directory.
        root: PathBuf,
        /// Id of the user to whom its files belong.
        owner: u32,
    },
    /// The directory's file system is read-only, at least for this process.
    #[error(
        "the data directory {} is on a read-only file system. Under systemd, add it to ReadWritePaths in the unit \
         (docs/operate/service.md)",
        root.display()
    )]
    ReadOnly {
        /// The data directory.
        root: PathBuf,
    },
    /// The operating system reported another error.
    #[error("cannot open the data directory {}", root.display())]
    Io {
        /// The data directory.
        root: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

struct Holder(Option<u32>);

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(pid) => write!(f, "process {pid}"),
            None => f.write_str("another process"),
        }
    }
}

impl SystemDisk {
    /// Locks the data directory at `root` for this process, creates it if needed, and
    /// starts the lanes.
    ///
    /// # Errors
    /// [`OpenDiskError::InUse`] while another process has it, and [`OpenDiskError::OtherOwner`] if root opens the
    /// directory of another user.
    pub fn open(root: &Path) -> Result<Self, OpenDiskError> {
        let refused = |source: io::Error| match source.kind() {
            ErrorKind::ReadOnlyFilesystem => OpenDiskError::ReadOnly { root: root.to_owned() },
            _ => OpenDiskError::Io { root: root.to_owned(), source },
        };
        if let Some(owner) = owner_harmed_by_root(&root.join(LOCK_FILE)) {
            return Err(OpenDiskError::OtherOwner { root: root.to_owned(), owner });
        }
        create_root(root).map_err(refused)?;
        let lock = match take_lock(root).map_err(refused)? {
            Lock::Taken(lock) => lock,
            Lock::HeldBy(pid) => return Err(OpenDiskError::InUse { root: root.to_owned(), pid }),
        };
        Ok(Self {
            root: root.to_owned(),
            warning: Arc::new(DirectIoWarning::new(root)),
            open: RwLock::default(),
            making_directories: Mutex::new(()),
            lanes: Lanes::start().map_err(refused)?,
            removals: Removals::start().map_err(refused)?,
            capacity: None,
            _lock: lock,
        })
    }

    /// Makes the disk report its space as if the data directory were alone on a file system of `bytes` bytes.
    /// Writes beyond that size still succeed. With `None`, the real file system is measured.
    #[must_use]
    pub fn with_capacity(mut self, bytes: Option<u64>) -> Self {
        self.capacity = bytes;
        self
    }

    /// Free and total bytes of the file system; `None` if it reports no size.
    fn space(&self) -> io::Result<Option<(u64, u64)>> {
        match self.capacity {
            Some(total) => Ok(Some((total.saturating_sub(bytes_below(&self.root)?), total))),
            None => space_of(&self.root),
        }
    }

    fn absolute(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(path) }
    }

    /// Registers an open file, and returns its handle.
    fn register(&self, file: OpenFile) -> FileId {
        let mut open = self.open.write();
        let id = FileId(open.next);
        open.next += 1;
        open.files.insert(id, Arc::new(file));
        id
    }

    fn file(&self, id: FileId) -> io::Result<Arc<OpenFile>> {
        let open = self.open.read();
        open.files.get(&id).cloned().ok_or_else(|| invalid(format!("file {} is not open", id.0)))
    }

    /// Looks up the file of an operation. Closing the file later does not affect the
    /// operation.
    fn work(&self, operation: Operation) -> io::Result<Work> {
        Ok(match operation {
            Operation::Write { file, offset, buffer } => {
                check_position(offset, buffer.len())?;
                Work::Write { file: self.file(file)?, offset, buffer }
            }
            Operation::Sync { file } => Work::Sync { file: self.file(file)? },
            Operation::Read { file, offset, length } => {
                check_position(offset, length)?;
                check_read_length(length)?;
                Work::Read { file: self.file(file)?, offset, length }
            }
            Operation::Task(task) => Work::Task(task),
        })
    }
}

/// Number of free inodes below which a file system counts as full.
const MIN_FREE_INODES: u64 = 16;

/// Free and total bytes of the file system with `root`. `None` if it reports no size, as some
/// network and FUSE file systems do. Without inodes for new files, no byte counts as free.
fn space_of(root: &Path) -> io::Result<Option<(u64, u64)>> {
    let space = rustix::fs::statvfs(root).map_err(|error| failed("measure the free space of", "", error.into()))?;
    // `f_bavail` counts the blocks for unprivileged processes, in units of the fragment size.
    let [free, total] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
    let lacks_inodes = space.f_files > 0 && space.f_favail < MIN_FREE_INODES;
    Ok((total > 0).then_some((if lacks_inodes { 0 } else { free }, total)))
}

/// Implements [`Disk::bytes_below`]. A file that is removed during the walk counts as empty.
fn bytes_below(path: &Path) -> io::Result<u64> {
    let measured = fs::symlink_metadata(path).and_then(|metadata| {
        if metadata.is_dir() {
            fs::read_dir(path)?.map(|entry| bytes_below(&entry?.path())).sum()
        } else {
            // RocksDB allocates megabytes beyond the ends of its files. The allocated size counts in that case.
            let allocated = metadata.blocks() * 512;
            let is_preallocated = allocated > metadata.len() + (1 << 20);
            Ok(if is_preallocated { allocated } else { metadata.len() })
        }
    });
    measured.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(0) } else { Err(error) })
}

impl Disk for SystemDisk {
    fn open(&self, path: &str, access: Access) -> io::Result<FileId> {
        check_file_path(path)?;
        let file = OpenFile::open(path, &self.absolute(path), access, &self.warning);
        Ok(self.register(file.map_err(|error| failed("open", path, error))?))
    }

    fn create(&self, path: &str, access: Access) -> io::Result<FileId> {
        check_file_path(path)?;
        let file = OpenFile::create(path, &self.absolute(path), access, &self.warning);
        Ok(self.register(file.map_err(|error| failed("create", path, error))?))
    }

    fn close(&self, file: FileId) {
        self.open.write().files.remove(&file);
    }

    fn access(&self, file: FileId) -> io::Result<Access> {
        Ok(self.file(file)?.access())
    }

    fn length(&self, file: FileId) -> io::Result<u64> {
        self.file(file)?.length()
    }

    fn read_at(&self, file: FileId, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<usize> {
        check_position(offset, buffer.len())?;
        self.file(file)?.read_at(offset, buffer)
    }

    fn write_at(&self, file: FileId, offset: u64, buffer: &AlignedBuffer) -> io::Result<()> {
        check_position(offset, buffer.len())?;
        self.file(file)?.write_at(offset, buffer)
    }

    fn allocate(&self, file: FileId, length: u64) -> io::Result<()> {
        check_position(length, 0)?;
        self.file(file)?.allocate(length)
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        self.file(file)?.sync()
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        check_path(directory)?;
        list(&self.absolute(directory)).map_err(|error| failed("list", directory, error))
    }

    fn create_directory(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let _one_at_a_time = self.making_directories.lock();
        let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        for level in ends.map(|end| &path[..end]).filter(|level| !level.is_empty()) {
            create_directory(&self.absolute(level)).map_err(|error| failed("create the directory", path, error))?;
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_file_path(path)?;
        fs::remove_file(self.absolute(path)).map_err(|error| failed("remove", path, error))
    }

    fn remove_gradually(&self, path: &str) -> io::Result<()> {
        check_file_path(path)?;
        // The open handle keeps the blocks allocated after the name is gone, so that they can be freed in steps.
        let file = File::options().write(true).open(self.absolute(path));
        self.remove(path)?;
        let is_open = self.open.read().files.values().any(|file| file.path() == path);
        // A file that is still open elsewhere must not shrink under its reader.
        if !is_open && let Ok(file) = file {
            self.removals.push(file);
        }
        Ok(())
    }

    fn remove_directory(&self, path: &str) -> io::Result<()> {
        check_file_path(path)?;
        fs::remove_dir(self.absolute(path)).map_err(|error| failed("remove the directory", path, error))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_rename(from, to)?;
        fs::rename(self.absolute(from), self.absolute(to)).map_err(|error| failed("rename", from, error))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.space()?.map_or(u64::MAX, |(free, _)| free))
    }

    fn total_bytes(&self) -> io::Result<Option<u64>> {
        Ok(self.space()?.map(|(_, total)| total))
    }

    fn bytes_below(&self, path: &str) -> io::Result<u64> {
        check_path(path)?;
        bytes_below(&self.absolute(path)).map_err(|error| failed("measure", path, error))
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        sync_directory(&self.absolute(path)).map_err(|error| failed("sync the directory", path, error))
    }

    fn submit(&self, lane: Lane, operation: Operation, done: Completion) {
        self.lanes.submit(lane, self.work(operation).unwrap_or_else(Work::Refused), done);
    }
}

enum Lock {
    Taken(HeldLock),
    HeldBy(Option<u32>),
}

/// The locked file.
#[derive(Debug)]
struct HeldLock(File);

impl Drop for HeldLock {
    fn drop(&mut self) {
        // Closing the file is not enough. A child process that another thread is starting has the file open too, and
        // would keep the lock until it executes its program.
        let _ = self.0.unlock();
    }
}

fn take_lock(root: &Path) -> io::Result<Lock> {
    let path = root.join(LOCK_FILE);
    let mut lock = File::options().create(true).truncate(false).read(true).write(true).mode(FILE_MODE).open(path)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // A process id is short; anything longer is not one.
            let read = lock.take(32).read_to_string(&mut holder);
            return Ok(Lock::HeldBy(read.ok().and_then(|_| holder.trim().parse().ok())));
        }
        Err(TryLockError::Error(error)) => return Err(error),
    }
    // The process id is only for people: the kernel holds the lock itself. It overwrites the former id, which needs
    // no new block. If a full disk refuses the write all the same, the node starts without it.
    let holder = format!("{}\n", std::process::id());
    let written = lock.write_all(holder.as_bytes()).map_or(0, |()| holder.len());
    lock.set_len(written as u64)?;
    Ok(Lock::Taken(HeldLock(lock)))
}

/// Creates the data directory and those above it, each durable in its parent.
fn create_root(root: &Path) -> io::Result<()> {
    let root = std::path::absolute(root)?;
    let missing: Vec<&Path> = root.ancestors().take_while(|level| !level.exists()).collect();
    for level in missing.into_iter().rev() {
        create_directory(level)?;
    }
    // An earlier process may have created it and crashed before this sync.
    match root.parent().map_or(Ok(()), sync_directory) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        synced => synced?,
    }
    if root.is_dir() { Ok(()) } else { Err(ErrorKind::NotADirectory.into()) }
}

/// Creates one directory, if it is not there, and makes its name durable in
/// any case.
fn create_directory(path: &Path) -> io::Result<()> {
    match create_private_directory(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
        created => created?,
    }
    path.parent().map_or(Ok(()), sync_directory)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = File::open(path)?;
    if !directory.metadata()?.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    directory.sync_all()
}

fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        // The journal creates no names that are not UTF-8, and they cannot be opened
        // here.
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests;
