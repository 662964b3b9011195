//! The task by which a leader does the work that its queues need without any worker.
//!
//! It ends locks and delays on time, trims the log behind the finished jobs, and stores dead letters. All of this
//! follows from the applied state, so a new leader continues where the former one has stopped. While the replica follows,
//! or its log has no queue, the task does not run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_formats::stored;
use quipu_protocol::environment::{Environment, Task};
use tokio::sync::watch;

use super::dead_letters::{DeadLetterSender, Unstored};
use super::proposals::{QueueAction, QueueCommands};
use crate::log::LogView;
use crate::log::append_queue::space_shortage;
use crate::log::job_pages::PageReader;

/// Shortest interval between two of the task's entries for timers. Timers that end meanwhile share the next entry.
const TIMER_INTERVAL: Duration = Duration::from_millis(50);

/// Shortest interval between two trims.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after the first failure to store dead letters. It doubles with each further one.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Longest pause between two attempts to store dead letters.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The handle of the task. Dropping it ends the task.
pub(in crate::log) struct Keeper {
    /// True once this replica has proposed something that may create a queue.
    expects_queues: watch::Sender<bool>,
    _task: Task,
}

impl Keeper {
    pub(in crate::log) fn start(
        log: LogView,
        pages: Arc<PageReader>,
        commands: QueueCommands,
        environment: &Environment,
    ) -> Self {
        let (expects_queues, expected) = watch::channel(false);
        let task = KeeperTask { log, pages, commands };
        Self { expects_queues, _task: environment.tasks.spawn("queue-keeper", Box::pin(task.run(expected))) }
    }

    /// Announces a proposal that may create the log's first queue.
    pub(in crate::log) fn expect_queues(&self) {
        self.expects_queues.send_replace(true);
    }
}

struct KeeperTask {
    log: LogView,
    pages: Arc<PageReader>,
    commands: QueueCommands,
}

/// The pause of a queue whose dead letters could not be stored.
#[derive(Clone, Copy)]
struct Backoff {
    delay: Duration,
    /// Monotonic time of the next attempt.
    until: Duration,
}

impl KeeperTask {
    /// Works during each term in which the replica leads, until it stops.
    async fn run(self, mut expected: watch::Receiver<bool>) {
        let group = &self.commands.group;
        let mut roles = group.watch_roles();
        loop {
            // Working is cancelled by any change of the role. That loses nothing.
            tokio::select! {
                biased;
                _ = group.stopped() => return,
                is_running = roles.changed() => if !is_running {
                    return;
                },
                () = self.lead(&mut expected), if group.leads() => {}
            }
            self.log.dead_letter_problems.lock().clear();
        }
    }

    /// Does the work of a leader. Never completes.
    async fn lead(&self, expected: &mut watch::Receiver<bool>) {
        // Only an entry of this term proves that the state has the queues of all earlier leaders.
        let term = self.commands.group.status().term;
        let mut applied = self.commands.group.applied();
        let is_current = applied.wait_for(|applied| applied.is_some_and(|entry| entry.term >= term)).await.is_ok();
        let has_queues = self.log.state.view(|log| log.cursors().queues().len() > 0);
        if is_current && (has_queues || expected.wait_for(|expects_queues| *expects_queues).await.is_ok()) {
            Box::pin(join(self.tend(), self.store_dead_letters())).await;
        }
        std::future::pending::<()>().await;
    }

    /// Proposes an entry whenever a lock or a delay has ended, or the log can be trimmed.
    async fn tend(&self) {
        let clock = &self.commands.clock;
        let mut applied = self.commands.group.applied();
        let mut next_trim = Duration::ZERO;
        loop {
            applied.mark_unchanged();
            let until_trim =
                if self.are_trims_paused() { TRIM_INTERVAL } else { next_trim.saturating_sub(clock.monotonic()) };
            let (due, wait) = self.due_queues(until_trim);
            if !due.is_empty() {
                let tend = stored::TendQueue { trims: until_trim.is_zero() };
                if tend.trims {
                    next_trim = clock.monotonic() + TRIM_INTERVAL;
                }
                // A failure needs no handling, because the queue is then still due.
                join_all(due.iter().map(|cursor| self.commands.run(cursor, QueueAction::Tend(tend), ""))).await;
            }
            // The pause also keeps a busy log from waking this task with each entry.
            let pause = wait.filter(|_| due.is_empty()).map_or(TIMER_INTERVAL, |wait| wait.min(TIMER_INTERVAL));
            clock.sleep(pause).await;
            if due.is_empty() {
                let rest = wait.map(|wait| wait.saturating_sub(pause));
                self.wait_for_entry(&mut applied, rest).await;
            }
        }
    }

