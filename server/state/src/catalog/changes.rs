//! Logs that the last changes of the catalog affect. After a change, a node checks only those
//! instead of all logs.
//!
//! ```text
//!   version   40       41      42       43
//!             orders   all     orders   payments
//! ```
//!
//! The remembered changes are not part of the catalog's state. After a snapshot is installed there are none, and the
//! node checks all logs.

use std::collections::{BTreeSet, VecDeque};

use quipu_protocol::LogId;

/// Number of remembered changes. A node that is further behind checks all logs.
pub(super) const REMEMBERED_CHANGES: usize = 8_192;

/// Logs that one change affects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Affected {
    /// A log or a coordinator.
    One(LogId),
    /// All logs: the nodes changed.
    All,
    /// No log: the access rules or the policy changed.
    NoLog,
}

/// The last changes of a catalog, one for each of its versions.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes(VecDeque<Affected>);

/// The remembered changes do not matter when catalogs are compared.
impl PartialEq for Changes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Changes {
    pub(super) fn push(&mut self, affected: Affected) {
        if self.0.len() == REMEMBERED_CHANGES {
            self.0.pop_front();
        }
        self.0.push_back(affected);
    }

    /// Logs that the last `count` changes affect; `None` if that may be any log.
    pub(super) fn last(&self, count: u64) -> Option<BTreeSet<LogId>> {
        let first = self.0.len().checked_sub(usize::try_from(count).ok()?)?;
        let mut logs = BTreeSet::new();
        for affected in self.0.range(first..) {
            match affected {
                Affected::One(log) => {
                    logs.insert(*log);
                }
                Affected::All => return None,
                Affected::NoLog => {}
            }
        }
        Some(logs)
    }
}
