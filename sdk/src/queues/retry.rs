//! Sends the dead letters of a queue back to it, exactly once.
//!
//! A cursor in the queue's log has the position in the dead-letter log. Each append carries its commit, on the condition
//! that the cursor has not moved. So neither a crash nor a second client can send a dead letter twice.
//!
//! If the cursor's position is in another log, the letters may be restored copies of some that were sent back. Only the
//! caller can know that, and so has to name the first one. One commit then moves the cursor into the present log. It has no
//! condition, so appends use a higher generation: a second client's move fails once the first has sent something.

use std::sync::Arc;

use quipu_protocol::batch::{HEADER_BYTES, Header, Record};
use quipu_protocol::queues::headers;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogId, Offset, v1};

use super::address::QueueAddress;
use super::dead_letters::{DeadLetters, RetryProgress};
use crate::cluster::Target;
use crate::options::setters;
use crate::requests::decode;
use crate::{
    AppendError, Compression, Cursor, CursorCommit, DeadLetterError, LogConfig, LogDescription, LogError, Producer,
    ProducerConfig, QueueError, ReadRecord,
};

/// Maximum size of an append with several jobs, in bytes.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// Chooses the dead letters that [`Queue::retry_dead_letters`](crate::Queue::retry_dead_letters) sends back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryOptions {
    /// An offset in the dead-letter log. The letters before it are skipped, and no later call sends them back. Default: none
    /// is skipped.
    pub from: Option<Offset>,
    /// Maximum number of the letters. With 0, the call only skips. Default: no limit.
    pub limit: Option<u64>,
}

setters!(RetryOptions { from: impl Into<Option<Offset>>, limit: impl Into<Option<u64>> });

/// Result of [`Queue::retry_dead_letters`](crate::Queue::retry_dead_letters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetriedDeadLetters {
    /// Number of the dead letters that are jobs again.
    pub retried: u64,
    /// Number of the dead letters that were left out, because they lack the content of their jobs.
    pub unreadable: u64,
}

/// The receiving side: the queue's log, and the cursor in it.
struct Destination {
    producer: Producer,
    cursor: Cursor,
    /// Generation of the commits that the appends carry.
    generation: u64,
    /// Size of the largest batch that the log accepts, in bytes.
    max_batch_bytes: usize,
    dead_letter_log: LogId,
    /// The cursor's position, if it has one in the dead-letter log.
    position: Option<Offset>,
    /// The position after the letters that were added or skipped so far.
    end: Option<Offset>,
    /// The jobs of the next append.
    batch: Vec<Record>,
    batch_bytes: usize,
}

/// Sends the dead `letters` back to `queue`.
pub(super) async fn send_back(
    queue: &QueueAddress,
    mut letters: DeadLetters,
    options: RetryOptions,
) -> Result<RetriedDeadLetters, DeadLetterError> {
    let mut result = RetriedDeadLetters::default();
    let mut next = letters.next().await?;
    if next.is_none() && options.from.is_none() {
        return Ok(result);
    }
    let mut destination = Destination::open(queue, &letters.progress, options).await?;
    while let Some(letter) = next.take_if(|_| options.limit.is_none_or(|limit| result.retried < limit)) {
        let offset = letter.record.offset;
        if letter.has_content {
            let job = to_job(queue, letters.queue_id, letter.record);
            let bytes = destination.make_room_for(&job).await?;
            if bytes > destination.max_batch_bytes {
                let log = queue.log.clone();
                return Err(DeadLetterError::TooLarge { log, letter: offset, bytes, retried: result.retried });
            }
            destination.batch.push(job);
            destination.batch_bytes = bytes;
            result.retried += 1;
        } else {
            result.unreadable += 1;
        }
        destination.end = Some(offset.next());
        next = letters.next().await?;
    }
    let all_letters = next.is_none().then_some(letters.progress.stored);
    destination.flush(all_letters).await?;
    Ok(result)
}

