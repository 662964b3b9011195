//! Sends the dead letters of a queue back to it, exactly once.
//!
//! A cursor in the queue's log has the position in the dead-letter log. Each append carries its commit, on the condition
//! that the cursor has not moved. So neither a crash nor a second client can send a dead letter twice.

use std::sync::Arc;

use quipu_protocol::batch::{HEADER_BYTES, Header, Record};
use quipu_protocol::queues::headers;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogId, Offset, v1};

use super::address::QueueAddress;
use super::dead_letters::DeadLetters;
use crate::cluster::Target;
use crate::requests::decode;
use crate::{
    AppendError, Cursor, CursorCommit, CursorDescription, DeadLetterError, LogDescription, LogError, Producer,
    ProducerConfig, QueueError, ReadRecord,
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

/// Sends up to `limit` of the dead `letters` back to `queue`.
pub(super) async fn send_back(
    queue: &QueueAddress,
    mut letters: DeadLetters,
    limit: Option<u64>,
) -> Result<RetriedDeadLetters, DeadLetterError> {
    let mut destination = Destination::open(queue, letters.cursor.clone(), letters.retried.take(), letters.log).await?;
    let mut result = RetriedDeadLetters::default();
    let mut batch = Vec::new();
    let mut bytes = HEADER_BYTES;
    let mut end = Offset::ZERO;
    while limit.is_none_or(|limit| result.retried < limit)
        && let Some(letter) = letters.next().await?
    {
        if !letter.has_content {
            result.unreadable += 1;
            continue;
        }
        let offset = letter.record.offset;
        let job = to_job(queue, letter.record);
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
    /// Prepares the appends to the log of `queue`. `retried` is the state of its `cursor`.
    async fn open(
        queue: &QueueAddress,
        cursor: Cursor,
        retried: Option<CursorDescription>,
        dead_letter_log: LogId,
    ) -> Result<Self, DeadLetterError> {
        let mut position = retried.as_ref().and_then(|retried| retried.position);
        if retried.is_some_and(|retried| retried.of != Some(dead_letter_log)) {
            // The position belongs to a former dead-letter log.
            cursor.delete().await?;
            position = None;
        }
        let producer = Producer::start(Arc::clone(&queue.cluster), queue.log_ref(), ProducerConfig::default());
        let batch_bytes = max_batch_bytes(queue).await?.min(MAX_BATCH_BYTES) as usize;
        Ok(Self { producer, cursor, batch_bytes, dead_letter_log, position })
    }

    /// Appends `jobs`, and moves the cursor to `end` with them.
    async fn append(&mut self, jobs: Vec<Record>, end: Offset) -> Result<(), DeadLetterError> {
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

/// Returns the job of a dead letter, for `queue` alone.
fn to_job(queue: &QueueAddress, letter: ReadRecord) -> Record {
    let ReadRecord { key, value, mut headers, .. } = letter;
    headers.retain(|header| !header.key.starts_with(headers::DEAD_LETTER));
    headers.push(Header { key: headers::ONLY_QUEUE.to_owned(), value: Some(queue.name.to_string().into()) });
    Record { timestamp: queue.cluster.environment.clock.wall(), key, value, headers }
}
