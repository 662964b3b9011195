//! Reduces a backup to the logs, the names and the point that a restore asks for.
//!
//! A backup has only the last state of each cursor and of each group's offsets. One that has changed after the point
//! cannot be restored as of that point. The restore then refuses, unless its options say to omit such state.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1;
use quipu_sdk::{ConsumerGroupId, CursorName, LogPattern, Offset, PartitionOffset, QueueName, TopicName};

use super::Backups;
use super::deletions::{Earlier, EarlierEnd};
use super::inventory::LogContents;
use super::point::{LogAtPoint, Point, PointError, Unrestorable};
use super::renaming::{add_prefix, keep_matching};
use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, SavedLog, is_transient_report};

/// The part of a backup to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Id of the backup. Default: the newest one.
    pub id: Option<String>,
    /// Logs and topics, by their names in the backup. Default: all.
    pub pattern: Option<LogPattern>,
    /// Prefix for the name of each log, topic and consumer group. Users are restored only if it is empty and there is
    /// no pattern.
    pub prefix: String,
    /// The point at which each restored log ends.
    pub until: Point,
    /// Leaves out the logs, topics, records, checkpoints, cursors and groups whose state at that point the backup does
    /// not have. If false, they make the restore fail with [`BackupError::NotOfThatPoint`].
    pub omits_unknown: bool,
    /// Number of replicas of each log. Default: as in the backup.
    pub replicas: Option<u32>,
}

/// The result that a restore will have.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The part of the backup that is restored.
    pub backup: Backup,
    /// The restored logs, sorted by their new names.
    pub logs: Vec<LogContents>,
    /// Results that the caller may not expect, as sentences.
    pub notes: BTreeSet<String>,
}

/// The part of a backup that is restored.
pub(super) struct Selection {
    pub(super) id: String,
    /// The manifest as it is restored. Each log has its new name and end, and its tail is appended to its parts.
    pub(super) manifest: Manifest,
    /// The omissions of each log, under the id of the original log.
    pub(super) omissions: BTreeMap<u64, Omissions>,
    /// Results that the caller may not expect, as sentences.
    pub(super) notes: BTreeSet<String>,
    /// A sentence for each thing that the backup does not have as of the point.
    unknown: Vec<String>,
}

/// The things of one log that are not restored, because they are from after the point.
#[derive(Default)]
pub(super) struct Omissions {
    /// The batches that placeholders replace, like [`LogAtPoint::hidden`].
    pub(super) hidden: BTreeMap<u64, u64>,
    /// Number of offsets that the backup has after the log's new end.
    after_end: u64,
    /// Time of the point, if the log ends at an offset and may lose transactions by that. These transactions may have
    /// committed the offsets of groups, so group offsets from after this time cannot be restored.
    transactions_until: Option<i64>,
    /// Names of the cursors that are left out.
    pub(super) cursors: Vec<String>,
}

