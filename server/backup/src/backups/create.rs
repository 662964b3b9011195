//! One run: chooses a base, lets [`rounds`](super::rounds) copy the cluster, and writes the manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, LogPattern};

use super::Backups;
use super::copy::Copier;
use super::inventory::KnownDamage;
use super::listing::Listing;
use super::rounds::Rounds;
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog};
use crate::names::{self, MANIFESTS, marker_of, progress_of, run_of};
use crate::sealed;

/// Shortest pause between two saves of the progress. A large one is saved less often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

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

/// The logs that a run takes over from an earlier one.
struct Base {
    /// The manifest or the marker that keeps their parts from a prune.
    keeper: String,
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
        let last_number = manifests.iter().chain(damage.parts()).filter_map(|name| names::number_of(name)).max();
        let id = self.id_after(last_number.unwrap_or(0));

        let base = if options.is_full { None } else { backups.base(&header, &manifests, &damage).await? };
        let (keeper, logs) = base.map(|base| (base.keeper, base.logs)).unzip();
        let copier = Copier::new(&backups, client, &id, logs.unwrap_or_default(), options.is_fast);
        let mut run = Run { backups: &backups, client, copier: &copier, id: &id, backup_id: id.clone(), header };
        run.begin(keeper.as_deref()).await?;
        let (manifest, mut first_logs) = run.copy(options).await?;
        run.finish(&manifest, &manifests).await?;

        for log in &manifest.logs {
            first_logs.remove(&log.id);
        }
        Ok(Created {
            backup: manifest.summary(run.backup_id),
            written_bytes: copier.written_bytes(),
            deleted: first_logs.into_values().collect(),
            diverged: copier.diverged(),
            without_groups: manifest.logs_without_groups().map(str::to_owned).collect(),
        })
    }

    fn id_after(&self, number: u64) -> String {
        names::new_id(number.saturating_add(1), self.environment.clock.wall(), self.environment.random.next())
    }

    /// The intact logs of the newest run like `new` that can be read, complete or not.
    async fn base(
        &self,
        new: &Manifest,
        manifests: &BTreeSet<String>,
        damage: &KnownDamage,
    ) -> Result<Option<Base>, BackupError> {
        let is_progress = |name: &str| name == progress_of(name) && manifests.contains(&marker_of(name));
        let mut candidates = Vec::from_iter(manifests.iter().cloned());
        candidates.retain(|name| names::is_complete(name) || (names::is_ours(name) && is_progress(name)));
        names::sort_by_age(&mut candidates);
        while let Some(name) = candidates.pop() {
            let Some(Ok(base)) = self.manifest_or_problem(&name).await? else { continue };
            let is_complete = names::is_complete(&name);
            // A change of the key may have missed the last parts of a run that did not finish.
            let has_present_key = is_complete || base.key == new.key;
            if base.cluster != new.cluster || base.pattern != new.pattern || !has_present_key {
                continue;
            }
            let mut logs = base.logs;
            for log in &mut logs {
                log.reopen();
            }
            logs.retain(|log| log.all_parts().all(|part| damage.of(part).is_none()));
            return Ok(Some(Base { keeper: if is_complete { name } else { marker_of(&name) }, logs }));
        }
        Ok(None)
    }
}

struct Run<'a> {
    backups: &'a Backups,
    client: &'a Client,
    copier: &'a Copier<'a>,
    id: &'a str,
    /// The name of its complete manifest. It is its own id, unless a run that began later has made an earlier cut.
    backup_id: String,
    /// The fields that all its manifests have.
    header: Manifest,
}

