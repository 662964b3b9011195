//! The local database file, which contains exactly the committed groups before an offset of the log.
//!
//! A *group* is a set of transactions that the log commits together. SQLite reads the file under a shared lock, and
//! groups are written to it under the exclusive lock.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use quipu_sdk::{LogName, Offset, ResyncPosition};
use tokio::sync::watch;

use crate::directory::{Directory, private_file};
use crate::error::{Error, invalid};
use crate::label::Label;
use crate::limits::{IDLE_READERS, PAGE_BYTES};
use crate::pages::{Hashes, PageHash, Pages, Summary};
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::snapshot::Snapshot;

const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// The database file of a copy, with its label.
pub(crate) struct DatabaseFile {
    directory: Directory,
    log: LogName,
    content: RwLock<Content>,
    /// The file of the label, once this process has written one.
    label: Mutex<Option<File>>,
    damage: Arc<Damage>,
}

/// The known damage of the present file.
#[derive(Default)]
struct Damage {
    /// `Some` while the present file is known to be damaged. Each damaged file gets a new number, counting from 1, so
    /// that a watcher can tell one case of damage from the next.
    present: watch::Sender<Option<u64>>,
    /// Number of files that were found damaged so far.
    count: AtomicU64,
}

/// State of the file between two changes.
pub(crate) struct Content {
    pub(crate) pages: Arc<Pages>,
    /// Offset of the first record that is not applied; `None` after a change has failed halfway.
    next: Option<Offset>,
    /// Connections that later reads can reuse. Each change of the file drops them.
    idle_readers: Mutex<Vec<Sandbox>>,
    /// The snapshots that may still need the old content of pages.
    snapshots: Mutex<Vec<Weak<Snapshot>>>,
}

/// A second file, which is to replace the database.
pub(crate) struct Staged {
    file: File,
    hashes: Hashes,
}

impl DatabaseFile {
    /// Creates an empty database in `directory`, in place of whatever it has.
    pub(crate) fn create(directory: Directory, log: LogName) -> Result<Self, Error> {
        let create = || {
            directory.create_file("label")?;
            let mut file = directory.create_file("db")?;
            let hashes = Hashes::of_stream(&mut &empty_database()[..], 1, &mut file)?;
            Ok((file, hashes))
        };
        let (file, hashes) = create().map_err(|error: io::Error| Error::of_file(directory.database(), error))?;
        Ok(Self::new(directory, log, file, hashes, Offset::ZERO))
    }

    /// Opens the database that has `label`. Without `hashes` it is damaged, and none of its pages can be read.
    pub(crate) fn open(directory: Directory, label: Label, hashes: Option<Hashes>) -> Result<Self, Error> {
        let path = directory.database();
        let file = private_file().open(path).map_err(|error| Error::of_file(path, error))?;
        let is_damaged = hashes.is_none();
        let opened = Self::new(directory, label.log, file, hashes.unwrap_or_default(), label.position.next);
        if is_damaged {
            opened.content.read().pages.retire();
            opened.damage.record();
        }
        Ok(opened)
    }

    fn new(directory: Directory, log: LogName, file: File, hashes: Hashes, next: Offset) -> Self {
        let damage = Arc::default();
        let content = RwLock::new(Content::new(Staged { file, hashes }, next, &damage));
        Self { directory, log, content, label: Mutex::default(), damage }
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.database()
    }

    /// Returns a watch of the damage of the present file: a new number for each file that is found damaged.
    pub(crate) fn damage(&self) -> watch::Receiver<Option<u64>> {
        self.damage.present.subscribe()
    }

    /// Keeps the file unchanged while the guard exists. Also returns the offset of the next record.
    pub(crate) fn hold(&self) -> Result<(RwLockReadGuard<'_, Content>, Offset), Error> {
        let content = self.content.read();
        let torn_error =
            || Error::of_file(self.path(), invalid("a write has failed: open the database again".to_owned()));
        let next = content.next.ok_or_else(torn_error)?;
        Ok((content, next))
    }

