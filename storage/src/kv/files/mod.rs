//! A [`Kv`] in a directory: what all engines share, above all the recovery from their failures.
//!
//! An engine that refuses writes is opened again once the disk accepts them. One whose files cannot be read
//! is replaced by an empty one, as are the files of the other engine.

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

/// Number of rows after which a read of all data calls `meanwhile`.
const ROWS_AT_ONCE: usize = 16_384;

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
    engine: RwLock<Status<E>>,
    counters: E::Counters,
    failed: AtomicBool,
    losses: AtomicU64,
}

enum Status<E> {
    Open(E),
    /// Its files could not be opened again.
    Down(KvError),
    Closed,
}

impl<E: Engine> FileKv<E> {
    /// Opens the store at `path`, and creates it if there is none. No other process may use it. If its files cannot
    /// be opened, they are moved to a directory with the extension `damaged`, and the store starts empty.
    ///
    /// # Errors
    /// If no new store can be created either.
    pub fn open(path: &Path) -> Result<Self, KvError> {
        if path.join(E::FOREIGN_FILE).exists() {
            tracing::info!("the metadata has the format of another engine: rebuilding it from the journal");
            put_aside(path).and_then(fs::remove_dir_all).map_err(failed("remove the files of another engine"))?;
        }
        let counters = E::Counters::default();
        let engine = RwLock::new(Status::Open(open_or_put_aside(path, || E::open(path, &counters))?));
        Ok(Self { path: path.to_owned(), engine, counters, failed: AtomicBool::new(false), losses: AtomicU64::new(0) })
    }

    /// Calls [`open`](Self::open), and has the signature of [`OpenKv`].
    ///
    /// # Errors
    /// If no new store can be created.
    pub fn open_shared(path: &Path) -> Result<Arc<dyn Kv>, KvError> {
        Ok(Arc::new(Self::open(path)?))
    }

    /// Runs `act` on the engine, and notes whether the engine has failed.
    fn with_engine<T>(&self, act: impl FnOnce(&E) -> Result<T, KvError>) -> Result<T, KvError> {
        let engine = self.engine.read();
        match &*engine {
            Status::Open(engine) => {
                let outcome = act(engine);
                if matches!(outcome, Err(KvError::Engine { .. })) {
                    self.failed.store(true, Ordering::Relaxed);
                }
                outcome
            }
            Status::Down(error) => Err(error.clone()),
            Status::Closed => Err(KvError::Closed),
        }
    }

    /// Returns whether all data of the engine can be read; `None` if the engine is not
    /// open.
    fn is_readable(&self, meanwhile: &dyn Fn()) -> Option<bool> {
        match self.with_engine(|engine| read_all(engine, meanwhile)) {
            Err(KvError::Closed) => None,
            Err(_) if !self.is_open() => None,
            read => Some(read.is_ok()),
        }
    }

    fn is_open(&self) -> bool {
        matches!(&*self.engine.read(), Status::Open(_))
    }
}

/// Opens the store at `path`, or a new one in its place. If neither can be opened, as on
/// a full disk, the files stay: they may be intact.
fn open_or_put_aside<T>(path: &Path, open: impl Fn() -> Result<T, KvError>) -> Result<T, KvError> {
    let error = match open() {
        Ok(store) => return Ok(store),
        Err(error) => error,
    };
    let Ok(aside) = put_aside(path) else { return Err(error) };
    let opened = open();
    if opened.is_ok() {
        let aside = aside.display();
        tracing::warn!(%error, %aside, "the metadata cannot be opened: rebuilding it from the journal");
    } else {
        // If this fails, the next start begins with an empty store.
        let _ = fs::remove_dir_all(path);
        let _ = fs::rename(&aside, path);
    }
    opened
}

/// Moves the files at `path` aside, replacing those that were moved before.
fn put_aside(path: &Path) -> io::Result<PathBuf> {
    let aside = path.with_extension("damaged");
    match fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::rename(path, &aside).map(|()| aside),
    }
}

/// Fails if anything cannot be read. Calls `meanwhile` after each [`ROWS_AT_ONCE`].
fn read_all(engine: &impl Engine, meanwhile: &dyn Fn()) -> Result<(), KvError> {
    for (row, read) in engine.check_rows().zip(1_usize..) {
        row?;
        if read.is_multiple_of(ROWS_AT_ONCE) {
            meanwhile();
        }
    }
    Ok(())
}

/// Fails if a file cannot be created beside `path`, written and synced.
fn probe_disk(path: &Path) -> io::Result<()> {
    let probe = path.with_extension("probe");
    let mut file = File::create(&probe)?;
    let written = file.write_all(&vec![0; PROBE_BYTES]).and_then(|()| file.sync_all());
    written.and(fs::remove_file(&probe))
}

impl<E: Engine> Kv for FileKv<E> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.with_engine(|engine| engine.get(space, key))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError> {
        self.with_engine(|engine| if start < end { engine.scan(space, start, end, limit) } else { Ok(Vec::new()) })
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError> {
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
        self.failed.load(Ordering::Relaxed)
    }

    fn reopen(&self, meanwhile: &dyn Fn()) -> Result<(), KvError> {
        if !self.has_failed() {
            return Ok(());
        }
        let accepts_writes = self.with_engine(E::check_writable).is_ok();
        if !accepts_writes {
            // The engine still serves reads, so it stays open until a new one can replace
            // it.
            probe_disk(&self.path).map_err(failed("create a file"))?;
        }
        let is_readable = self.is_readable(meanwhile);
        if accepts_writes && is_readable == Some(true) {
            // The cause is gone, such as a full disk or too many open files.
            self.failed.store(false, Ordering::Relaxed);
            return Ok(());
        }
        let mut engine = self.engine.write();
        if matches!(*engine, Status::Closed) {
            return Err(KvError::Closed);
        }
        // Closed first: it holds a lock on its files.
        *engine = Status::Down(KvError::Lost);
        if is_readable == Some(false) {
            put_aside(&self.path).map_err(failed("move its files aside"))?;
        }
        match open_or_put_aside(&self.path, || E::open(&self.path, &self.counters)) {
            Ok(opened) => *engine = Status::Open(opened),
            Err(error) => {
                *engine = Status::Down(error.clone());
                return Err(error);
            }
        }
        // Counted under the lock, before any write can depend on lost rows.
        self.losses.fetch_add(1, Ordering::Relaxed);
        self.failed.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    fn close(&self) -> Result<(), KvError> {
        self.flush()?;
        let mut engine = self.engine.write();
        match std::mem::replace(&mut *engine, Status::Closed) {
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
