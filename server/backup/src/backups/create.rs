//! Makes a backup: chooses an id and a base, and starts a [run](super::run).
//!
//! A *run* is one execution of [`Backups::create`]. It stores records and checkpoints in objects called *parts*. Its
//! *base* is the earlier run whose parts it reuses. While a run is unfinished, its *marker* in the store stops a prune
//! from deleting its parts.

use std::collections::BTreeSet;

use quipu_sdk::{Client, LogPattern};

use super::copy::Copier;
use super::inventory::KnownDamage;
use super::listing::Listing;
use super::rounds::Copied;
use super::run::Run;
use super::{Backups, Lookup, levels};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog};
use crate::names::{self, MANIFESTS, marker_of};

/// Options for [`Backups::create`].
#[derive(Clone, Debug, Default)]
pub struct CreateOptions {
    /// Logs and topics to back up. Default: all of them, and also the users.
    pub pattern: Option<LogPattern>,
    /// Copies everything again, so that the backup shares no object with earlier backups.
    pub is_full: bool,
    /// Reads faster from busy nodes, at the cost of slower appends on them.
    pub is_fast: bool,
    /// Longest time in ms for which the cluster may pause the commits of transactions, to get a consistent view of
    /// them. The value 0 selects the default of 50 ms. The cluster caps the pause at 800 ms.
    pub max_pause_ms: u64,
}

/// Result of [`Backups::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The new backup.
    pub backup: Backup,
    /// Size of all parts that the run has written.
    pub written_bytes: u64,
    /// Names of the logs that were deleted during the run. The backup lacks them.
    pub deleted: BTreeSet<String>,
    /// Names of the logs that no longer have the records of the last backup, for example after a rollback of all nodes.
    /// They were copied again from their start.
    pub diverged: BTreeSet<String>,
    /// Names of the logs in which the backup lacks the offsets of some groups, because the user may not see them.
    pub without_groups: BTreeSet<String>,
}

/// The copies of logs that a run takes over from an earlier one.
#[derive(Default)]
struct Base {
    /// Name of the manifest or marker that stops a prune from deleting the parts of `logs`. `None` if there is no base.
    protected_by: Option<String>,
    logs: Vec<SavedLog>,
}

impl Backups {
    /// Makes a backup.
    ///
    /// Unless `options` ask for a full backup, it is incremental: it reuses what the previous run for the same cluster
    /// and pattern has copied, even if that run was interrupted.
    pub async fn create(&self, client: &Client, options: &CreateOptions) -> Result<Created, BackupError> {
        let cluster = client.cluster_id().await?;
        levels::of_cluster(client, self.environment.levels).await?;
        // List the logs once before anything is written, so that a wrong pattern or a missing permission leaves no
        // trace in the store. A concurrent change of the topics is no error here: the run lists them again, and
        // retries.
        match Listing::read(client, options.pattern.as_ref()).await {
            Ok(_) | Err(BackupError::Overtaken(_)) => {}
            Err(error) => return Err(error),
        }
        // Unlike `self`, this handle encrypts with the store's key, which need not be the first in the key file.
        let writable = self.for_writing().await?;
        // An empty pattern stands for the whole cluster.
        let pattern = options.pattern.as_ref().map(|pattern| pattern.as_str().to_owned()).unwrap_or_default();
        let key_id = writable.store.key().0;
        let header = Manifest { cluster: cluster.get(), pattern, key: key_id, ..Manifest::default() };
        let manifests = writable.store.list(MANIFESTS).await?;
        let damage = writable.known_damage().await?;
        let last_number = names::highest_number(manifests.iter().chain(damage.parts()));
        let run_id = self.id_after(last_number.unwrap_or(0));

        let base =
            if options.is_full { Base::default() } else { writable.find_base(&header, &manifests, &damage).await? };
        let copier = Copier::new(&writable, client, &run_id, base.logs, options.is_fast);
        let mut run = Run::new(&writable, client, &copier, &run_id, header);
        run.begin(base.protected_by.as_deref()).await?;
        let Copied { mut manifest, logs_at_start } = run.copy(options.pattern.as_ref(), options.max_pause_ms).await?;
        // An upgrade may have been finalized during the copy.
        let level = levels::of_cluster(client, self.environment.levels).await?;
        manifest.level = level.get();
        level.first_release().clone_into(&mut manifest.release);
        // The backup keeps the id of the run, unless it needs a higher one to sort after a concurrent backup.
        let backup_id = run.finish(&manifest, &manifests).await?;

        let mut deleted_logs = logs_at_start;
        for log in &manifest.logs {
            deleted_logs.remove(&log.id);
        }
        Ok(Created {
            backup: manifest.summary(backup_id),
            written_bytes: copier.written_bytes(),
            deleted: deleted_logs.into_values().collect(),
            diverged: copier.diverged(),
            without_groups: manifest.logs_without_groups().map(str::to_owned).collect(),
        })
    }

    /// Returns a new id whose number follows `number`.
    pub(super) fn id_after(&self, number: u64) -> String {
        names::new_id(number.saturating_add(1), self.environment.clock.wall(), self.environment.random.next())
    }

    /// Finds the base for the run whose header is `new`. That is the newest run which meets all these conditions:
    ///
    /// - Its manifest is readable, and has the same cluster and pattern.
    /// - It is complete, or else it still has its marker and has written with the same key.
    ///
    /// Logs with a missing or damaged part are left out, so that they are copied again. The base is empty if no run
    /// fits.
    async fn find_base(
        &self,
        new: &Manifest,
        manifests: &BTreeSet<String>,
        damage: &KnownDamage,
    ) -> Result<Base, BackupError> {
        // Without its marker, nothing keeps the parts of an unfinished run from a prune.
        let is_protected_progress = |name: &str| names::is_progress(name) && manifests.contains(&marker_of(name));
        let mut candidates = Vec::from_iter(manifests.iter().cloned());
        candidates.retain(|name| names::is_complete(name) || is_protected_progress(name));
        names::sort_oldest_first(&mut candidates);

        while let Some(name) = candidates.pop() {
            let Lookup::Found(earlier) = self.look_up(&name).await? else { continue };
            let is_complete = names::is_complete(&name);
            // A change of the key re-encrypts every complete backup, but may miss the last parts of an unfinished run.
            let is_key_usable = is_complete || earlier.key == new.key;
            if !earlier.is_of_same_series(new) || !is_key_usable {
                continue;
            }
            let mut logs = earlier.logs;
            // Each copy loses its tail, which is valid only for the cut of the earlier run.
            for log in &mut logs {
                log.reopen();
            }
            logs.retain(|log| log.all_parts().all(|part| damage.problem_of(part).is_none()));
            let protected_by = if is_complete { name } else { marker_of(&name) };
            return Ok(Base { protected_by: Some(protected_by), logs });
        }
        Ok(Base::default())
    }
}
