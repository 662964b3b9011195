//! One run: chooses a base, lists the cluster, copies its logs, and writes the manifest.
//!
//! Invariant: The offsets of groups are read before the logs, so that the records before them are in the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::v1;
use quipu_sdk::{Client, LogError, LogName, LogPattern, LogRef, LogSummary, Offset, OffsetRange, PartitionOffset};

use super::copy::Copier;
use super::{AT_ONCE, Backups, DATA, MANIFESTS, Progress, marker_of, progress_of, run_of, selects_topic};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog, SavedTopic};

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
}

/// Result of [`Backups::create`].
#[derive(Clone, Debug)]
pub struct Created {
    /// The new backup.
    pub backup: Backup,
    /// Size of all objects that the run has written.
    pub written_bytes: u64,
    /// Offsets that were appended before the run, and that the backup lacks: they wait for an open transaction.
    pub unstable: BTreeMap<LogName, OffsetRange>,
}

impl Backups {
    /// Makes a backup. Copies only what the last run for the same cluster and pattern lacks, even if that was killed.
    pub async fn create(&self, client: &Client, options: &CreateOptions) -> Result<Created, BackupError> {
        let mut manifest = Manifest {
            created_at: self.environment.clock.wall().get(),
            cluster: client.backup_calls().cluster_id().await?.get(),
            pattern: options.pattern.as_ref().map(|it| it.as_str().to_owned()).unwrap_or_default(),
            ..Manifest::default()
        };
        let id = self.new_id(manifest.created_at);
        let listed = list(client, options.pattern.as_ref(), &mut manifest).await?;
        let ends = unstable_ends(client, &listed).await?;
        let (base, logs) = if options.is_full { None } else { self.base(&manifest).await? }.unzip();
        let copier = Copier::new(self, client, &id, logs.unwrap_or_default(), options.is_fast);
        let save = |name: String| {
            let manifest =
                Manifest { logs: copier.logs(), updated_at: self.environment.clock.wall().get(), ..manifest.clone() };
            let (copier, object) = (&copier, manifest.to_object());
            async move { copier.put(&format!("{MANIFESTS}/{name}"), object).await.map(|_| manifest) }
        };
        save(marker_of(&id)).await?;
        if let Some(base) = base
            && !self.exists(&base).await?
        {
            self.delete_manifest(&marker_of(&id)).await?;
            return Err(BackupError::Overtaken(format!("the base {} was pruned", run_of(&base))));
        }

        copier.keep_only(&listed);
        let saves = async {
            let mut pause = PROGRESS_INTERVAL;
            loop {
                self.environment.clock.sleep(pause).await;
                match save(progress_of(&id)).await {
                    Ok(saved) => {
                        pause = PROGRESS_INTERVAL + Duration::from_millis(saved.parts().count().min(600_000) as u64);
                    }
                    Err(error) => return error,
                }
            }
        };
        tokio::select! {
            biased;
            copied = self.copy_all(&copier, listed) => copied?,
            error = saves => return Err(error),
        }

        let abandoned = || BackupError::Overtaken("a prune has taken the backup for abandoned".to_owned());
        if !self.exists(&marker_of(&id)).await? {
            return Err(abandoned());
        }
        let saved = save(id.clone()).await?;
        if !self.exists(&marker_of(&id)).await? {
            return self.delete_manifest(&id).await.and(Err(abandoned()));
        }
        self.delete_manifest(&progress_of(&id)).await?;
        self.delete_manifest(&marker_of(&id)).await?;
        let unstable = saved.logs.iter().filter_map(|log| {
            let (name, end) = ends.get(&log.id).filter(|(_, end)| end.get() > log.state.end)?;
            Some((name.clone(), OffsetRange::new(Offset::new(log.state.end), *end)))
        });
        Ok(Created {
            unstable: unstable.collect(),
            backup: saved.summary(id.clone()),
            written_bytes: copier.written_bytes(),
        })
    }

    async fn copy_all(&self, copier: &Copier<'_>, logs: Vec<LogSummary>) -> Result<(), BackupError> {
        let export =
            |log: LogSummary| async move { copier.export(&log).await.map(|lacking| lacking.map(|bytes| (log, bytes))) };
        let logs: Vec<_> = stream::iter(logs).map(export).buffer_unordered(AT_ONCE * AT_ONCE).try_collect().await?;
        let (logs, sizes): (Vec<LogSummary>, Vec<u64>) = logs.into_iter().flatten().unzip();
        (self.report)(Progress::Phase("copying", sizes.into_iter().sum()));
        stream::iter(logs)
            .map(|log| async move { copier.copy(&log).await.map_err(|error| error.of_log(&log.name)) })
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await
    }

