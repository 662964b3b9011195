//! Reads a checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, SeekFrom};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, ChunkSize, Level};
use quipu_protocol::v1::checkpoints_client::CheckpointsClient;
use quipu_protocol::{Checkpoint, Digest, v1};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncSeek, AsyncSeekExt as _, AsyncWrite, AsyncWriteExt as _};

use super::Checkpoints;
use super::chunker::Chunker;
use crate::cluster::Target;
use crate::{CheckpointError, RequestError};

/// The state of a checkpoint, chunk by chunk; see [`Checkpoints::download`].
///
/// Checks the hash of every chunk. Requests one chunk at a time, as a background read, from followers
/// if it can. Fails with [`CheckpointError::Gone`] if the checkpoint is deleted meanwhile. After a
/// [retryable](CheckpointError::is_retryable) error it continues where it was.
#[derive(derive_more::Debug)]
#[debug("CheckpointDownload {{ checkpoint: {checkpoint:?}, .. }}")]
pub struct CheckpointDownload {
    checkpoints: Checkpoints,
    checkpoint: Checkpoint,
    session: Option<v1::SessionReport>,
    /// Size of the chunks, and the lists that were not read yet. `None` until the root is read.
    lists: Option<(ChunkSize, VecDeque<ChunkRef>)>,
    /// The chunks that were not returned yet.
    chunks: VecDeque<ChunkRef>,
    copies: Vec<Box<dyn LocalCopy>>,
    /// For each chunk that is available locally: the index in `copies` of the copy that has it, and its byte position
    /// there.
    local: BTreeMap<Digest, (usize, u64)>,
    transfer: Arc<Transfer>,
    /// True during a write to the caller's output, and after one that did not finish.
    is_interrupted: bool,
}

trait LocalCopy: AsyncRead + AsyncSeek + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncSeek + Unpin + Send + Sync> LocalCopy for T {}

/// Progress of a download, which its session reads.
#[derive(Default)]
pub(crate) struct Transfer {
    /// Bytes from the cluster, lists included.
    pub(crate) received: AtomicU64,
    /// Bytes that still have to come from the cluster.
    pub(crate) remaining: AtomicU64,
    /// Monotonic time of the first request for a chunk of the state, in µs; 0 before.
    pub(crate) began_micros: AtomicU64,
    /// True once the caller has seen the end of the state.
    pub(crate) is_complete: AtomicBool,
    /// True once a chunk was requested that no replica has.
    pub(crate) is_damaged: AtomicBool,
}

impl CheckpointDownload {
    pub(crate) fn new(checkpoints: Checkpoints, checkpoint: Checkpoint, session: Option<v1::SessionReport>) -> Self {
        let transfer = Arc::new(Transfer { remaining: checkpoint.bytes.into(), ..Transfer::default() });
        let chunks = VecDeque::new();
        let copies = Vec::new();
        let local = BTreeMap::new();
        Self { checkpoints, checkpoint, session, lists: None, chunks, copies, local, transfer, is_interrupted: false }
    }

    /// The checkpoint.
    pub const fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Bytes that have come from the cluster, lists of chunks included.
    pub fn received_bytes(&self) -> u64 {
        self.transfer.received.load(Ordering::Relaxed)
    }

    /// Bytes that still have to come from the cluster.
    pub fn remaining_bytes(&self) -> u64 {
        self.transfer.remaining.load(Ordering::Relaxed)
    }

    pub(crate) fn transfer(&self) -> Arc<Transfer> {
        Arc::clone(&self.transfer)
    }

    /// Makes the download take chunks from `copy` instead of the cluster, wherever `copy` has them. Reads all of `copy`
    /// now to find those chunks, and reads each again when it is needed. `copy` may be any file, and is typically an
    /// older checkpoint.
    pub async fn reuse(
        &mut self,
        mut copy: impl AsyncRead + AsyncSeek + Unpin + Send + Sync + 'static,
    ) -> Result<(), CheckpointError> {
        let mut chunker = Chunker::new(self.read_lists().await?);
        let needed: BTreeSet<Digest> = self.chunks.iter().map(|chunk| chunk.hash).collect();
        let mut found = Vec::new();
        let mut position = copy.rewind().await?;
        while let Some(chunk) = chunker.read(&mut copy).await? {
            let hash = Digest::of(&chunk);
            if needed.contains(&hash) {
                found.push((hash, (self.copies.len(), position)));
            }
            position += chunk.len() as u64;
        }
        self.copies.push(Box::new(copy));
        self.local.extend(found);
        self.count_remaining();
        Ok(())
    }

