//! Finds the logs, cursors and groups that a backup lacks because they were deleted, perhaps after a point in time.
//!
//! A backup knows nothing of them. The earlier backups do, back to the last one before the point.

use std::collections::{BTreeMap, BTreeSet};

use super::Backups;
use crate::error::BackupError;
use crate::manifest::{Manifest, SavedLog};

impl Backups {
    /// Returns a sentence for each thing that the backups before `id` have, and that `chosen` lacks.
    ///
    /// `reduce` selects from a manifest what was selected from `chosen`.
    pub(super) async fn deleted_since(
        &self,
        time: i64,
        id: &str,
        chosen: &Manifest,
        reduce: impl Fn(&mut Manifest) -> Result<(), BackupError>,
    ) -> Result<Vec<String>, BackupError> {
        let mut earlier_ids = self.ids().await?;
        let position = earlier_ids.iter().position(|other| other == id);
        earlier_ids.truncate(position.unwrap_or(0));

        let mut last_backups: BTreeMap<String, String> = BTreeMap::new();
        while let Some(earlier_id) = earlier_ids.pop() {
            let Some(Ok(mut earlier)) = self.manifest_or_problem(&earlier_id).await? else { continue };
            if earlier.cluster != chosen.cluster || earlier.pattern != chosen.pattern {
                continue;
            }
            reduce(&mut earlier)?;
            for thing in missing_from(chosen, &earlier) {
                last_backups.entry(thing).or_insert_with(|| earlier_id.clone());
            }
            if earlier.created_at <= time {
                break;
            }
        }
        let describe = |(thing, backup)| format!("{thing}: it was deleted after backup {backup}, which still has it");
        Ok(last_backups.into_iter().map(describe).collect())
    }
}

/// Names the logs, cursors and groups of `earlier` that `later` lacks.
fn missing_from(later: &Manifest, earlier: &Manifest) -> Vec<String> {
    let later_logs: BTreeMap<u64, &SavedLog> = later.logs.iter().map(|log| (log.id, log)).collect();
    let mut missing = Vec::new();
    for log in &earlier.logs {
        let Some(later_log) = later_logs.get(&log.id) else {
            missing.push(format!("log {}", log.name));
            continue;
        };
        for cursor in cursors_of(log).difference(&cursors_of(later_log)) {
            missing.push(format!("cursor {cursor} of {}", log.name));
        }
    }
    for group in groups_of(earlier).difference(&groups_of(later)) {
        missing.push(format!("group {group}"));
    }
    missing
}

fn cursors_of(log: &SavedLog) -> BTreeSet<&str> {
    log.state.cursors.iter().map(|cursor| cursor.name.as_str()).collect()
}

/// The groups with an offset in one of the logs of `manifest`.
fn groups_of(manifest: &Manifest) -> BTreeSet<&str> {
    let logs: BTreeSet<u64> = manifest.logs.iter().map(|log| log.id).collect();
    let mut groups = BTreeSet::new();
    for group in &manifest.groups {
        if group.offsets.iter().any(|offset| logs.contains(&offset.log_id)) {
            groups.insert(group.group.as_str());
        }
    }
    groups
}
