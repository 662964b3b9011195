//! Writes a checkpoint.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level, MAX_CHUNK_BYTES, MAX_CHUNKS_PER_CALL, MAX_LISTS};
use quipu_protocol::v1::checkpoints_client::CheckpointsClient;
use quipu_protocol::{Checkpoint, CheckpointId, Digest, v1};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::Checkpoints;
use super::chunker::Chunker;
use crate::{CheckpointError, RequestError};

/// Collected chunks are sent once they total this many bytes. The last chunk may exceed the limit, so a request has at
/// most 3 MiB.
const BATCH_BYTES: usize = 2 << 20;
/// Slowest rate at which replicas are expected to copy a checkpoint before its commit, bytes per ms.
const SLOWEST_COPY: u64 = 1_000;

/// A checkpoint that is being written; see [`Checkpoints::upload`]. Holds about 4 MiB in memory.
///
/// Sends only chunks that the log does not have. Continues after failures of nodes. If it is dropped,
/// the log keeps its chunks for 10 minutes: another upload of the same state does not send them again.
#[derive(derive_more::Debug)]
#[debug("CheckpointUpload {{ id: {id:?}, bytes: {bytes:?}, .. }}")]
pub struct CheckpointUpload {
    checkpoints: Checkpoints,
    id: CheckpointId,
    chunker: Chunker,
    /// The list that names the latest data chunks. Once it ends, it becomes a chunk itself.
    list: ChunkList,
    /// Names the lists that have ended.
    root: ChunkList,
    /// Chunks that were not sent yet.
    batch: Vec<(Digest, Bytes)>,
    bytes: u64,
    sent_bytes: u64,
    /// True during a write, and after one that did not finish.
    is_interrupted: bool,
}

/// Result of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UploadedCheckpoint {
    /// The checkpoint. A majority of the log's replicas has fsynced all of it.
    pub checkpoint: Checkpoint,
    /// Size of the chunks that the log did not have, lists included, in bytes.
    pub sent_bytes: u64,
}

impl CheckpointUpload {
    pub(super) fn new(checkpoints: Checkpoints, id: CheckpointId) -> Self {
        let size = checkpoints.chunk_size;
        let chunker = Chunker::new(size);
        let list = ChunkList::new(Level::List, size);
        let root = ChunkList::new(Level::Root, size);
        Self { checkpoints, id, chunker, list, root, batch: Vec::new(), bytes: 0, sent_bytes: 0, is_interrupted: false }
    }

    /// Id of the upload, and of its checkpoint.
    pub const fn id(&self) -> CheckpointId {
        self.id
    }

