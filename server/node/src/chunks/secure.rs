//! Makes one replica pin, fetch and fsync chunks.
//!
//! One call works for a limited time. The next call skips the chunks that are pinned already, and so continues the
//! work.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_formats::peer::secure_chunks_request::{Chunks, Part, Shared, Whole};
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level, MAX_CHUNKS_PER_CALL};
use quipu_protocol::{Digest, NodeId, ReplicaId};
use quipu_storage::chunks::PinId;
use quipu_storage::journal::ReplicaKey;

use super::fetch::Fetcher;
use super::{ChunkError, ChunkReplication, Room};

/// Time after which a call begins no work on another chunk.
const WORK_TIME: Duration = Duration::from_millis(500);

impl ChunkReplication {
    /// Returns true if the replica `key` has fsynced all `chunks`, and false if it needs another
    /// call. `source` is a node that probably has them.
    pub(crate) async fn secure_chunks(
        &self,
        key: ReplicaKey,
        chunks: &Chunks,
        source: Option<NodeId>,
    ) -> Result<bool, ChunkError> {
        let Some(state) = self.table.state(key) else {
            return Err(ChunkError::Unavailable(format!("this node does not have the replica {key}")));
        };
        let _permit = self.chunks.securing.acquire().await;
        let log = key.group;
        let deadline = self.context.clock().monotonic() + WORK_TIME;
        let room = match chunks {
            Chunks::Part(part) if part.frees_space => Room::Reserve,
            _ => Room::Spare,
        };
        let work =
            |pin| Work { fetcher: self.fetcher(log).beginning_with(source), pin: PinId::new(pin), deadline, room };
        let is_complete = match chunks {
            Chunks::Part(part) => work(part.pin).pin_part(part).await?,
            Chunks::Whole(whole) => work(whole.pin).pin_whole(whole).await?,
            Chunks::Shared(shared) => return self.share(key, *shared).await,
            Chunks::Kept(kept) => {
                if let Some(replica) = state.log() {
                    self.chunks.follow(replica);
                }
                let has_enough = kept.accepts_lost || self.chunks.missing(log) == 0;
                return Ok(has_enough && self.chunks.has_checked(log, &kept.roots));
            }
        };
        if is_complete {
            self.chunks.on_disk(move |store| store.sync(log)).await?;
        }
        Ok(is_complete)
    }

