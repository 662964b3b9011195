//! Starts the rewrites that are due in the logs that this node leads, and repeats those that fail.
//!
//! Only logs that are awake are visited. The [checks of sleeping replicas](crate::replicas) wake a log when its next
//! rewrite is due, which they learn from [`quipu_state::log::LogView::until_leader_has_work`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use futures_util::{StreamExt as _, stream};
use quipu_protocol::{LogId, Offset};
use quipu_state::log::{Due, LogReplica, ReadError, Work};

use super::error::ArchiveError;
use super::index::ArchiveIndex;
use super::rewrite::Rewrite;
use super::writer::ArchiveWriter;
use super::{Archives, CHECK_INTERVAL, MAX_RETRY_DELAY, key_compaction, tiering};

/// Time for which the rewrites of a log wait for a backup.
const BACKUP_DELAY: Duration = Duration::from_secs(10);

/// Time after such a delay in which no backup delays them again, so that backups cannot starve them.
const UNDELAYED: Duration = Duration::from_secs(5);

/// A class of rewrites. Each lane has its own loop, and its own limit on the rewrites that run at a time.
#[derive(Clone, Copy, PartialEq)]
enum RewriteLane {
    KeyCompaction,
    Others,
}

impl RewriteLane {
    fn for_work(work: &Work) -> Self {
        match work {
            Work::CompactKeys { .. } => Self::KeyCompaction,
            Work::MoveToStore { .. } | Work::Tidy => Self::Others,
        }
    }

    /// Returns the work of a rewrite that has begun in this lane, and has then made this `plan`.
    ///
    /// The rewrite has to end even if nothing is due any more, so it tidies. It also leaves the work of the other lane
    /// alone, whose limit it would bypass.
    fn work_for(self, plan: Due) -> Work {
        match plan {
            Due::Now(work) if Self::for_work(&work) == self => work,
            Due::Now(_) | Due::After(_) | Due::Never => Work::Tidy,
        }
    }

    fn logs_at_once(self) -> usize {
        match self {
            // The key map needs much memory.
            Self::KeyCompaction => 1,
            Self::Others => 4,
        }
    }
}

/// A log whose leader has to rewrite its archive now, or cannot find out if it has to.
pub(super) struct DueRewrite {
    log: LogReplica,
    /// The work, or the error that has prevented the plan.
    pub(super) work: Result<Work, ReadError>,
}

/// The last rewrite of a log has failed, or could not be planned.
pub(super) struct RewriteFailure {
    pub(super) reason: String,
    /// Length of the current pause. It doubles with each further failure.
    delay: Duration,
    /// Monotonic time at which that pause ends.
    retry_at: Duration,
}

impl Archives {
    /// Runs the rewrites that are due, and deletes the objects of deleted logs. Never completes.
    pub(crate) async fn run(self: Arc<Self>) {
        join3(self.run_lane(RewriteLane::KeyCompaction), self.run_lane(RewriteLane::Others), self.sweep_deleted_logs())
            .await;
    }

    /// Begins no rewrite of `log` for some seconds, so that a backup can read its archive. Has no effect during such a
    /// delay, or shortly after one.
    pub fn delay_rewrites(&self, log: LogId) {
        self.delayed.lock().entry(log).or_insert(self.context.clock().monotonic() + BACKUP_DELAY);
    }

    /// The rewrites that are due in the logs that this node leads, and those that cannot be planned.
    pub(super) fn due(&self) -> BTreeMap<LogId, DueRewrite> {
        let running: Vec<LogReplica> =
            self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
        let mut due = BTreeMap::new();
        for log in running {
            if !log.group().leads() {
                continue;
            }
            let work = match log.next_rewrite(&log.settings()) {
                Ok(Due::Now(work)) => Ok(work),
                Ok(Due::After(_) | Due::Never) => continue,
                Err(error) => Err(error),
            };
            due.insert(log.key().group, DueRewrite { log, work });
        }
        due
    }

    async fn run_lane(&self, lane: RewriteLane) {
        loop {
            self.context.clock().sleep(CHECK_INTERVAL).await;
            let logs = self.ready_logs(lane);
            stream::iter(logs).for_each_concurrent(lane.logs_at_once(), |log| self.attempt(log, lane)).await;
        }
    }

    /// Returns the logs with work for `lane` that wait neither for a backup nor after a failure. Forgets outdated waits,
    /// and records a failure for each log whose rewrite cannot be planned.
    fn ready_logs(&self, lane: RewriteLane) -> Vec<LogReplica> {
        let due = self.due();
        let now = self.context.clock().monotonic();
        self.failures.lock().retain(|id, _| due.contains_key(id));
        self.delayed.lock().retain(|_, until| now < *until + UNDELAYED);

        let mut ready = Vec::new();
        for (id, DueRewrite { log, work }) in due {
            let waits_for_backup = self.delayed.lock().get(&id).is_some_and(|until| now < *until);
            let waits_for_retry = self.failures.lock().get(&id).is_some_and(|failure| now < failure.retry_at);
            if waits_for_backup || waits_for_retry {
                continue;
            }
            match work {
                Ok(work) if RewriteLane::for_work(&work) == lane => ready.push(log),
                Ok(_) => {}
                Err(error) => self.record_failure(id, &error.into()),
            }
        }
        ready
    }

