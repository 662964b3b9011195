//! Finds logs by their names, and by patterns.

use std::collections::BTreeMap;
use std::ops::Bound;

use quipu_protocol::v1::LogSummary;
use quipu_protocol::{LogId, LogName, LogPattern};

use super::{Catalog, CatalogLog};

impl Catalog {
    /// Logs by name, without coordinators.
    pub fn names(&self) -> &BTreeMap<LogName, LogId> {
        &self.names
    }

    /// The log of that name.
    pub fn log_named(&self, name: &LogName) -> Option<(LogId, &CatalogLog)> {
        let id = *self.names.get(name)?;
        Some((id, self.logs.get(&id)?))
    }

    /// Logs whose names match `pattern`: the first `limit` of them by id, and the number of
    /// further ones.
    pub fn logs_matching(&self, pattern: &LogPattern, limit: usize) -> (Vec<LogId>, u64) {
        let found = logs_matching(&self.names, pattern, limit);
        (found.logs, found.left_out)
    }

    /// Returns one page of logs in the order of their names: at most `limit` that come after `after` and match
    /// `pattern`. The flag is true if more logs follow.
    pub fn logs_after(&self, after: &str, pattern: Option<&LogPattern>, limit: usize) -> (Vec<LogSummary>, bool) {
        let mut following = self.names_after(after, pattern);
        let page = following.by_ref().take(limit).filter_map(|(_, &id)| self.summary(id)).collect();
        (page, following.next().is_some())
    }

    /// Names and ids of the logs after a name, in order.
    pub fn names_after<'a>(
        &'a self,
        after: &'a str,
        pattern: Option<&'a LogPattern>,
    ) -> impl Iterator<Item = (&'a LogName, &'a LogId)> {
        let prefix = pattern.map_or("", LogPattern::prefix);
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let candidates = self.names.range::<str, _>((from, Bound::Unbounded));
        let candidates = candidates.take_while(move |(name, _)| name.as_str().starts_with(prefix));
        candidates.filter(move |(name, _)| pattern.is_none_or(|pattern| pattern.matches(name)))
    }

    /// Returns the name under which operators see a Raft group. The catalog and the coordinators get names in
    /// parentheses, which cannot collide with the name of a log.
    pub fn group_name(&self, id: LogId) -> String {
        if id == LogId::CATALOG {
            return "(catalog)".to_owned();
        }
        if let Some(position) = self.coordinators.iter().position(|coordinator| *coordinator == id) {
            return format!("(coordinator {})", position + 1);
        }
        match self.logs.get(&id) {
            Some(log) => log.name.to_string(),
            None => format!("(log {id})"),
        }
    }
}

/// Logs whose names match a pattern.
pub struct Found {
    /// The first matches, by id.
    pub(crate) logs: Vec<LogId>,
    /// Number of further matches.
    pub(crate) left_out: u64,
    /// Number of names that were compared with the pattern.
    pub(crate) looked_at: usize,
}

/// Finds the `names` that match `pattern`. Returns the first `limit` of them, by id.
pub fn logs_matching(names: &BTreeMap<LogName, LogId>, pattern: &LogPattern, limit: usize) -> Found {
    let prefix = pattern.prefix();
    let from_prefix = names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    let mut looked_at = 0;
    let mut logs: Vec<LogId> = Vec::new();
    for (name, id) in from_prefix.take_while(|(name, _)| name.as_str().starts_with(prefix)) {
        looked_at += 1;
        if pattern.matches(name) {
            logs.push(*id);
        }
    }
    logs.sort_unstable();
    let left_out = logs.len().saturating_sub(limit) as u64;
    logs.truncate(limit);
    Found { logs, left_out, looked_at }
}
