//! Chunks of checkpoints: files beside the journal, named by their hashes, in one directory per log.
//!
//! ```text
//!   upload 5:   pin or store each chunk ─▶ sync ─▶ the replica confirms ─▶ … ─▶ 5 has ended
//!   collection:                             keeps the pinned chunks            drops the pins
//! ```
//!
//! A collection deletes the chunks that no checkpoint names. It acts on the log's state as this
//! replica has applied it, which may be old, and older still after a restart. Pins are in memory.
//! So the directory has a durable mark: the highest id for which this replica has confirmed chunks.
//!
//! # Invariant
//! A collection deletes chunks only if its state knows every upload whose pins may have been lost,
//! and none of them is running. So a chunk that was confirmed for an upload stays until the upload
//! has ended, and then as long as its checkpoint exists.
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

/// The chunks of all logs of a node.
pub struct ChunkStore {
    disk: Arc<dyn Disk>,
    /// Logs whose directories were changed or checked since the start.
    logs: BTreeMap<LogId, LogChunks>,
    /// Chunks whose files were found damaged. They stay until an intact copy replaces them: the
    /// read may have been wrong, and not the file.
    damaged: BTreeSet<(LogId, Digest)>,
    /// True after a failed sync of a directory. Its durable state is unknown from then on.
    has_failed: bool,
}

struct LogChunks {
    /// The mark in the directory; 0 for none.
    mark: CheckpointId,
    /// Uploads up to this one may have had pins that are lost.
    forgotten: CheckpointId,
    pins: BTreeMap<CheckpointId, Pins>,
    is_synced: bool,
}

