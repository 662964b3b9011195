//! Lists the backups of a store, shows their logs, and verifies their objects.
//!
//! A backup that cannot be used is listed as an [`Entry`] with a problem. It does not make the whole listing fail.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_objects::StoreError;
use quipu_sdk::{LogName, LogPattern, Offset, OffsetRange};

use super::{AT_ONCE, Backups, Lookup, Progress};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, Part, SavedLog, size};
use crate::names::{DAMAGED, DATA};

/// A backup in a store.
#[derive(Debug)]
pub struct Entry {
    /// Id of the backup.
    pub id: String,
    /// Description of the backup, or `None` if its manifest cannot be read.
    pub backup: Option<Backup>,
    /// The first problem that prevents a restore of the whole backup, if any is known.
    pub problem: Option<BackupError>,
}

/// A backup with its logs.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The backup.
    pub backup: Backup,
    /// The logs of the backup, sorted by name.
    pub logs: Vec<LogContents>,
}

/// A log in a backup, or in the plan of a restore.
#[derive(Clone, Debug)]
pub struct LogContents {
    /// Name of the log.
    pub name: String,
    /// Offsets from the start of the log to its end.
    pub offsets: OffsetRange,
    /// Size of the objects with its records and checkpoints.
    pub bytes: u64,
    /// Number of its checkpoints.
    pub checkpoints: u64,
    /// Ranges of offsets whose records had been given up with `quipu tier accept-loss`.
    pub losses: Vec<OffsetRange>,
    /// Number of offsets that a restore leaves out, because they are after its point or belong to transactions that
    /// committed after it. Always 0 outside a plan.
    pub cut_offsets: u64,
}

/// Parts that are missing, or that a verification could not read.
pub(super) struct KnownDamage {
    /// Names of all parts in the store.
    present: BTreeSet<String>,
    /// Names of the parts that a verification has noted as damaged.
    noted: BTreeSet<String>,
}

impl Backups {
    /// Lists the complete backups, the oldest first. With a `pattern`, lists only the backups that have a matching log
    /// or topic, and the backups whose manifests cannot be read.
    ///
    /// Reads no parts. A problem is one that [`verify`](Self::verify) has found, or a missing object.
    pub async fn list(&self, pattern: Option<&LogPattern>) -> Result<Vec<Entry>, BackupError> {
        let ids = self.ids().await?;
        // The parts are listed after the ids. Otherwise the parts of a backup that has just finished would seem
        // missing.
        let damage = self.known_damage().await?;
        let mut entries = Vec::new();
        for id in ids {
            let lookup = self.look_up(&id).await?;
            if let (Lookup::Found(manifest), Some(pattern)) = (&lookup, pattern)
                && !has_log(manifest, pattern)
            {
                continue;
            }
            if let Some(entry) = entry(id, lookup, |part| damage.problem_of(part)) {
                entries.push(entry);
            }
        }
        check_keys(entries)
    }

    /// The logs of the backup `id`, or of the newest one.
    pub async fn contents(&self, id: Option<&str>) -> Result<Contents, BackupError> {
        let (id, manifest) = self.find(id).await?;
        let mut logs: Vec<LogContents> = manifest.logs.iter().map(LogContents::of).collect();
        logs.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Contents { backup: manifest.summary(id), logs })
    }

    /// Reads every object of the backup `id`, or of all backups, and checks its hash.
    ///
    /// For each part that cannot be read, writes a note to the store, so that no later backup reuses the part.
    pub async fn verify(&self, id: Option<&str>) -> Result<Vec<Entry>, BackupError> {
        let mut backups = self.look_up_backups(id).await?;
        let manifests = backups.iter().filter_map(|(_, lookup)| match lookup {
            Lookup::Found(manifest) => Some(manifest),
            Lookup::Unreadable(_) | Lookup::Missing => None,
        });
        let parts = distinct_parts(manifests);
        let failures = self.read_all(&parts).await?;
        self.update_notes(&parts, &failures).await?;

        // A prune may have deleted backups meanwhile.
        let remaining = BTreeSet::from_iter(self.ids().await?);
        backups.retain(|(id, _)| remaining.contains(id));
        let problem_of = |part: &Part| failures.get(&part.name).cloned().map(BackupError::from);
        let entries = backups.into_iter().filter_map(|(id, lookup)| entry(id, lookup, problem_of));
        check_keys(entries.collect())
    }

    /// Fails unless every part of `manifest` can be read.
    pub(super) async fn verify_parts(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let parts = distinct_parts([manifest]);
        let mut failures = self.read_all(&parts).await?;
        match failures.pop_first() {
            Some((_, error)) => Err(error.into()),
            None => Ok(()),
        }
    }

    pub(super) async fn known_damage(&self) -> Result<KnownDamage, BackupError> {
        let present = self.store.list(DATA).await?;
        let noted = self.store.list(DAMAGED).await?;
        Ok(KnownDamage { present, noted })
    }

    /// Returns the id and the manifest of the backup `only`, or of all backups, the oldest first. Fails if there is none.
    async fn look_up_backups(&self, only: Option<&str>) -> Result<Vec<(String, Lookup)>, BackupError> {
        let mut ids = self.ids().await?;
        ids.retain(|id| only.is_none_or(|only| only == id));
        if ids.is_empty() {
            // This call fails with the message for a missing backup.
            self.find(only).await?;
        }
        let mut backups = Vec::new();
        for id in ids {
            let lookup = self.look_up(&id).await?;
            backups.push((id, lookup));
        }
        Ok(backups)
    }

    /// Reads all `parts`. Returns the error of each one that cannot be read, by its name. Fails if the store as a whole
    /// does, and for a part of a later release, which must not be noted as damaged.
    async fn read_all(&self, parts: &BTreeMap<String, Part>) -> Result<BTreeMap<String, StoreError>, BackupError> {
        (self.report)(Progress::Phase("verifying", size(parts.values())));
        let read = |part: Part| async move {
            let outcome = self.read(&part).await;
            (self.report)(Progress::Bytes(part.bytes));
            match outcome {
                Ok(_) => Ok(None),
                Err(error @ (StoreError::Unavailable(_) | StoreError::Config(_) | StoreError::LaterRelease(_))) => {
                    Err(error)
                }
                Err(error) => Ok(Some((part.name, error))),
            }
        };
        let parts = Vec::from_iter(parts.values().cloned());
        let failures: Vec<_> = stream::iter(parts).map(read).buffer_unordered(AT_ONCE).try_collect().await?;
        Ok(failures.into_iter().flatten().collect())
    }

    /// Notes each of the `failures` as damaged, and deletes the notes of the other parts that were `read`.
    async fn update_notes(
        &self,
        read: &BTreeMap<String, Part>,
        failures: &BTreeMap<String, StoreError>,
    ) -> Result<(), BackupError> {
        let noted = self.store.list(DAMAGED).await?;
        for name in &noted {
            if read.contains_key(name) && !failures.contains_key(name) {
                // The store may be read-only. The note then only causes a needless copy.
                let _ = self.store.delete(&format!("{DAMAGED}/{name}")).await;
            }
        }
        for (name, failure) in failures {
            if !noted.contains(name)
                && let Err(error) = self.store.put(&format!("{DAMAGED}/{name}"), Bytes::new()).await
            {
                return Err(BackupError::Invalid(format!(
                    "{failure}. The store could not note that, so make the next backup with --full: {error}"
                )));
            }
        }
        Ok(())
    }
}

