//! Checks of the cluster's members: nodes that wait to join, nodes that are drained, and nodes of a second cluster.

use quipu_output::counted;
use quipu_sdk::{ForeignCaller, NodePhase, NodePlacement, WaitingNode, WaitingReason};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::survey::Survey;
use crate::escape::quoted;
use crate::status::waiting;

/// Number of replicas that a new log gets if the cluster has enough active nodes.
const DEFAULT_REPLICAS: usize = 3;

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings: Vec<Finding> = survey.status.waiting_nodes.iter().map(waiting_node).collect();
    findings.extend(survey.placement.iter().filter_map(|node| drained(node, survey)));
    findings.extend(blocked_moves(survey));
    findings.extend(second_cluster(survey));
    findings
}

/// Reports that the node which has answered belongs to no cluster. No other check makes sense then.
pub(super) fn no_cluster(survey: &Survey) -> Option<Finding> {
    if survey.status.cluster.get() != 0 {
        return None;
    }
    Some(Problem.of("no-cluster", "", "the node that has answered belongs to no cluster").advice(
        "Its data directory is empty, and its log says what it waits for. If the cluster has existed, mount the former \
         directories. Only for a new cluster:",
        "quipu init --help",
    ))
}

/// Reports a node of another cluster that takes nodes of this one for its peers.
fn second_cluster(survey: &Survey) -> Option<Finding> {
    let ForeignCaller { node, cluster, address, .. } =
        survey.status.nodes.iter().find_map(|node| node.foreign_caller.as_ref())?;
    let title =
        format!("node {node} at {address} belongs to cluster {cluster}, and calls this cluster's nodes as its peers");
    Some(Problem.of("second-cluster", node, title).advice(
        "If this cluster has taken that one's place by mistake, stop it, and start its nodes with their former data \
         directories. Otherwise stop that node.",
        format!("quipu status --bootstrap {}", quoted(address)),
    ))
}

/// Reports a node that cannot join without an operator.
fn waiting_node(node @ WaitingNode { id, .. }: &WaitingNode) -> Finding {
    if node.reason == WaitingReason::Removed {
        return Warning
            .of("removed-node", id, waiting(node))
            .advice("It serves nothing. Stop its process, or let it return:", format!("quipu node resume {id}"));
    }
    if node.reason == WaitingReason::NoMajority {
        return Problem.of("empty-without-majority", id, waiting(node)).advice(
            "Its disk may only be unmounted. Stop all empty nodes and mount their disks, before you start any node.",
            "quipu status",
        );
    }
    if node.reason != WaitingReason::LossNotConfirmed {
        return Problem.of("empty-directory", id, waiting(node)).advice(
            "Run the doctor of the release that the nodes have. This command shows their versions:",
            "quipu status",
        );
    }
    Problem.of("empty-directory", id, waiting(node)).advice(
        "A log may depend on its former one. Mount that if it still exists. Only if it is gone for good:",
        format!("quipu node confirm-loss {id}"),
    )
}

/// Reports a node that gets no replicas. That is a problem if new logs then get too few.
fn drained(node @ NodePlacement { id, .. }: &NodePlacement, survey: &Survey) -> Option<Finding> {
    let title = match node.phase {
        NodePhase::Draining => format!("node {id} is being drained"),
        NodePhase::Drained => format!("node {id} is drained"),
        _ => return None,
    };
    let resume = format!("quipu node resume {id}");
    let active = survey.placement.iter().filter(|other| other.phase == NodePhase::Active).count();
    if active < DEFAULT_REPLICAS {
        let replicas = counted(active as u64, "replica", "replicas");
        let reason =
            format!("New logs get only {replicas}, and survive the failure of no node. Add a node, or resume it:");
        return Some(Problem.of("drained-node", id, title).advice(reason, resume));
    }
    Some(Warning.of("drained-node", id, title).advice("It gets no replicas. Remove it, or resume it:", resume))
}

/// Reports replicas that have to move, for example for a drain, and cannot.
fn blocked_moves(survey: &Survey) -> Option<Finding> {
    let is_emptying = |node: &NodePlacement| matches!(node.phase, NodePhase::Draining | NodePhase::Removing);
    let node = survey.placement.iter().find(|node| is_emptying(node))?.id;
    let example = survey.blocked.first.first()?;
    let replicas = counted(survey.blocked.count, "replica", "replicas");
    let title = format!("the drain of node {node} cannot end: {replicas} cannot move");
    Some(
        Warning
            .of("stuck-drain", node, title)
            .advice(format!("{}: {}.", example.name, example.reason), "quipu node list"),
    )
}
