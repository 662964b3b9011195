//! One run, which writes one backup while other commands may use the store.
//!
//! 1. Begin: write the marker, which keeps the parts of the run and of its base from a prune.
//! 2. Copy: let [`rounds`](super::rounds) copy the cluster, and save the progress meanwhile.
//! 3. Finish: write the manifest, check that no other command has interfered, and delete the progress and the marker.
//!
//! A run that another command has disturbed deletes its manifests, so that no later run builds on it.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, LogPattern};

use super::copy::Copier;
use super::rounds::{Copied, Rounds};
use super::{Backups, Lookup};
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::names::{MANIFESTS, highest_number, marker_of, number_of, progress_of, run_of};
use crate::sealed;

/// Shortest pause between two saves of the progress. Each part adds a millisecond, since it makes the progress larger.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Most milliseconds that parts add to that pause.
const MAX_ADDED_PAUSE_MS: usize = 600_000;

/// The state of one run.
pub(super) struct Run<'a> {
    backups: &'a Backups,
    client: &'a Client,
    copier: &'a Copier<'a>,
    id: &'a str,
    /// Id of the resulting backup. It equals `id`, unless a run that began later has finished with an earlier cut. This
    /// backup then gets a higher id, so that it sorts last.
    backup_id: String,
    /// The fields that the marker, the progress and the final manifest share: cluster, pattern and key.
    header: Manifest,
}

/// Another backup of the same cluster and pattern that has become complete during a run.
struct Rival {
    id: String,
    /// Time of its cut.
    created_at: i64,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        backups: &'a Backups,
        client: &'a Client,
        copier: &'a Copier<'a>,
        id: &'a str,
        header: Manifest,
    ) -> Self {
        Self { backups, client, copier, id, backup_id: id.to_owned(), header }
    }

    /// Writes the marker, which from now on protects the parts of the base from a prune.
    ///
    /// `protected_by` names the manifest or marker that has protected them so far. If that is gone, a prune may already
    /// have deleted them, and the run fails.
    pub(super) async fn begin(&self, protected_by: Option<&str>) -> Result<(), BackupError> {
        self.write(&marker_of(self.id), &self.progress()).await?;
        if let Some(protected_by) = protected_by
            && !self.backups.has_manifest(protected_by).await?
        {
            return Err(self.give_up_as_overtaken(&format!("the base {} was pruned", run_of(protected_by))).await);
        }
        Ok(())
    }

    /// Copies the logs, and also the cluster's own state if there is no pattern.
    pub(super) async fn copy(&self, pattern: Option<&LogPattern>, max_pause_ms: u64) -> Result<Copied, BackupError> {
        let rounds = Rounds { backups: self.backups, client: self.client, copier: self.copier, pattern, max_pause_ms };
        let outcome = tokio::select! {
            biased;
            outcome = rounds.run() => outcome,
            error = self.keep_saving_progress() => Err(error),
        };
        let mut copied = match outcome {
            Ok(copied) => copied,
            // The run has no parts of its own. Its marker would only keep those of its base from a prune.
            Err(error) if self.copier.written_bytes() == 0 => return Err(self.give_up(error).await),
            Err(error) => return Err(error),
        };

        copied.manifest.cluster = self.header.cluster;
        copied.manifest.pattern.clone_from(&self.header.pattern);
        copied.manifest.key = self.header.key;
        if pattern.is_none() {
            copied.manifest.state = BackupCalls::new(self.client).export_cluster().await?.state;
        }
        Ok(copied)
    }

    /// Writes the manifest, and returns the id of the backup. Fails if another command has interfered. `at_start` has
    /// the names of the manifests that were in the store when the run began.
    pub(super) async fn finish(
        &mut self,
        manifest: &Manifest,
        at_start: &BTreeSet<String>,
    ) -> Result<String, BackupError> {
        let damage = self.backups.known_damage().await?;
        if let Some(error) = manifest.parts().find_map(|part| damage.problem_of(part)) {
            return Err(self.give_up_as_overtaken(&format!("the store has changed meanwhile: {error}")).await);
        }
        let rivals = self.rivals(at_start).await?;
        if let Some(number) = number_to_pass(self.id, manifest.created_at, &rivals) {
            self.backup_id = self.backups.id_after(number);
        }

        self.check_is_undisturbed().await?;
        self.write(&self.backup_id, manifest).await?;
        // A prune or a change of the key may have begun between the check and the write.
        self.check_is_undisturbed().await?;
        self.check_order(manifest.created_at, at_start).await?;

        self.backups.delete_manifest(&progress_of(self.id)).await?;
        self.backups.delete_manifest(&marker_of(self.id)).await?;
        Ok(self.backup_id.clone())
    }

    /// Saves the progress again and again. Returns only if the store fails.
    async fn keep_saving_progress(&self) -> BackupError {
        let mut pause = PROGRESS_INTERVAL;
        loop {
            self.backups.environment.clock.sleep(pause).await;
            let progress = self.progress();
            if let Err(error) = self.write(&progress_of(self.id), &progress).await {
                return error;
            }
            let added_ms = progress.parts().count().min(MAX_ADDED_PAUSE_MS);
            pause = PROGRESS_INTERVAL + Duration::from_millis(added_ms as u64);
        }
    }

    /// Returns the rivals of this run, sorted by their ids.
    async fn rivals(&self, at_start: &BTreeSet<String>) -> Result<Vec<Rival>, BackupError> {
        let mut ids = self.backups.ids().await?;
        ids.retain(|id| !at_start.contains(id) && *id != self.backup_id);
        let mut rivals = Vec::new();
        for id in ids {
            if let Lookup::Found(other) = self.backups.look_up(&id).await?
                && other.is_of_same_series(&self.header)
            {
                rivals.push(Rival { id, created_at: other.created_at });
            }
        }
        Ok(rivals)
    }

    /// Gives up if the order of the ids contradicts the order of the cuts. A restore chooses the last id by default, so
    /// that backup must have the newest records.
    async fn check_order(&self, created_at: i64, at_start: &BTreeSet<String>) -> Result<(), BackupError> {
        let rivals = self.rivals(at_start).await?;
        if let Some(last) = rivals.last()
            && is_misplaced(&self.backup_id, created_at, &rivals)
        {
            return Err(self.give_up_as_overtaken(&format!("the backup {} has ended meanwhile", last.id)).await);
        }
        Ok(())
    }

    /// Gives up if a prune has deleted the marker of this run, or if the key of the store has changed.
    async fn check_is_undisturbed(&self) -> Result<(), BackupError> {
        if !self.backups.has_manifest(&marker_of(self.id)).await? {
            return Err(self.give_up_as_overtaken("a prune has taken the backup for abandoned").await);
        }
        if !self.backups.has_same_key().await? {
            return Err(self.give_up_as_overtaken("the key of the store has changed meanwhile").await);
        }
        Ok(())
    }

    /// Gives up with [`BackupError::Overtaken`].
    async fn give_up_as_overtaken(&self, reason: &str) -> BackupError {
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

    /// Returns a manifest with the parts that the run has so far.
    fn progress(&self) -> Manifest {
        let updated_at = self.backups.environment.clock.wall().get();
        Manifest { logs: self.copier.logs(), updated_at, ..self.header.clone() }
    }

    async fn write(&self, name: &str, manifest: &Manifest) -> Result<(), BackupError> {
        self.backups.store.put(&format!("{MANIFESTS}/{name}"), sealed::seal(manifest)).await?;
        Ok(())
    }
}

