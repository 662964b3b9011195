//! Unpacking a stream of tar archives into empty directories.
//!
//! It creates only directories (0700) and new files (0600), and never a link. No entry can therefore lead
//! out of its directory. The control file gets another name, so that PostgreSQL cannot start yet.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use tar::{EntryType, Header};
use tokio::fs::{DirBuilder, File};
use tokio::io::AsyncWriteExt as _;

use super::error::{RestoreError, at};

pub(super) const CONTROL_FILE: &str = "global/pg_control";
pub(super) const PENDING_CONTROL_FILE: &str = "global/pg_control.restoring";
const BLOCK_BYTES: usize = 512;

/// Writes the entries of archives, and remembers them for one pass of fsyncs.
#[derive(Default)]
pub(super) struct Unpacker {
    root: PathBuf,
    /// The part of the next header that has arrived.
    header: Vec<u8>,
    /// Destination of the current entry; `None` if it is skipped or complete.
    file: Option<(PathBuf, File)>,
    /// Number of bytes of the current entry that have not arrived yet.
    content_left: u64,
    /// Number of bytes of the padding after the entry that have not arrived yet.
    padding_left: u64,
    /// True from the start of an archive to its first block of zeros.
    is_open: bool,
    /// The files and directories that `finish` has to fsync.
    written: BTreeSet<PathBuf>,
}

impl Unpacker {
    /// Begins an archive whose entries go into `root`.
    pub(super) fn begin(&mut self, root: &Path) -> Result<(), RestoreError> {
        self.check_closed()?;
        self.root = root.to_owned();
        self.is_open = true;
        Ok(())
    }

    /// Unpacks the next bytes of the archive.
    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), RestoreError> {
        while self.is_open && !bytes.is_empty() {
            let mut take = |max_bytes: u64| {
                let (front, rest) = bytes.split_at(usize::try_from(max_bytes).unwrap_or(usize::MAX).min(bytes.len()));
                bytes = rest;
                front
            };
            if self.content_left > 0 {
                let content = take(self.content_left);
                self.content_left -= content.len() as u64;
                if let Some((path, file)) = &mut self.file {
                    file.write_all(content).await.map_err(at(path))?;
                }
            } else if self.padding_left > 0 {
                self.padding_left -= take(self.padding_left).len() as u64;
            } else {
                self.header.extend_from_slice(take((BLOCK_BYTES - self.header.len()) as u64));
                if self.header.len() == BLOCK_BYTES {
                    let block = std::mem::take(&mut self.header);
                    self.on_header(&block).await?;
                }
            }
        }
        if bytes.iter().all(|&byte| byte == 0) { Ok(()) } else { Err(invalid("data outside of an archive")) }
    }

    /// Creates a file that does not exist.
    pub(super) async fn create(&mut self, path: &Path) -> Result<File, RestoreError> {
        self.written.insert(path.to_owned());
        File::options().write(true).create_new(true).mode(0o600).open(path).await.map_err(at(path))
    }

    /// Creates a directory and its parents, unless they exist.
    pub(super) async fn create_directory(&mut self, path: &Path) -> Result<(), RestoreError> {
        for ancestor in path.ancestors() {
            // Each new directory needs an fsync. So does the first ancestor that exists, because it gets a new entry.
            self.written.insert(ancestor.to_owned());
            if tokio::fs::try_exists(ancestor).await.map_err(at(ancestor))? {
                break;
            }
        }
        DirBuilder::new().recursive(true).mode(0o700).create(path).await.map_err(at(path))
    }

    /// Fsyncs all files and directories. By now the kernel has written most of them.
    pub(super) async fn finish(self) -> Result<(), RestoreError> {
        self.check_closed()?;
        for path in &self.written {
            sync(path).await?;
        }
        Ok(())
    }

    fn check_closed(&self) -> Result<(), RestoreError> {
        if self.is_open { Err(invalid("an archive without its end")) } else { Ok(()) }
    }

    /// Finishes the previous entry, and begins the one whose header is `block`. A block of zeros ends the archive.
    async fn on_header(&mut self, block: &[u8]) -> Result<(), RestoreError> {
        if let Some((path, mut file)) = self.file.take() {
            file.flush().await.map_err(at(&path))?;
        }
        if block.iter().all(|&byte| byte == 0) {
            self.is_open = false;
            return Ok(());
        }
        let header = Header::from_byte_slice(block);
        let name = relative(&header.path().map_err(|_| invalid("an entry without a path"))?)?;
        self.content_left = header.entry_size().map_err(|_| invalid("an entry without a size"))?;
        // The padding fills the entry's last block.
        self.padding_left = self.content_left.wrapping_neg() % BLOCK_BYTES as u64;
        match header.entry_type() {
            EntryType::Directory => self.create_directory(&self.root.join(name)).await?,
            // Skip the signal files of the server that was backed up. They would override the requested kind of
            // recovery.
            EntryType::Regular if name == Path::new("standby.signal") || name == Path::new("recovery.signal") => {}
            EntryType::Regular => {
                let name = if name == Path::new(CONTROL_FILE) { Path::new(PENDING_CONTROL_FILE) } else { &name };
                let path = self.root.join(name);
                let file = self.create(&path).await?;
                self.file = Some((path, file));
            }
            // The caller links the tablespaces to their new directories.
            EntryType::Symlink if name.parent() == Some(Path::new("pg_tblspc")) => {}
            kind => return Err(invalid(&format!("the entry {name:?} of the type {kind:?}"))),
        }
        Ok(())
    }
}

