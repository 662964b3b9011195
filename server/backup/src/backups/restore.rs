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
use quipu_sdk::backups::{BackupCalls, config_from_message};
use quipu_sdk::{
    Client, Digest, LogAlteration, LogConfig, LogName, LogRef, LogSummary, NodeStatus, Offset, TopicAlteration,
    TopicConfig,
};

use super::selection::{Plan, RestoreOptions, Selection};
use super::{AT_ONCE, Backups, Progress, preconditions};
use crate::error::BackupError;
use crate::manifest::{Manifest, SavedCheckpoint, SavedLog, size};
use crate::records::{Records, invalid_batch};

/// Number of a group's offsets that are set in one request. Each may have 4 KiB of metadata.
const OFFSETS_AT_ONCE: usize = 256;

/// A restore whose checks have passed.
struct Prepared {
    selection: Selection,
    number: u64,
    /// The logs and topics that an earlier attempt has created.
    present: BTreeSet<String>,
}

impl Backups {
    /// Makes the checks of a restore, and returns what it would do. Changes nothing. It reads only the objects that it
    /// needs to find the point, and checks that the others exist.
    pub async fn plan(&self, client: &Client, options: &RestoreOptions) -> Result<Plan, BackupError> {
        let Prepared { selection, .. } = self.prepare(client, options).await?;
        let damage = self.known_damage().await?;
        if let Some(problem) = selection.manifest.parts().find_map(|part| damage.of(part)) {
            return Err(problem);
        }
        Ok(selection.plan())
    }

    /// Restores a backup as new logs. Creates nothing before it has read and checked every object that it needs.
    pub async fn restore(&self, client: &Client, options: &RestoreOptions) -> Result<Plan, BackupError> {
        let Prepared { selection, number, present } = self.prepare(client, options).await?;
        self.verify_parts(&selection.manifest).await?;
        let restore = Restore::new(self, client, &selection, number);
        restore.create(&present).await?;
        restore.fill().await?;
        Ok(selection.plan())
    }

    async fn prepare(&self, client: &Client, options: &RestoreOptions) -> Result<Prepared, BackupError> {
        // Each restore needs an administrator.
        BackupCalls::new(client).check_readable(None).await?;
        let mut selection = self.select(options).await?;
        let number = number_of(&selection, &options.prefix);
        let nodes = client.status().await?.nodes;
        adapt(&mut selection, &nodes, number, options.replicas);
        let present = Restore::new(self, client, &selection, number).check_names().await?;
        if present.is_empty() {
            preconditions::check(client, &selection.manifest, &nodes).await?;
        } else {
            if client.list_logs().await?.iter().any(|log| log.config.restoring == Some(number)) {
                preconditions::check_groups_are_free(client, &selection.manifest).await?;
            }
            let note = "this restore has run before: the logs that it had opened were left unchanged";
            selection.notes.insert(note.to_owned());
        }
        Ok(Prepared { selection, number, present })
    }
}

/// The id of a restore. It is odd, and has at most 52 bits.
fn number_of(selection: &Selection, prefix: &str) -> u64 {
    let mut extents = Vec::new();
    for log in &selection.manifest.logs {
        let cut = &selection.cuts[&log.id];
        let counts = [cut.hidden.len(), cut.omitted_cursors.len(), log.checkpoints.len()].map(|count| count as u64);
        extents.extend([log.id, log.state.end].into_iter().chain(counts).flat_map(u64::to_le_bytes));
    }
    let Manifest { state, groups, .. } = &selection.manifest;
    extents.extend([state.len(), groups.len()].into_iter().flat_map(|count| (count as u64).to_le_bytes()));
    let hash = Digest::of_fields([selection.id.as_bytes(), prefix.as_bytes(), &extents].map(Some));
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at])) >> 12 | 1
}

/// Closes the logs of `selection`, and removes a local retention for which the cluster lacks a store.
fn adapt(selection: &mut Selection, nodes: &[NodeStatus], number: u64, replicas: Option<u32>) {
    let of_logs = selection.manifest.logs.iter_mut().map(|log| &mut log.config);
    let of_topics = selection.manifest.topics.iter_mut().map(|topic| &mut topic.config);
    for config in of_logs.chain(of_topics) {
        config.restoring = Some(number);
        config.replicas = replicas.or(config.replicas);
        if config.is_tiered() && !nodes.iter().any(|node| node.archive.has_store) {
            let note = "logs have no local retention any more: the nodes have no archive.store";
            selection.notes.insert(note.to_owned());
            config.local_retention_bytes = None;
            config.local_retention_ms = None;
        }
    }
}

struct Restore<'a> {
    backups: &'a Backups,
    client: &'a Client,
    selection: &'a Selection,
    manifest: &'a Manifest,
    number: u64,
}

