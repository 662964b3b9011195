//! Checks that the needed chunks are on this node's disk, without the help of peers.

use std::collections::BTreeSet;
use std::io;

use quipu_protocol::LogId;
use quipu_protocol::chunk_list::{ChunkList, ChunkListError, ChunkRef, Level};
use quipu_state::log::ChunkOwners;
use quipu_storage::chunks::{ChunkStore, PinId};

use super::Chunks;

impl Chunks {
    /// Returns true if every chunk of the checkpoints and the archive in `state` is intact. Reads all of them.
    /// Fails for a list of a later release, whose chunks are unknown.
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
        let Some(chunk) = store.read(log, list.hash)? else { return Ok(None) };
        match ChunkList::decode(&chunk, level, list.bytes) {
            Ok(list) => Ok(Some(list.entries)),
            Err(ChunkListError::Invalid(_)) => Ok(None),
            Err(later @ ChunkListError::Later(_)) => Err(io::Error::new(io::ErrorKind::Unsupported, later)),
        }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_protocol::Digest;
    use quipu_storage::MemoryDisk;

    use super::*;

    #[test]
    fn list_of_a_later_release_does_not_count_as_absent() {
        let log = LogId::new(7);
        let pin = PinId::new(1);
        let list = [u8::MAX, Level::Root as u8, 18];
        let root = ChunkRef { hash: Digest::of(&list), bytes: 0 };
        let mut store = ChunkStore::new(Arc::new(MemoryDisk::new(1)));
        store.store(log, pin, root.hash, &list).unwrap();

        let error = has_all(&mut store, log, &[(pin, root)]).unwrap_err();

        assert!(error.to_string().contains("a later release"), "{error}");
    }
}
