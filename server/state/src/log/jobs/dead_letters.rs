//! Writes the dead letters of a queue to their log, exactly once.
//!
//! ```text
//!   the queue's log                                     the dead-letter log
//!   dead letters 7, 8, 9 ──── a batch with 7 to 10 ───▶ its cursor for the queue is at 7: one entry
//!                                                       appends the batch, and moves the cursor to 10
//!   they are finished ◀────── stored up to 10 ─────────
//! ```
//!
//! The queue numbers its dead letters, and keeps each one unfinished until the dead-letter log has it. That log counts
//! them in a cursor, whose commit the append carries. After a crash between the two steps, the next leader sends the same
//! letters again. The cursor has then passed them, so the answer comes without a second append.

use bytes::Bytes;
use quipu_formats::peer::StoreDeadLettersRequest;
use quipu_formats::stored::commit_cursor::Expected;
use quipu_formats::stored::{self, dead_letter::Cause};
use quipu_protocol::batch::{self, BatchBuilder, BatchLimits, Compression, Header, Record};
use quipu_protocol::queues::headers;
use quipu_protocol::{ConsumerGroupId, CursorName, LogConfig, LogName, Offset, QueueName, Timestamp, point};

use super::proposals::{QueueAction, QueueCommands};
use super::requests::Addressee;
use crate::log::job_pages::{Content, Fault, PageReader, size_of_record};
use crate::log::queue::{Job, Queue, Stage};
use crate::log::{AppendConditions, DeadLetterLog, LogReplica, LogView, Timestamps, check_batch};

/// Maximum number of dead letters in one batch.
const MAX_LETTERS: usize = 500;

/// Maximum size of a batch with several dead letters, in bytes.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The oldest dead letters of a queue, as of one moment.
pub(super) struct Unstored {
    queue: QueueName,
    number: u64,
    id: u64,
    log: LogName,
    user: String,
    /// In the order of their sequences. Not empty.
    letters: Vec<Letter>,
}

struct Letter {
    offset: Offset,
    attempts: u32,
    sequence: u64,
    cause: Cause,
    reason: String,
}

impl Unstored {
    /// Returns the dead letters of the queue of `cursor`; `None` if it has none.
    pub(super) fn of(log: &LogView, cursor: &str) -> Option<Self> {
        log.state.view(|log| {
            let queue = log.cursors().queue(cursor)?;
            let letters: Vec<Letter> = queue.dead_letters().take(MAX_LETTERS).map(Letter::of).collect();
            if letters.is_empty() {
                return None;
            }
            Some(Self {
                queue: cursor.strip_prefix(CursorName::QUEUES)?.parse().ok()?,
                number: queue.number,
                id: queue.id,
                log: queue.config().dead_letters_go_to().ok()??,
                user: queue.dead_letter_user.clone(),
                letters,
            })
        })
    }
}

impl Letter {
    fn of((offset, job): (Offset, &Job)) -> Self {
        let Stage::Dead { sequence, cause, reason } = job.stage.clone() else { unreachable!("the job is dead") };
        Self { offset, attempts: job.attempts, sequence, cause, reason }
    }

    /// Returns the record for the dead-letter log: the `job`, if it is readable, with headers for its origin and its end.
    fn to_record(&self, job: Option<&Record>, source: &LogName, origin: &Unstored, now: Timestamp) -> Record {
        let queue = &origin.queue;
        let empty = Record { timestamp: now, key: None, value: None, headers: Vec::new() };
        let mut record = job.map_or(empty, |job| Record { timestamp: now, ..job.clone() });
        record.headers.retain(|header| !headers::is_added_by_queues(&header.key));
        let mut add =
            |key: &str, value: String| record.headers.push(Header { key: key.to_owned(), value: Some(value.into()) });
        add(headers::LOG, source.to_string());
        add(headers::QUEUE, queue.to_string());
        add(headers::QUEUE_ID, origin.id.to_string());
        add(headers::OFFSET, self.offset.to_string());
        if let Some(job) = job {
            add(headers::TIMESTAMP, job.timestamp.get().to_string());
        }
        add(headers::ATTEMPTS, self.attempts.to_string());
        let cause = match self.cause {
            Cause::Rejected => "rejected",
            Cause::Released => "released",
            Cause::TimedOut => "timed-out",
        };
        add(headers::CAUSE, cause.to_owned());
        if !self.reason.is_empty() {
            add(headers::REASON, self.reason.clone());
        }
        if let Some(group) = queue.share_group() {
            for (name, value) in self.described_for_kafka(source, &group) {
                add(&format!("{}{name}", headers::KAFKA_DEAD_LETTER), value);
            }
        }
        record
    }

