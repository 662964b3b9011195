//! A worker of a queue, and its jobs.

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::batch::{Header, Record};
use quipu_protocol::queues::{MAX_DELAY_MS, MAX_JOBS, shortened_reason};
use quipu_protocol::v1::{self, Verdict};
use quipu_protocol::{Offset, Timestamp};
use tokio::sync::{Notify, oneshot};

use super::address::QueueAddress;
use super::driver::Driver;
use super::state::{Answer, Received, Shared, State};
use crate::options::setters;
use crate::{ConfigError, QueueError, ReadRecord};

/// Options of a [`Worker`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerConfig {
    /// Maximum number of jobs that are locked for the worker at a time, from 1 to 1,000. It includes those that the program
    /// is working on. Default: 1.
    ///
    /// Raise it to work on several jobs at once, or for short jobs. If the process crashes, each of these jobs has used up
    /// an attempt.
    pub prefetch: u32,
}

setters!(WorkerConfig { prefetch: u32 });

impl Default for WorkerConfig {
    fn default() -> Self {
        Self { prefetch: 1 }
    }
}

/// Receives the jobs of a [`Queue`](crate::Queue). Several tasks may share it.
///
/// A task of its own fetches jobs ahead, up to [`WorkerConfig::prefetch`](WorkerConfig#structfield.prefetch). A job that
/// the program has not taken within half of its lock's time goes back to the queue, without using up an attempt. So do all
/// such jobs when the worker is closed or dropped.
#[derive(derive_more::Debug)]
#[debug("Worker {{ queue: {queue:?}, .. }}")]
pub struct Worker {
    queue: QueueAddress,
    shared: Arc<Shared>,
}

impl Worker {
    pub(super) fn start(queue: QueueAddress, config: &WorkerConfig) -> Result<Self, ConfigError> {
        crate::config::within("prefetch", config.prefetch as usize, 1, MAX_JOBS as usize)?;
        let state = Mutex::new(State::new(config.prefetch));
        let shared = Arc::new(Shared { state, for_driver: Notify::new(), for_program: Notify::new() });
        let environment = &queue.cluster.environment;
        let driver =
            Driver { queue: queue.clone(), worker: environment.random.next().max(1), shared: Arc::clone(&shared) };
        // The task outlives the worker, until the program has answered its jobs.
        environment.tasks.spawn("queue-worker", Box::pin(driver.run())).detach();
        Ok(Self { queue, shared })
    }

    /// Waits for the next job. Dropping the future loses none.
    ///
    /// It also waits while the program has as many unanswered jobs as `prefetch` allows.
    ///
    /// # Errors
    /// If there is no such queue, or if the cluster has not answered for its `retry_timeout`. The next call tries again.
    pub async fn next(&self) -> Result<Job, QueueError> {
        let received = self.wait_for(|state| state.take(self.queue.cluster.now())).await?;
        Ok(Job::new(received, Arc::clone(&self.shared)))
    }

    /// Returns the jobs that the program has not taken, and fetches none until the next call of [`next`](Self::next). Call it
    /// when the program only finishes the jobs that it has, so that other workers get the new ones.
    pub fn pause(&self) {
        self.shared.state.lock().rest();
        self.shared.for_driver.notify_one();
    }

    /// Returns the jobs that the program has not taken, and waits until the answers so far are confirmed. Jobs that the
    /// program still has stay locked, and can be answered afterwards.
    ///
    /// # Errors
    /// If the cluster has not confirmed that. The locks then expire.
    pub async fn close(self) -> Result<(), QueueError> {
        self.shared.state.lock().close();
        self.wait_for(State::closed).await
    }

    /// Calls `attempt` after each change of the state, until it returns something.
    async fn wait_for<T>(&self, attempt: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = pin!(self.shared.for_program.notified());
            let result = attempt(&mut self.shared.state.lock());
            self.shared.for_driver.notify_one();
            match result {
                Some(result) => return result,
                None => changed.await,
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.state.lock().close();
        self.shared.for_driver.notify_one();
    }
}

/// A record that is locked for a worker. It has the fields of a [`ReadRecord`].
///
/// Answer it with [`accept`](Self::accept), [`release`](Self::release) or [`reject`](Self::reject) before its lock expires,
/// or [`renew`](Self::renew) the lock. A job that is dropped without an answer is released.
///
/// A job can be delivered again after its work was done, if the worker fails before its answer is confirmed. So the work
/// should be safe to repeat.
#[derive(derive_more::Debug)]
#[debug("Job {{ record: {record:?}, attempt: {attempt}, .. }}")]
pub struct Job {
    record: ReadRecord,
    attempt: u32,
    max_attempts: u32,
    /// Number of its lock.
    lock: u64,
    lock_time: Duration,
    shared: Arc<Shared>,
    is_answered: bool,
}

impl Deref for Job {
    type Target = ReadRecord;

