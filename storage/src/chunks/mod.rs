//! Chunks of checkpoints and archives: files beside the journal, named by their hashes, in one directory per log.
//!
//! ```text
//!   pin 5:      pin or store each chunk ─▶ sync ─▶ the replica confirms ─▶ … ─▶ 5 has ended
//!   collection:                             keeps the pinned chunks            drops the pins
//! ```
//!
//! Chunks are written before a checkpoint or an archive names them. Meanwhile they are pinned under a [`PinId`],
//! which protects them from deletion.
//!
//! A collection deletes the chunks that nothing names. It acts on the log's state as this replica has applied it,
//! which may be old, and older still after a restart. Pins exist only in memory, and a restart loses them. So the
//! directory has a durable *mark*: an empty file whose name has the highest id for which this replica has confirmed
//! chunks. After a restart, every id up to the mark may have lost pins.
//!
//! # Invariant
//! A collection deletes chunks only if its state knows every id whose pins may have been lost, and none of these
//! ids is still running. So a confirmed chunk stays until its upload or rewrite has ended, and then as long as the
//! resulting checkpoint or archive exists.
//!
//! Every method blocks. Callers run them one at a time, on [`Lane::Chunks`](crate::Lane::Chunks).

mod files;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::chunk_list::ChunkRef;
use quipu_protocol::{CheckpointId, Digest, LogId, point};

use self::files::{Directory, Found, ROOT, unless_missing};
use crate::disk::{Disk, is_unopened};

/// Number of files of a deleted log that one call removes.
const REMOVALS_PER_CALL: usize = 4_096;

/// Id under which chunks are pinned: the id of a checkpoint's upload, or of an archive's rewrite. A log takes both
/// kinds of id from one sequence, which begins at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct PinId(u64);

impl PinId {
    /// Wraps a number from the network or a disk.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The number, for the network or a disk.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<CheckpointId> for PinId {
    fn from(upload: CheckpointId) -> Self {
        Self(upload.get())
    }
}

/// The chunks of all logs of a node.
pub struct ChunkStore {
    disk: Arc<dyn Disk>,
    /// Logs whose directories were changed or checked since the start.
    logs: BTreeMap<LogId, LogChunks>,
    /// Chunks whose files were found damaged. The files stay until an intact copy replaces them, because the fault
    /// may have been in the read and not in the file.
    damaged: BTreeSet<(LogId, Digest)>,
    /// True after a failed sync of a directory. Its durable state is unknown from then on.
    has_failed: bool,
}

struct LogChunks {
    /// The mark in the directory; 0 for none.
    mark: PinId,
    /// Ids up to this one may have had pins that are lost.
    forgotten: PinId,
    pins: BTreeMap<PinId, Pins>,
    /// False while the directory may have changes that are not durable.
    is_synced: bool,
}

/// Chunks that were intact when they were pinned under one id.
struct Pins {
    /// False if earlier pins of this id may have been lost, so that `chunks` may lack some.
    is_complete: bool,
    /// Size of each pinned chunk in bytes, by its hash.
    chunks: BTreeMap<Digest, u64>,
    /// Chunks that list other chunks, all of which are pinned too.
    lists: BTreeSet<ChunkRef>,
}

