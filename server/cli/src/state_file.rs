//! Files that are replaced atomically and durably: a checkpoint, or a position.
//!
//! ```text
//!   FILE (an older state) ─ shared chunks ─┐
//!   cluster ─────────────── other chunks ──┴▶ FILE.partial ─▶ fsync ─▶ rename to FILE
//! ```
//!
//! An interrupted download leaves `FILE.partial`, and the next one continues there.

use std::io::{self, ErrorKind, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quipu_sdk::{CheckpointDownload, CheckpointError};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tokio::fs::{self, File};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

/// The locked file `FILE.partial`, which collects the new content of `FILE`.
pub(crate) struct Partial {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Partial {
    /// Opens and locks the partial file of `target`. The content from an interrupted download is kept.
    async fn open(target: &Path) -> io::Result<Self> {
        let path = partial_path(target);
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path).await?;
        // Two downloads would mix their chunks. A file system without locks cannot prevent that.
        let is_taken = flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
        // Another download may also have renamed the file between the open and the lock. The path then names another
        // inode, or none.
        let inode_at_path = unless_missing(fs::metadata(&path).await)?.map(|metadata| metadata.ino());
        if is_taken || inode_at_path != Some(file.metadata().await?.ino()) {
            return Err(io::Error::other(format!("another download writes {}: wait for its end", path.display())));
        }
        Ok(Self { file, path, target: target.to_owned() })
    }

    /// Writes the state of `download` beside `target`. Calls `on_chunk` after each chunk.
    pub(crate) async fn download(
        target: &Path,
        download: &mut CheckpointDownload,
        mut on_chunk: impl FnMut(&CheckpointDownload),
    ) -> Result<Self, CheckpointError> {
        let mut partial = Self::open(target).await?;
        let intact = download.resume(&mut partial.file).await?;
        partial.file.set_len(intact).await?;
        partial.file.seek(SeekFrom::Start(intact)).await?;
        if let Some(older) = unless_missing(File::open(target).await)? {
            download.reuse(older).await?;
        }
        while let Some(chunk) = download.next().await? {
            partial.file.write_all(&chunk).await?;
            // Otherwise a kill would lose this chunk and the next one.
            partial.file.flush().await?;
            on_chunk(download);
        }
        Ok(partial)
    }

    /// Replaces the target with the partial file, atomically and durably.
    pub(crate) async fn commit(mut self) -> io::Result<()> {
        self.file.flush().await?;
        self.file.sync_all().await?;
        fs::rename(&self.path, &self.target).await?;
        sync_parent(&self.target)
    }
}

/// Replaces the content of a small file, atomically and durably. This blocks on purpose: an asynchronous write could
/// still be running when a signal ends the command.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut partial = std::fs::File::create(partial_path(path))?;
    io::Write::write_all(&mut partial, content)?;
    partial.sync_all()?;
    std::fs::rename(partial_path(path), path)?;
    sync_parent(path)
}

/// Removes the file at `path` durably, if there is one.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    unless_missing(std::fs::remove_file(path))?;
    sync_parent(path)
}

pub(crate) fn partial_path(target: &Path) -> PathBuf {
    let mut path = target.to_owned();
    path.as_mut_os_string().push(".partial");
    path
}

/// Turns the error for a missing file into `None`.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Makes the creation, renaming or removal of the file at `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
