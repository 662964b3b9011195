//! Restores a backup into a running cluster.
//!
//! ```text
//!   check names and objects ─▶ create closed logs ─▶ records, cursors, checkpoints ─▶ groups ─▶ open the logs
//! ```
//!
//! A *closed* log has the setting `restoring`, and accepts only the requests of a restore.
//!
//! All progress is stored in the cluster. Each restore has a *number*, a hash of the backup and of what is selected
//! from it. A closed log has that number as the value of `restoring`, and keeps it as `restored_by` once it is open.
//! Repeating the same command gives the same number, and so continues an interrupted restore. Any other command gets
//! another number, and finds the names taken.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::v1;
use quipu_sdk::backups::{BackupCalls, config_from_message};
use quipu_sdk::{
    Client, ClusterStatus, Digest, LogAlteration, LogConfig, LogName, LogRef, LogSummary, NodeStatus, TopicAlteration,
    TopicConfig,
};

use super::import::{Import, RestoredLogs};
use super::selection::{Plan, RestoreOptions, Selection};
use super::{AT_ONCE, Backups, Progress, levels, preconditions};
use crate::error::BackupError;
use crate::manifest::{Manifest, size};

/// Number of a group's offsets that are set in one request. Each may have 4 KiB of metadata.
const OFFSETS_AT_ONCE: usize = 256;

/// A restore whose checks have passed.
struct Prepared {
    selection: Selection,
    /// Identifies this restore in the logs that it creates. See [`number_of`].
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
        if let Some(problem) = selection.manifest.parts().find_map(|part| damage.problem_of(part)) {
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
        let closed = restore.fill(&options.prefix).await?;
        restore.set_group_offsets(&closed).await?;
        restore.open(&closed).await?;
        Ok(selection.plan())
    }

    /// Selects what to restore, and checks that the cluster can take it. Changes nothing.
    async fn prepare(&self, client: &Client, options: &RestoreOptions) -> Result<Prepared, BackupError> {
        // Each restore needs an administrator.
        BackupCalls::new(client).check_readable(None).await?;
        let mut selection = self.select(options).await?;
        let number = number_of(&selection, &options.prefix);
        let ClusterStatus { level, nodes, .. } = client.status().await?;
        levels::check_restore(&selection.manifest, level)?;
        adapt_configs(&mut selection, &nodes, number, options.replicas);
        let present = Restore::new(self, client, &selection, number).check_names().await?;
        if present.is_empty() {
            preconditions::check(client, &selection.manifest, &nodes).await?;
        } else {
            let logs = client.list_logs().await?;
            let has_closed_logs = logs.iter().any(|log| log.config.restoring == Some(number));
            if has_closed_logs {
                preconditions::check_groups_are_free(client, &selection.manifest).await?;
            }
            let note = "this restore has run before: the logs that it had opened were left unchanged";
            selection.notes.insert(note.to_owned());
        }
        Ok(Prepared { selection, number, present })
    }
}

/// Returns the number of a restore: a hash of the backup's id, the prefix, and the extent of what is selected. It is odd,
/// so that it is never 0, and has at most 52 bits.
fn number_of(selection: &Selection, prefix: &str) -> u64 {
    let mut extent = Vec::new();
    for log in &selection.manifest.logs {
        let omissions = &selection.omissions[&log.id];
        extent.push(log.id);
        extent.push(log.state.end);
        extent.push(omissions.hidden.len() as u64);
        extent.push(omissions.cursors.len() as u64);
        extent.push(log.checkpoints.len() as u64);
    }
    extent.push(selection.manifest.state.len() as u64);
    extent.push(selection.manifest.groups.len() as u64);
    let extent: Vec<u8> = extent.into_iter().flat_map(u64::to_le_bytes).collect();

    let hash = Digest::of_fields([selection.id.as_bytes(), prefix.as_bytes(), &extent].map(Some));
    let first_bytes = std::array::from_fn(|at| hash.as_bytes()[at]);
    (u64::from_le_bytes(first_bytes) >> 12) | 1
}

