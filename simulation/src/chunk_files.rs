//! Reads the files of chunks from a disk, without the code under test.

use std::collections::BTreeSet;

use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level};
use quipu_protocol::{Checkpoint, Digest, LogId};
use quipu_storage::MemoryDisk;

/// Size of the header of a file, which ends with the length of the chunk.
pub(crate) const HEADER_BYTES: usize = 16;

pub(crate) fn path(log: LogId, hash: Digest) -> String {
    format!("chunks/{log}/{hash}")
}

/// All chunks that have a file.
pub(crate) fn all(disk: &MemoryDisk) -> BTreeSet<(LogId, Digest)> {
    let parse = |path: String| {
        let (log, hash) = path.strip_prefix("chunks/")?.split_once('/')?;
        Some((LogId::new(log.parse().ok()?), hash.parse().ok()?))
    };
    disk.list_files().into_iter().filter_map(parse).collect()
}

/// Those of [`all`] that survive a loss of power.
pub(crate) fn durable(disk: &MemoryDisk) -> BTreeSet<(LogId, Digest)> {
    all(disk).into_iter().filter(|(log, hash)| disk.has_durable_name(&path(*log, *hash))).collect()
}

/// The data of a chunk, if its file is intact.
pub(crate) fn intact(disk: &MemoryDisk, log: LogId, hash: Digest) -> Option<Vec<u8>> {
    let content = disk.content(&path(log, hash))?;
    let length = usize::try_from(u64::from_le_bytes(content.get(8..HEADER_BYTES)?.try_into().ok()?)).ok()?;
    let data = content.get(HEADER_BYTES..)?.get(..length)?;
    (Digest::of(data) == hash).then(|| data.to_vec())
}

/// All chunks of a checkpoint, its lists included; `None` if a list is intact on none of the `disks`.
pub(crate) fn named_by(
    disks: &[impl AsRef<MemoryDisk>],
    log: LogId,
    checkpoint: &Checkpoint,
) -> Option<BTreeSet<Digest>> {
    let entries = |list: ChunkRef, level| {
        let data = disks.iter().find_map(|disk| intact(disk.as_ref(), log, list.hash))?;
        Some(ChunkList::decode(&data, level, list.bytes).ok()?.entries)
    };
    let mut named = BTreeSet::from([checkpoint.root]);
    for list in entries(ChunkRef { hash: checkpoint.root, bytes: checkpoint.bytes }, Level::Root)? {
        named.extend(entries(list, Level::List)?.iter().chain([&list]).map(|entry| entry.hash));
    }
    Some(named)
}
