//! A [`Kv`] in a directory, with fjall or RocksDB as its engine. This module has what both share, above all the
//! recovery from their failures.
//!
//! The store can be rebuilt from the journal, so its files may be discarded. An engine that refuses writes is
//! opened again once the disk accepts them. Files that cannot be read, and files that the other engine has written,
//! are replaced by an empty store.

mod lsm;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use super::engine::{Engine, Row, failed};
use super::{Batch, Kv, KvError, Space};
use crate::disk::create_private_directory;

/// Number of rows between two calls of the progress callback, while all data is read.
const ROWS_PER_PROGRESS_CALL: usize = 16_384;

/// Size of a test file, in bytes. The disk must accept it before the engine is opened
/// again.
const PROBE_BYTES: usize = 256 * 1024;

/// A [`Kv`] over the LSM tree of fjall, which needs no C++ compiler.
pub type LsmKv = FileKv<lsm::Lsm>;

/// Opens the store in a directory with one engine. See [`FileKv::open`].
pub type OpenKv = fn(&Path) -> Result<Arc<dyn Kv>, KvError>;

/// A [`Kv`] in a directory.
pub struct FileKv<E: Engine> {
    path: PathBuf,
    status: RwLock<Status<E>>,
    counters: E::Counters,
    /// True from a failure of the engine until its recovery. It is only a hint to call [`Kv::reopen`], and guards
    /// no data, so relaxed ordering suffices.
    needs_reopen: AtomicBool,
    /// Number of times that the engine was replaced, each of which may have lost rows. It changes only under the
    /// write lock of `status`, which orders it with the writes.
    losses: AtomicU64,
}

/// Result of reading all rows of the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Readable,
    Unreadable,
    /// There is no open engine, so nothing is known about the files.
    NotOpen,
}

enum Status<E> {
    Open(E),
    /// The engine's files could not be opened again.
    Down(KvError),
    /// [`Kv::close`] was called.
    Closed,
}

impl<E: Engine> FileKv<E> {
    /// Opens the store at `path`, and creates it if there is none. No other process may use it.
    ///
    /// The store starts empty in two cases. Files that cannot be opened are moved to a directory with the extension
    /// `damaged`. Files of the other engine are deleted. In both cases, an earlier `damaged` directory is deleted.
    ///
    /// # Errors
    /// If the other engine's files cannot be deleted, or if no new store can be created.
    pub fn open(path: &Path) -> Result<Self, KvError> {
        if path.join(E::FOREIGN_FILE).exists() {
            tracing::info!("the metadata has the format of another engine: rebuilding it from the journal");
            let removed = put_aside(path).and_then(fs::remove_dir_all);
            removed.map_err(failed("remove the files of another engine"))?;
        }
        let counters = E::Counters::default();
        let engine = open_or_put_aside(path, || open_privately::<E>(path, &counters))?;
        let status = RwLock::new(Status::Open(engine));
        let needs_reopen = AtomicBool::new(false);
        Ok(Self { path: path.to_owned(), status, counters, needs_reopen, losses: AtomicU64::new(0) })
    }

    /// Calls [`open`](Self::open), and has the signature of [`OpenKv`].
    ///
    /// # Errors
    /// If no new store can be created.
    pub fn open_shared(path: &Path) -> Result<Arc<dyn Kv>, KvError> {
        Ok(Arc::new(Self::open(path)?))
    }

    /// Runs `act` on the engine. If the engine fails, records that it has to be opened again.
    fn with_engine<T>(&self, act: impl FnOnce(&E) -> Result<T, KvError>) -> Result<T, KvError> {
        let status = self.status.read();
        match &*status {
            Status::Open(engine) => {
                let outcome = act(engine);
                if matches!(outcome, Err(KvError::Engine { .. })) {
                    self.needs_reopen.store(true, Ordering::Relaxed);
                }
                outcome
            }
            Status::Down(error) => Err(error.clone()),
            Status::Closed => Err(KvError::Closed),
        }
    }

    /// Reads all rows, to find out if the engine's files are intact.
    fn check_health(&self, on_progress: &dyn Fn()) -> Health {
        match self.with_engine(|engine| read_all(engine, on_progress)) {
            Ok(()) => Health::Readable,
            Err(KvError::Closed) => Health::NotOpen,
            Err(_) if !self.is_open() => Health::NotOpen,
            Err(_) => Health::Unreadable,
        }
    }

    fn is_open(&self) -> bool {
        matches!(&*self.status.read(), Status::Open(_))
    }

    /// Drops the engine and opens a new one: on the same files, or on an empty store if they are unreadable.
    fn replace_engine(&self, health: Health) -> Result<(), KvError> {
        let mut status = self.status.write();
        if matches!(*status, Status::Closed) {
            return Err(KvError::Closed);
        }
        // This drops the old engine, which releases the lock on its files.
        *status = Status::Down(KvError::Lost);
        if health == Health::Unreadable {
            put_aside(&self.path).map_err(failed("move its files aside"))?;
        }
        match open_or_put_aside(&self.path, || open_privately::<E>(&self.path, &self.counters)) {
            Ok(opened) => *status = Status::Open(opened),
            Err(error) => {
                *status = Status::Down(error.clone());
                return Err(error);
            }
        }
        // Even intact files may lack unflushed writes. The loss is counted before the lock is released, so that a
        // batch which depends on lost rows is rejected.
        self.losses.fetch_add(1, Ordering::Relaxed);
        self.needs_reopen.store(false, Ordering::Relaxed);
        Ok(())
    }
}