impl Run<'_> {
    /// Writes the marker, which from then on keeps the parts of the base from a prune.
    async fn begin(&self, keeper: Option<&str>) -> Result<(), BackupError> {
        self.write(&marker_of(self.id), &self.progress()).await?;
        match keeper {
            Some(keeper) if !self.backups.has_manifest(keeper).await? => {
                Err(self.overtaken(&format!("the base {} was pruned", run_of(keeper))).await)
            }
            _ => Ok(()),
        }
    }

    /// Returns the manifest, and the ids and names of the logs that existed at the start.
    async fn copy(&self, options: &CreateOptions) -> Result<(Manifest, BTreeMap<u64, String>), BackupError> {
        let pattern = options.pattern.as_ref();
        let max_pause_ms = options.max_pause_ms;
        let rounds = Rounds { backups: self.backups, client: self.client, copier: self.copier, pattern, max_pause_ms };
        let copied = tokio::select! {
            biased;
            copied = rounds.run() => copied,
            error = self.keep_saving_progress() => Err(error),
        };
        let (content, first_logs) = match copied {
            // Its marker would only keep the objects of its base from a prune.
            Err(error) if self.copier.written_bytes() == 0 => return Err(self.give_up(error).await),
            copied => copied?,
        };
        let Manifest { cluster, pattern: pattern_text, key, .. } = self.header.clone();
        let mut manifest = Manifest { cluster, pattern: pattern_text, key, ..content };
        if pattern.is_none() {
            manifest.state = BackupCalls::new(self.client).export_cluster().await?.state;
        }
        Ok((manifest, first_logs))
    }

    async fn keep_saving_progress(&self) -> BackupError {
        let mut pause = PROGRESS_INTERVAL;
        loop {
            self.backups.environment.clock.sleep(pause).await;
            let progress = self.progress();
            if let Err(error) = self.write(&progress_of(self.id), &progress).await {
                return error;
            }
            pause = PROGRESS_INTERVAL + Duration::from_millis(progress.parts().count().min(600_000) as u64);
        }
    }

    /// Writes the manifest, unless another command has interfered. The store had the manifests `at_start` of the run.
    async fn finish(&mut self, manifest: &Manifest, at_start: &BTreeSet<String>) -> Result<(), BackupError> {
        let damage = self.backups.known_damage().await?;
        if let Some(error) = manifest.parts().find_map(|part| damage.of(part)) {
            return Err(self.overtaken(&format!("the store has changed meanwhile: {error}")).await);
        }
        let rivals = self.rivals(at_start).await?;
        let has_newest_cut = rivals.iter().all(|(_, created_at)| *created_at <= manifest.created_at);
        let last_number = rivals.iter().filter_map(|(id, _)| names::number_of(id)).max();
        if has_newest_cut && let Some(number) = last_number.filter(|last| names::number_of(self.id) <= Some(*last)) {
            self.backup_id = self.backups.id_after(number);
        }

        self.check_is_undisturbed().await?;
        self.write(&self.backup_id, manifest).await?;
        self.check_is_undisturbed().await?;
        self.check_order(manifest.created_at, at_start).await?;
        self.backups.delete_manifest(&progress_of(self.id)).await?;
        self.backups.delete_manifest(&marker_of(self.id)).await
    }

    /// The other backups of its cluster and pattern that have become complete during this run, with the times of their
    /// cuts. The oldest id comes first.
    async fn rivals(&self, at_start: &BTreeSet<String>) -> Result<Vec<(String, i64)>, BackupError> {
        let mut ids = self.backups.ids().await?;
        ids.retain(|id| !at_start.contains(id) && *id != self.backup_id);
        let mut rivals = Vec::new();
        for id in ids {
            if let Some(Ok(other)) = self.backups.manifest_or_problem(&id).await?
                && other.cluster == self.header.cluster
                && other.pattern == self.header.pattern
            {
                rivals.push((id, other.created_at));
            }
        }
        Ok(rivals)
    }

    /// Gives up if this backup and its rivals would have a newest id that lacks the newest records.
    async fn check_order(&self, created_at: i64, at_start: &BTreeSet<String>) -> Result<(), BackupError> {
        let rivals = self.rivals(at_start).await?;
        let Some((last_id, last_cut)) = rivals.last() else { return Ok(()) };
        let is_last = (names::number_of(&self.backup_id), &self.backup_id) > (names::number_of(last_id), last_id);
        let is_misplaced =
            if is_last { rivals.iter().any(|(_, cut)| *cut > created_at) } else { created_at > *last_cut };
        if is_misplaced {
            return Err(self.overtaken(&format!("the backup {last_id} has ended meanwhile")).await);
        }
        Ok(())
    }

    async fn check_is_undisturbed(&self) -> Result<(), BackupError> {
        if !self.backups.has_manifest(&marker_of(self.id)).await? {
            return Err(self.overtaken("a prune has taken the backup for abandoned").await);
        }
        if !self.backups.has_same_key().await? {
            return Err(self.overtaken("the key of the store has changed meanwhile").await);
        }
        Ok(())
    }

    async fn overtaken(&self, reason: &str) -> BackupError {
        self.give_up(BackupError::Overtaken(reason.to_owned())).await
    }

    /// Deletes the manifests of this run, so that no other one builds on it. Returns `reason`, or the error of the store.
    async fn give_up(&self, reason: BackupError) -> BackupError {
        for name in [self.backup_id.clone(), progress_of(self.id), marker_of(self.id)] {
            if let Err(error) = self.backups.delete_manifest(&name).await {
                return error;
            }
        }
        reason
    }

    fn progress(&self) -> Manifest {
        let updated_at = self.backups.environment.clock.wall().get();
        Manifest { logs: self.copier.logs(), updated_at, ..self.header.clone() }
    }

    async fn write(&self, name: &str, manifest: &Manifest) -> Result<(), BackupError> {
        self.backups.store.put(&format!("{MANIFESTS}/{name}"), sealed::seal(manifest)).await?;
        Ok(())
    }
}
