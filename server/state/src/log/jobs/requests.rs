//! Requests to a log's leader about the log's queues.
//!
//! The state machine locks offsets, without knowing what they contain. So a worker's step has two parts:
//!
//! 1. One command applies its acknowledgements, and locks further offsets.
//! 2. The leader reads the records of these offsets.
//!
//! Usually that is all. A second command *corrects* the first if some offsets are no jobs, or if the records are too large
//! for one answer.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_protocol::batch::Record;
use quipu_protocol::queues::{headers, shortened_reason};
use quipu_protocol::v1::{self, Acknowledgement, Verdict};
use quipu_protocol::{Offset, QueueName, point};
use quipu_raft::group::BarrierError;
use quipu_raft::types::{LockedOffset, QueueAnswer, Worked};

use super::proposals::{QueueAction, QueueError};
use crate::log::job_pages::{Content, Page, size_of_record};
use crate::log::queue::Queue;
use crate::log::{Holder, LogReplica, LogView, ReadError};

/// Maximum number of corrections in one step. Each may skip a page of offsets without records. The worker then gets an
/// empty answer, and asks again.
const MAX_CORRECTIONS: usize = 16;

/// Result of a worker's step.
#[derive(Debug, Default)]
pub struct Delivered {
    /// Outcome of each acknowledgement.
    pub outcomes: Vec<v1::AcknowledgementOutcome>,
    /// The jobs that are locked for the worker's request, by offset.
    pub jobs: Vec<DeliveredJob>,
    /// Duration of these locks, in ms.
    pub lock_ms: u64,
    /// Number of deliveries after which a job becomes a dead letter.
    pub max_attempts: u32,
}

/// A worker's step that was applied, and whose jobs are not read yet.
#[derive(Debug)]
pub struct AppliedStep {
    holder: Holder,
    max_jobs: u32,
    worked: Worked,
}

impl AppliedStep {
    /// Returns true if the step has locked offsets.
    pub fn has_locks(&self) -> bool {
        !self.worked.locked.is_empty()
    }
}

/// A record that is locked for a worker.
#[derive(Clone, Debug)]
pub struct DeliveredJob {
    /// The record's offset.
    pub offset: Offset,
    /// Number of this delivery, from 1.
    pub attempt: u32,
    /// The record.
    pub record: Record,
    /// True if the record's timestamp is the time of its append.
    pub has_append_time: bool,
}

/// The locked offsets of a request, sorted by their contents.
#[derive(Default)]
struct Sorted {
    jobs: Vec<DeliveredJob>,
    /// The command that ends the locks of all other offsets.
    correction: stored::QueueWork,
    /// The error that has ended the reading early.
    failure: Option<ReadError>,
}

impl LogReplica {
    /// Creates, alters, moves or deletes a queue for `user`. Returns false if everything was as requested before. A new
    /// queue gets its id here.
    ///
    /// # Errors
    /// A refused command changes nothing. Each of them may be repeated, whatever the outcome of the first attempt.
    pub async fn change_queue(
        &self,
        queue: &QueueName,
        mut action: QueueAction,
        user: &str,
    ) -> Result<bool, QueueError> {
        if let QueueAction::Create(create) = &mut action {
            create.id = self.inner.environment.random.next();
        }
        self.inner.keeper.expect_queues();
        match self.inner.queues.run(queue.cursor().as_str(), action, user).await? {
            QueueAnswer::Done { changed } => Ok(changed),
            QueueAnswer::Worked(_) => unreachable!("a worker's step is passed to `apply_step`"),
        }
    }

    /// Applies a step of a worker of `user`, and reads nothing. The caller can so reserve memory for the jobs afterwards,
    /// instead of keeping it while the entry is committed.
    ///
    /// # Errors
    /// After an unknown outcome, the same step may be repeated.
    pub async fn apply_step(
        &self,
        queue: &QueueName,
        mut work: stored::QueueWork,
        user: &str,
    ) -> Result<AppliedStep, QueueError> {
        // A full disk would refuse the answers together with the request for further jobs.
        if !work.acknowledgements.is_empty() && self.space_shortage().is_some() {
            let cursor = queue.cursor();
            if !self.local_cursors(|cursors| cursors.queue(cursor.as_str()).is_some_and(Queue::decides_space)) {
                work.max_jobs = 0;
            }
        }
        let holder = Holder { worker: work.worker, lock: work.lock };
        let max_jobs = work.max_jobs;
        let worked = self.propose_work(queue, work, user).await?;
        Ok(AppliedStep { holder, max_jobs, worked })
    }

    /// Reads the jobs that a step has locked. They have at most `max_bytes`, unless the first one is larger.
    ///
    /// # Errors
    /// If no job can be read, and the step had no acknowledgements whose outcomes the worker needs.
    pub async fn deliver(
        &self,
        queue: &QueueName,
        step: AppliedStep,
        user: &str,
        max_bytes: usize,
    ) -> Result<Delivered, QueueError> {
        let Holder { worker, lock } = step.holder;
        let Worked { outcomes, mut locked, lock_ms, max_attempts } = step.worked;
        let mut delivered = Delivered { outcomes, jobs: Vec::new(), lock_ms, max_attempts };
        for corrections in 1.. {
            let Sorted { jobs, correction, failure } = self.sort(queue, &locked, lock, max_bytes).await;
            delivered.jobs = jobs;
            if correction == stored::QueueWork::default() {
                break;
            }
            point!("job-locks-corrected");
            let asks_again = delivered.jobs.is_empty() && failure.is_none() && corrections < MAX_CORRECTIONS;
            let max_jobs = if asks_again { step.max_jobs } else { 0 };
            let correction = stored::QueueWork { worker, lock, max_jobs, ..correction };
            let corrected = self.propose_work(queue, correction, user).await;
            let problem = match (corrected, failure) {
                (Ok(worked), None) if asks_again => {
                    locked = worked.locked;
                    continue;
                }
                (Ok(_), None) => break,
                (_, Some(failure)) => failure.into(),
                (Err(error), None) => error,
            };
            // Without the correction, the locks expire. The worker still gets what it can use.
            if delivered.jobs.is_empty() && delivered.outcomes.is_empty() {
                return Err(problem);
            }
            break;
        }
        Ok(delivered)
    }

