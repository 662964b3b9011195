//! Names new objects, and deletes unused ones.
//!
//! ```text
//!   logs/{cluster}/{log}/{rewrite}-{start}
//! ```
//!
//! The *archive* of a log is a list of *extents*: ranges of offsets, each of which may be stored as one object. A
//! *rewrite* replaces the archive with a new one. Rewrites have increasing ids. An object's name has the id of the
//! rewrite that wrote it, and the first offset of its extent.
//!
//! After rewrite R has committed, a *sweep* deletes the objects that rewrites up to R wrote and R's archive does not
//! use. No later archive can use them: it uses only objects of R's archive, and objects of rewrites after R. So a sweep
//! is safe however late it runs, even on a node that has lost its leadership.
//!
//! A cluster writes and deletes only below its own id.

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

/// Interval, in ids of rewrites, at which a sweep lists the log's directory even if no leftovers are expected. An upload
/// of a former leader may have arrived late.
const IDS_PER_LISTING: u64 = 256;

/// Longest pause between two searches for deleted logs. After a deletion, the pauses double up to it.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);

/// Maximum number of requests to delete an object that one sweep has in flight.
const MAX_CONCURRENT_DELETIONS: usize = 8;

impl Archives {
    /// Name of the object that `rewrite` writes for the extent at the offset `start`.
    pub(in crate::archives) fn object_name(&self, log: LogId, rewrite: RewriteId, start: u64) -> String {
        format!("{}/{rewrite}-{start}", self.directory_of(log))
    }

    fn directory_of(&self, log: LogId) -> String {
        format!("{}/{log}", self.directory())
    }

    /// Returns true if `object` is under this cluster's prefix. A recovered cluster also uses objects of its original,
    /// which are not.
    pub(crate) fn is_own(&self, object: &str) -> bool {
        object.strip_prefix(&self.directory()).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Returns this cluster's prefix. The id is unknown only until the node has created or joined a cluster, and until
    /// then it has no logs.
    fn directory(&self) -> String {
        format!("logs/{}", self.context.peers().cluster().unwrap_or_default())
    }

    /// Deletes unused objects after `rewrite` has replaced the extents `old` with `new`. `old` is `None` if the
    /// previous extents are unknown.
    ///
    /// 1. The candidates are the objects of the old archive. If these are unknown, or if there may be others,
    ///    the store is listed instead.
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
        // A log's Raft group has the id of the log.
        let directory = self.directory_of(log.key().group);
        let missed_a_sweep = unswept_since < rewrite;
        // An empty archive may never be rewritten again, so this may be the last chance to find leftovers.
        let is_archive_empty = new.is_empty();
        let old_names = old.map(|old| names_in(&directory, old));
        let known_candidates =
            old_names.filter(|names| !missed_a_sweep && !is_archive_empty && !is_listing_due(rewrite, names));
        let needs_listing = known_candidates.is_none();
        let candidates = match known_candidates {
            Some(names) => names,
            None => self.store()?.list(&directory).await?,
        };

        let unused = unused_after(rewrite, candidates, &names_in(&directory, new));
        let has_used_store = needs_listing || !unused.is_empty();
        self.delete_objects(&directory, unused).await?;
        if has_used_store {
            // A listing or a deletion also succeeds if the node is configured with another store, such as an empty
            // mount point. Check the store's identity before the sweep counts as done, or the real objects would stay
            // for ever.
            self.check_store().await?;
        }

        log.mark_swept(rewrite).await?;
        Ok(())
    }

