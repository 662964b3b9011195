//! The local database file, which contains exactly the committed groups before an offset of the log.
//!
//! SQLite uses it under the shared lock, and groups are written under the exclusive one. A snapshot
//! holds no lock: it gets the old content of each page that is overwritten before it was copied.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use quipu_sdk::Offset;
use rusqlite::Connection;

use crate::error::{Error, invalid};
use crate::limits::{IDLE_READERS, PAGE_BYTES};
use crate::record::Record;
use crate::sandbox::Sandbox;

const FILE_NAME: &str = "quipu-cache.db";

/// See the module.
pub(crate) struct DatabaseFile {
    path: PathBuf,
    content: RwLock<Content>,
    _directory_lock: File,
}

/// State of the file between two changes.
pub(crate) struct Content {
    file: Arc<File>,
    pages: u32,
    /// Offset of the first record that is not applied; `None` after a change has failed halfway.
    next: Option<Offset>,
    idle_readers: Mutex<Vec<Sandbox>>,
    snapshots: Mutex<Vec<Weak<Snapshot>>>,
}

impl DatabaseFile {
    /// Returns the file in `directory` if it has more than an empty database.
    pub(crate) fn left_in(directory: &Path) -> Option<PathBuf> {
        Some(directory.join(FILE_NAME)).filter(|path| fs::metadata(path).is_ok_and(|it| it.len() > size_of_pages(1)))
    }

    /// Locks `directory`, and creates an empty database in it.
    pub(crate) fn create(directory: &Path) -> Result<Self, Error> {
        let path = std::path::absolute(directory.join(FILE_NAME)).map_err(|e| Error::of_file(directory, e))?;
        let failed = |error| Error::of_file(&path, error);
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        let directory_lock = private_file().create(true).open(path.with_extension("lock")).map_err(failed)?;
        directory_lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::DirectoryInUse(directory.to_owned()),
            TryLockError::Error(error) => failed(error),
        })?;
        let content = Content::load(&path, &mut &empty_database()[..], 1).map_err(failed)?;
        Ok(Self { path, content: RwLock::new(content), _directory_lock: directory_lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the file unchanged while the guard exists. Also returns the offset of the next record.
    pub(crate) fn hold(&self) -> Result<(RwLockReadGuard<'_, Content>, Offset), Error> {
        let content = self.content.read();
        let torn = || Error::of_file(&self.path, invalid("a write has failed: open the database again".to_owned()));
        let next = content.next.ok_or_else(torn)?;
        Ok((content, next))
    }

    /// Runs `look` on the file. `content` is from [`hold`](Self::hold).
    pub(crate) fn read<T>(&self, content: &Content, look: impl FnOnce(&Connection) -> T) -> Result<T, Error> {
        let idle = content.idle_readers.lock().pop();
        let reader = idle.map_or_else(|| Sandbox::reader(&self.path), Ok).map_err(|e| Error::of_file(&self.path, e))?;
        let output = look(reader.connection());
        let mut idle = content.idle_readers.lock();
        if idle.len() < IDLE_READERS && reader.connection().is_autocommit() {
            idle.push(reader);
        }
        Ok(output)
    }

    /// Writes the records of whole groups.
    pub(crate) fn write(&self, records: &[Record], next: Offset) -> io::Result<()> {
        let mut content = self.content.write();
        content.next = None;
        content.idle_readers.lock().clear();
        let snapshots: Vec<_> = content.snapshots.lock().iter().filter_map(Weak::upgrade).collect();
        let preserve = |number| snapshots.iter().try_for_each(|snapshot| snapshot.preserve(number));
        for record in records {
            for (number, page) in record.pages() {
                preserve(number)?;
                content.file.write_all_at(page, size_of_pages(number - 1))?;
            }
            if let Some(pages) = record.commit().filter(|pages| *pages != content.pages) {
                (pages..content.pages).try_for_each(|before| preserve(before + 1))?;
                content.file.set_len(size_of_pages(pages))?;
                content.pages = pages;
            }
        }
        content.next = Some(next);
        Ok(())
    }

    /// Writes a second file from `input`, for [`replace`](Self::replace). Reads continue meanwhile.
    pub(crate) fn stage(&self, input: &mut dyn Read, pages: u32) -> io::Result<Content> {
        Content::load(&self.path.with_extension("next"), input, pages)
    }

    pub(crate) fn replace(&self, staged: Content, next: Offset) -> io::Result<()> {
        let mut content = self.content.write();
        fs::rename(self.path.with_extension("next"), &self.path)?;
        *content = Content { next: Some(next), ..staged };
        Ok(())
    }
}

impl Content {
    fn load(path: &Path, input: &mut dyn Read, pages: u32) -> io::Result<Self> {
        // An existing file may have other permissions, or be a link.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = private_file().create_new(true).open(path)?;
        let expected = size_of_pages(pages);
        let copied = io::copy(&mut input.take(expected + 1), &mut file)?;
        if copied != expected {
            return Err(invalid(format!("a database of {pages} pages has {copied} bytes: expected {expected}")));
        }
        let (idle_readers, snapshots) = Default::default();
        Ok(Self { file: Arc::new(file), pages, next: Some(Offset::ZERO), idle_readers, snapshots })
    }

    /// Returns the present content, in constant time.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        let snapshot = Arc::new(Snapshot { file: Arc::clone(&self.file), pages: self.pages, copy: Mutex::default() });
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.push(Arc::downgrade(&snapshot));
        snapshot
    }
}

