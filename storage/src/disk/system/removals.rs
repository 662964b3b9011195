//! Frees the blocks of large removed files in steps, on a thread of its own.
//!
//! A file system that discards freed blocks keeps the disk busy meanwhile, for about 0.2 s per journal segment.
//! Appends would wait behind that. So a removed file stays open and is truncated in steps. Each step is followed by
//! a pause of the same length.
//!
//! The files have no name any more, so the operating system frees what is left of them when the process ends.
//! Blocks count as used until they are freed, so that no write is accepted for space that is not there yet.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

/// Number of bytes that one step frees.
const STEP_BYTES: u64 = 2 << 20;

/// Largest number of files that wait to be freed, since each takes a file descriptor. Further files are freed at
/// once.
const MAX_WAITING_FILES: usize = 128;

/// The files that wait for the thread. The thread ends once this is dropped, and no file waits.
pub(super) struct Removals {
    waiting: SyncSender<File>,
}

#[expect(clippy::disallowed_methods, reason = "this is the environment's disk")]
impl Removals {
    pub(super) fn start() -> io::Result<Self> {
        let (removals, files) = Self::without_thread();
        thread::Builder::new().name("disk-removals".to_owned()).spawn(move || Self::free_all(files))?;
        Ok(removals)
    }

    pub(super) fn without_thread() -> (Self, Receiver<File>) {
        let (waiting, files) = sync_channel(MAX_WAITING_FILES);
        (Self { waiting }, files)
    }

    pub(super) fn free_all(files: impl IntoIterator<Item = File>) {
        for error in files.into_iter().filter_map(|file| Self::free(&file).err()) {
            tracing::debug!(%error, "cannot shrink a removed file: it is freed at once");
        }
    }

    fn free(file: &File) -> io::Result<()> {
        for length in steps(file.metadata()?.len()) {
            let start = Instant::now();
            file.set_len(length)?;
            thread::sleep(start.elapsed());
        }
        Ok(())
    }

    /// Queues a file whose name was removed. A file that has another name, such as a hard link in a backup, is not
    /// truncated.
    pub(super) fn push(&self, file: File) {
        if file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
            let _ = self.waiting.try_send(file);
        }
    }
}

/// Lengths through which a file of `bytes` bytes shrinks, down to 0.
fn steps(bytes: u64) -> impl Iterator<Item = u64> {
    (0..bytes.div_ceil(STEP_BYTES)).rev().map(|step| step * STEP_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_shrinks_in_steps() {
        assert_eq!(steps(2 * STEP_BYTES + 5).collect::<Vec<_>>(), [2 * STEP_BYTES, STEP_BYTES, 0]);
    }

    #[test]
    fn file_with_another_name_stays_whole() {
        let ((removals, files), named) = (Removals::without_thread(), tempfile::NamedTempFile::new().unwrap());
        removals.push(named.reopen().unwrap());
        assert!(files.try_recv().is_err());
    }

    #[test]
    fn files_beyond_the_limit_do_not_wait() {
        let (removals, files) = Removals::without_thread();
        (0..=MAX_WAITING_FILES).for_each(|_| removals.push(tempfile::tempfile().unwrap()));
        assert_eq!(files.try_iter().count(), MAX_WAITING_FILES);
    }
}
