//! Reader groups: members that share the logs of a pattern.
//!
//! ```text
//!   GroupReader ── MembershipTask   a task: joins, sends heartbeats, joins again
//!        │            │
//!        │            └─▶ the assigned logs, and their generations
//!        ├─ AssignedLog   one log: claimed, read, committed, released
//!        └─ Positions     the group's position in each log
//! ```
//!
//! A member reads a log only after it has claimed the log's position under the generation of the
//! assignment. From then on, commits of the previous member are rejected. A log that is assigned to
//! another member is read no further. It is released once all delivered records are committed.
//!
//! A log that cannot be read does not block the others: its error is reported, and it is retried
//! later.

mod assigned_log;
mod commits;
mod failure;
mod listing;
mod log_reader;
mod membership;
mod pacing;
mod positions;
mod ready;
mod renewal;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use futures_util::future::{Either, join_all, select};
use quipu_protocol::{LogId, LogName, LogPattern, MemberId, Offset, ReaderGroupName};

use crate::cluster::Cluster;
use crate::options::setters;
use crate::{ConfigError, GroupError, OnTrimmed, PositionError, ReadRecord};
use assigned_log::AssignedLog;
use log_reader::RecordBatch;
use membership::MembershipTask;
use pacing::PacedPositions;
use ready::ReadyLogs;

pub use listing::{GroupDescription, GroupMember, GroupSummary, LogAssignment};
pub(crate) use listing::{delete, describe, list};
pub(crate) use positions::CursorPositions;
pub use positions::Positions;

/// Maximum number of records that are delivered at once.
const MAX_RECORDS_AT_ONCE: usize = 500;

/// Pause before a log is retried after an error that persists. An operator may move the group's
/// cursor in the meantime.
const RETRY_AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// Returns the pause before a position is claimed or committed again after `error`.
fn retry_after(error: &PositionError) -> Duration {
    match error {
        PositionError::Unavailable(_) => Duration::from_secs(1),
        PositionError::Fenced | PositionError::LogDeleted | PositionError::Failed(_) => RETRY_AFTER_REFUSAL,
    }
}

/// Configuration of a member of a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupConfig {
    /// Name of the member in descriptions of the group, 1 to 256 bytes. Default: `reader`.
    pub client: String,
    /// Session timeout. A member that sends no heartbeat for this time is removed, and its logs are
    /// reassigned. Default: 6 s, from 200 ms to 5 min.
    pub session: Duration,
    /// Joins even if no log matches the pattern yet. Default: false.
    pub wait_for_logs: bool,
    /// Action if the next record of a log was trimmed. Default: fail, which stops only that log.
    /// Otherwise, [`GroupRecords::skipped`] counts the skipped records.
    pub on_trimmed: OnTrimmed,
}

setters!(GroupConfig {
    client: impl Into<String>,
    session: Duration,
    wait_for_logs: bool,
    on_trimmed: OnTrimmed,
});

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            client: "reader".to_owned(),
            session: Duration::from_secs(6),
            wait_for_logs: false,
            on_trimmed: OnTrimmed::Fail,
        }
    }
}

impl GroupConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        crate::config::within("client", self.client.len(), 1, 256)?;
        crate::config::check_session("session", self.session)
    }
}

/// A reader group to join.
#[derive(derive_more::Debug)]
#[must_use = "it joins with `join`"]
#[debug("ReaderGroup {{ name: {name:?}, pattern: {pattern:?}, .. }}")]
pub struct ReaderGroup {
    cluster: Arc<Cluster>,
    name: ReaderGroupName,
    pattern: LogPattern,
    positions: Arc<dyn Positions>,
    config: GroupConfig,
}

impl ReaderGroup {
    pub(crate) fn new(cluster: Arc<Cluster>, name: ReaderGroupName, pattern: LogPattern) -> Self {
        let positions = Arc::new(CursorPositions::new(Arc::clone(&cluster), &name));
        Self { cluster, name, pattern, positions, config: GroupConfig::default() }
    }

