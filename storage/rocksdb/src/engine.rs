//! RocksDB as an [`Engine`]; the only file that names it.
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

use std::path::Path;

use bytes::Bytes;
use quipu_storage::kv::engine::{BLOCK_CACHE_BYTES, Engine, MEMTABLE_BYTES, MIN_BLOB_BYTES, OPEN_FILES, Row, failed};
use quipu_storage::kv::{Change, KvError, Space};
use rocksdb::statistics::{StatsLevel, Ticker};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, Direction, FlushOptions,
    IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions,
};

/// Threads for flushes and compactions.
const BACKGROUND_JOBS: i32 = 2;

/// RocksDB's own text log: number of files that are kept, and the size of each in bytes.
const INFO_LOGS: usize = 2;
const INFO_LOG_BYTES: usize = 1024 * 1024;

pub(crate) struct Rocks(DB);

/// Options that hold the engine's counters.
pub(crate) struct Statistics(Options);

impl Default for Statistics {
    fn default() -> Self {
        Self(database_options())
    }
}

impl Engine for Rocks {
    const FOREIGN_FILE: &str = "tables";
    type Counters = Statistics;

    fn open(path: &Path, Statistics(options): &Statistics) -> Result<Self, KvError> {
        let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
        let spaces = Space::ALL.map(|space| ColumnFamilyDescriptor::new(space.name(), space_options(&cache)));
        DB::open_cf_descriptors(options, path, spaces).map(Self).map_err(failed("open its files"))
    }

    fn bytes_written(Statistics(options): &Statistics) -> u64 {
        options.get_ticker_count(Ticker::FlushWriteBytes) + options.get_ticker_count(Ticker::CompactWriteBytes)
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        let value = self.0.get_pinned_cf(space_of(&self.0, space), key).map_err(failed("read a key"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError> {
        let mut read_options = ReadOptions::default();
        read_options.set_iterate_upper_bound(end);
        let from = IteratorMode::From(start, Direction::Forward);
        let pairs = self.0.iterator_cf_opt(space_of(&self.0, space), read_options, from).take(limit);
        pairs.map(|pair| pair.map(shared).map_err(failed("scan a range"))).collect()
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError> {
        let mut read_options = ReadOptions::default();
        read_options.set_iterate_lower_bound(lower);
        let from = IteratorMode::From(key, Direction::Reverse);
        let pair = self.0.iterator_cf_opt(space_of(&self.0, space), read_options, from).next();
        pair.map(|pair| pair.map(shared).map_err(failed("find a key"))).transpose()
    }

    fn write(&self, batch: &[Change]) -> Result<(), KvError> {
        let mut changes = WriteBatch::default();
        for change in batch {
            match change {
                Change::Put { space, key, value } => changes.put_cf(space_of(&self.0, *space), key, value),
                Change::Delete { space, key } => changes.delete_cf(space_of(&self.0, *space), key),
                Change::DeleteRange { space, start, end } => {
                    changes.delete_range_cf(space_of(&self.0, *space), start, end);
                }
            }
        }
        self.0.write_opt(changes, &unlogged()).map_err(failed("write a batch"))
    }

    fn flush(&self) -> Result<(), KvError> {
        let spaces = Space::ALL.map(|space| space_of(&self.0, space));
        self.0.flush_cfs_opt(&spaces.each_ref(), &FlushOptions::default()).map_err(failed("flush"))
    }

    fn check_writable(&self) -> Result<(), KvError> {
        // This writes to the default column family, which no space uses.
        self.0.put_opt("", "", &unlogged()).map_err(failed("write a key"))
    }

    fn check_rows(&self) -> impl Iterator<Item = Result<(), KvError>> {
        let rows = Space::ALL.into_iter().flat_map(|space| {
            let mut read_options = ReadOptions::default();
            read_options.fill_cache(false);
            self.0.iterator_cf_opt(space_of(&self.0, space), read_options, IteratorMode::Start)
        });
        rows.map(|row| row.map(drop).map_err(failed("read what it holds")))
    }

    fn close(self) {
        self.0.cancel_all_background_work(true);
    }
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
    options.set_max_open_files(OPEN_FILES.into());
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
    options.set_min_blob_size(MIN_BLOB_BYTES.into());
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_enable_blob_gc(true);
    options
}

fn space_of(engine: &DB, space: Space) -> &ColumnFamily {
    engine.cf_handle(space.name()).expect("every space was opened")
}

fn shared((key, value): (Box<[u8]>, Box<[u8]>)) -> (Bytes, Bytes) {
    (key.into(), value.into())
}

#[cfg(test)]
mod tests {
    use quipu_storage::kv::{Batch, LsmKv, OpenKv};

    use super::*;

    #[test]
    fn read_of_a_key_does_not_load_a_large_value_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let statistics = Statistics::default();
        let engine = Rocks::open(directory.path(), &statistics).unwrap();
        let large = vec![7; 4 << 20];
        let mut batch = Batch::new();
        batch.put(Space::State, "a", large.clone());
        batch.put(Space::State, "z", "small");
        engine.write(batch.changes()).unwrap();
        engine.flush().unwrap();
        assert_eq!(engine.scan(Space::State, b"aa", b"zz", 9).unwrap().len(), 1);
        let decompressed = statistics.0.get_ticker_count(Ticker::BytesDecompressedTo);
        assert!(decompressed < 1 << 20, "{decompressed} bytes were decompressed");
        assert!(engine.get(Space::State, b"a").unwrap().is_some_and(|value| value == large));
    }

    #[test]
    fn store_of_the_other_engine_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("metadata");
        let in_rust: OpenKv = LsmKv::open_shared;
        let rocksdb = crate::OPEN.unwrap();
        for open in [in_rust, rocksdb, in_rust, rocksdb] {
            let kv = open(&path).unwrap();
            assert_eq!(std::fs::read_dir(&parent).unwrap().count(), 1, "the other engine's files are left");
            let mut batch = Batch::new();
            for space in Space::ALL {
                assert_eq!(kv.get(space, b"flushed").unwrap(), None);
                batch.put(space, "flushed", "flushed");
            }
            kv.write(batch).unwrap();
            kv.close().unwrap();
        }
    }
}
