//! Makes a backup: chooses an id and a base, and starts a [run](super::run).

use std::collections::BTreeSet;

use quipu_sdk::{Client, LogPattern};

use super::copy::Copier;
use super::inventory::KnownDamage;
use super::listing::Listing;
use super::rounds::Copied;
use super::run::Run;
use super::{Backups, Lookup};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog};
use crate::names::{self, MANIFESTS, marker_of, progress_of};

/// Content of a new backup.
#[derive(Clone, Debug, Default)]
pub struct CreateOptions {
    /// Its logs and topics. Default: all of them, and the users.
    pub pattern: Option<LogPattern>,
    /// Shares no object with earlier backups.
    pub is_full: bool,
    /// Reads from busy nodes as fast as a resync session, which delays their appends.
    pub is_fast: bool,
    /// Longest time for which the commits of transactions wait, up to 800 ms. 0 for 50 ms.
    pub max_pause_ms: u64,
}

/// Result of [`Backups::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The new backup.
    pub backup: Backup,
    /// Size of all parts that the run has written.
    pub written_bytes: u64,
    /// Logs that were deleted during the run. The backup lacks them.
    pub deleted: BTreeSet<String>,
    /// Logs that no longer have the records of the last backup, as after a rollback of all nodes. They were copied again.
    pub diverged: BTreeSet<String>,
    /// Logs in which groups have offsets that the user may not see. The backup lacks these offsets.
    pub without_groups: BTreeSet<String>,
}

/// The copies of logs that a run takes over from an earlier one.
#[derive(Default)]
struct Base {
    /// Name of the manifest or the marker that keeps their parts from a prune; `None` if there is no such run.
    keeper: Option<String>,
    logs: Vec<SavedLog>,
}

impl Backups {
    /// Makes a backup. Copies only what the last run for the same cluster and pattern lacks, even if that was killed.
    pub async fn create(&self, client: &Client, options: &CreateOptions) -> Result<Created, BackupError> {
        let cluster = client.cluster_id().await?;
        // A wrong pattern or a missing permission leaves no trace in the store.
        match Listing::read(client, options.pattern.as_ref()).await {
            Ok(_) | Err(BackupError::Overtaken(_)) => {}
            Err(error) => return Err(error),
        }
        let backups = self.for_writing().await?;
        let header = Manifest {
            cluster: cluster.get(),
            pattern: options.pattern.as_ref().map(|pattern| pattern.as_str().to_owned()).unwrap_or_default(),
            key: backups.store.key().0,
            ..Manifest::default()
        };
        let manifests = backups.store.list(MANIFESTS).await?;
        let damage = backups.known_damage().await?;
        let last_number = names::highest_number(manifests.iter().chain(damage.parts()));
        let id = self.id_after(last_number.unwrap_or(0));

        let base = if options.is_full { Base::default() } else { backups.base(&header, &manifests, &damage).await? };
        let copier = Copier::new(&backups, client, &id, base.logs, options.is_fast);
        let mut run = Run::new(&backups, client, &copier, &id, header);
        run.begin(base.keeper.as_deref()).await?;
        let Copied { manifest, mut first_logs } = run.copy(options).await?;
        let backup_id = run.finish(&manifest, &manifests).await?;

        for log in &manifest.logs {
            first_logs.remove(&log.id);
        }
        Ok(Created {
            backup: manifest.summary(backup_id),
            written_bytes: copier.written_bytes(),
            deleted: first_logs.into_values().collect(),
            diverged: copier.diverged(),
            without_groups: manifest.logs_without_groups().map(str::to_owned).collect(),
        })
    }

    /// Returns a new id whose number follows `number`.
    pub(super) fn id_after(&self, number: u64) -> String {
        names::new_id(number.saturating_add(1), self.environment.clock.wall(), self.environment.random.next())
    }

    /// Returns the intact copies of the newest readable run with the cluster and the pattern of `new`, complete or not.
    async fn base(
        &self,
        new: &Manifest,
        manifests: &BTreeSet<String>,
        damage: &KnownDamage,
    ) -> Result<Base, BackupError> {
        // Without its marker, nothing keeps the parts of an unfinished run from a prune.
        let is_kept_progress =
            |name: &str| names::is_ours(name) && name == progress_of(name) && manifests.contains(&marker_of(name));
        let mut candidates = Vec::from_iter(manifests.iter().cloned());
        candidates.retain(|name| names::is_complete(name) || is_kept_progress(name));
        names::sort_by_age(&mut candidates);

        while let Some(name) = candidates.pop() {
            let Lookup::Found(earlier) = self.look_up(&name).await? else { continue };
            let is_complete = names::is_complete(&name);
            // A change of the key may have missed the last parts of a run that did not finish.
            let has_present_key = is_complete || earlier.key == new.key;
            if !earlier.is_of_same_series(new) || !has_present_key {
                continue;
            }
            let mut logs = earlier.logs;
            for log in &mut logs {
                log.reopen();
            }
            logs.retain(|log| log.all_parts().all(|part| damage.of(part).is_none()));
            let keeper = if is_complete { name } else { marker_of(&name) };
            return Ok(Base { keeper: Some(keeper), logs });
        }
        Ok(Base::default())
    }
}