    /// The logs of the newest run like `new`, and the object that keeps their parts from a prune.
    async fn base(&self, new: &Manifest) -> Result<Option<(String, Vec<SavedLog>)>, BackupError> {
        let names = self.store.list(MANIFESTS).await?;
        let is_usable =
            |name: &&String| *name == run_of(name) || (**name == progress_of(name) && names.contains(&marker_of(name)));
        let usable: Vec<String> =
            names.iter().rev().filter(|name| super::is_ours(name)).filter(is_usable).cloned().collect();
        for name in usable {
            let Some(mut base) =
                self.manifest(&name).await?.filter(|it| (it.cluster, &it.pattern) == (new.cluster, &new.pattern))
            else {
                continue;
            };
            let present = self.store.list(DATA).await?;
            base.logs.retain(|log| log.all_parts().all(|part| present.contains(&part.name)));
            return Ok(Some((if name == run_of(&name) { name } else { marker_of(&name) }, base.logs)));
        }
        Ok(None)
    }

    async fn exists(&self, name: &str) -> Result<bool, BackupError> {
        Ok(self.store.list(MANIFESTS).await?.contains(name))
    }

    /// Such as `20261230T101500123Z-5f3a9c01`.
    fn new_id(&self, now: i64) -> String {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(now.clamp(0, 1 << 47).unsigned_abs());
        let time = humantime::format_rfc3339_millis(time).to_string().replace(['-', ':', '.'], "");
        format!("{time}-{:08x}", self.environment.random.next() >> 32)
    }
}

/// Returns the name and the end of each log that has an open transaction, by its id.
async fn unstable_ends(client: &Client, logs: &[LogSummary]) -> Result<BTreeMap<u64, (LogName, Offset)>, BackupError> {
    let ask = |log: LogSummary| async move {
        match client.unstable_offsets(LogRef::new(&log.name, log.id)).await {
            Ok(offsets) if offsets.count() > 0 => Ok(Some((log.id.get(), (log.name, offsets.end())))),
            Ok(_) | Err(LogError::UnknownLog { .. }) => Ok(None),
            Err(error) => Err(BackupError::from(error).of_log(&log.name)),
        }
    };
    let logs: Vec<_> =
        logs.iter().filter(|log| log.config.transactions || log.name.as_partition().is_some()).cloned().collect();
    let ends: Vec<_> = stream::iter(logs).map(ask).buffer_unordered(AT_ONCE * AT_ONCE).try_collect().await?;
    Ok(ends.into_iter().flatten().collect())
}

/// Adds the users, groups and topics to `manifest`, and returns the logs.
async fn list(
    client: &Client,
    pattern: Option<&LogPattern>,
    manifest: &mut Manifest,
) -> Result<Vec<LogSummary>, BackupError> {
    if pattern.is_none() {
        manifest.state = client.backup_calls().export_cluster().await?.state;
    }
    let mut groups = BTreeMap::new();
    for group in client.consumer_groups().await? {
        groups.extend(
            client.describe_consumer_group(&group.group.parse()?).await?.map(|it| (group.group, it.partitions)),
        );
    }
    // Before the topics: a partition must not be taken for a plain log.
    let mut logs = client.list_logs().await?;
    let mut topics = client.list_topics().await?;
    topics.retain(|it| {
        it.config.restoring.is_none() && pattern.is_none_or(|pattern| selects_topic(pattern, &it.name, it.partitions))
    });
    let names: BTreeSet<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let is_of_topic = |log: &LogSummary| log.name.as_partition().is_some_and(|(topic, _)| names.contains(topic));
    logs.retain(|log| {
        log.config.restoring.is_none() && (is_of_topic(log) || pattern.is_none_or(|it| it.matches(&log.name)))
    });
    if let Some(pattern) = pattern.filter(|_| logs.is_empty()) {
        return Err(BackupError::Invalid(format!("no log matches {pattern}")));
    }
    for (group, partitions) in groups {
        let selected = partitions.into_iter().filter(|it| names.contains(it.topic.as_str()));
        let offsets = selected
            .filter_map(|it| Some(PartitionOffset { offset: it.offset?, topic: it.topic, partition: it.partition }))
            .collect();
        manifest.groups.push(v1::SeekConsumerGroupRequest { group, offsets });
    }
    manifest.groups.retain(|group| !group.offsets.is_empty());
    let topics = topics.into_iter().filter(|topic| !topic.is_plain_log);
    manifest.topics = topics
        .map(|it| SavedTopic {
            name: it.name.to_string(),
            partitions: it.partitions,
            config: it.config,
            properties: it.properties,
        })
        .collect();
    Ok(logs)
}
