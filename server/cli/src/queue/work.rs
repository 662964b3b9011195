//! `quipu queue work`: runs a program for each job, and takes its exit code as the answer.
//!
//! Each of `--jobs` *slots* repeats three steps: it takes a job, runs the program while it renews the lock, and answers.

use std::cell::Cell;
use std::ffi::OsString;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use quipu_admin::failure::{Failure, with_causes};
use quipu_output::counted;
use quipu_sdk::environment::Clock;
use quipu_sdk::units::{duration_text, parse_duration};
use quipu_sdk::{Client, Confirmation, Environment, Job, Offset, Queue, QueueError, Worker, WorkerConfig};
use tokio_util::sync::CancellationToken;

use super::program::{Output, Program, summary_of};
use super::relay::Relays;
use super::target::Target;
use crate::report;
use crate::signals::Signals;
use crate::streams::tell;

/// The exit code with which a program rejects its job: `EX_DATAERR` of sysexits.h.
const REJECT_CODE: i32 = 65;

/// Number of renewals in the time of one lock. A job arrives with at least half of that time, and one renewal may be late.
const RENEWALS_PER_LOCK: u32 = 4;

/// Interval at which an idle worker checks if the queue is empty, for `--until-empty`.
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Longest wait for output that may never come: the last words of a failed program while nobody reads the worker's standard
/// error, and at the worker's end, the output of processes that programs have left behind.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Run a program for each job of a queue.
///
/// The program gets the job's value on its standard input, and the variables JOB_OFFSET,
/// JOB_ATTEMPT, JOB_KEY, JOB_LOG and JOB_QUEUE. Its exit code is the answer: 0 accepts the job, 65
/// makes it a dead letter at once, and any other end has it tried again. The lock is renewed while
/// the program runs.
///
/// Start this command as often as you like, on any machines. Ctrl-C lets the running jobs finish. A
/// second one kills them, and hands them back.
///
/// A job can run again after a crash, even if its work was done. So it should be safe to repeat.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu queue work jobs -- ./send-mail
  quipu queue work videos --jobs 4 --job-timeout 1h -- sh -c 'transcode \"$(cat)\"'")]
pub(crate) struct WorkArguments {
    #[command(flatten)]
    target: Target,
    /// Number of programs that run at once, up to 1000.
    #[arg(long, short, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    jobs: u32,
    /// Time before the second attempt of a job. It doubles with each further one.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    retry_delay: Duration,
    /// Longest time between two attempts of a job. A queue allows up to 7d.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    max_retry_delay: Duration,
    /// Kill a program that runs longer. That counts as a failed attempt. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    job_timeout: Option<Duration>,
    /// End once the queue has no unfinished job. Default: wait for further jobs.
    #[arg(long)]
    until_empty: bool,
    /// The program and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The state that the slots share.
struct Run<'a> {
    arguments: &'a WorkArguments,
    queue: Queue,
    worker: Worker,
    clock: &'a dyn Clock,
    relays: Relays,
    /// Cancelled once no further job is to begin.
    stop: CancellationToken,
    /// Cancelled once the running programs are to be killed.
    abort: CancellationToken,
    /// Number of the slots that have a job.
    busy: Cell<u32>,
    accepted: Cell<u64>,
    failed: Cell<u64>,
}

/// The end of one attempt.
enum End {
    Exited(ExitStatus),
    TimedOut(Duration),
    /// The lock has ended, so that another worker may be running the job.
    LockLost(QueueError),
    Aborted,
}

