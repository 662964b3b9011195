//! Deletes backups, and the objects that no other one needs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{AT_ONCE, Backups, Lookup};
use crate::error::BackupError;
use crate::names::{
    DAMAGED, DATA, MANIFESTS, highest_number, is_complete, is_marker, is_ours, marker_of, number_of, progress_of,
    run_of,
};

/// Time without progress after which a run counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(6 * 3_600);

/// Number of times that a prune lists the manifests, waiting for two equal listings in a row, before it gives up.
const MAX_LISTINGS: usize = 20;

/// Result of [`Backups::prune`].
#[derive(Clone, Debug, Default)]
pub struct Pruned {
    /// Number of deleted objects with data.
    pub objects: u64,
    /// Ids of the backups and runs whose manifests cannot be read. The prune has kept every part that they may need.
    pub unreadable: BTreeSet<String>,
    /// Ids of the runs that have not finished. The prune has kept their parts, and the parts that they reuse from older
    /// backups.
    pub unfinished: BTreeSet<String>,
}

/// The state of a search for the parts that no backup and no run needs.
struct Search {
    /// Names of the parts that no manifest has named so far.
    unused: BTreeSet<String>,
    /// Names of the manifests that have been looked at.
    read: BTreeSet<String>,
    /// Ids of the backups and runs whose manifests cannot be read, so that it is unknown which parts they need.
    unreadable: BTreeSet<String>,
}

impl Backups {
    /// Fails unless the store has the backup or the run `id`. Also fails if that is of a later release, since this
    /// program cannot tell what would be lost with it.
    pub async fn check_may_delete(&self, id: &str) -> Result<(), BackupError> {
        if self.manifests_of(id).await?.is_empty() {
            return Err(BackupError::Invalid(format!("the store has no backup {id}: see `quipu backup list`")));
        }
        if self.is_of_a_later_release(id).await? {
            return Err(BackupError::Invalid(format!(
                "backup {id} is of a later release of Quipu, and was not deleted: prune the store with that release"
            )));
        }
        Ok(())
    }

    /// Returns true if the backup or the run `id` is intact, and has a format that this program does not know.
    pub async fn is_of_a_later_release(&self, id: &str) -> Result<bool, BackupError> {
        self.is_unreadable_for(id, BackupError::is_about_format).await
    }

    /// Returns true if the key file does not fit the backup or the run `id`, which may well be intact.
    pub async fn needs_other_keys(&self, id: &str) -> Result<bool, BackupError> {
        self.is_unreadable_for(id, BackupError::is_about_keys).await
    }