    /// Sets the configuration.
    pub fn config(self, config: GroupConfig) -> Self {
        Self { config, ..self }
    }

    /// Stores the positions elsewhere than in cursors of the logs. For example, a database that
    /// also stores the results can change both in one transaction. All members must use the same
    /// storage.
    pub fn positions(self, positions: Arc<dyn Positions>) -> Self {
        Self { positions, ..self }
    }

    /// Joins the group. Starts a task that sends heartbeats, and therefore needs the environment's
    /// runtime.
    ///
    /// # Errors
    /// If the group rejects the member; see [`GroupError`].
    pub async fn join(self) -> Result<GroupReader, GroupError> {
        self.config.validate()?;
        let Self { cluster, name, pattern, positions, config } = self;
        let session = MembershipTask::join(Arc::clone(&cluster), name, pattern, &config).await?;
        let positions = Arc::new(PacedPositions::new(positions, Arc::clone(&cluster.environment.clock)));
        let assigned_logs = BTreeMap::new();
        let lost = Vec::new();
        let ready = ReadyLogs::default();
        Ok(GroupReader { cluster, session, positions, config, assigned_logs, lost, ready })
    }
}

/// A member of a reader group. Reads the logs that the group assigns to it.
///
/// If it is dropped without [`leave`](Self::leave), its logs are reassigned only after the session
/// timeout.
#[derive(derive_more::Debug)]
#[debug("GroupReader {{ config: {config:?}, .. }}")]
pub struct GroupReader {
    cluster: Arc<Cluster>,
    session: MembershipTask,
    positions: Arc<dyn Positions>,
    config: GroupConfig,
    /// The logs that are assigned to it.
    assigned_logs: BTreeMap<LogId, AssignedLog>,
    /// Lost logs with delivered records that were not committed.
    lost: Vec<LogName>,
    ready: ReadyLogs,
}

/// Records of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRecords {
    /// The log.
    pub log: LogName,
    /// Its id. A later log of the same name has another one.
    pub log_id: LogId,
    /// Consecutive records. They follow those that were delivered before. Empty only if records
    /// were skipped.
    pub records: Vec<ReadRecord>,
    /// Number of records before these that were trimmed before they were read. Always 0 with
    /// [`OnTrimmed::Fail`].
    pub skipped: u64,
    /// Offset after these records: the position to commit once they are processed.
    pub next: Offset,
}

/// Result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "what was lost is delivered to another member again"]
#[non_exhaustive]
pub struct Committed {
    /// Logs that have been reassigned although not all delivered records were committed. Their new
    /// member gets those records again.
    pub lost: Vec<LogName>,
}

impl GroupReader {
    /// Id of the member in its group. It changes if the member was removed and has joined again.
    pub fn member(&self) -> MemberId {
        self.session.member()
    }

    /// The logs that are assigned to the member now, in no particular order.
    pub fn logs(&self) -> Vec<LogName> {
        self.session.assignments().into_values().map(|assignment| assignment.log).collect()
    }

    /// Returns the next records of one of the assigned logs. Waits until there are some.
    ///
    /// The records of each log begin at the group's last commit, and follow one another without a
    /// gap. If a log is reassigned, delivered records that were not committed are delivered again.
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// An error that [names a log](GroupError::log) concerns only that log, which is retried later.
    /// Call `next` again for the records of the others. Any other error ends the membership, unless
    /// it is [retryable](GroupError::is_retryable).
    pub async fn next(&mut self) -> Result<GroupRecords, GroupError> {
        loop {
            if self.session.has_changed() {
                self.apply_assignments()?;
            }
            let Self { session, assigned_logs, ready, .. } = self;
            let arrived = {
                let changed = pin!(session.changed());
                let arrived = poll_fn(|cx| poll_logs(assigned_logs, ready, cx));
                if let Either::Left((arrived, _)) = select(arrived, changed).await { Some(arrived) } else { None }
            };
            match arrived {
                Some(Polled::Records(records)) => return Ok(records),
                Some(Polled::Failed(error)) => return Err(error),
                Some(Polled::Settled(log)) => self.lose_or_release(log),
                None => self.apply_assignments()?,
            }
        }
    }