pub(super) async fn run(arguments: &WorkArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let mut signals =
        Signals::listen().and_then(Signals::with_hangups).map_err(|error| Failure::system("handle signals", &error))?;
    let queue = arguments.target.open(client)?;
    let run = Run {
        arguments,
        worker: queue.worker(WorkerConfig::default().prefetch(arguments.jobs))?,
        queue,
        clock: &*environment.clock,
        relays: Relays::default(),
        stop: CancellationToken::new(),
        abort: CancellationToken::new(),
        busy: Cell::new(0),
        accepted: Cell::new(0),
        failed: Cell::new(0),
    };
    let slots = join_all((0..arguments.jobs).map(|_| run.slot()));
    let outcomes = tokio::select! {
        biased;
        outcomes = slots => outcomes,
        never = run.follow(&mut signals) => match never {},
        never = run.stop_when_empty(), if arguments.until_empty => match never {},
    };
    let Run { worker, relays, accepted, failed, abort, .. } = run;
    let closed = tokio::select! {
        biased;
        closed = worker.close() => closed,
        _ = signals.next() => Ok(()),
    };
    let _ = environment.clock.timeout(OUTPUT_TIMEOUT, relays.closed()).await;
    outcomes.into_iter().collect::<Result<(), Failure>>()?;
    if let Err(error) = closed {
        report(&format!("jobs that were not begun stay locked for a while: {}", with_causes(&error)));
    }
    let accepted = counted(accepted.get(), "job", "jobs");
    report(&format!("accepted {accepted}; {} failed", counted(failed.get(), "attempt", "attempts")));
    if abort.is_cancelled() { Err(Failure::Refused("the running jobs were killed".to_owned())) } else { Ok(()) }
}

