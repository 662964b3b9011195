//! The judge's part after the faults: it accepts all remaining jobs, reads the dead letters, and judges each queue.

use std::str::FromStr;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::queues::headers;
use quipu_sdk::{Consistency, Job, LogName, Queue, ReadRecord, ReaderConfig, Worker};

use super::Workload;
use crate::checkers::queues::{FinishedQueue, Letter, Verdict};
use crate::environment::clock::now;
use crate::scenario::QueuePlan;
use crate::violation::Violation;
use crate::workloads::{Context, value_of};

/// Prefetch of the judge's workers.
const PREFETCH: u32 = 50;

/// Interval at which the judge asks whether a queue has finished.
const DESCRIBE_INTERVAL: Duration = Duration::from_millis(100);

/// Finishes and judges all queues. It creates them first if the cluster has got their level only now.
pub(crate) async fn finish(context: &Context, plan: QueuePlan) {
    let workload = Workload::new(context, plan);
    workload.create_log().await;
    workload.create_queues().await;
    join_all((0..plan.queues).map(|queue| workload.finish_queue(queue))).await;
}

impl<'a> Workload<'a> {
    async fn finish_queue(&'a self, queue: usize) {
        let worker = self.new_worker(queue, PREFETCH);
        let finished = async {
            loop {
                match self.read_finished(queue).await {
                    Some(end) => break end,
                    None => self.context.environment.clock.sleep(DESCRIBE_INTERVAL).await,
                }
            }
        };
        let end = tokio::select! {
            biased;
            end = finished => end,
            () = self.accept_all(&worker, queue) => unreachable!("the worker does not stop"),
        };
        let verdict = self.seen().judge(&end);
        if let Err(violation) = verdict {
            self.report(violation);
        }
        if let Err(error) = worker.close().await {
            self.check_error(&error);
        }
    }

    async fn accept_all(&'a self, worker: &Worker, queue: usize) {
        let asked_since = now();
        loop {
            let mut held = self.next_job(worker, queue, asked_since).await;
            // The description of the queue shows the outcome.
            drop(held.answer(Verdict::Accept, Job::accept));
        }
    }

    /// Returns the final state of a queue; `None` if it has unfinished jobs, or if a call fails.
    async fn read_finished(&self, position: usize) -> Option<FinishedQueue> {
        let queue = self.queue(position);
        let range = self.context.client.offsets(&self.log, Consistency::Linearizable).await.ok()?;
        let before = queue.describe().await.ok()?;
        if before.unfinished() > 0 || before.position < range.end() {
            self.seen().unfinished = format!("the log has {range}, and the queue is {before:?}");
            return None;
        }
        let letters = self.read_letters(&queue, before.dead_letter_log.as_ref()?).await?;
        // An append that its producer has given up may still arrive.
        let after = queue.describe().await.ok()?;
        if after.unfinished() > 0 || after.position != before.position {
            return None;
        }
        let shared = &self.context.shared;
        Some(FinishedQueue {
            queue: position,
            max_attempts: self.plan.max_attempts,
            lock: if shared.has_exact_clocks { self.lock_time() } else { Duration::ZERO },
            // Log time has whole milliseconds.
            tick: shared.tick + Duration::from_millis(1),
            position: after.position.get(),
            accepted: after.totals.accepted,
            trimmed: after.totals.trimmed,
            letters,
        })
    }

    /// Reads the dead letters of `queue` from their `log`.
    async fn read_letters(&self, queue: &Queue, log: &LogName) -> Option<Vec<Letter>> {
        let mut reader = self.context.client.reader(log, ReaderConfig::default()).expect("a good configuration");
        let mut letters = Vec::new();
        while let Some(record) = reader.next().await.ok()? {
            match self.decode_letter(&record) {
                Some((of_queue, letter)) if of_queue == queue.name().as_str() => letters.push(letter),
                Some(_) => {}
                None => {
                    self.report(Violation::new("dead-letters-have-a-cause", format!("{record:?} lacks its origin")));
                }
            }
        }
        Some(letters)
    }

    /// Returns the name of a dead letter's queue, and the letter; `None` if a header is missing or names another log.
    fn decode_letter(&self, record: &ReadRecord) -> Option<(String, Letter)> {
        let letter = Letter {
            offset: header(record, headers::OFFSET)?,
            value: value_of(record.value.as_ref()),
            attempts: header(record, headers::ATTEMPTS)?,
            cause: header(record, headers::CAUSE)?,
        };
        let origin: LogName = header(record, headers::LOG)?;
        (origin == self.log).then_some((header(record, headers::QUEUE)?, letter))
    }
}

fn header<T: FromStr>(record: &ReadRecord, key: &str) -> Option<T> {
    let header = record.headers.iter().find(|header| header.key == key)?;
    str::from_utf8(header.value.as_deref()?).ok()?.parse().ok()
}
