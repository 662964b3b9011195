//! Matching keeps the logs of reader groups up to date with their patterns.
//!
//! ```text
//!   a log is created ──▶ its name is compared with the pattern of every reader group
//!   a log is deleted ──▶ it is searched for among the logs of every reader group
//!   a reader group is new to this leader, or has too many logs ──▶ all names are compared with its pattern
//! ```
//!
//! A reader group stores the version of the catalog to which its logs belong. Therefore it is usually enough to compare
//! the logs that were created since the last scan. Names are compared without holding a lock.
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

/// The result of a leader's last settled scan.
#[derive(Debug, Default)]
pub(super) struct Matching {
    /// Position of the last scan; `None` before the first one.
    position: Option<Position>,
    /// Reader groups whose logs were up to date then.
    up_to_date: BTreeMap<ReaderGroupName, MatchedVersion>,
}

/// Position in the states of the catalog and the coordinator that a scan has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// Version of the catalog.
    version: u64,
    /// Last generation of any reader group.
    generation: Generation,
    /// Highest id of a log that was seen.
    newest_log: LogId,
    /// Number of logs that were ever deleted.
    deletions: u64,
}

/// The pattern and the version of the catalog from which the logs of a reader group were computed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MatchedVersion {
    pattern: LogPattern,
    version: u64,
}

/// Result of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    /// Reader groups whose set of logs has to change.
    pub(super) changed: Vec<Change>,
    /// Number of names that were compared with patterns.
    pub(super) matches: usize,
    position: Position,
    up_to_date: BTreeMap<ReaderGroupName, MatchedVersion>,
}

/// The new logs of a reader group.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) name: ReaderGroupName,
    pub(super) pattern: LogPattern,
    pub(super) matched: Matched,
}

/// A reader group that has members.
struct ActiveReaderGroup {
    name: ReaderGroupName,
    matched: MatchedVersion,
    /// True if no matching log was left out because of a limit.
    is_complete: bool,
    /// True if a log was deleted since the last scan, and the reader group still has a deleted log.
    has_deleted_log: bool,
}

/// A copy of all names of logs, at a version of the catalog.
struct AllNames {
    version: u64,
    names: BTreeMap<LogName, LogId>,
}

impl Matching {
    /// Scans the changes since the last settled scan; `None` if there are none.
    ///
    /// The logs of each reader group with members are found in the cheapest of three ways:
    /// 1. They belong to the present version of the catalog already.
    /// 2. They were right at the last scan, so that only created and deleted logs matter.
    /// 3. Otherwise all names are compared with the pattern. They are copied once for the whole scan.
    pub(super) fn scan(&self, states: &impl States) -> Option<Scan> {
        let (position, created) = self.catch_up(states);
        if self.position == Some(position) {
            return None;
        }
        let mut scan = Scan { changed: Vec::new(), matches: 0, position, up_to_date: BTreeMap::new() };
        let mut all_names = None;
        for active in self.active_reader_groups(states, position) {
            let matched = if active.is_complete && active.matched.version >= position.version {
                None
            } else if self.was_up_to_date(&active) {
                scan.matches += created.len();
                match_created_logs(states, &active, &created, position.version)
            } else {
                let all = all_names.get_or_insert_with(|| states.catalog(AllNames::of));
                let found = logs_matching(&all.names, &active.matched.pattern, MAX_GROUP_LOGS);
                scan.matches += found.looked_at;
                Some(Matched { version: all.version, logs: found.logs, left_out: found.left_out })
            };
            if let Some(matched) = matched
                && would_change(states, &active.name, &matched)
            {
                scan.changed.push(Change { name: active.name, pattern: active.matched.pattern, matched });
            } else {
                scan.up_to_date.insert(active.name, active.matched);
            }
        }
        Some(scan)
    }

    /// Accepts a scan whose changes have all been proposed.
    pub(super) fn settle(&mut self, scan: Scan) {
        *self = Self { position: Some(scan.position), up_to_date: scan.up_to_date };
    }

