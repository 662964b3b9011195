//! Reduces a backup to the logs, the names and the point that a restore asks for.
//!
//! A backup has only the last state of each cursor and of each group's offsets. One that has changed after the point
//! cannot be restored as of that point. The restore then refuses, unless its options say to omit such state.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1;
use quipu_sdk::{ConsumerGroupId, LogName, LogPattern, PartitionOffset, TopicName};

use super::inventory::LogContents;
use super::point::{LogAtPoint, Point};
use super::{Backups, selects_topic};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog};

/// The part of a backup to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Id of the backup. Default: the newest one.
    pub id: Option<String>,
    /// Logs and topics, by their names in the backup. Default: all.
    pub pattern: Option<LogPattern>,
    /// Text before the name of each log, topic and consumer group. Users are restored only without it and without a pattern.
    pub prefix: String,
    /// End of each log.
    pub until: Point,
    /// Leaves out the logs, topics, cursors and groups that the backup does not have as of that point. Otherwise the
    /// restore fails with [`BackupError::NotOfThatPoint`].
    pub omits_unknown: bool,
    /// Number of replicas of each log. Default: as in the backup.
    pub replicas: Option<u32>,
}

/// The result that a restore will have.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The part of the backup that is restored.
    pub backup: Backup,
    /// Its logs, by their new names.
    pub logs: Vec<LogContents>,
    /// Results that the caller may not expect, as sentences.
    pub notes: BTreeSet<String>,
}

/// The part of a backup that is restored.
pub(super) struct Selection {
    pub(super) id: String,
    /// Its logs have their new names and ends, and their tails among their parts.
    pub(super) manifest: Manifest,
    /// The parts of each log that are not restored, under the id of the original log.
    pub(super) cuts: BTreeMap<u64, LogCut>,
    pub(super) notes: BTreeSet<String>,
}

/// The parts of one log that are not restored.
#[derive(Default)]
pub(super) struct LogCut {
    /// See [`LogAtPoint::hidden`].
    pub(super) hidden: BTreeMap<u64, u64>,
    /// Number of offsets after its new end.
    after_end: u64,
    pub(super) omitted_cursors: Vec<String>,
}

impl Backups {
    pub(super) async fn select(&self, options: &RestoreOptions) -> Result<Selection, BackupError> {
        let (id, mut manifest) = self.find(options.id.as_deref()).await?;
        if matches!(options.until, Point::Time(time) if time.get() > manifest.created_at) {
            return Err(BackupError::Invalid(format!(
                "that time is after the backup {id}: choose a later backup, or restore this one without a point"
            )));
        }
        rename(&mut manifest, options)?;
        if let Some(pattern) = options.pattern.as_ref().filter(|_| manifest.logs.is_empty()) {
            return Err(BackupError::Invalid(format!(
                "no log of the backup matches {pattern}: `quipu backup list '{pattern}'` shows the backups that have one"
            )));
        }

        let mut unknown = Vec::new();
        if let Point::Time(time) = options.until {
            unknown = self.deleted_since(time.get(), &id, &manifest, |earlier| rename(earlier, options)).await?;
        }
        let mut selection = Selection { id, manifest, cuts: BTreeMap::new(), notes: BTreeSet::new() };
        let mut omitted_logs = Vec::new();
        for mut log in std::mem::take(&mut selection.manifest.logs) {
            log.parts.append(&mut log.tail);
            let at_point = self.log_at(&log, options.until, &selection.manifest.cut).await?;
            match at_point.and_then(|at_point| selection.cut_log(&mut log, at_point, options.until, &mut unknown)) {
                Ok(()) => selection.manifest.logs.push(log),
                Err(reason) => {
                    unknown.push(format!("log {}: {reason}", log.name));
                    omitted_logs.push(log);
                }
            }
        }
        selection.omit_topics_of(&omitted_logs);
        selection.cut_groups(options.until, &mut unknown)?;

        if !unknown.is_empty() && (!options.omits_unknown || selection.manifest.logs.is_empty()) {
            return Err(BackupError::NotOfThatPoint(unknown));
        }
        selection.notes.extend(unknown.into_iter().map(|reason| format!("left out {reason}")));
        Ok(selection)
    }
}

impl Selection {
    pub(super) fn plan(&self) -> Plan {
        let describe = |log: &SavedLog| {
            let cut = &self.cuts[&log.id];
            let hidden: u64 = cut.hidden.iter().map(|(base, end)| end - base).sum();
            LogContents { cut_offsets: cut.after_end + hidden, ..LogContents::of(log) }
        };
        let mut logs: Vec<LogContents> = self.manifest.logs.iter().map(describe).collect();
        logs.sort_by(|one, other| one.name.cmp(&other.name));
        Plan { backup: self.manifest.summary(self.id.clone()), logs, notes: self.notes.clone() }
    }

    /// The offsets of each consumer group.
    pub(super) fn group_offsets(&self) -> Vec<(&str, Vec<PartitionOffset>)> {
        let logs: BTreeMap<u64, &SavedLog> = self.manifest.logs.iter().map(|log| (log.id, log)).collect();
        let in_partition = |offset: &v1::GroupOffset| {
            let log = logs.get(&offset.log_id)?;
            let (topic, partition) = match log.partition_of(&self.manifest.topics) {
                Some((topic, number)) => (topic.name.clone(), number),
                // With a slash in its name, a plain log is no topic.
                None => (log.name.parse::<TopicName>().ok()?.to_string(), 0),
            };
            let metadata = offset.metadata.clone();
            Some(PartitionOffset { topic, partition, offset: offset.offset.min(log.state.end), metadata })
        };
        let groups = self.manifest.groups.iter();
        groups.map(|group| (group.group.as_str(), group.offsets.iter().filter_map(in_partition).collect())).collect()
    }

