//! `quipu upgrade`: shows the levels of a cluster and its nodes, and finalizes an upgrade.

use std::io::{self, Write as _};

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_admin::status::state_name;
use quipu_admin::upgrade::Upgrade;
use quipu_output::{self as output, Table};
use quipu_sdk::{Client, ClusterLevel, ClusterStatus, NodeState, NodeStatus, SupportedLevels};
use serde_json::{Value, json};

use crate::{confirmation, report};

/// Show the stage of an upgrade, or finalize it.
///
/// A cluster has a level, and its nodes write only what that level allows. To upgrade, restart the
/// nodes one at a time with the new release. Each can still return to the former one, with its data.
/// `finalize` then raises the level, which enables the new features and ends the way back.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    Status(StatusArguments),
    Finalize(FinalizeArguments),
}

/// Show the level of the cluster, and the version and the levels of each node.
///
/// `supports` is the range of levels in which the node's build can run. `data` is the level of its
/// data directory: a build without that level refuses the directory. A node that is down is shown
/// with the build of its last start.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Raise the cluster's level to that of the new release. This cannot be undone.
///
/// Afterwards no node can return to a release without that level. The command is refused unless every
/// node answers and supports the level: start a node that is down, or remove it. It may be repeated.
#[derive(Debug, Args)]
pub(crate) struct FinalizeArguments {
    /// The new level, from 1. Default: the highest level that any node supports.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    level: Option<u32>,
    /// Do not ask. Required if standard input is not a terminal.
    #[arg(long, short)]
    yes: bool,
}

impl UpgradeCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let status = client.status().await?;
        match self {
            Self::Status(StatusArguments { json: true }) => Ok(output::print_json(&to_json(&status))?),
            Self::Status(StatusArguments { json: false }) => Ok(print(&status)?),
            Self::Finalize(arguments) => finalize(&arguments, &status, client).await,
        }
    }
}

fn print(status: &ClusterStatus) -> io::Result<()> {
    let mut table = Table::new(["node", "state", "version", "supports", "data"]);
    for node in &status.nodes {
        let data = node.level.map(|level| format!("level {level}")).unwrap_or_default();
        table.row([&node.id, &state_name(node.state), &node.version, &node.supported_levels, &data]);
    }
    let mut out = output::for_people();
    table.write(&mut out, "")?;
    writeln!(out, "{}", Upgrade::of(status))
}

fn to_json(status: &ClusterStatus) -> Value {
    let upgrade = Upgrade::of(status);
    let node_to_json = |node: &NodeStatus| {
        json!({
            "id": node.id.get(),
            "state": state_name(node.state),
            "version": node.version,
            "supported_levels": node.supported_levels,
            "level": node.level,
        })
    };
    json!({
        "level": upgrade.level,
        "target_level": upgrade.target,
        "stage": upgrade.stage(),
        "nodes": Value::from_iter(status.nodes.iter().map(node_to_json)),
    })
}

async fn finalize(arguments: &FinalizeArguments, status: &ClusterStatus, client: &Client) -> Result<(), Failure> {
    let level = arguments.level.map_or(Upgrade::of(status).target, ClusterLevel::new);
    if level < status.level {
        return Err(Failure::Refused(format!("the cluster has level {}, and a level cannot be lowered", status.level)));
    }
    if level > status.level && !arguments.yes {
        check_is_possible(status, level)?;
        let warning = format!("no node could return to a release without level {level}");
        confirmation::require(&warning, &format!("level {level}"))?;
    }
    let finalized = client.finalize_upgrade(level).await.map_err(|error| with_warning(error.into()))?;
    for node in &finalized.unconfirmed {
        report(&format!("node {node} has not confirmed the level yet. Do not start it with the former release"));
    }
    let level = finalized.level;
    if level > status.level {
        writeln!(io::stdout(), "the cluster has level {level} now")?;
    } else {
        writeln!(io::stdout(), "the cluster has level {level} already, and nothing was changed")?;
    }
    Ok(())
}

/// Adds the consequence to a `failure` that leaves the outcome of a finalization open.
fn with_warning(failure: Failure) -> Failure {
    let Failure::OutcomeUnknown(reason) = failure else { return failure };
    Failure::OutcomeUnknown(format!(
        "the level may have been raised, or may still rise, even if `quipu upgrade status` shows the former one. Return \
         no node to the former release, and repeat this command. Its last attempt has ended with: {reason}"
    ))
}

/// Fails if the cluster would refuse `level`, so that the user is not asked in vain.
fn check_is_possible(status: &ClusterStatus, level: ClusterLevel) -> Result<(), Failure> {
    let lacks = |supported: SupportedLevels| !supported.contains(level);
    let Some(node) = status.nodes.iter().find(|node| node.state == NodeState::Down || lacks(node.supported_levels))
    else {
        return Ok(());
    };
    let obstacle = if node.state == NodeState::Down {
        format!("node {} is down: start it with the new build, on a new disk if need be, or remove it", node.id)
    } else {
        format!("node {} supports only {}: upgrade it", node.id, node.supported_levels)
    };
    Err(Failure::Refused(format!("the cluster cannot get level {level}, and nothing was changed: {obstacle}")))
}