impl<'a> Restore<'a> {
    fn new(backups: &'a Backups, client: &'a Client, selection: &'a Selection, number: u64) -> Self {
        Self { backups, client, selection, manifest: &selection.manifest, number }
    }

    /// Returns the logs and topics that an earlier attempt has created.
    async fn check_names(&self) -> Result<BTreeSet<String>, BackupError> {
        let topics: BTreeSet<String> = self
            .client
            .list_topics()
            .await?
            .into_iter()
            .filter(|topic| !topic.is_plain_log)
            .map(|topic| topic.name.to_string())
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
                None => self.state_of(LogRef::new(&log.name, log.id)).await?.restored_by,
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
        BackupCalls::new(self.client)
            .import_cluster(v1::ImportClusterRequest { state, created_at: *created_at })
            .await?;
        for topic in topics {
            if !present.contains(&topic.name) {
                let config = TopicConfig::new(topic.partitions)
                    .config(config_from_message(topic.config))
                    .properties(topic.properties.clone());
                self.client.create_topic(&topic.name.parse()?, config).await?;
            }
        }
        let topics = self.topics();
        let plain: Vec<_> = logs
            .iter()
            .filter(|log| !present.contains(&log.name) && !topics.contains(&owner(&log.name, &topics)))
            .map(|log| (log.name.clone(), config_from_message(log.config)))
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
        for (group, mut offsets) in self.selection.group_offsets() {
            offsets.retain(|offset| closed.contains(&offset.topic));
            for some in offsets.chunks(OFFSETS_AT_ONCE) {
                self.client.seek_consumer_group(&group.parse()?, some).await?;
            }
        }
        let change = LogAlteration::default().restoring(None);
        let open = |name: String| async move {
            match logs.get(&name) {
                Some(log) => drop(self.client.alter_log(LogRef::new(&log.name, log.id), change).await?),
                None => drop(self.client.alter_topic(&name.parse()?, TopicAlteration::default().change(change)).await?),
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
        let calls = BackupCalls::new(self.client);
        let report = &self.backups.report;
        let v1::ExportLogResponse { mut end, checkpoints, .. } = self.state_of(log).await?;
        let cut = &self.selection.cuts[&saved.id];
        let request = |expected_end, batches| v1::ImportRecordsRequest {
            expected_end,
            batches,
            start: saved.state.start,
            gaps_end: saved.gaps_end,
            ..Default::default()
        };
        for part in &saved.parts {
            if end < part.end.min(saved.state.end) {
                let records = self.backups.read_records(part).await?;
                let max_bytes = saved.config.max_batch_bytes.unwrap_or_default() as usize;
                let batches = within(&records, saved.state.start..saved.state.end, &cut.hidden, max_bytes)?;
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
        let cursor_logs: BTreeSet<u64> = saved.state.cursors.iter().map(|cursor| cursor.of).collect();
        let import = v1::ImportLogRequest {
            state: saved.state.state.clone(),
            cursor_logs: cursor_logs.iter().filter_map(|id| ids.get(id)).copied().collect(),
            omitted_cursors: cut.omitted_cursors.clone(),
            owner: saved.state.owner.clone(),
            ..Default::default()
        };
        calls.import_log(log, import).await?;
        let is_there = |checkpoint: &SavedCheckpoint| {
            checkpoints
                .last()
                .is_some_and(|last| last.offset == checkpoint.offset && last.bytes == size(&checkpoint.parts))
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

    async fn state_of(&self, log: LogRef<'_>) -> Result<v1::ExportLogResponse, BackupError> {
        Ok(BackupCalls::new(self.client).export_log(log, v1::ExportLogRequest::default()).await?)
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

/// The batches of `records` that have some of `offsets`, without the records after these. Markers replace those whose
/// base offsets are `hidden`. A batch that is cut has at most `max_bytes`.
fn within(
    records: &Records,
    offsets: Range<u64>,
    hidden: &BTreeMap<u64, u64>,
    max_bytes: usize,
) -> Result<Bytes, BackupError> {
    let mut kept = Vec::new();
    for (header, batch) in records.split()? {
        let base = header.base_offset.get();
        let end = header.end().get();
        if end <= offsets.start || base >= offsets.end {
            continue;
        }
        if hidden.contains_key(&base) || (header.kind == BatchKind::Control && end > offsets.end) {
            let span = header.span.min((offsets.end - base).try_into().unwrap_or(u32::MAX));
            if Marker::is_loss(&batch) {
                kept.push(Marker::for_loss(header.base_offset, span, header.max_timestamp));
            } else {
                kept.push(Marker::in_place_of(&BatchHeader { span, ..header }));
            }
        } else if end > offsets.end {
            let before_end = batch::retain(&batch, max_bytes, |record| record.offset.get() < offsets.end);
            kept.extend(before_end.map_err(invalid_batch)?);
        } else {
            kept.push(batch);
        }
    }
    Ok(kept.concat().into())
}
