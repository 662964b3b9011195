//! Starts the rewrites that are due in the logs that this node leads, and repeats those that fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use futures_util::{StreamExt as _, stream};
use quipu_protocol::{LogId, Offset};
use quipu_state::log::{Due, LogReplica, Work};

use super::error::ArchiveError;
use super::index::Index;
use super::rewrite::Rewrite;
use super::writer::ArchiveWriter;
use super::{Archives, CHECK_INTERVAL, MAX_RETRY_DELAY, key_compaction, tiering};

/// Time for which the rewrites of a log wait for a backup, and the time after it in which no backup delays them.
const BACKUP_DELAY: Duration = Duration::from_secs(10);
const UNDELAYED: Duration = Duration::from_secs(5);

/// The last rewrite of a log has failed.
pub(super) struct Failure {
    pub(super) reason: String,
    delay: Duration,
    retry_at: Duration,
}

impl Archives {
    /// Makes the rewrites that are due: one key compaction at a time, for its memory, and four others.
    pub(crate) async fn run(self: Arc<Self>) {
        let compacts = |work: &Work| matches!(work, Work::CompactKeys { .. });
        join3(self.run_rewrites(1, compacts), self.run_rewrites(4, |work| !compacts(work)), self.sweep_deleted_logs())
            .await;
    }

    /// Begins no rewrite of `log` for some seconds, unless that has just been done.
    pub fn delay_rewrites(&self, log: LogId) {
        self.delayed.lock().entry(log).or_insert(self.context.clock().monotonic() + BACKUP_DELAY);
    }

    pub(super) fn due(&self) -> BTreeMap<LogId, (LogReplica, Work)> {
        let running: Vec<_> =
            self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
        let with_work = |log: LogReplica| match log.next_rewrite(&log.settings()) {
            Ok(Due::Now(work)) => Some((log.key().group, (log, work))),
            _ => None,
        };
        running.into_iter().filter(|log| log.group().leads()).filter_map(with_work).collect()
    }

    async fn run_rewrites(self: &Arc<Self>, at_once: usize, is_ours: impl Fn(&Work) -> bool) {
        loop {
            self.context.clock().sleep(CHECK_INTERVAL).await;
            let mut due = self.due();
            let now = self.context.clock().monotonic();
            self.failures.lock().retain(|id, _| due.contains_key(id));
            self.delayed.lock().retain(|_, until| now < *until + UNDELAYED);
            due.retain(|id, _| self.delayed.lock().get(id).is_none_or(|until| *until <= now));
            due.retain(|id, (_, work)| {
                is_ours(work) && self.failures.lock().get(id).is_none_or(|failure| failure.retry_at <= now)
            });
            let logs: Vec<LogReplica> = due.into_values().map(|(log, _)| log).collect();
            stream::iter(logs).for_each_concurrent(at_once, |log| self.attempt(log)).await;
        }
    }

    async fn attempt(self: &Arc<Self>, log: LogReplica) {
        let id = log.key().group;
        // The kind of its work can change during a rewrite.
        let Some(_only) = log.lock_for_rewrite() else { return };
        let outcome = tokio::select! {
            biased;
            outcome = Box::pin(self.rewrite(&log)) => outcome,
            () = self.loses_majority(&log) => Err(ArchiveError::Overtaken),
        };
        let before = self.failures.lock().remove(&id);
        let Err(error) = outcome else { return };
        if matches!(error, ArchiveError::Overtaken) || !log.group().leads() {
            return;
        }
        let delay = before.as_ref().map_or(CHECK_INTERVAL, |failure| MAX_RETRY_DELAY.min(failure.delay * 2));
        if before.is_none() {
            tracing::warn!(log = self.catalog.log_name(id), %error, "cannot compact or upload a log; retrying");
        }
        self.failures.lock().insert(
            id,
            Failure { reason: error.to_string(), delay, retry_at: self.context.clock().monotonic() + delay },
        );
    }

    /// Completes once the proposals of `log` may wait for ever, and other logs with them.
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
    async fn rewrite(&self, log: &LogReplica) -> Result<(), ArchiveError> {
        let mut writer = ArchiveWriter::begin(self, log).await?;
        match self.write_next_archive(log, &mut writer).await {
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
        writer: &mut ArchiveWriter<'_>,
    ) -> Result<Option<Index>, ArchiveError> {
        let old = match self.load_index(log.key().group, &writer.before).await {
            Ok(index) => Some(index),
            // All its records are trimmed. A lost index would otherwise stay forever, and new replicas would wait for it.
            Err(_) if writer.before.end() <= log.range().start() => None,
            Err(error) => return Err(error),
        };
        let empty = Index::default();
        let mut rewrite = Rewrite::new(self, log, old.as_ref().unwrap_or(&empty), writer);
        // The work is planned again, because the commit of a former leader may have been applied meanwhile.
        match log.next_rewrite(&rewrite.writer.config)? {
            Due::Now(Work::CompactKeys { new, expired, .. }) => key_compaction::compact(rewrite, new, expired).await?,
            Due::Now(Work::MoveToStore { offsets, .. }) => tiering::move_to_store(rewrite, offsets).await?,
            Due::Now(Work::Tidy) | Due::After(_) | Due::Never => {
                rewrite.keep_extents_from(Offset::ZERO).await?;
                rewrite.commit().await?;
            }
        }
        Ok(old)
    }
}
