//! Reads the dead letters of a queue that were not sent back to it yet.

use std::sync::Arc;

use quipu_protocol::queues::headers;
use quipu_protocol::{LogId, LogName, Offset};

use super::address::QueueAddress;
use crate::cluster::Target;
use crate::requests::offsets;
use crate::{
    Consistency, Cursor, CursorDescription, DeadLetterError, LogError, LogRef, QueueDescription, QueueError, ReadFrom,
    ReadRecord, Reader, ReaderConfig,
};

/// A job that has failed for good.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Its record in the dead-letter log, with the job's key, value and headers.
    pub record: ReadRecord,
    /// Offset of the job in the queue's log.
    pub job: Offset,
    /// Number of the job's deliveries.
    pub attempts: u32,
    /// The end of the last attempt: `rejected`, `released` or `timed-out`.
    pub cause: String,
    /// The worker's text; empty if it has given none.
    pub reason: String,
    /// False if the letter lacks the job's content: its record could not be read, or its share group makes no copies.
    pub has_content: bool,
}

/// The dead letters of one queue, oldest first; see [`Queue::dead_letters`](crate::Queue::dead_letters).
#[derive(derive_more::Debug)]
#[debug("DeadLetters {{ queue_id: {queue_id}, .. }}")]
pub struct DeadLetters {
    pub(super) queue_id: u64,
    /// The queue's log.
    source: LogName,
    reader: Reader,
    pub(super) progress: RetryProgress,
}

/// Says which dead letters of a queue were sent back.
pub(super) struct RetryProgress {
    /// Id of the dead-letter log.
    pub(super) log: LogId,
    /// The cursor in the queue's log that says up to where dead letters were sent back.
    pub(super) cursor: Cursor,
    /// Its state when the reading has begun.
    pub(super) retried: Option<CursorDescription>,
    /// Number of the queue's dead letters that were stored or discarded by then.
    pub(super) stored: u64,
}

impl DeadLetters {
    /// Begins to read the dead letters of `queue`, but none before the offset `from` of their log.
    pub(super) async fn open(
        queue: &QueueAddress,
        description: QueueDescription,
        from: Option<Offset>,
    ) -> Result<Self, DeadLetterError> {
        let name = &description.dead_letter_log.ok_or(DeadLetterError::NoDeadLetterLog)?;
        let cluster = &queue.cluster;
        let found = offsets(cluster, Target::Leader(name.clone()), name, 0, Consistency::Linearizable).await;
        let found = found.map_err(|error| QueueError::from(LogError::of(name, error)))?;
        if let Some(letter) = from.filter(|from| *from > found.range.end()) {
            return Err(DeadLetterError::UnknownLetter { letter, end: found.range.end() });
        }
        let log = LogId::new(found.log_id);
        let cursor = Cursor::new(Arc::clone(cluster), queue.log_ref(), queue.name.retry_cursor());
        let retried = cursor.get().await?;
        // The position may belong to a former dead-letter log.
        let position = retried.as_ref().filter(|retried| retried.of == Some(log)).and_then(|retried| retried.position);
        let from = match position.max(from) {
            Some(position) if position > found.range.start() => ReadFrom::Offset(position),
            _ => ReadFrom::Start,
        };
        let config = ReaderConfig::default().from(from).follow(false);
        let reader = Reader::new(Arc::clone(cluster), LogRef::new(name, log), config);
        let stored = description.totals.dead_letters.saturating_sub(description.unstored_dead_letters);
        let progress = RetryProgress { log, cursor, retried, stored };
        Ok(Self { queue_id: description.id, source: queue.log.clone(), reader, progress })
    }

    /// Returns the next dead letter; `None` after the last one that was stored before the first call.
    pub async fn next(&mut self) -> Result<Option<DeadLetter>, DeadLetterError> {
        while let Some(record) = self.reader.next().await? {
            if let Some(letter) = self.decode(record) {
                return Ok(Some(letter));
            }
        }
        Ok(None)
    }

    /// Returns `None` unless `record` is a dead letter of this queue. Several queues may share a dead-letter log. Names do not
    /// tell them apart: a later queue can have the same ones, and a restore can change them.
    fn decode(&self, record: ReadRecord) -> Option<DeadLetter> {
        let header = |key: &str| {
            let header = record.headers.iter().find(|header| header.key == key)?;
            str::from_utf8(header.value.as_deref()?).ok()
        };
        if header(headers::QUEUE_ID)?.parse() != Ok(self.queue_id) {
            return None;
        }
        // A copy that was restored with a prefix has the id of its original, and the letters from before the backup.
        if !self.source.as_str().ends_with(header(headers::LOG)?) {
            return None;
        }
        Some(DeadLetter {
            job: Offset::new(header(headers::OFFSET)?.parse().ok()?),
            attempts: header(headers::ATTEMPTS)?.parse().ok()?,
            cause: header(headers::CAUSE)?.to_owned(),
            reason: header(headers::REASON).unwrap_or_default().to_owned(),
            has_content: header(headers::TIMESTAMP).is_some(),
            record,
        })
    }
}