impl Backups {
    /// Returns the part of a backup that `options` ask for.
    ///
    /// 1. Keep the logs and topics that match the pattern, and give them their new names.
    /// 2. For a point in time, find in earlier backups what was deleted after it.
    /// 3. Reduce each log, and then the groups, to what they had at the point.
    /// 4. Fail if something is unknown as of the point, unless the options say to omit it.
    pub(super) async fn select(&self, options: &RestoreOptions) -> Result<Selection, BackupError> {
        let (id, mut manifest) = self.find(options.id.as_deref()).await?;
        if matches!(options.until, Point::Time(time) if time.get() > manifest.created_at) {
            return Err(BackupError::Invalid(format!(
                "that time is after the backup {id}: choose a later backup, or restore this one without a point"
            )));
        }
        let saved_pattern: Option<LogPattern> =
            if manifest.pattern.is_empty() { None } else { manifest.pattern.parse().ok() };
        let reduce = |manifest: &mut Manifest| {
            for pattern in saved_pattern.iter().chain(&options.pattern) {
                keep_matching(manifest, pattern)?;
            }
            add_prefix(manifest, &options.prefix)
        };
        reduce(&mut manifest)?;
        if manifest.logs.is_empty()
            && let Some(pattern) = &options.pattern
        {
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
        let mut selection =
            Selection { id, manifest, omissions: BTreeMap::new(), notes: BTreeSet::new(), unknown: earlier.deleted };
        let omitted_logs = self.reduce_logs(&mut selection, options.until).await?;
        selection.note_lost_ranges(&earlier.ends);
        selection.omit_topics_of(&omitted_logs);
        selection.reduce_groups(options.until)?;

        let unknown = std::mem::take(&mut selection.unknown);
        let may_omit = options.omits_unknown && !selection.manifest.logs.is_empty();
        if !unknown.is_empty() && !may_omit {
            return Err(BackupError::NotOfThatPoint(unknown));
        }
        for reason in unknown {
            selection.notes.insert(format!("left out {reason}"));
        }
        selection.note_gaps();
        if selection.lacks_group_settings() {
            selection.note_share_groups(&options.prefix);
        }
        Ok(selection)
    }

    /// Reduces each log of `selection` to what it had at `point`. Removes and returns those for which that is unknown.
    async fn reduce_logs(&self, selection: &mut Selection, point: Point) -> Result<Vec<SavedLog>, BackupError> {
        let mut omitted_logs = Vec::new();
        for mut log in std::mem::take(&mut selection.manifest.logs) {
            log.parts.append(&mut log.tail);
            let reduced = match self.log_at(&log, point, &selection.manifest.cut).await {
                Ok(at_point) => selection.reduce_log(&mut log, at_point, point),
                Err(PointError::Unrestorable(reason)) => Err(reason),
                Err(PointError::Backup(error)) => return Err(error),
            };
            match reduced {
                Ok(()) => selection.manifest.logs.push(log),
                Err(reason) => {
                    selection.unknown.push(format!("log {}: {reason}", log.name));
                    omitted_logs.push(log);
                }
            }
        }
        Ok(omitted_logs)
    }
}

impl Selection {
    pub(super) fn plan(&self) -> Plan {
        let describe = |log: &SavedLog| {
            let omissions = &self.omissions[&log.id];
            let hidden: u64 = omissions.hidden.iter().map(|(base, end)| end - base).sum();
            LogContents { cut_offsets: omissions.after_end + hidden, ..LogContents::of(log) }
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
            Some(
                PartitionOffset::new(topic, partition, Offset::new(offset.offset.min(log.state.end)))
                    .metadata(metadata),
            )
        };
        let mut groups = Vec::new();
        for group in &self.manifest.groups {
            let offsets = group.offsets.iter().filter_map(in_partition).collect();
            groups.push((group.group.as_str(), offsets));
        }
        groups
    }

    /// Adds a note for the records and the group offsets that were already missing when the backup was made.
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

    /// Returns true if the cluster's own state is not restored, of which the settings of groups are a part.
    pub(super) fn lacks_group_settings(&self) -> bool {
        self.manifest.state.is_empty()
    }

    /// Adds a note for each share group that has a queue in the logs, in a restore that does not bring its settings.
    fn note_share_groups(&mut self, prefix: &str) {
        for cursor in self.manifest.logs.iter().flat_map(|log| &log.state.cursors) {
            let queue = cursor.name.strip_prefix(CursorName::QUEUES);
            let Some(group) = queue.and_then(|queue| queue.strip_prefix(QueueName::SHARE_GROUPS)) else { continue };
            self.notes.insert(format!(
                "the settings of share group {prefix}{group} are not restored, and it gets some that its queues imply. Check them \
                 with kafka-configs.sh before its consumers start"
            ));
        }
    }

