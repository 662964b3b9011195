//! Interface of an engine that keeps a [store in files](super::FileKv), and the limits that all engines share.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::{Change, KvError, Space};

/// Maximum size of all spaces' memtables together, in bytes. Reaching it causes a flush;
/// the journal's seals usually do so earlier.
pub const MEMTABLE_BYTES: usize = 16 * 1024 * 1024;

/// Maximum size of cached blocks, indexes and filters, in bytes.
pub const BLOCK_CACHE_BYTES: usize = 32 * 1024 * 1024;

/// Size from which a value is stored outside the tables, in bytes. A block with the catalog of many
/// logs would exceed the cache, and each read of a nearby key would decompress it again.
pub const MIN_BLOB_BYTES: u32 = 64 * 1024;

/// Maximum number of open files.
pub const OPEN_FILES: u16 = 256;

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// The open files of a store. The methods mirror [`Kv`](super::Kv). Callers never pass an empty range.
pub trait Engine: Sized + Send + Sync + 'static {
    /// Name of a file or directory that only the other engine creates. There are two engines: fjall and RocksDB.
    const FOREIGN_FILE: &str;
    /// Statistics that are kept when the engine is opened again.
    type Counters: Default + Send + Sync;

    /// Opens the files at `path`, and creates them if there are none.
    fn open(path: &Path, counters: &Self::Counters) -> Result<Self, KvError>;
    /// Returns the number of bytes that were written to the disk.
    fn bytes_written(counters: &Self::Counters) -> u64;
    /// Returns the value at `key`.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError>;
    /// Returns the first `limit` rows with keys in `start..end`, in order.
    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError>;
    /// Returns the row with the greatest key in `lower..=key`.
    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError>;
    /// Applies all `changes` or none.
    fn write(&self, changes: &[Change]) -> Result<(), KvError>;
    /// Makes all earlier writes durable.
    fn flush(&self) -> Result<(), KvError>;
    /// Fails as long as the engine accepts no writes.
    fn check_writable(&self) -> Result<(), KvError>;
    /// Reads every row.
    fn check_rows(&self) -> impl Iterator<Item = Result<(), KvError>>;
    /// Ends the engine's work in the background.
    fn close(self) {}
}

/// Returns a function that converts an engine's error. `operation` completes "the key-value store could not …".
pub fn failed<E: Error + Send + Sync + 'static>(operation: &'static str) -> impl FnOnce(E) -> KvError {
    move |source| KvError::Engine { operation, source: Arc::new(source) }
}
