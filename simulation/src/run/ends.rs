//! Ends of processes in a run, and their restarts.
//!
//! ```text
//!   a fault ───────────────▶ stop_node
//!   a point that is armed ─▶ at once, or a while after
//!   by itself ─────────────▶ remove_ended ─▶ started again
//! ```

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::Run;
use super::audit::RESHAPES;
use crate::cluster::Process;
use crate::environment::clock;
use crate::event::Stop;
use crate::points::{self, Origin};

/// Random part of the time until a node is restarted that ended by itself.
const RESTART_WITHIN_MS: u64 = 1_500;

/// Points after which the nodes are observed at once: a role, a membership or the shape of a log may have changed.
const CHANGES: &[&str] = &[
    "vote-saved",
    "replica-started",
    "replica-unloaded",
    "entries-truncated",
    "snapshot-kept",
    "snapshot-installed",
    "membership-step",
];

/// A process that will be ended when it reaches a point, or some time after.
#[derive(Clone, Debug)]
pub(crate) struct ArmedCrash {
    pub(crate) node: u64,
    pub(crate) point: String,
    /// Number of times that the point is passed before.
    pub(crate) skip: u64,
    /// Time from the point to the end. By then the point has had consequences on other nodes, but
    /// its own disk may not have the data yet.
    pub(crate) after: Duration,
    /// Time at which the point was reached.
    pub(crate) reached: Option<Duration>,
    pub(crate) how: Stop,
    pub(crate) draw: u64,
}

impl Run<'_> {
    /// Installs the listener for points: they are marks, the rules are checked, and processes crash there.
    pub(super) fn listen(&self) {
        let nodes = self.cluster.nodes.clone();
        let hosts = self.cluster.links.hosts();
        let armed = Rc::clone(&self.armed);
        let crashed = Rc::clone(&self.crashed);
        let recorder = self.recorder.clone();
        let rules = Arc::clone(&self.cluster.rules);
        let suspensions = Arc::clone(&self.cluster.suspensions);
        let chain = Rc::clone(&self.chain);
        let has_changed = Rc::clone(&self.has_changed);
        let reshaped = Rc::clone(&self.reshaped);
        points::listen(move |origin, reached| {
            let now = clock::now();
            let point = reached.name.as_str();
            recorder.mark(now, point);
            let node = if let Origin::Node(number) = origin { nodes.get(&number) } else { None };
            // A process that has crashed at a point runs until the end of the tick, without any effect.
            if origin == Origin::Outside || node.is_some_and(|node| node.process() == Process::Down) {
                return;
            }
            if let Err(violation) = rules.lock().on_point(suspensions.counted(now), reached) {
                recorder.violated(now, violation, node.map(|node| node.number));
            }
            has_changed.set(has_changed.get() || CHANGES.contains(&point));
            let Some(node) = node.filter(|node| node.is_up()) else { return };
            if RESHAPES.contains(&point) {
                reshaped.borrow_mut().insert(node.number);
            }
            let mut armed = armed.borrow_mut();
            if let Some(crash) = chain.borrow_mut().on_point(node.number, point) {
                armed.push(crash);
            }
            let waits =
                |crash: &ArmedCrash| crash.node == node.number && crash.point == point && crash.reached.is_none();
            let Some(position) = armed.iter().position(waits) else { return };
            if armed[position].skip > 0 {
                armed[position].skip -= 1;
                return;
            }
            if !armed[position].after.is_zero() {
                armed[position].reached = Some(now);
                return;
            }
            let strikes = armed.remove(position);
            crash_here(node, &strikes, &hosts);
            crashed.borrow_mut().push((node.number, strikes.how));
        });
    }

    /// Ends a node's process, after a last observation.
    pub(crate) fn stop_node(&mut self, node: u64, how: Stop) {
        self.observe_nodes();
        self.cluster.stop(node, how);
        self.audit(node);
        self.replace_spoiled_tail(node);
    }

    pub(super) fn remove_crashed(&mut self) {
        let crashed = std::mem::take(&mut *self.crashed.borrow_mut());
        for (node, how) in crashed {
            self.always.ended_unseen(node);
            self.cluster.take_down(node, how);
            self.audit(node);
            self.replace_spoiled_tail(node);
        }
    }

    /// Ends the processes that reached their points long enough ago.
    pub(super) fn end_after_points(&mut self) {
        let now = self.now();
        let is_due = |armed: &mut ArmedCrash| armed.reached.is_some_and(|reached| reached + armed.after <= now);
        let due: Vec<ArmedCrash> = self.armed.borrow_mut().extract_if(.., is_due).collect();
        for armed in due {
            if self.cluster.nodes[&armed.node].is_up() {
                self.stop_node(armed.node, armed.how);
            }
        }
    }

    /// Takes down the nodes that ended by themselves.
    pub(crate) fn remove_ended(&mut self) {
        for number in self.cluster.nodes.keys().copied().collect::<Vec<_>>() {
            let Process::Ended { how, why } = self.cluster.nodes[&number].process() else { continue };
            tracing::debug!(node = number, ?how, why, "a node has ended");
            let is_removed = self.is_removal(number, &why);
            let was_too_old = self.upgrade_if_too_old(number, &why);
            if how == Stop::Failed && !is_removed && !was_too_old && !self.may_stop.contains(&number) {
                self.violated("nothing-stops-without-a-cause", format!("node {number} ended: {why}"));
            }
            self.always.ended_unseen(number);
            self.cluster.stop(number, how);
            self.replace_spoiled_tail(number);
            if is_removed {
                self.recycle(number);
            }
            let wait = Duration::from_millis(200 + self.cluster.draw() % RESTART_WITHIN_MS);
            self.restarts.insert(number, self.now() + wait);
        }
    }

    pub(super) fn restart_due(&mut self) {
        let now = self.now();
        let due: Vec<u64> = self.restarts.iter().filter(|(_, at)| **at <= now).map(|(node, _)| *node).collect();
        for node in due {
            self.restarts.remove(&node);
            self.start_if_down(node);
        }
    }
}

/// Executes the crash that was prepared for a point: the process can do nothing more, and sends
/// nothing more. Called in the middle of its work.
fn crash_here(node: &crate::cluster::Node, armed: &ArmedCrash, others: &[String]) {
    let name = crate::hosts::host_name(node.number);
    for other in others.iter().filter(|other| **other != name) {
        turmoil::partition(name.as_str(), other.as_str());
    }
    node.fence(clock::now(), armed.how, armed.draw);
}
