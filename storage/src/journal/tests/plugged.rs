//! A store of another crate, for the unit tests of this one.
//!
//! Cargo compiles this crate a second time for its unit tests. Other crates implement the [`Kv`] of the first copy,
//! so their types have to be converted.

use std::sync::Arc;

use bytes::Bytes;
use quipu_rocksdb::kv as library;

use crate::kv::engine::{Row, failed};
use crate::kv::{Batch, Change, Kv, KvError, Space};

/// Forwards each call to a store that never fails.
pub(super) struct Plugged(pub(super) Arc<dyn library::Kv>);

impl Kv for Plugged {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.0.get(convert(space), key).map_err(failed("read a key"))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError> {
        self.0.scan(convert(space), start, end, limit).map_err(failed("scan a range"))
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError> {
        self.0.last_before(convert(space), lower, key).map_err(failed("find a key"))
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        let mut converted = library::Batch::new();
        for change in batch.changes() {
            match change.clone() {
                Change::Put { space, key, value } => converted.put(convert(space), key, value),
                Change::Delete { space, key } => converted.delete(convert(space), key),
                Change::DeleteRange { space, start, end } => converted.delete_range(convert(space), start, end),
            }
        }
        self.0.write(converted).map_err(failed("write a batch"))
    }

    fn flush(&self) -> Result<(), KvError> {
        self.0.flush().map_err(failed("flush"))
    }

    fn bytes_written(&self) -> u64 {
        self.0.bytes_written()
    }

    fn close(&self) -> Result<(), KvError> {
        self.0.close().map_err(failed("close"))
    }
}

fn convert(space: Space) -> library::Space {
    match space {
        Space::Index => library::Space::Index,
        Space::Offsets => library::Space::Offsets,
        Space::State => library::Space::State,
    }
}
