//! `quipu node confirm-loss`: gives up the former data directory of a node that waits with an empty one.

use std::io::{self, Write as _};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{Client, NodeId};

use super::{listed, number};
use crate::{confirmation, report};

/// Confirm that a node's former data directory is gone for good.
///
/// A node that starts with an empty directory usually copies its logs from the others. It waits instead if a
/// log would have no majority, or while the node that was replaced before it does not vote again: a wrong mount looks
/// just like a lost disk. If the former directory still exists, mount it, and do not run this command.
///
/// The command lets the waiting node join. The former directory is then never accepted again. It shows the logs
/// that are lost with it unless other nodes return, and asks first.
#[derive(Debug, Args)]
pub(crate) struct ConfirmLossArguments {
    /// Number of the node.
    #[arg(value_parser = number)]
    node: NodeId,
    /// Do not ask. Required if standard input is not a terminal.
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn confirm(arguments: &ConfirmLossArguments, client: &Client) -> Result<(), Failure> {
    let node = arguments.node;
    let placement = client.placement();
    let loss = placement.describe_disk_loss(node).await?;
    let logs = counted(loss.lost.count, "log", "logs");
    report(&format!(
        "without the former data directory of node {node}, {logs} would have no majority, and be lost{}",
        listed(&loss.lost)
    ));
    if !arguments.yes {
        confirmation::require("that directory would be refused for good", &format!("node {node}"))?;
        // Another node may have failed while the question was open.
        let lost_now = placement.describe_disk_loss(node).await?.lost;
        if lost_now.count > loss.lost.count {
            let logs = counted(lost_now.count, "log", "logs");
            return Err(Failure::Refused(format!(
                "by now {logs} would be lost, so nothing was changed: check the nodes"
            )));
        }
    }
    placement.confirm_disk_loss(&loss).await?;
    Ok(writeln!(io::stdout(), "node {node} joins with its empty data directory")?)
}