    /// Writes the records of whole groups, after which the file is at `next`. Returns its summary.
    ///
    /// # Errors
    /// Fails if a write does, or if a group's pages do not give the checksum that the group names. Such a group changes
    /// nothing, but the groups before it stay written.
    pub(crate) fn write(&self, records: &[Record], next: Offset) -> io::Result<Summary> {
        let mut content = self.content.write();
        for group in records.split_inclusive(|record| record.commit().is_some()) {
            content.write_group(group)?;
        }
        content.next = Some(next);
        Ok(content.pages.summary())
    }

    /// Writes a second file from `input`, for [`replace`](Self::replace). Reads continue meanwhile.
    pub(crate) fn stage(&self, input: &mut dyn Read, pages: u32) -> io::Result<Staged> {
        if self.must_keep(&self.content.read()) {
            // The present file will be renamed to `outdated.db`. Remove the previous one now, so that the disk needs
            // room for only two databases.
            self.directory.remove("outdated.db")?;
        }
        let file = self.directory.create_file("next")?;
        let mut output = BufWriter::with_capacity(WRITE_BUFFER_BYTES, &file);
        let written = Hashes::of_stream(input, pages, &mut output);
        let flushed = if written.is_ok() { output.flush() } else { Ok(()) };
        drop(output);
        match (written, flushed) {
            (Ok(hashes), Ok(())) => Ok(Staged { file, hashes }),
            (Err(error), _) | (_, Err(error)) => {
                // The file may have filled the disk. The first error is the one to report.
                let _ = self.directory.remove("next");
                Err(error)
            }
        }
    }

    /// Returns true if the file must be kept under another name when a checkpoint replaces it.
    ///
    /// That holds for an intact file with transactions. Such a file is replaced only if the log was trimmed past it. It
    /// is then impossible to check that the log has the file's transactions.
    fn must_keep(&self, content: &Content) -> bool {
        content.next > Some(Offset::ZERO) && self.damage.present.borrow().is_none() && self.path().exists()
    }

    /// Makes the `staged` file the database, at the offset `next`.
    pub(crate) fn replace(&self, staged: Staged, next: Offset) -> io::Result<()> {
        let mut content = self.content.write();
        if self.must_keep(&content) {
            self.directory.rename("db", "outdated.db")?;
            let path = self.path().with_extension("outdated.db");
            tracing::warn!(path = %path.display(), "a checkpoint replaces the local database: delete this file unless the cluster was rolled back");
        }
        self.directory.rename("next", "db")?;
        content.pages.retire();
        *content = Content::new(staged, next, &self.damage);
        self.damage.present.send_replace(None);
        // The event that has damaged the database may have removed the label's file too. Dropping the handle makes the
        // next write create it again.
        self.label.lock().take();
        Ok(())
    }

    /// Records that the file has `summary` at `position`.
    pub(crate) fn write_label(&self, position: ResyncPosition, summary: Summary) -> io::Result<()> {
        let bytes = Label { log: self.log.clone(), position, summary }.encode();
        let mut label = self.label.lock();
        if let Some(file) = &*label {
            return file.write_all_at(&bytes, 0);
        }
        // The file is synced only once: after a loss of power, the label may be outdated, but it still names the log.
        let file = self.directory.create_file("label-next")?;
        file.write_all_at(&bytes, 0)?;
        file.sync_all()?;
        self.directory.rename("label-next", "label")?;
        *label = Some(file);
        Ok(())
    }
}

impl Damage {
    fn record(&self) {
        let number = self.count.fetch_add(1, Ordering::SeqCst) + 1;
        self.present.send_replace(Some(number));
    }
}

impl Staged {
    pub(crate) fn summary(&self) -> Summary {
        self.hashes.summary()
    }
}

impl Content {
    fn new(Staged { file, hashes }: Staged, next: Offset, damage: &Arc<Damage>) -> Self {
        let damage = Arc::clone(damage);
        let pages = Arc::new(Pages::new(file, hashes, move || damage.record()));
        Self { pages, next: Some(next), idle_readers: Mutex::default(), snapshots: Mutex::default() }
    }

