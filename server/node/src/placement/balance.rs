//! Plans the steps that spread logs over zones, and even out the nodes. Pure.
//!
//! | in this order | a step | while two nodes differ by more than |
//! |---|---|---|
//! | zones | moves a replica out of a zone that has half of them | |
//! | replicas | moves one from the fullest node to the emptiest | 2 % of the mean, and 1 |
//! | bytes | swaps a large replica for a small one | 20 % of the mean, and 1 GiB |
//! | leaders | changes a preferred leader | 2 % of the mean, and 1 |
//!
//! # Invariant
//! Each step lowers the sum of squares of the nodes' values for its own measure, and does not raise that sum for a
//! measure in an earlier row. So the steps end, and a cluster whose logs do not change stays at rest.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::rebalance_step::Goal;
use quipu_protocol::v1::{NodeBalance, NodeLoad};
use quipu_protocol::{LogId, NodeId};
use quipu_state::catalog::{self, Catalog};

use crate::reports::Survey;

/// Largest number of steps in a plan.
const MAX_STEPS: usize = 10_000;
/// Reported sizes count up to this many bytes, so that no sum overflows.
const MAX_LOG_BYTES: u64 = 1 << 45;

/// One step of a plan: moves a replica of `log`, or for [`Goal::Leaders`] its preferred leadership, between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) goal: Goal,
    pub(super) log: LogId,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Bytes to copy.
    pub(super) bytes: u64,
}

/// The steps of a plan, and the load of each node before and after them.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    pub(super) nodes: Vec<NodeBalance>,
}

/// A model of the usable nodes and their movable logs. A `usize` in this module is a position in `nodes` or in `logs`.
pub(super) struct Balance {
    nodes: Vec<Node>,
    logs: Vec<Log>,
    steps: Vec<Step>,
    /// For each pair of nodes, the logs that can move from the first to the second for the present goal. A set is
    /// computed at its first use, and may contain logs that later steps have ruled out.
    candidates: BTreeMap<(usize, usize), BTreeSet<Candidate>>,
}

/// A log that may move. Logs that an operator has placed sort last, and the others by size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_hand_placed: bool,
    bytes: u64,
    log: usize,
}

struct Node {
    id: NodeId,
    /// The node's zone, represented by the id of the first node in it.
    zone: NodeId,
    load: NodeLoad,
    /// Bytes that the node may still receive. Replicas that leave it free their space only later, and do not count.
    space: u64,
    /// The movable logs with a replica on the node.
    logs: BTreeSet<usize>,
}

struct Log {
    id: LogId,
    /// The nodes with a replica. The preferred leader comes first.
    nodes: Vec<usize>,
    bytes: u64,
    is_hand_placed: bool,
}

impl Step {
    pub(super) fn command(self) -> Command {
        let Self { goal, log, from, to, bytes } = self;
        match goal {
            Goal::Leaders => {
                Command::PreferLeader(stored::PreferLeader { log: log.get(), node: to.get(), by_operator: false })
            }
            _ => catalog::begin_move(log, Some(from), Some(to), bytes),
        }
    }
}

/// True if no measure of these `loads` calls for a step.
pub(super) fn is_even(loads: &[NodeLoad]) -> bool {
    [Goal::Replicas, Goal::Bytes, Goal::Leaders].into_iter().all(|goal| uneven_pairs(goal, loads).next().is_none())
}

/// Returns the pairs of nodes whose measures for `goal` differ too much, as positions in `loads`. The fuller node of a
/// pair comes first, and so does the pair of the fullest and the emptiest node.
fn uneven_pairs(goal: Goal, loads: &[NodeLoad]) -> impl Iterator<Item = (usize, usize)> + use<> {
    // The tolerated difference is the mean divided by `mean_divisor`, but at least `min_tolerance`.
    let (measure, mean_divisor, min_tolerance): (fn(&NodeLoad) -> u64, _, _) = match goal {
        Goal::Zones | Goal::Replicas => (|load| load.replicas, 50, 1),
        Goal::Bytes => (|load| load.bytes, 5, 1 << 30),
        Goal::Leaders => (|load| load.leaders, 50, 1),
    };
    let mut sorted: Vec<(u64, usize)> = loads.iter().map(measure).zip(0..).collect();
    sorted.sort_unstable();
    let mean = loads.iter().map(measure).fold(0, u64::saturating_add) / loads.len().max(1) as u64;
    let tolerance = (mean / mean_divisor).max(min_tolerance);
    sorted.clone().into_iter().rev().flat_map(move |(from_value, from)| {
        let emptier = sorted.iter().take_while(|(to_value, _)| from_value.saturating_sub(*to_value) > tolerance);
        emptier.map(|(_, to)| (from, *to)).collect::<Vec<_>>()
    })
}

