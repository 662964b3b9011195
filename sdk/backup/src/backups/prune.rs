//! Deletes backups, and the objects that no other one needs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{AT_ONCE, Backups, DATA, MANIFESTS, is_ours, marker_of, progress_of, run_of};
use crate::error::BackupError;

/// Time without progress after which a run counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(6 * 3_600);

/// Number of listings after which a prune gives up, if each differs from the last.
const MAX_LISTINGS: usize = 20;

/// Result of [`Backups::prune`].
#[derive(Clone, Copy, Debug)]
pub struct Pruned {
    /// Number of deleted objects with data.
    pub objects: u64,
}

impl Backups {
    /// Deletes the backup `id`. Its data stay until the next [`prune`](Self::prune).
    pub async fn forget(&self, id: &str) -> Result<(), BackupError> {
        let mut names = self.store.list(MANIFESTS).await?;
        names.retain(|name| run_of(name) == id);
        for name in &names {
            self.delete_manifest(name).await?;
        }
        if names.is_empty() {
            return Err(BackupError::Invalid(format!("the store has no backup {id}: see `quipu backup list`")));
        }
        Ok(())
    }

    /// Deletes abandoned runs, and all data that no backup and no run needs. Deletes no data if a manifest is unreadable.
    pub async fn prune(&self) -> Result<Pruned, BackupError> {
        self.delete_abandoned().await?;
        // Listed first: the marker of a run is older than its objects.
        let mut unused = self.store.list(DATA).await?;
        let (mut read, mut last) = (BTreeSet::new(), None);
        for _ in 0..MAX_LISTINGS {
            // A listing takes time, and may miss both a marker and the manifest that replaces it.
            let mut names = self.store.list(MANIFESTS).await?;
            names.retain(|name| is_ours(name) && (name == run_of(name) || *name == marker_of(name)));
            if last.as_ref() == Some(&names) {
                let objects = unused.len() as u64;
                let delete = |name: String| async move { self.store.delete(&format!("{DATA}/{name}")).await };
                stream::iter(unused).map(delete).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
                return Ok(Pruned { objects });
            }
            unused.retain(|name| is_ours(name) && !names.contains(&marker_of(name)));
            let mut is_whole = true;
            for name in &names - &read {
                let Some(manifest) = self.manifest(&name).await? else {
                    is_whole = false;
                    continue;
                };
                for part in manifest.parts() {
                    unused.remove(&part.name);
                }
                read.insert(name);
            }
            last = is_whole.then_some(names);
        }
        Err(BackupError::Overtaken("the backups change all the time".to_owned()))
    }

    async fn delete_abandoned(&self) -> Result<(), BackupError> {
        let mut names = self.store.list(MANIFESTS).await?;
        names.retain(|name| is_ours(name) && name != run_of(name));
        for name in names {
            let marker = self.manifest(&marker_of(&name)).await?;
            let updated_at = match marker {
                Some(marker) => self.manifest(&progress_of(&name)).await?.unwrap_or(marker).updated_at,
                // A marker that is being written.
                None if name.starts_with(&marker_of(&name)) => continue,
                None => i64::MIN,
            };
            let idle = u128::try_from(self.environment.clock.wall().get().saturating_sub(updated_at));
            if idle.is_ok_and(|ms| ms > ABANDONED_AFTER.as_millis()) {
                self.delete_manifest(&name).await?;
            }
        }
        Ok(())
    }
}