    async fn is_unreadable_for(&self, id: &str, is_reason: fn(&BackupError) -> bool) -> Result<bool, BackupError> {
        for name in [id.to_owned(), marker_of(id)] {
            if let Lookup::Unreadable(problem) = self.look_up(&name).await?
                && is_reason(&problem)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the backup or the run `id`, if it exists. Its data stay until the next [`prune`](Self::prune).
    pub async fn forget(&self, id: &str) -> Result<(), BackupError> {
        for name in &self.manifests_of(id).await? {
            self.delete_manifest(name).await?;
        }
        Ok(())
    }

    /// Returns the names of the manifest, the marker and the progress of the run `id`, as far as they exist.
    async fn manifests_of(&self, id: &str) -> Result<BTreeSet<String>, BackupError> {
        let mut names = self.store.list(MANIFESTS).await?;
        names.retain(|name| is_ours(name) && run_of(name) == id);
        Ok(names)
    }

    /// Deletes the backups `ids`, abandoned runs, and all data that no other backup or run needs.
    pub async fn prune(&self, ids: &[String]) -> Result<Pruned, BackupError> {
        self.check_key_is_settled().await?;
        for id in ids {
            self.forget(id).await?;
        }
        let abandoned = self.delete_abandoned().await?;
        // A change of the key that has begun meanwhile may bring a deleted manifest back.
        self.check_key_is_settled().await?;

        let newest_deleted = highest_number(ids.iter().chain(&abandoned));
        let Search { unused, unreadable, .. } = self.find_unused(newest_deleted).await?;
        self.delete_all(DATA, &unused).await?;
        let mut notes = self.store.list(DAMAGED).await?;
        notes.retain(|name| unused.contains(name));
        self.delete_all(DAMAGED, &notes).await?;

        let names = self.store.list(MANIFESTS).await?;
        let markers = names.iter().filter(|name| is_marker(name));
        let unfinished = markers.map(|marker| run_of(marker).to_owned()).collect();
        Ok(Pruned { objects: unused.len() as u64, unreadable, unfinished })
    }

    /// Finds the parts that no backup and no run needs.
    ///
    /// 1. List all parts. That comes first, because a run writes its marker before its parts.
    /// 2. List the manifests and markers, and strike out the parts that they need.
    /// 3. Repeat the second step until two listings are equal. A listing takes time, and may miss both a marker and the
    ///    manifest that replaces it.
    /// 4. Strike out the parts that an unreadable manifest or a hidden marker may need.
    async fn find_unused(&self, newest_deleted: Option<u64>) -> Result<Search, BackupError> {
        let parts = self.store.list(DATA).await?;
        let mut search = Search { unused: parts, read: BTreeSet::new(), unreadable: BTreeSet::new() };
        let mut last_listing = None;
        for _ in 0..MAX_LISTINGS {
            let mut listing = self.store.list(MANIFESTS).await?;
            listing.retain(|name| is_complete(name) || is_marker(name));
            if last_listing.as_ref() == Some(&listing) {
                // An unreadable backup may need parts of its own run or of any earlier one, so all of these are kept.
                let newest_unreadable = highest_number(&search.unreadable);
                search.unused.retain(|part| number_of(part) > newest_unreadable);
                // A network share that caches its listings may hide the marker of a new run. So the parts of runs that
                // are newer than every known run are kept too.
                let newest_known = highest_number(&listing).max(newest_deleted);
                search.unused.retain(|part| number_of(part) <= newest_known);
                return Ok(search);
            }
            self.strike_out_needed(&mut search, &listing).await?;
            // A listing counts only if none of its manifests had vanished when it was read.
            last_listing = listing.is_subset(&search.read).then_some(listing);
        }
        Err(BackupError::Overtaken("the backups change all the time".to_owned()))
    }

    /// Removes the parts from `search` that the manifests and markers in `listing` need.
    async fn strike_out_needed(&self, search: &mut Search, listing: &BTreeSet<String>) -> Result<(), BackupError> {
        // A marker keeps all parts of its own run, although it does not name them.
        search.unused.retain(|part| !listing.contains(&marker_of(part)));
        let unread = listing - &search.read;
        for name in unread {
            match self.look_up(&name).await? {
                Lookup::Found(manifest) => {
                    for part in manifest.parts() {
                        search.unused.remove(&part.name);
                    }
                }
                Lookup::Unreadable(_) => {
                    search.unreadable.insert(run_of(&name).to_owned());
                }
                Lookup::Missing => continue,
            }
            search.read.insert(name);
        }
        Ok(())
    }

    /// Deletes the markers and the progress of abandoned runs, and returns their names.
    async fn delete_abandoned(&self) -> Result<Vec<String>, BackupError> {
        let mut names = self.store.list(MANIFESTS).await?;
        names.retain(|name| is_ours(name) && !is_complete(name));
        let mut deleted = Vec::new();
        for name in names {
            if self.is_abandoned(&name).await? {
                self.delete_manifest(&name).await?;
                deleted.push(name);
            }
        }
        Ok(deleted)
    }

    /// Returns true if the run that has written the manifest `name` makes no progress any more.
    ///
    /// A wrong clock can make a running backup look abandoned. That backup then fails.
    async fn is_abandoned(&self, name: &str) -> Result<bool, BackupError> {
        let marker = match self.look_up(&marker_of(name)).await? {
            Lookup::Found(marker) => marker,
            Lookup::Unreadable(_) => return Ok(false),
            Lookup::Missing => {
                // The temporary name of an object begins with its final one.
                let is_marker_being_written = name.starts_with(&marker_of(name));
                return Ok(!is_marker_being_written);
            }
        };
        let updated_at = match self.look_up(&progress_of(name)).await? {
            Lookup::Found(progress) => progress.updated_at,
            Lookup::Unreadable(_) | Lookup::Missing => marker.updated_at,
        };
        let idle = Duration::from_millis(self.environment.clock.wall().get().abs_diff(updated_at));
        Ok(idle > ABANDONED_AFTER)
    }

    async fn delete_all(&self, directory: &str, names: &BTreeSet<String>) -> Result<(), BackupError> {
        let paths: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
        let delete = |path: String| async move { self.store.delete(&path).await };
        stream::iter(paths).map(delete).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        Ok(())
    }
}
