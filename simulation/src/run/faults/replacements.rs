//! Second processes under the numbers of nodes: with empty disks, or with recovered copies.
//!
//! ```text
//!   the node answers ────────▶ the second process is refused, and nothing changes
//!   the node is unreachable ─▶ the second process takes its place; the node ends, and
//!                              everything on its disk stays
//! ```
//!
//! Begins only if nothing else is wrong, so that the expected result is known.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_storage::journal::ReplicaKey;

use super::{CopyStatus, Draw, Kind, Strike, Undo};
use crate::cluster::Listed;
use crate::hosts::host_name;
use crate::links::LinkFault;
use crate::run::Run;
use crate::scenario::FaultPlan;
use crate::segments;

/// Time in which a replaced node has to end by itself, after it can reach its peers again.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(3);

/// A node as it was when a second process was started under its number.
#[derive(Clone, Debug)]
pub(crate) struct Original {
    node: u64,
    boot: u64,
    /// The replicas in its journal.
    replicas: BTreeSet<ReplicaKey>,
}

impl Run<'_> {
    pub(super) fn strike_places(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        if plan.kind != Kind::SecondProcess || !self.is_calm() {
            return None;
        }
        let all: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        let without = |gone: &[u64]| -> Vec<u64> { all.iter().copied().filter(|node| !gone.contains(node)).collect() };
        let mut nodes = vec![draw.one(&all)?];
        let others = without(&nodes);
        if draw.below(3) == 0 {
            return self.replace_unreachable(nodes[0], &others, draw);
        }
        if draw.below(2) == 0 {
            nodes.push(draw.one(&others)?);
        }
        let others = without(&nodes);
        // New nodes that should found a cluster, but list a node of this one by mistake.
        let known = if draw.below(2) == 0 { vec![draw.one(&others)?] } else { others };
        let listed = if draw.below(2) == 0 { Listed::Elsewhere } else { Listed::InPlace };
        let originals = nodes.iter().map(|node| self.original(*node)).collect::<Option<Vec<_>>>()?;
        self.cluster.start_second(self.scenario, &nodes, &known, listed);
        let details = format!("under the numbers {nodes:?}, {listed:?}; they know nodes {known:?}");
        Some(Strike::on(nodes, details).undone_by(Undo::CheckNotReplaced(originals)))
    }

    /// Restores a snapshot of a node's disk on another machine. Not of a disk that a fault may have damaged,
    /// or whose node is being removed or was so: recovery refuses those.
    pub(super) fn strike_with_a_copy(&mut self, plan: &FaultPlan) -> Option<Strike> {
        let node = self.cluster.recovered_copy.as_ref().filter(|_| plan.kind == Kind::RecoveredCopy)?.node;
        let is_intact = !self.may_stop.contains(&node) && !self.removed.contains_key(&node);
        let is_started = is_intact && !self.is_being_removed(node) && self.cluster.start_recovered_copy(plan.draw);
        is_started.then(|| Strike::on([node], "its disk is copied"))
    }

    /// Starts a second process in place of a node that the others cannot reach.
    fn replace_unreachable(&mut self, node: u64, others: &[u64], draw: &mut Draw) -> Option<Strike> {
        let original = self.original(node)?;
        let unheard = [host_name(node)];
        let hosts = others.iter().map(|other| host_name(*other)).collect::<Vec<_>>();
        // If the node still receives messages of its peers, it learns from the catalog that it was
        // replaced.
        let hears = draw.below(2) == 0;
        let fault = if hears { LinkFault::one_way(&unheard, &hosts) } else { LinkFault::between(&unheard, &hosts) };
        self.cluster.links.apply(&self.cluster.sim, &fault);
        self.copy_status = CopyStatus::InDoubt(node);
        self.cluster.start_second(self.scenario, &[node], others, Listed::Elsewhere);
        let what = if hears { "which hears the others" } else { "which is cut off" };
        let strike = Strike::on([node], format!("in place of node {node}, {what}"));
        Some(strike.undone_by(Undo::RestoreLinks(fault)).undone_by(Undo::ReconnectReplaced(original)))
    }

    /// Returns true if no fault is active and all nodes work.
    fn is_calm(&self) -> bool {
        let all_serve = self.cluster.nodes.values().all(|node| node.serves());
        self.active.is_empty() && self.copy_status == CopyStatus::Good && all_serve
    }

    fn original(&self, node: u64) -> Option<Original> {
        let target = &self.cluster.nodes[&node];
        let replicas = target.server()?.node().journal().replicas().into_iter().collect();
        Some(Original { node, boot: target.boots(), replicas })
    }

    /// Checks that nodes which ran all the time still have their places and their replicas, unless an operator
    /// has removed them.
    pub(super) fn judge_unreplaced(&mut self, originals: &[Original]) {
        for original in originals.iter().filter(|original| self.removed.get(&original.node) < Some(&original.boot)) {
            self.judge_data(original);
            let node = &self.cluster.nodes[&original.node];
            if !node.serves() || node.boots() != original.boot {
                let number = node.number;
                let process = node.process();
                let details = format!("node {number} ran when another process took its number; it is {process:?} now");
                self.violated("running-nodes-keep-their-place", details);
            }
        }
        for original in originals {
            // The number of a removed node is free. With the process that took it, the cluster loses a disk.
            if self.cluster.end_second(original.node) && self.scenario.has_operator() {
                self.replace_disk(original.node);
            }
        }
    }

    /// Checks that a replaced node has kept everything, and gives it an empty disk.
    pub(super) fn judge_replaced(&mut self, original: &Original) {
        self.judge_data(original);
        self.cluster.end_second(original.node);
        self.replace_disk(original.node);
    }

    /// Checks that the node has removed no replica of a log that still exists, unless it was moved.
    fn judge_data(&self, original: &Original) {
        let node = original.node;
        let others = self.cluster.nodes.values().filter(|other| other.number != node);
        // A log that is being deleted is gone from one catalog before it is from others.
        let known = others.filter_map(|other| Some(other.server()?.node().log_names()));
        let known = known.map(|names| names.into_iter().map(|(log, _)| log).collect::<BTreeSet<_>>());
        let exist = known.reduce(|one, other| &one & &other).unwrap_or_default();
        let retired = segments::retired(&self.cluster.nodes[&node].disk());
        let is_lost = |key: &&ReplicaKey| {
            retired.contains(*key) && !self.moved_away.contains(&key.replica) && exist.contains(&key.group.get())
        };
        let lost: Vec<String> = original.replicas.iter().filter(is_lost).map(ToString::to_string).collect();
        if !lost.is_empty() {
            self.violated("replaced-nodes-keep-their-data", format!("node {node} removed {}", lost.join(", ")));
        }
    }
}
