//! The state of a worker, which the program's calls and the worker's task share. It decides what to send, and sends nothing.
//!
//! ```text
//!   asked ─▶ buffered ─▶ in hand ─▶ answered ─▶ sent, together with the request for the next jobs
//!               └─ not begun in time ─▶ returned ─┘
//! ```
//!
//! Invariant: `asked + buffered + in hand + answered <= prefetch`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::queues::MAX_JOBS;
use quipu_protocol::v1::{self, Verdict};
use tokio::sync::{Notify, oneshot};

use crate::QueueError;

/// The state, and the signals of its changes.
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    /// Wakes the worker's task.
    pub(super) for_driver: Notify,
    /// Wakes the program's calls.
    pub(super) for_program: Notify,
}

/// A job that has arrived.
pub(super) struct Received {
    pub(super) job: v1::Job,
    /// Number of its lock.
    pub(super) lock: u64,
    pub(super) lock_time: Duration,
    pub(super) max_attempts: u32,
    /// Monotonic time at which it is returned, unless the program has begun it.
    pub(super) stale_at: Duration,
}

/// An acknowledgement that waits to be sent.
pub(super) struct Answer {
    pub(super) acknowledgement: v1::Acknowledgement,
    /// `None` if nobody waits for the outcome.
    pub(super) confirm: Option<oneshot::Sender<Result<(), QueueError>>>,
    /// True if a call that has failed may have applied it.
    pub(super) is_repeated: bool,
}

impl Answer {
    pub(super) const fn new(
        acknowledgement: v1::Acknowledgement,
        confirm: Option<oneshot::Sender<Result<(), QueueError>>>,
    ) -> Self {
        Self { acknowledgement, confirm, is_repeated: false }
    }

    /// True if the worker no longer has the job afterwards.
    fn ends_lock(&self) -> bool {
        self.acknowledgement.verdict() != Verdict::Renew
    }
}

/// The content of a call that acknowledges.
pub(super) struct Acknowledging {
    pub(super) answers: Vec<Answer>,
    pub(super) jobs: Option<v1::JobRequest>,
    pub(super) leaves: bool,
}

/// The life cycle of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It asks for no jobs until the program asks for one.
    Paused,
    Working,
    /// It asks for no jobs any more. It leaves once the program has answered those that it has.
    Closing,
    /// Its last call is sent.
    Leaving,
}

pub(super) struct State {
    prefetch: u32,
    phase: Phase,
    /// Number of the jobs that the calls in flight ask for.
    asked: u32,
    buffered: VecDeque<Received>,
    /// Number of the jobs that the program has, and has not answered.
    in_hand: u32,
    answers: VecDeque<Answer>,
    /// Number of the `answers` that end a lock.
    answered: u32,
    is_acknowledging: bool,
    /// The error that the program gets instead of its next job.
    failure: Option<QueueError>,
    /// The error of an acknowledging call since the worker has begun to close.
    closing_failure: Option<QueueError>,
    last_lock: u64,
    /// Numbers of requests that have returned no jobs. An attempt of such a request may have locked some nevertheless, and
    /// the next request with its number gets them.
    unused_locks: Vec<u64>,
}

impl State {
    pub(super) fn new(prefetch: u32) -> Self {
        Self {
            prefetch,
            phase: Phase::Paused,
            asked: 0,
            buffered: VecDeque::new(),
            in_hand: 0,
            answers: VecDeque::new(),
            answered: 0,
            is_acknowledging: false,
            failure: None,
            closing_failure: None,
            last_lock: 0,
            unused_locks: Vec::new(),
        }
    }

    /// Hands the program its next job at the time `now`, or the error of a request for jobs.
    pub(super) fn take(&mut self, now: Duration) -> Option<Result<Received, QueueError>> {
        self.return_stale(now);
        let job = self.buffered.pop_front();
        if job.is_none() && self.failure.is_some() {
            return self.failure.take().map(Err);
        }
        if self.phase == Phase::Paused && self.failure.is_none() {
            self.phase = Phase::Working;
        }
        self.in_hand += u32::from(job.is_some());
        job.map(Ok)
    }

    /// Adds the program's answer to a job that it has.
    pub(super) fn answer(&mut self, answer: Answer) {
        self.in_hand -= u32::from(answer.ends_lock());
        self.push(answer);
    }

    /// Returns the jobs that the program has not begun, and asks for no others until the program does.
    pub(super) fn rest(&mut self) {
        self.pause();
        self.return_stale(Duration::MAX);
    }

    /// Returns the jobs that the program has not begun, and asks for no others.
    pub(super) fn close(&mut self) {
        if !self.is_closing() {
            self.phase = Phase::Closing;
        }
        self.return_stale(Duration::MAX);
    }