    /// Returns the values by which Kafka describes a dead letter of a share group, with the ends of their headers' names.
    fn described_for_kafka(&self, source: &LogName, group: &ConsumerGroupId) -> [(&'static str, String); 6] {
        // A plain log is the only partition of the topic with its name.
        let (topic, partition) = source.as_str().split_once('/').unwrap_or((source.as_str(), "0"));
        // Programs compare these texts, so they are Kafka's.
        let message = match self.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::Released | Cause::TimedOut => "Offset delivery count exceeded the threshold.",
        };
        [
            ("topic", topic.to_owned()),
            ("partition", partition.to_owned()),
            ("offset", self.offset.to_string()),
            ("group", group.to_string()),
            ("delivery.count", self.attempts.to_string()),
            ("message", message.to_owned()),
        ]
    }
}

/// The sending side, on the leader of the queue's log.
pub(super) struct DeadLetterSender<'a> {
    pub(super) log: &'a LogView,
    pub(super) pages: &'a PageReader,
    pub(super) commands: &'a QueueCommands,
}

impl DeadLetterSender<'_> {
    /// Makes one attempt to store the first of the `unstored` letters, and to finish them. The error is a text for an
    /// operator.
    pub(super) async fn store(&self, unstored: &Unstored) -> Result<(), String> {
        let access = &self.commands.waiting.options().dead_letters;
        let carrier = access.carrier().ok_or("the node is not running")?;
        let source = self.log.key().group;
        let target = carrier.find(source, &unstored.queue, &unstored.log, &unstored.user)?;
        let turn = access.turn().await;
        let (records, mut end) = self.read(unstored, &target).await?;
        if !records.is_empty() {
            let request = StoreDeadLettersRequest {
                log: target.id.get(),
                source: source.get(),
                queue: unstored.number,
                first: unstored.letters[0].sequence,
                end,
                batch: encode(&records, &target.config, &unstored.log)?,
                user: unstored.user.clone(),
                ..StoreDeadLettersRequest::default()
            };
            end = carrier.carry(request).await?;
            point!("dead-letters-carried");
        }
        drop(turn);

        let cursor = unstored.queue.cursor();
        let issued_end = self.log.state.view(|log| log.cursors().queue(cursor.as_str()).map(Queue::dead_letter_end));
        if issued_end.is_some_and(|issued_end| end > issued_end) {
            let cursor = counting_cursor(source.get(), unstored.number);
            return Err(format!("the cursor {cursor} of {} counts too many dead letters: delete it", unstored.log));
        }
        let stored = QueueAction::DeadLettersStored(stored::DeadLettersStored { number: unstored.number, end });
        self.commands.run(cursor.as_str(), stored, "").await.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Returns the records of as many letters as fit into one batch, and the sequence after the last of these letters.
    ///
    /// A letter gets no record if its offset has no job. That happens if a lock expires before the leader has corrected it.
    async fn read(&self, unstored: &Unstored, target: &DeadLetterLog) -> Result<(Vec<Record>, u64), String> {
        let max_bytes = max_batch_bytes(&target.config).min(MAX_BATCH_BYTES);
        let now = self.commands.clock.wall();
        let addressee = Addressee { log: self.log, queue: &unstored.queue };
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut end = 0;
        for letter in &unstored.letters {
            let page = self.pages.page(self.log, letter.offset).await;
            let page = page.map_err(|error| format!("the job at offset {} cannot be read: {error}", letter.offset))?;
            let to_record = |job| letter.to_record(job, &target.source, unstored, now);
            let record = match page.content(letter.offset) {
                Content::Record(stored) if addressee.gets(&stored.record) => {
                    Some(to_record(target.copies_jobs.then_some(&stored.record)))
                }
                // A letter without content would finish an intact job. So it waits until the job can be read.
                Content::Unreadable(fault @ Fault::TooLarge) => {
                    return Err(format!("the job at offset {} cannot be read: {fault}", letter.offset));
                }
                Content::Unreadable(_) => Some(to_record(None)),
                Content::Record(_) | Content::Gap { .. } => None,
            };
            bytes += record.as_ref().map_or(0, size_of_record);
            if bytes > max_bytes && !records.is_empty() {
                break;
            }
            records.extend(record);
            end = letter.sequence + 1;
            self.pages.on_used(self.log, &page, letter.offset.next());
        }
        Ok((records, end))
    }
}

