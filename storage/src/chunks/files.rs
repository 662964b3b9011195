//! Files of the chunks of one log.
//!
//! ```text
//!   chunks/7/           the log with the id 7
//!     3fa9…c1           a chunk, named by the hash of its data
//!     3fa9…c1.new       the same while it is written
//!     LAST-UPLOAD-12    empty; see the parent module
//!
//!   chunk    "QCHK"   version: u32   length: u64   data   zeros up to a multiple of 4 KiB
//! ```
//!
//! Numbers are little-endian. A file gets its name after its content was fsynced.
//!
//! The header has no checksum, so a flipped bit may look like another version. A file of a later version therefore
//! begins with its magic number and version twice. It cannot be read, and does not count as damaged.

use std::io::{self, ErrorKind};

use bytes::{Buf as _, Bytes};
use quipu_protocol::chunk_list::MAX_CHUNK_BYTES;
use quipu_protocol::{Digest, LogId};

use super::PinId;
use crate::disk::{Access, AlignedBuffer, Disk, is_unreadable, read_whole_file};

pub(super) const ROOT: &str = "chunks";

/// The magic number and the version.
const PREFIX: &[u8; 8] = b"QCHK\x01\0\0\0";
const HEADER_BYTES: usize = PREFIX.len() + size_of::<u64>();
const UNFINISHED: &str = ".new";
const MARK: &str = "LAST-UPLOAD-";

/// The directory of one log.
#[derive(Clone, Copy)]
pub(super) struct Directory<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) log: LogId,
}

/// Content of a directory.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) chunks: Vec<Digest>,
    pub(super) marks: Vec<PinId>,
    /// Names of the files of interrupted writes.
    unfinished: Vec<String>,
}

/// Result of reading a chunk.
pub(super) enum Found {
    Intact(Bytes),
    Damaged,
    Missing,
}

impl Directory<'_> {
    pub(super) fn path(self) -> String {
        format!("{ROOT}/{}", self.log)
    }

    fn file(self, name: impl std::fmt::Display) -> String {
        format!("{ROOT}/{}/{name}", self.log)
    }

    pub(super) fn create(self) -> io::Result<()> {
        self.disk.create_directory(&self.path())
    }

    pub(super) fn sync(self) -> io::Result<()> {
        self.disk.sync_directory(&self.path())
    }

    /// Lists the files, apart from those that this module does not create.
    pub(super) fn list(self) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for name in unless_missing(self.disk.list(&self.path()))? {
            if let Ok(hash) = name.parse::<Digest>() {
                listing.chunks.push(hash);
            }
            if let Some(mark) = name.strip_prefix(MARK).and_then(|id| id.parse().ok()).map(PinId::new) {
                listing.marks.push(mark);
            }
            if name.ends_with(UNFINISHED) {
                listing.unfinished.push(name);
            }
        }
        Ok(listing)
    }

    pub(super) fn read(self, hash: Digest) -> io::Result<Found> {
        let content = match read_whole_file(self.disk, &self.file(hash)) {
            Err(error) if is_unreadable(&error) || error.kind() == ErrorKind::FileTooLarge => {
                return Ok(Found::Damaged);
            }
            content => content?,
        };
        let Some(content) = content.map(Bytes::from_owner) else { return Ok(Found::Missing) };
        if let Some(version) = later_version(&content) {
            let path = self.file(hash);
            let reason =
                format!("{path} has version {version}, and this build reads 1: it needs a later release of Quipu");
            return Err(io::Error::new(ErrorKind::Unsupported, reason));
        }
        Ok(data_of(content).filter(|data| Digest::of(data) == hash).map_or(Found::Damaged, Found::Intact))
    }

    /// Writes a chunk, in place of a damaged copy. Its name is durable after [`sync`](Self::sync).
    pub(super) fn write(self, hash: Digest, data: &[u8]) -> io::Result<()> {
        let mut content = AlignedBuffer::with_capacity(HEADER_BYTES + data.len() + crate::disk::ALIGNMENT);
        for part in [&PREFIX[..], &(data.len() as u64).to_le_bytes(), data] {
            content.extend_from_slice(part);
        }
        content.pad();
        let unfinished = self.file(format_args!("{hash}{UNFINISHED}"));
        unless_missing(self.disk.remove(&unfinished))?;
        let file = self.disk.create(&unfinished, Access::Buffered)?;
        let written = self.disk.write_at(file, 0, &content).and_then(|()| self.disk.sync(file));
        self.disk.close(file);
        let named = written.and_then(|()| self.disk.rename(&unfinished, &self.file(hash)));
        if named.is_err() {
            // If this fails too, the next collection removes the file.
            let _ = self.disk.remove(&unfinished);
        }
        named
    }

    pub(super) fn remove(self, hash: Digest) -> io::Result<()> {
        unless_missing(self.disk.remove(&self.file(hash)))
    }

    /// Renames the file of the mark `old` to `new`, or creates that file if there is none to rename. The change is
    /// durable after [`sync`](Self::sync).
    pub(super) fn move_mark(self, old: PinId, new: PinId) -> io::Result<()> {
        let from = self.file(format_args!("{MARK}{old}"));
        let to = self.file(format_args!("{MARK}{new}"));
        match self.disk.rename(&from, &to) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let file = self.disk.create(&to, Access::Buffered)?;
                self.disk.close(file);
                Ok(())
            }
            renamed => renamed,
        }
    }

    pub(super) fn remove_unfinished(self, listing: &Listing) -> io::Result<()> {
        for name in &listing.unfinished {
            self.disk.remove(&self.file(name))?;
        }
        Ok(())
    }

    /// Removes up to `limit` files, and the directory if no others remain. Returns true once the directory is gone.
    pub(super) fn remove_some(self, limit: usize) -> io::Result<bool> {
        let names = unless_missing(self.disk.list(&self.path()))?;
        for name in names.iter().take(limit) {
            self.disk.remove(&self.file(name))?;
        }
        if names.len() <= limit {
            unless_missing(self.disk.remove_directory(&self.path()))?;
        }
        Ok(names.len() <= limit)
    }
}

/// The version in the content of a file, if a later release has written it.
fn later_version(content: &[u8]) -> Option<u32> {
    let (prefix, rest) = content.split_at_checked(PREFIX.len())?;
    let version = prefix.strip_prefix(b"QCHK")?.try_get_u32_le().ok()?;
    (version > 1 && rest.starts_with(prefix)).then_some(version)
}

/// The data in the content of a file; `None` if its header is damaged.
fn data_of(content: Bytes) -> Option<Bytes> {
    let mut header = content.strip_prefix(PREFIX)?;
    let length = usize::try_from(header.try_get_u64_le().ok()?).ok()?;
    if length > MAX_CHUNK_BYTES || length > header.len() {
        return None;
    }
    Some(content.slice(HEADER_BYTES..HEADER_BYTES + length))
}

/// Treats a missing file or directory as an empty result.
pub(super) fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}