    /// Reduces `log` to what it had at a point. Adds its later cursors to `unknown`, or returns why it cannot be reduced.
    fn cut_log(
        &mut self,
        log: &mut SavedLog,
        at_point: LogAtPoint,
        point: Point,
        unknown: &mut Vec<String>,
    ) -> Result<(), String> {
        let LogAtPoint { end, hidden, time, is_by_timestamps } = at_point;
        let is_time = matches!(point, Point::Time(_));
        let is_later = |changed_at: i64| time.is_some_and(|time| changed_at > time);

        let had_checkpoints = !log.checkpoints.is_empty();
        let valid = log.state.start.max(log.gaps_end)..=hidden.keys().next().copied().unwrap_or(end);
        log.checkpoints
            .retain(|checkpoint| valid.contains(&checkpoint.offset) && !(is_time && is_later(checkpoint.created_at)));
        let is_cut = !matches!(point, Point::End);
        if is_cut && had_checkpoints && log.checkpoints.is_empty() && log.state.start > 0 {
            return Err("it was trimmed, and all its checkpoints are from after that point".to_owned());
        }

        // At an offset, a reader of this log has read a part of the restored records, or all of them.
        let is_unknown = |cursor: &&v1::ExportedCursor| is_later(cursor.committed_at) && (is_time || cursor.of != 0);
        let omitted_cursors: Vec<String> =
            log.state.cursors.iter().filter(is_unknown).map(|cursor| cursor.name.clone()).collect();
        for cursor in &omitted_cursors {
            unknown.push(format!("cursor {cursor} of {}: it has changed after that point", log.name));
        }
        if is_by_timestamps {
            self.notes.insert(format!(
                "{} ends by the timestamps of its records: it was archived before it was copied",
                log.name
            ));
        }

        self.cuts.insert(log.id, LogCut { hidden, after_end: log.state.end.saturating_sub(end), omitted_cursors });
        log.state.end = end;
        let start = log.state.start;
        log.parts.retain(|part| part.start < end && start < end);
        Ok(())
    }

    /// Removes each topic of which one of `logs` is a partition, with its other partitions.
    fn omit_topics_of(&mut self, logs: &[SavedLog]) {
        let Manifest { topics, logs: kept, .. } = &mut self.manifest;
        let topic_of = |log: &SavedLog| log.partition_of(topics).map(|(topic, _)| topic.name.clone());
        let omitted: BTreeSet<String> = logs.iter().filter_map(topic_of).collect();
        kept.retain(|log| topic_of(log).is_none_or(|topic| !omitted.contains(&topic)));
        topics.retain(|topic| !omitted.contains(&topic.name));
        self.notes.extend(omitted.iter().map(|topic| format!("left out the whole topic {topic}")));
    }

    /// Keeps the groups with offsets in the selected logs, unless these have changed after a point in time.
    fn cut_groups(&mut self, point: Point, unknown: &mut Vec<String>) -> Result<(), BackupError> {
        let ids: BTreeSet<u64> = self.manifest.logs.iter().map(|log| log.id).collect();
        let is_later =
            |offset: &v1::GroupOffset| matches!(point, Point::Time(time) if offset.committed_at > time.get());
        for mut group in std::mem::take(&mut self.manifest.groups) {
            group.offsets.retain(|offset| ids.contains(&offset.log_id));
            if group.offsets.iter().any(is_later) {
                unknown.push(format!("group {}: its offsets have changed after that point", group.group));
            } else if !group.offsets.is_empty() {
                group.group.parse::<ConsumerGroupId>()?;
                self.manifest.groups.push(group);
            }
        }
        Ok(())
    }
}

/// Keeps the logs and topics that match the pattern, and puts the prefix before all names.
fn rename(manifest: &mut Manifest, RestoreOptions { pattern, prefix, .. }: &RestoreOptions) -> Result<(), BackupError> {
    if pattern.is_some() || !prefix.is_empty() {
        manifest.state.clear();
    }
    let mut topics = BTreeSet::new();
    for mut topic in std::mem::take(&mut manifest.topics) {
        let name: TopicName = topic.name.parse()?;
        let partitions = topic.partitions.min(TopicName::MAX_PARTITIONS);
        if pattern.as_ref().is_none_or(|pattern| selects_topic(pattern, &name, partitions)) {
            topic.name = format!("{prefix}{name}").parse::<TopicName>()?.to_string();
            manifest.topics.push(topic);
            topics.insert(name.to_string());
        }
    }
    for mut log in std::mem::take(&mut manifest.logs) {
        let name: LogName = log.name.parse()?;
        let is_of_topic = name.as_partition().is_some_and(|(topic, _)| topics.contains(topic));
        if !is_of_topic && pattern.as_ref().is_some_and(|pattern| !pattern.matches(&name)) {
            continue;
        }
        let name: LogName = format!("{prefix}{name}").parse()?;
        log.name = name.to_string();
        // A copy does not count against the quota of the original's owner.
        if !prefix.is_empty() {
            log.state.owner.clear();
        }
        // Only a cluster itself writes its audit log.
        if !name.is_audit() {
            manifest.logs.push(log);
        }
    }
    for group in &mut manifest.groups {
        group.group.insert_str(0, prefix);
    }
    Ok(())
}
