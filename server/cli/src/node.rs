//! `quipu node`: lists, drains and removes nodes, and tells if they may stop.

use std::io::Write as _;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_admin::status::node_phase_name;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{
    ByteCount, Client, Environment, GroupProblems, NodeId, NodePhase, NodePlacement, PlacementDescription,
};
use serde_json::{Value, json};

use crate::moves::{self, POLL_INTERVAL, Progress};
use crate::policy::{self, PolicyArguments};
use crate::report;

/// List, drain, remove and replace nodes, and ask if they may stop.
///
/// To add a node, start it with `quipu serve --join ADDRESS`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes, and the moves of replicas between them.
    ///
    /// A node is active (it gets replicas), draining, drained or removing. `replicas` counts those of
    /// logs and coordinators; one that moves counts on both nodes. `leaders` counts those whose preferred
    /// leader it is. A dead node has been silent for so long that others get its replicas.
    List {
        /// Print one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Move all replicas and leaders off a node.
    ///
    /// Ends with 0 once nothing depends on the node. It stays a member, and gets no replicas until
    /// `quipu node resume`. Refuses at once if no other node can take a replica, and names the logs.
    Drain(LeaveArguments),
    /// End the drain or the removal of a node, so that it gets replicas again.
    ///
    /// Moves that have begun are finished.
    Resume {
        /// Number of the node.
        #[arg(value_parser = number)]
        node: NodeId,
    },
    /// Drain a node, and remove it from the cluster.
    ///
    /// The node may be dead: its logs are then copied from their other replicas. A removed node stops, and
    /// its data directory is never accepted again.
    Remove(LeaveArguments),
    /// Remove a node, and move its replicas to a chosen one.
    ///
    /// That one has to be a member: start it with `quipu serve --join` first. Logs that it has already, or
    /// has no space for, go to other nodes.
    #[command(after_help = "Example:\n  quipu node replace 1 --with 4")]
    Replace {
        #[command(flatten)]
        leave: LeaveArguments,
        /// Number of the node that takes its place.
        #[arg(long, value_name = "N", value_parser = number)]
        with: NodeId,
    },
    /// Tell if nodes may stop without any log losing its majority.
    ///
    /// Changes nothing. Ends with 0 for yes. Ends with 1 for no, and names the logs. Nodes that are down, and
    /// replicas that have not caught up, do not count for a majority. The answer reserves nothing: ask once
    /// for all nodes that will stop together.
    #[command(after_help = "Example:\n  quipu node may-stop 2 --wait && systemctl restart quipu")]
    MayStop {
        /// Numbers of the nodes.
        #[arg(required = true, value_name = "NODE", value_delimiter = ',', value_parser = number)]
        nodes: Vec<NodeId>,
        /// Wait until the answer is yes, without a time limit.
        #[arg(long)]
        wait: bool,
    },
    Policy(PolicyArguments),
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArguments {
    /// Number of the node.
    #[arg(value_parser = number)]
    node: NodeId,
    /// End once the cluster has accepted the request. It carries it out in any case, also if this command
    /// is interrupted. Otherwise the command waits without a time limit.
    #[arg(long)]
    no_wait: bool,
}

/// The state of a node for which a command waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Drained,
    Removed,
}

/// Parses the number of a node.
pub(crate) fn number(text: &str) -> Result<NodeId, &'static str> {
    text.parse().ok().filter(|number| *number >= 1).map(NodeId::new).ok_or("expected the number of a node, from 1")
}

impl NodeCommand {
    pub(crate) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let placement = client.placement();
        match self {
            Self::List { json } => list(&placement.describe(None).await?, json),
            Self::Drain(leave) => {
                placement.drain(leave.node).await?;
                leave.wait_until(Goal::Drained, client, environment).await
            }
            Self::Resume { node } => {
                placement.resume(node).await?;
                Ok(writeln!(std::io::stdout(), "node {node} is active")?)
            }
            Self::Remove(leave) => {
                placement.remove(leave.node, None).await?;
                leave.wait_until(Goal::Removed, client, environment).await
            }
            Self::Replace { leave, with } => {
                placement.remove(leave.node, Some(with)).await?;
                leave.wait_until(Goal::Removed, client, environment).await
            }
            Self::Policy(arguments) => policy::run(&arguments, client).await,
            Self::MayStop { nodes, wait } => may_stop(&nodes, wait, client, environment).await,
        }
    }
}

