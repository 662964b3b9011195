//! RocksDB as a [`Kv`]; the only file that names it.
//!
//! ```text
//!   write ──► memtables of three column families, no log ──atomic flush──► files
//! ```
//!
//! There is no write-ahead log: changes that a crash undoes are rebuilt from the journal.
//! With atomic flushes the remaining state is a prefix of the batches across all spaces,
//! not a separate prefix of each. Buffers are small because metadata is small: the memory
//! is worth more in the page cache and in the journal's tail cache.
//!
//! After a failed flush or compaction RocksDB refuses writes permanently, unless the
//! reason was a full disk, and still serves reads. It is opened again once the disk
//! accepts writes.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rocksdb::statistics::{StatsLevel, Ticker};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, Direction, FlushOptions,
    IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions,
};

use super::{Batch, Change, Kv, KvError, Space};

/// Maximum size of all spaces' memtables together, in bytes. Reaching it causes a flush;
/// the journal's seals usually do so earlier.
const MEMTABLE_BYTES: usize = 16 * 1024 * 1024;

/// Maximum size of cached blocks, indexes and filters, in bytes.
const BLOCK_CACHE_BYTES: usize = 32 * 1024 * 1024;

/// Size from which a value is stored outside the tables, in bytes. A block with the catalog of many
/// logs would exceed the cache, and each read of a nearby key would decompress it again.
const MIN_BLOB_BYTES: u64 = 64 * 1024;

/// Threads for flushes and compactions.
const BACKGROUND_JOBS: i32 = 2;

/// Maximum number of open files.
const OPEN_FILES: i32 = 256;

/// RocksDB's own text log: number of files that are kept, and the size of each in bytes.
const INFO_LOGS: usize = 2;
const INFO_LOG_BYTES: usize = 1024 * 1024;

/// Number of rows after which a read of all data calls `meanwhile`.
const ROWS_AT_ONCE: usize = 16_384;

/// Size of a test file, in bytes. The disk must accept it before the engine is opened
/// again.
const PROBE_BYTES: usize = 256 * 1024;

/// A [`Kv`] over RocksDB.
pub struct RocksKv {
    path: PathBuf,
    engine: RwLock<Engine>,
    /// Options that hold the engine's counters.
    options: Options,
    failed: AtomicBool,
    losses: AtomicU64,
}

enum Engine {
    Open(DB),
    /// Its files could not be opened again.
    Down(KvError),
    Closed,
}

impl RocksKv {
    /// Opens the store at `path`, and creates it if there is none.
    ///
    /// # Errors
    /// If the engine cannot open the existing files. They are a cache of the journal:
    /// they can be removed, and are rebuilt by a scan.
    pub fn open(path: &Path) -> Result<Self, KvError> {
        let options = database_options();
        let engine = open_engine(path, &options)?;
        Ok(Self::from_engine(path, options, engine))
    }

    /// Opens the store at `path`. If its files cannot be opened, they are moved to a
    /// directory with the extension `damaged`, and the store starts empty.
    ///
    /// # Errors
    /// If no new store can be created either.
    pub fn open_or_recreate(path: &Path) -> Result<Self, KvError> {
        let options = database_options();
        let engine = open_or_put_aside(path, || open_engine(path, &options))?;
        Ok(Self::from_engine(path, options, engine))
    }

    fn from_engine(path: &Path, options: Options, engine: DB) -> Self {
        Self {
            path: path.to_owned(),
            engine: RwLock::new(Engine::Open(engine)),
            options,
            failed: AtomicBool::new(false),
            losses: AtomicU64::new(0),
        }
    }

