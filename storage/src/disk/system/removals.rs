//! Frees the blocks of large removed files in steps, on a thread of its own.
//!
//! A file system that discards freed blocks keeps the disk busy meanwhile: for 0.2 s with one segment. Appends would
//! wait behind that. So a removed file stays open and shrinks, with a pause as long as each step has taken.
//!
//! The files have no name any more. The operating system frees their rest when the process ends.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant;

const STEP_BYTES: u64 = 2 << 20;

/// Each one takes a file descriptor. Further files are freed at once.
const MAX_WAITING_FILES: usize = 128;

/// See the module. The thread ends once this is dropped, and no file waits.
pub(super) struct Removals {
    waiting: SyncSender<RemovedFile>,
    pending_bytes: Arc<AtomicU64>,
}

/// Dropping it frees the rest.
struct RemovedFile {
    file: File,
    /// Its part of `pending_bytes`.
    bytes: u64,
    pending_bytes: Arc<AtomicU64>,
}

#[expect(clippy::disallowed_methods, reason = "this is the environment's disk")]
impl Removals {
    pub(super) fn start() -> io::Result<Self> {
        let (removals, files) = Self::new();
        thread::Builder::new()
            .name("disk-removals".to_owned())
            .spawn(move || files.into_iter().for_each(Self::free))?;
        Ok(removals)
    }

    fn new() -> (Self, Receiver<RemovedFile>) {
        let (waiting, files) = sync_channel(MAX_WAITING_FILES);
        (Self { waiting, pending_bytes: Arc::default() }, files)
    }

    fn free(mut file: RemovedFile) {
        while file.bytes > 0 {
            let start = Instant::now();
            if let Err(error) = file.shrink() {
                return tracing::debug!(%error, "cannot shrink a removed file: it is freed at once");
            }
            thread::sleep(start.elapsed());
        }
    }

    /// Takes a file whose name was removed. One with another name, such as a hard link in a backup, stays whole.
    pub(super) fn push(&self, file: File) {
        let Some(metadata) = file.metadata().ok().filter(|it| it.nlink() == 0) else { return };
        let (bytes, pending_bytes) = (metadata.len(), Arc::clone(&self.pending_bytes));
        pending_bytes.fetch_add(bytes, Ordering::Relaxed);
        let _ = self.waiting.try_send(RemovedFile { file, bytes, pending_bytes });
    }

    /// Bytes that are still to be freed.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending_bytes.load(Ordering::Relaxed)
    }
}

impl RemovedFile {
    fn shrink(&mut self) -> io::Result<()> {
        let step = self.bytes.min(STEP_BYTES);
        self.file.set_len(self.bytes - step)?;
        self.bytes -= step;
        self.pending_bytes.fetch_sub(step, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for RemovedFile {
    fn drop(&mut self) {
        self.pending_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(bytes: u64) -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_len(bytes).unwrap();
        file
    }

    #[test]
    fn file_shrinks_in_steps_and_its_rest_is_counted() {
        let ((removals, files), file) = (Removals::new(), removed(2 * STEP_BYTES + 5));
        let left = || [file.metadata().unwrap().len(), removals.pending_bytes()];
        removals.push(file.try_clone().unwrap());
        let mut next = files.try_recv().unwrap();
        next.shrink().unwrap();
        assert_eq!(left(), [STEP_BYTES + 5; 2]);
        Removals::free(next);
        assert_eq!(left(), [0; 2]);
    }

    #[test]
    fn file_with_another_name_stays_whole() {
        let ((removals, files), named) = (Removals::new(), tempfile::NamedTempFile::new().unwrap());
        removals.push(named.reopen().unwrap());
        assert!(files.try_recv().is_err());
    }

    #[test]
    fn files_beyond_the_limit_do_not_wait() {
        let (removals, _files) = Removals::new();
        (0..=MAX_WAITING_FILES).for_each(|_| removals.push(removed(1)));
        assert_eq!(removals.pending_bytes(), MAX_WAITING_FILES as u64);
    }
}
