//! A file system that loses unsynced data on request, as a disk does in a power failure. Real
//! nodes run on it, with the real RocksDB.
//!
//! ```text
//!   quipu ──▶ kernel ──FUSE──▶ LossyDisk ──▶ Tree (in memory: current and synced state)
//!                                              ▲
//!   a test: kill all, lose_power(), start all ─┘
//! ```
//!
//! The kernel caches neither its data nor its names, so that lost changes are gone everywhere.
//! Requires `/dev/fuse` and the right to mount.

mod tree;

use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext,
    SetAttr, WriteFlags,
};
use parking_lot::{Mutex, MutexGuard};

use self::tree::{Node, Refused, Tree};

/// Time for which the kernel may cache names and attributes.
const NO_CACHING: Duration = Duration::ZERO;
/// Size of a block, in bytes.
const BLOCK: u32 = 4096;

/// A mounted disk that can lose unsynced data. Dropping the value unmounts it.
pub struct LossyDisk {
    tree: Arc<Mutex<Tree>>,
    session: Option<BackgroundSession>,
}

impl LossyDisk {
    /// Returns true if this machine allows such a file system.
    pub fn can_be_mounted() -> bool {
        // Root in a container may lack the right to mount, which a namespace for mounts needs too.
        let trial = Command::new("unshare").args(["--mount", "true"]).output();
        trial.is_ok_and(|trial| trial.status.success()) && File::open("/dev/fuse").is_ok()
    }

    /// Mounts an empty disk of `capacity` bytes.
    ///
    /// # Panics
    /// If it cannot be mounted at `at`.
    pub fn mount(at: &Path, capacity: u64) -> Self {
        let tree = Arc::new(Mutex::new(Tree::new(capacity)));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("lossy_disk".to_owned()), MountOption::DefaultPermissions];
        // A waiting request must not block the others.
        config.n_threads = Some(4);
        let session = fuser::spawn_mount(Served(Arc::clone(&tree)), at, &config)
            .unwrap_or_else(|error| panic!("cannot mount a file system at {}: {error}", at.display()));
        Self { tree, session: Some(session) }
    }

    /// Takes all the free space, as the files of another program would.
    pub fn fill(&self) {
        let mut tree = locked(&self.tree);
        tree.foreign += tree.capacity.saturating_sub(tree.used());
    }

    /// Reports no size and no free space from now on, as some network file systems do.
    pub fn hide_size(&self) {
        locked(&self.tree).hides_size = true;
    }

    /// Drops all unsynced changes and returns their number. No process may use the disk.
    pub fn lose_power(&self) -> usize {
        locked(&self.tree).lose_power()
    }
}

impl Drop for LossyDisk {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            let ended = session.umount_and_join();
            // Linux reports this error if the disk is unmounted while a thread reads a request.
            let is_unmounted =
                ended.as_ref().map_or_else(|error| error.kind() == ErrorKind::ConnectionAborted, |()| true);
            assert!(is_unmounted || std::thread::panicking(), "the file system cannot be unmounted: {ended:?}");
        }
    }
}

/// Handler of the kernel's requests.
struct Served(Arc<Mutex<Tree>>);

fn locked(tree: &Mutex<Tree>) -> MutexGuard<'_, Tree> {
    tree.lock()
}

impl From<Refused> for Errno {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotFound => Self::ENOENT,
            Refused::Exists => Self::EEXIST,
            Refused::NotADirectory => Self::ENOTDIR,
            Refused::IsADirectory => Self::EISDIR,
            Refused::NotEmpty => Self::ENOTEMPTY,
            Refused::NoSpace => Self::ENOSPC,
        }
    }
}

fn attributes(tree: &Tree, number: u64) -> Result<FileAttr, Refused> {
    let (kind, size) = match tree.node(number)? {
        Node::File(file) => (FileType::RegularFile, file.bytes.len() as u64),
        Node::Directory(_) => (FileType::Directory, 0),
    };
    let time = UNIX_EPOCH;
    Ok(FileAttr {
        ino: INodeNo(number),
        size,
        blocks: size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm: if kind == FileType::Directory { 0o755 } else { 0o644 },
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: BLOCK,
        flags: 0,
    })
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a file in memory has no greater offset")
}