    /// Appends `data` to the state.
    ///
    /// # Errors
    /// After an error, or if the future is dropped, the upload cannot be finished.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), CheckpointError> {
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(CheckpointError::Interrupted);
        }
        while let Some(chunk) = self.chunker.next(&mut data) {
            self.add_data(chunk).await?;
        }
        self.is_interrupted = false;
        Ok(())
    }

    /// Appends everything that `input` has to the state.
    ///
    /// # Errors
    /// After an error, or if the future is dropped, the upload cannot be finished.
    pub async fn write_from(&mut self, mut input: impl AsyncRead + Unpin) -> Result<(), CheckpointError> {
        let mut buffer = vec![0; MAX_CHUNK_BYTES];
        loop {
            let was_interrupted = std::mem::replace(&mut self.is_interrupted, true);
            let length = input.read(&mut buffer).await?;
            self.is_interrupted = was_interrupted;
            self.write(&buffer[..length]).await?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    /// Makes the state a checkpoint. It exists once a majority has fsynced all of it, and never in part.
    /// Deletes the checkpoints beyond the log's `keep_checkpoints`.
    pub async fn finish(mut self) -> Result<UploadedCheckpoint, CheckpointError> {
        self.write(&[]).await?;
        while let Some(chunk) = self.chunker.rest() {
            self.add_data(chunk).await?;
        }
        if !self.list.entries.is_empty() {
            self.end_list().await?;
        }
        let root = self.add(self.root.encode()).await?;
        self.send_batch().await?;
        Ok(UploadedCheckpoint { checkpoint: self.commit(root).await?, sent_bytes: self.sent_bytes })
    }

    /// Ends the upload at once, and with it its hold and its chunks.
    pub async fn abort(self) -> Result<(), CheckpointError> {
        self.checkpoints.abort_upload(self.id).await.map(drop)
    }

    /// Adds a chunk of the state to the upload, and to the present list.
    async fn add_data(&mut self, chunk: Bytes) -> Result<(), CheckpointError> {
        let bytes = chunk.len() as u64;
        let hash = self.add(chunk).await?;
        self.bytes += bytes;
        self.list.entries.push(ChunkRef { hash, bytes });
        if self.list.is_at_boundary() { self.end_list().await } else { Ok(()) }
    }

    /// Adds the present list to the upload as a chunk, names it in the root, and begins the next list.
    async fn end_list(&mut self) -> Result<(), CheckpointError> {
        if self.root.entries.len() == MAX_LISTS {
            return Err(CheckpointError::TooLarge { bytes: self.bytes });
        }
        let hash = self.add(self.list.encode()).await?;
        self.root.entries.push(ChunkRef { hash, bytes: self.list.bytes() });
        self.list.entries.clear();
        Ok(())
    }

    /// Queues a chunk of any kind, and sends the batch if it is full. Returns the chunk's hash.
    async fn add(&mut self, chunk: Bytes) -> Result<Digest, CheckpointError> {
        let hash = Digest::of(&chunk);
        if self.batch.iter().all(|(other, _)| *other != hash) {
            self.batch.push((hash, chunk));
        }
        let bytes: usize = self.batch.iter().map(|(_, chunk)| chunk.len()).sum();
        // The number of chunks is limited too, since each costs the node an fsync.
        if self.batch.len() >= MAX_CHUNKS_PER_CALL / 8 || bytes >= BATCH_BYTES {
            self.send_batch().await?;
        }
        Ok(hash)
    }

    /// Offers the hashes of the batch, and then sends the chunks that are missing.
    async fn send_batch(&mut self) -> Result<(), CheckpointError> {
        let batch = std::mem::take(&mut self.batch);
        let missing = self.put(batch.iter().map(|(hash, _)| (*hash, Bytes::new()))).await?;
        let mut chunks = Vec::new();
        let mut bytes = 0;
        for (position, (hash, chunk)) in (0..).zip(batch) {
            if missing.contains(&position) {
                bytes += chunk.len() as u64;
                chunks.push((hash, chunk));
            }
        }
        self.put(chunks.into_iter()).await?;
        self.sent_bytes += bytes;
        Ok(())
    }

    /// Sends `chunks`, and returns the positions of those that the log lacks. A chunk without data is an offer.
    async fn put(&self, chunks: impl Iterator<Item = (Digest, Bytes)>) -> Result<Vec<u32>, CheckpointError> {
        let chunks: Vec<v1::Chunk> = chunks.map(|(hash, data)| v1::Chunk { hash: hash.to_bytes(), data }).collect();
        if chunks.is_empty() {
            return Ok(Vec::new());
        }
        let Checkpoints { cluster, log, .. } = &self.checkpoints;
        let log_id = self.checkpoints.log_id().await?;
        let writer_epoch = self.checkpoints.writer_epoch;
        let request = || v1::PutChunksRequest {
            log: log.to_string(),
            log_id,
            upload: self.id.get(),
            chunks: chunks.clone(),
            writer_epoch,
        };
        let call = |channel| async { CheckpointsClient::new(channel).put_chunks(request()).await };
        let answer = cluster.call(self.checkpoints.leader(), call).await;
        Ok(answer.map_err(|error| CheckpointError::of_harmless(log, error))?.value.missing)
    }

    /// Commits the upload. The leader answers without a checkpoint while the replicas are still copying the chunks. The
    /// call is then repeated, up to a time limit that grows with the size of the state.
    async fn commit(&self, root: Digest) -> Result<Checkpoint, CheckpointError> {
        let Checkpoints { cluster, log, .. } = &self.checkpoints;
        let log_id = self.checkpoints.log_id().await?;
        let upload = self.id.get();
        let bytes = self.bytes;
        let root = root.to_bytes();
        let writer_epoch = self.checkpoints.writer_epoch;
        let request = || v1::CommitCheckpointRequest {
            log: log.to_string(),
            log_id,
            upload,
            bytes,
            root: root.clone(),
            writer_epoch,
        };
        let call = |channel| async { CheckpointsClient::new(channel).commit_checkpoint(request()).await };
        let began = cluster.now();
        let limit = cluster.config.retry_timeout.saturating_add(Duration::from_millis(bytes / SLOWEST_COPY));
        let mut attempts = 0;
        loop {
            let answer = match cluster.call(self.checkpoints.leader(), call).await {
                Ok(answer) => answer,
                // A lost attempt of an earlier call may have committed it.
                Err(error) if attempts > 0 => return Err(CheckpointError::of(log, error.with_maybe_done(true))),
                Err(error) => return Err(CheckpointError::of(log, error)),
            };
            if let Some(checkpoint) = answer.value.checkpoint {
                let malformed =
                    |error| RequestError::Protocol { address: answer.address, violation: format!("{error}") };
                return Ok(checkpoint.parse().map_err(malformed)?);
            }
            attempts += 1;
            let waited = cluster.now().saturating_sub(began);
            if waited >= limit {
                return Err(RequestError::Unavailable { waited, attempts, maybe_done: true, last: None }.into());
            }
        }
    }
}