    /// Runs `act` on the engine, and notes whether the engine has failed.
    fn with_engine<T>(&self, act: impl FnOnce(&DB) -> Result<T, KvError>) -> Result<T, KvError> {
        let engine = self.engine.read();
        match &*engine {
            Engine::Open(engine) => act(engine).inspect_err(|error| {
                if matches!(error, KvError::Engine { .. }) {
                    self.failed.store(true, Ordering::Relaxed);
                }
            }),
            Engine::Down(error) => Err(error.clone()),
            Engine::Closed => Err(KvError::Closed),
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
        matches!(&*self.engine.read(), Engine::Open(_))
    }
}

fn open_engine(path: &Path, options: &Options) -> Result<DB, KvError> {
    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    let spaces = Space::ALL.map(|space| ColumnFamilyDescriptor::new(space.name(), space_options(&cache)));
    DB::open_cf_descriptors(options, path, spaces).map_err(failed("open its files"))
}

/// Opens the store at `path`, or a new one in its place. If neither can be opened, as on
/// a full disk, the files stay: they may be intact.
fn open_or_put_aside<T>(path: &Path, open: impl Fn() -> Result<T, KvError>) -> Result<T, KvError> {
    open().or_else(|error| {
        let aside = put_aside(path).map_err(|_| error.clone())?;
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
    })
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
fn read_all(engine: &DB, meanwhile: &dyn Fn()) -> Result<(), KvError> {
    for space in Space::ALL {
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        let pairs = engine.iterator_cf_opt(space_of(engine, space), read_options, IteratorMode::Start);
        for (pair, read) in pairs.zip(1_usize..) {
            pair.map_err(failed("read what it holds"))?;
            if read.is_multiple_of(ROWS_AT_ONCE) {
                meanwhile();
            }
        }
    }
    Ok(())
}

/// Fails as long as the engine accepts no writes.
fn write_nothing(engine: &DB) -> Result<(), KvError> {
    engine.put_opt("", "", &unlogged()).map_err(failed("write a key"))
}

/// Fails if a file cannot be created beside `path`, written and synced.
fn probe_disk(path: &Path) -> io::Result<()> {
    let probe = path.with_extension("probe");
    let mut file = File::create(&probe)?;
    let written = file.write_all(&vec![0; PROBE_BYTES]).and_then(|()| file.sync_all());
    written.and(fs::remove_file(&probe))
}

fn unlogged() -> WriteOptions {
    let mut unlogged = WriteOptions::default();
    unlogged.disable_wal(true);
    unlogged
}

fn database_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);
    options.set_db_write_buffer_size(MEMTABLE_BYTES);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_max_open_files(OPEN_FILES);
    options.set_keep_log_file_num(INFO_LOGS);
    options.set_max_log_file_size(INFO_LOG_BYTES);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options
}

fn space_options(cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_write_buffer_size(MEMTABLE_BYTES / 4);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(MIN_BLOB_BYTES);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_enable_blob_gc(true);
    options
}

fn space_of(engine: &DB, space: Space) -> &ColumnFamily {
    engine.cf_handle(space.name()).expect("every space was opened")
}

fn failed<E: Error + Send + Sync + 'static>(operation: &'static str) -> impl FnOnce(E) -> KvError {
    move |source| KvError::Engine { operation, source: Arc::new(source) }
}

impl Kv for RocksKv {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.with_engine(|engine| {
            let value = engine.get_pinned_cf(space_of(engine, space), key).map_err(failed("read a key"))?;
            Ok(value.map(|value| Bytes::copy_from_slice(&value)))
        })
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        self.with_engine(|engine| {
            if start >= end {
                return Ok(Vec::new());
            }
            let mut read_options = ReadOptions::default();
            read_options.set_iterate_upper_bound(end);
            let from = IteratorMode::From(start, Direction::Forward);
            let pairs = engine.iterator_cf_opt(space_of(engine, space), read_options, from).take(limit);
            pairs.map(|pair| pair.map(shared).map_err(failed("scan a range"))).collect()
        })
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError> {
        self.with_engine(|engine| {
            if lower > key {
                return Ok(None);
            }
            let mut read_options = ReadOptions::default();
            read_options.set_iterate_lower_bound(lower);
            let from = IteratorMode::From(key, Direction::Reverse);
            let pair = engine.iterator_cf_opt(space_of(engine, space), read_options, from).next();
            pair.map(|pair| pair.map(shared).map_err(failed("find a key"))).transpose()
        })
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        self.with_engine(|engine| {
            batch.check_losses(self.losses())?;
            let mut changes = WriteBatch::default();
            for change in batch.changes() {
                match change {
                    Change::Put { space, key, value } => changes.put_cf(space_of(engine, *space), key, value),
                    Change::Delete { space, key } => changes.delete_cf(space_of(engine, *space), key),
                    Change::DeleteRange { space, start, end } => {
                        changes.delete_range_cf(space_of(engine, *space), start, end);
                    }
                }
            }
            engine.write_opt(changes, &unlogged()).map_err(failed("write a batch"))
        })
    }