/// Chunks that were intact when an upload needed them.
struct Pins {
    /// False if the upload may have had further pins.
    is_complete: bool,
    /// Their sizes in bytes.
    chunks: BTreeMap<Digest, u64>,
    /// Lists whose entries are all pinned.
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
        self.damaged.iter().filter(|(of, _)| *of == log).map(|(_, hash)| *hash).collect()
    }

    /// Number of chunks of all logs whose files were found damaged.
    pub fn damaged_count(&self) -> usize {
        self.damaged.len()
    }

    /// Reads a chunk and checks its hash; `None` if it is missing or damaged.
    pub fn read(&mut self, log: LogId, hash: Digest) -> io::Result<Option<Bytes>> {
        match self.directory(log).read(hash)? {
            Found::Intact(data) => return Ok(Some(data)),
            Found::Damaged if self.damaged.insert((log, hash)) => {
                point!("chunk-damaged");
                tracing::warn!(log = log.get(), chunk = %hash, "a chunk of a checkpoint is damaged");
            }
            Found::Damaged | Found::Missing => {}
        }
        Ok(None)
    }

    /// Size of a chunk that is pinned for `upload`, unless it was found damaged since.
    pub fn pinned(&self, log: LogId, upload: CheckpointId, hash: Digest) -> Option<u64> {
        let size = self.logs.get(&log)?.pins.get(&upload)?.chunks.get(&hash)?;
        (!self.damaged.contains(&(log, hash))).then_some(*size)
    }

    /// Pins a chunk for `upload` and returns its size; `None` if it is missing or damaged. Reads it
    /// unless it is pinned already.
    pub fn pin(&mut self, log: LogId, upload: CheckpointId, hash: Digest) -> io::Result<Option<u64>> {
        if let Some(size) = self.pinned(log, upload, hash) {
            return Ok(Some(size));
        }
        let Some(data) = self.read(log, hash)? else { return Ok(None) };
        point!("chunk-reused");
        self.pins(log, upload)?.chunks.insert(hash, data.len() as u64);
        Ok(Some(data.len() as u64))
    }

    /// Stores a chunk for `upload`, and pins it. The caller has checked its hash.
    pub fn store(&mut self, log: LogId, upload: CheckpointId, hash: Digest, data: &[u8]) -> io::Result<()> {
        if self.pin(log, upload, hash)?.is_none() {
            self.restore(log, hash, data)?;
            self.pins(log, upload)?.chunks.insert(hash, data.len() as u64);
        }
        Ok(())
    }

    /// Stores a chunk that a checkpoint names. The caller has checked its hash.
    pub fn restore(&mut self, log: LogId, hash: Digest, data: &[u8]) -> io::Result<()> {
        self.load(log)?.is_synced = false;
        self.directory(log).write(hash, data)?;
        self.damaged.remove(&(log, hash));
        Ok(())
    }

    /// Chunks that this replica may have confirmed for `upload`, apart from damaged ones: all of `log`, if pins are lost.
    pub fn of_upload(&mut self, log: LogId, upload: CheckpointId) -> io::Result<Vec<Digest>> {
        let LogChunks { forgotten, pins, .. } = self.load(log)?;
        let mut hashes = match pins.get(&upload) {
            Some(pins) if pins.is_complete => pins.chunks.keys().copied().collect(),
            None if upload > *forgotten => Vec::new(),
            _ => self.list(log)?,
        };
        hashes.retain(|hash| !self.damaged.contains(&(log, *hash)));
        Ok(hashes)
    }

    /// Lists whose entries are all pinned for `upload`. The caller adds them.
    pub fn pinned_lists(&mut self, log: LogId, upload: CheckpointId) -> io::Result<&mut BTreeSet<ChunkRef>> {
        Ok(&mut self.pins(log, upload)?.lists)
    }

    /// Makes all chunks of `log` and its mark durable.
    pub fn sync(&mut self, log: LogId) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("a sync of a directory of chunks has failed: restart the node"));
        }
        if !self.load(log)?.is_synced {
            let synced = self.directory(log).sync();
            self.has_failed = synced.as_ref().is_err_and(|error| !is_unopened(error));
            synced?;
            self.load(log)?.is_synced = true;
        }
        Ok(())
    }

    /// Begins a collection for a state of `log` with these uploads: the `last` one, and those that
    /// are `running`. Drops the pins of the others. Returns true if it may [`remove`](Self::remove)
    /// chunks that no checkpoint of this state names.
    ///
    /// `newest` is the highest id of these checkpoints. No older state may remove chunks from now on.
    pub fn begin_collection(
        &mut self,
        log: LogId,
        last: CheckpointId,
        running: &[CheckpointId],
        newest: CheckpointId,
    ) -> io::Result<bool> {
        let LogChunks { forgotten, pins, .. } = self.raise_mark(log, newest)?;
        let has_ended = |upload: &CheckpointId| *upload <= last && !running.contains(upload);
        *forgotten = pins.keys().copied().filter(has_ended).fold(newest.max(*forgotten), Ord::max);
        pins.retain(|upload, _| !has_ended(upload));
        let has_all_pins =
            |upload: &CheckpointId| pins.get(upload).map_or(*upload > *forgotten, |pinned| pinned.is_complete);
        Ok(last >= *forgotten && running.iter().all(has_all_pins))
    }

    /// Removes the chunks, apart from pinned ones. Returns the number of removed ones.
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
        self.damaged.retain(|(of, _)| *of != log);
        self.directory(log).remove_some(REMOVALS_PER_CALL)
    }

    fn directory(&self, log: LogId) -> Directory<'_> {
        Directory { disk: &*self.disk, log }
    }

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

    fn raise_mark(&mut self, log: LogId, id: CheckpointId) -> io::Result<&mut LogChunks> {
        let disk = Arc::clone(&self.disk);
        let chunks = self.load(log)?;
        if id > chunks.mark {
            Directory { disk: &*disk, log }.move_mark(chunks.mark, id)?;
            chunks.mark = id;
            chunks.is_synced = false;
        }
        Ok(chunks)
    }

    fn pins(&mut self, log: LogId, upload: CheckpointId) -> io::Result<&mut Pins> {
        let chunks = self.raise_mark(log, upload)?;
        let none = Pins { is_complete: upload > chunks.forgotten, chunks: BTreeMap::new(), lists: BTreeSet::new() };
        Ok(chunks.pins.entry(upload).or_insert(none))
    }
}

#[cfg(test)]
mod tests;
