//! Deletes backups, and the objects that no other one needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_sdk::Timestamp;

use super::inventory::Entry;
use super::{AT_ONCE, Backups};
use crate::error::BackupError;
use crate::names::{DAMAGED, DATA, MANIFESTS, is_complete, is_ours, marker_of, number_of, progress_of, run_of};

/// Time without progress after which a run counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(6 * 3_600);

/// Number of listings after which a prune gives up, if each differs from the last.
const MAX_LISTINGS: usize = 20;

/// The backups that stay, of each cluster and pattern. A backup stays if either rule keeps it.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// So many of the newest ones without a known problem stay, and all that are newer than these. At least 1.
    pub count: u64,
    /// Those stay that are at most this much older than the newest one.
    pub age: Option<Duration>,
}

/// Result of [`Backups::prune`].
#[derive(Clone, Debug, Default)]
pub struct Pruned {
    /// Number of deleted objects with data.
    pub objects: u64,
    /// Ids of the backups and runs that cannot be read. All objects that they may need have stayed.
    pub unreadable: BTreeSet<String>,
    /// Ids of the runs that have not ended. Their objects have stayed, with those that they take over from older backups.
    pub unfinished: BTreeSet<String>,
}

impl Retention {
    /// Ids of the `entries` that need not stay. The entries are sorted, the oldest first.
    ///
    /// A single wrong clock deletes nothing early. An age counts until `now` or until the newest backup, whichever is
    /// earlier. A backup that follows a young one stays too, whatever its time.
    pub fn expired(&self, entries: &[Entry], now: Timestamp) -> Vec<String> {
        let mut series: BTreeMap<_, Vec<(&Entry, Timestamp)>> = BTreeMap::new();
        for entry in entries {
            let Some(backup) = &entry.backup else { continue };
            series.entry((backup.cluster, &backup.pattern)).or_default().push((entry, backup.created_at));
        }
        series.values().flat_map(|backups| self.expired_of_one_series(backups, now)).collect()
    }

    fn expired_of_one_series(&self, backups: &[(&Entry, Timestamp)], now: Timestamp) -> Vec<String> {
        let end = backups.last().map_or(now, |(_, newest)| now.min(*newest));
        let is_young = |created_at: Timestamp| {
            let age = Duration::from_millis(end.get().abs_diff(created_at.get()));
            created_at <= end && self.age.is_some_and(|limit| age <= limit)
        };
        let first_young = backups.iter().position(|(_, created_at)| is_young(*created_at));
        let mut intact = (0..backups.len()).rev().filter(|position| backups[*position].0.problem.is_none());
        let older_ones = usize::try_from(self.count.saturating_sub(1)).unwrap_or(usize::MAX);
        let first_counted = intact.nth(older_ones).unwrap_or(0);
        let first_kept = first_counted.min(first_young.unwrap_or(first_counted));
        backups[..first_kept].iter().map(|(entry, _)| entry.id.clone()).collect()
    }
}

impl Backups {
    /// Fails unless the store has the backup or the run `id`.
    pub async fn check_has(&self, id: &str) -> Result<(), BackupError> {
        if self.manifests_of(id).await?.is_empty() {
            return Err(BackupError::Invalid(format!("the store has no backup {id}: see `quipu backup list`")));
        }
        Ok(())
    }

    /// Deletes the backup or the run `id`, if it exists. Its data stay until the next [`prune`](Self::prune).
    pub async fn forget(&self, id: &str) -> Result<(), BackupError> {
        for name in &self.manifests_of(id).await? {
            self.delete_manifest(name).await?;
        }
        Ok(())
    }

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
        self.check_key_is_settled().await?;