    /// Makes a future voter secure the chunks that the replica `key` has confirmed for a pin.
    async fn share(&self, key: ReplicaKey, Shared { pin, node, replica }: Shared) -> Result<bool, ChunkError> {
        let node = NodeId::new(node);
        let future_voter = ReplicaKey { replica: ReplicaId::new(replica), ..key };
        if future_voter == key {
            return Ok(true);
        }
        let hashes = self.chunks.on_disk(move |store| store.confirmed_for(key.group, PinId::new(pin))).await?;
        for hashes in hashes.chunks(MAX_CHUNKS_PER_CALL) {
            let part = Chunks::Part(Part {
                pin,
                hashes: hashes.iter().map(|hash| hash.to_bytes()).collect(),
                frees_space: false,
            });
            if self.context.peers().secure_chunks(node, future_voter, part, 2 * WORK_TIME).await != Ok(Ok(true)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A chunk to pin.
struct Wanted {
    hash: Digest,
    /// Its size, if a list states one.
    bytes: Option<u64>,
}

/// One call for one pin.
struct Work<'a> {
    fetcher: Fetcher<'a>,
    pin: PinId,
    /// Monotonic time after which no work on another chunk begins.
    deadline: Duration,
    room: Room,
}

impl Work<'_> {
    /// Pins the chunks that `part` lists. Returns false if the time is over before all are pinned.
    async fn pin_part(mut self, part: &Part) -> Result<bool, ChunkError> {
        if part.hashes.len() > MAX_CHUNKS_PER_CALL {
            let count = part.hashes.len();
            return Err(ChunkError::Invalid(format!("{count} chunks: the limit is {MAX_CHUNKS_PER_CALL}")));
        }
        let mut wanted = VecDeque::new();
        for hash in &part.hashes {
            wanted.push_back(Wanted { hash: hash[..].try_into()?, bytes: None });
        }
        self.pin_all(wanted).await
    }

    /// Pins the root, and list by list all chunks below it. Skips the lists that earlier calls have completed.
    async fn pin_whole(mut self, whole: &Whole) -> Result<bool, ChunkError> {
        let chunks = &self.fetcher.owner.chunks;
        let log = self.fetcher.log;
        let pin = self.pin;
        let root =
            self.pin_list(ChunkRef { hash: whole.root[..].try_into()?, bytes: whole.bytes }, Level::Root).await?;
        let done = chunks.on_disk(move |store| store.pinned_lists(log, pin).cloned()).await?;
        for (count, list) in root.entries.into_iter().filter(|list| !done.contains(list)).enumerate() {
            // Each call works on at least one list, so that a slow replica makes progress.
            if count > 0 && self.is_late() {
                return Ok(false);
            }
            let entries = self.pin_list(list, Level::List).await?.entries;
            let wanted = entries.into_iter().map(|entry| Wanted { hash: entry.hash, bytes: Some(entry.bytes) });
            if !self.pin_all(wanted.collect()).await? {
                return Ok(false);
            }
            chunks.on_disk(move |store| Ok(store.pinned_lists(log, pin)?.insert(list))).await?;
        }
        Ok(true)
    }

    /// Pins the root or list chunk `list`, and returns its decoded content.
    async fn pin_list(&mut self, list: ChunkRef, level: Level) -> Result<ChunkList, ChunkError> {
        self.pin(list.hash).await?;
        let unreadable = || ChunkError::Unavailable(format!("chunk {} has become unreadable", list.hash));
        let chunk = self.fetcher.read_here(list.hash).await?.ok_or_else(unreadable)?;
        Ok(ChunkList::decode(&chunk, level, list.bytes)?)
    }

    /// Pins chunks, and checks their sizes where these are given. Returns false if the time is over.
    async fn pin_all(&mut self, mut wanted: VecDeque<Wanted>) -> Result<bool, ChunkError> {
        let chunks = &self.fetcher.owner.chunks;
        let log = self.fetcher.log;
        let pin = self.pin;
        // One operation skips all that earlier calls have pinned.
        wanted = chunks
            .on_disk(move |store| {
                wanted.retain(|chunk| match store.pinned(log, pin, chunk.hash) {
                    // A chunk of another size stays, so that the loop below reports it.
                    Some(pinned_bytes) => chunk.bytes.is_some_and(|bytes| bytes != pinned_bytes),
                    None => true,
                });
                Ok(wanted)
            })
            .await?;
        while let Some(Wanted { hash, bytes: expected }) = wanted.pop_front() {
            let size = self.pin(hash).await?;
            if let Some(expected) = expected.filter(|expected| *expected != size) {
                return Err(ChunkError::Invalid(format!("chunk {hash} has {size} bytes: its list says {expected}")));
            }
            if self.is_late() && !wanted.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Pins a chunk, and fetches it if needed. Returns its size.
    async fn pin(&mut self, hash: Digest) -> Result<u64, ChunkError> {
        let chunks = &self.fetcher.owner.chunks;
        let log = self.fetcher.log;
        let pin = self.pin;
        if let Some(size) = chunks.pin(log, pin, hash, None, self.room).await? {
            return Ok(size);
        }
        chunks.check_space(self.room).await?;
        let data = self.fetcher.fetch(hash).await?;
        let size = data.len() as u64;
        chunks.pin(log, pin, hash, Some(data), self.room).await?;
        Ok(size)
    }

    fn is_late(&self) -> bool {
        self.fetcher.owner.context.clock().monotonic() >= self.deadline
    }
}