impl LeaveArguments {
    /// Waits until the node has reached `goal`, unless `--no-wait` is given. Fails if another command resumes the node.
    async fn wait_until(&self, goal: Goal, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let id = self.node;
        let goal_name = if goal == Goal::Drained { "drained" } else { "removed" };
        if self.no_wait {
            return Ok(writeln!(std::io::stdout(), "node {id} is being {goal_name}: see quipu node list")?);
        }
        let check_progress = |placement: &PlacementDescription| {
            let Some(node) = placement.nodes.iter().find(|node| node.id == id) else { return Ok(Progress::Done) };
            match node.phase {
                NodePhase::Drained if goal == Goal::Drained => Ok(Progress::Done),
                NodePhase::Active | NodePhase::Drained => Err(Failure::Refused(format!(
                    "node {id} was not {goal_name}: another command has made it {}",
                    node_phase_name(node.phase)
                ))),
                _ if node.replicas == 0 => Ok(Progress::Waiting(format!("node {id} leaves the voters of the catalog"))),
                _ => {
                    let outgoing = placement.moves.iter().filter(|moving| moving.from == Some(node.id));
                    let largest = outgoing.max_by_key(|moving| moving.bytes);
                    let largest = largest
                        .map(|moving| format!("; {}: {}", moving.name, moves::progress(moving)))
                        .unwrap_or_default();
                    Ok(Progress::Waiting(format!("{} left{largest}", counted(node.replicas, "replica", "replicas"))))
                }
            }
        };
        moves::wait(client, environment, None, check_progress).await?;
        Ok(writeln!(std::io::stdout(), "node {id} is {goal_name}")?)
    }
}

fn list(placement: &PlacementDescription, json: bool) -> Result<(), Failure> {
    if json {
        let node = |node: &NodePlacement| {
            json!({
                "id": node.id.get(),
                "address": node.address,
                "phase": node_phase_name(node.phase),
                "reachable": node.is_reachable,
                "dead": node.is_dead,
                "zone": Some(&node.zone).filter(|zone| !zone.is_empty()),
                "replicas": node.replicas,
                "leaders": node.leaders,
                "bytes": node.is_reachable.then_some(node.bytes),
                "catalog_voter": node.is_catalog_voter,
            })
        };
        return Ok(output::print_json(&json!({
            "nodes": Value::from_iter(placement.nodes.iter().map(node)),
            "moves": Value::from_iter(placement.moves.iter().map(moves::to_json)),
            "blocked": crate::status::problems_to_json(&placement.blocked),
        }))?);
    }
    let mut table =
        Table::new(["node", "address", "zone", "phase", "answers", " replicas", " leaders", " size", "catalog"]);
    for node in &placement.nodes {
        let answers = if node.is_reachable {
            "yes"
        } else if node.is_dead {
            "no: dead"
        } else {
            "no"
        };
        let size = if node.is_reachable { ByteCount(node.bytes).to_string() } else { "-".to_owned() };
        let zone = if node.zone.is_empty() { "-" } else { &node.zone };
        let catalog = if node.is_catalog_voter { "voter" } else { "learner" };
        table.row([
            &node.id,
            &node.address,
            &zone,
            &node_phase_name(node.phase),
            &answers,
            &node.replicas,
            &node.leaders,
            &size,
            &catalog,
        ]);
    }
    let mut output = output::for_people();
    table.write(&mut output, "")?;
    for line in placement.moves.iter().map(moves::line).chain(moves::blocked(placement)) {
        writeln!(output, "{line}")?;
    }
    Ok(())
}

/// Succeeds if every log keeps its majority without `nodes`. With `wait`, repeats the question until that is so, and
/// reports each new reason against it.
async fn may_stop(nodes: &[NodeId], wait: bool, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let numbers: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let subject = format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, numbers.join(", "));
    let mut reported = None;
    loop {
        let failure = match client.placement().may_stop(nodes).await {
            Ok(groups) if groups.count == 0 => return Ok(writeln!(std::io::stdout(), "{subject} may stop")?),
            Ok(groups) => Failure::Refused(format!("{subject} may not stop: {}", without_majority(&groups))),
            Err(error) if error.is_retryable() => error.into(),
            Err(error) => return Err(error.into()),
        };
        if !wait {
            return Err(failure);
        }
        let message = failure.message().unwrap_or_default().to_owned();
        if reported.as_ref() != Some(&message) {
            report(&message);
            reported = Some(message);
        }
        environment.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Lists the `groups` that would lose their majority, each with its reason.
fn without_majority(groups: &GroupProblems) -> String {
    let mut lines = String::new();
    for group in &groups.first {
        lines += &format!("\n  {}: {}", group.name, group.reason);
    }
    let unnamed = groups.count.saturating_sub(groups.first.len() as u64);
    if unnamed > 0 {
        lines += &format!("\n  and {unnamed} more");
    }
    format!(
        "{} would have no majority{lines}",
        counted(groups.count, "log or internal group", "logs and internal groups")
    )
}
