//! One log that is assigned to a member.
//!
//! ```text
//!   assigned ─▶ claiming ─▶ reading ─▶ revoked ─▶ released
//!                 ▲  │         │          │
//!      30 s later │  │         │          └─ once all delivered records are committed
//!                 failed ◀─────┤
//!                    └─────────┴─▶ lost: fenced, or deleted
//! ```
//!
//! An error concerns only this log. It is reported once, and the log is retried while the member
//! reads its other logs.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Generation, LogId, LogName, Offset, Position};

use super::commits::{CommitTarget, Commits};
use super::log_reader::{LogReader, RecordBatch};
use super::membership::Assignment;
use super::renewal::{Claim, Renewal};
use super::{PositionError, Positions, RETRY_AFTER_REFUSAL, retry_after};
use crate::cluster::Cluster;
use crate::{GroupError, OnTrimmed, ReadError, ReadFrom, Reader, ReaderConfig};

/// One log that is assigned to a member.
pub(super) struct AssignedLog {
    cluster: Arc<Cluster>,
    target: CommitTarget,
    on_trimmed: OnTrimmed,
    /// True if the group has asked the member to give the log back.
    is_revoked: bool,
    state: Phase,
    renewal: Renewal,
    /// Offset after the last delivered record; `None` before the first one.
    delivered: Option<Offset>,
    /// The group's position as of the last claim; `None` before its first commit.
    claimed: Option<Offset>,
    commits: Commits,
}

enum Phase {
    /// Claims the position. `None` before the request is made.
    Claiming(Option<Claim>),
    Reading(Box<LogReader>),
    /// Waits before the position is claimed again.
    Failed(BoxFuture<'static, ()>),
    /// Nothing more is delivered.
    Lost,
}

impl AssignedLog {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        positions: Arc<dyn Positions>,
        id: LogId,
        assignment: &Assignment,
        on_trimmed: OnTrimmed,
    ) -> Self {
        let log = assignment.log.clone();
        let generation = assignment.generation;
        // A node has assigned the log, so the client has a cluster.
        let target = CommitTarget { positions, cluster: cluster.id().unwrap_or_default(), log, id, generation };
        let commits = Commits::new(cluster.environment.clone(), target.clone());
        let renewal = Renewal::new(Arc::clone(&cluster.environment.clock));
        let state = Phase::Claiming(None);
        Self { cluster, target, on_trimmed, is_revoked: false, state, renewal, delivered: None, claimed: None, commits }
    }

    pub(super) fn name(&self) -> &LogName {
        &self.target.log
    }

    pub(super) fn generation(&self) -> Generation {
        self.target.generation
    }

    pub(super) const fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    /// Releases the log if it `is_revoked` and all delivered records are committed. Returns true if
    /// it was released.
    pub(super) fn release_if_revoked(&mut self, is_revoked: bool) -> bool {
        self.is_revoked = is_revoked;
        let is_released = is_revoked && !self.has_uncommitted();
        if is_released {
            self.state = Phase::Lost;
        }
        is_released
    }

    /// True once another member has claimed its position.
    pub(super) fn is_fenced(&self) -> bool {
        self.commits.is_fenced()
    }

    /// Stops reading the log, which now belongs to another member. Returns the log's name if some delivered records
    /// were not committed.
    pub(super) fn lose(&mut self) -> Option<LogName> {
        let has_uncommitted = self.has_uncommitted();
        self.state = Phase::Lost;
        self.delivered = self.commits.committed();
        has_uncommitted.then(|| self.name().clone())
    }

    /// True if delivered records are not committed.
    fn has_uncommitted(&self) -> bool {
        self.delivered > self.commits.committed().max(self.claimed)
    }

    /// Requests a commit of all delivered records before `position`. Ignored if `position <=
    /// claimed`: another member may have had the log since those records were delivered.
    pub(super) fn commit(&mut self, position: Offset) {
        let Some(delivered) = self.delivered else { return };
        let position = position.min(delivered);
        if Some(position) > self.claimed {
            self.commits.request(position);
        }
    }

    /// Requests a commit of all delivered records.
    pub(super) fn commit_delivered(&mut self) {
        if let Some(delivered) = self.delivered {
            self.commit(delivered);
        }
    }

    /// True if no requested commit is outstanding.
    pub(super) fn is_settled(&self) -> bool {
        self.commits.is_settled()
    }

