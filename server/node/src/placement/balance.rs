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
//! Each step lowers the sum of squares of its own measure, and raises that of no earlier row. So the steps
//! end, and a cluster whose logs do not change stays at rest.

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

/// A replica that moves, or a preferred leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) goal: Goal,
    pub(super) log: LogId,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Bytes to copy.
    pub(super) bytes: u64,
}

/// Steps, and their effect.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    pub(super) nodes: Vec<NodeBalance>,
}

/// A model of the usable nodes and their logs. Both are named by their positions.
pub(super) struct Balance {
    nodes: Vec<Node>,
    logs: Vec<Log>,
    steps: Vec<Step>,
    /// Logs that could go from one node to another when that was first asked, for the present goal.
    candidates: BTreeMap<(usize, usize), BTreeSet<Candidate>>,
}

/// A log that may move. The order puts those last that an operator has placed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_hand_placed: bool,
    bytes: u64,
    log: usize,
}

struct Node {
    id: NodeId,
    /// The first node of its zone.
    zone: NodeId,
    load: NodeLoad,
    /// Bytes that it may still get. Those that leave it are freed later, and do not count.
    space: u64,
    logs: BTreeSet<usize>,
}

struct Log {
    id: LogId,
    /// The preferred leader comes first.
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

/// Nodes that differ too much, the fullest and the emptiest first.
fn uneven_pairs(goal: Goal, loads: &[NodeLoad]) -> impl Iterator<Item = (usize, usize)> + use<> {
    let (measure, share, least): (fn(&NodeLoad) -> u64, _, _) = match goal {
        Goal::Zones | Goal::Replicas => (|load| load.replicas, 50, 1),
        Goal::Bytes => (|load| load.bytes, 5, 1 << 30),
        Goal::Leaders => (|load| load.leaders, 50, 1),
    };
    let mut sorted: Vec<(u64, usize)> = loads.iter().map(measure).zip(0..).collect();
    sorted.sort_unstable();
    let mean = loads.iter().map(measure).fold(0, u64::saturating_add) / loads.len().max(1) as u64;
    let tolerance = (mean / share).max(least);
    sorted.clone().into_iter().rev().flat_map(move |(more, from)| {
        let emptier = sorted.iter().take_while(|(less, _)| more.saturating_sub(*less) > tolerance);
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
            let is_movable = !log.is_internal() && homes.len() == log.staying().count();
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

    /// Returns the nodes of a move that takes a replica of `log` out of a zone with half of its replicas.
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
        let more = self.nodes[from].load;
        let less = self.nodes[to].load;
        // Logs of this size even out the bytes as well.
        let ideal = more.bytes.saturating_sub(less.bytes) / (more.replicas - less.replicas);
        let Some(log) = self.choose(Goal::Replicas, from, to, ideal) else { return false };
        self.relocate(Goal::Replicas, log, from, to);
        true
    }

    /// Moves a large replica, and a small one back unless `from` has more replicas. Returns false if that gains too little.
    fn swap_replicas(&mut self, from: usize, to: usize) -> bool {
        let more = self.nodes[from].load;
        let less = self.nodes[to].load;
        let gap = more.bytes - less.bytes;
        let mut small = None;
        if more.replicas <= less.replicas {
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

    /// The log that can go `from` one node `to` another, and whose size is nearest to `ideal`.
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

    fn record(
        &mut self,
        goal: Goal,
        log: usize,
        from: usize,
        to: usize,
        NodeLoad { replicas, leaders, bytes }: NodeLoad,
    ) {
        let [more, less] = [from, to].map(|node| self.nodes[node].load);
        self.nodes[from].load =
            NodeLoad { replicas: more.replicas - replicas, leaders: more.leaders - leaders, bytes: more.bytes - bytes };
        self.nodes[to].load =
            NodeLoad { replicas: less.replicas + replicas, leaders: less.leaders + leaders, bytes: less.bytes + bytes };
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
