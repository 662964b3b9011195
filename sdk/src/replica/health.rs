//! The problems of a replica: its status for the program, its reports for operators, and the end of a stalled leadership.

use std::error::Error;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_protocol::environment::{HasStateStatus, StateProblem, StateStatus};

use super::reports::{StateReport, StateReportKind};
use super::voters::Standing;
use super::{Progress, Shared, StateMachine};
use crate::{CursorError, Lost};

/// Number of times that a replica looks for a stall within its `stall_timeout`.
const CHECKS_PER_TIMEOUT: u32 = 4;
/// Number of reports of each kind that a log keeps. The oldest ones are those of replicas that have crashed.
const KEPT_REPORTS: usize = 32;
/// Age at which the report of another replica's problem is deleted, in ms.
const MAX_PROBLEM_AGE_MS: i64 = 3_600_000;
/// Largest size of a reported sentence, in bytes.
const MAX_SENTENCE_BYTES: usize = 1_000;
/// Pause after a report has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Shortest time between two checks that the state is current.
const CURRENCY_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest timeout of a check that the state is current. It has to outlast an election.
const MIN_CURRENCY_TIMEOUT: Duration = Duration::from_secs(10);

/// The problems of a replica that its progress does not show. Each text is a sentence about that replica.
#[derive(Default)]
pub(super) struct Problems {
    /// Reason for which the last checkpoint was not stored.
    unconfirmed: Option<String>,
    /// Reason for which the last fingerprint was not hashed.
    unhashed: Option<String>,
    /// Reason that the program has given to [`Replica::set_obstacle`](super::Replica::set_obstacle).
    obstacle: Option<String>,
    /// Monotonic time since which the replica tries to confirm that its state is current.
    confirming_since: Option<Duration>,
}

/// Confirms that the state is current, whenever somebody asks. A replica that is idle and unobserved sends nothing.
pub(super) async fn check_currency<M: StateMachine>(shared: Arc<Shared<M>>) {
    let clock = &shared.environment().clock;
    loop {
        shared.currency_asked.notified().await;
        if shared.caught_up().await.is_err() {
            return;
        }
        shared.problems.lock().confirming_since = Some(shared.now());
        while !shared.becomes_current_in_time().await {
            if shared.unless_stopped(clock.sleep(CURRENCY_INTERVAL)).await.is_err() {
                return;
            }
        }
        shared.problems.lock().confirming_since = None;
        clock.sleep(CURRENCY_INTERVAL).await;
    }
}

/// Ends the leadership of a replica that has stalled. Its heartbeats would otherwise keep all others from taking over.
pub(super) async fn watch_for_stalls<M: StateMachine>(shared: Arc<Shared<M>>) {
    let mut was_stalled = false;
    let mut was_outdated = false;
    loop {
        let pause = shared.environment().clock.sleep(shared.stall_timeout / CHECKS_PER_TIMEOUT);
        if shared.unless_stopped(pause).await.is_err() {
            return;
        }
        let stall = shared.stall();
        if let Some(waited) = stall {
            shared.end_leases(&Lost::Stalled { waited });
        }
        if stall.is_some() && !was_stalled {
            tracing::error!(log = %shared.log, "a replica has stalled: its state machine or a read does not return");
        }
        if shared.known_end() > *shared.applied.borrow() {
            shared.currency_asked.notify_one();
        }
        let is_outdated = shared.outdated_for().is_some();
        if stall.is_some() != was_stalled || is_outdated != was_outdated {
            shared.problem_changed.notify_one();
        }
        was_stalled = stall.is_some();
        was_outdated = is_outdated;
    }
}

/// Keeps the report of the replica's problem up to date, also after a stop.
pub(super) async fn report_problems<M: StateMachine>(shared: Arc<Shared<M>>) {
    let clock = &shared.environment().clock;
    // The first report withdraws those of an earlier replica of the same name.
    let _ = shared.caught_up().await;
    loop {
        let problem = shared.problem_to_report();
        let pause = match shared.report_problem(problem.as_ref()).await {
            Ok(()) => problem.map(|_| StateReportKind::REPEAT_INTERVAL),
            Err(error) if error.is_retryable() => Some(RETRY_DELAY),
            Err(error) => {
                tracing::debug!(log = %shared.log, %error, "a replica cannot report its status");
                Some(StateReportKind::REPEAT_INTERVAL)
            }
        };
        match pause {
            Some(pause) => {
                let _ = clock.timeout(pause, shared.problem_changed.notified()).await;
            }
            None => shared.problem_changed.notified().await,
        }
    }
}

