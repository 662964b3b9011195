//! The directory of a copy, and what an earlier process has left in it.
//!
//! | file | content |
//! |---|---|
//! | `quipu-cache.db` | an ordinary SQLite database |
//! | `quipu-cache.label` | its [label](crate::label) |
//! | `quipu-cache.next` | a checkpoint that is being restored |
//! | `quipu-cache.damaged.db` | the last database that has not matched its label at a start |
//! | `quipu-cache.outdated.db` | the last intact one that a checkpoint has replaced, because the log was trimmed |
//! | `quipu-cache.import-…` | the source of a running import |
//! | `quipu-cache.lock` | nothing: the running copy locks it |
//!
//! The *label* says which log and offset the database belongs to, and what its checksum is. Changes of the two files
//! are not synced. After a crash they may not match, and the next start treats that as damage.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quipu_sdk::{LogName, Offset, ResyncPosition};

use crate::error::Error;
use crate::label::{self, Label};
use crate::pages::{Hashes, size_of_pages};

const DATABASE_FILE: &str = "quipu-cache.db";
const READ_BUFFER_BYTES: usize = 1 << 20;

/// The database in the directory of a copy that does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalCopy {
    /// Path of the file, which is an ordinary SQLite database.
    pub path: PathBuf,
    /// Name of its log.
    pub log: LogName,
    /// The cluster, the id of the log, and the offset of the first record that the file lacks.
    pub position: ResyncPosition,
    /// True if the file has exactly the pages that the records before `position` produce. False after damage, and after
    /// a crash in the middle of a write.
    pub is_intact: bool,
}

/// A locked directory.
pub(crate) struct Directory {
    database: PathBuf,
    lock: File,
}

/// The content of a directory at the start.
pub(crate) enum Found {
    /// No database, or an empty one.
    Nothing,
    /// A database with its label, and the hashes of its pages. The hashes are `None` if the file does not match the
    /// label.
    Labelled(Label, Option<Hashes>),
    /// A database of unknown origin.
    Unlabelled,
}

impl LocalCopy {
    /// Reads and checks the database in `directory`, without a cluster. Returns `None` if it has none with a label.
    ///
    /// After the loss of a cluster, choose the intact copy with the highest offset, and
    /// [import](crate::Database::import) its file.
    pub fn inspect(directory: impl AsRef<Path>) -> Result<Option<Self>, Error> {
        let path = directory.as_ref().join(DATABASE_FILE);
        match find(&path).map_err(|error| Error::of_file(&path, error))? {
            Found::Labelled(Label { log, position, .. }, hashes) => {
                Ok(Some(Self { path, log, position, is_intact: hashes.is_some() }))
            }
            Found::Nothing | Found::Unlabelled => Ok(None),
        }
    }

    /// Inspects the directory of `file`, if that is the database of a copy.
    pub(crate) fn of_file(file: &Path) -> Result<Option<Self>, Error> {
        match file.parent() {
            Some(directory) if file.ends_with(DATABASE_FILE) => Self::inspect(directory),
            _ => Ok(None),
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing the file is not enough. A child process that another thread is starting has the file open too, and
        // would keep the lock until it executes its program.
        let _ = self.lock.unlock();
    }
}

impl Directory {
    /// Locks `directory` for this process, creating it if it is missing. Removes the files of interrupted imports.
    pub(crate) fn lock(directory: &Path) -> Result<Self, Error> {
        let database =
            std::path::absolute(directory.join(DATABASE_FILE)).map_err(|error| Error::of_file(directory, error))?;
        let failed = |error| Error::of_file(&database, error);
        create_directory_of(&database).map_err(failed)?;
        let lock = private_file().create(true).open(database.with_extension("lock")).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::DirectoryInUse(directory.to_owned()),
            TryLockError::Error(error) => failed(error),
        })?;
        remove_leftovers_of_imports(directory).map_err(failed)?;
        Ok(Self { database, lock })
    }

    /// Path of the database file.
    pub(crate) fn database(&self) -> &Path {
        &self.database
    }

    /// Finds out what the directory contains. Reads the whole database to check it against its label.
    pub(crate) fn find(&self) -> Result<Found, Error> {
        find(&self.database).map_err(|error| Error::of_file(&self.database, error))
    }

    /// Renames the database to a name with `number`, which no copy will ever touch. Returns the new path.
    pub(crate) fn set_aside(&self, number: u64) -> Result<PathBuf, Error> {
        let path = self.database.with_extension(format!("unknown-{number:016x}.db"));
        fs::rename(&self.database, &path).map_err(|error| Error::of_file(&self.database, error))?;
        Ok(path)
    }

    /// Keeps the damaged database as `quipu-cache.damaged.db`, so that the rebuild does not erase it.
    pub(crate) fn keep_damaged(&self) -> io::Result<()> {
        self.remove("damaged.db")?;
        let path = self.database.with_extension("damaged.db");
        if fs::hard_link(&self.database, &path).is_err() {
            // Not every file system has links.
            fs::copy(&self.database, &path)?;
        }
        Ok(())
    }

    /// Removes the file with `extension`, if there is one.
    pub(crate) fn remove(&self, extension: &str) -> io::Result<()> {
        match fs::remove_file(self.database.with_extension(extension)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Creates an empty file beside the database, in place of an earlier one.
    pub(crate) fn create_file(&self, extension: &str) -> io::Result<File> {
        // A cleaner of temporary files may have removed the directory.
        create_directory_of(&self.database)?;
        // An existing file may have other permissions, or be a link.
        self.remove(extension)?;
        private_file().create_new(true).open(self.database.with_extension(extension))
    }

    /// Renames the file with the extension `from`.
    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.database.with_extension(from), self.database.with_extension(to))
    }
}

/// Options for a file that only its owner can read.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}

fn remove_leftovers_of_imports(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("quipu-cache.import-") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn create_directory_of(file: &Path) -> io::Result<()> {
    let Some(directory) = file.parent() else { return Ok(()) };
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn find(database: &Path) -> io::Result<Found> {
    let bytes = match fs::symlink_metadata(database) {
        Ok(metadata) if metadata.is_file() => metadata.len(),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => return Ok(Found::Nothing),
    };
    // The empty database has one page.
    let has_content = bytes > size_of_pages(1);
    let label = match read_label(&database.with_extension("label"))? {
        Some(label) if has_content || label.position.next > Offset::ZERO => label,
        None if has_content => return Ok(Found::Unlabelled),
        Some(_) | None => return Ok(Found::Nothing),
    };
    let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, File::open(database)?);
    // A file that is too short, or cannot be read, counts as damaged.
    let hashes = Hashes::of_stream(&mut input, label.summary.pages, &mut io::sink()).ok();
    let is_intact = |hashes: &Hashes| hashes.summary() == label.summary && bytes == size_of_pages(label.summary.pages);
    let hashes = hashes.filter(is_intact);
    Ok(Found::Labelled(label, hashes))
}

fn read_label(path: &Path) -> io::Result<Option<Label>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(label::FILE_BYTES as u64).read_to_end(&mut bytes)?;
    Label::decode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_with_its_directory_although_a_child_process_has_inherited_the_file() {
        let files = tempfile::tempdir().unwrap();
        let directory = Directory::lock(files.path()).unwrap();
        let _inherited = directory.lock.try_clone().unwrap();

        drop(directory);

        assert!(Directory::lock(files.path()).is_ok());
    }
}