    /// Commits all delivered records, so that no member gets them again. Releases logs that are
    /// assigned to other members.
    ///
    /// Returns once the commit is acknowledged. For a log without appends this may take a second
    /// (`log.cursor_commit_interval_ms`). To read in the meantime, use
    /// [`commit_in_background`](Self::commit_in_background).
    ///
    /// # Errors
    /// If a position could not be committed. Others may have been. The commit is retried in the
    /// background. Committing again is safe.
    pub async fn commit(&mut self) -> Result<Committed, GroupError> {
        self.apply_assignments()?;
        for assigned in self.assigned_logs.values_mut() {
            assigned.commit_delivered();
        }
        self.flush().await
    }

    /// Starts a commit of all records before `position` in one log, without waiting for it.
    /// [`GroupRecords::next`] is the position after all of its records.
    ///
    /// Failed commits are retried, and [`next`](Self::next) reports them. Ignored if the group has
    /// passed `position`, or if the log is no longer assigned to this member. Returns the logs that
    /// were lost since the last commit.
    pub fn commit_in_background(&mut self, log: LogId, position: Offset) -> Committed {
        if let Some(assigned) = self.assigned_logs.get_mut(&log) {
            assigned.commit(position);
            self.ready.push(log);
        }
        Committed { lost: std::mem::take(&mut self.lost) }
    }

    /// Waits until all started commits are acknowledged.
    ///
    /// # Errors
    /// If a position could not be committed. Others may have been. The commit is retried in the
    /// background.
    pub async fn flush(&mut self) -> Result<Committed, GroupError> {
        self.apply_assignments()?;
        let settled = self.settle().await;
        self.apply_assignments()?;
        settled?;
        Ok(Committed { lost: std::mem::take(&mut self.lost) })
    }

    /// Returns the logs with a started commit that is not acknowledged yet.
    pub fn uncommitted(&self) -> Vec<LogName> {
        let unsettled = self.assigned_logs.values().filter(|assigned| !assigned.is_settled());
        unsettled.map(|assigned| assigned.name().clone()).collect()
    }

    /// Ends the membership. Its logs are reassigned at once, and read from their committed
    /// positions.
    ///
    /// Waits for started commits first, for at most the session timeout. If the group does not
    /// answer, the membership ends with its session, and this call returns then.
    ///
    /// # Errors
    /// If a position was not committed, or the group refused.
    pub async fn leave(mut self) -> Result<(), GroupError> {
        let clock = Arc::clone(&self.cluster.environment.clock);
        let settled = clock.timeout(self.config.session, self.settle()).await;
        let unsettled = self.uncommitted().into_iter().next();
        let left = self.leave_now().await;
        match (settled, unsettled) {
            (Err(elapsed), Some(log)) => {
                Err(GroupError::Position { log, error: PositionError::Unavailable(Arc::new(elapsed)) })
            }
            (Ok(Err(error)), _) => Err(error),
            _ => left,
        }
    }

    /// Same as [`leave`](Self::leave), without waiting for commits. Those that are not acknowledged
    /// yet may be lost, and their records are delivered again.
    ///
    /// # Errors
    /// If the group refused.
    pub async fn leave_now(self) -> Result<(), GroupError> {
        let clock = Arc::clone(&self.cluster.environment.clock);
        // Heartbeats have stopped, so that the session ends by itself.
        clock.timeout(self.config.session, self.session.leave()).await.unwrap_or(Ok(()))
    }

