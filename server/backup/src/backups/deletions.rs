//! Finds what a backup lacks because it was deleted, perhaps after a point in time.
//!
//! A backup has no trace of a deleted log, cursor or group. So it is compared with the earlier backups of its cluster,
//! back to the last one before the point.

use std::collections::{BTreeMap, BTreeSet};

use super::{Backups, Lookup};
use crate::error::BackupError;
use crate::manifest::{Manifest, SavedLog, is_transient_report};

/// The findings of a comparison with earlier backups.
#[derive(Default)]
pub(super) struct Earlier {
    /// A sentence for each thing that an earlier backup has and the chosen backup lacks.
    pub(super) deleted: Vec<String>,
    /// For each log name, an end offset that the log had already reached at the point, according to an earlier backup.
    pub(super) ends: BTreeMap<String, EarlierEnd>,
}

/// The end of a log in an earlier backup.
pub(super) struct EarlierEnd {
    pub(super) end: u64,
    /// Id of that backup.
    pub(super) backup: String,
}

impl Backups {
    /// Compares the backups before `id` with `chosen`, for a restore to `time`.
    ///
    /// `reduce` applies the same patterns and prefix to an earlier manifest as were applied to `chosen`, so that their
    /// logs can be compared.
    pub(super) async fn compare_with_earlier(
        &self,
        time: i64,
        id: &str,
        chosen: &Manifest,
        reduce: impl Fn(&mut Manifest) -> Result<(), BackupError>,
    ) -> Result<Earlier, BackupError> {
        let mut earlier_ids = self.ids().await?;
        let position = earlier_ids.iter().position(|other| other == id);
        // If a prune has deleted the backup `id` meanwhile, nothing is compared.
        earlier_ids.truncate(position.unwrap_or(0));

        let mut sentences = Vec::new();
        let mut ends = BTreeMap::new();
        // This maps each missing thing to the newest backup that has it.
        let mut last_backups: BTreeMap<String, String> = BTreeMap::new();
        // A pattern is finished once its last backup before the point has been compared.
        let mut finished_patterns = BTreeSet::new();
        while let Some(earlier_id) = earlier_ids.pop() {
            let mut earlier = match self.look_up(&earlier_id).await? {
                Lookup::Found(earlier) => earlier,
                Lookup::Missing => continue,
                Lookup::Unreadable(_) => {
                    sentences.push(format!("anything that was deleted after backup {earlier_id}: that cannot be read"));
                    continue;
                }
            };
            if earlier.cluster != chosen.cluster || finished_patterns.contains(&earlier.pattern) {
                continue;
            }
            reduce(&mut earlier)?;
            for thing in missing_from(chosen, &earlier, time) {
                last_backups.entry(thing).or_insert_with(|| earlier_id.clone());
            }
            for log in earlier.logs.iter().filter(|log| log.state.appended_at <= time) {
                let reached = EarlierEnd { end: log.state.end, backup: earlier_id.clone() };
                ends.entry(log.name.clone()).or_insert(reached);
            }
            if earlier.created_at <= time {
                let has_all_logs = earlier.pattern.is_empty() || earlier.pattern == chosen.pattern;
                if has_all_logs {
                    break;
                }
                finished_patterns.insert(earlier.pattern);
            }
        }
        for (thing, backup) in last_backups {
            sentences.push(format!("{thing}: it was deleted after backup {backup}, which still has it"));
        }
        Ok(Earlier { deleted: sentences, ends })
    }
}

