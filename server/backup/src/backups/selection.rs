//! Reduces a backup to the logs, the names and the point that a restore asks for.
//!
//! A backup has only the last state of each cursor and of each group's offsets. One that has changed after the point
//! cannot be restored as of that point. The restore then refuses, unless its options say to omit such state.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1;
use quipu_sdk::{ConsumerGroupId, LogPattern, PartitionOffset, TopicName};

use super::Backups;
use super::deletions::Earlier;
use super::inventory::LogContents;
use super::point::{LogAtPoint, Point};
use super::renaming::{add_prefix, keep_matching};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog, is_passing_report};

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
    /// Leaves out the logs, topics, records, checkpoints, cursors and groups that the backup does not have as of that point. Otherwise the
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
    /// Time after which it loses transactions, if it ends at an offset.
    transactions_until: Option<i64>,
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
        let saved_pattern: Option<LogPattern> = manifest.pattern.parse().ok().filter(|_| !manifest.pattern.is_empty());
        let reduce = |manifest: &mut Manifest| {
            for pattern in saved_pattern.iter().chain(&options.pattern) {
                keep_matching(manifest, pattern)?;
            }
            add_prefix(manifest, &options.prefix)
        };
        reduce(&mut manifest)?;
        if let Some(pattern) = options.pattern.as_ref().filter(|_| manifest.logs.is_empty()) {
            return Err(BackupError::Invalid(format!(
                "no log of the backup matches {pattern}: `quipu backup list '{pattern}'` shows the backups that have one"
            )));
        }

        let mut earlier = Earlier::default();
        match options.until {
            Point::End => {}
            Point::Offset(end) => check_splits_no_transaction(&manifest.logs, end.get())?,
            Point::Time(time) => earlier = self.compare_with_earlier(time.get(), &id, &manifest, reduce).await?,
        }
        let mut unknown = earlier.deleted;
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
        for log in &selection.manifest.logs {
            if let Some((end, backup)) = earlier.ends.get(&log.name).filter(|(end, _)| *end > log.state.end) {
                let name = &log.name;
                let start = log.state.end;
                unknown.push(format!(
                    "the range {start}..{end} of {name}: the log has lost it, and backup {backup} has it"
                ));
            }
        }
        selection.omit_topics_of(&omitted_logs);
        selection.cut_groups(options.until, &mut unknown)?;

        if !unknown.is_empty() && (!options.omits_unknown || selection.manifest.logs.is_empty()) {
            return Err(BackupError::NotOfThatPoint(unknown));
        }
        selection.notes.extend(unknown.into_iter().map(|reason| format!("left out {reason}")));
        selection.note_gaps();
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
            Some(PartitionOffset::new(topic, partition, offset.offset.min(log.state.end)).metadata(metadata))
        };
        let groups = self.manifest.groups.iter();
        groups.map(|group| (group.group.as_str(), group.offsets.iter().filter_map(in_partition).collect())).collect()
    }

    /// Notes what the backup itself lacks.
    fn note_gaps(&mut self) {
        for log in &self.manifest.logs {
            for loss in log.losses() {
                self.notes.insert(format!("{} lacks the records at {loss}: their loss was accepted", log.name));
            }
        }
        for log in self.manifest.logs_without_groups() {
            self.notes.insert(format!("{log} lacks the offsets of groups that the backup's user could not see"));
        }
    }

    /// Reduces `log` to what it had at a point. Adds its later changes to `unknown`, or returns why it cannot be reduced.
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

        if is_time && is_later(log.state.trimmed_at) && log.state.start > 0 {
            let name = &log.name;
            let start = log.state.start;
            unknown.push(format!("the records of {name} before offset {start}: it was trimmed after that point"));
        }

        // At an offset, a reader of this log has read a part of the restored records, or all of them.
        let is_unknown = |cursor: &&v1::ExportedCursor| is_later(cursor.committed_at) && (is_time || cursor.of != 0);
        let omitted = log.state.cursors.iter().filter(|cursor| is_unknown(cursor) || is_passing_report(&cursor.name));
        let omitted_cursors: Vec<String> = omitted.map(|cursor| cursor.name.clone()).collect();
        for cursor in omitted_cursors.iter().filter(|cursor| !is_passing_report(cursor)) {
            unknown.push(format!("cursor {cursor} of {}: it has changed after that point", log.name));
        }
        if is_by_timestamps {
            self.notes.insert(format!(
                "{} ends by the timestamps of its records: it was archived before it was copied",
                log.name
            ));
        }

        let after_end = log.state.end.saturating_sub(end);
        let transactions_until = time.filter(|_| !is_time && log.has_transactions_after(end));
        self.cuts.insert(log.id, LogCut { hidden, after_end, transactions_until, omitted_cursors });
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

    /// Keeps the groups with offsets in the selected logs, unless these have changed after the point.
    fn cut_groups(&mut self, point: Point, unknown: &mut Vec<String>) -> Result<(), BackupError> {
        let ids: BTreeSet<u64> = self.manifest.logs.iter().map(|log| log.id).collect();
        let time = match point {
            Point::Time(time) => Some(time.get()),
            // At most one log loses transactions. These may have committed offsets.
            Point::End | Point::Offset(_) => self.cuts.values().find_map(|cut| cut.transactions_until),
        };
        let is_later = |offset: &v1::GroupOffset| time.is_some_and(|time| offset.committed_at > time);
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

/// Fails if several logs have transactions, and one of them loses some. An offset is no common moment of these logs.
fn check_splits_no_transaction(logs: &[SavedLog], end: u64) -> Result<(), BackupError> {
    let with_transactions: Vec<&SavedLog> = logs.iter().filter(|log| log.has_transactions_after(0)).collect();
    if let [one, other, ..] = with_transactions[..]
        && with_transactions.iter().any(|log| log.has_transactions_after(end))
    {
        return Err(BackupError::Invalid(format!(
            "{} and {} have transactions, which offset {end} could split: restore to a time, or one log at a time",
            one.name, other.name
        )));
    }
    Ok(())
}
