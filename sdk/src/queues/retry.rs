//! Sends the dead letters of a queue back to it, exactly once.
//!
//! A cursor in the queue's log has the position in the dead-letter log. Each append carries its commit, on the condition
//! that the cursor has not moved. So neither a crash nor a second client can send a dead letter twice.

use std::sync::Arc;

use quipu_protocol::batch::{HEADER_BYTES, Header, Record};
use quipu_protocol::queues::headers;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogId, LogName, Offset, v1};

use super::address::QueueAddress;
use crate::cluster::Target;
use crate::requests::{decode, offsets};
use crate::{
    AppendError, Consistency, Cursor, CursorCommit, LogDescription, LogError, LogRef, Producer, ProducerConfig,
    QueueError, ReadFrom, ReadRecord, Reader, ReaderConfig, RetryError,
};

/// Maximum size of an append with several jobs, in bytes.
const MAX_BATCH_BYTES: u32 = 256 << 10;

/// Result of [`Queue::retry_dead_letters`](crate::Queue::retry_dead_letters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetriedDeadLetters {
    /// Number of the dead letters that are jobs again.
    pub retried: u64,
    /// Number of the dead letters that were left out, because the records of their jobs could not be read.
    pub unreadable: u64,
}

/// The receiving side: the queue's log, and the cursor in it.
struct Destination {
    producer: Producer,
    cursor: Cursor,
    /// Size after which an append ends, in bytes.
    batch_bytes: usize,
    dead_letter_log: LogId,
    /// The cursor's position, if it has one in the dead-letter log.
    position: Option<Offset>,
}

/// Sends up to `limit` dead letters of `queue` from the log `source` back.
pub(super) async fn send_back(
    queue: &QueueAddress,
    source: &LogName,
    limit: Option<u64>,
) -> Result<RetriedDeadLetters, RetryError> {
    let cluster = &queue.cluster;
    let found = offsets(cluster, Target::Leader(source.clone()), source, 0, Consistency::Linearizable).await;
    let found = found.map_err(|error| QueueError::from(LogError::of(source, error)))?;
    let mut destination = Destination::open(queue, LogId::new(found.log_id)).await?;
    let from = destination.position.unwrap_or_default().clamp(found.range.start(), found.range.end());
    let config = ReaderConfig::default().from(ReadFrom::Offset(from)).follow(false);
    let mut reader = Reader::new(Arc::clone(cluster), LogRef::new(source, destination.dead_letter_log), config);

    let mut result = RetriedDeadLetters::default();
    let mut batch = Vec::new();
    let mut bytes = HEADER_BYTES;
    let mut end = from;
    while limit.is_none_or(|limit| result.retried < limit)
        && let Some(letter) = reader.next().await?
        && letter.offset < found.stable_end
    {
        let offset = letter.offset;
        if !is_of(queue, &letter) {
            continue;
        }
        if header(&letter, headers::TIMESTAMP).is_none() {
            result.unreadable += 1;
            continue;
        }
        let job = to_job(queue, letter);
        let job_bytes = destination.producer.buffer_bytes_with(0, &job).map_err(AppendError::from)?;
        if bytes + job_bytes > destination.batch_bytes && !batch.is_empty() {
            destination.append(std::mem::take(&mut batch), end).await?;
            bytes = HEADER_BYTES;
        }
        bytes += job_bytes;
        batch.push(job);
        end = offset.next();
        result.retried += 1;
    }
    if !batch.is_empty() {
        destination.append(batch, end).await?;
    }
    Ok(result)
}

impl Destination {
    async fn open(queue: &QueueAddress, dead_letter_log: LogId) -> Result<Self, RetryError> {
        let cursor = Cursor::new(Arc::clone(&queue.cluster), queue.log_ref(), queue.name.retry_cursor());
        let mut described = cursor.get().await?;
        if described.as_ref().is_some_and(|described| described.of != Some(dead_letter_log)) {
            // The position belongs to a former dead-letter log.
            cursor.delete().await?;
            described = None;
        }
        let producer = Producer::start(Arc::clone(&queue.cluster), queue.log_ref(), ProducerConfig::default());
        let batch_bytes = max_batch_bytes(queue).await?.min(MAX_BATCH_BYTES) as usize;
        Ok(Self {
            producer,
            cursor,
            batch_bytes,
            dead_letter_log,
            position: described.and_then(|described| described.position),
        })
    }

    /// Appends `jobs`, and moves the cursor to `end` with them.
    async fn append(&mut self, jobs: Vec<Record>, end: Offset) -> Result<(), RetryError> {
        let commit: CursorCommit = self.cursor.at(end).of(self.dead_letter_log).expecting(self.position);
        self.producer.append_with(jobs, [commit]).await?;
        self.position = Some(end);
        Ok(())
    }
}

/// Returns the size of the largest batch that the log of `queue` accepts.
async fn max_batch_bytes(queue: &QueueAddress) -> Result<u32, QueueError> {
    let request = || v1::DescribeLogRequest { name: queue.log.to_string(), id: queue.log_ref().id_on_wire() };
    let call = |channel| async { ClusterClient::new(channel).describe_log(request()).await };
    let answer = queue.cluster.call(Target::Any, call).await.map_err(|error| LogError::of(&queue.log, error))?;
    let description: LogDescription = decode(answer)?;
    Ok(description.log.config.max_batch_bytes.unwrap_or(u32::MAX))
}

/// Returns true if `letter` is a dead letter of `queue`. Several queues may share a dead-letter log.
fn is_of(queue: &QueueAddress, letter: &ReadRecord) -> bool {
    header(letter, headers::LOG) == Some(queue.log.as_str().as_bytes())
        && header(letter, headers::QUEUE) == Some(queue.name.as_str().as_bytes())
}

fn header<'a>(letter: &'a ReadRecord, key: &str) -> Option<&'a [u8]> {
    letter.headers.iter().find(|header| header.key == key)?.value.as_deref()
}

/// Returns the job of a dead letter, for `queue` alone.
fn to_job(queue: &QueueAddress, letter: ReadRecord) -> Record {
    let ReadRecord { key, value, mut headers, .. } = letter;
    headers.retain(|header| !header.key.starts_with(headers::DEAD_LETTER));
    headers.push(Header { key: headers::ONLY_QUEUE.to_owned(), value: Some(queue.name.to_string().into()) });
    Record { timestamp: queue.cluster.environment.clock.wall(), key, value, headers }
}
