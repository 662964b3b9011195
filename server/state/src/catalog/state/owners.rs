//! Users that have created logs, for their quotas.

use std::collections::BTreeMap;

use quipu_protocol::{LogId, UserName};

/// Creators of the existing logs. A user that is deleted and created again keeps its logs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::catalog) struct Owners {
    by_log: BTreeMap<LogId, UserName>,
    /// Number of logs of each user that has any. Derived from `by_log`.
    counts: BTreeMap<UserName, u64>,
}

impl Owners {
    /// Makes `owner` the owner of `log`, in place of any previous one. With `None`, the log has no owner.
    pub(in crate::catalog) fn add(&mut self, log: LogId, owner: Option<UserName>) {
        self.remove(log);
        if let Some(owner) = owner {
            *self.counts.entry(owner.clone()).or_default() += 1;
            self.by_log.insert(log, owner);
        }
    }

    pub(in crate::catalog) fn remove(&mut self, log: LogId) {
        if let Some(owner) = self.by_log.remove(&log)
            && let Some(count @ 2..) = self.counts.remove(&owner)
        {
            self.counts.insert(owner, count - 1);
        }
    }

    pub(super) fn of(&self, log: LogId) -> Option<&UserName> {
        self.by_log.get(&log)
    }

    pub(super) fn count(&self, owner: &UserName) -> u64 {
        self.counts.get(owner).copied().unwrap_or(0)
    }
}
