//! Checks of sleeping logs. Their replicas are not observed all the time, since they do not change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_node::SleepingReplica;
use quipu_protocol::LogId;
use quipu_storage::journal::EntryId;

use super::judge::JudgeTask;
use super::{Run, STAYING_TIMEOUTS, WHOLE_LIMIT};
use crate::scenario::names::{DEAD_LETTERS, JOBS};

/// Limit until all logs sleep.
const SLEEP_LIMIT: Duration = Duration::from_secs(30);

impl Run<'_> {
    /// All sleeping replicas, with their nodes.
    fn sleeping(&self) -> impl Iterator<Item = (u64, SleepingReplica)> {
        self.cluster.nodes.values().flat_map(|node| {
            let replicas = node.server().map(|server| server.node().sleeping_replicas()).unwrap_or_default();
            replicas.into_iter().map(|replica| (node.number, replica))
        })
    }

    /// Groups with a sleeping replica.
    pub(super) fn sleeping_groups(&self) -> BTreeSet<LogId> {
        self.sleeping().map(|(_, replica)| replica.key.group).collect()
    }

    /// First reason why the replicas that do not run are not complete, if there is one.
    pub(super) fn missing_in_sleep(&self) -> Option<String> {
        let mut servers = self.cluster.nodes.values().filter_map(|node| node.server());
        if servers.any(|server| server.node().changing_count() > 0) {
            return Some("a replica is being started or stopped".to_owned());
        }
        let mut lasts = BTreeMap::new();
        self.sleeping().find_map(|(node, replica)| {
            let other = *lasts.entry(replica.key.group).or_insert(replica.last);
            let is_complete = replica.votes && replica.last == other && !self.always.is_gone(replica.key.group);
            (!is_complete).then(|| format!("node {node}: {replica:?}, and another one ends with {other:?}"))
        })
    }

    /// Returns true if every replica on the new disk of `node` votes, and has its entries up to
    /// `targets`.
    pub(super) fn is_resynced(&self, node: u64, boot: u64, targets: &BTreeMap<LogId, u64>) -> bool {
        let host = &self.cluster.nodes[&node];
        let Some(server) = host.server().filter(|_| host.serves()) else { return false };
        let raft = server.node();
        let mut asleep = self.sleeping_groups();
        for (group, ..) in &raft.replicas() {
            asleep.remove(group);
        }
        raft.changing_count() == 0
            && raft.failed_replicas().is_empty()
            && self
                .sleeping()
                .all(|(_, replica)| replica.votes && reaches(replica.last, targets.get(&replica.key.group)))
            && self.always.is_resynced(node, boot, targets, &asleep)
    }

    /// Checks that replicas catch up by themselves. Appends to all logs follow, and would hide it
    /// if they did not.
    pub(super) fn check_catch_up(&mut self) {
        if self.scenario.breaks.is_none() {
            return;
        }
        let committed = self.always.committed();
        // At an operator's rate of 100 kB/s, a copy may rightly take longer than the limit.
        if self.scenario.has_operator() && self.ask(JudgeTask::LiftRates, WHOLE_LIMIT).is_none() {
            return self.violated("live-after-healing", format!("the policy was not changed within {WHOLE_LIMIT:?}"));
        }
        let behind = |run: &Self| {
            run.sleeping()
                .find(|(_, replica)| !replica.votes || !reaches(replica.last, committed.get(&replica.key.group)))
        };
        let all_serve = |run: &Self| run.cluster.nodes.values().all(|node| node.serves());
        self.until(WHOLE_LIMIT, |run| all_serve(run) && behind(run).is_none());
        if let Some((node, replica)) = behind(self) {
            let committed = committed.get(&replica.key.group);
            self.violated("sleeping-replicas-catch-up", format!("node {node}: {replica:?}; committed: {committed:?}"));
        }
    }

    /// Checks that unused logs fall asleep, and do not wake each other again and again.
    pub(super) fn check_idle_logs(&mut self) {
        if self.scenario.breaks.is_none() {
            return;
        }
        let Some(server) = self.cluster.nodes.values().find_map(|node| node.server()) else { return };
        let mut names = self.history.created();
        names.retain(|name| !self.scenario.logs.iter().any(|log| log.name == *name && log.has_retention()));
        if let Some(plan) = self.scenario.queue_plan() {
            names.push(DEAD_LETTERS.to_owned());
            if !plan.has_retention {
                names.push(JOBS.to_owned());
            }
        }
        let logs: BTreeSet<_> = names.iter().filter_map(|name| server.node().log_id(&name.parse().ok()?)).collect();
        let calm = self.scenario.election_timeout() * STAYING_TIMEOUTS;
        let mut last_awake = (self.now(), None);
        let sleep = self.until(SLEEP_LIMIT, |run| {
            let servers = run.cluster.nodes.values().filter_map(|node| node.server());
            if let Some(awake) =
                servers.flat_map(|server| server.node().replicas()).find(|(log, ..)| logs.contains(log))
            {
                last_awake = (run.now(), Some(awake));
            }
            run.now() >= last_awake.0 + calm
        });
        if !sleep {
            self.violated("idle-logs-sleep", format!("not within {SLEEP_LIMIT:?}: {last_awake:?}"));
        }
    }
}

/// True if a log that ends with `last` has the entry at the index `target`, or there is no target.
fn reaches(last: Option<EntryId>, target: Option<&u64>) -> bool {
    last.map_or(0, |last| last.index.get()) >= target.copied().unwrap_or(0)
}
