//! The logs that take the most space on this node's disk, for its operator.

use std::cmp::Reverse;
use std::time::Duration;

use quipu_protocol::{DiskHold, DiskUsage};

use super::inner::POISONED;
use super::{Inner, RaftNode};
use crate::group::Role;
use crate::log::LogReplica;

/// Number of logs that are reported.
const REPORTED: usize = 3;

/// Shortest time between two computations.
const INTERVAL: Duration = Duration::from_secs(1);

/// Largest number of logs whose rows are read for one computation.
const MAX_READ: usize = 1_000;

/// The largest logs, and the monotonic time at which they were computed.
pub(super) type LargestLogs = Option<(Duration, Vec<DiskUsage>)>;

impl RaftNode {
    /// The logs that take the most space on this node's disk, the largest first: at most 3.
    pub fn largest_logs(&self) -> Vec<DiskUsage> {
        self.inner().largest_logs()
    }
}

impl Inner {
    /// See [`RaftNode::largest_logs`]. Called for every refused append.
    pub(super) fn largest_logs(&self) -> Vec<DiskUsage> {
        let now = self.environment.clock.monotonic();
        let mut known = self.largest_logs.lock().expect(POISONED);
        match &*known {
            Some((at, logs)) if now.saturating_sub(*at) < INTERVAL => logs.clone(),
            _ => {
                let logs = self.find_largest_logs();
                *known = Some((now, logs.clone()));
                logs
            }
        }
    }

    fn find_largest_logs(&self) -> Vec<DiskUsage> {
        let mut logs: Vec<(u64, LogReplica)> = {
            let logs = self.logs.lock().active().clone();
            let running = logs.values().filter_map(|here| here.state.log());
            running.map(|log| (log.appended_bytes(), log.clone())).collect()
        };
        // No log has more bytes than were ever appended to it.
        logs.sort_by_key(|(appended, _)| Reverse(*appended));
        let mut largest: Vec<(u64, Option<DiskHold>, LogReplica)> = Vec::new();
        for (appended, log) in logs.into_iter().take(MAX_READ) {
            if largest.len() == REPORTED && largest.last().is_some_and(|(bytes, ..)| *bytes >= appended) {
                break;
            }
            match log.disk_usage() {
                Ok((bytes, hold)) => largest.push((bytes, hold, log)),
                Err(error) => {
                    tracing::warn!(key = %log.group().key(), %error, "the size of a log cannot be determined");
                }
            }
            largest.sort_by_key(|(bytes, ..)| Reverse(*bytes));
            largest.truncate(REPORTED);
        }
        let usage = |(bytes, hold, log): (u64, Option<DiskHold>, LogReplica)| {
            let id = log.group().key().group;
            let leads = log.group().status().role == Role::Leader;
            let delay = leads.then(|| log.retention_delay(&log.settings()).ok().flatten()).flatten();
            DiskUsage { log: self.log_name(id), bytes, hold, delay }
        };
        let mut largest: Vec<_> = largest.into_iter().filter(|(bytes, ..)| *bytes > 0).map(usage).collect();
        let asleep: Vec<_> = self.logs.lock().largest_sleeping().take(REPORTED).collect();
        for (log, bytes, hold) in asleep {
            largest.push(DiskUsage { log: self.log_name(log), bytes, hold, delay: None });
        }
        largest.sort_by_key(|usage| Reverse(usage.bytes));
        largest.truncate(REPORTED);
        largest
    }
}