    pub(super) fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing | Phase::Leaving)
    }

    /// True once the last call has ended.
    pub(super) fn has_left(&self) -> bool {
        self.phase == Phase::Leaving && !self.is_acknowledging
    }

    /// Returns the outcome of a closing worker's calls, once only the jobs that the program still has are left to do.
    pub(super) fn closed(&mut self) -> Option<Result<(), QueueError>> {
        let is_idle = self.answers.is_empty() && !self.is_acknowledging;
        if !is_idle || (self.in_hand == 0 && !self.has_left()) {
            return None;
        }
        Some(self.closing_failure.take().map_or(Ok(()), Err))
    }

    /// Time at which the next buffered job has to be returned.
    pub(super) fn next_stale_at(&self) -> Option<Duration> {
        self.buffered.front().map(|job| job.stale_at)
    }

    /// Returns the buffered jobs that have waited for too long. The program is busy then, so the worker pauses.
    pub(super) fn return_stale(&mut self, now: Duration) {
        while let Some(stale) = self.buffered.pop_front_if(|job| job.stale_at <= now) {
            let verdict = Verdict::Return.into();
            let acknowledgement =
                v1::Acknowledgement { offset: stale.job.offset, lock: stale.lock, verdict, ..Default::default() };
            self.push(Answer::new(acknowledgement, None));
            self.pause();
        }
    }

    /// Begins a call that acknowledges, if one is needed and none is in flight.
    pub(super) fn begin_acknowledging(&mut self) -> Option<Acknowledging> {
        let fits_one_call = self.answers.len() <= MAX_JOBS as usize;
        let leaves = self.phase == Phase::Closing && self.in_hand == 0 && fits_one_call;
        if self.is_acknowledging || (self.answers.is_empty() && !leaves) {
            return None;
        }
        if leaves {
            self.phase = Phase::Leaving;
            if self.last_lock == 0 {
                // The worker has never asked for a job.
                return None;
            }
        }
        let count = self.answers.len().min(MAX_JOBS as usize);
        let answers: Vec<Answer> = self.answers.drain(..count).collect();
        self.answered -= answers.iter().map(|answer| u32::from(answer.ends_lock())).sum::<u32>();
        self.is_acknowledging = true;
        Some(Acknowledging { answers, jobs: self.begin_request(), leaves })
    }

    /// Takes back those `answers` of an unanswered call that end a lock, and returns the others. The next call repeats them.
    ///
    /// No time limits that: a lock's time stands still while its log has no leader, so the lock may outlast any outage.
    pub(super) fn repeat(&mut self, mut answers: Vec<Answer>) -> Vec<Answer> {
        if self.is_closing() {
            return answers;
        }
        let lasting: Vec<Answer> = answers.extract_if(.., |answer| answer.ends_lock()).collect();
        for answer in lasting.into_iter().rev() {
            self.answered += 1;
            self.answers.push_front(Answer { is_repeated: true, ..answer });
        }
        answers
    }

    /// Ends the call that acknowledges.
    pub(super) fn end_acknowledging(&mut self, failure: Option<QueueError>) {
        self.is_acknowledging = false;
        if self.is_closing() && failure.is_some() {
            self.closing_failure = failure;
        }
    }

    /// Begins a call that waits for jobs, if there is room for some. While a call acknowledges, its answer is awaited first.
    pub(super) fn begin_receiving(&mut self) -> Option<v1::JobRequest> {
        if self.is_acknowledging { None } else { self.begin_request() }
    }

    /// Ends a `request` for jobs, which has returned `jobs` at the time `now`.
    pub(super) fn end_request(&mut self, request: v1::JobRequest, jobs: v1::Jobs, now: Duration) {
        self.asked -= request.max_jobs;
        if jobs.jobs.is_empty() {
            self.unused_locks.push(request.lock);
        }
        let lock_time = Duration::from_millis(jobs.lock_ms);
        // The program should have at least half of the lock's time for a job.
        let stale_at = now.saturating_add(lock_time / 2);
        for job in jobs.jobs.into_iter().take(request.max_jobs as usize) {
            self.buffered.push_back(Received {
                job,
                lock: request.lock,
                lock_time,
                max_attempts: jobs.max_attempts,
                stale_at,
            });
        }
        if self.phase != Phase::Working {
            self.rest();
        }
    }

    /// Keeps the `error` of a request for jobs. The worker pauses until the program has got it.
    pub(super) fn fail(&mut self, error: QueueError) {
        self.failure = Some(error);
        self.pause();
    }

    fn pause(&mut self) {
        if self.phase == Phase::Working {
            self.phase = Phase::Paused;
        }
    }

    fn push(&mut self, answer: Answer) {
        self.answered += u32::from(answer.ends_lock());
        self.answers.push_back(answer);
    }

    /// Asks for as many jobs as the worker has room for; `None` if that is none.
    fn begin_request(&mut self) -> Option<v1::JobRequest> {
        let buffered = u32::try_from(self.buffered.len()).expect("no more jobs are buffered than were asked for");
        let used = self.asked + buffered + self.in_hand + self.answered;
        assert!(used <= self.prefetch, "the worker has {used} jobs, and may have {}", self.prefetch);
        if self.phase != Phase::Working || used == self.prefetch {
            return None;
        }
        let max_jobs = self.prefetch - used;
        self.asked += max_jobs;
        let lock = self.unused_locks.pop().unwrap_or_else(|| {
            self.last_lock += 1;
            self.last_lock
        });
        Some(v1::JobRequest { lock, max_jobs, max_bytes: 0 })
    }
}
