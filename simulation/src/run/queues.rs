//! The steps of a run with work queues.

use std::time::Duration;

use quipu_protocol::ClusterLevel;

use super::Run;
use super::judge::JudgeTask;

/// Limit until the judge's workers have finished all jobs, without faults.
const FINISHING_LIMIT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Lets the judge finish all jobs, and judge them. Does nothing if the cluster has stayed below the level of queues.
    pub(super) fn finish_queues(&mut self) {
        let Some(plan) = self.scenario.queue_plan() else { return };
        let mut servers = self.cluster.nodes.values().filter_map(|node| node.server());
        let is_finalized = servers.any(|server| server.node().upgrades().node_level() >= ClusterLevel::QUEUES);
        if self.scenario.begins_at_first_level && !is_finalized && !self.queues.lock().is_created {
            return;
        }
        if self.ask(JudgeTask::FinishQueues(plan), FINISHING_LIMIT).is_none() {
            let details = format!("not within {FINISHING_LIMIT:?}: {}", self.queues.lock().unfinished);
            self.violated("queues-finish-their-jobs", details);
        }
    }
}
