//! Deletes unused objects.
//!
//! ```text
//!   logs/CLUSTER/LOG/REWRITE-OFFSET
//! ```
//!
//! A cluster writes and deletes only below its own id. A later archive has only objects of this one, and of later
//! rewrites. So a sweep is safe however late it is, even on a node that has lost its leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::{LogId, point};
use quipu_raft::group::Group;
use quipu_raft::types::RewriteId;
use quipu_state::catalog::Catalog;
use quipu_state::log::LogReplica;

use crate::archives::error::ArchiveError;
use crate::archives::index::Extent;
use crate::archives::{Archives, CHECK_INTERVAL, MAX_RETRY_DELAY};

/// One in so many rewrites lists the objects without a reason: a write of a former leader may have arrived late.
const REWRITES_PER_LISTING: u64 = 256;

/// Longest pause between two searches for deleted logs. After a deletion, the pauses double up to it.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);

const DELETIONS_AT_ONCE: usize = 8;

impl Archives {
    pub(in crate::archives) fn directory_of(&self, log: LogId) -> String {
        format!("{}/{log}", self.directory())
    }

    /// Returns false for an object of the cluster from which this one was recovered.
    pub(crate) fn is_own(&self, object: &str) -> bool {
        object.strip_prefix(&self.directory()).is_some_and(|rest| rest.starts_with('/'))
    }

    fn directory(&self) -> String {
        format!("logs/{}", self.context.peers().cluster().unwrap_or_default())
    }

    /// Deletes the objects that are unused since `rewrite` has committed the extents `new` instead of `old`,
    /// which may be unknown.
    pub(in crate::archives) async fn sweep(
        &self,
        log: &LogReplica,
        rewrite: RewriteId,
        old: Option<&[Extent]>,
        new: &[Extent],
    ) -> Result<(), ArchiveError> {
        let Some(since) = log.unswept_since() else { return Ok(()) };
        let directory = self.directory_of(log.key().group);
        let own =
            |extent: &Extent| Some(extent.object.as_ref()?.strip_prefix(&directory)?.strip_prefix('/')?.to_owned());
        let needs_listing = since < rewrite || new.is_empty() || rewrite.get().is_multiple_of(REWRITES_PER_LISTING);
        let mut unused: BTreeSet<String> = match old.filter(|_| !needs_listing) {
            Some(old) => old.iter().filter_map(own).collect(),
            None => self.store()?.list(&directory).await?,
        };
        let used: BTreeSet<String> = new.iter().filter_map(own).collect();
        let has_ended = |name: &str| {
            name.split_once('-').and_then(|(id, _)| id.parse().ok()).is_some_and(|id: u64| id <= rewrite.get())
        };
        unused.retain(|name| has_ended(name) && !used.contains(name));
        let has_looked = needs_listing || !unused.is_empty();
        self.delete(&directory, unused).await?;
        if has_looked {
            // Otherwise the objects would stay in the right store for ever.
            self.check_store().await?;
        }
        log.mark_swept(rewrite).await?;
        Ok(())
    }

    /// Deletes the objects of deleted logs, while this node leads the catalog.
    pub(in crate::archives) async fn sweep_deleted_logs(&self) {
        let clock = self.context.clock();
        let mut seen = None;
        let mut pause = CHECK_INTERVAL;
        let mut due = Duration::ZERO;
        while self.has_store() {
            clock.sleep(CHECK_INTERVAL).await;
            let deletions = self.catalog.replica().filter(Group::leads).map(|replica| replica.view(Catalog::deletions));
            if std::mem::replace(&mut seen, deletions) != deletions {
                pause = CHECK_INTERVAL;
                due = Duration::ZERO;
            }
            if deletions.is_none_or(|count| count == 0) || clock.monotonic() < due {
                continue;
            }
            let swept = self.delete_deleted_logs().await;
            let swept = swept
                .inspect_err(|error| tracing::warn!(%error, "cannot delete the objects of deleted logs; retrying"));
            pause = (pause * 2).min(if swept.is_ok() { MAX_SEARCH_INTERVAL } else { MAX_RETRY_DELAY });
            due = clock.monotonic() + pause;
        }
    }

    async fn delete_deleted_logs(&self) -> Result<(), ArchiveError> {
        let store = self.store()?;
        self.check_store().await?;
        for name in store.list(&self.directory()).await? {
            if let Ok(log) = name.parse().map(LogId::new)
                && self.catalog.view(|catalog| catalog.is_deleted(log)) == Some(true)
            {
                let directory = self.directory_of(log);
                self.delete(&directory, store.list(&directory).await?).await?;
                store.delete(&directory).await?;
            }
        }
        Ok(())
    }

    async fn delete(&self, directory: &str, names: BTreeSet<String>) -> Result<(), ArchiveError> {
        let delete = |name: String| async move {
            point!("object-deleted");
            Ok(self.store()?.delete(&format!("{directory}/{name}")).await?)
        };
        stream::iter(names).map(delete).buffer_unordered(DELETIONS_AT_ONCE).try_collect().await
    }
}