    /// Skips the chunks with which `partial` begins, and returns their size in bytes. `partial` is the
    /// output of an interrupted download: cut it to that size, and append the rest.
    pub async fn resume(&mut self, mut partial: impl AsyncRead + Unpin) -> Result<u64, CheckpointError> {
        self.read_lists().await?;
        let mut count = 0;
        let mut bytes = 0;
        while let Some(chunk) = self.chunks.get(count)
            && read_if_equal(&mut partial, *chunk).await?.is_some()
        {
            count += 1;
            bytes += chunk.bytes;
        }
        self.chunks.drain(..count);
        self.count_remaining();
        Ok(bytes)
    }

    /// Skips the whole chunks before the last `bytes` of the state, without requesting them or their lists.
    /// The rest of the download may thus begin up to one chunk earlier. Suits a state with a trailer.
    pub async fn skip_to_last(&mut self, bytes: u64) -> Result<(), CheckpointError> {
        loop {
            if let Some((_, lists)) = &mut self.lists {
                // Drop chunks, and then whole lists, from the front while at least `bytes` remain after them.
                let mut remaining_bytes: u64 = self.chunks.iter().chain(&*lists).map(|entry| entry.bytes).sum();
                for entries in [&mut self.chunks, &mut *lists] {
                    while let Some(rest) =
                        entries.front().map(|entry| remaining_bytes - entry.bytes).filter(|&rest| rest >= bytes)
                    {
                        entries.pop_front();
                        remaining_bytes = rest;
                    }
                    if !entries.is_empty() {
                        break;
                    }
                }
                if !self.chunks.is_empty() || lists.is_empty() {
                    break;
                }
            }
            self.read_list().await?;
        }
        self.read_lists().await?;
        self.count_remaining();
        Ok(())
    }

    /// Returns the next chunk of the state; `None` at its end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CheckpointError> {
        let chunk = self.next_chunk().await?;
        self.transfer.is_complete.store(chunk.is_none(), Ordering::Relaxed);
        Ok(chunk)
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, CheckpointError> {
        if self.is_interrupted {
            return Err(CheckpointError::Interrupted);
        }
        self.read_lists().await?;
        let Some(chunk) = self.chunks.front().copied() else { return Ok(None) };
        let data = match self.read_locally(chunk).await {
            Some(data) => data,
            None => {
                let now = u64::try_from(self.checkpoints.cluster.now().as_micros()).unwrap_or(u64::MAX).max(1);
                let _ = self.transfer.began_micros.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
                let data = self.fetch(chunk.hash, |data| with_size_of(chunk, data)).await?;
                self.transfer.remaining.store(self.remaining_bytes().saturating_sub(chunk.bytes), Ordering::Relaxed);
                data
            }
        };
        self.chunks.pop_front();
        Ok(Some(data))
    }

