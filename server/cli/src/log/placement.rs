//! `quipu log move` and `quipu log lead`.

use std::io::Write as _;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Environment, LogRef, NodeId, PlacementDescription};

use crate::log_argument::{self, LogArgument};
use crate::moves::{self, Progress};
use crate::node::number;

/// Move a replica of a log to another node.
///
/// The new replica copies the log and votes before the old one is removed. Clients continue meanwhile. A log
/// has one move at a time. To change the number of replicas, use `quipu log alter --replicas`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log move orders --from 1 --to 4
  quipu log move orders --cancel")]
pub(crate) struct MoveArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Node that loses its replica.
    #[arg(long, value_name = "N", value_parser = number, required_unless_present = "cancel")]
    from: Option<NodeId>,
    /// Node that gets one.
    #[arg(long, value_name = "N", value_parser = number, required_unless_present = "cancel")]
    to: Option<NodeId>,
    /// Reverse the move in progress. If a drain has caused the move, it begins another one, unless
    /// you run quipu node resume.
    #[arg(long, conflicts_with_all = ["from", "to"])]
    cancel: bool,
    /// End once the cluster has accepted the request. The cluster carries it out in any case, even if
    /// this command is interrupted.
    #[arg(long)]
    no_wait: bool,
}

/// Make a node the leader of a log.
///
/// The node needs a replica that votes. It becomes the preferred leader, to which the balancing returns
/// the log after a failure.
#[derive(Debug, Args)]
pub(crate) struct LeadArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Number of the node.
    #[arg(long, value_name = "N", value_parser = number)]
    node: NodeId,
}

/// Begins or cancels the move of a replica, waits until the move has ended, and prints the log's nodes.
pub(super) async fn move_log(
    arguments: MoveArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let name = &log.name;
    // `route` is the pair of `--from` and `--to`. It is `None` exactly with `--cancel`.
    let route = arguments.from.zip(arguments.to);
    let before = client.placement().describe(Some(name)).await?;
    let id = LogRef::from(&log).id().or(before.log_id).unwrap_or_default();
    let moving = before.moves.iter().find(|moving| moving.group == id.get());
    let is_moving = if let Some((from, to)) = route {
        let has_begun = client.placement().move_log(LogRef::new(name, id), from, to).await?;
        has_begun || moving.is_some()
    } else {
        let is_cancelled = match moving {
            Some(moving) if moving.is_cancelled => true,
            Some(moving) => client.placement().cancel(moving).await?,
            None => false,
        };
        if !is_cancelled {
            return Err(Failure::Refused(format!("{name} is not being moved: see quipu log describe {name}")));
        }
        true
    };
    if let Some((from, to)) = route
        && !is_moving
        && !before.nodes_of_log.contains(&from)
        && before.nodes_of_log.contains(&to)
    {
        return Ok(writeln!(
            std::io::stdout(),
            "nothing to move: {name} has a replica on node {to} already, and none on node {from}"
        )?);
    }
    // A move without a source or without a target adds or drops a replica, to reach the configured number.
    let changes_replica_count =
        moving.is_some_and(|moving| !moving.is_cancelled && (moving.from.is_none() || moving.to.is_none()));
    if route.is_none() && changes_replica_count {
        crate::report(&format!(
            "another move will follow, unless `quipu log alter {name} --replicas` sets the former number"
        ));
    }
    if arguments.no_wait {
        return Ok(writeln!(std::io::stdout(), "{name} is being moved: see quipu node list")?);
    }
    let mut nodes = Vec::new();
    let check_progress = |placement: &PlacementDescription| {
        if placement.log_id != Some(id) {
            return Err(Failure::Refused(format!("{name} was deleted during the move")));
        }
        nodes.clone_from(&placement.nodes_of_log);
        let moving = placement.moves.iter().find(|moving| moving.group == id.get());
        let Some(moving) = moving else { return Ok(Progress::Done) };
        let is_requested_move = route.is_some() && moving.from.zip(moving.to) == route;
        if is_requested_move || moving.is_cancelled {
            Ok(Progress::Waiting(moves::line(moving)))
        } else {
            Ok(Progress::Done)
        }
    };
    moves::wait(client, environment, Some(name), check_progress).await?;
    let has_failed = route.is_some_and(|(from, to)| nodes.contains(&from) || !nodes.contains(&to));
    nodes.sort_unstable();
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let place = format!("{name} is on {} {}", if nodes.len() == 1 { "node" } else { "nodes" }, nodes.join(", "));
    if has_failed {
        return Err(Failure::Refused(format!("the move was cancelled: {place}")));
    }
    Ok(writeln!(std::io::stdout(), "{place}")?)
}

pub(super) async fn lead(arguments: LeadArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    client.placement().lead(&log, arguments.node).await?;
    Ok(writeln!(std::io::stdout(), "node {} leads {}", arguments.node, log.name)?)
}