impl Run<'_> {
    /// Works on one job after the other. An error of a slot stops all of them.
    async fn slot(&self) -> Result<(), Failure> {
        let outcome = self.work_until_stopped().await;
        self.stop_slots();
        outcome
    }

    /// Lets no further job begin, and leaves all new jobs to other workers.
    fn stop_slots(&self) {
        self.stop.cancel();
        self.worker.pause();
    }

    async fn work_until_stopped(&self) -> Result<(), Failure> {
        while let Some(next) = self.stop.run_until_cancelled(self.worker.next()).await {
            let job = match next {
                Ok(job) => job,
                // The client reports a silent cluster by itself.
                Err(error) if error.is_retryable() => continue,
                Err(error) => return Err(error.into()),
            };
            self.busy.update(|busy| busy + 1);
            let outcome = self.work_on(job).await;
            self.busy.update(|busy| busy - 1);
            outcome?;
        }
        Ok(())
    }

    /// Runs the program for `job`, and answers. Fails if the program cannot be run or its output is lost,
    /// which is no fault of the job.
    async fn work_on(&self, job: Job) -> Result<(), Failure> {
        let offset = job.offset;
        let (end, mut output) = match self.attempt(&job).await {
            Ok(attempt) => attempt,
            Err(error) => {
                self.confirm(offset, job.give_back()).await;
                return Err(Failure::system(format!("run {}", self.arguments.command[0].display()), &error));
            }
        };
        // The answer comes first, because the reader of the output may never return.
        self.answer(job, end, &mut output).await;
        let flushed = join(output.stdout.flush(), output.stderr.flush());
        match self.abort.run_until_cancelled(flushed).await.and_then(|(stdout, _)| stdout.error) {
            Some(error) => {
                Err(Failure::system(format!("write the output of job {offset}"), &std::io::Error::from(error)))
            }
            None => Ok(()),
        }
    }

    /// Runs the program until it ends, or has to be killed.
    async fn attempt(&self, job: &Job) -> std::io::Result<(End, Output)> {
        let (mut program, output) = Program::start(&self.arguments.command, &self.queue, job, &self.relays)?;
        let limit = self.arguments.job_timeout;
        let end = tokio::select! {
            biased;
            status = program.wait() => End::Exited(status?),
            () = self.abort.cancelled() => End::Aborted,
            error = self.keep_locked(job) => End::LockLost(error),
            () = self.clock.sleep(limit.unwrap_or_default()), if limit.is_some() => End::TimedOut(limit.unwrap_or_default()),
        };
        Ok((end, output))
    }

    /// Tells the queue of the `end` of an attempt.
    async fn answer(&self, job: Job, end: End, output: &mut Output) {
        let offset = job.offset;
        match end {
            End::Exited(status) if status.success() => {
                if self.confirm(offset, job.accept()).await {
                    self.accepted.update(|accepted| accepted + 1);
                }
            }
            End::Exited(status) => {
                let summary = summary_of(status);
                let reason = self.with_last_words(&summary, &job, output).await;
                if status.code() != Some(REJECT_CODE) {
                    return self.release(job, &summary, &reason).await;
                }
                self.failed.update(|failed| failed + 1);
                if self.confirm(offset, job.reject(&reason)).await {
                    tell(&format!("job {offset} is a dead letter: {summary}")).await;
                }
            }
            End::TimedOut(limit) => {
                let reason = format!("killed after {}", duration_text(limit));
                self.release(job, &reason, &reason).await;
            }
            End::LockLost(error) => tell(&format!("killed the program of job {offset}: {}", with_causes(&error))).await,
            End::Aborted => drop(job.give_back()),
        }
    }

    /// Adds the last line that the program of `job` has written to standard error to the `summary` of its end.
    async fn with_last_words(&self, summary: &str, job: &Job, output: &mut Output) -> String {
        // The lock is not renewed during this wait.
        let limit = OUTPUT_TIMEOUT.min(job.lock_time() / RENEWALS_PER_LOCK);
        let errors = self.clock.timeout(limit, output.stderr.flush()).await;
        let last_line = errors.unwrap_or_default().last_line();
        if last_line.is_empty() { summary.to_owned() } else { format!("{summary}: {last_line}") }
    }

    /// Renews the lock of `job` until that is refused. While the cluster is unavailable, the lock's time stands still.
    async fn keep_locked(&self, job: &Job) -> QueueError {
        loop {
            self.clock.sleep(job.lock_time() / RENEWALS_PER_LOCK).await;
            match job.renew().await {
                Err(error) if !error.is_retryable() => return error,
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Reports a failed attempt. The user sees its `summary`, and a dead letter gets the `reason`.
    async fn release(&self, job: Job, summary: &str, reason: &str) {
        self.failed.update(|failed| failed + 1);
        let (offset, attempt) = (job.offset, job.attempt());
        let delay = retry_delay(self.arguments.retry_delay, self.arguments.max_retry_delay, attempt);
        let message = if job.is_last_attempt() {
            format!("job {offset} is a dead letter after {}: {summary}", counted(attempt.into(), "attempt", "attempts"))
        } else {
            format!(
                "attempt {attempt} of job {offset} has failed: {summary}; the next one is in {}",
                duration_text(delay)
            )
        };
        if self.confirm(offset, job.release(delay, reason)).await {
            tell(&message).await;
        }
    }

    /// Waits for the confirmation of an answer to the job at `offset`. Returns false, and tells the user, if there is none.
    async fn confirm(&self, offset: Offset, confirmation: Confirmation) -> bool {
        let problem = match self.abort.run_until_cancelled(confirmation).await {
            Some(Ok(())) => return true,
            Some(Err(error)) => with_causes(&error),
            None => "its answer is not confirmed".to_owned(),
        };
        tell(&format!("job {offset} may run again: {problem}")).await;
        false
    }

    /// Stops the slots at the first signal, and aborts them at the second.
    async fn follow(&self, signals: &mut Signals) -> std::convert::Infallible {
        signals.next().await;
        self.stop_slots();
        if self.busy.get() > 0 {
            let running = counted(self.busy.get().into(), "running job", "running jobs");
            let message = format!("waiting for {running}; press Ctrl-C again to kill and hand back what runs");
            // The first poll begins the write. The second signal must not wait for its end.
            tell(&message).now_or_never();
        }
        signals.next().await;
        self.abort.cancel();
        std::future::pending().await
    }

    /// Stops the slots once the queue has no unfinished job.
    async fn stop_when_empty(&self) -> std::convert::Infallible {
        let mut has_told = false;
        while !self.stop.is_cancelled() {
            // The slots meet the same errors, and report them.
            if self.busy.get() == 0
                && let Ok(queue) = self.queue.describe().await
            {
                if queue.unfinished() == 0 {
                    self.stop_slots();
                } else if let Some(problem) = queue.dead_letter_problem.filter(|_| !has_told) {
                    has_told = true;
                    tell(&format!("waiting for dead letters that cannot be stored: {problem}")).await;
                }
            }
            self.clock.sleep(EMPTY_CHECK_INTERVAL).await;
        }
        std::future::pending().await
    }
}

/// Returns the time between the failed `attempt`, which counts from 1, and the next one.
fn retry_delay(first: Duration, longest: Duration, attempt: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    first.saturating_mul(factor).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_its_limit() {
        let delay = |attempt| retry_delay(Duration::from_secs(1), Duration::from_secs(600), attempt).as_secs();
        assert_eq!([1, 2, 3, 10, 11, 10_000].map(delay), [1, 2, 4, 512, 600, 600]);
    }
}