impl Destination {
    /// Prepares the appends to the log of `queue`.
    async fn open(
        queue: &QueueAddress,
        progress: &RetryProgress,
        options: RetryOptions,
    ) -> Result<Self, DeadLetterError> {
        let config = config_of(queue).await?;
        if config.is_compacted() && options.limit != Some(0) {
            return Err(DeadLetterError::CompactedLog { log: queue.log.clone() });
        }
        let cursor = progress.cursor.clone();
        let mut position = progress.retried.as_ref().and_then(|retried| retried.position);
        let found_generation = progress.retried.as_ref().map_or(0, |retried| retried.generation);
        if progress.retried.as_ref().is_some_and(|retried| retried.of != Some(progress.log)) {
            let Some(from) = options.from else {
                return Err(DeadLetterError::OtherDeadLetterLog { position });
            };
            cursor.commit_as(cursor.at(from).of(progress.log).under(found_generation.saturating_add(1))).await?;
            position = Some(from);
        }
        let codecs = [Compression::None, Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy];
        let codec = codecs.into_iter().find(|codec| config.codecs.contains(*codec)).unwrap_or(Compression::None);
        let producer_config =
            ProducerConfig::default().compression(codec).delivery_timeout(queue.cluster.config.retry_timeout);
        Ok(Self {
            producer: Producer::start(Arc::clone(&queue.cluster), queue.log_ref(), producer_config),
            cursor,
            generation: found_generation.saturating_add(2),
            max_batch_bytes: config.max_batch_bytes.map_or(usize::MAX, |bytes| bytes as usize),
            dead_letter_log: progress.log,
            position,
            end: position.max(options.from),
            batch: Vec::new(),
            batch_bytes: HEADER_BYTES,
        })
    }

    /// Appends the batch if `job` does not fit into it. Returns the size that the batch has with `job`.
    async fn make_room_for(&mut self, job: &Record) -> Result<usize, DeadLetterError> {
        let job_bytes = self.producer.buffer_bytes_with(0, job).map_err(AppendError::from)?;
        if self.batch_bytes + job_bytes > self.max_batch_bytes.min(MAX_BATCH_BYTES) {
            self.flush(None).await?;
        }
        Ok(self.batch_bytes + job_bytes)
    }

    /// Appends the batch, and with it moves the cursor to `end`. If no letter is left, `all_letters` is the number of those
    /// that the queue has stored so far.
    async fn flush(&mut self, all_letters: Option<u64>) -> Result<(), DeadLetterError> {
        let Some(end) = self.end.filter(|end| Some(*end) != self.position || all_letters.is_some()) else {
            return Ok(());
        };
        let metadata = all_letters.map(|count| count.to_string()).unwrap_or_default();
        let commit: CursorCommit = self.cursor.at(end).of(self.dead_letter_log).expecting(self.position);
        let commit = commit.under(self.generation).with_metadata(metadata);
        if self.batch.is_empty() {
            self.cursor.commit_as(commit).await?;
        } else {
            self.producer.append_with(std::mem::take(&mut self.batch), [commit]).await?;
        }
        self.batch_bytes = HEADER_BYTES;
        self.position = Some(end);
        Ok(())
    }
}

/// Returns the settings of the log of `queue`.
async fn config_of(queue: &QueueAddress) -> Result<LogConfig, QueueError> {
    let request = || v1::DescribeLogRequest { name: queue.log.to_string(), id: queue.log_ref().id_on_wire() };
    let call = |channel| async { ClusterClient::new(channel).describe_log(request()).await };
    let answer = queue.cluster.call(Target::Any, call).await.map_err(|error| LogError::of(&queue.log, error))?;
    let description: LogDescription = decode(answer)?;
    Ok(description.log.config)
}

/// Returns the job of a dead letter, for `queue` alone, which has the id `queue_id`.
fn to_job(queue: &QueueAddress, queue_id: u64, letter: ReadRecord) -> Record {
    let ReadRecord { key, value, mut headers, .. } = letter;
    headers.retain(|header| !headers::is_added_by_queues(&header.key));
    for (key, value) in [(headers::ONLY_QUEUE, queue.name.to_string()), (headers::ONLY_QUEUE_ID, queue_id.to_string())]
    {
        headers.push(Header { key: key.to_owned(), value: Some(value.into()) });
    }
    Record { timestamp: queue.cluster.environment.clock.wall(), key, value, headers }
}