/// Options for a file that only its owner can read. SQLite gives its `-wal` file the mode of the database.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}

/// The database as of one moment.
pub(crate) struct Snapshot {
    file: Arc<File>,
    pages: u32,
    copy: Mutex<CopyProgress>,
}

#[derive(Default)]
struct CopyProgress {
    copied_pages: u32,
    /// Old content of later pages that were overwritten.
    preserved: BTreeMap<u32, Vec<u8>>,
}

impl Snapshot {
    pub(crate) const fn pages(&self) -> u32 {
        self.pages
    }

    pub(crate) fn write_to(self: Arc<Self>, output: &mut dyn Write) -> io::Result<()> {
        for number in 1..=self.pages {
            let mut copy = self.copy.lock();
            let page = copy.preserved.remove(&number).map_or_else(|| self.read(number), Ok)?;
            copy.copied_pages = number;
            drop(copy);
            output.write_all(&page)?;
        }
        Ok(())
    }

    fn preserve(&self, number: u32) -> io::Result<()> {
        let mut copy = self.copy.lock();
        if copy.copied_pages < number && number <= self.pages && !copy.preserved.contains_key(&number) {
            copy.preserved.insert(number, self.read(number)?);
        }
        Ok(())
    }

    fn read(&self, number: u32) -> io::Result<Vec<u8>> {
        let mut page = vec![0; PAGE_BYTES];
        self.file.read_exact_at(&mut page, size_of_pages(number - 1))?;
        Ok(page)
    }
}

/// Returns the database at offset 0: no table, UTF-8, WAL mode. It is part of the log's format, so that it
/// must not depend on the version of SQLite. See <https://sqlite.org/fileformat2.html#the_database_header>.
fn empty_database() -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    page[..24].copy_from_slice(b"SQLite format 3\0\x10\x00\x02\x02\x00\x40\x20\x20");
    // Change counter, size in pages, schema format, text encoding, and the counter at which the size is valid.
    for (at, number) in [(24, 1_u32), (28, 1), (44, 4), (56, 1), (92, 1)] {
        page[at..at + 4].copy_from_slice(&number.to_be_bytes());
    }
    // The schema table: a leaf without cells.
    page[100..108].copy_from_slice(b"\x0d\0\0\0\0\x10\0\0");
    page
}

fn size_of_pages(pages: u32) -> u64 {
    u64::from(pages) * PAGE_BYTES as u64
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn files_are_private_and_replace_links() {
        let parent = tempfile::tempdir().unwrap();
        let (directory, other) = (parent.path().join("new"), parent.path().join("other"));
        let mode = |path: &Path| fs::symlink_metadata(path).unwrap().permissions().mode() & 0o777;
        let path = DatabaseFile::create(&directory).unwrap().path().to_owned();
        assert_eq!([mode(&directory), mode(&path)], [0o700, 0o600]);

        fs::write(&other, "kept").unwrap();
        fs::remove_file(&path).unwrap();
        symlink(&other, &path).unwrap();
        DatabaseFile::create(&directory).unwrap();
        assert_eq!((mode(&path), fs::read_to_string(&other).unwrap().as_str()), (0o600, "kept"));
    }
}