/// Returns the highest number of the `rivals`, if the run `id` has the newest cut but not the highest number. A restore
/// chooses the last id by default, so the backup then needs a new id after that number.
fn number_to_pass(id: &str, created_at: i64, rivals: &[Rival]) -> Option<u64> {
    let highest = highest_number(rivals.iter().map(|rival| &rival.id))?;
    let has_newest_cut = rivals.iter().all(|rival| rival.created_at <= created_at);
    let has_highest_number = number_of(id) > Some(highest);
    (has_newest_cut && !has_highest_number).then_some(highest)
}

/// Returns true if the backup `id` sorts last although a rival has a newer cut, or before the last rival although its own
/// cut is newer. The `rivals` are sorted by their ids.
fn is_misplaced(id: &str, created_at: i64, rivals: &[Rival]) -> bool {
    let Some(last) = rivals.last() else { return false };
    let sorts_last = (number_of(id), id) > (number_of(&last.id), last.id.as_str());
    if sorts_last { rivals.iter().any(|rival| rival.created_at > created_at) } else { created_at > last.created_at }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::Timestamp;

    use super::*;
    use crate::names::new_id;

    fn id(number: u64) -> String {
        new_id(number, Timestamp::new(0), 0)
    }

    fn rival(number: u64, created_at: i64) -> Rival {
        Rival { id: id(number), created_at }
    }

    #[test]
    fn newest_cut_gets_a_number_after_all_rivals() {
        let rivals = [rival(6, 100), rival(7, 200)];
        assert_eq!(number_to_pass(&id(5), 300, &rivals), Some(7));
        assert_eq!(number_to_pass(&id(7), 300, &rivals), Some(7), "an equal number does not sort last for certain");
        assert_eq!(number_to_pass(&id(8), 300, &rivals), None);
        assert_eq!(number_to_pass(&id(5), 150, &rivals), None, "a rival has a newer cut");
    }

    #[test]
    fn last_id_must_have_the_newest_cut() {
        let rivals = [rival(6, 100), rival(7, 200)];
        assert!(!is_misplaced(&id(8), 200, &rivals));
        assert!(is_misplaced(&id(8), 199, &rivals));
        assert!(!is_misplaced(&id(5), 200, &rivals));
        assert!(is_misplaced(&id(5), 201, &rivals));
    }
}
