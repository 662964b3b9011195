//! Files without content, which keep space for the moment when another program has filled the disk.
//!
//! Commits go into prepared segments, and need no free space. But the start of a node, the index and the manifest
//! write new files, and no segment is reclaimed without the latter two. Each of the three removes one reserve file
//! if it finds the disk full. The files are created again once there is space.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use quipu_protocol::point;

use crate::disk::{ALIGNMENT, Access, AlignedBuffer, Disk};
use crate::journal::{JournalConfig, Shared};

const FILES: [&str; 3] = ["RESERVE-1", "RESERVE-2", "RESERVE-3"];

/// Minimum length of one file, in bytes: enough to open the key-value store.
const MIN_FILE_BYTES: u64 = 512 << 10;
/// Maximum length of one file, in bytes.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Length of one file in bytes; 0 if there are none.
fn file_bytes(config: &JournalConfig) -> u64 {
    let bytes = (config.low_space_bytes / 8).clamp(MIN_FILE_BYTES, MAX_FILE_BYTES).min(config.segment_bytes / 2);
    if config.allocates_reserve && config.low_space_bytes > 0 { bytes - bytes % ALIGNMENT as u64 } else { 0 }
}

/// Makes space for the start of a node if the disk is full. Call it before anything is written.
pub fn make_space_to_start(disk: &dyn Disk, config: &JournalConfig) {
    release(disk, config, &FILES);
}

/// Removes one of `files` if the disk has less free space than one file takes. Returns true if it did.
fn release(disk: &dyn Disk, config: &JournalConfig, files: &[&str]) -> bool {
    let is_full = disk.free_bytes().is_ok_and(|free| free < file_bytes(config));
    let released = is_full && files.iter().rev().any(|path| disk.remove(path).is_ok());
    if released {
        // A file system reuses the space once the removal is durable. If this sync fails, the caller's write fails
        // and reports that.
        let _ = disk.sync_directory("");
        point!("reserve-file-released");
        tracing::warn!("the file system is full: a reserve file is removed");
    }
    released
}

/// Creates the file at `path` unless it is complete. If a crash loses it, it is created again.
fn create(disk: &dyn Disk, path: &str, bytes: u64) -> io::Result<()> {
    let file = match disk.open(path, Access::Buffered) {
        Err(error) if error.kind() == ErrorKind::NotFound => disk.create(path, Access::Buffered)?,
        opened => opened?,
    };
    let created = match disk.allocate(file, bytes) {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            disk.write_at(file, 0, &AlignedBuffer::zeroed(usize::try_from(bytes).expect("a few megabytes")))
        }
        allocated => allocated,
    };
    disk.close(file);
    created
}

impl Shared {
    /// Size of the reserve files in bytes. Reads the disk.
    pub(in crate::journal) fn reserve_file_bytes(&self) -> io::Result<u64> {
        FILES.iter().map(|path| self.disk.bytes_below(path)).sum()
    }

    /// Makes space for the key-value store if the disk is full. Until entries are purged or a replica is retired,
    /// only the last file may be removed. The other program could otherwise take the space of all files before
    /// anything can be freed.
    pub(in crate::journal) fn make_space_for_index(&self) {
        let has_purged = self.lock().has_purged_while_low;
        self.release_one_of(if has_purged { &FILES } else { &FILES[2..] });
    }

    /// Makes space for a new manifest if the disk is full.
    pub(in crate::journal) fn make_space_for_manifest(&self) {
        self.release_one_of(&FILES);
    }

    fn release_one_of(&self, files: &[&str]) {
        if release(self.disk.as_ref(), &self.config, files) {
            self.lock().has_reserve_files = false;
        }
    }

    /// Creates missing files on the background lane, as long as the length of one file stays free. They are created
    /// early, because the other program may take any space that is left unused.
    pub(in crate::journal) fn restore_reserve_files(self: &Arc<Self>, free: u64) {
        let bytes = file_bytes(&self.config);
        if bytes == 0 || free < 2 * bytes || std::mem::replace(&mut self.lock().has_reserve_files, true) {
            return;
        }
        let restore = move |shared: &Arc<Self>| {
            let disk = shared.disk.as_ref();
            let restore_one = |path: &&str| {
                let created = || {
                    create(disk, path, bytes)
                        .inspect_err(|error| tracing::warn!(%error, "cannot create a reserve file"))
                };
                disk.free_bytes().is_ok_and(|free| free >= 2 * bytes) && created().is_ok()
            };
            let is_complete = FILES.iter().all(restore_one);
            shared.lock().has_reserve_files = is_complete;
        };
        self.submit_task(restore, |shared, _| shared.lock().has_reserve_files = false);
    }
}