impl<M: StateMachine> HasStateStatus for Shared<M> {
    fn status(&self) -> Option<StateStatus> {
        if self.is_closing.load(Ordering::SeqCst) {
            return None;
        }
        Some(self.own_status())
    }
}

impl<M: StateMachine> Shared<M> {
    pub(super) fn own_status(&self) -> StateStatus {
        self.currency_asked.notify_one();
        let next = *self.applied.borrow();
        let lag = self.known_end().max(next).since(next);
        StateStatus { log: self.log.clone(), name: self.name.clone(), next, lag, problem: self.problem() }
    }

    /// Returns the replica's most severe problem, with a sentence that describes it.
    fn problem(&self) -> Option<(StateProblem, String)> {
        if let Some(reason) = self.stopped.get() {
            return Some((StateProblem::Stopped, format!("has stopped: {}", with_causes(reason))));
        }
        if let Some(waited) = self.stall() {
            let sentence =
                format!("has applied no record for {waited:.0?}: its state machine or a read does not return");
            return Some((StateProblem::Stalled, sentence));
        }
        if let Some(obstacle) = self.problems.lock().obstacle.clone() {
            return Some((StateProblem::Stalled, obstacle));
        }
        let progress = self.progress.borrow().clone();
        if !matches!(progress, Progress::Live { .. }) {
            return Some((StateProblem::Behind, format!("is {progress}")));
        }
        if let Some(waited) = self.outdated_for() {
            let sentence = format!(
                "has not been current for {waited:.0?}: it applies records too slowly, no majority answers it, or a \
                 transaction stays open in its log"
            );
            return Some((StateProblem::Behind, sentence));
        }
        if let Some(divergence) = self.divergence.borrow().clone() {
            let kind = if self.is_outvoted() { StateProblem::Outvoted } else { StateProblem::Diverged };
            return Some((kind, format!("writes no checkpoint: {divergence}")));
        }
        let problems = self.problems.lock();
        let sentence = problems.unhashed.as_ref().or(problems.unconfirmed.as_ref())?;
        Some((StateProblem::Unconfirmed, sentence.clone()))
    }

    /// Time for which the replica has tried to become current, if that is too long.
    fn outdated_for(&self) -> Option<Duration> {
        let since = self.problems.lock().confirming_since?;
        Some(self.now().saturating_sub(since)).filter(|waited| *waited > self.currency_timeout())
    }

    fn currency_timeout(&self) -> Duration {
        self.stall_timeout.max(MIN_CURRENCY_TIMEOUT)
    }

    /// Returns true if the state reaches a new barrier within the timeout. The timeout matters: a replica that falls
    /// further and further behind still reaches each barrier in the end.
    async fn becomes_current_in_time(&self) -> bool {
        let barrier = self.environment().clock.timeout(self.currency_timeout(), self.barrier());
        matches!(barrier.await, Ok(Ok(())))
    }

    pub(super) fn is_unfit_to_lead(&self) -> bool {
        self.stall().is_some() || self.problems.lock().obstacle.is_some() || self.is_outvoted()
    }

    fn is_outvoted(&self) -> bool {
        *self.standing.lock() == Standing::Outvoted
    }

    /// Time for which the present change of the state has lasted, if that is more than the `stall_timeout`.
    pub(super) fn stall(&self) -> Option<Duration> {
        let since = (*self.changing_since.lock())?;
        Some(self.now().saturating_sub(since)).filter(|waited| *waited > self.stall_timeout)
    }

    pub(super) fn end_leases(&self, reason: &Lost) {
        for lease in self.leases.lock().iter().filter_map(Weak::upgrade) {
            lease.end(reason.clone());
        }
    }

    /// Records the reason for which the last checkpoint was not stored; `None` after a success.
    pub(super) fn set_unconfirmed(&self, error: Option<&dyn Error>) {
        let sentence = error.map(|error| format!("stores no checkpoint: {}", with_causes(error)));
        self.set_problem(&mut self.problems.lock().unconfirmed, sentence);
    }