    /// Returns true while a backup may need the finished records, unless the log refuses appends for lack of space.
    fn are_trims_paused(&self) -> bool {
        let options = self.commands.waiting.options();
        if options.trim_pauses.end_for(self.log.key().group) <= self.commands.clock.monotonic() {
            return false;
        }
        space_shortage(&self.commands.group, &self.log.journal, options).is_none()
    }

    /// Returns the cursors of the queues that need an entry now, and the time until one may. A trim has to wait for
    /// `until_trim`.
    fn due_queues(&self, until_trim: Duration) -> (Vec<String>, Option<Duration>) {
        let stamp = self.log.clock.stamp();
        self.log.state.view(|log| {
            let can_trim = log.finished_before().is_some();
            let mut due = Vec::new();
            let mut waits = Vec::new();
            for (cursor, queue) in log.cursors().queues() {
                let trim = (can_trim && queue.config().trim()).then_some(until_trim);
                match log.until_timer(queue, stamp).into_iter().chain(trim).min() {
                    Some(Duration::ZERO) => due.push(cursor.to_owned()),
                    wait => waits.extend(wait),
                }
            }
            (due, waits.into_iter().min())
        })
    }

    /// Stores the dead letters of all queues, a batch of each at a time. A queue whose attempt fails pauses alone.
    async fn store_dead_letters(&self) {
        let clock = &self.commands.clock;
        let mut applied = self.commands.group.applied();
        let mut backoffs: BTreeMap<String, Backoff> = BTreeMap::new();
        loop {
            applied.mark_unchanged();
            let cursors = self.queues_with_dead_letters();
            backoffs.retain(|cursor, _| cursors.contains(cursor));
            self.log.dead_letter_problems.lock().retain(|cursor, _| cursors.contains(cursor));
            let mut has_stored = false;
            for cursor in cursors {
                let backoff = backoffs.get(&cursor).copied();
                if backoff.is_some_and(|backoff| backoff.until > clock.monotonic()) {
                    continue;
                }
                if self.store_batch(&cursor).await {
                    backoffs.remove(&cursor);
                    has_stored = true;
                } else {
                    let delay = backoff.map_or(MIN_RETRY_DELAY, |backoff| MAX_RETRY_DELAY.min(backoff.delay * 2));
                    backoffs.insert(cursor, Backoff { delay, until: clock.monotonic() + delay });
                }
            }
            if !has_stored {
                clock.sleep(TIMER_INTERVAL).await;
                let next_attempt = backoffs.values().map(|backoff| backoff.until).min();
                self.wait_for_entry(&mut applied, next_attempt.map(|at| at.saturating_sub(clock.monotonic()))).await;
            }
        }
    }

    fn queues_with_dead_letters(&self) -> Vec<String> {
        self.log.state.view(|log| {
            let with_letters = log.cursors().queues().filter(|(_, queue)| queue.dead_letters().len() > 0);
            with_letters.map(|(cursor, _)| cursor.to_owned()).collect()
        })
    }

    /// Makes one attempt for the queue of `cursor`. Returns false if it has failed, and keeps the reason for descriptions.
    async fn store_batch(&self, cursor: &str) -> bool {
        let Some(unstored) = Unstored::of(&self.log, cursor) else { return true };
        let sender = DeadLetterSender { log: &self.log, pages: &self.pages, commands: &self.commands };
        let outcome = Box::pin(sender.store(&unstored)).await;
        let mut problems = self.log.dead_letter_problems.lock();
        let Err(problem) = outcome else {
            problems.remove(cursor);
            return true;
        };
        if problems.get(cursor) != Some(&problem) {
            tracing::warn!(key = %self.log.key(), cursor, problem, "dead letters cannot be stored yet");
            problems.insert(cursor.to_owned(), problem);
        }
        false
    }

    /// Waits until an entry was applied since `applied` was last marked, but no longer than `limit`.
    async fn wait_for_entry<T>(&self, applied: &mut watch::Receiver<T>, limit: Option<Duration>) {
        let changed = async {
            if applied.changed().await.is_err() {
                // The replica has stopped, which ends the task.
                std::future::pending::<()>().await;
            }
        };
        match limit {
            Some(limit) => _ = self.commands.clock.timeout(limit, changed).await,
            None => changed.await,
        }
    }
}
