//! Restores a backup into a running cluster.
//!
//! ```text
//!   check names and objects ─▶ create closed logs ─▶ records, cursors, checkpoints ─▶ groups ─▶ open the logs
//! ```
//!
//! The cluster has all progress. A closed log has the id of its restore as a setting, and an opened one in its state.
//! The id follows from the backup and the options, so that the same command continues, and no other one does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::batch::{self, BatchHeader, BatchKind, Marker};
use quipu_protocol::v1;
use quipu_sdk::{
    Client, Digest, LogAlteration, LogConfig, LogName, LogRef, LogSummary, Offset, TopicAlteration, TopicConfig,
};

use super::selection::{RestoreOptions, unreadable};
use super::{AT_ONCE, Backups, Progress};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog, size};

/// Result of [`Backups::restore`].
#[derive(Clone, Debug)]
pub struct Restored {
    /// The part of the backup that the cluster has now.
    pub backup: Backup,
    /// Results that the caller may not expect, as sentences.
    pub notes: BTreeSet<String>,
}

impl Backups {
    /// Restores a backup as new logs. Creates nothing before it has read and checked every object that it needs.
    pub async fn restore(&self, client: &Client, options: &RestoreOptions) -> Result<Restored, BackupError> {
        let (id, mut manifest) = self.find(options.id.as_deref()).await?;
        self.select(&mut manifest, options).await?;
        let ends: Vec<u8> =
            manifest.logs.iter().flat_map(|log| [log.id, log.state.end]).flat_map(u64::to_le_bytes).collect();
        let hash = Digest::of_fields([id.as_bytes(), options.prefix.as_bytes(), &ends].map(Some));
        let number = u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at])) >> 12 | 1;
        let mut notes = adapt(client, &mut manifest, number, options.replicas).await?;
        let restore = Restore { backups: self, client, manifest: &manifest, number };
        let present = restore.check_names().await?;
        if !present.is_empty() {
            notes.insert("this restore has run before: the logs that it had opened were left unchanged".to_owned());
        }
        let emptied = manifest.logs.iter().find(|log| log.parts.is_empty() && log.state.bytes > 0);
        notes.extend(emptied.map(|log| format!("{} has no records before that point", log.name)));
        self.verify_parts(&manifest).await?;
        restore.create(&present).await?;
        restore.fill().await?;
        Ok(Restored { backup: manifest.summary(id), notes })
    }
}

/// Closes the logs of `manifest`, and removes a local retention for which the cluster lacks a store.
async fn adapt(
    client: &Client,
    manifest: &mut Manifest,
    number: u64,
    replicas: Option<u32>,
) -> Result<BTreeSet<String>, BackupError> {
    let (nodes, mut notes) = (client.status().await?.nodes, BTreeSet::new());
    for config in
        manifest.logs.iter_mut().map(|it| &mut it.config).chain(manifest.topics.iter_mut().map(|it| &mut it.config))
    {
        config.restoring = Some(number);
        config.replicas = replicas.or(config.replicas);
        if config.is_tiered() && !nodes.iter().any(|node| node.archive.has_store) {
            notes.insert("logs have no local retention any more: the nodes have no archive.store".to_owned());
            *config = LogConfig { local_retention_bytes: None, local_retention_ms: None, ..*config };
        }
    }
    Ok(notes)
}

struct Restore<'a> {
    backups: &'a Backups,
    client: &'a Client,
    manifest: &'a Manifest,
    number: u64,
}

