//! The replicas of logs, for metrics. Wakes no log.

use std::collections::BTreeSet;

use quipu_protocol::{LogId, OffsetRange};
use quipu_raft::group::{GroupStatus, Role};
use quipu_state::log::{HoldUsage, LogView};
use quipu_storage::journal::ReplicaKey;

use super::Reports;
use crate::table::RunState;

/// A log's replica on a node, for metrics.
#[derive(Clone, derive_more::Debug)]
#[debug("ObservedLog {{ name: {:?}, range: {:?}, .. }}", self.name, self.range)]
pub struct ObservedLog {
    /// Name of the log; its number while the local copy of the catalog lacks it.
    pub name: String,
    /// Status of the group, as the replica knows it; `None` while it sleeps.
    pub status: Option<GroupStatus>,
    /// Range of records that can be read here.
    pub range: OffsetRange,
    /// True if the replica has run for longer than an election takes, and knows no leader.
    pub is_leaderless: bool,
    /// True if the replica leads, or did so before the log fell asleep.
    pub(super) is_last_leader: bool,
    pub(super) view: LogView,
}

impl Reports {
    /// The running replicas of logs and the first `sleeping` others, in the order in which the logs
    /// were created. Wakes none of them.
    pub async fn observe_logs(&self, sleeping: usize) -> Vec<ObservedLog> {
        let logs: BTreeSet<LogId> = {
            let logs = self.table.lock();
            logs.sleeping().take(sleeping).map(|key| key.group).chain(logs.active().keys().copied()).collect()
        };
        let mut observed = Vec::with_capacity(logs.len());
        for log in logs {
            if let Some(log) = self.observe(log).await {
                observed.push(log);
            }
        }
        observed
    }

    /// The replica of a log, if it runs or sleeps.
    pub(super) async fn observe(&self, group: LogId) -> Option<ObservedLog> {
        let here = self.table.lock().get(group)?;
        let key = ReplicaKey { group, replica: here.replica };
        let settled_at = here.state.log().map(|replica| replica.activity().started() + self.context.election_limit());
        let (view, status) = match here.state {
            RunState::Running(replica) => (LogView::clone(&replica), Some(replica.group().status())),
            RunState::Asleep(sleep) if self.context.journal().stalled().is_none() => {
                (Box::pin(self.replicas.sleeping_view(key, sleep)).await?, None)
            }
            _ => return None,
        };
        let is_last_leader = match &status {
            Some(status) => status.role == Role::Leader,
            None => self
                .catalog
                .last_leader(key, &self.catalog.log(group)?)
                .is_some_and(|place| place.replica == key.replica),
        };
        let is_leaderless = status.as_ref().is_some_and(|status| status.leader.is_none())
            && settled_at.is_some_and(|at| at <= self.context.clock().monotonic());
        let name = self.catalog.log_name(group);
        let range = view.range();
        Some(ObservedLog { name, status, range, is_leaderless, is_last_leader, view })
    }

    /// Returns the name and the holds of each log in `logs` that this node leads, or led before it fell asleep. Logs
    /// whose rows cannot be read are left out.
    pub fn held_records(&self, logs: &[ObservedLog]) -> Vec<(String, Vec<HoldUsage>)> {
        let led = logs.iter().filter(|log| log.is_last_leader);
        let usages = led.filter_map(|log| {
            let unreadable = |error| tracing::warn!(log = log.name, %error, "cannot read which records cursors hold");
            Some((log.name.clone(), log.view.hold_usages().map_err(unreadable).ok()?))
        });
        usages.collect()
    }
}
