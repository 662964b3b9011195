//! Reduces a backup to the logs, the names and the point that a restore asks for.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::batch::{self, BatchError};
use quipu_sdk::{ConsumerGroupId, LogName, LogPattern, Offset, Timestamp, TopicName};

use super::{Backups, selects_topic};
use crate::error::BackupError;
use crate::manifest::{Manifest, SavedLog};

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
    /// Number of replicas of each log. Default: as in the backup.
    pub replicas: Option<u32>,
}

/// End of a restored log.
#[derive(Clone, Copy, Debug, Default)]
pub enum Point {
    /// Its end in the backup.
    #[default]
    End,
    /// Before this offset.
    Offset(Offset),
    /// Before its first record with a later timestamp.
    Time(Timestamp),
}

impl Backups {
    pub(super) async fn select(&self, manifest: &mut Manifest, options: &RestoreOptions) -> Result<(), BackupError> {
        rename(manifest, options)?;
        for log in &mut manifest.logs {
            let end = match options.until {
                Point::End => log.state.end,
                Point::Offset(offset) => offset.get().min(log.state.end),
                Point::Time(time) => self.first_after(log, time).await?,
            };
            let earliest = log.state.start.max(log.gaps_end);
            if end < earliest {
                let cause = if end < log.state.start { "trimmed" } else { "compacted" };
                return Err(BackupError::Invalid(format!(
                    "{} cannot end at offset {end}: it was {cause} up to {earliest}. Choose a later point, or an older backup",
                    log.name
                )));
            }
            log.state.end = end;
            log.parts.truncate(log.parts.partition_point(|part| part.end < end) + usize::from(end > log.state.start));
            log.checkpoints.retain(|checkpoint| (earliest..=end).contains(&checkpoint.offset));
        }
        let ends: BTreeMap<&str, u64> = manifest.logs.iter().map(|log| (log.name.as_str(), log.state.end)).collect();
        for group in &mut manifest.groups {
            group.offsets.retain_mut(|it| {
                let end =
                    ends.get(it.topic.as_str()).or_else(|| ends.get(format!("{}/{}", it.topic, it.partition).as_str()));
                end.inspect(|end| it.offset = it.offset.min(**end)).is_some()
            });
        }
        manifest.groups.retain(|group| !group.offsets.is_empty());
        manifest.groups.iter().try_for_each(|it| it.group.parse::<ConsumerGroupId>().map(drop))?;
        Ok(())
    }

    async fn first_after(&self, log: &SavedLog, time: Timestamp) -> Result<u64, BackupError> {
        for part in &log.parts {
            if part.newest <= time.get() {
                continue;
            }
            let mut first = None;
            for batch in batch::split(self.read(part).await?) {
                batch::retain(&batch.map_err(unreadable)?.1, |record| {
                    if record.timestamp > time && record.offset.get() >= log.state.start {
                        first.get_or_insert(record.offset.get());
                    }
                    false
                })
                .map_err(unreadable)?;
            }
            if let Some(first) = first {
                return Ok(first);
            }
        }
        Ok(log.state.end)
    }
}

fn rename(manifest: &mut Manifest, RestoreOptions { pattern, prefix, .. }: &RestoreOptions) -> Result<(), BackupError> {
    if pattern.is_some() || !prefix.is_empty() {
        manifest.state.clear();
    }
    let mut topics = BTreeSet::new();
    for mut topic in std::mem::take(&mut manifest.topics) {
        let name: TopicName = topic.name.parse()?;
        if pattern
            .as_ref()
            .is_none_or(|pattern| selects_topic(pattern, &name, topic.partitions.min(TopicName::MAX_PARTITIONS)))
        {
            topic.name = format!("{prefix}{name}").parse::<TopicName>()?.to_string();
            manifest.topics.push(topic);
            topics.insert(name.to_string());
        }
    }
    for mut log in std::mem::take(&mut manifest.logs) {
        let name: LogName = log.name.parse()?;
        if pattern.as_ref().is_none_or(|it| it.matches(&name))
            || name.as_partition().is_some_and(|(topic, _)| topics.contains(topic))
        {
            let name: LogName = format!("{prefix}{name}").parse()?;
            log.name = name.to_string();
            // Only a cluster itself writes its audit log.
            manifest.logs.extend((!name.is_audit()).then_some(log));
        }
    }
    for group in &mut manifest.groups {
        group.group.insert_str(0, prefix);
        group.offsets.iter_mut().for_each(|it| it.topic.insert_str(0, prefix));
        // With a slash in its name, a plain log is no topic.
        group.offsets.retain(|it| it.topic.parse::<TopicName>().is_ok());
    }
    match pattern {
        Some(pattern) if manifest.logs.is_empty() => {
            Err(BackupError::Invalid(format!("no log of the backup matches {pattern}")))
        }
        _ => Ok(()),
    }
}

pub(super) fn unreadable(error: BatchError) -> BackupError {
    BackupError::Invalid(format!("the backup has an invalid batch: {error}"))
}
