//! Matching: keeps the logs of reader groups up to date with their patterns.
//!
//! ```text
//!   a log is created ──▶ its name is compared with every group's pattern
//!   a log is deleted ──▶ it is searched for in every group's logs
//!   a group is new to this leader, or has too many logs ──▶ all names against its pattern
//! ```
//!
//! A group's logs belong to a version of the catalog, which the group stores. Therefore it is
//! usually enough to compare the logs that were created since the last scan. Names are compared
//! without holding a lock.
//!
//! # Invariant
//! A scan counts only once all of its changes were proposed ([`Matching::settle`]). Otherwise it
//! is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quipu_protocol::{Generation, LogId, LogName, LogPattern, ReaderGroupName};

use super::{GroupCoordinator, MAX_GROUP_LOGS, Matched, ReaderGroup};
use crate::catalog::{Catalog, GroupKind, logs_matching};

/// Access to the states of the catalog and of the coordinator, each under its lock.
pub(super) trait States {
    /// Calls `look` with the catalog.
    fn catalog<T>(&self, look: impl FnOnce(&Catalog) -> T) -> T;
    /// Calls `look` with the coordinator.
    fn coordinator<T>(&self, look: impl FnOnce(&GroupCoordinator) -> T) -> T;
}

/// Reader groups that a leader has checked.
#[derive(Debug, Default)]
pub(super) struct Matching {
    /// Position of the last scan; `None` before the first one.
    as_of: Option<AsOf>,
    /// Groups whose logs were up to date then, with their versions.
    up_to_date: BTreeMap<ReaderGroupName, MatchedVersion>,
}

/// Position in the states of the catalog and the coordinator that a scan has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AsOf {
    version: u64,
    generation: Generation,
    /// The newest log, and the number of deleted ones.
    newest: LogId,
    deletions: u64,
}

/// Identifies the logs of a group. Unchanged if nobody has matched the group again.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MatchedVersion {
    pattern: LogPattern,
    version: u64,
}

/// Result of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    /// Groups that have to share other logs, with these logs.
    pub(super) changed: Vec<(ReaderGroupName, LogPattern, Matched)>,
    /// Number of names that were compared with patterns.
    pub(super) matches: usize,
    as_of: AsOf,
    up_to_date: BTreeMap<ReaderGroupName, MatchedVersion>,
}

/// A group that has members.
struct ActiveGroup {
    name: ReaderGroupName,
    matched: MatchedVersion,
    /// True if all matching logs are among its logs.
    is_whole: bool,
    has_deleted: bool,
}

impl Matching {
    /// Scans the changes since the last settled scan; `None` if there are none.
    pub(super) fn scan(&self, states: &impl States) -> Option<Scan> {
        let newest_known = self.as_of.map_or(LogId::CATALOG, |as_of| as_of.newest);
        let generation = states.coordinator(GroupCoordinator::generation);
        let (as_of, created) = states.catalog(|catalog| {
            let logs = catalog.logs();
            let newest = logs.last_key_value().map_or(newest_known, |(newest, _)| newest_known.max(*newest));
            let as_of = AsOf { version: catalog.version(), generation, newest, deletions: catalog.deletions() };
            // The first scan compares all names with every group's pattern anyway.
            let since = if self.as_of.is_some() { newest_known } else { newest };
            let newer = logs
                .range((Bound::Excluded(since), Bound::Unbounded))
                .filter(|(_, log)| log.kind == GroupKind::Records);
            (as_of, newer.map(|(id, log)| (*id, log.name.clone())).collect::<Vec<_>>())
        });
        if self.as_of == Some(as_of) {
            return None;
        }
        let mut scan = Scan { changed: Vec::new(), matches: 0, as_of, up_to_date: BTreeMap::new() };
        let mut names = None;
        for used in self.active_groups(states, as_of) {
            let matched = if used.matched.version >= as_of.version && used.is_whole {
                None
            } else if self.is_known(&used) {
                self.with(states, &used, &created, as_of.version, &mut scan.matches)
            } else {
                let (version, names) = &*names
                    .get_or_insert_with(|| states.catalog(|catalog| (catalog.version(), catalog.names().clone())));
                let found = logs_matching(names, &used.matched.pattern, MAX_GROUP_LOGS);
                scan.matches += found.looked_at;
                let matched = Matched { version: *version, logs: found.logs, left_out: found.left_out };
                is_other(states, &used, &matched).then_some(matched)
            };
            match matched {
                Some(matched) => scan.changed.push((used.name, used.matched.pattern, matched)),
                None => drop(scan.up_to_date.insert(used.name, used.matched)),
            }
        }
        Some(scan)
    }

    /// Accepts a scan whose changes have all been proposed.
    pub(super) fn settle(&mut self, scan: Scan) {
        *self = Self { as_of: Some(scan.as_of), up_to_date: scan.up_to_date };
    }

    /// The groups that have members.
    fn active_groups(&self, states: &impl States, as_of: AsOf) -> Vec<ActiveGroup> {
        let has_new_gaps = self.as_of.is_some_and(|before| before.deletions != as_of.deletions);
        states.coordinator(|coordinator| {
            states.catalog(|catalog| {
                let used = coordinator.groups().iter().filter(|(_, group)| !group.members.is_empty());
                let used = used.map(|(name, group)| ActiveGroup {
                    name: name.clone(),
                    matched: MatchedVersion { pattern: group.pattern.clone(), version: group.version },
                    is_whole: group.left_out == 0,
                    has_deleted: has_new_gaps && group.logs.keys().any(|log| catalog.is_deleted(*log)),
                });
                used.collect()
            })
        })
    }

    /// Returns true if the group's logs were up to date at the last scan, or are newer.
    fn is_known(&self, used: &ActiveGroup) -> bool {
        let Some(before) = self.as_of else { return false };
        used.is_whole
            && (used.matched.version >= before.version || self.up_to_date.get(&used.name) == Some(&used.matched))
    }

    /// New logs of the group, if they differ from the current ones: those without the deleted
    /// ones, and with the matching ones of `created`.
    fn with(
        &self,
        states: &impl States,
        used: &ActiveGroup,
        created: &[(LogId, LogName)],
        version: u64,
        matches: &mut usize,
    ) -> Option<Matched> {
        *matches += created.len();
        let matching = created.iter().filter(|(_, name)| used.matched.pattern.matches(name));
        let fresh: BTreeSet<LogId> = matching.map(|(log, _)| *log).collect();
        if fresh.is_empty() && !used.has_deleted {
            return None;
        }
        let logs: BTreeSet<LogId> = states.coordinator(|coordinator| {
            states.catalog(|catalog| {
                let group = coordinator.groups().get(&used.name)?;
                let had = group.logs.keys().chain(&fresh).copied();
                Some(had.filter(|log| !catalog.is_deleted(*log)).collect())
            })
        })?;
        let left_out = logs.len().saturating_sub(MAX_GROUP_LOGS) as u64;
        let matched = Matched { version, logs: logs.into_iter().take(MAX_GROUP_LOGS).collect(), left_out };
        is_other(states, used, &matched).then_some(matched)
    }
}

/// Returns true if the group shares other logs than `matched`, and they are not of a newer version
/// of the catalog.
fn is_other(states: &impl States, used: &ActiveGroup, matched: &Matched) -> bool {
    let differs = |group: &ReaderGroup| matched.version >= group.version && !group.logs.keys().eq(matched.logs.iter());
    states.coordinator(|coordinator| coordinator.groups().get(&used.name).is_some_and(differs))
}

#[cfg(test)]
mod tests;
