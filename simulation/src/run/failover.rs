//! Kills a leader at the end of a run, and checks that its groups do not wait for timeouts.

use std::collections::BTreeSet;

use quipu_protocol::LogId;
use quipu_raft::Role;

use super::Run;
use crate::event::Stop;

/// Number of messages or disk operations, one after the other, that have to fit into a heartbeat
/// interval. A follower waits that long for the last voters, and a lease lasts five or more.
const STEPS: u64 = 8;

impl Run<'_> {
    pub(super) fn check_failover(&mut self) {
        let (lease, timing) = (self.scenario.election_timeout(), &self.scenario.timing);
        let step_ms = timing.latency_ms.max(timing.disk_us.1 / 1_000) + timing.tick_ms;
        if self.scenario.settings.get("raft.heartbeat_ms").is_none_or(|heartbeat_ms| STEPS * step_ms > *heartbeat_ms) {
            // On so slow a network or disk, a failover may take as long as a timeout.
            return;
        }
        // Connections were reset just before, and the next heartbeats open them again.
        self.until(lease, |_| false);
        let Some(node) = self.leaders().into_iter().next().filter(|_| self.is_whole()) else { return };
        let mut leaderless = self.groups_led_by(|leader| leader == node);
        if !self.scenario.keeps_logs_awake() {
            // A leader that is killed while its log falls asleep may have no follower left to notice.
            leaderless.retain(|group| *group == LogId::CATALOG);
        }
        self.stop_node(node, Stop::Killed);
        let replaced = self.until(lease, |run| {
            leaderless = &leaderless - &run.groups_led_by(|leader| leader != node);
            leaderless.is_empty()
        });
        if !replaced {
            let details = format!("{lease:?} after the kill of node {node}, groups {leaderless:?} have no leader");
            self.violated("killed-leader-is-replaced-early", details);
        }
    }

    /// Groups with a leader on one of the selected nodes, and with a majority without it.
    fn groups_led_by(&self, is_selected: impl Fn(u64) -> bool) -> BTreeSet<LogId> {
        let servers =
            self.cluster.nodes.values().filter(|node| is_selected(node.number)).filter_map(|node| node.server());
        servers
            .flat_map(|server| server.node().replicas())
            .filter(|(.., status)| {
                status.role == Role::Leader && status.membership.voters.iter().all(|set| set.len() >= 3)
            })
            .map(|(group, ..)| group)
            .collect()
    }
}