    /// Runs as long as the node has a store. While the node leads the catalog, it searches the store for objects of
    /// deleted logs, and deletes them.
    ///
    /// A search starts when a log is deleted or this node becomes the leader. It is repeated with growing pauses even
    /// after a success, because an upload for a deleted log may arrive late.
    pub(in crate::archives) async fn sweep_deleted_logs(&self) {
        let clock = self.context.clock();
        let mut seen_deletions = None;
        let mut pause = CHECK_INTERVAL;
        let mut next_search = Duration::ZERO;
        while self.has_store() {
            clock.sleep(CHECK_INTERVAL).await;
            let deletions = self.deletion_count_if_leader();
            if deletions != seen_deletions {
                seen_deletions = deletions;
                pause = CHECK_INTERVAL;
                next_search = Duration::ZERO;
            }
            if deletions.is_none_or(|count| count == 0) || clock.monotonic() < next_search {
                continue;
            }
            let longest_pause = match self.delete_objects_of_deleted_logs().await {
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

    /// Returns the number of logs that were ever deleted; `None` unless this node leads the catalog.
    fn deletion_count_if_leader(&self) -> Option<u64> {
        let leader = self.catalog.replica().filter(Group::leads)?;
        Some(leader.view(Catalog::deletions))
    }

    /// Deletes the directory of each log that the catalog knows as deleted. If the local replica of the catalog does
    /// not run, the objects are kept.
    async fn delete_objects_of_deleted_logs(&self) -> Result<(), ArchiveError> {
        let store = self.store()?;
        self.check_store().await?;
        for name in store.list(&self.directory()).await? {
            if let Ok(log) = name.parse().map(LogId::new)
                && self.catalog.view(|catalog| catalog.is_deleted(log)) == Some(true)
            {
                let directory = self.directory_of(log);
                self.delete_objects(&directory, store.list(&directory).await?).await?;
                store.delete(&directory).await?;
            }
        }
        Ok(())
    }

    async fn delete_objects(&self, directory: &str, names: BTreeSet<String>) -> Result<(), ArchiveError> {
        let delete = |name: String| async move {
            point!("object-deleted");
            let store = self.store()?;
            let path = format!("{directory}/{name}");
            Ok(store.delete(&path).await?)
        };
        stream::iter(names).map(delete).buffer_unordered(MAX_CONCURRENT_DELETIONS).try_collect().await
    }
}

/// Returns the names of the objects of `extents` that are in `directory`, without that prefix, as a listing returns
/// them.
fn names_in(directory: &str, extents: &[Extent]) -> BTreeSet<String> {
    let objects = extents.iter().filter_map(|extent| extent.object.as_deref());
    let names = objects.filter_map(|object| object.strip_prefix(directory)?.strip_prefix('/'));
    names.map(str::to_owned).collect()
}

/// Returns true if the ids have reached a multiple of [`IDS_PER_LISTING`] since the newest of the `old_objects` was
/// written. No rewrite needs to have that very id: uploads of checkpoints take theirs from the same sequence.
fn is_listing_due(rewrite: RewriteId, old_objects: &BTreeSet<String>) -> bool {
    let newest_writer = old_objects.iter().filter_map(|name| writer_of(name)).max();
    let previous = newest_writer.map_or(rewrite.get().saturating_sub(1), RewriteId::get);
    previous / IDS_PER_LISTING < rewrite.get() / IDS_PER_LISTING
}

/// Returns the `candidates` that no archive will name again, given that `rewrite` has committed an archive with the
/// `used` objects. Objects of later rewrites are spared, and so are names that do not begin with `{rewrite}-`.
fn unused_after(rewrite: RewriteId, mut candidates: BTreeSet<String>, used: &BTreeSet<String>) -> BTreeSet<String> {
    candidates.retain(|name| writer_of(name).is_some_and(|writer| writer <= rewrite) && !used.contains(name));
    candidates
}

/// Returns the rewrite that has written the object `name`. Any name that begins with `{rewrite}-` counts, including the
/// leftover of an interrupted upload. Returns `None` for other names.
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
    fn listing_is_due_although_an_upload_has_taken_the_round_id() {
        assert!(!is_listing_due(RewriteId::new(255), &names(&["3-0", "254-10"])));
        assert!(is_listing_due(RewriteId::new(256), &names(&["3-0", "255-10"])));
        assert!(is_listing_due(RewriteId::new(257), &names(&["3-0", "255-10"])));
        assert!(!is_listing_due(RewriteId::new(258), &names(&["3-0", "257-10"])));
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