    /// Describes the log's queues. Includes everything that was acknowledged before the call. Only the leader can answer.
    pub async fn queues(&self) -> Result<Vec<v1::QueueDescription>, BarrierError> {
        self.barrier().await?;
        Ok(self.local_queues())
    }

    async fn propose_work(&self, queue: &QueueName, work: stored::QueueWork, user: &str) -> Result<Worked, QueueError> {
        match self.inner.queues.run(queue.cursor().as_str(), QueueAction::Work(work), user).await? {
            QueueAnswer::Worked(worked) => Ok(worked),
            QueueAnswer::Done { .. } => unreachable!("a worker's step has its own answer"),
        }
    }

    /// Reads the `locked` offsets, whose locks have the number `lock`.
    ///
    /// An offset without a record for the queue is skipped, together with the rest of its gap. An unreadable record is
    /// rejected. The records after `max_bytes`, or after a failed read, are returned to the queue.
    async fn sort(&self, queue: &QueueName, locked: &[LockedOffset], lock: u64, max_bytes: usize) -> Sorted {
        let reader = &self.inner.pages;
        let addressee = Addressee { log: self, queue };
        let answer = |offset: Offset, verdict: Verdict| Acknowledgement {
            offset: offset.get(),
            lock,
            verdict: verdict.into(),
            ..Acknowledgement::default()
        };
        let mut sorted = Sorted::default();
        let mut bytes = 0;
        let mut current: Option<Arc<Page>> = None;
        let mut remaining = locked;
        while let Some(&LockedOffset { offset, attempt }) = remaining.first() {
            let page = match current.take().filter(|page| page.contains(offset)) {
                Some(page) => page,
                None => match reader.page(self, offset).await {
                    Ok(page) => page,
                    Err(error) => {
                        sorted.failure = Some(error);
                        break;
                    }
                },
            };
            let mut used_end = offset.next();
            match page.content(offset) {
                Content::Record(stored) if addressee.gets(&stored.record) => {
                    bytes += size_of_record(&stored.record);
                    if bytes > max_bytes && !sorted.jobs.is_empty() {
                        break;
                    }
                    let record = stored.record.clone();
                    sorted.jobs.push(DeliveredJob { offset, attempt, record, has_append_time: stored.has_append_time });
                }
                Content::Unreadable(fault) => {
                    let rejection = Acknowledgement {
                        reason: shortened_reason(&fault.to_string()),
                        ..answer(offset, Verdict::Reject)
                    };
                    sorted.correction.acknowledgements.push(rejection);
                }
                Content::Record(_) | Content::Gap { .. } => {
                    used_end = end_of_gap(&page, offset, addressee);
                    sorted.correction.skipped.push(stored::OffsetSpan { start: offset.get(), end: used_end.get() });
                }
            }
            reader.on_used(self, &page, used_end);
            remaining = &remaining[remaining.partition_point(|locked| locked.offset < used_end)..];
            current = Some(page);
        }
        for unread in remaining {
            sorted.correction.acknowledgements.push(answer(unread.offset, Verdict::Return));
        }
        sorted
    }
}

/// A queue, as the receiver of its log's records.
#[derive(Clone, Copy)]
pub(super) struct Addressee<'a> {
    pub(super) log: &'a LogView,
    pub(super) queue: &'a QueueName,
}

impl Addressee<'_> {
    /// Returns true unless `record` is a dead letter that was sent back to another queue of the log. A queue inherits those of
    /// a deleted one with its name, since nobody else would run them.
    pub(super) fn gets(self, record: &Record) -> bool {
        let header = |key: &str| {
            let header = record.headers.iter().find(|header| header.key == key)?;
            str::from_utf8(header.value.as_deref()?).ok()
        };
        let Some(id) = header(headers::ONLY_QUEUE_ID).and_then(|id| id.parse().ok()) else { return true };
        if header(headers::ONLY_QUEUE) == Some(self.queue.as_str()) {
            return true;
        }
        let own = self.queue.cursor();
        self.log.state.view(|log| log.cursors().queue(own.as_str()).is_none_or(|queue| !queue.is_sibling_of(id)))
    }
}

/// Returns the first offset from `offset` on at which `page` has a job for `addressee`, or else the end of the page.
fn end_of_gap(page: &Page, mut offset: Offset, addressee: Addressee<'_>) -> Offset {
    while page.contains(offset) {
        offset = match page.content(offset) {
            Content::Gap { end } => end,
            Content::Record(stored) if !addressee.gets(&stored.record) => offset.next(),
            Content::Record(_) | Content::Unreadable(_) => break,
        };
    }
    offset
}
