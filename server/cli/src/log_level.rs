//! `quipu log-level`: log filters of running nodes.

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::{Client, LogFilterChange, NodeId, NodeState, RequestError};
use serde::Serialize;

use super::report;

/// Show or change the level of the diagnostic messages that running nodes write.
///
/// A change lasts until the next one, or until the node's process ends. A node starts with the
/// filter of `--log` or QUIPU_LOG.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log-level
  quipu log-level debug --node 2
  quipu log-level info,quipu_raft=debug")]
pub(crate) struct LogLevelArguments {
    /// New log filter: a level (off, error, warn, info, debug or trace), or directives such as
    /// info,quipu_raft=debug; up to 1024 bytes. Default: show the filters and change nothing.
    filter: Option<String>,
    /// Number of the node, from 1. Default: all nodes that respond.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// The log filter of one node, before and after the command.
#[derive(Serialize)]
struct Changed {
    node: u64,
    before: String,
    now: String,
}

pub(crate) async fn run(arguments: &LogLevelArguments, client: &Client) -> Result<(), Failure> {
    // The status also gives the client the nodes' addresses, which it needs to reach each of them.
    let status = client.status().await?;
    let nodes: Vec<NodeId> = status.nodes.iter().map(|node| node.id).collect();
    let is_down = |id: NodeId| status.nodes.iter().any(|node| node.id == id && node.state == NodeState::Down);
    let chosen = arguments.node.map(NodeId::new);
    if let Some(node) = chosen.filter(|node| !nodes.contains(node)) {
        let known: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        return Err(Failure::Refused(format!("there is no node {node}: the nodes are {}", known.join(", "))));
    }
    let targets = nodes.into_iter().filter(|node| chosen.is_none_or(|chosen| chosen == *node));
    // A node that is down would delay the others until its timeout.
    let (unreachable, targets): (Vec<NodeId>, Vec<NodeId>) = targets.partition(|node| is_down(*node));
    for node in unreachable {
        let message = format!("node {node} is down: its log filter is unknown, and was not changed");
        if chosen.is_some() {
            return Err(Failure::Refused(message));
        }
        report(&message);
    }
    let filter = arguments.filter.as_deref();
    let answers = targets.iter().map(|node| async { (*node, client.log_filter(*node, filter).await) });
    let answers: Vec<(NodeId, Result<LogFilterChange, RequestError>)> = futures_util::future::join_all(answers).await;
    let mut changed = Vec::new();
    let mut failure = None;
    for (node, answer) in answers {
        match answer {
            Ok(LogFilterChange { before, now, .. }) => changed.push(Changed { node: node.get(), before, now }),
            Err(error) => {
                let message = Failure::from(error).context(format!("node {node}"));
                // The command fails with the last failure. Earlier failures are only printed.
                if let Some(earlier) = &failure {
                    report(Failure::message(earlier).unwrap_or_default());
                }
                failure = Some(message);
            }
        }
    }
    print(&changed, arguments.json)?;
    failure.map_or(Ok(()), Err)
}

fn print(changed: &[Changed], json: bool) -> Result<(), Failure> {
    if json {
        return Ok(output::print_json(&changed)?);
    }
    if changed.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["node", "before", "now"]);
    for Changed { node, before, now } in changed {
        table.row([node, before, now]);
    }
    table.write(&mut output::for_people(), "")?;
    Ok(())
}