impl ChunkStore {
    /// Uses the directory `chunks` of `disk`. Reads nothing yet.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, logs: BTreeMap::new(), damaged: BTreeSet::new(), has_failed: false }
    }

    /// Logs that have a directory.
    pub fn logs(&self) -> io::Result<Vec<LogId>> {
        let names = unless_missing(self.disk.list(ROOT))?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).map(LogId::new).collect())
    }

    /// Chunks of `log` that have a file, sorted. Removes the files of interrupted writes.
    pub fn list(&mut self, log: LogId) -> io::Result<Vec<Digest>> {
        let listing = self.directory(log).list()?;
        if listing.marks.is_empty() && self.logs.get(&log).is_some_and(|known| known.mark.get() > 0) {
            // The directory was removed from outside, and its pinned chunks with it.
            self.directory(log).create()?;
            let known = self.load(log)?;
            let mark = std::mem::take(&mut known.mark);
            known.forgotten = mark;
            known.pins = BTreeMap::new();
            self.raise_mark(log, mark)?;
        }
        self.directory(log).remove_unfinished(&listing)?;
        Ok(listing.chunks)
    }

    /// Size of the files of `log` in bytes.
    pub fn bytes(&self, log: LogId) -> io::Result<u64> {
        self.disk.bytes_below(&self.directory(log).path())
    }

    /// Chunks of `log` whose files were found damaged.
    pub fn damaged(&self, log: LogId) -> BTreeSet<Digest> {
        self.damaged.iter().filter(|(damaged_log, _)| *damaged_log == log).map(|(_, hash)| *hash).collect()
    }

    /// Number of chunks of all logs whose files were found damaged.
    pub fn damaged_count(&self) -> usize {
        self.damaged.len()
    }

    /// Reads a chunk and checks its hash; `None` if it is missing or damaged. Fails for a file of a later release.
    pub fn read(&mut self, log: LogId, hash: Digest) -> io::Result<Option<Bytes>> {
        match self.directory(log).read(hash)? {
            Found::Intact(data) => return Ok(Some(data)),
            Found::Damaged => {
                let is_new = self.damaged.insert((log, hash));
                if is_new {
                    point!("chunk-damaged");
                    tracing::warn!(log = log.get(), chunk = %hash, "a chunk of a checkpoint is damaged");
                }
            }
            Found::Missing => {}
        }
        Ok(None)
    }

    /// Size of a chunk that is pinned for `pin`, unless it was found damaged since.
    pub fn pinned(&self, log: LogId, pin: PinId, hash: Digest) -> Option<u64> {
        let size = self.logs.get(&log)?.pins.get(&pin)?.chunks.get(&hash)?;
        (!self.damaged.contains(&(log, hash))).then_some(*size)
    }

    /// Pins a chunk for `pin` and returns its size; `None` if it is missing or damaged. Reads it
    /// unless it is pinned already.
    pub fn pin(&mut self, log: LogId, pin: PinId, hash: Digest) -> io::Result<Option<u64>> {
        if let Some(size) = self.pinned(log, pin, hash) {
            return Ok(Some(size));
        }
        let Some(data) = self.read(log, hash)? else { return Ok(None) };
        point!("chunk-reused");
        self.pins(log, pin)?.chunks.insert(hash, data.len() as u64);
        Ok(Some(data.len() as u64))
    }

    /// Stores a chunk for `pin`, and pins it. The caller has checked its hash.
    pub fn store(&mut self, log: LogId, pin: PinId, hash: Digest, data: &[u8]) -> io::Result<()> {
        if self.pin(log, pin, hash)?.is_none() {
            self.restore(log, hash, data)?;
            self.pins(log, pin)?.chunks.insert(hash, data.len() as u64);
        }
        Ok(())
    }

    /// Stores a chunk that a checkpoint or an archive names. The caller has checked its hash.
    pub fn restore(&mut self, log: LogId, hash: Digest, data: &[u8]) -> io::Result<()> {
        self.load(log)?.is_synced = false;
        self.directory(log).write(hash, data)?;
        self.damaged.remove(&(log, hash));
        Ok(())
    }

    /// Chunks that this replica may have confirmed for `pin`, apart from damaged ones. If pins of that id may have
    /// been lost, these are all chunks of `log`.
    pub fn confirmed_for(&mut self, log: LogId, pin: PinId) -> io::Result<Vec<Digest>> {
        let LogChunks { forgotten, pins, .. } = self.load(log)?;
        let mut hashes = match pins.get(&pin) {
            Some(pins) if pins.is_complete => pins.chunks.keys().copied().collect(),
            None if pin > *forgotten => Vec::new(),
            _ => self.list(log)?,
        };
        hashes.retain(|hash| !self.damaged.contains(&(log, *hash)));
        Ok(hashes)
    }

    /// The chunks that list other chunks, all of which are pinned for `pin`. The caller adds to this set.
    pub fn pinned_lists(&mut self, log: LogId, pin: PinId) -> io::Result<&mut BTreeSet<ChunkRef>> {
        Ok(&mut self.pins(log, pin)?.lists)
    }

    /// Makes all chunks of `log` and its mark durable.
    pub fn sync(&mut self, log: LogId) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("a sync of a directory of chunks has failed: restart the node"));
        }
        if !self.load(log)?.is_synced {
            let synced = self.directory(log).sync();
            // If the directory could not even be opened, no sync was attempted, and a later one is safe.
            self.has_failed = synced.as_ref().is_err_and(|error| !is_unopened(error));
            synced?;
            self.load(log)?.is_synced = true;
        }
        Ok(())
    }

    /// Begins a collection for one state of `log`, and drops the pins of the ids that have ended in that state.
    /// Returns true if the caller may [`remove`](Self::remove) the chunks that neither a checkpoint nor the archive
    /// of that state names.
    ///
    /// - `last` is the highest id that the state has given out.
    /// - `running` are the ids of its uploads and rewrites in progress.
    /// - `newest` is the highest id among its checkpoints and its archive. From now on, no state that lacks this id
    ///   may remove chunks.
    pub fn begin_collection(&mut self, log: LogId, last: PinId, running: &[PinId], newest: PinId) -> io::Result<bool> {
        let LogChunks { forgotten, pins, .. } = self.raise_mark(log, newest)?;
        let has_ended = |pin: &PinId| *pin <= last && !running.contains(pin);
        let last_ended = pins.keys().copied().filter(has_ended).max().unwrap_or_default();
        *forgotten = last_ended.max(newest).max(*forgotten);
        pins.retain(|pin, _| !has_ended(pin));
        let has_all_pins = |pin: &PinId| pins.get(pin).map_or(*pin > *forgotten, |pinned| pinned.is_complete);
        Ok(last >= *forgotten && running.iter().all(has_all_pins))
    }

    /// Removes the chunks with these `hashes`, apart from pinned ones. Returns the number of removed chunks.
    pub fn remove(&mut self, log: LogId, hashes: &[Digest]) -> io::Result<usize> {
        let pins = &self.load(log)?.pins;
        let is_free = |hash: &&Digest| !pins.values().any(|pins| pins.chunks.contains_key(hash));
        let free: Vec<Digest> = hashes.iter().filter(is_free).copied().collect();
        if free.len() < hashes.len() {
            point!("chunk-kept-by-a-pin");
        }
        for hash in &free {
            self.load(log)?.is_synced = false;
            self.directory(log).remove(*hash)?;
            self.damaged.remove(&(log, *hash));
        }
        Ok(free.len())
    }

    /// Removes some files of a deleted log. Returns true once all are gone.
    pub fn remove_log(&mut self, log: LogId) -> io::Result<bool> {
        self.logs.remove(&log);
        self.damaged.retain(|(damaged_log, _)| *damaged_log != log);
        self.directory(log).remove_some(REMOVALS_PER_CALL)
    }

    fn directory(&self, log: LogId) -> Directory<'_> {
        Directory { disk: &*self.disk, log }
    }

    /// Returns the state of `log`. The first call creates its directory if needed, and reads its mark.
    fn load(&mut self, log: LogId) -> io::Result<&mut LogChunks> {
        let directory = Directory { disk: &*self.disk, log };
        Ok(match self.logs.entry(log) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                directory.create()?;
                let mark = directory.list()?.marks.into_iter().max().unwrap_or_default();
                // The former process may have ended before its last sync.
                unknown.insert(LogChunks { mark, forgotten: mark, pins: BTreeMap::new(), is_synced: false })
            }
        })
    }

    /// Raises the mark of `log` to at least `id`, and returns the log's state.
    fn raise_mark(&mut self, log: LogId, id: PinId) -> io::Result<&mut LogChunks> {
        let disk = Arc::clone(&self.disk);
        let chunks = self.load(log)?;
        if id > chunks.mark {
            Directory { disk: &*disk, log }.move_mark(chunks.mark, id)?;
            chunks.mark = id;
            chunks.is_synced = false;
        }
        Ok(chunks)
    }

    /// Returns the pins of the id `pin`, after raising the mark to it.
    fn pins(&mut self, log: LogId, pin: PinId) -> io::Result<&mut Pins> {
        let chunks = self.raise_mark(log, pin)?;
        let empty = Pins { is_complete: pin > chunks.forgotten, chunks: BTreeMap::new(), lists: BTreeSet::new() };
        Ok(chunks.pins.entry(pin).or_insert(empty))
    }
}

#[cfg(test)]
mod tests;