    fn flush(&self) -> Result<(), KvError> {
        self.with_engine(|engine| {
            let spaces = Space::ALL.map(|space| space_of(engine, space));
            engine.flush_cfs_opt(&spaces.each_ref(), &FlushOptions::default()).map_err(failed("flush"))
        })
    }

    fn bytes_written(&self) -> u64 {
        [Ticker::FlushWriteBytes, Ticker::CompactWriteBytes]
            .map(|bytes| self.options.get_ticker_count(bytes))
            .iter()
            .sum()
    }

    fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    fn reopen(&self, meanwhile: &dyn Fn()) -> Result<(), KvError> {
        if !self.has_failed() {
            return Ok(());
        }
        let accepts_writes = self.with_engine(write_nothing).is_ok();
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
        if matches!(*engine, Engine::Closed) {
            return Err(KvError::Closed);
        }
        // Closed first: it holds a lock on its files.
        *engine = Engine::Down(KvError::Lost);
        if is_readable == Some(false) {
            put_aside(&self.path).map_err(failed("move its files aside"))?;
        }
        match open_or_put_aside(&self.path, || open_engine(&self.path, &self.options)) {
            Ok(opened) => *engine = Engine::Open(opened),
            Err(error) => {
                *engine = Engine::Down(error.clone());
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
        match std::mem::replace(&mut *engine, Engine::Closed) {
            Engine::Open(engine) => {
                engine.cancel_all_background_work(true);
                Ok(())
            }
            Engine::Down(error) => Err(error),
            Engine::Closed => Err(KvError::Closed),
        }
    }
}

fn shared((key, value): (Box<[u8]>, Box<[u8]>)) -> (Bytes, Bytes) {
    (key.into(), value.into())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::Ordering;

    use super::{Batch, Kv, KvError, ROWS_AT_ONCE, RocksKv, Space, open_or_put_aside};
    use crate::kv::conformance;

    fn open(directory: &tempfile::TempDir) -> RocksKv {
        RocksKv::open(directory.path()).unwrap()
    }

    fn put(kv: &RocksKv, key: &'static str) {
        let mut batch = Batch::new();
        Space::ALL.iter().for_each(|space| batch.put(*space, key, key));
        kv.write(batch).unwrap();
    }

    fn holds(kv: &RocksKv, key: &str) -> [bool; 3] {
        Space::ALL.map(|space| kv.get(space, key.as_bytes()).unwrap().is_some())
    }

    #[test]
    fn read_of_a_key_does_not_load_a_large_value_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let (kv, large) = (open(&directory), vec![7; 4 << 20]);
        let mut batch = Batch::new();
        batch.put(Space::State, "a", large.clone());
        batch.put(Space::State, "z", "small");
        kv.write(batch).unwrap();
        kv.flush().unwrap();
        assert_eq!(kv.scan(Space::State, b"aa", b"zz", 9).unwrap().len(), 1);
        let decompressed = kv.options.get_ticker_count(super::Ticker::BytesDecompressedTo);
        assert!(decompressed < 1 << 20, "{decompressed} bytes were decompressed");
        assert!(kv.get(Space::State, b"a").unwrap().is_some_and(|value| value == large));
    }

    #[test]
    fn store_passes_the_conformance_tests() {
        conformance::run_all(|| {
            let directory = tempfile::tempdir().unwrap();
            (open(&directory), directory)
        });
    }

    #[test]
    fn closed_or_flushed_data_survives() {
        let directory = tempfile::tempdir().unwrap();
        let kv = open(&directory);
        put(&kv, "closed");
        kv.close().unwrap();
        drop(kv);
        let kv = open(&directory);
        assert_eq!(holds(&kv, "closed"), [true; 3]);
        put(&kv, "flushed");
        kv.flush().unwrap();
        let (left, _copy) = crashed(&directory);
        assert_eq!(holds(&left, "flushed"), [true; 3]);
    }

    #[test]
    fn crash_loses_unflushed_writes_in_all_spaces() {
        let directory = tempfile::tempdir().unwrap();
        let kv = open(&directory);
        put(&kv, "flushed");
        kv.flush().unwrap();
        put(&kv, "unflushed");
        let (left, _copy) = crashed(&directory);
        assert_eq!((holds(&left, "flushed"), holds(&left, "unflushed")), ([true; 3], [false; 3]), "there is a log");
    }

    #[test]
    fn store_that_is_in_use_or_corrupt_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let kv = open(&directory);
        assert!(RocksKv::open(directory.path()).is_err());
        put(&kv, "a");
        kv.close().unwrap();
        std::fs::write(directory.path().join("CURRENT"), "nothing of the kind\n").unwrap();
        assert!(RocksKv::open(directory.path()).is_err());
    }

