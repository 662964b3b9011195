//! Kills a leader at the end of a run, and checks that its groups do not wait for timeouts. Some runs
//! let the disk of a leader hang before, or pause its followers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_protocol::LogId;
use quipu_raft::Role;

use super::Run;
use super::judge::JudgeTask;
use crate::event::Stop;
use crate::scenario::LogPlan;
use crate::scenario::names::REPLICATED;

/// Number of messages or disk operations, one after the other, that have to fit into a heartbeat
/// interval. A follower waits that long for the last voters, and a lease lasts five or more.
const STEPS: u64 = 8;
/// One of so many seeds lets a disk hang, which takes several seconds.
const SEEDS_PER_HUNG_DISK: u64 = 4;
/// One of so many seeds pauses the followers.
const SEEDS_PER_PAUSE: u64 = 4;
/// Time for two appends and their delivery while a disk hangs, with several timeouts of calls.
const HUNG_DISK_LIMIT: Duration = Duration::from_secs(60);
/// Longest pause of a node between two attempts to connect to a peer.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

impl Run<'_> {
    pub(super) fn check_hung_disk(&mut self) {
        let suits =
            |plan: &&LogPlan| plan.replicas >= 3 && !plan.has_retention() && !plan.exclusive && plan.name != REPLICATED;
        let Some(log) = self.scenario.logs.iter().find(suits).map(|plan| plan.name.clone()) else { return };
        if !self.scenario.seed.is_multiple_of(SEEDS_PER_HUNG_DISK) || !self.is_whole() {
            return;
        }
        let leader = Arc::new(AtomicU64::new(0));
        self.verdicts.ask(JudgeTask::LeaveHungDisk(log.clone(), Arc::clone(&leader)));
        self.until(HUNG_DISK_LIMIT, |run| leader.load(Ordering::Relaxed) != 0 || run.verdicts.is_answered());
        let node = leader.load(Ordering::Relaxed);
        let Some(disk) = self.cluster.nodes.get(&node).map(|node| Arc::clone(&node.behaviour)) else { return };
        disk.stall(true);
        if !self.until(HUNG_DISK_LIMIT, |run| run.verdicts.is_answered()) {
            let details = format!("log {log}: a record was not appended and read while the disk of node {node} hung");
            self.violated("readers-leave-a-hung-disk", details);
        }
        disk.stall(false);
        // The node stands for elections again after its next check of the disk.
        self.until(Duration::from_secs(1), |_| false);
        self.until(HUNG_DISK_LIMIT, Run::is_whole);
    }

    pub(super) fn check_failover(&mut self) {
        let lease = self.scenario.election_timeout();
        let timing = &self.scenario.timing;
        let step_ms = timing.latency_ms.max(timing.disk_us.1 / 1_000) + timing.tick_ms;
        if self.scenario.settings.get("raft.heartbeat_ms").is_none_or(|heartbeat_ms| STEPS * step_ms > *heartbeat_ms) {
            // On so slow a network or disk, a failover may take as long as a timeout.
            return;
        }
        // Links were cut and reset just before. A follower notices the kill only if its leader has connected again.
        self.until(MAX_BACKOFF + lease, |_| false);
        if self.scenario.seed % SEEDS_PER_PAUSE == 1 && self.is_whole() {
            self.check_paused_followers(lease);
        }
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

    /// Pauses all nodes but the catalog's leader for a little more than its `lease`, as an overload may.
    fn check_paused_followers(&mut self, lease: Duration) {
        let follows = |node: &u64| !self.groups_led_by(|leader| leader == *node).contains(&LogId::CATALOG);
        let running = self.cluster.nodes.values().filter(|node| node.is_up()).map(|node| node.number);
        let followers: Vec<u64> = running.filter(follows).collect();
        let before = self.always.leaders().remove(&LogId::CATALOG);
        if self.groups_of_unreliable_leaders().contains(&LogId::CATALOG) {
            return;
        }
        for node in &followers {
            self.cluster.pause(*node);
        }
        self.until(lease * 5 / 4, |_| false);
        for node in &followers {
            self.cluster.resume(*node);
        }
        self.until(MAX_BACKOFF + 2 * lease, |_| false);
        let after = self.always.leaders().remove(&LogId::CATALOG);
        if after != before {
            let details = format!("{before:?} led the catalog, and after a pause of nodes {followers:?} {after:?}");
            self.violated("a-leader-outlasts-a-pause", details);
        }
    }

    /// Groups whose leader is on a node that keeps failing. Such a leader hands over without a further fault.
    pub(super) fn groups_of_unreliable_leaders(&self) -> BTreeSet<LogId> {
        let nodes = self.cluster.nodes.values().filter_map(|node| node.server());
        let unreliable = nodes.filter(|server| server.node().reliability().probation().is_some());
        let replicas = unreliable.flat_map(|server| server.node().replicas());
        replicas.filter(|(.., status)| status.role == Role::Leader).map(|(group, ..)| group).collect()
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