    /// Writes the rest of the state to `output`, and flushes it.
    ///
    /// # Errors
    /// If `output` fails, or the future is dropped while it waits for `output`, the download cannot
    /// continue. Another one can [`resume`](Self::resume).
    pub async fn write_to(&mut self, mut output: impl AsyncWrite + Unpin) -> Result<(), CheckpointError> {
        while let Some(chunk) = self.next_chunk().await? {
            self.is_interrupted = true;
            output.write_all(&chunk).await?;
            // A file reports the error of a write only now.
            output.flush().await?;
            self.is_interrupted = false;
        }
        self.transfer.is_complete.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Reads the root and all lists, unless that is done. Returns the size of the chunks.
    async fn read_lists(&mut self) -> Result<ChunkSize, CheckpointError> {
        loop {
            match &self.lists {
                Some((size, lists)) if lists.is_empty() => return Ok(*size),
                _ => self.read_list().await?,
            }
        }
    }

    /// Reads the root, or after it the next list.
    async fn read_list(&mut self) -> Result<(), CheckpointError> {
        let (level, list) = match self.lists.as_ref().map(|(_, lists)| lists.front()) {
            None => (Level::Root, ChunkRef { hash: self.checkpoint.root, bytes: self.checkpoint.bytes }),
            Some(Some(list)) => (Level::List, *list),
            Some(None) => return Ok(()),
        };
        let decode = |chunk: Bytes| ChunkList::decode(&chunk, level, list.bytes).map_err(|error| error.to_string());
        let list = self.fetch(list.hash, decode).await?;
        match &mut self.lists {
            None => self.lists = Some((list.chunk_size, list.entries.into())),
            Some((_, lists)) => {
                lists.pop_front();
                self.chunks.extend(list.entries);
            }
        }
        Ok(())
    }

    /// Reads a chunk from a local copy; `None` if none has it, or has it no more.
    async fn read_locally(&mut self, chunk: ChunkRef) -> Option<Bytes> {
        let (copy, position) = *self.local.get(&chunk.hash)?;
        let copy = &mut self.copies[copy];
        let read = async {
            copy.seek(SeekFrom::Start(position)).await?;
            read_if_equal(copy, chunk).await
        };
        let data = read.await.ok().flatten();
        if data.is_none() {
            self.local.remove(&chunk.hash);
            self.transfer.remaining.fetch_add(chunk.bytes, Ordering::Relaxed);
        }
        data
    }

    /// Requests a chunk, checks its hash, and converts it with `accept`, which may return a reason to refuse it.
    async fn fetch<T>(
        &self,
        hash: Digest,
        accept: impl FnOnce(Bytes) -> Result<T, String>,
    ) -> Result<T, CheckpointError> {
        let Checkpoints { cluster, log, .. } = &self.checkpoints;
        let log_id = self.checkpoints.log_id().await?;
        // The session's report counts only the bytes of its records. The bytes of this download are added to it.
        let session = self.session.clone().map(|report| v1::SessionReport {
            done_bytes: self.received_bytes(),
            total_bytes: report
                .total_bytes
                .saturating_add(self.received_bytes())
                .saturating_add(self.remaining_bytes()),
            ..report
        });
        let checkpoint = self.checkpoint.id.get();
        let hash_bytes = hash.to_bytes();
        let request = v1::ReadChunkRequest { log: log.to_string(), log_id, checkpoint, hash: hash_bytes, session };
        let call = |channel| async { CheckpointsClient::new(channel).read_chunk(request.clone()).await };
        let answer = cluster.call(Target::Follower(log.clone()), call).await;
        let answer = answer.map_err(|error| CheckpointError::of_harmless(log, error));
        if matches!(answer, Err(CheckpointError::ChunkMissing { .. })) {
            self.transfer.is_damaged.store(true, Ordering::Relaxed);
        }
        let answer = answer?;
        self.transfer.received.fetch_add(answer.value.data.len() as u64, Ordering::Relaxed);
        let data = answer.value.data;
        let accepted = if Digest::of(&data) == hash {
            accept(data)
        } else {
            Err(format!("the data of chunk {hash} do not match its hash"))
        };
        accepted.map_err(|violation| RequestError::Protocol { address: answer.address, violation }.into())
    }

    /// Recomputes the bytes that still have to come from the cluster: those of the chunks that no local copy has.
    fn count_remaining(&self) {
        let remote = self.chunks.iter().filter(|chunk| !self.local.contains_key(&chunk.hash));
        self.transfer.remaining.store(remote.map(|chunk| chunk.bytes).sum(), Ordering::Relaxed);
    }
}

/// Returns `data` if they have the size that the list states for `chunk`.
fn with_size_of(chunk: ChunkRef, data: Bytes) -> Result<Bytes, String> {
    if data.len() as u64 != chunk.bytes {
        return Err(format!("chunk {} has {} bytes: its list says {}", chunk.hash, data.len(), chunk.bytes));
    }
    Ok(data)
}

/// Reads as many bytes as `chunk` has; `None` if they are not that chunk.
async fn read_if_equal(mut input: impl AsyncRead + Unpin, chunk: ChunkRef) -> io::Result<Option<Bytes>> {
    // A list that was decoded names chunks of at most 1 MiB.
    let mut data = vec![0; usize::try_from(chunk.bytes).unwrap_or_default()];
    match input.read_exact(&mut data).await {
        Ok(_) if Digest::of(&data) == chunk.hash => Ok(Some(data.into())),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}