    #[test]
    fn store_that_refuses_writes_is_reopened_with_its_flushed_data() {
        let parent = tempfile::tempdir().unwrap();
        let (path, away) = (parent.path().join("metadata"), parent.path().join("away"));
        let kv = RocksKv::open(&path).unwrap();
        put(&kv, "flushed");
        kv.flush().unwrap();
        put(&kv, "unflushed");
        std::fs::rename(&path, &away).unwrap();
        let mut refused = Batch::new();
        refused.put(Space::State, "refused", "refused");
        assert!(kv.flush().is_err() && kv.write(refused).is_err() && kv.has_failed());
        assert_eq!(holds(&kv, "flushed"), [true; 3], "it still serves reads");
        std::fs::rename(&away, &path).unwrap();
        kv.reopen(&|| ()).unwrap();
        assert_eq!((kv.losses(), kv.has_failed()), (1, false));
        assert_eq!(holds(&kv, "flushed"), [true; 3]);
        put(&kv, "after");
        kv.flush().unwrap();
        assert_eq!(holds(&kv, "after"), [true; 3]);
    }

    #[test]
    fn other_work_continues_while_a_store_reads_all_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let kv = open(&directory);
        let mut rows = Batch::new();
        (0..2 * ROWS_AT_ONCE).for_each(|row| rows.put(Space::Index, row.to_be_bytes().to_vec(), "row"));
        kv.write(rows).unwrap();
        kv.failed.store(true, Ordering::Relaxed);
        let pauses = Cell::new(0);
        kv.reopen(&|| pauses.set(pauses.get() + 1)).unwrap();
        assert_eq!((pauses.get(), kv.has_failed()), (2, false));
    }

    #[test]
    fn store_with_damaged_files_is_replaced_by_an_empty_one() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("metadata");
        let kv = RocksKv::open(&path).unwrap();
        put(&kv, "flushed");
        kv.close().unwrap();
        drop(kv);
        for entry in std::fs::read_dir(&path).unwrap() {
            let file = entry.unwrap().path();
            if file.extension().is_some_and(|extension| extension == "sst") {
                // The first block holds the rows.
                let mut bytes = std::fs::read(&file).unwrap();
                bytes[..8].fill(0xAA);
                std::fs::write(&file, bytes).unwrap();
            }
        }
        let kv = RocksKv::open(&path).unwrap();
        assert!(kv.get(Space::State, b"flushed").is_err() && kv.has_failed());
        let mut late = Batch::new();
        late.expect_losses(kv.losses());
        kv.reopen(&|| ()).unwrap();
        assert_eq!(holds(&kv, "flushed"), [false; 3]);
        assert!(matches!(kv.write(late), Err(KvError::Lost)));
        put(&kv, "after");
        assert_eq!((holds(&kv, "after"), kv.has_failed()), ([true; 3], false));
        assert!(path.with_extension("damaged").exists(), "it was removed");
    }

    #[test]
    fn files_are_kept_if_no_new_store_can_be_created() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("metadata");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("CURRENT"), "whole").unwrap();
        let on_a_full_disk = || {
            let _ = std::fs::create_dir(&path);
            Err::<(), _>(KvError::Lost)
        };
        assert!(open_or_put_aside(&path, on_a_full_disk).is_err());
        assert_eq!(std::fs::read(path.join("CURRENT")).unwrap(), b"whole");
    }

    /// The store as the next process finds it if this one is killed now: a
    /// copy of its files, since the open one keeps its lock.
    fn crashed(directory: &tempfile::TempDir) -> (RocksKv, tempfile::TempDir) {
        let copy = tempfile::tempdir().unwrap();
        for entry in std::fs::read_dir(directory.path()).unwrap() {
            let entry = entry.unwrap();
            std::fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
        (open(&copy), copy)
    }
}
