//! Interface between the storage code and a disk: files by path, operations submitted to
//! lanes, completions.
//!
//! ```text
//!   caller ──submit(lane, operation, done)──► lane's queue (bounded)
//!                                               │ in order
//!   done(result) ◄── any thread, exactly once ──┘
//! ```
//!
//! Journal, replay and identity run unchanged over [`SystemDisk`] and over
//! [`MemoryDisk`], whose faults are drawn from a seed. The interface promises no more
//! than a real disk does: data is durable once a sync returned, a name once its directory
//! was synced, and after a failed sync the durable state is unknown.

mod buffer;
pub mod conformance;
mod memory;
mod request;
mod system;
mod whole_file;

use std::{fmt, io};

pub use buffer::{ALIGNMENT, AlignedBuffer};
pub use memory::MemoryDisk;
pub(crate) use request::{is_unopened, is_unreadable};
pub(crate) use system::create_private_directory;
pub use system::{OpenDiskError, SystemDisk};
pub use whole_file::{MAX_WHOLE_FILE_BYTES, read_whole_file, write_whole_file};

/// Handle of an open file. Valid until closed, on the disk that returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(u64);

/// Way in which a file is read and written: directly, or through the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Bypasses the page cache (`O_DIRECT`). If the file system does not support that,
    /// the disk falls back to [`Access::Buffered`] and logs it once.
    Direct,
    /// Through the page cache.
    Buffered,
}

/// Files of one data directory.
///
/// Paths are relative to the data directory and `/`-separated; the empty path
/// is the data directory itself. A path that would leave it (`..`, a leading
/// `/`) is refused with [`io::ErrorKind::InvalidInput`].
///
/// Offsets and lengths of reads and writes are multiples of [`ALIGNMENT`],
/// however the file was opened; others are refused with `InvalidInput`.
///
/// Every error keeps its source and names the operation and the path.
pub trait Disk: Send + Sync + 'static {
    /// Opens the existing file at `path`.
    fn open(&self, path: &str, access: Access) -> io::Result<FileId>;

    /// Creates an empty file at `path`; fails with `AlreadyExists` if there is
    /// one. Its name is durable once its directory was synced.
    fn create(&self, path: &str, access: Access) -> io::Result<FileId>;

    /// Closes `file`. Operations submitted before still run.
    fn close(&self, file: FileId);

    /// Access in use for `file`, after any fallback.
    fn access(&self, file: FileId) -> io::Result<Access>;

    /// The length of `file` in bytes.
    fn length(&self, file: FileId) -> io::Result<u64>;

    /// Fills `buffer` from `offset` on. Returns the number of bytes read, fewer than
    /// requested only at the end of the file. For bytes that the medium cannot return,
    /// the error is the operating system's own, such as `EIO`.
    fn read_at(&self, file: FileId, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<usize>;

    /// Writes the whole of `buffer` at `offset`, growing the file as needed.
    fn write_at(&self, file: FileId, offset: u64, buffer: &AlignedBuffer) -> io::Result<()>;

    /// Extends `file` to at least `length` bytes, a positive multiple of [`ALIGNMENT`], and
    /// reserves their space without writing them (`fallocate`). New bytes read as zeros.
    /// Fails with [`io::ErrorKind::Unsupported`] if the file system cannot do that.
    fn allocate(&self, file: FileId, length: u64) -> io::Result<()>;

    /// Makes all writes to `file`, and its length, durable. After an error the durable
    /// state is unknown: stop, never retry.
    fn sync(&self, file: FileId) -> io::Result<()>;

    /// The names in `directory`, sorted; files and directories alike.
    fn list(&self, directory: &str) -> io::Result<Vec<String>>;

    /// Creates the directory at `path`, and its parents; durable on return.
    /// Succeeds if it is there already.
    fn create_directory(&self, path: &str) -> io::Result<()>;

    /// Removes the file at `path`; durable once its directory was synced.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Like [`remove`](Self::remove), for a large file on which no operation waits. Its blocks may be freed in the
    /// background, so that writes do not wait for that. Until then they count as used.
    fn remove_gradually(&self, path: &str) -> io::Result<()> {
        self.remove(path)
    }

    /// Removes the empty directory at `path`; durable once its parent was synced.
    fn remove_directory(&self, path: &str) -> io::Result<()>;

    /// Renames a file, replacing any file at `to`; both are in the same
    /// directory. Atomic, and durable once that directory was synced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Free space on the file system for this process, in bytes; `u64::MAX` if there is
    /// no limit, or the file system reports no size.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Size of the file system in bytes; `None` if it has no limit, or reports no size.
    fn total_bytes(&self) -> io::Result<Option<u64>>;

    /// Length of the file at `path`, or of all files below that directory, in bytes; 0 if
    /// there is none.
    fn bytes_below(&self, path: &str) -> io::Result<u64>;

    /// Makes the names in the directory at `path` durable.
    fn sync_directory(&self, path: &str) -> io::Result<()>;

    /// Queues `operation`; `done` is called with its result exactly once, on any thread.
    /// See [`Lane`] for the order.
    ///
    /// `done` may submit the next operation; it must not wait for one. An
    /// operation that is refused because the lane's queue is full
    /// ([`io::ErrorKind::WouldBlock`]) or the disk is being closed is
    /// completed on the calling thread before `submit` returns, and its
    /// `done` must not submit in turn.
    fn submit(&self, lane: Lane, operation: Operation, done: Completion);
}