/// Fsyncs a file or a directory.
pub(super) async fn sync(path: &Path) -> Result<(), RestoreError> {
    File::open(path).await.map_err(at(path))?.sync_all().await.map_err(at(path))
}

fn relative(path: &Path) -> Result<PathBuf, RestoreError> {
    let mut relative = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => relative.push(name),
            Component::CurDir => {}
            _ => return Err(invalid(&format!("the path {path:?}, which leaves its directory"))),
        }
    }
    Ok(relative)
}

fn invalid(content: &str) -> RestoreError {
    RestoreError::Archive(content.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, kind: EntryType, content: &[u8]) -> Vec<u8> {
        let mut header = Header::new_ustar();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(content.len() as u64);
        let mut bytes = [header.as_bytes(), content].concat();
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        bytes
    }

    async fn unpack(root: &Path, archive: &[u8]) -> Result<(), RestoreError> {
        let mut unpacker = Unpacker::default();
        unpacker.begin(root)?;
        for piece in archive.chunks(7) {
            unpacker.write(piece).await?;
        }
        unpacker.finish().await
    }

    #[tokio::test]
    async fn control_file_is_withheld_and_a_cut_archive_fails() {
        let entries = [entry("./global/", EntryType::Directory, b""), entry(CONTROL_FILE, EntryType::Regular, b"abc")];
        let [whole, cut] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        unpack(whole.path(), &[entries.concat(), vec![0; 1_024]].concat()).await.expect("valid");
        assert_eq!(std::fs::read(whole.path().join(PENDING_CONTROL_FILE)).expect("written"), b"abc");
        assert!(!whole.path().join(CONTROL_FILE).exists());
        assert!(matches!(unpack(cut.path(), &entries.concat()).await, Err(RestoreError::Archive(_))));
    }

    #[tokio::test]
    async fn entries_that_could_leave_the_directory_are_refused() {
        let outer = tempfile::tempdir().expect("a directory");
        let (file, link, hard) = (EntryType::Regular, EntryType::Symlink, EntryType::Link);
        for (name, kind) in [("../a", file), ("/dev/null/a", file), ("a/../../b", file), ("a", link), ("a", hard)] {
            let outcome = unpack(&outer.path().join("data"), &[entry(name, kind, b""), vec![0; 1_024]].concat()).await;
            assert!(matches!(outcome, Err(RestoreError::Archive(_))), "{name}: {outcome:?}");
        }
    }
}