    /// Waits until the requested commits are made, or an attempt fails.
    pub(super) async fn settle(&mut self) -> Result<(), GroupError> {
        while !self.is_settled() {
            poll_fn(|cx| self.poll_commits(cx)).await?;
        }
        Ok(())
    }

    /// Returns up to `max_records` of the next records. Returns `None` after a commit has ended if the log is revoked
    /// or fenced: the caller then checks whether to release or drop it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        max_records: usize,
    ) -> Poll<Result<Option<RecordBatch>, GroupError>> {
        while let Poll::Ready(committed) = self.poll_commits(cx) {
            committed?;
            if self.is_revoked || self.is_fenced() {
                return Poll::Ready(Ok(None));
            }
        }
        loop {
            match &mut self.state {
                Phase::Lost => return Poll::Pending,
                _ if self.is_revoked => return Poll::Pending,
                Phase::Failed(pause) => {
                    ready!(pause.as_mut().poll(cx));
                    self.state = Phase::Claiming(None);
                }
                Phase::Claiming(claiming) => {
                    let claimed = ready!(claiming.get_or_insert_with(|| self.target.claim()).as_mut().poll(cx));
                    match claimed {
                        Ok(position) => {
                            self.renewal.postpone();
                            self.claimed = position.map(|position| position.next);
                            self.state = self.reading(position);
                        }
                        // The next heartbeat reports the new assignment.
                        Err(PositionError::Fenced | PositionError::LogDeleted) => self.state = Phase::Lost,
                        Err(error) => return Poll::Ready(Err(self.pause_after(error))),
                    }
                }
                Phase::Reading(reader) => {
                    match self.renewal.poll(cx, || self.target.claim()) {
                        Poll::Pending => {}
                        Poll::Ready(Ok(())) => continue,
                        Poll::Ready(Err(PositionError::Fenced | PositionError::LogDeleted)) => {
                            self.state = Phase::Lost;
                            continue;
                        }
                        Poll::Ready(Err(error)) => return Poll::Ready(Err(self.pause_after(error))),
                    }
                    match ready!(reader.poll(cx, max_records)) {
                        Ok(batch) => {
                            self.delivered = Some(batch.next);
                            return Poll::Ready(Ok(Some(batch)));
                        }
                        Err(ReadError::UnknownLog { .. }) => self.state = Phase::Lost,
                        Err(error) => {
                            // After a retryable error, the reader continues where it was.
                            if !error.is_retryable() {
                                let pause = self.cluster.environment.clock.sleep(RETRY_AFTER_REFUSAL);
                                self.state = Phase::Failed(pause);
                            }
                            return Poll::Ready(Err(GroupError::Read { log: self.name().clone(), error }));
                        }
                    }
                }
            }
        }
    }

    /// Returns the outcome of the next attempt to commit.
    fn poll_commits(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), GroupError>> {
        match ready!(self.commits.poll(cx)) {
            Ok(()) => {
                self.renewal.postpone();
                Poll::Ready(Ok(()))
            }
            Err(error) => Poll::Ready(Err(self.position_error(error))),
        }
    }

    /// Schedules another claim of the position after `error`.
    fn pause_after(&mut self, error: PositionError) -> GroupError {
        self.state = Phase::Failed(self.cluster.environment.clock.sleep(retry_after(&error)));
        self.position_error(error)
    }

    fn position_error(&self, error: PositionError) -> GroupError {
        GroupError::Position { log: self.name().clone(), error }
    }

    /// Starts to read at `max(position, delivered)`, or at the log's start if both are `None`.
    fn reading(&self, position: Option<Position>) -> Phase {
        let committed = position.map(|position| position.next);
        let resume_at = committed.max(self.delivered);
        let config = ReaderConfig {
            from: resume_at.map_or(ReadFrom::Start, ReadFrom::Offset),
            follow: true,
            on_trimmed: self.on_trimmed,
            ..ReaderConfig::default()
        };
        let reader = Reader::new(Arc::clone(&self.cluster), crate::LogRef::new(self.name(), self.target.id), config);
        let reader = match position {
            Some(position) => reader.checking(self.name(), position),
            None => reader,
        };
        // Without a time limit, an unavailable log would go unnoticed while the member's other logs deliver records.
        Phase::Reading(Box::new(LogReader::new(reader.with_time_limit())))
    }
}

impl CommitTarget {
    fn claim(&self) -> Claim {
        self.positions.claim(&self.log, self.id, self.generation)
    }
}