/// Number of operations of [`Lane::Read`] that run at the same time. A long one does not delay the others.
pub(crate) const READS_AT_ONCE: usize = 4;

/// Queue for operations of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Lane {
    /// Writes and syncs that appends wait for: one at a time, in order.
    Commit,
    /// Reads: several at a time, in no order.
    Read,
    /// Work that no request waits for: one at a time, in order.
    Background,
    /// Work on the chunks of checkpoints: one at a time, in order.
    Chunks,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 4] = [Self::Commit, Self::Read, Self::Background, Self::Chunks];

    /// Maximum number of waiting operations in this lane. Further ones are refused.
    pub const fn queue_bound(self) -> usize {
        match self {
            Self::Commit => 256,
            Self::Read => 4096,
            Self::Background | Self::Chunks => 1024,
        }
    }
}

/// An operation that can be submitted to a lane.
pub enum Operation {
    /// Writes the whole buffer, as [`Disk::write_at`] does.
    Write {
        /// File to write to.
        file: FileId,
        /// A multiple of [`ALIGNMENT`].
        offset: u64,
        /// Returned by [`Outcome::Written`].
        buffer: AlignedBuffer,
    },
    /// Makes the file's bytes durable, as [`Disk::sync`] does.
    Sync {
        /// File to sync.
        file: FileId,
    },
    /// Reads, as [`Disk::read_at`] does.
    Read {
        /// File to read from.
        file: FileId,
        /// A multiple of [`ALIGNMENT`].
        offset: u64,
        /// A multiple of [`ALIGNMENT`], at most [`MAX_READ_BYTES`].
        length: usize,
    },
    /// Any other work of the caller, such as a flush of a [`Kv`](crate::Kv).
    Task(Box<dyn FnOnce() + Send>),
}

/// Maximum length of a submitted read, in bytes.
pub const MAX_READ_BYTES: usize = 128 * 1024 * 1024;

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write { file, offset, buffer } => {
                write!(f, "write of {} bytes at {offset} of file {}", buffer.len(), file.0)
            }
            Self::Sync { file } => write!(f, "sync of file {}", file.0),
            Self::Read { file, offset, length } => write!(f, "read of {length} bytes at {offset} of file {}", file.0),
            Self::Task(_) => f.write_str("task"),
        }
    }
}

/// Result of an [`Operation`] that succeeded.
#[derive(Debug)]
pub enum Outcome {
    /// The buffer that was written, for reuse.
    Written(AlignedBuffer),
    /// All earlier writes are durable.
    Synced,
    /// Bytes that were read: fewer than requested only at the end of the file.
    Read(AlignedBuffer),
    /// The task returned.
    Ran,
}

/// Called with an operation's result, exactly once, on any thread.
pub type Completion = Box<dyn FnOnce(io::Result<Outcome>) + Send>;