    /// Waits until the requested commits are made, or have failed once.
    async fn settle(&mut self) -> Result<(), GroupError> {
        let mut commits = Vec::new();
        for (log, assigned) in &mut self.assigned_logs {
            if !assigned.is_settled() {
                // From now on the commit wakes this future instead of the log's waker. Mark the log as ready, so that
                // `next` polls it and registers that waker again.
                self.ready.push(*log);
                commits.push(assigned.settle());
            }
        }
        join_all(commits).await.into_iter().collect()
    }

    /// Returns the records as a stream, for callers that commit their positions elsewhere.
    pub fn stream(&mut self) -> impl Stream<Item = Result<GroupRecords, GroupError>> + Send {
        futures_util::stream::unfold(self, |reader| async { Some((reader.next().await, reader)) })
    }

    /// Applies the present assignments: drops logs that others have now, and adds new ones.
    fn apply_assignments(&mut self) -> Result<(), GroupError> {
        let assignments = self.session.latest_assignments()?;
        let is_mine = |id: &LogId, assigned: &AssignedLog| {
            assignments.get(id).is_some_and(|assignment| assignment.generation == assigned.generation())
        };
        self.assigned_logs.retain(|id, assigned| {
            let stays = is_mine(id, assigned);
            if !stays || assigned.is_fenced() {
                lose(assigned, &mut self.lost);
            }
            stays
        });
        for (id, assignment) in assignments {
            if !self.assigned_logs.contains_key(&id) {
                self.ready.push(id);
            }
            let assigned = self.assigned_logs.entry(id).or_insert_with(|| {
                let cluster = Arc::clone(&self.cluster);
                let positions = Arc::clone(&self.positions);
                AssignedLog::new(cluster, positions, id, &assignment, self.config.on_trimmed)
            });
            if assigned.is_revoked() != assignment.is_revoked {
                self.ready.push(id);
            }
            if assigned.release_if_revoked(assignment.is_revoked) {
                self.session.release(id, assignment.generation);
            }
        }
        Ok(())
    }

    /// Handles the end of a commit of `log`: stops reading the log if it is fenced, and releases it if it is revoked
    /// and fully committed.
    fn lose_or_release(&mut self, log: LogId) {
        let Some(assigned) = self.assigned_logs.get_mut(&log) else { return };
        if assigned.is_fenced() {
            lose(assigned, &mut self.lost);
        }
        if assigned.release_if_revoked(assigned.is_revoked()) {
            self.session.release(log, assigned.generation());
        }
    }
}

/// Stops reading `assigned`. Adds it to the `lost` logs if delivered records were not committed.
fn lose(assigned: &mut AssignedLog, lost: &mut Vec<LogName>) {
    if let Some(name) = assigned.lose() {
        lost.push(name);
    }
}

/// Result of a poll of the logs.
enum Polled {
    Records(GroupRecords),
    Failed(GroupError),
    /// A commit of this log has ended. The log may be ready for release, or lost.
    Settled(LogId),
}

/// Polls the logs that are ready, in turn.
fn poll_logs(
    assigned_logs: &mut BTreeMap<LogId, AssignedLog>,
    ready: &ReadyLogs,
    cx: &mut Context<'_>,
) -> Poll<Polled> {
    // Logs that become ready meanwhile wake the task again, so that other tasks run in between.
    for log in std::iter::from_fn(|| ready.pop()).take(ready.register(cx.waker())) {
        let Some(assigned) = assigned_logs.get_mut(&log) else { continue };
        let Poll::Ready(batch) = assigned.poll(&mut Context::from_waker(&ready.waker(log)), MAX_RECORDS_AT_ONCE) else {
            continue;
        };
        ready.push(log);
        return Poll::Ready(match batch {
            Ok(Some(RecordBatch { records, skipped, next })) => {
                Polled::Records(GroupRecords { log: assigned.name().clone(), log_id: log, records, skipped, next })
            }
            Ok(None) => Polled::Settled(log),
            Err(error) => Polled::Failed(error),
        });
    }
    Poll::Pending
}
