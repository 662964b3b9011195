//! Overloads the processors of all nodes with wake-ups, and checks that the cluster is only slow.

use std::time::Duration;

use quipu_protocol::LogId;
use quipu_raft::Role;

use super::judge::{JudgeResult, JudgeTask};
use super::{Run, STAYING_TIMEOUTS};
use crate::scenario::BurstPlan;

/// Limit until all logs have their record, and until the burst is served.
const BURST_LIMIT: Duration = Duration::from_secs(120);
/// Limit for one append of the bystander.
const APPEND_LIMIT: Duration = Duration::from_secs(2);
/// Limit until a node has started beside the awake logs.
const START_LIMIT: Duration = Duration::from_secs(10);
/// Limit until all logs sleep.
const REST_LIMIT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// The last phase of a run: the checks of other phases do not know these logs.
    pub(super) fn check_burst(&mut self, plan: BurstPlan) {
        // An observation of hundreds of replicas takes longer than their work.
        self.observe_every = self.scenario.election_timeout() / 4;
        if self.ask(JudgeTask::PrepareBurst(plan), BURST_LIMIT).is_none() || !self.comes_to_rest() {
            return self.violated("a-burst-is-served", "its logs were not written, or did not fall asleep".to_owned());
        }
        let catalog_leader = self.always.leaders().remove(&LogId::CATALOG);
        let may_hand_over = self.groups_of_unreliable_leaders().contains(&LogId::CATALOG);
        for node in self.cluster.nodes.values() {
            node.host.cpu.set_cost(Duration::from_micros(plan.poll_us));
        }
        match self.ask(JudgeTask::Burst(plan), BURST_LIMIT) {
            Some(JudgeResult::LongestAppend(longest)) if longest > APPEND_LIMIT => {
                self.violated("a-bystander-is-served", format!("an append took {longest:?} during {plan:?}"));
            }
            Some(_) => {}
            None => return self.violated("a-burst-is-served", format!("{plan:?} not within {BURST_LIMIT:?}")),
        }
        if !plan.by_member {
            self.restart_beside_awake_logs();
        }
        if !self.comes_to_rest() {
            self.violated("idle-logs-sleep", format!("not within {REST_LIMIT:?} after {plan:?}"));
        }
        let now = self.always.leaders().remove(&LogId::CATALOG);
        if now != catalog_leader && !may_hand_over {
            self.violated("a-leader-stays", format!("{catalog_leader:?} led the catalog, and after {plan:?} {now:?}"));
        }
    }

    /// Restarts a follower of the catalog. The leaders of all awake logs then wake its replicas at once.
    fn restart_beside_awake_logs(&mut self) {
        let catalog = self.always.groups().find(|(group, _)| *group == LogId::CATALOG);
        let follower =
            catalog.and_then(|(_, replicas)| replicas.values().find(|replica| replica.status.role != Role::Leader));
        let Some(node) = follower.map(|replica| replica.node) else { return };
        self.restart(node);
        if !self.until(START_LIMIT, |run| run.cluster.nodes[&node].server().is_some()) {
            self.violated("a-burst-is-served", format!("node {node} did not start within {START_LIMIT:?}"));
        }
    }

    /// Returns true once no replica of a log has been awake for several election timeouts.
    fn comes_to_rest(&mut self) -> bool {
        let calm = self.scenario.election_timeout() * STAYING_TIMEOUTS;
        let mut awake_at = self.now();
        self.until(REST_LIMIT + calm, |run| {
            let mut servers = run.cluster.nodes.values().filter_map(|node| node.server());
            if servers.any(|server| server.node().has_awake_logs()) {
                awake_at = run.now();
            }
            run.now() >= awake_at + calm
        })
    }
}