/// Names the things of `earlier` that `later` lacks, and that a restore to `time` may need.
fn missing_from(later: &Manifest, earlier: &Manifest, time: i64) -> Vec<String> {
    let later_logs: BTreeMap<u64, &SavedLog> = later.logs.iter().map(|log| (log.id, log)).collect();
    let mut missing = Vec::new();
    for log in &earlier.logs {
        // After a rollback of all nodes, another log can get the same id.
        match later_logs.get(&log.id).filter(|later_log| later_log.name == log.name) {
            Some(later_log) => missing.extend(missing_from_log(later_log, log, time)),
            None => missing.push(format!("log {}", log.name)),
        }
    }

    let later_offsets = group_offsets_of(later);
    let later_groups: BTreeSet<&str> = later_offsets.iter().map(|(group, _)| *group).collect();
    for (group, log) in group_offsets_of(earlier).difference(&later_offsets) {
        if !later_groups.contains(group) {
            missing.push(format!("group {group}"));
        } else if let Some(log) = later_logs.get(log) {
            missing.push(format!("the offset of group {group} in {}", log.name));
        }
    }
    missing
}

fn missing_from_log(later: &SavedLog, earlier: &SavedLog, time: i64) -> Vec<String> {
    let name = &earlier.name;
    let mut missing = Vec::new();
    for cursor in cursors_of(earlier).difference(&cursors_of(later)) {
        missing.push(format!("cursor {cursor} of {name}"));
    }
    if let Some((offset, created_at)) = last_checkpoint(earlier, time)
        && last_checkpoint(later, time) < Some((offset, created_at))
    {
        missing.push(format!("the checkpoint of {name} at offset {offset}"));
    }
    let earlier_losses = earlier.losses();
    for loss in later.losses() {
        if loss.start().get() < earlier.state.end && !earlier_losses.contains(&loss) {
            missing.push(format!("the range {loss} of {name}"));
        }
    }
    missing
}

fn cursors_of(log: &SavedLog) -> BTreeSet<&str> {
    log.state.cursors.iter().map(|cursor| cursor.name.as_str()).filter(|name| !is_transient_report(name)).collect()
}

/// Offset and time of the checkpoint that was the newest one at `time`.
fn last_checkpoint(log: &SavedLog, time: i64) -> Option<(u64, i64)> {
    let created_by_then = log.checkpoints.iter().filter(|checkpoint| checkpoint.created_at <= time);
    created_by_then.map(|checkpoint| (checkpoint.offset, checkpoint.created_at)).max()
}

/// Returns a pair of group name and log id for each offset that a group has in a log of `manifest`.
fn group_offsets_of(manifest: &Manifest) -> BTreeSet<(&str, u64)> {
    let logs: BTreeSet<u64> = manifest.logs.iter().map(|log| log.id).collect();
    let mut offsets = BTreeSet::new();
    for group in &manifest.groups {
        let ids = group.offsets.iter().map(|offset| offset.log_id).filter(|id| logs.contains(id));
        offsets.extend(ids.map(|id| (group.group.as_str(), id)));
    }
    offsets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::manifest::SavedCheckpoint;

    fn manifest(log: &SavedLog) -> Manifest {
        Manifest { logs: vec![log.clone()], ..Manifest::default() }
    }

    #[test]
    fn log_whose_id_has_another_name_is_missing() {
        let earlier = fixtures::copy("run", 1);
        assert!(missing_from(&manifest(&earlier), &manifest(&earlier), 0).is_empty());
        let later = SavedLog { name: "payments".to_owned(), ..earlier.clone() };
        assert_eq!(missing_from(&manifest(&later), &manifest(&earlier), 0), ["log orders"]);
    }

    #[test]
    fn checkpoint_is_missing_only_while_it_was_the_newest_one() {
        let with_checkpoint = |offset, created_at| {
            let checkpoint = SavedCheckpoint { offset, created_at, ..SavedCheckpoint::default() };
            SavedLog { checkpoints: vec![checkpoint], ..fixtures::copy("run", 1) }
        };
        let earlier = with_checkpoint(5, 100);
        let later = with_checkpoint(8, 200);
        assert!(missing_from_log(&later, &earlier, 99).is_empty());
        assert_eq!(missing_from_log(&later, &earlier, 150), ["the checkpoint of orders at offset 5"]);
        assert!(missing_from_log(&later, &earlier, 200).is_empty());
    }
}