fn empty(reply: ReplyEmpty, done: Result<(), Refused>) {
    match done {
        Ok(()) => reply.ok(),
        Err(refused) => reply.error(refused.into()),
    }
}

impl Served {
    fn tree(&self) -> MutexGuard<'_, Tree> {
        locked(&self.0)
    }

    fn entry(&self, reply: ReplyEntry, found: impl FnOnce(&mut Tree) -> Result<u64, Refused>) {
        let mut tree = self.tree();
        match found(&mut tree).and_then(|number| attributes(&tree, number)) {
            Ok(attributes) => reply.entry(&NO_CACHING, &attributes, Generation(0)),
            Err(refused) => reply.error(refused.into()),
        }
    }
}

impl Filesystem for Served {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |tree| tree.lookup(parent.0, name));
    }

    fn getattr(&self, _: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match attributes(&self.tree(), number.0) {
            Ok(attributes) => reply.attr(&NO_CACHING, &attributes),
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        number: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut tree = self.tree();
        let resized = changes.size.map_or(Ok(()), |size| tree.set_length(number.0, index(size)));
        match resized.and_then(|()| attributes(&tree, number.0)) {
            Ok(attributes) => reply.attr(&NO_CACHING, &attributes),
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.entry(reply, |tree| tree.make_directory(parent.0, name));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(reply, self.tree().remove(parent.0, name));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(reply, self.tree().remove(parent.0, name));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to_parent: INodeNo,
        to_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        empty(reply, self.tree().rename(parent.0, name, to_parent.0, to_name));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut tree = self.tree();
        match tree.make_file(parent.0, name).and_then(|number| attributes(&tree, number)) {
            Ok(attributes) => {
                reply.created(&NO_CACHING, &attributes, Generation(0), FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn open(&self, _: &Request, number: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.tree().file(number.0) {
            Ok(_) => reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO),
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let tree = self.tree();
        match tree.file(number.0) {
            Ok(file) => {
                let begin = index(offset).min(file.bytes.len());
                let end = (begin + index(u64::from(size))).min(file.bytes.len());
                reply.data(&file.bytes[begin..end]);
            }
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.tree().write(number.0, index(offset), bytes) {
            Ok(()) => reply.written(u32::try_from(bytes.len()).expect("a request is small")),
            Err(refused) => reply.error(refused.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if !mode.is_empty() {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let mut tree = self.tree();
        let size = attributes(&tree, number.0).map(|attributes| attributes.size.max(offset + length));
        empty(reply, size.and_then(|size| tree.set_length(number.0, index(size))));
    }

    /// Closing a file syncs nothing.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        empty(reply, self.tree().sync(number.0));
    }

    fn fsyncdir(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        empty(reply, self.tree().sync(number.0));
    }

    fn readdir(&self, _: &Request, number: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let tree = self.tree();
        let directory = match tree.directory(number.0) {
            Ok(directory) => directory,
            Err(refused) => return reply.error(refused.into()),
        };
        for (at, (name, number)) in (1..).zip(&directory.names).skip(index(offset)) {
            let kind = match tree.node(*number) {
                Ok(Node::Directory(_)) => FileType::Directory,
                _ => FileType::RegularFile,
            };
            if reply.add(INodeNo(*number), at, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let tree = self.tree();
        let blocks = tree.capacity / u64::from(BLOCK);
        let free = tree.capacity.saturating_sub(tree.used()) / u64::from(BLOCK);
        let [blocks, free] = if tree.hides_size { [0, 0] } else { [blocks, free] };
        reply.statfs(blocks, free, free, 1 << 20, 1 << 20, BLOCK, 255, BLOCK);
    }
}
