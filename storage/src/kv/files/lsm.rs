//! The LSM tree of fjall as an [`Engine`]; the only file that names it.
//!
//! ```text
//!   write ──► one memtable; a key begins with its space ──flush──► tables ──compaction──► fewer tables
//! ```
//!
//! fjall itself adds a write-ahead log and threads, which a cache of the journal does not need. The caller
//! of a flush also compacts. Each block has a checksum.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use bytes::Bytes;
use lsm_tree::compaction::Leveled;
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, Config, DescriptorTable, Guard, KvSeparationOptions, SeqNo,
    SequenceNumberCounter,
};
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_128;

use crate::kv::engine::{BLOCK_CACHE_BYTES, Engine, MEMTABLE_BYTES, MIN_BLOB_BYTES, OPEN_FILES, Row, failed};
use crate::kv::{Change, KvError, Space};

/// Sequence number that sees the newest version of each row. Older versions are never read.
const NEWEST: SeqNo = SeqNo::MAX;

/// Size of a table, in bytes. A compaction rewrites about ten.
const TABLE_BYTES: u64 = 4 << 20;

pub struct Lsm {
    tree: AnyTree,
    sequence: SequenceNumberCounter,
    /// Exclusive during a batch, so that reads and flushes include all of it or nothing.
    batches: RwLock<()>,
    /// Bytes of all tables that were written.
    written: Arc<AtomicU64>,
}

impl Engine for Lsm {
    const FOREIGN_FILE: &str = "IDENTITY";
    type Counters = Arc<AtomicU64>;

    fn open(path: &Path, written: &Arc<AtomicU64>) -> Result<Self, KvError> {
        check_manifest(path).map_err(failed("read its list of files"))?;
        check_contents(path).map_err(failed("read the contents of a file"))?;
        let sequence = SequenceNumberCounter::default();
        let tree = Config::new(path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(BLOCK_CACHE_BYTES as u64)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES.into()))))
            .with_kv_separation(Some(KvSeparationOptions::default().separation_threshold(MIN_BLOB_BYTES)))
            .open()
            .map_err(failed("open its files"))?;
        sequence.fetch_max(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        Ok(Self { tree, sequence, batches: RwLock::default(), written: Arc::clone(written) })
    }

    fn bytes_written(written: &Arc<AtomicU64>) -> u64 {
        written.load(Ordering::Relaxed)
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        let _whole = self.batches.read();
        let value = self.tree.get(key_in(space, key), NEWEST).map_err(failed("read a key"))?;
        Ok(value.as_deref().map(Bytes::copy_from_slice))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Row>, KvError> {
        let _whole = self.batches.read();
        self.tree.range(key_in(space, start)..key_in(space, end), NEWEST, None).take(limit).map(read).collect()
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<Row>, KvError> {
        let _whole = self.batches.read();
        self.tree.range(key_in(space, lower)..=key_in(space, key), NEWEST, None).next_back().map(read).transpose()
    }

    fn write(&self, changes: &[Change]) -> Result<(), KvError> {
        if self.tree.active_memtable().size() >= MEMTABLE_BYTES as u64 {
            self.flush()?;
        }
        let reading = self.batches.upgradable_read();
        let rows = self.rows_after(changes)?;
        let _exclusive = parking_lot::RwLockUpgradableReadGuard::upgrade(reading);
        let sequence = self.sequence.next();
        for (key, value) in rows {
            match value {
                Some(value) => self.tree.insert(key, value, sequence),
                None => self.tree.remove(key, sequence),
            };
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), KvError> {
        let flush_lock = self.tree.get_flush_lock();
        let write_sealed = || self.counting(|| self.tree.flush(&flush_lock, NEWEST).map(drop)).map_err(failed("flush"));
        // A memtable that a failed flush has left sealed is written first, so that at most one waits.
        write_sealed()?;
        {
            let _whole = self.batches.read();
            self.tree.rotate_memtable();
        }
        let mut has_changed = write_sealed()?;
        let strategy = Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES));
        while has_changed {
            has_changed = self.counting(|| self.tree.compact(strategy.clone(), NEWEST)).map_err(failed("compact"))?;
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), KvError> {
        self.flush()
    }

    fn check_rows(&self) -> impl Iterator<Item = Result<(), KvError>> {
        self.tree.iter(NEWEST, None).map(|row| read(row).map(drop))
    }
}

impl Lsm {
    /// Returns the final value of each key that `changes` touch, with `None` for a deletion. The tree cannot delete
    /// a range, so the keys in a range are listed and deleted one by one.
    fn rows_after<'a>(&self, changes: &'a [Change]) -> Result<BTreeMap<Vec<u8>, Option<&'a [u8]>>, KvError> {
        let mut rows = BTreeMap::new();
        for change in changes {
            match change {
                Change::Put { space, key, value } => _ = rows.insert(key_in(*space, key), Some(&value[..])),
                Change::Delete { space, key } => _ = rows.insert(key_in(*space, key), None),
                Change::DeleteRange { space, start, end } => {
                    let range = key_in(*space, start)..key_in(*space, end);
                    for (_, value) in rows.range_mut(range.clone()) {
                        *value = None;
                    }
                    for row in self.tree.range(range, NEWEST, None) {
                        rows.insert(row.key().map_err(failed("delete a range"))?.to_vec(), None);
                    }
                }
            }
        }
        Ok(rows)
    }

    /// Runs `step`, and counts the bytes of the tables that it writes. Returns false if it has changed no file.
    fn counting(&self, step: impl FnOnce() -> lsm_tree::Result<()>) -> lsm_tree::Result<bool> {
        let before = self.tree.current_version().id();
        let first_new = self.tree.next_table_id();
        step()?;
        let after = self.tree.current_version();
        let new = after.iter_tables().filter(|table| table.id() >= first_new);
        self.written.fetch_add(new.map(|table| table.metadata.file_size).sum(), Ordering::Relaxed);
        Ok(after.id() != before)
    }
}

