//! Names new objects, and deletes unused ones.
//!
//! ```text
//!   logs/CLUSTER/LOG/REWRITE-OFFSET
//! ```
//!
//! A *sweep* deletes the objects that a committed archive does not name. A cluster writes and deletes only below its
//! own id. Later archives name only objects of that archive, and objects of later rewrites, which the sweep spares. So
//! a sweep is safe however late it runs, even on a node that has lost its leadership.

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

/// Interval, in rewrites, at which a sweep lists the log's directory even if no leftovers are expected. An upload of a
/// former leader may have arrived late.
const REWRITES_PER_LISTING: u64 = 256;

/// Longest pause between two searches for deleted logs. After a deletion, the pauses double up to it.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);

const DELETIONS_AT_ONCE: usize = 8;

impl Archives {
    /// Name of the object that `rewrite` writes for the extent at the offset `start`.
    pub(in crate::archives) fn object_name(&self, log: LogId, rewrite: RewriteId, start: u64) -> String {
        format!("{}/{rewrite}-{start}", self.directory_of(log))
    }

    fn directory_of(&self, log: LogId) -> String {
        format!("{}/{log}", self.directory())
    }

    /// Returns false for an object of the cluster from which this one was recovered.
    pub(crate) fn is_own(&self, object: &str) -> bool {
        object.strip_prefix(&self.directory()).is_some_and(|rest| rest.starts_with('/'))
    }

    fn directory(&self) -> String {
        format!("logs/{}", self.context.peers().cluster().unwrap_or_default())
    }

    /// Deletes the objects that are unused since `rewrite` has committed the extents `new` instead of `old`, which may be
    /// unknown.
    ///
    /// 1. The candidates are the objects of the old archive. If a rewrite may have left others, the store is listed.
    /// 2. Those that the new archive lacks are deleted, unless a later rewrite has written them.
    /// 3. The log records that it needs no further sweep.
    pub(in crate::archives) async fn sweep(
        &self,
        log: &LogReplica,
        rewrite: RewriteId,
        old: Option<&[Extent]>,
        new: &[Extent],
    ) -> Result<(), ArchiveError> {
        let Some(unswept_since) = log.unswept_since() else { return Ok(()) };
        let directory = self.directory_of(log.key().group);
        let needs_listing =
            unswept_since < rewrite || new.is_empty() || rewrite.get().is_multiple_of(REWRITES_PER_LISTING);
        let candidates = match old {
            Some(old) if !needs_listing => names_in(&directory, old),
            _ => self.store()?.list(&directory).await?,
        };

        let unused = unused_after(rewrite, candidates, &names_in(&directory, new));
        let has_used_store = needs_listing || !unused.is_empty();
        self.delete(&directory, unused).await?;
        if has_used_store {
            // A listing or a deletion also succeeds in a wrong store. The objects would then stay in the right one for ever.
            self.check_store().await?;
        }

        log.mark_swept(rewrite).await?;
        Ok(())
    }

    /// Deletes the objects of deleted logs, while this node leads the catalog.
    pub(in crate::archives) async fn sweep_deleted_logs(&self) {
        let clock = self.context.clock();
        let mut seen_deletions = None;
        let mut pause = CHECK_INTERVAL;
        let mut next_search = Duration::ZERO;
        while self.has_store() {
            clock.sleep(CHECK_INTERVAL).await;
            // The number of logs that were ever deleted; `None` unless this node leads the catalog.
            let deletions = self.catalog.replica().filter(Group::leads).map(|replica| replica.view(Catalog::deletions));
            if deletions != seen_deletions {
                seen_deletions = deletions;
                pause = CHECK_INTERVAL;
                next_search = Duration::ZERO;
            }
            if deletions.is_none_or(|count| count == 0) || clock.monotonic() < next_search {
                continue;
            }
            let longest_pause = match self.delete_deleted_logs().await {
                Ok(()) => MAX_SEARCH_INTERVAL,
                Err(error) => {
                    tracing::warn!(%error, "cannot delete the objects of deleted logs; retrying");
                    MAX_RETRY_DELAY
                }
            };
            pause = longest_pause.min(pause * 2);
            next_search = clock.monotonic() + pause;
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

/// Returns the names of the objects of `extents` that are in `directory`, without that prefix, as a listing returns
/// them.
fn names_in(directory: &str, extents: &[Extent]) -> BTreeSet<String> {
    let objects = extents.iter().filter_map(|extent| extent.object.as_deref());
    let names = objects.filter_map(|object| object.strip_prefix(directory)?.strip_prefix('/'));
    names.map(str::to_owned).collect()
}

/// Returns the `candidates` that no archive will name again, given that `rewrite` has committed an archive with the
/// `used` objects. Objects of later rewrites, and names that are not those of extents, are spared.
fn unused_after(rewrite: RewriteId, mut candidates: BTreeSet<String>, used: &BTreeSet<String>) -> BTreeSet<String> {
    candidates.retain(|name| writer_of(name).is_some_and(|writer| writer <= rewrite) && !used.contains(name));
    candidates
}

/// The rewrite that has written the object `name`; `None` if that is not the name of an extent.
fn writer_of(name: &str) -> Option<RewriteId> {
    let (id, _) = name.split_once('-')?;
    id.parse().ok().map(RewriteId::new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archives::samples::{local_extent, stored_extent};

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().copied().map(str::to_owned).collect()
    }

    #[test]
    fn sweep_spares_used_objects_and_those_of_later_rewrites() {
        let listed = names(&["3-0", "4-0", "9-10", "9-20~interrupted", "10-20", "README"]);
        let unused = unused_after(RewriteId::new(9), listed, &names(&["4-0", "9-10"]));
        assert_eq!(unused, names(&["3-0", "9-20~interrupted"]));
    }

    #[test]
    fn sweep_never_considers_objects_of_other_clusters_or_logs() {
        let extents = [
            stored_extent(0..1, "logs/original/7/1-0"),
            stored_extent(1..2, "logs/own/77/1-1"),
            stored_extent(2..3, "logs/own/7/2-2"),
            local_extent(3..4),
        ];
        assert_eq!(names_in("logs/own/7", &extents), names(&["2-2"]));
    }
}
