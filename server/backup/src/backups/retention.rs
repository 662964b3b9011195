//! Decides which backups have expired. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::Timestamp;

use super::inventory::Entry;

/// The rules for which backups to keep. They apply separately to each cluster and pattern. A backup is kept if either
/// rule keeps it.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Number of the newest intact backups to keep, at least 1. A backup with a known problem does not count, but is
    /// kept if it is newer than the oldest of these.
    pub count: u64,
    /// Keeps every backup that is at most this much older than the newest one. `None` keeps no backup for its age.
    pub age: Option<Duration>,
}

/// A backup whose manifest can be read.
struct Dated<'a> {
    entry: &'a Entry,
    created_at: Timestamp,
}

impl Retention {
    /// Returns the ids of the `entries` that neither rule keeps. `entries` must be sorted, the oldest first. A backup
    /// whose manifest cannot be read never expires.
    ///
    /// One wrong clock must not delete backups early. So ages are measured from `now` or from the time of the newest
    /// backup, whichever is earlier. And once a backup is young enough to be kept, all later ones are kept too,
    /// whatever their times are.
    pub fn expired(&self, entries: &[Entry], now: Timestamp) -> Vec<String> {
        // A series is the backups of one cluster with one pattern.
        let mut all_series: BTreeMap<_, Vec<Dated<'_>>> = BTreeMap::new();
        for entry in entries {
            let Some(backup) = &entry.backup else { continue };
            let series = all_series.entry((backup.cluster, &backup.pattern)).or_default();
            series.push(Dated { entry, created_at: backup.created_at });
        }

        let mut expired = Vec::new();
        for series in all_series.values() {
            let mut first_kept = self.first_kept_by_count(series);
            if let Some(first_young) = self.first_kept_by_age(series, now) {
                first_kept = first_kept.min(first_young);
            }
            expired.extend(series[..first_kept].iter().map(|backup| backup.entry.id.clone()));
        }
        expired
    }

    /// Returns the position from which `series` has [`count`](Self::count) intact backups, or 0 if it has fewer.
    fn first_kept_by_count(&self, series: &[Dated<'_>]) -> usize {
        let mut intact = 0;
        for (position, backup) in series.iter().enumerate().rev() {
            if backup.entry.problem.is_none() {
                intact += 1;
                if intact >= self.count {
                    return position;
                }
            }
        }
        0
    }

    /// Returns the position of the first backup of `series` that is not older than [`age`](Self::age).
    fn first_kept_by_age(&self, series: &[Dated<'_>], now: Timestamp) -> Option<usize> {
        let max_age = self.age?;
        let end = now.min(series.last()?.created_at);
        series.iter().position(|backup| {
            let age = Duration::from_millis(end.get().abs_diff(backup.created_at.get()));
            backup.created_at <= end && age <= max_age
        })
    }
}

#[cfg(test)]
mod tests {
    use quipu_objects::StoreError;
    use quipu_sdk::ClusterId;

    use super::*;
    use crate::manifest::Backup;

    const DAY_MS: i64 = 86_400_000;

    /// Backups of these days, whose ids are their positions.
    fn backups(days: &[i64]) -> Vec<Entry> {
        let entry = |(position, day): (usize, &i64)| {
            let id = position.to_string();
            let created_at = Timestamp::new(day * DAY_MS);
            let backup = Backup {
                id: id.clone(),
                cluster: ClusterId::new(1),
                level: quipu_protocol::ClusterLevel::FIRST,
                created_at,
                pattern: None,
                logs: 1,
                bytes: 1,
                lost_offsets: 0,
                lacks_groups: false,
            };
            Entry { id, backup: Some(backup), problem: None }
        };
        days.iter().enumerate().map(entry).collect()
    }

    fn expired_within_a_week(days: &[i64], today: i64) -> Vec<String> {
        let week = Retention { count: 1, age: Some(Duration::from_secs(7 * 86_400)) };
        week.expired(&backups(days), Timestamp::new(today * DAY_MS))
    }

    #[test]
    fn wrong_clock_deletes_no_young_backup() {
        assert_eq!(expired_within_a_week(&[1, 18, 19, 20], 20), ["0"]);
        assert_eq!(expired_within_a_week(&[1, 18, 19, 20], 385), ["0"], "the clock of the prune is ahead");
        assert_eq!(expired_within_a_week(&[1, 18, 19, 385], 20), ["0"], "the newest backup is from the future");
        assert_eq!(expired_within_a_week(&[1, 18, 0, 20], 20), ["0"], "one is from the past");
        assert_eq!(expired_within_a_week(&[385, 1, 18, 20], 20), ["0", "1"], "an old one is from the future");
    }

    #[test]
    fn damaged_backup_does_not_count_as_kept() {
        let mut entries = backups(&[1, 2, 3]);
        entries[2].problem = Some(StoreError::Damaged(String::new()).into());
        assert_eq!(Retention { count: 1, age: None }.expired(&entries, Timestamp::new(0)), ["0"]);
    }
}