/// Verifies the checksum of the manifest, which the tree writes but does not verify. The file `current` has the
/// manifest's number and its checksum.
fn check_manifest(path: &Path) -> io::Result<()> {
    let current = match fs::read(path.join("current")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && has_no_files(path) => return Ok(()),
        current => current?,
    };
    let (number, checksum) = current.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    let manifest = fs::read(path.join(format!("v{}", u64::from_le_bytes(*number))))?;
    verify(&manifest, checksum)
}

/// Returns true if the directory is missing or empty, as that of a new store is.
fn has_no_files(path: &Path) -> bool {
    !path.exists() || fs::read_dir(path).is_ok_and(|mut files| files.next().is_none())
}

/// Verifies the table of contents at the end of each file. The tree allocates memory by a number in that table
/// before it verifies the checksum, so a damaged number could exhaust the memory.
fn check_contents(path: &Path) -> io::Result<()> {
    /// `SFA!`, two bytes of versions, and then the checksum (16), the position (8) and the length (8) of the contents.
    const TRAILER_BYTES: usize = 38;
    for entry in ["tables", "blobs"].into_iter().flat_map(|name| fs::read_dir(path.join(name))).flatten() {
        let file = fs::File::open(entry?.path())?;
        let mut trailer = [0; TRAILER_BYTES];
        let end = file.metadata()?.len().saturating_sub(TRAILER_BYTES as u64);
        // A crash leaves incomplete files, which the manifest does not list.
        if file.read_exact_at(&mut trailer, end).is_err() || !trailer.starts_with(b"SFA!") {
            continue;
        }
        let start = u64::from_le_bytes(std::array::from_fn(|at| trailer[22 + at]));
        let mut contents = vec![0; u16::try_from(end.wrapping_sub(start)).map_err(io::Error::other)?.into()];
        file.read_exact_at(&mut contents, start)?;
        verify(&contents, &trailer[6..])?;
    }
    Ok(())
}

fn verify(bytes: &[u8], checksum: &[u8]) -> io::Result<()> {
    if checksum.starts_with(&xxh3_128(bytes).to_le_bytes()) { Ok(()) } else { Err(io::Error::other("wrong checksum")) }
}

fn key_in(space: Space, key: &[u8]) -> Vec<u8> {
    [&[space as u8], key].concat()
}

/// Copies a row of the tree, without the first byte of its key, which names the space.
fn read(row: impl Guard) -> Result<Row, KvError> {
    let (key, value) = row.into_inner().map_err(failed("read a row"))?;
    Ok((Bytes::copy_from_slice(key.get(1..).unwrap_or_default()), Bytes::copy_from_slice(&value)))
}