impl KnownDamage {
    /// Returns the known problem of `part`, if it has one.
    pub(super) fn problem_of(&self, part: &Part) -> Option<BackupError> {
        let name = || format!("{DATA}/{}", part.name);
        if !self.present.contains(&part.name) {
            return Some(StoreError::Missing(name()).into());
        }
        self.noted.contains(&part.name).then(|| BackupError::FailedVerification(name()))
    }

    /// Names of all parts in the store.
    pub(super) fn parts(&self) -> &BTreeSet<String> {
        &self.present
    }
}

impl LogContents {
    pub(super) fn of(log: &SavedLog) -> Self {
        let start = Offset::new(log.state.start);
        Self {
            name: log.name.clone(),
            offsets: OffsetRange::new(start, Offset::new(log.state.end).max(start)),
            bytes: size(log.all_parts()),
            checkpoints: log.checkpoints.len() as u64,
            losses: log.losses(),
            cut_offsets: 0,
        }
    }
}

/// Describes the backup `id`. Returns `None` if it has been deleted.
fn entry(id: String, lookup: Lookup, problem_of: impl Fn(&Part) -> Option<BackupError>) -> Option<Entry> {
    match lookup {
        Lookup::Found(manifest) => {
            let problem = manifest.parts().find_map(problem_of);
            let backup = manifest.summary(id.clone());
            Some(Entry { id, backup: Some(backup), problem })
        }
        Lookup::Unreadable(error) => Some(Entry { id, backup: None, problem: Some(error) }),
        Lookup::Missing => None,
    }
}

/// Fails if the keys fit none of the backups. That is a mistake in the command, and no problem of a backup.
fn check_keys(mut entries: Vec<Entry>) -> Result<Vec<Entry>, BackupError> {
    let lacks_key =
        |entry: &Entry| entry.backup.is_none() && entry.problem.as_ref().is_some_and(BackupError::is_about_keys);
    if entries.iter().all(lacks_key)
        && let Some(problem) = entries.pop().and_then(|newest| newest.problem)
    {
        return Err(problem);
    }
    Ok(entries)
}

/// The parts of `manifests`, by their names.
fn distinct_parts<'a>(manifests: impl IntoIterator<Item = &'a Manifest>) -> BTreeMap<String, Part> {
    let parts = manifests.into_iter().flat_map(Manifest::parts);
    let by_name: BTreeMap<&str, &Part> = parts.map(|part| (part.name.as_str(), part)).collect();
    by_name.into_values().map(|part| (part.name.clone(), part.clone())).collect()
}

/// Returns true if a log or a topic of `manifest` matches `pattern`.
fn has_log(manifest: &Manifest, pattern: &LogPattern) -> bool {
    let logs = manifest.logs.iter().map(|log| &log.name);
    let topics = manifest.topics.iter().map(|topic| &topic.name);
    logs.chain(topics).any(|name| name.parse::<LogName>().is_ok_and(|name| pattern.matches(&name)))
}
