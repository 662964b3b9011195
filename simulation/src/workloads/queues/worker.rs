//! Workers of the SDK, whose programs accept, release, reject, renew, stall and vanish.

use std::time::Duration;

use quipu_sdk::{Confirmation, Job, Worker, WorkerConfig};

use super::{RETRY_PAUSE_MS, Workload};
use crate::checkers::queues::{Delivery, Verdict};
use crate::environment::clock::now;
use crate::workloads::value_of;

/// Maximum number of jobs that a worker takes before another one replaces it.
const MAX_JOBS: u64 = 20;

/// Longest time that an ordinary job takes, in milliseconds.
const WORK_MS: u64 = 20;

/// A job that a program has. Dropping it records the release that the SDK then sends.
pub(super) struct HeldJob<'a> {
    workload: &'a Workload<'a>,
    /// Position of its [`Delivery`].
    delivery: usize,
    /// `None` once it is answered.
    job: Option<Job>,
}

impl<'a> Workload<'a> {
    /// Runs one worker after the other.
    pub(super) async fn work(&'a self, queue: usize, prefetch: u32) {
        loop {
            self.run_worker(queue, prefetch).await;
            self.context.pause(WORK_MS).await;
        }
    }

    pub(super) fn new_worker(&self, queue: usize, prefetch: u32) -> Worker {
        self.queue(queue).worker(WorkerConfig::default().prefetch(prefetch)).expect("a good configuration")
    }

    /// Waits for the next job of a `worker` whose request for it is sent at `asked_since` or later.
    pub(super) async fn next_job(&'a self, worker: &Worker, queue: usize, asked_since: Duration) -> HeldJob<'a> {
        let job = loop {
            match worker.next().await {
                Ok(job) => break job,
                Err(error) => self.check_error(&error),
            }
            self.context.pause(RETRY_PAUSE_MS).await;
        };
        let mut seen = self.seen();
        seen.deliveries.push(Delivery {
            queue,
            offset: job.offset.get(),
            value: value_of(job.value.as_ref()),
            attempt: job.attempt(),
            locked_since: asked_since,
            arrived_at: now(),
            ..Delivery::default()
        });
        HeldJob { workload: self, delivery: seen.deliveries.len() - 1, job: Some(job) }
    }

    async fn run_worker(&'a self, queue: usize, prefetch: u32) {
        let mut asked_since = now();
        let worker = self.new_worker(queue, prefetch);
        for _ in 0..=self.context.below(MAX_JOBS) {
            let job = self.next_job(&worker, queue, asked_since).await;
            let Some(answered_at) = self.handle(job).await else { return };
            // With a larger prefetch, any later job may come from the worker's first request.
            if prefetch == 1 {
                asked_since = answered_at;
            }
        }
        if self.context.below(2) == 0
            && let Err(error) = worker.close().await
        {
            self.check_error(&error);
        }
    }

    /// Does one of the things that programs do with a job. Returns the time of the answer; `None` if the program vanishes.
    async fn handle(&self, mut held: HeldJob<'_>) -> Option<Duration> {
        let clock = &self.context.environment.clock;
        match self.context.below(24) {
            0 => {
                held.abandon();
                return None;
            }
            1 | 2 => self.context.pause(3 * self.plan.lock_ms).await,
            3 | 4 => {
                for _ in 0..2 {
                    clock.sleep(self.lock_time() / 3).await;
                    held.renew().await;
                }
                clock.sleep(self.lock_time() * 2 / 3).await;
            }
            _ => clock.sleep(Duration::from_millis(self.context.below(WORK_MS))).await,
        }
        let answered_at = now();
        let delay = Duration::from_millis(self.context.below(2 * self.plan.lock_ms));
        let confirmation = match self.context.below(16) {
            0 => return Some(answered_at),
            1 => held.answer(Verdict::GiveBack, Job::give_back),
            2 => held.answer(Verdict::Release, |job| job.release(delay, "later")),
            3 | 4 => held.answer(Verdict::Release, |job| job.release(Duration::ZERO, "again")),
            5 | 6 => held.answer(Verdict::Reject, |job| job.reject("never")),
            _ => held.answer(Verdict::Accept, Job::accept),
        };
        // If the program does not wait, several answers share one call.
        if self.context.below(4) > 0 {
            match confirmation.await {
                Ok(()) => held.record(|delivery| delivery.confirmed_at = Some(now())),
                Err(error) => self.check_error(&error),
            }
        }
        Some(answered_at)
    }
}

impl HeldJob<'_> {
    /// Records the `verdict`, and then lets `send` answer the job with it.
    pub(super) fn answer(&mut self, verdict: Verdict, send: impl FnOnce(Job) -> Confirmation) -> Confirmation {
        self.record(|delivery| delivery.answer = Some((verdict, now())));
        send(self.job.take().expect("a job is answered once"))
    }

    async fn renew(&self) {
        let sent_at = now();
        match self.job.as_ref().expect("the job is not answered").renew().await {
            Ok(()) => self.record(|delivery| delivery.locked_since = sent_at),
            Err(error) => self.workload.check_error(&error),
        }
    }

    /// Keeps the job for ever. Its worker then never leaves, as if its process had been killed.
    fn abandon(mut self) {
        std::mem::forget(self.job.take());
    }

    fn record(&self, change: impl FnOnce(&mut Delivery)) {
        change(&mut self.workload.seen().deliveries[self.delivery]);
    }
}

impl Drop for HeldJob<'_> {
    fn drop(&mut self) {
        if self.job.is_some() {
            // A host that crashes has no clock any more, so the release counts from the job's arrival.
            self.record(|delivery| delivery.answer = Some((Verdict::Release, delivery.arrived_at)));
        }
    }
}
