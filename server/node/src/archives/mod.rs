//! Key compaction, and old records in an object store.
//!
//! ```text
//!   begin ─▶ read extents and entries ─▶ filter ─▶ write extents ─▶ write the index ─▶ commit ─▶ sweep the store
//!                                        `keys`    `writer`         `index`                      `sweep`
//! ```
//!
//! The leader of a log makes such a `pass`. Its chunks are replicated, repaired and removed like those of
//! [checkpoints](super::checkpoints).
//!
//! Invariants:
//! - An archive is proposed only after a majority has fsynced its chunks, and has found its objects in the store.
//! - A replica purges archived entries only after it has fsynced all chunks itself.
//! - An extent that cannot be read is an error, never a gap.

mod cache;
mod error;
mod findings;
mod identity;
mod import;
mod index;
mod keys;
mod losses;
mod objects;
mod pace;
mod pass;
mod read;
mod status;
mod sweep;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use quipu_objects::Store;
use quipu_protocol::LogId;
use quipu_state::log::{ArchiveAccess, Due, LogReplica, Work};

use crate::catalog_client::CatalogClient;
use crate::checkpoints::{Checkpoints, Chunks};
use crate::config::ArchiveOptions;
use crate::context::NodeContext;
use crate::table::ReplicaTable;

pub use error::ArchiveError;
pub(crate) use findings::{Findings, Obstacle};
pub(crate) use identity::{Witnesses, check_identity};
pub use import::ImportedRecords;
pub(crate) use index::Index;
pub(crate) use objects::{LostObject, StoredObject, find_missing, find_unreadable, ranges_of};
pub use pace::GrowthCredit;

/// Pause between two looks at the logs that this node leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Longest pause after a failed pass. The first one is [`CHECK_INTERVAL`], and each is twice as long as the last.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

/// Time for which the passes of a log wait for a backup, and the time after it in which no backup delays them.
const BACKUP_DELAY: Duration = Duration::from_secs(10);
const UNDELAYED: Duration = Duration::from_secs(5);

/// Writes and reads the archives of logs.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Archives {
    #[new(value = "read::Caches::new(context.config().archive.cache_bytes)")]
    caches: read::Caches,
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    checkpoints: Arc<Checkpoints>,
    #[new(default)]
    failures: Mutex<BTreeMap<LogId, Failure>>,
    /// Time until which the passes of each log wait for a backup.
    #[new(default)]
    delayed: Mutex<BTreeMap<LogId, Duration>>,
    #[new(default)]
    pace: Mutex<quipu_raft::RateLimiter>,
    #[new(default)]
    findings: Findings,
}

/// The last pass of a log has failed.
struct Failure {
    reason: String,
    delay: Duration,
    retry_at: Duration,
}

impl Archives {
    /// Makes the passes that are due: one key compaction at a time, for its memory, and four others.
    pub(crate) async fn run(self: Arc<Self>) {
        let compacts = |work: &Work| matches!(work, Work::Compact { .. });
        join3(self.run_passes(1, compacts), self.run_passes(4, |work| !compacts(work)), self.sweep_deleted_logs())
            .await;
    }

    pub(crate) fn chunks(&self) -> Arc<Chunks> {
        Arc::clone(self.checkpoints.chunks())
    }

    pub(crate) fn access(self: &Arc<Self>) -> ArchiveAccess {
        ArchiveAccess { source: Some(Arc::<Self>::downgrade(self)), step_bytes: self.options().step_bytes }
    }

    /// Returns true if the node has an object store.
    pub fn has_store(&self) -> bool {
        self.options().store.is_some()
    }

    /// Begins no pass of `log` for some seconds, unless that has just been done.
    pub fn delay_passes(&self, log: LogId) {
        self.delayed.lock().entry(log).or_insert(self.context.clock().monotonic() + BACKUP_DELAY);
    }

    fn due(&self) -> BTreeMap<LogId, (LogReplica, Work)> {
        let running: Vec<_> =
            self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
        let with_work = |log: LogReplica| match log.next_pass(&log.settings()) {
            Ok(Due::Now(work)) => Some((log.key().group, (log, work))),
            _ => None,
        };
        running.into_iter().filter(|log| log.group().leads()).filter_map(with_work).collect()
    }

    async fn run_passes(self: &Arc<Self>, at_once: usize, is_ours: impl Fn(&Work) -> bool) {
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
        // The kind of its work can change during a pass.
        let Some(_only) = log.lock_for_pass() else { return };
        let outcome = tokio::select! {
            biased;
            outcome = Box::pin(self.pass(&log)) => outcome,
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

    fn options(&self) -> &ArchiveOptions {
        &self.context.config().archive
    }

    pub(crate) fn findings(&self) -> &Findings {
        &self.findings
    }

    pub(crate) fn store(&self) -> Result<&Store, ArchiveError> {
        self.options().store.as_ref().ok_or(ArchiveError::NoStore(self.context.config().node))
    }

    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ArchiveError> {
        self.context.environment().tasks.compute("archive", job).await.ok_or(ArchiveError::Overtaken)
    }
}