/// Changes the settings of the selected logs and topics for their creation: marks them as closed by the restore
/// `number`, applies `replicas` if it is given, and removes their local retention if no node has an archive store.
fn adapt_configs(selection: &mut Selection, nodes: &[NodeStatus], number: u64, replicas: Option<u32>) {
    let log_configs = selection.manifest.logs.iter_mut().map(|log| &mut log.config);
    let topic_configs = selection.manifest.topics.iter_mut().map(|topic| &mut topic.config);
    for config in log_configs.chain(topic_configs) {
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

/// The logs of a restore that are not yet open, by their names.
type ClosedLogs = BTreeMap<String, LogSummary>;

/// The steps of one restore.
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

    /// Fails if a name is taken by anything but an earlier attempt. Returns the logs and topics that such attempts have
    /// created.
    async fn check_names(&self) -> Result<BTreeSet<String>, BackupError> {
        let mut topics = self.topics();
        for topic in self.client.list_topics().await? {
            if !topic.is_plain_log {
                topics.insert(topic.name.to_string());
            }
        }
        let mut wanted = self.topics();
        for log in &self.manifest.logs {
            wanted.insert(topic_or_log(&log.name, &topics));
        }

        let mut present = BTreeSet::new();
        for log in self.client.list_logs().await? {
            let name = topic_or_log(log.name.as_str(), &topics);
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

    /// Imports the cluster's own state, and creates the closed topics and logs that are not `present` yet.
    async fn create(&self, present: &BTreeSet<String>) -> Result<(), BackupError> {
        // Only the first attempt imports the users, since some may have been deleted on purpose after it.
        let state = if present.is_empty() { self.manifest.state.clone() } else { Bytes::new() };
        let request = v1::ImportClusterRequest { state, created_at: self.manifest.created_at };
        BackupCalls::new(self.client).import_cluster(request).await?;

        for topic in &self.manifest.topics {
            if !present.contains(&topic.name) {
                let config = TopicConfig::new(topic.partitions)
                    .config(config_from_message(topic.config))
                    .properties(topic.properties.clone());
                self.client.create_topic(&topic.name.parse()?, config).await?;
            }
        }

        let topics = self.topics();
        let mut plain_logs = Vec::new();
        for log in &self.manifest.logs {
            let is_partition = topics.contains(&topic_or_log(&log.name, &topics));
            if !is_partition && !present.contains(&log.name) {
                plain_logs.push((log.name.clone(), config_from_message(log.config)));
            }
        }
        let create = |(name, config): (String, LogConfig)| async move {
            self.client.create_log(&name.parse()?, config).await?;
            Ok(())
        };
        stream::iter(plain_logs).map(create).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// Fills the logs that are still closed, and returns them.
    async fn fill(&self, prefix: &str) -> Result<ClosedLogs, BackupError> {
        let listed = self.client.list_logs().await?;
        let mut logs: BTreeMap<String, LogSummary> =
            listed.into_iter().map(|log| (log.name.to_string(), log)).collect();
        let mut restored = RestoredLogs::new();
        for saved in &self.manifest.logs {
            let Some(log) = logs.get(&saved.name) else {
                return Err(BackupError::Overtaken(format!("{} was deleted", saved.name)));
            };
            let restored_log = v1::RestoredLog { original_id: saved.id, id: log.id.get(), end: saved.state.end };
            restored.insert(saved.id, restored_log);
        }
        logs.retain(|_, log| log.config.restoring == Some(self.number));

        (self.backups.report)(Progress::Phase("restoring", size(self.manifest.parts())));
        let positions = stream::iter(0..self.manifest.logs.len());
        let imports = positions.map(|position| self.fill_log(position, &logs, &restored, prefix));
        imports.buffer_unordered(AT_ONCE / 2).try_collect::<()>().await?;
        Ok(logs)
    }

    /// Fills the log at `position` in the manifest, if it is among the `closed` ones.
    async fn fill_log(
        &self,
        position: usize,
        closed: &ClosedLogs,
        restored: &RestoredLogs,
        prefix: &str,
    ) -> Result<(), BackupError> {
        let saved = &self.manifest.logs[position];
        let Some(log) = closed.get(&saved.name) else { return Ok(()) };
        let import = Import {
            backups: self.backups,
            client: self.client,
            log: LogRef::new(&log.name, log.id),
            saved,
            omissions: &self.selection.omissions[&saved.id],
            prefix,
            lacks_group_settings: self.selection.lacks_group_settings(),
        };
        import.run(restored).await.map_err(|error| error.of_log(&log.name))
    }

    /// Sets the offsets that groups have in the `closed` logs. Logs that an earlier attempt has opened are skipped,
    /// because a group may have advanced in them since.
    async fn set_group_offsets(&self, closed: &ClosedLogs) -> Result<(), BackupError> {
        let names = self.topics_and_plain_logs(closed);
        for (group, mut offsets) in self.selection.group_offsets() {
            offsets.retain(|offset| names.contains(&offset.topic));
            for chunk in offsets.chunks(OFFSETS_AT_ONCE) {
                self.client.seek_consumer_group(&group.parse()?, chunk).await?;
            }
        }
        Ok(())
    }

    /// Opens the `closed` logs. The partitions of a topic are opened together.
    async fn open(&self, closed: &ClosedLogs) -> Result<(), BackupError> {
        let change = LogAlteration::default().restoring(None);
        let open = |name: String| async move {
            if let Some(log) = closed.get(&name) {
                self.client.alter_log(LogRef::new(&log.name, log.id), change).await?;
            } else {
                self.client.alter_topic(&name.parse()?, TopicAlteration::default().change(change)).await?;
            }
            Ok(())
        };
        let names = self.topics_and_plain_logs(closed);
        stream::iter(names).map(open).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// Returns the names of `logs`, with the name of its topic in place of each partition.
    fn topics_and_plain_logs(&self, logs: &ClosedLogs) -> BTreeSet<String> {
        let topics = self.topics();
        logs.keys().map(|name| topic_or_log(name, &topics)).collect()
    }

    async fn state_of(&self, log: LogRef<'_>) -> Result<v1::ExportLogResponse, BackupError> {
        Ok(BackupCalls::new(self.client).export_log(log, v1::ExportLogRequest::default()).await?)
    }

    fn topics(&self) -> BTreeSet<String> {
        self.manifest.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

/// Returns the name of the topic if `log` is a partition of one of `topics`. Otherwise returns `log` itself.
fn topic_or_log(log: &str, topics: &BTreeSet<String>) -> String {
    if let Ok(name) = log.parse::<LogName>()
        && let Some((topic, _)) = name.as_partition()
        && topics.contains(topic)
    {
        return topic.to_owned();
    }
    log.to_owned()
}
