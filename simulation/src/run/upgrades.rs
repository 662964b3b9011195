//! Checks the promises of upgrades, by the builds that the nodes really run.
//!
//! The equality of the replicas' states is checked as in every run. It shows a dropped field, because each command of
//! the next release has one that changes the state.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_state::catalog::Catalog;

use super::{Run, WHOLE_LIMIT};
use crate::checkers::queues;
use crate::cluster::{Node, UnknownField};

/// Parts of the messages with which a node ends whose build is too old.
const TOO_OLD: [&str; 2] = ["and this build supports only", "a field that this build does not know"];

/// Pause before the operator repeats a finalization at the end of a run.
const FINALIZE_INTERVAL: Duration = Duration::from_secs(1);

/// Observations of an upgrade.
#[derive(Default)]
pub(super) struct Upgrade {
    /// For each node, the last time at which it ran the next release.
    last_ran_next: BTreeMap<u64, Duration>,
    /// True once a catalog with the next level has been judged.
    is_finalized: bool,
}

impl Run<'_> {
    /// Checks the levels of all nodes. Called after each step.
    pub(super) fn check_levels(&mut self) {
        let now = self.now();
        for node in self.cluster.nodes.clone().values() {
            if node.is_up() && node.ran_next_release() {
                self.upgrade.last_ran_next.insert(node.number, now);
            }
        }
        for node in self.cluster.nodes.clone().values() {
            self.check_unknown_field_stops(node);
            if !self.upgrade.is_finalized {
                self.check_finalization(node);
            }
        }
        if self.scenario.begins_at_first_level {
            self.check_queues_wait();
        }
    }

    /// Checks that nothing of queues exists before a finalization. The former build is this code with fewer levels, so it
    /// would not stop at their fields. A queue's state and its dead letters can only follow from a command to it.
    fn check_queues_wait(&self) {
        let are_used = self.queues.lock().is_created || self.cluster.rules.lock().has_queue_commands();
        if let Err(violation) = queues::check_level(are_used, self.finalizing_since().is_some()) {
            self.recorder.violated(self.now(), violation, None);
        }
    }

    /// If `node` has the next level, checks that an operator has asked for it, and that every member has run the next
    /// release since. A node may have been rolled back after it had answered.
    fn check_finalization(&mut self, node: &Node) {
        let Some(server) = node.server() else { return };
        let upgrades = server.node().upgrades();
        let next_level = self.scenario.releases().next.max;
        let is_in_catalog = upgrades.cluster_level() == Some(next_level);
        if !is_in_catalog && upgrades.node_level() != next_level {
            return;
        }
        let Some(since) = self.finalizing_since() else {
            let details = format!("node {} has the next level, and no finalization can have taken effect", node.number);
            return self.violated("levels-rise-only-by-finalization", details);
        };
        if !is_in_catalog {
            return;
        }
        self.upgrade.is_finalized = true;
        let members = server.node().view_catalog(Catalog::peers).unwrap_or_default();
        for member in members.iter().map(|member| member.node.get()) {
            if self.upgrade.last_ran_next.get(&member).is_none_or(|last| *last < since) {
                let details = format!("node {member} has not run the next release since the request at {since:?}");
                self.violated("finalization-needs-every-member", details);
            }
        }
    }

    /// Checks that `node` has not passed an entry with a field that its build does not know.
    fn check_unknown_field_stops(&self, node: &Node) {
        let UnknownField::Applied { version } = self.unknown_field() else { return };
        let Some(server) = node.server().filter(|_| !node.ran_next_release()) else { return };
        if server.node().view_catalog(Catalog::version) >= Some(version) {
            let details =
                format!("node {} runs the former release, and has version {version} of the catalog", node.number);
            self.violated("nothing-unknown-is-applied", details);
        }
    }

    /// Returns true if the node `number` has ended because its build is too old, and upgrades it. That must not happen
    /// before a finalization.
    pub(super) fn upgrade_if_too_old(&mut self, number: u64, why: &str) -> bool {
        let node = &self.cluster.nodes[&number];
        if !is_too_old(node, why) {
            return false;
        }
        if self.is_way_back_open() {
            self.violated("way-back-stays-open", format!("node {number} ended with the former release: {why}"));
        }
        self.recorder.mark(self.now(), "former-release-refused");
        *node.host.levels.lock() = self.scenario.releases().next;
        true
    }

    /// Returns true if a replica of `node` was right to stop for the reason `why`, because the build is too old. A node
    /// ends at once for that reason, unless it is shutting down anyway.
    pub(super) fn is_too_old_in_shutdown(&self, node: &Node, why: &str) -> bool {
        node.is_shutting_down() && is_too_old(node, why) && !self.is_way_back_open()
    }

    /// Upgrades the nodes that are left: always if they may have become too old, and otherwise in half of the runs.
    pub(super) fn heal_builds(&mut self) {
        let stays_mixed = self.is_way_back_open() && self.cluster.draw().is_multiple_of(2);
        for node in self.cluster.nodes.clone().values() {
            if !stays_mixed {
                *node.host.levels.lock() = self.scenario.releases().next;
            }
            let has_next_release = *node.host.levels.lock() == self.scenario.releases().next;
            if node.ran_next_release() != has_next_release {
                self.restart(node.number);
            }
        }
    }

    /// Checks that a cluster without faults can be finalized, if all its nodes have the next release.
    pub(super) fn finalize_upgrade(&mut self) {
        if !self.nodes_with(self.scenario.releases().former).is_empty() {
            return;
        }
        let next_level = self.scenario.releases().next.max;
        let has_level =
            |node: &Node| node.server().is_some_and(|server| server.node().upgrades().node_level() == next_level);
        let mut ask_at = self.now();
        let is_finalized = self.until(WHOLE_LIMIT, |run| {
            let is_done = run.cluster.nodes.values().all(|node| has_level(node));
            if !is_done && run.now() >= ask_at {
                ask_at = run.now() + FINALIZE_INTERVAL;
                run.cluster.nodes[&1].operator.ask_to_finalize();
            }
            is_done
        });
        if !is_finalized {
            self.violated("upgrades-can-be-finalized", format!("not within {WHOLE_LIMIT:?}"));
        }
    }

    /// Returns true if nothing has happened that may keep a node from returning to the former release.
    fn is_way_back_open(&self) -> bool {
        self.finalizing_since().is_none() && self.unknown_field() == UnknownField::Unwritten
    }

    /// Start of the first finalization that may have taken effect.
    fn finalizing_since(&self) -> Option<Duration> {
        self.cluster.nodes.values().filter_map(|node| node.operator.finalizing_since()).min()
    }

    fn unknown_field(&self) -> UnknownField {
        let mut states = self.cluster.nodes.values().map(|node| node.operator.unknown_field());
        states.find(|state| *state != UnknownField::Unwritten).unwrap_or_default()
    }
}

/// Returns true if `node` runs the former release, and `why` says that it has met something newer.
fn is_too_old(node: &Node, why: &str) -> bool {
    !node.ran_next_release() && TOO_OLD.iter().any(|part| why.contains(part))
}