    /// Records the reason for which the last fingerprint was not hashed; `None` after a success.
    pub(super) fn set_unhashed(&self, error: Option<&dyn Error>) {
        let sentence = error.map(|error| format!("is not compared: its fingerprint fails: {}", with_causes(error)));
        if let Some(sentence) = &sentence {
            self.note_fault(format!("a replica {sentence}"));
        }
        self.set_problem(&mut self.problems.lock().unhashed, sentence);
    }

    pub(super) fn set_obstacle(&self, obstacle: Option<String>) {
        let must_resign = obstacle.is_some();
        self.set_problem(&mut self.problems.lock().obstacle, obstacle);
        if must_resign {
            self.end_leases(&Lost::Resigned);
        }
    }

    fn set_problem(&self, problem: &mut Option<String>, sentence: Option<String>) {
        if problem.is_some() != sentence.is_some() {
            self.problem_changed.notify_one();
        }
        *problem = sentence;
    }

    /// Records a fault that only the state machine's own code can have caused.
    pub(super) fn note_fault(&self, fault: String) {
        self.environment().states.count(|totals| _ = totals.first_fault.get_or_insert(fault));
    }

    /// Returns the problem that this replica has to report in the log. A divergence is left out, since it has reports
    /// of its own, and so is catching up, since the nodes list resync sessions.
    fn problem_to_report(&self) -> Option<(StateReportKind, String)> {
        match self.problem()? {
            (StateProblem::Stopped, sentence) => Some((StateReportKind::Stopped, sentence)),
            (StateProblem::Stalled, sentence) => Some((StateReportKind::Stalled, sentence)),
            (StateProblem::Unconfirmed, sentence) => Some((StateReportKind::Unconfirmed, sentence)),
            (StateProblem::Behind, sentence) if self.outdated_for().is_some() => {
                Some((StateReportKind::Behind, sentence))
            }
            (StateProblem::Behind | StateProblem::Outvoted | StateProblem::Diverged, _) => None,
        }
    }

    /// Makes `problem` the only one that this replica has reported, and deletes the outdated reports of others.
    async fn report_problem(&self, problem: Option<&(StateReportKind, String)>) -> Result<(), CursorError> {
        if let Some((kind, sentence)) = problem {
            let mut next = *self.applied.borrow();
            if *kind == StateReportKind::Stopped
                && let Ok(barrier) = self.client.barrier(self.log()).await
            {
                // The replica may have stopped because its state is ahead of the log. A cursor cannot lie beyond the
                // log's end.
                next = next.min(barrier.end);
            }
            let content = sentence.as_bytes()[..sentence.len().min(MAX_SENTENCE_BYTES)].to_vec();
            self.client.write_state_report(self.log(), *kind, &self.name, next, content).await?;
        }
        self.delete_outdated_reports(problem.map(|(kind, _)| *kind)).await
    }

    /// Deletes this replica's problems other than the `present` one, old problems of others, and the oldest reports of
    /// each kind beyond [`KEPT_REPORTS`].
    async fn delete_outdated_reports(&self, present: Option<StateReportKind>) -> Result<(), CursorError> {
        let mut reports = self.client.state_reports(self.log()).await?;
        reports.sort_by_key(|report| (report.kind, std::cmp::Reverse(report.reported_at)));

        let now = self.environment().clock.wall().get();
        let is_over = |report: &StateReport| {
            if report.replica == self.name {
                present != Some(report.kind)
            } else {
                now.saturating_sub(report.reported_at.get()) > MAX_PROBLEM_AGE_MS
            }
        };
        for of_one_kind in reports.chunk_by(|one, other| one.kind == other.kind) {
            for (newer_reports, report) in of_one_kind.iter().enumerate() {
                if newer_reports >= KEPT_REPORTS || (report.kind.is_repeated() && is_over(report)) {
                    self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the reports of a replica that closes, so that no other replica waits for it. Reports of a stop or a
    /// divergence stay for the operator.
    pub(super) async fn withdraw_reports(&self) -> Result<(), CursorError> {
        for report in self.client.state_reports(self.log()).await? {
            let stays = matches!(report.kind, StateReportKind::Stopped | StateReportKind::Diverged);
            let is_own = report.author == self.name || report.author == self.voter;
            if is_own && !stays {
                self.client.delete_state_report(self.log(), report.kind, &report.author).await?;
            }
        }
        Ok(())
    }
}

fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