impl Balance {
    /// The cluster as it will be after the moves in progress.
    pub(super) fn of(catalog: &Catalog, survey: &Survey, sizes: &BTreeMap<LogId, u64>) -> Self {
        let mut zones = BTreeMap::new();
        let usable = catalog.nodes().iter().filter(|(_, node)| node.is_usable());
        let mut nodes = Vec::new();
        for (id, _) in usable {
            let Some(facts) = survey.get(id) else { continue };
            // A fifth of what the disk can hold stays free for appends.
            let space = facts.space.saturating_sub(facts.space / 5 + facts.bytes / 5);
            let zone = *zones.entry(catalog.zone_of(*id)).or_insert(*id);
            nodes.push(Node { id: *id, zone, load: NodeLoad::default(), space, logs: BTreeSet::new() });
        }

        let mut logs = Vec::new();
        for (id, log) in catalog.logs() {
            let bytes = sizes.get(id).map_or(0, |bytes| MAX_LOG_BYTES.min(*bytes));
            let homes = log.staying().filter_map(|place| nodes.binary_search_by_key(&place.node, |node| node.id).ok());
            let homes: Vec<usize> = homes.collect();
            let is_movable =
                !log.is_internal() && catalog.target_of(log).is_none() && homes.len() == log.staying().count();
            for (position, home) in homes.iter().enumerate() {
                let node = &mut nodes[*home];
                node.load.replicas += 1;
                node.load.leaders += u64::from(position == 0);
                node.load.bytes += bytes;
                if is_movable {
                    node.logs.insert(logs.len());
                }
            }
            if is_movable {
                logs.push(Log { id: *id, nodes: homes, bytes, is_hand_placed: catalog.is_hand_placed(*id) });
            }
        }
        Self { nodes, logs, steps: Vec::new(), candidates: BTreeMap::new() }
    }

    /// Makes the steps in the model, one goal after the other.
    pub(super) fn plan(mut self) -> Plan {
        let before = self.loads();
        for log in 0..self.logs.len() {
            while self.steps.len() < MAX_STEPS {
                let Some((from, to)) = self.move_out_of_zone(log) else { break };
                self.relocate(Goal::Zones, log, from, to);
            }
        }
        self.even_out(Goal::Replicas, Self::move_replica);
        self.even_out(Goal::Bytes, Self::swap_replicas);
        self.even_out(Goal::Leaders, Self::move_leader);
        let nodes = self.nodes.iter().zip(before);
        let nodes =
            nodes.map(|(node, before)| NodeBalance { id: node.id.get(), before: Some(before), after: Some(node.load) });
        Plan { nodes: nodes.collect(), steps: self.steps }
    }

