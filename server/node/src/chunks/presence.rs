//! Checks that the needed chunks are on this node's disk, without the help of peers.

use std::collections::BTreeSet;
use std::io;

use quipu_protocol::LogId;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level};
use quipu_state::log::ChunkOwners;
use quipu_storage::chunks::{ChunkStore, PinId};

use super::Chunks;

impl Chunks {
    /// Returns true if every chunk of the checkpoints and the archive in `state` is intact. Reads all of them.
    pub(crate) async fn has_all_of(&self, log: LogId, state: &ChunkOwners) -> io::Result<bool> {
        let kept = state.roots().to_vec();
        if kept.is_empty() {
            return Ok(true);
        }
        self.on_disk(move |store| has_all(store, log, &kept)).await
    }
}

fn has_all(store: &mut ChunkStore, log: LogId, roots: &[(PinId, ChunkRef)]) -> io::Result<bool> {
    let mut chunks = BTreeSet::new();
    let mut entries = |list: ChunkRef, level| -> io::Result<Option<Vec<ChunkRef>>> {
        let chunk = store.read(log, list.hash)?;
        Ok(chunk.and_then(|chunk| ChunkList::decode(&chunk, level, list.bytes).ok()).map(|list| list.entries))
    };
    for &(_, root) in roots {
        let Some(lists) = entries(root, Level::Root)? else { return Ok(false) };
        for list in lists {
            let Some(listed) = entries(list, Level::List)? else { return Ok(false) };
            chunks.extend(listed.iter().map(|chunk| chunk.hash));
        }
    }
    for hash in chunks {
        if store.read(log, hash)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
