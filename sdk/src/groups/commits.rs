//! Commits of a group's position in one log.
//!
//! ```text
//!   request(20) ─▶ requested ─▶ task: one commit at a time, always of the
//!                                │     highest position that was requested
//!   poll ◀─────── progress ◀─────┘  committed, fenced or failed
//! ```
//!
//! Invariant: `committed <= requested`.
//!
//! One task makes all commits of a log, so that a commit never overtakes an earlier one
//! and moves the position back. It runs whether the group reader is polled or not.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::StreamExt as _;
use quipu_protocol::environment::{Clock, Environment, Task};
use quipu_protocol::{ClusterId, Generation, LogId, LogName, Offset, Position};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::{PositionError, Positions};

/// The log whose position is committed, and the generation of the commits.
#[derive(Clone)]
pub(super) struct CommitTarget {
    pub(super) positions: Arc<dyn Positions>,
    pub(super) cluster: ClusterId,
    pub(super) log: LogName,
    pub(super) id: LogId,
    pub(super) generation: Generation,
}

/// Commits of one log, made by a task that starts with the first request.
pub(super) struct Commits {
    environment: Environment,
    target: CommitTarget,
    requested: Option<Offset>,
    committed: Option<Offset>,
    is_fenced: bool,
    task: Option<CommitTask>,
}

struct CommitTask {
    requested: watch::Sender<Offset>,
    progress: WatchStream<Progress>,
    _task: Task,
}

/// State of the task.
#[derive(Clone, Default)]
struct Progress {
    committed: Option<Offset>,
    /// Error of the last attempt; `None` if it succeeded.
    error: Option<PositionError>,
}

impl Commits {
    pub(super) fn new(environment: Environment, target: CommitTarget) -> Self {
        Self { environment, target, requested: None, committed: None, is_fenced: false, task: None }
    }

    /// The last position that is known to be committed; `None` before the first commit.
    pub(super) fn committed(&self) -> Option<Offset> {
        self.committed
    }

    /// True once another member has claimed the position: nothing more is committed.
    pub(super) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// True if no requested commit is outstanding.
    pub(super) fn is_settled(&self) -> bool {
        self.is_fenced || self.requested == self.committed
    }

    /// Requests a commit of `position`. Ignored unless it is the highest so far.
    pub(super) fn request(&mut self, position: Offset) {
        if self.is_fenced || self.requested >= Some(position) {
            return;
        }
        self.requested = Some(position);
        match &self.task {
            Some(task) => task.requested.send_modify(|requested| *requested = position),
            None => self.task = Some(self.start(position)),
        }
    }

    /// Returns the outcome of the next attempt to commit. A failed attempt is repeated.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), PositionError>> {
        let Some(task) = &mut self.task else { return Poll::Pending };
        // The stream ends with the task, which has reported a fence by then.
        let Some(progress) = ready!(task.progress.poll_next_unpin(cx)) else { return Poll::Pending };
        self.committed = progress.committed;
        match progress.error {
            Some(PositionError::Fenced) => {
                self.is_fenced = true;
                Poll::Ready(Ok(()))
            }
            Some(error) => Poll::Ready(Err(error)),
            None => Poll::Ready(Ok(())),
        }
    }

    fn start(&self, position: Offset) -> CommitTask {
        let (requested, requests) = watch::channel(position);
        let (report, progress) = watch::channel(Progress::default());
        let run = run(Arc::clone(&self.environment.clock), self.target.clone(), requests, report);
        let task = self.environment.tasks.spawn("group-commits", Box::pin(run));
        CommitTask { requested, progress: WatchStream::from_changes(progress), _task: task }
    }
}

/// Commits the highest requested position, again and again, until it is fenced.
async fn run(
    clock: Arc<dyn Clock>,
    target: CommitTarget,
    mut requests: watch::Receiver<Offset>,
    report: watch::Sender<Progress>,
) {
    loop {
        let position = *requests.borrow_and_update();
        let full_position = Position { cluster: target.cluster, log: target.id, next: position };
        let attempt = target.positions.commit(&target.log, target.generation, full_position).await;
        let error = match attempt {
            // The commit of a deleted log counts as done, since none of its records can be delivered again.
            Ok(()) | Err(PositionError::LogDeleted) => None,
            Err(error) => Some(error),
        };
        report.send_modify(|progress| {
            if error.is_none() {
                progress.committed = Some(position);
            }
            progress.error.clone_from(&error);
        });
        match error {
            None => {
                if requests.changed().await.is_err() {
                    return;
                }
            }
            Some(PositionError::Fenced) => return,
            Some(error) => clock.sleep(super::retry_after(&error)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::future::poll_fn;

    use quipu_protocol::environment::BoxFuture;
    use tokio::sync::Semaphore;

    use super::*;

    /// Positions whose commits wait for a permit and then take effect, unless `fenced`.
    struct Slow {
        permits: Arc<Semaphore>,
        commits: Arc<Mutex<Vec<u64>>>,
        fenced: bool,
    }

    impl Positions for Slow {
        fn claim(
            &self,
            _: &LogName,
            _: LogId,
            _: Generation,
        ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
            Box::pin(std::future::ready(Ok(None)))
        }

        fn commit(
            &self,
            _: &LogName,
            _: Generation,
            position: Position,
        ) -> BoxFuture<'static, Result<(), PositionError>> {
            let (permits, commits, fenced) = (Arc::clone(&self.permits), Arc::clone(&self.commits), self.fenced);
            Box::pin(async move {
                permits.acquire().await.expect("the semaphore stays open").forget();
                commits.lock().push(position.next.get());
                if fenced { Err(PositionError::Fenced) } else { Ok(()) }
            })
        }
    }

    fn commits(fenced: bool) -> (Commits, Arc<Semaphore>, Arc<Mutex<Vec<u64>>>) {
        let (permits, made) = (Arc::new(Semaphore::new(0)), Arc::default());
        let positions = Slow { permits: Arc::clone(&permits), commits: Arc::clone(&made), fenced };
        let target = CommitTarget {
            positions: Arc::new(positions),
            cluster: ClusterId::new(1),
            log: "orders".parse().expect("a name"),
            id: LogId::new(1),
            generation: Generation::new(1),
        };
        (Commits::new(crate::system::environment(), target), permits, made)
    }

    async fn settle(commits: &mut Commits) {
        while !commits.is_settled() {
            poll_fn(|cx| commits.poll(cx)).await.expect("it commits");
        }
    }

    #[tokio::test]
    async fn commit_requests_during_a_commit_are_combined() {
        let (mut commits, permits, made) = commits(false);
        assert!(commits.is_settled(), "nothing was requested");
        commits.request(Offset::new(1));
        permits.add_permits(1);
        settle(&mut commits).await;
        for position in 2..=9 {
            commits.request(Offset::new(position));
        }
        commits.request(Offset::new(5));
        assert!(!commits.is_settled());
        permits.add_permits(1);
        settle(&mut commits).await;
        assert_eq!(commits.committed(), Some(Offset::new(9)));
        assert_eq!(*made.lock(), [1, 9], "no position moves back");
    }

    #[tokio::test]
    async fn fenced_cursor_gets_no_further_commits() {
        let (mut commits, permits, made) = commits(true);
        commits.request(Offset::new(3));
        permits.add_permits(2);
        settle(&mut commits).await;
        assert!(commits.is_fenced());
        commits.request(Offset::new(4));
        assert!(commits.is_settled(), "nothing more is requested");
        assert_eq!((commits.committed(), made.lock().len()), (None, 1));
    }
}