/// Encodes `records` for the log `name` with `config`. They are compressed only if the log accepts them in no other way.
fn encode(records: &[Record], config: &LogConfig, name: &LogName) -> Result<Bytes, String> {
    let max_bytes = max_batch_bytes(config);
    let mut smallest = usize::MAX;
    for codec in [Compression::None, Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy] {
        if !config.codecs.contains(codec) {
            continue;
        }
        let mut builder = BatchBuilder::new(codec);
        for record in records {
            builder.push(record).map_err(|error| error.to_string())?;
        }
        let batch = builder.finish(None).map_err(|error| error.to_string())?;
        if batch.len() <= max_bytes {
            return Ok(batch);
        }
        smallest = smallest.min(batch.len());
    }
    Err(format!(
        "a dead letter has {smallest} bytes, and {name} accepts {max_bytes}: run `quipu log alter {name} --max-batch-bytes \
         {smallest}`"
    ))
}

fn max_batch_bytes(config: &LogConfig) -> usize {
    config.max_batch_bytes.map_or(usize::MAX, |bytes| bytes as usize)
}

/// Name of the cursor in which a dead-letter log counts the dead letters of the queue `number` of the log `source`.
fn counting_cursor(source: u64, number: u64) -> String {
    format!("{}{source}/{number}", CursorName::DEAD_LETTERS)
}

impl LogReplica {
    /// Appends dead letters to this log, unless it has some of them. Returns the sequence before which it has all dead
    /// letters of their queue. That is beyond the first one of the request.
    ///
    /// # Errors
    /// A text for an operator. The request may be repeated, whatever has happened.
    pub async fn store_dead_letters(&self, letters: StoreDeadLettersRequest) -> Result<u64, String> {
        let cursor = counting_cursor(letters.source, letters.queue);
        let counted = self.local_cursors(|cursors| cursors.get(&cursor).and_then(|cursor| cursor.position));
        if let Some(counted) = counted.filter(|counted| counted.get() > letters.first) {
            point!("dead-letters-repeated");
            return Ok(counted.get());
        }
        let settings = self.settings();
        check_accepts(&settings, &letters.batch, self.inner.environment.clock.wall())?;

        // If this replica's count is outdated, the log refuses the commit, and with it the batch.
        let expected = counted.map_or(Expected::NoPosition(stored::Blank {}), |at| Expected::PositionIs(at.get()));
        let commit = stored::CommitCursor {
            position: letters.end,
            of: letters.source,
            expected: Some(expected),
            ..Default::default()
        };
        let conditions = AppendConditions {
            cursors: vec![stored::CarriedCommit { cursor, commit: Some(commit) }],
            user: letters.user.parse().ok(),
            unblocks_trim: true,
            timestamps: if settings.append_time { Timestamps::OfAppend } else { Timestamps::OfProducer },
            ..AppendConditions::default()
        };
        self.append_for(letters.batch, conditions, None).await.map_err(|error| error.to_string())?;
        Ok(letters.end)
    }
}

/// Checks a batch of dead letters against the `settings` of their log.
fn check_accepts(settings: &LogConfig, batch: &Bytes, now: Timestamp) -> Result<(), String> {
    if settings.restoring.is_some() {
        return Err("the log is being restored".to_owned());
    }
    if settings.is_compacted() {
        return Err("the log compacts its keys, which would delete dead letters: choose another one".to_owned());
    }
    // The sender has decoded these records within its own limit.
    let limits = BatchLimits { max_batch_bytes: usize::MAX, max_decompressed_bytes: 1 << 30, check_records: true };
    let inspected = batch::inspect(batch, &limits).map_err(|error| error.to_string())?;
    check_batch(settings, &inspected.header, inspected.oldest, now).map_err(|refusal| refusal.to_string())?;
    Ok(())
}