    /// Reports as unknown the records that an earlier backup has beyond the end of a log. A rollback of all nodes
    /// causes that.
    fn note_lost_ranges(&mut self, earlier_ends: &BTreeMap<String, EarlierEnd>) {
        for log in &self.manifest.logs {
            let name = &log.name;
            let start = log.state.end;
            if let Some(EarlierEnd { end, backup }) = earlier_ends.get(name)
                && *end > start
            {
                self.unknown.push(format!(
                    "the range {start}..{end} of {name}: the log has lost it, and backup {backup} has it"
                ));
            }
        }
    }

    /// Reduces `log` to what it had at `point`, and notes its later changes as unknown.
    fn reduce_log(&mut self, log: &mut SavedLog, at_point: LogAtPoint, point: Point) -> Result<(), Unrestorable> {
        at_point.reduce_checkpoints(log, point)?;

        let is_time = matches!(point, Point::Time(_));
        let name = &log.name;
        let start = log.state.start;
        if is_time && start > 0 && at_point.is_before(log.state.trimmed_at) {
            self.unknown.push(format!("the records of {name} before offset {start}: it was trimmed after that point"));
        }
        let cursors = self.omit_cursors(log, &at_point, point);
        let LogAtPoint { end, hidden, time, is_by_timestamps } = at_point;
        if is_by_timestamps {
            self.notes
                .insert(format!("{name} ends by the timestamps of its records: it was archived before it was copied"));
        }

        let after_end = log.state.end.saturating_sub(end);
        let loses_transactions = !is_time && log.has_transactions_after(end);
        let transactions_until = if loses_transactions { time } else { None };
        self.omissions.insert(log.id, Omissions { hidden, after_end, transactions_until, cursors });
        log.state.end = end;
        log.parts.retain(|part| part.start < end && start < end);
        Ok(())
    }

    /// Returns the names of the cursors of `log` that are not restored, and notes those that are unknown as of `point`.
    fn omit_cursors(&mut self, log: &SavedLog, at_point: &LogAtPoint, point: Point) -> Vec<String> {
        let mut omitted = Vec::new();
        for cursor in &log.state.cursors {
            let name = &cursor.name;
            // `of` is 0 if the cursor tracks the log that stores it. In a restore to an offset, such a cursor is valid
            // whenever it was committed: its reader has read some of the restored records, or all of them.
            let fits_any_time = cursor.of == 0 && !matches!(point, Point::Time(_));
            if is_transient_report(name) {
                omitted.push(name.clone());
            } else if at_point.is_before(cursor.committed_at) && !fits_any_time {
                self.unknown.push(match name.strip_prefix(CursorName::QUEUES) {
                    Some(queue) => format!(
                        "queue {queue} of {}: it was used after that point. A new queue would repeat its finished jobs, \
                         whereas --until-offset keeps it",
                        log.name
                    ),
                    None => format!("cursor {name} of {}: it has changed after that point", log.name),
                });
                omitted.push(name.clone());
            }
        }
        omitted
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
    fn reduce_groups(&mut self, point: Point) -> Result<(), BackupError> {
        let ids: BTreeSet<u64> = self.manifest.logs.iter().map(|log| log.id).collect();
        let time = match point {
            Point::Time(time) => Some(time.get()),
            // `check_splits_no_transaction` has ensured that at most one log loses transactions. The lost transactions
            // may have committed offsets of groups.
            Point::End | Point::Offset(_) => self.omissions.values().find_map(|omissions| omissions.transactions_until),
        };
        let is_later = |offset: &v1::GroupOffset| time.is_some_and(|time| offset.committed_at > time);
        for mut group in std::mem::take(&mut self.manifest.groups) {
            group.offsets.retain(|offset| ids.contains(&offset.log_id));
            if group.offsets.iter().any(is_later) {
                self.unknown.push(format!("group {}: its offsets have changed after that point", group.group));
            } else if !group.offsets.is_empty() {
                // The prefix may have made the name invalid.
                group.group.parse::<ConsumerGroupId>()?;
                self.manifest.groups.push(group);
            }
        }
        Ok(())
    }
}

/// Fails if several logs have transactions, and one of them has some after `end`. The logs reached that offset at
/// different times, so a transaction that spans them could be restored only in part.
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
