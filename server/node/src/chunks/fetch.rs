//! Gets chunks from this node's disk, or from the other replicas of their log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_protocol::{Digest, LogId, NodeId};

use super::{ChunkError, ChunkReplication};

/// Longest wait for one chunk from one peer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for one chunk over a slow link. Two peers can send the largest chunk in this time at 1 Mbit/s together.
const SLOW_FETCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Fetches chunks of one log. Asks the peer that had the last one, or else all peers at once.
pub(crate) struct Fetcher<'a> {
    pub(super) owner: &'a ChunkReplication,
    pub(super) log: LogId,
    /// The peer that had the last chunk.
    source: Option<NodeId>,
    /// True if clients were appending on the peer that had the last chunk.
    pub(super) is_source_busy: bool,
    timeout: Duration,
}

impl Fetcher<'_> {
    /// Asks `source` first, if one is given.
    pub(super) const fn beginning_with(mut self, source: Option<NodeId>) -> Self {
        self.source = source;
        self
    }

    /// Waits for each chunk as long as a slow link needs. A peer that hangs then delays the caller as long.
    pub(super) const fn over_slow_links(mut self) -> Self {
        self.timeout = SLOW_FETCH_TIMEOUT;
        self
    }

    /// Reads a chunk from this node's disk; `None` if it is missing or damaged. Newly found damage schedules a check,
    /// which replaces the chunk.
    pub(crate) async fn read_here(&self, hash: Digest) -> Result<Option<Bytes>, ChunkError> {
        let log = self.log;
        let read = self.owner.chunks.on_disk(move |store| {
            let before = store.damaged_count();
            let data = store.read(log, hash)?;
            Ok((store.damaged_count() > before, data))
        });
        let (is_damaged, data) = read.await?;
        if is_damaged {
            self.owner.chunks.check_soon(log);
        }
        Ok(data)
    }

    /// Reads a chunk from this node's disk, and schedules no check if it is damaged. The caller replaces a damaged
    /// chunk itself.
    pub(super) async fn read_without_check(&self, hash: Digest) -> Result<Option<Bytes>, ChunkError> {
        let log = self.log;
        Ok(self.owner.chunks.on_disk(move |store| store.read(log, hash)).await?)
    }

    /// Fetches a chunk that [`read_here`](Self::read_here) has not found. If no peer has it, tries the local disk
    /// again.
    pub(crate) async fn fetch_or_read_again(&mut self, hash: Digest) -> Result<Bytes, ChunkError> {
        // This node may have stored it meanwhile, and the peers may have lost it.
        match self.fetch(hash).await {
            Err(missing @ ChunkError::Missing(_)) => self.read_here(hash).await?.ok_or(missing),
            fetched => fetched,
        }
    }

    /// Gets a chunk from a peer. Reports it as missing only if every peer has answered that it lacks it.
    pub(crate) async fn fetch(&mut self, hash: Digest) -> Result<Bytes, ChunkError> {
        let Self { owner, log, timeout, .. } = *self;
        let ask = |peer| async move { (peer, owner.context.peers().fetch_chunk(peer, log, hash, timeout).await) };
        let replicas = owner.catalog.log(log).ok_or(ChunkError::UnknownLog)?.wanted;
        let first = self.source.take();
        let nodes = replicas.iter().map(|place| place.node);
        let others = nodes.filter(|peer| !owner.context.is_me(*peer) && Some(*peer) != first);
        let answer_of_first = futures_util::stream::iter(first).then(ask);
        // These calls begin only after the first peer has answered.
        let answers_of_others: FuturesUnordered<_> = others.map(ask).collect();
        let mut answers = std::pin::pin!(answer_of_first.chain(answers_of_others));
        let mut failure = ChunkError::Missing(hash);
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok(reply) if reply.data.is_empty() => {}
                Ok(reply) => {
                    self.source = Some(peer);
                    self.is_source_busy = reply.is_busy;
                    owner.chunks.fetched_bytes.fetch_add(reply.data.len() as u64, Ordering::Relaxed);
                    return Ok(reply.data);
                }
                Err(error) => {
                    failure = ChunkError::Unavailable(format!("cannot fetch a chunk from node {peer}: {error}"));
                }
            }
        }
        Err(failure)
    }
}

impl ChunkReplication {
    pub(crate) fn fetcher(&self, log: LogId) -> Fetcher<'_> {
        Fetcher { owner: self, log, source: None, is_source_busy: false, timeout: FETCH_TIMEOUT }
    }

    /// Answers a peer that fetches a chunk.
    pub(crate) async fn chunk_for_peer(&self, log: LogId, hash: &[u8]) -> Result<Option<Bytes>, ChunkError> {
        self.fetcher(log).read_here(hash.try_into()?).await
    }

    /// Returns a chunk of `log` from this node's disk, or else from a peer.
    pub(crate) async fn chunk(&self, log: LogId, hash: Digest) -> Result<Bytes, ChunkError> {
        let mut fetcher = self.fetcher(log);
        match fetcher.read_here(hash).await {
            Ok(Some(data)) => Ok(data),
            _ => fetcher.fetch_or_read_again(hash).await,
        }
    }
}