/// Opens the engine at `path`. A new directory is closed to other users, which the engines would not see to.
fn open_privately<E: Engine>(path: &Path, counters: &E::Counters) -> Result<E, KvError> {
    // The directory usually exists. If it cannot be created, the engine fails too, and reports why.
    let _ = create_private_directory(path);
    E::open(path, counters)
}

/// Opens the store at `path`, or a new one in its place. If neither can be opened, as on
/// a full disk, the files stay: they may be intact.
fn open_or_put_aside<T>(path: &Path, open: impl Fn() -> Result<T, KvError>) -> Result<T, KvError> {
    let error = match open() {
        Ok(store) => return Ok(store),
        Err(error) => error,
    };
    // If the files cannot be moved, the error of opening them is the one that explains the failure.
    let Ok(aside) = put_aside(path) else { return Err(error) };
    let opened = open();
    if opened.is_ok() {
        let aside = aside.display();
        tracing::warn!(%error, %aside, "the metadata cannot be opened: rebuilding it from the journal");
    } else {
        // The original files are put back. If that fails, the next start begins with an empty store.
        let _ = fs::remove_dir_all(path);
        let _ = fs::rename(&aside, path);
    }
    opened
}

/// Moves the files at `path` aside, replacing those that were moved before.
fn put_aside(path: &Path) -> io::Result<PathBuf> {
    let aside = path.with_extension("damaged");
    if let Err(error) = fs::remove_dir_all(&aside)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    fs::rename(path, &aside)?;
    Ok(aside)
}

/// Reads every row, and fails if one cannot be read. Calls `on_progress` after each [`ROWS_PER_PROGRESS_CALL`]
/// rows.
fn read_all(engine: &impl Engine, on_progress: &dyn Fn()) -> Result<(), KvError> {
    for (row, rows_read) in engine.check_rows().zip(1_usize..) {
        row?;
        if rows_read.is_multiple_of(ROWS_PER_PROGRESS_CALL) {
            on_progress();
        }
    }
    Ok(())
}

/// Fails if a file cannot be created beside `path`, written and synced.
fn probe_disk(path: &Path) -> io::Result<()> {
    let probe = path.with_extension("probe");
    let mut file = File::create(&probe)?;
    let written = file.write_all(&vec![0; PROBE_BYTES]).and_then(|()| file.sync_all());
    let removed = fs::remove_file(&probe);
    written?;
    removed
}

impl<E: Engine> Kv for FileKv<E> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.with_engine(|engine| engine.get(space, key))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError> {
        // An engine must not get an empty range. `end` is exclusive.
        self.with_engine(|engine| if start < end { engine.scan(space, start, end, limit) } else { Ok(Vec::new()) })
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError> {
        // An engine must not get an empty range. Both bounds are inclusive.
        self.with_engine(|engine| if lower <= key { engine.last_before(space, lower, key) } else { Ok(None) })
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        self.with_engine(|engine| {
            batch.check_losses(self.losses())?;
            engine.write(batch.changes())
        })
    }

    fn flush(&self) -> Result<(), KvError> {
        self.with_engine(E::flush)
    }

    fn bytes_written(&self) -> u64 {
        E::bytes_written(&self.counters)
    }

    fn has_failed(&self) -> bool {
        self.needs_reopen.load(Ordering::Relaxed)
    }

    fn reopen(&self, on_progress: &dyn Fn()) -> Result<(), KvError> {
        if !self.has_failed() {
            return Ok(());
        }
        let accepts_writes = self.with_engine(E::check_writable).is_ok();
        if !accepts_writes {
            // The engine still serves reads, so it stays open until a new one can replace
            // it.
            probe_disk(&self.path).map_err(failed("create a file"))?;
        }
        let health = self.check_health(on_progress);
        if accepts_writes && health == Health::Readable {
            // The cause is gone, such as a full disk or too many open files.
            self.needs_reopen.store(false, Ordering::Relaxed);
            return Ok(());
        }
        self.replace_engine(health)
    }

    fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    fn close(&self) -> Result<(), KvError> {
        // If the flush fails, the engine stays open.
        self.flush()?;
        let mut status = self.status.write();
        match std::mem::replace(&mut *status, Status::Closed) {
            Status::Open(engine) => {
                engine.close();
                Ok(())
            }
            Status::Down(error) => Err(error),
            Status::Closed => Err(KvError::Closed),
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn files_are_kept_if_no_new_store_can_be_created() {
        let parent = tempdir().unwrap();
        let path = parent.path().join("metadata");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("CURRENT"), "whole").unwrap();
        let on_a_full_disk = || {
            let _ = fs::create_dir(&path);
            Err::<(), _>(KvError::Lost)
        };
        assert!(open_or_put_aside(&path, on_a_full_disk).is_err());
        assert_eq!(fs::read(path.join("CURRENT")).unwrap(), b"whole");
    }
}