    /// Repeats `try_step` for the most uneven pair of nodes that allows a step, until no pair does.
    fn even_out(&mut self, goal: Goal, try_step: fn(&mut Self, usize, usize) -> bool) {
        self.candidates.clear();
        // A swap has two steps.
        'steps: while self.steps.len() + 1 < MAX_STEPS {
            for (from, to) in uneven_pairs(goal, &self.loads()) {
                if try_step(self, from, to) {
                    continue 'steps;
                }
            }
            return;
        }
    }

    /// Returns the source and the target of a move that takes a replica of `log` out of a zone with at least half of
    /// its replicas. `None` if no move improves that.
    fn move_out_of_zone(&self, log: usize) -> Option<(usize, usize)> {
        let homes = &self.logs[log].nodes;
        let rank = |from, node: usize| (self.neighbours(log, from, node), self.nodes[node].load.replicas);
        let from = *homes.iter().max_by_key(|node| rank(**node, **node))?;
        let neighbours = self.neighbours(log, from, from);
        if neighbours == 0 || 2 * (neighbours + 1) < homes.len() {
            return None;
        }
        let targets = (0..self.nodes.len()).filter(|to| self.allows(Goal::Zones, log, from, *to));
        let to = targets.min_by_key(|to| rank(from, *to))?;
        (self.neighbours(log, from, to) < neighbours).then_some((from, to))
    }

    /// Moves one replica. Returns false if none can move.
    fn move_replica(&mut self, from: usize, to: usize) -> bool {
        let source = self.nodes[from].load;
        let target = self.nodes[to].load;
        // Logs of this size even out the bytes as well.
        let ideal = source.bytes.saturating_sub(target.bytes) / (source.replicas - target.replicas);
        let Some(log) = self.choose(Goal::Replicas, from, to, ideal) else { return false };
        self.relocate(Goal::Replicas, log, from, to);
        true
    }

    /// Moves a large replica from `from` to `to`, and a small one back unless `from` has more replicas. Returns false
    /// and moves nothing if no suitable logs exist, or if the gain is too small.
    fn swap_replicas(&mut self, from: usize, to: usize) -> bool {
        let source = self.nodes[from].load;
        let target = self.nodes[to].load;
        let gap = source.bytes - target.bytes;
        let mut small = None;
        if source.replicas <= target.replicas {
            let Some(log) = self.choose(Goal::Bytes, to, from, 0) else { return false };
            small = Some(log);
        }
        let returned = small.map_or(0, |log| self.logs[log].bytes);
        let Some(large) = self.choose(Goal::Bytes, from, to, gap / 2 + returned) else { return false };
        // The gain has to be worth the copies, and must not merely reverse the gap.
        let gain = self.logs[large].bytes.saturating_sub(returned);
        let is_worthwhile = gain > returned.max(gap / 1_000) && gain <= gap / 4 * 3;
        if !is_worthwhile {
            return false;
        }
        self.relocate(Goal::Bytes, large, from, to);
        if let Some(small) = small {
            self.relocate(Goal::Bytes, small, to, from);
        }
        true
    }

    /// Changes the preferred leader of one log. Returns false if `to` has no replica of a log that `from` leads.
    fn move_leader(&mut self, from: usize, to: usize) -> bool {
        let Some(log) = self.choose(Goal::Leaders, from, to, 0) else { return false };
        let homes = &mut self.logs[log].nodes;
        let position =
            homes.iter().position(|node| *node == to).expect("the chosen log has a replica on its new leader");
        homes.swap(0, position);
        self.record(Goal::Leaders, log, from, to, NodeLoad { leaders: 1, ..NodeLoad::default() });
        true
    }

    /// Chooses the log whose size is nearest to `ideal`, among those that can move from the node `from` to the node
    /// `to`.
    fn choose(&mut self, goal: Goal, from: usize, to: usize, ideal: u64) -> Option<usize> {
        let mut candidates = self.candidates.remove(&(from, to)).unwrap_or_else(|| self.all_candidates(goal, from, to));
        let mut chosen = None;
        while let Some(candidate) = nearest(&candidates, ideal) {
            // Steps since the candidates were listed may have ruled it out.
            if self.allows(goal, candidate.log, from, to) {
                chosen = Some(candidate.log);
                break;
            }
            candidates.remove(&candidate);
        }
        self.candidates.insert((from, to), candidates);
        chosen
    }

    fn all_candidates(&self, goal: Goal, from: usize, to: usize) -> BTreeSet<Candidate> {
        let allowed = self.nodes[from].logs.iter().copied().filter(|log| self.allows(goal, *log, from, to));
        let candidate =
            |log: usize| Candidate { is_hand_placed: self.logs[log].is_hand_placed, bytes: self.logs[log].bytes, log };
        allowed.map(candidate).collect()
    }

    /// Returns true if a step for `goal` may take `log` from one node to another.
    fn allows(&self, goal: Goal, log: usize, from: usize, to: usize) -> bool {
        let Log { nodes, bytes, .. } = &self.logs[log];
        if goal == Goal::Leaders {
            return nodes.first() == Some(&from) && nodes.contains(&to);
        }
        nodes.contains(&from)
            && !nodes.contains(&to)
            && *bytes < self.nodes[to].space
            && self.neighbours(log, from, to) <= self.neighbours(log, from, from)
    }

    /// Number of the replicas of `log` in the zone of `node`, apart from the one on `leaving`.
    fn neighbours(&self, log: usize, leaving: usize, node: usize) -> usize {
        let others = self.logs[log].nodes.iter().filter(|other| **other != leaving);
        others.filter(|other| self.nodes[**other].zone == self.nodes[node].zone).count()
    }

    /// Moves a replica of `log` in the model, and records the step.
    fn relocate(&mut self, goal: Goal, log: usize, from: usize, to: usize) {
        let Log { nodes, bytes, .. } = &mut self.logs[log];
        let load = NodeLoad { replicas: 1, leaders: u64::from(nodes.first() == Some(&from)), bytes: *bytes };
        for node in nodes.iter_mut().filter(|node| **node == from) {
            *node = to;
        }
        self.nodes[from].logs.remove(&log);
        self.nodes[to].logs.insert(log);
        self.nodes[to].space -= load.bytes;
        self.record(goal, log, from, to, load);
    }

    /// Shifts a load from the node `from` to the node `to`, and appends the step to the plan.
    fn record(
        &mut self,
        goal: Goal,
        log: usize,
        from: usize,
        to: usize,
        NodeLoad { replicas, leaders, bytes }: NodeLoad,
    ) {
        let [source, target] = [from, to].map(|node| self.nodes[node].load);
        self.nodes[from].load = NodeLoad {
            replicas: source.replicas - replicas,
            leaders: source.leaders - leaders,
            bytes: source.bytes - bytes,
        };
        self.nodes[to].load = NodeLoad {
            replicas: target.replicas + replicas,
            leaders: target.leaders + leaders,
            bytes: target.bytes + bytes,
        };
        self.steps.push(Step { goal, log: self.logs[log].id, from: self.nodes[from].id, to: self.nodes[to].id, bytes });
    }

    fn loads(&self) -> Vec<NodeLoad> {
        self.nodes.iter().map(|node| node.load).collect()
    }
}

/// The candidate whose size is nearest to `ideal`. One that an operator has placed is chosen only if there is no other.
fn nearest(candidates: &BTreeSet<Candidate>, ideal: u64) -> Option<Candidate> {
    let wanted = Candidate { is_hand_placed: candidates.first()?.is_hand_placed, bytes: ideal, log: 0 };
    let smaller = candidates.range(..wanted).next_back();
    let larger = candidates.range(wanted..).next();
    let both = smaller.into_iter().chain(larger).copied();
    both.min_by_key(|candidate| (candidate.is_hand_placed, candidate.bytes.abs_diff(ideal)))
}
