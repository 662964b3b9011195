//! `quipu node confirm-loss`: gives up the former data directory of a node that waits with an empty one.

use std::io::{self, Write as _};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{Client, GroupProblem, GroupProblems, NodeId};

use super::{listed, number};
use crate::{confirmation, report};

/// Confirm that a node's former data directory is gone for good.
///
/// A node that starts with an empty directory usually copies its logs from the others. It waits instead if a log
/// would be left without a majority, or if another node that has lost its disk earlier does not vote again yet. The
/// reason is that a wrong mount looks just like a lost disk. If the former directory still exists, mount it, and do
/// not run this command.
///
/// The command lets the waiting node join. The former directory is then never accepted again. The command first
/// shows the logs that would be lost unless other nodes return, and asks for confirmation.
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
        if !is_covered(&lost_now, &loss.lost) {
            return Err(Failure::Refused(format!(
                "by now other logs would be lost, so nothing was changed: check the nodes{}",
                listed(&lost_now)
            )));
        }
    }
    placement.confirm_disk_loss(&loss).await?;
    Ok(writeln!(io::stdout(), "node {node} joins with its empty data directory")?)
}

/// Returns true if all logs in `lost_now` were among those that were `shown`, as far as both lists name them.
fn is_covered(lost_now: &GroupProblems, shown: &GroupProblems) -> bool {
    let was_shown = |log: &GroupProblem| shown.first.iter().any(|other| other.group == log.group);
    lost_now.count <= shown.count && lost_now.first.iter().all(was_shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(groups: &[u64]) -> GroupProblems {
        let mut lost = GroupProblems::default();
        for group in groups {
            let mut log = GroupProblem::default();
            log.group = *group;
            lost.first.push(log);
            lost.count += 1;
        }
        lost
    }

    #[test]
    fn confirmation_covers_only_the_logs_that_were_shown() {
        let covered = [&[1][..], &[1, 2], &[1, 3], &[1, 2, 3]].map(|now| is_covered(&lost(now), &lost(&[1, 2])));
        assert_eq!(covered, [true, true, false, false]);
    }
}