impl Restore<'_> {
    /// Returns the logs and topics that an earlier attempt has created.
    async fn check_names(&self) -> Result<BTreeSet<String>, BackupError> {
        let topics: BTreeSet<String> = self
            .client
            .list_topics()
            .await?
            .into_iter()
            .filter(|it| !it.is_plain_log)
            .map(|it| it.name.to_string())
            .chain(self.topics())
            .collect();
        let wanted: BTreeSet<String> =
            self.manifest.logs.iter().map(|log| owner(&log.name, &topics)).chain(self.topics()).collect();
        let mut present = BTreeSet::new();
        for log in self.client.list_logs().await? {
            let name = owner(log.name.as_str(), &topics);
            if !wanted.contains(&name) || present.contains(&name) {
                continue;
            }
            let restored_by = match log.config.restoring {
                Some(number) => number,
                None => self.client.backup_calls().export_log(LogRef::new(&log.name, log.id)).await?.restored_by,
            };
            if restored_by != self.number {
                return Err(BackupError::Exists(name));
            }
            present.insert(name);
        }
        Ok(present)
    }

    async fn create(&self, present: &BTreeSet<String>) -> Result<(), BackupError> {
        let Manifest { state, created_at, topics, logs, .. } = self.manifest;
        // Only once: users may have been deleted since an earlier attempt.
        let state = if present.is_empty() { state.clone() } else { Bytes::new() };
        self.client.backup_calls().import_cluster(v1::ImportClusterRequest { state, created_at: *created_at }).await?;
        for topic in topics {
            if !present.contains(&topic.name) {
                let config = TopicConfig {
                    partitions: topic.partitions,
                    config: topic.config,
                    properties: topic.properties.clone(),
                };
                self.client.create_topic(&topic.name.parse()?, config).await?;
            }
        }
        let topics = self.topics();
        let plain: Vec<_> = logs
            .iter()
            .filter(|it| !present.contains(&it.name) && !topics.contains(&owner(&it.name, &topics)))
            .map(|it| (it.name.clone(), it.config))
            .collect();
        let create = |(name, config): (String, LogConfig)| async move {
            Ok(self.client.create_log(&name.parse()?, config).await.map(drop)?)
        };
        stream::iter(plain).map(create).buffer_unordered(AT_ONCE).try_collect().await
    }

    async fn fill(&self) -> Result<(), BackupError> {
        let mut logs: BTreeMap<String, LogSummary> =
            self.client.list_logs().await?.into_iter().map(|log| (log.name.to_string(), log)).collect();
        let mut ids = BTreeMap::new();
        for saved in &self.manifest.logs {
            let log =
                logs.get(&saved.name).ok_or_else(|| BackupError::Overtaken(format!("{} was deleted", saved.name)))?;
            ids.insert(saved.id, v1::RestoredLog { original_id: saved.id, id: log.id.get(), end: saved.state.end });
        }
        logs.retain(|_, log| log.config.restoring == Some(self.number));
        (self.backups.report)(Progress::Phase("restoring", size(self.manifest.parts())));
        let (logs, ids) = (&logs, &ids);
        let fill = |position: usize| async move {
            let saved = &self.manifest.logs[position];
            let Some(log) = logs.get(&saved.name) else { return Ok(()) };
            self.fill_log(LogRef::new(&log.name, log.id), saved, ids).await.map_err(|error| error.of_log(&log.name))
        };
        stream::iter(0..self.manifest.logs.len()).map(fill).buffer_unordered(AT_ONCE / 2).try_collect::<()>().await?;

        let topics = self.topics();
        let closed: BTreeSet<String> = logs.keys().map(|name| owner(name, &topics)).collect();
        for v1::SeekConsumerGroupRequest { group, mut offsets } in self.manifest.groups.clone() {
            offsets.retain(|it| closed.contains(&it.topic));
            if !offsets.is_empty() {
                self.client.seek_consumer_group(&group.parse()?, &offsets).await?;
            }
        }
        let change = LogAlteration { restoring: Some(None), ..LogAlteration::default() };
        let open = |name: String| async move {
            match logs.get(&name) {
                Some(log) => drop(self.client.alter_log(LogRef::new(&log.name, log.id), change).await?),
                None => drop(
                    self.client
                        .alter_topic(&name.parse()?, TopicAlteration { change, ..TopicAlteration::default() })
                        .await?,
                ),
            }
            Ok(())
        };
        stream::iter(closed).map(open).buffer_unordered(AT_ONCE).try_collect().await
    }

    async fn fill_log(
        &self,
        log: LogRef<'_>,
        saved: &SavedLog,
        ids: &BTreeMap<u64, v1::RestoredLog>,
    ) -> Result<(), BackupError> {
        let (calls, report) = (self.client.backup_calls(), &self.backups.report);
        let v1::ExportLogResponse { mut end, checkpoints, .. } = calls.export_log(log).await?;
        let request = |expected_end, batches| v1::ImportRecordsRequest {
            expected_end,
            batches,
            start: saved.state.start,
            gaps_end: saved.gaps_end,
            ..Default::default()
        };
        for part in &saved.parts {
            if end < part.end.min(saved.state.end) {
                let batches =
                    within(self.backups.read(part).await?, saved.state.start..saved.state.end).map_err(unreadable)?;
                end = calls.import_records(log, request(end, batches)).await?.end;
            }
            report(Progress::Bytes(part.bytes));
        }
        if end < saved.state.start {
            end = calls.import_records(log, request(end, Bytes::new())).await?.end;
        }
        if end != saved.state.end {
            return Err(BackupError::Overtaken(format!(
                "{} ends at {end}, and not at {}",
                saved.name, saved.state.end
            )));
        }
        let cursor_logs = saved.state.cursor_logs.iter().filter_map(|id| ids.get(id)).copied().collect();
        calls
            .import_log(
                log,
                v1::ImportLogRequest { state: saved.state.state.clone(), cursor_logs, ..Default::default() },
            )
            .await?;
        let is_there = |it: &crate::manifest::SavedCheckpoint| {
            checkpoints.last().is_some_and(|last| (last.offset, last.bytes) == (it.offset, size(&it.parts)))
        };
        let done = saved.checkpoints.iter().position(is_there).map_or(0, |last| last + 1);
        for checkpoint in &saved.checkpoints[done..] {
            let mut upload = self.client.checkpoints(log).upload(Offset::new(checkpoint.offset)).await?;
            for part in &checkpoint.parts {
                upload.write(&self.backups.read(part).await?).await?;
                report(Progress::Bytes(part.bytes));
            }
            upload.finish().await?;
        }
        Ok(())
    }

    fn topics(&self) -> BTreeSet<String> {
        self.manifest.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

/// The one of `topics` of which `log` is a partition, or else `log`.
fn owner(log: &str, topics: &BTreeSet<String>) -> String {
    let name = log.parse::<LogName>().ok();
    name.as_ref()
        .and_then(LogName::as_partition)
        .map(|(topic, _)| topic)
        .filter(|topic| topics.contains(*topic))
        .unwrap_or(log)
        .to_owned()
}

/// The `batches` that have some of `offsets`, without the records after these.
fn within(batches: Bytes, offsets: Range<u64>) -> Result<Bytes, batch::BatchError> {
    let mut kept = Vec::new();
    for batch in batch::split(batches) {
        match batch? {
            (header, _) if header.end().get() <= offsets.start => {}
            (header, batch) if header.end().get() <= offsets.end => kept.push(batch),
            (header, _) if header.base_offset.get() >= offsets.end => {}
            (header, _) if header.kind == BatchKind::Control => {
                let span = (offsets.end - header.base_offset.get()).try_into().unwrap_or(header.span);
                kept.push(Marker::in_place_of(&BatchHeader { span, ..header }));
            }
            (_, batch) => kept.extend(batch::retain(&batch, |record| record.offset.get() < offsets.end)?),
        }
    }
    Ok(kept.concat().into())
}