    /// Rewrites the archive of `log`. A failure is recorded, unless the log or its leader has merely changed.
    async fn attempt(&self, log: LogReplica, lane: RewriteLane) {
        let id = log.key().group;
        // The other lane may be rewriting this log already, since the kind of its due work can change during a rewrite.
        let Some(_rewrite_lock) = log.lock_for_rewrite() else { return };
        let outcome = tokio::select! {
            biased;
            outcome = Box::pin(self.rewrite(&log, lane)) => outcome,
            () = self.loses_majority(&log) => Err(ArchiveError::Overtaken),
        };
        match outcome {
            Err(error) if !matches!(error, ArchiveError::Overtaken) && log.group().leads() => {
                self.record_failure(id, &error);
            }
            _ => {
                self.failures.lock().remove(&id);
            }
        }
    }

    /// Records `error` for the node's status, and pauses the rewrites of the log twice as long as after its last failure.
    /// Only the first failure in a row is logged.
    fn record_failure(&self, id: LogId, error: &ArchiveError) {
        let last_failure = self.failures.lock().remove(&id);
        let delay = match last_failure {
            Some(failure) => MAX_RETRY_DELAY.min(failure.delay * 2),
            None => {
                tracing::warn!(log = self.catalog.log_name(id), %error, "cannot compact or upload a log; retrying");
                CHECK_INTERVAL
            }
        };
        let retry_at = self.context.clock().monotonic() + delay;
        self.failures.lock().insert(id, RewriteFailure { reason: error.to_string(), delay, retry_at });
    }

    /// Completes once `log` has lost its leadership or its majority. Its proposals could then wait for ever, and would
    /// block the other logs of its lane.
    async fn loses_majority(&self, log: &LogReplica) {
        let group = log.group();
        while !group.is_stopped()
            && group.leads()
            && group.majority_age().is_none_or(|age| age < self.context.election_limit())
        {
            self.context.clock().sleep(CHECK_INTERVAL).await;
        }
    }

    /// Rewrites the archive of `log` once, and then deletes the objects that have become unused.
    async fn rewrite(&self, log: &LogReplica, lane: RewriteLane) -> Result<(), ArchiveError> {
        let mut writer = ArchiveWriter::begin(self, log).await?;
        match self.write_next_archive(log, lane, &mut writer).await {
            Ok(old) => {
                let old_extents = old.as_ref().map(|old| &old.extents[..]);
                self.sweep(log, writer.id, old_extents, &writer.extents).await
            }
            Err(error) => {
                writer.abort().await;
                Err(error)
            }
        }
    }

    /// Does the work that is due, and commits its result. Returns the index of the old archive, unless that is lost.
    async fn write_next_archive(
        &self,
        log: &LogReplica,
        lane: RewriteLane,
        writer: &mut ArchiveWriter<'_>,
    ) -> Result<Option<ArchiveIndex>, ArchiveError> {
        let old = match self.load_index(log.key().group, &writer.before).await {
            Ok(index) => Some(index),
            // The index is unreadable, but all records of the archive are trimmed, so the rewrite can do without it. A
            // lost index would otherwise stay forever, and new replicas would wait for it.
            Err(_) if writer.before.end() <= log.range().start() => None,
            Err(error) => return Err(error),
        };
        let empty = ArchiveIndex::default();
        let mut rewrite = Rewrite::new(self, log, old.as_ref().unwrap_or(&empty), writer);
        // The work is planned again, because the commit of a former leader may have been applied meanwhile.
        let plan = log.next_rewrite(&rewrite.writer.config)?;
        match lane.work_for(plan) {
            Work::CompactKeys { dirty, expired_end, .. } => {
                key_compaction::compact(rewrite, dirty, expired_end).await?;
            }
            Work::MoveToStore { offsets, .. } => tiering::move_to_store(rewrite, offsets).await?,
            Work::Tidy => {
                rewrite.keep_extents_from(Offset::ZERO).await?;
                rewrite.commit_without_removals().await?;
            }
        }
        Ok(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_compacted_only_in_the_lane_that_limits_the_key_maps() {
        let work = Work::CompactKeys { dirty: Offset::ZERO..Offset::new(5), bytes: 100, expired_end: Offset::ZERO };
        assert_eq!(RewriteLane::KeyCompaction.work_for(Due::Now(work.clone())), work);
        assert_eq!(RewriteLane::Others.work_for(Due::Now(work)), Work::Tidy);
    }
}