    /// Returns a connection for reads that an earlier read has left.
    pub(crate) fn take_reader(&self) -> Option<Sandbox> {
        self.idle_readers.lock().pop()
    }

    /// Keeps `reader` until the next change of the file.
    pub(crate) fn keep_reader(&self, reader: Sandbox) {
        let mut idle = self.idle_readers.lock();
        if idle.len() < IDLE_READERS {
            idle.push(reader);
        }
    }

    /// Returns the present content, in constant time.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        let snapshot = Arc::new(Snapshot::new(Arc::clone(&self.pages)));
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.push(Arc::downgrade(&snapshot));
        snapshot
    }

    /// Writes the pages of one group.
    ///
    /// 1. Check that they lead to the checksum which the group names.
    /// 2. Give each snapshot the old content of the pages that change.
    /// 3. Write the pages. Until that has succeeded, the file counts as torn.
    fn write_group(&mut self, group: &[Record]) -> io::Result<()> {
        let after = group.last().and_then(Record::commit).expect("the last record of a group commits it");
        let pages = || group.iter().flat_map(Record::pages);
        let changed: Vec<PageHash> = pages().map(|(number, page)| PageHash::of(number, page)).collect();
        let checksum = self.pages.with_hashes(|hashes| hashes.checksum_after(after.pages, &changed))?;
        if checksum != after.checksum {
            return Err(invalid(format!(
                "a commit leads to the checksum {checksum:016x}, and names {:016x}: the local file is of another history \
                 than the log, and was left unchanged",
                after.checksum
            )));
        }

        let next = self.next.take();
        self.idle_readers.lock().clear();
        self.preserve_for_snapshots(&changed, after);
        self.pages.write(pages(), &changed, after)?;
        self.next = next;
        Ok(())
    }

    /// Lets each snapshot keep the pages that are about to be `changed`, or removed by the size `after` the change.
    fn preserve_for_snapshots(&self, changed: &[PageHash], after: Summary) {
        let snapshots: Vec<_> = self.snapshots.lock().iter().filter_map(Weak::upgrade).collect();
        for snapshot in snapshots {
            for page in changed {
                snapshot.preserve(page.number);
            }
            for removed_position in after.pages..self.pages.summary().pages {
                snapshot.preserve(removed_position + 1);
            }
        }
    }
}

/// Returns the database at offset 0: no table, UTF-8, a rollback journal. It is part of the log's format, so that it
/// must not depend on the version of SQLite. See <https://sqlite.org/fileformat2.html#the_database_header>.
pub(crate) fn empty_database() -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    page[..24].copy_from_slice(b"SQLite format 3\0\x10\x00\x01\x01\x00\x40\x20\x20");
    // These are the change counter, the size in pages, the schema format, the text encoding, and the counter at which
    // the size is valid.
    for (at, number) in [(24, 1_u32), (28, 1), (44, 4), (56, 1), (92, 1)] {
        page[at..at + 4].copy_from_slice(&number.to_be_bytes());
    }
    // The schema table is a leaf without cells.
    page[100..108].copy_from_slice(b"\x0d\0\0\0\0\x10\0\0");
    page
}

#[cfg(test)]
impl DatabaseFile {
    pub(crate) fn empty_in(directory: &Path) -> Self {
        Self::create(Directory::lock(directory).unwrap(), "database".parse().unwrap()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn files_are_private_and_replace_links() {
        let parent = tempfile::tempdir().unwrap();
        let (directory, other) = (parent.path().join("new"), parent.path().join("other"));
        let mode = |path: &Path| fs::symlink_metadata(path).unwrap().permissions().mode() & 0o777;
        let path = DatabaseFile::empty_in(&directory).path().to_owned();
        assert_eq!([mode(&directory), mode(&path)], [0o700, 0o600]);

        fs::write(&other, "kept").unwrap();
        fs::remove_file(&path).unwrap();
        symlink(&other, &path).unwrap();
        DatabaseFile::empty_in(&directory);
        assert_eq!((mode(&path), fs::read_to_string(&other).unwrap().as_str()), (0o600, "kept"));
    }
}
