//! `quipu node`: lists, drains and removes nodes, and tells if they may stop.

mod disk_loss;
mod may_stop;

use std::io::Write as _;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_admin::status::node_phase_name;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{
    ByteCount, Client, Environment, GroupProblems, NodeId, NodePhase, NodePlacement, PlacementDescription,
};
use serde_json::{Value, json};

use crate::moves::{self, Progress};
use crate::policy::{self, PolicyArguments};

/// List, drain, remove and replace nodes, and ask if they may stop.
///
/// To add a node, start it with `quipu serve --join ADDRESS`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes, and the moves of replicas between them.
    ///
    /// A node is active (it gets replicas), draining, drained or removing. `replicas` counts its replicas
    /// of logs and of coordinators. A replica that is moving counts on both nodes. `leaders` counts the
    /// replicas that are preferred leaders. A node is dead if it has been silent for so long that its
    /// replicas are restored on other nodes.
    List {
        /// Print one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Move all replicas and leaders off a node.
    ///
    /// Exits with 0 once nothing depends on the node. It stays a member, and gets no replicas until
    /// `quipu node resume`. Refuses at once if no other node can take a replica, and names the logs.
    Drain(LeaveArguments),
    /// End the drain or the removal of a node, so that it gets replicas again.
    ///
    /// Moves that have begun are finished. A node that has been removed may join again, once it has emptied its
    /// data directory (raft.rejoin_after_removal).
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
    /// The chosen node has to be a member: start it with `quipu serve --join` first. If it already has a
    /// replica of a log, or has no space for one, that replica goes to another node.
    #[command(after_help = "Example:\n  quipu node replace 1 --with 4")]
    Replace {
        #[command(flatten)]
        leave: LeaveArguments,
        /// Number of the node that takes its place.
        #[arg(long, value_name = "N", value_parser = number)]
        with: NodeId,
    },
    /// Make the nodes 1 to N the members of the cluster, as an orchestrator numbers them.
    ///
    /// Drains and removes the nodes above N, and waits for that. Lets removed nodes up to N
    /// return. Run it before an orchestrator changes the number of its processes. It starts and stops none itself.
    Scale {
        /// Number of nodes, from 1.
        #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        count: u64,
    },
    ConfirmLoss(disk_loss::ConfirmLossArguments),
    MayStop(may_stop::MayStopArguments),
    Policy(PolicyArguments),
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArguments {
    /// Number of the node.
    #[arg(value_parser = number)]
    node: NodeId,
    /// End once the cluster has accepted the request. The cluster carries it out in any case, even if
    /// this command is interrupted. Otherwise the command waits without a time limit.
    #[arg(long)]
    no_wait: bool,
}

/// The state of a node for which a command waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Drained,
    Removed,
}

/// Parses the number of a node, or the name of a host that ends with it.
pub(crate) fn number(text: &str) -> Result<NodeId, &'static str> {
    NodeId::of_host(text).ok_or("expected the number of a node, from 1")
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
                let is_member = placement.describe(None).await?.nodes.iter().any(|member| member.id == node);
                let state = if is_member { "is active" } else { "may join again, with an empty data directory" };
                Ok(writeln!(std::io::stdout(), "node {node} {state}")?)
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
            Self::Scale { count } => scale(NodeId::new(count), client, environment).await,
            Self::ConfirmLoss(arguments) => disk_loss::confirm(&arguments, client).await,
            Self::MayStop(arguments) => may_stop::ask(&arguments, client, environment).await,
        }
    }
}

/// Makes the nodes up to `last` the members.
///
/// 1. The nodes above `last` are drained, all at once, so that no replica moves to a node that leaves too. If the
///    cluster refuses one drain, the others are taken back.
/// 2. Those nodes are removed. Ones that were removed before lose their permission to return.
/// 3. Removed nodes up to `last` get that permission.
async fn scale(last: NodeId, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let placement = client.placement();
    let PlacementDescription { nodes, removed_nodes, .. } = placement.describe(None).await?;
    let (surplus, staying): (Vec<NodePlacement>, Vec<NodePlacement>) =
        nodes.into_iter().partition(|node| node.id > last);
    // An earlier command may have been interrupted while it removed a node that is now to stay.
    for node in staying.iter().filter(|node| node.phase == NodePhase::Removing) {
        placement.resume(node.id).await?;
    }

    let mut drained = Vec::new();
    for node in surplus.iter().rev().filter(|node| node.phase == NodePhase::Active) {
        if let Err(refusal) = placement.drain(node.id).await {
            for earlier in drained {
                placement.resume(earlier).await?;
            }
            return Err(refusal.into());
        }
        drained.push(node.id);
    }

    for node in surplus.iter().rev() {
        placement.remove(node.id, None).await?;
    }
    for node in surplus.iter().rev() {
        LeaveArguments { node: node.id, no_wait: false }.wait_until(Goal::Removed, client, environment).await?;
    }
    for node in removed_nodes {
        if node > last {
            placement.remove(node, None).await?;
        } else if placement.resume(node).await? {
            writeln!(std::io::stdout(), "node {node} may be a member again")?;
        }
    }
    Ok(writeln!(std::io::stdout(), "the cluster has no node above {last}")?)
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

pub(crate) fn placement_to_json(placement: &PlacementDescription) -> Value {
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
    json!({
        "nodes": Value::from_iter(placement.nodes.iter().map(node)),
        "moves": Value::from_iter(placement.moves.iter().map(moves::to_json)),
        "blocked": crate::status::problems_to_json(&placement.blocked),
    })
}

fn list(placement: &PlacementDescription, json: bool) -> Result<(), Failure> {
    if json {
        return Ok(output::print_json(&placement_to_json(placement))?);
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

/// Lists `groups` on lines of their own, each with its reason.
fn listed(groups: &GroupProblems) -> String {
    let mut lines = String::new();
    for group in &groups.first {
        lines += &format!("\n  {}: {}", group.name, group.reason);
    }
    let unnamed = groups.count.saturating_sub(groups.first.len() as u64);
    if unnamed > 0 && !groups.first.is_empty() {
        lines += &format!("\n  and {unnamed} more");
    }
    lines
}
