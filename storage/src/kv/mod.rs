//! Interface between the storage code and an ordered key-value engine.
//!
//! The store is a cache of the journal: all of it can be rebuilt by a scan, so there is
//! no write-ahead log. In return a crash may undo all writes since the last
//! [`flush`](Kv::flush), but only from the end: the remaining state is that after some
//! prefix of the batches, across all spaces.
//!
//! ```text
//!   write 1   write 2   flush   write 3   write 4      (crash)
//!   └───── survives for sure ─┘ └ 3 may, 4 only with 3 ┘
//! ```
//!
//! An engine may fail while the process runs, because of a full disk or a corrupt block.
//! [`Kv::reopen`] opens it again, with the same losses as a crash, or creates a new store if its data cannot be
//! read. [`Kv::losses`] counts these events, for callers that rely on earlier writes.

pub mod conformance;
pub mod engine;
mod files;
mod memory;

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;

pub use files::{FileKv, LsmKv, OpenKv};
pub use memory::{KvOperation, MemoryKv};

/// A separate set of keys. The number of spaces is fixed, since each one costs resources
/// of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Locations of the entries in sealed segments.
    Index,
    /// Offsets of a log's records, with the entries that they are in.
    Offsets,
    /// State machines as last persisted.
    State,
}

impl Space {
    /// All spaces.
    pub const ALL: [Self; 3] = [Self::Index, Self::Offsets, Self::State];

    /// Its name in the engine; never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Index => "index",
            Self::Offsets => "offsets",
            Self::State => "state",
        }
    }
}

/// Ordered keys and values in a few [`Space`]s. Keys compare as bytes.
pub trait Kv: Send + Sync + 'static {
    /// The value at `key`.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError>;

    /// The first `limit` pairs with keys in `start..end`, in order.
    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError>;

    /// The pair with the greatest key in `lower..=key`.
    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError>;

    /// Applies all of `batch` or nothing; seen by the next read, durable after
    /// the next [`flush`](Self::flush).
    fn write(&self, batch: Batch) -> Result<(), KvError>;

    /// Makes everything written so far durable. Blocks: call it from
    /// [`Lane::Background`](crate::Lane::Background).
    fn flush(&self) -> Result<(), KvError>;

    /// Number of bytes that the engine has written to the disk since it was opened.
    fn bytes_written(&self) -> u64;

    /// Returns true if an operation has failed since the last successful [`reopen`](Self::reopen).
    fn has_failed(&self) -> bool {
        false
    }

    /// Recovers an engine that has failed; does nothing otherwise. The latest writes since the last
    /// [`flush`](Self::flush) may be lost, or all data if the files are unreadable. After an error it must be
    /// called again. Blocks: call it from [`Lane::Background`](crate::Lane::Background). An engine that reads all
    /// of its data calls `on_progress` periodically, so that the caller can do work that cannot wait that long.
    fn reopen(&self, on_progress: &dyn Fn()) -> Result<(), KvError> {
        let _ = on_progress;
        Ok(())
    }

    /// Number of times that written data may have been lost since the store was opened. A
    /// write can [depend on it](Batch::expect_losses).
    fn losses(&self) -> u64 {
        0
    }

    /// Flushes and closes the files; every later call fails with [`KvError::Closed`].
    fn close(&self) -> Result<(), KvError>;
}

/// Error of a key-value store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum KvError {
    /// [`Kv::close`] was called before.
    #[error("the key-value store was closed")]
    Closed,
    /// The engine failed; what it holds can be rebuilt from the journal.
    #[error("the key-value store could not {operation}")]
    Engine {
        /// Failed operation.
        operation: &'static str,
        /// The engine's error.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The store has lost rows since the caller relied on them. They are rebuilt
    /// from the journal.
    #[error("the key-value store has lost rows, which are being rebuilt from the journal")]
    Lost,
    /// A row has an invalid value, although it passed the engine's checks. The store's
    /// data can be rebuilt from the journal.
    #[error("the key-value store has an invalid row at key {}", key.escape_ascii())]
    CorruptRow {
        /// Key of the row.
        key: Bytes,
    },
}

impl KvError {
    /// Returns whether the operation may succeed once the store was
    /// [recovered](Kv::reopen).
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Engine { .. } | Self::Lost)
    }
}

/// Changes that take effect together.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    changes: Vec<Change>,
    losses: Option<u64>,
}

/// One change of a [`Batch`]; later ones of a batch win over earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value at a key.
    Put {
        /// Space of the key.
        space: Space,
        /// Key to set.
        key: Bytes,
        /// New value.
        value: Bytes,
    },
    /// Removes a key, if it is there.
    Delete {
        /// Space of the key.
        space: Space,
        /// Key to remove.
        key: Bytes,
    },
    /// Removes all keys in `start..end`.
    DeleteRange {
        /// Space of the keys.
        space: Space,
        /// First key to remove.
        start: Bytes,
        /// First key after them that stays.
        end: Bytes,
    },
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.push(Change::Put { space, key: key.into(), value: value.into() });
    }

    /// Removes `key`, if it is there.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        self.changes.push(Change::Delete { space, key: key.into() });
    }

    /// Removes all keys in `start..end`; an empty or reversed range has none.
    pub fn delete_range(&mut self, space: Space, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        let start = start.into();
        let end = end.into();
        if start < end {
            self.changes.push(Change::DeleteRange { space, start, end });
        }
    }

    /// Makes the write fail with [`KvError::Lost`] unless [`Kv::losses`] is still `losses`. Use it for rows that
    /// are useless without rows that were written earlier.
    pub fn expect_losses(&mut self, losses: u64) {
        self.losses = Some(losses);
    }

    /// Checks that a store with this number of `losses` accepts the batch; for
    /// implementations of [`Kv`].
    pub fn check_losses(&self, losses: u64) -> Result<(), KvError> {
        match self.losses {
            Some(expected) if expected != losses => Err(KvError::Lost),
            _ => Ok(()),
        }
    }

    /// Number of changes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The changes in order; for implementations of [`Kv`].
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }
}