    /// Returns the present position, and the logs that were created since the last one.
    fn catch_up(&self, states: &impl States) -> (Position, Vec<(LogId, LogName)>) {
        let newest_known = self.position.map_or(LogId::CATALOG, |position| position.newest_log);
        let generation = states.coordinator(GroupCoordinator::generation);
        states.catalog(|catalog| {
            let logs = catalog.logs();
            let newest_log = logs.last_key_value().map_or(newest_known, |(newest, _)| newest_known.max(*newest));
            let position =
                Position { version: catalog.version(), generation, newest_log, deletions: catalog.deletions() };
            // The first scan compares all names with every pattern anyway.
            if self.position.is_none() {
                return (position, Vec::new());
            }
            let newer = logs.range((Bound::Excluded(newest_known), Bound::Unbounded));
            let created = newer.filter(|(_, log)| log.kind == GroupKind::Records);
            (position, created.map(|(id, log)| (*id, log.name.clone())).collect())
        })
    }

    fn active_reader_groups(&self, states: &impl States, position: Position) -> Vec<ActiveReaderGroup> {
        let has_new_deletions = self.position.is_some_and(|last| last.deletions != position.deletions);
        states.coordinator(|coordinator| {
            states.catalog(|catalog| {
                let active = coordinator.reader_groups().iter().filter(|(_, readers)| !readers.members.is_empty());
                let active = active.map(|(name, readers)| ActiveReaderGroup {
                    name: name.clone(),
                    matched: MatchedVersion { pattern: readers.pattern.clone(), version: readers.version },
                    is_complete: readers.left_out == 0,
                    has_deleted_log: has_new_deletions && readers.logs.keys().any(|log| catalog.is_deleted(*log)),
                });
                active.collect()
            })
        })
    }

    /// Returns true if the logs of a reader group were up to date at the last scan, or are newer.
    fn was_up_to_date(&self, active: &ActiveReaderGroup) -> bool {
        let Some(last) = self.position else { return false };
        let is_newer = active.matched.version >= last.version;
        let is_unchanged = self.up_to_date.get(&active.name) == Some(&active.matched);
        active.is_complete && (is_newer || is_unchanged)
    }
}

impl AllNames {
    fn of(catalog: &Catalog) -> Self {
        Self { version: catalog.version(), names: catalog.names().clone() }
    }
}

/// Returns the new logs of a reader group: its present ones without those that were deleted, plus those of `created`
/// that match its pattern. Returns `None` if nothing was deleted or matches, or if the reader group no longer exists.
fn match_created_logs(
    states: &impl States,
    active: &ActiveReaderGroup,
    created: &[(LogId, LogName)],
    version: u64,
) -> Option<Matched> {
    let matching = created.iter().filter(|(_, name)| active.matched.pattern.matches(name));
    let added: BTreeSet<LogId> = matching.map(|(log, _)| *log).collect();
    if added.is_empty() && !active.has_deleted_log {
        return None;
    }
    let logs: BTreeSet<LogId> = states.coordinator(|coordinator| {
        let readers = coordinator.reader_groups().get(&active.name)?;
        let candidates = readers.logs.keys().chain(&added).copied();
        Some(states.catalog(|catalog| candidates.filter(|log| !catalog.is_deleted(*log)).collect()))
    })?;
    let left_out = logs.len().saturating_sub(MAX_GROUP_LOGS) as u64;
    Some(Matched { version, logs: logs.into_iter().take(MAX_GROUP_LOGS).collect(), left_out })
}

/// Returns true if `matched` would change the reader group `name`: its logs differ, and it is not older than the logs
/// that the reader group has.
fn would_change(states: &impl States, name: &ReaderGroupName, matched: &Matched) -> bool {
    let differs =
        |readers: &ReaderGroup| matched.version >= readers.version && !readers.logs.keys().eq(matched.logs.iter());
    states.coordinator(|coordinator| coordinator.reader_groups().get(name).is_some_and(differs))
}

#[cfg(test)]
mod tests;