    fn deref(&self) -> &ReadRecord {
        &self.record
    }
}

impl Job {
    fn new(received: Received, shared: Arc<Shared>) -> Self {
        let Received { job, lock, lock_time, max_attempts, .. } = received;
        let headers = job.headers.into_iter().map(|header| Header { key: header.key, value: header.value }).collect();
        let record = Record { timestamp: Timestamp::new(job.timestamp), key: job.key, value: job.value, headers };
        let record = ReadRecord::new(Offset::new(job.offset), record);
        Self { record, attempt: job.attempt, max_attempts, lock, lock_time, shared, is_answered: false }
    }

    /// Number of this delivery, from 1.
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// True if the job becomes a dead letter unless this attempt is accepted.
    pub const fn is_last_attempt(&self) -> bool {
        self.attempt >= self.max_attempts
    }

    /// Time for which the queue locks a job, from its delivery or from a renewal. About half of it or more is left when
    /// [`Worker::next`] returns the job.
    pub const fn lock_time(&self) -> Duration {
        self.lock_time
    }

    /// Reports that the job is done. After the confirmation it is never delivered again, whatever fails.
    pub fn accept(self) -> Confirmation {
        self.finish(Verdict::Accept, Duration::ZERO, "")
    }

    /// Reports that this attempt has failed. The job is delivered again after `delay`, which counts as 7 days if it is longer.
    /// After its last attempt, the job becomes a dead letter with the first 200 bytes of `reason`.
    pub fn release(self, delay: Duration, reason: &str) -> Confirmation {
        self.finish(Verdict::Release, delay, reason)
    }

    /// Reports that no attempt can succeed. The job becomes a dead letter with the first 200 bytes of `reason`.
    pub fn reject(self, reason: &str) -> Confirmation {
        self.finish(Verdict::Reject, Duration::ZERO, reason)
    }

    /// Hands the job back without using up an attempt, because the program has not begun it, or has to stop.
    pub fn give_back(self) -> Confirmation {
        self.finish(Verdict::Return, Duration::ZERO, "")
    }

    /// Makes the [time of the lock](Self::lock_time) begin again.
    pub fn renew(&self) -> Confirmation {
        self.answer(Verdict::Renew, Duration::ZERO, "")
    }

    fn finish(mut self, verdict: Verdict, delay: Duration, reason: &str) -> Confirmation {
        self.is_answered = true;
        self.answer(verdict, delay, reason)
    }

    fn answer(&self, verdict: Verdict, delay: Duration, reason: &str) -> Confirmation {
        let acknowledgement = v1::Acknowledgement {
            offset: self.record.offset.get(),
            following: 0,
            lock: self.lock,
            verdict: verdict.into(),
            delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).min(MAX_DELAY_MS),
            reason: shortened_reason(reason),
        };
        let (confirm, outcome) = oneshot::channel();
        self.shared.state.lock().answer(Answer::new(acknowledgement, Some(confirm)));
        self.shared.for_driver.notify_one();
        Confirmation { outcome }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if !self.is_answered {
            self.answer(Verdict::Release, Duration::ZERO, "the worker has dropped the job without an answer");
        }
    }
}

/// The outcome of an answer to a [`Job`]. It succeeds once a majority of the log's replicas has stored the answer.
///
/// The answer is sent whether or not this future is awaited. If the cluster is unavailable, the answer is repeated until
/// the worker is closed or dropped, since the job stays locked during an outage. A renewal fails after the client's
/// `retry_timeout`.
#[derive(Debug)]
pub struct Confirmation {
    outcome: oneshot::Receiver<Result<(), QueueError>>,
}

impl Future for Confirmation {
    type Output = Result<(), QueueError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map(|outcome| outcome.unwrap_or(Err(QueueError::Closed)))
    }
}
