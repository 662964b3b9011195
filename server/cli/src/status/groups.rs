//! The part of `quipu status` about absent replicas, and about groups without a majority.

use quipu_admin::status::state_name;
use quipu_output::counted;
use quipu_sdk::{ClusterStatus, GroupProblem, GroupProblems, NodeState};
use serde_json::{Value, json};

/// Largest number of names below one heading.
const MAX_NAMED: usize = 20;

/// Returns a heading for each problem, and below it the groups that have it.
pub(super) fn problems(status: &ClusterStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &status.nodes {
        let replicas = counted(node.absent_replicas.count, "absent replica", "absent replicas");
        lines.extend(listed(format!("node {} has {replicas}; stop no other node:", node.id), &node.absent_replicas));
    }
    lines.extend(listed("without a majority, and unavailable:".to_owned(), &status.without_majority));
    lines.extend(listed("lost, and never available again:".to_owned(), &status.lost));
    if status.lost.first.iter().any(is_internal) {
        lines.push("  see `quipu recover --help` for the groups of the cluster itself".to_owned());
    }
    if !status.lost.first.iter().all(is_internal) {
        lines.push("  save what is left with `quipu read LOG --local`, then `quipu log delete LOG`".to_owned());
    }
    lines.extend(listed("without a majority if one zone fails:".to_owned(), &status.zone_risks));
    lines.extend(status.waiting_nodes.iter().map(quipu_admin::status::waiting));
    lines
}

/// Returns the reason why no node should be stopped now, if there is one. Lost logs are not a reason, because waiting
/// would not bring them back.
pub(super) fn obstacle(status: &ClusterStatus) -> Option<String> {
    if let Some(node) = status.nodes.iter().find(|node| node.state != NodeState::Up) {
        return Some(format!("node {} is {}", node.id, state_name(node.state)));
    }
    status.catalog_leader.is_none().then(|| "the catalog has no leader".to_owned())
}

/// True for the groups that no user can delete.
fn is_internal(problem: &GroupProblem) -> bool {
    match problem.name.parse::<quipu_sdk::LogName>() {
        Ok(log) => log.is_audit(),
        // A group whose name is not valid for a log belongs to the cluster itself.
        Err(_) => true,
    }
}

/// Returns `heading`, followed by the groups in `problems`. Groups with the same reason share a line. Returns no lines
/// if there are no problems.
fn listed(heading: String, problems: &GroupProblems) -> Vec<String> {
    if problems.count == 0 {
        return Vec::new();
    }
    let named = &problems.first[..problems.first.len().min(MAX_NAMED)];
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for GroupProblem { name, reason, .. } in named {
        match reasons.iter_mut().find(|(other, _)| *other == reason.as_str()) {
            Some((_, names)) => names.push(name),
            None => reasons.push((reason, vec![name])),
        }
    }
    let mut lines = vec![heading];
    for (reason, names) in reasons {
        lines.push(format!("  {}: {reason}", names.join(", ")));
    }
    let unnamed = problems.count.saturating_sub(named.len() as u64);
    if unnamed > 0 {
        lines.push(format!("  and {unnamed} more"));
    }
    lines
}

pub(crate) fn to_json(problems: &GroupProblems) -> Value {
    let first = problems.first.iter().map(|problem| json!({ "name": problem.name, "reason": problem.reason }));
    json!({ "count": problems.count, "first": Value::from_iter(first) })
}
