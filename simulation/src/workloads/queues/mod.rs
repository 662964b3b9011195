//! Work queues on a log of their own: producers, workers, and an operator who sends dead letters back.
//!
//! Each client creates the log and its queues if they are missing. Producers append without waiting for the queues, so
//! that after an upgrade the queues find records of the former level. All queues share one dead-letter log.
//!
//! The calls are not in the history. [`Queues`] has them, and judges them once the judge has [finished](finish) all jobs.

mod finish;
mod producers;
mod worker;

use std::time::Duration;

use parking_lot::MutexGuard;
use quipu_sdk::{LogConfig, LogName, Queue, QueueConfig, QueueError, RetryOptions};

use super::{Context, until_finish};
use crate::checkers::queues::Queues;
use crate::environment::clock::now;
use crate::scenario::names::JOBS;
use crate::scenario::{QueuePlan, QueueRole};
use crate::violation::Violation;

pub(crate) use finish::finish;

/// Longest pause before a failed call is repeated, in milliseconds.
const RETRY_PAUSE_MS: u64 = 200;

/// Longest pause between two calls that send dead letters back, in milliseconds.
const SEND_BACK_PAUSE_MS: u64 = 1_000;

/// Size to which retention trims the log, in bytes. That is a few records.
const RETENTION_BYTES: u64 = 300;

struct Workload<'a> {
    context: &'a Context,
    plan: QueuePlan,
    log: LogName,
}

pub(super) async fn run(context: &Context, plan: QueuePlan, role: QueueRole) {
    let workload = Workload::new(context, plan);
    let work = async {
        workload.create_log().await;
        let produces = matches!(role, QueueRole::Producer | QueueRole::TransactionalProducer);
        // Retention rightly deletes the records that no queue holds yet.
        if !produces || plan.has_retention {
            workload.create_queues().await;
        }
        match role {
            QueueRole::Producer => workload.produce().await,
            QueueRole::TransactionalProducer => workload.produce_in_transactions().await,
            QueueRole::Worker { queue, prefetch } => workload.work(queue, prefetch).await,
            QueueRole::Operator { queue } => workload.send_back(queue).await,
        }
    };
    until_finish(context, Box::pin(work)).await;
}

impl<'a> Workload<'a> {
    fn new(context: &'a Context, plan: QueuePlan) -> Self {
        Self { context, plan, log: JOBS.parse().expect("a good name") }
    }

    /// The queue at this position among those of the log.
    fn queue(&self, position: usize) -> Queue {
        self.context.client.queue(&self.log, &format!("queue-{position}").parse().expect("a good name"))
    }

    fn seen(&self) -> MutexGuard<'a, Queues> {
        self.context.shared.queues.lock()
    }

    fn lock_time(&self) -> Duration {
        Duration::from_millis(self.plan.lock_ms)
    }

    async fn create_log(&self) {
        let retention_bytes = self.plan.has_retention.then_some(RETENTION_BYTES);
        let config = LogConfig::default().replicas(self.plan.replicas).retention_bytes(retention_bytes);
        while self.context.client.create_log(&self.log, config).await.is_err() {
            self.context.pause(RETRY_PAUSE_MS).await;
        }
    }

    /// Creates the queues one after the other. Only the last one trims, because a trim waits only for queues that exist.
    async fn create_queues(&self) {
        for position in 0..self.plan.queues {
            let config = QueueConfig::default()
                .lock(self.lock_time())
                .max_attempts(self.plan.max_attempts)
                .max_unfinished(self.plan.max_unfinished)
                .hold(self.plan.holds)
                .trim(self.plan.trims && position + 1 == self.plan.queues);
            loop {
                let was_created = self.seen().is_created;
                match self.queue(position).create(config.clone()).await {
                    Ok(_) => break,
                    Err(QueueError::LevelTooLow { .. }) if !was_created => {
                        self.context.shared.recorder.mark(now(), "queue-refused-before-its-level");
                    }
                    Err(error) => self.check_error(&error),
                }
                self.context.pause(RETRY_PAUSE_MS).await;
            }
            self.seen().is_created = true;
        }
    }

    /// Sends dead letters back again and again. Other clients may do that at the same time.
    async fn send_back(&self, position: usize) {
        let queue = self.queue(position);
        loop {
            self.context.pause(SEND_BACK_PAUSE_MS).await;
            let limit = [None, Some(1), Some(3)][self.choose(3)];
            let Ok(outcome) = queue.retry_dead_letters(RetryOptions::default().limit(limit)).await else { continue };
            *self.seen().sent_back.entry(position).or_default() += outcome.retried;
            if outcome.retried > 0 {
                self.context.shared.recorder.mark(now(), "dead-letters-sent-back");
            }
        }
    }

    /// Checks that a fault can explain `error`.
    fn check_error(&self, error: &QueueError) {
        if !matches!(error, QueueError::Request(_) | QueueError::LockLost { .. }) {
            self.report(Violation::new("workers-can-go-on", error));
        }
    }

    fn report(&self, violation: Violation) {
        self.context.shared.recorder.violated(now(), violation, None);
    }

    /// Returns a random position among `count` choices.
    fn choose(&self, count: usize) -> usize {
        usize::try_from(self.context.below(count as u64)).expect("it is below a usize")
    }
}