        let newest_deleted = ids.iter().chain(&abandoned).filter_map(|id| number_of(id)).max();
        let (unused, unreadable) = self.find_unused(newest_deleted).await?;
        self.delete_all(unused.iter().map(|name| format!("{DATA}/{name}")).collect()).await?;
        let notes = self.store.list(DAMAGED).await?;
        self.delete_all(notes.intersection(&unused).map(|name| format!("{DAMAGED}/{name}")).collect()).await?;
        let names = self.store.list(MANIFESTS).await?;
        let markers = names.iter().filter(|name| is_ours(name) && **name == marker_of(name));
        let unfinished = markers.map(|marker| run_of(marker).to_owned()).collect();
        Ok(Pruned { objects: unused.len() as u64, unreadable, unfinished })
    }

    /// Returns the parts that no backup and no run needs, and the ids of those whose needs are unknown.
    async fn find_unused(
        &self,
        newest_deleted: Option<u64>,
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), BackupError> {
        // Listed first: the marker of a run is older than its objects.
        let mut unused = self.store.list(DATA).await?;
        let mut read = BTreeSet::new();
        let mut unreadable = BTreeSet::new();
        let mut last_listing = None;
        for _ in 0..MAX_LISTINGS {
            // A listing takes time, and may miss both a marker and the manifest that replaces it.
            let mut names = self.store.list(MANIFESTS).await?;
            names.retain(|name| is_complete(name) || (is_ours(name) && *name == marker_of(name)));
            if last_listing.as_ref() == Some(&names) {
                // A share that caches its listings may hide the marker of a new run.
                let newest_known = names.iter().filter_map(|name| number_of(name)).max().max(newest_deleted);
                let newest_unreadable = unreadable.iter().filter_map(|id: &String| number_of(id)).max();
                unused.retain(|name| number_of(name) > newest_unreadable && number_of(name) <= newest_known);
                return Ok((unused, unreadable));
            }
            unused.retain(|name| !names.contains(&marker_of(name)));
            let mut is_whole = true;
            for name in &names - &read {
                match self.manifest_or_problem(&name).await? {
                    Some(Ok(manifest)) => {
                        for part in manifest.parts() {
                            unused.remove(&part.name);
                        }
                    }
                    Some(Err(_)) => _ = unreadable.insert(run_of(&name).to_owned()),
                    None => {
                        is_whole = false;
                        continue;
                    }
                }
                read.insert(name);
            }
            last_listing = is_whole.then_some(names);
        }
        Err(BackupError::Overtaken("the backups change all the time".to_owned()))
    }

    /// Returns the names that it has deleted.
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

    /// A wrong clock can make a running backup look abandoned. That backup then fails.
    async fn is_abandoned(&self, name: &str) -> Result<bool, BackupError> {
        let marker = match self.manifest_or_problem(&marker_of(name)).await? {
            Some(Ok(marker)) => marker,
            Some(Err(_)) => return Ok(false),
            // Otherwise it is a marker that is being written.
            None => return Ok(!name.starts_with(&marker_of(name))),
        };
        let updated_at = match self.manifest_or_problem(&progress_of(name)).await? {
            Some(Ok(progress)) => progress.updated_at,
            Some(Err(_)) | None => marker.updated_at,
        };
        let idle = Duration::from_millis(self.environment.clock.wall().get().abs_diff(updated_at));
        Ok(idle > ABANDONED_AFTER)
    }

    async fn delete_all(&self, names: Vec<String>) -> Result<(), BackupError> {
        let delete = |name: String| async move { self.store.delete(&name).await };
        Ok(stream::iter(names).map(delete).buffer_unordered(AT_ONCE).try_collect().await?)
    }
}

#[cfg(test)]
mod tests {
    use quipu_objects::StoreError;
    use quipu_sdk::ClusterId;

    use super::*;
    use crate::manifest::Backup;

    const DAY_MS: i64 = 86_400_000;

    /// Backups of these days, whose ids are their positions.
    fn backups(days: &[i64]) -> Vec<Entry> {
        let entry = |(position, day): (usize, &i64)| {
            let id = position.to_string();
            let created_at = Timestamp::new(day * DAY_MS);
            let backup = Backup {
                id: id.clone(),
                cluster: ClusterId::new(1),
                created_at,
                pattern: None,
                logs: 1,
                bytes: 1,
                lost_offsets: 0,
                lacks_groups: false,
            };
            Entry { id, backup: Some(backup), problem: None }
        };
        days.iter().enumerate().map(entry).collect()
    }

    fn expired_within_a_week(days: &[i64], today: i64) -> Vec<String> {
        let week = Retention { count: 1, age: Some(Duration::from_secs(7 * 86_400)) };
        week.expired(&backups(days), Timestamp::new(today * DAY_MS))
    }

    #[test]
    fn wrong_clock_deletes_no_young_backup() {
        assert_eq!(expired_within_a_week(&[1, 18, 19, 20], 20), ["0"]);
        assert_eq!(expired_within_a_week(&[1, 18, 19, 20], 385), ["0"], "the clock of the prune is ahead");
        assert_eq!(expired_within_a_week(&[1, 18, 19, 385], 20), ["0"], "the newest backup is from the future");
        assert_eq!(expired_within_a_week(&[1, 18, 0, 20], 20), ["0"], "one is from the past");
        assert_eq!(expired_within_a_week(&[385, 1, 18, 20], 20), ["0", "1"], "an old one is from the future");
    }

    #[test]
    fn damaged_backup_does_not_count_as_kept() {
        let mut entries = backups(&[1, 2, 3]);
        entries[2].problem = Some(StoreError::Damaged(String::new()).into());
        assert_eq!(Retention { count: 1, age: None }.expired(&entries, Timestamp::new(0)), ["0"]);
    }
}
