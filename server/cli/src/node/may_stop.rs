//! `quipu node may-stop`: tells if nodes may stop, or waits for that.

use std::io::{self, Write as _};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::units::parse_duration;
use quipu_sdk::{Client, Environment, GroupProblems, NodeId, TimeSpan};

use super::{listed, number};
use crate::moves::POLL_INTERVAL;
use crate::report;

/// Check if nodes may stop without any log losing its majority.
///
/// Changes nothing. Exits with 0 for yes. Exits with 1 for no, and names the logs. Nodes that are down,
/// and replicas that have not caught up, do not count for a majority. The answer reserves nothing: ask
/// once for all nodes that will stop together.
///
/// A log that is meant to have only one or two replicas is unavailable while any of its nodes is stopped.
/// No wait would change that, so it is named, and the answer is still yes.
///
/// With TLS, a node may ask with its own certificate.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu node may-stop 2 --wait && systemctl restart quipu")]
pub(crate) struct MayStopArguments {
    /// Numbers of the nodes, or names of hosts that end with them.
    #[arg(required = true, value_name = "NODE", env = "QUIPU_NODE_ID", hide_env_values = true, value_delimiter = ',', value_parser = number)]
    nodes: Vec<NodeId>,
    /// Wait until the answer is yes.
    #[arg(long)]
    wait: bool,
    /// Longest time to wait, such as 90s. Default: no limit.
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = parse_duration)]
    at_most: Option<Duration>,
}

pub(super) async fn ask(
    arguments: &MayStopArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let numbers: Vec<String> = arguments.nodes.iter().map(ToString::to_string).collect();
    let subject = format!("{} {}", if numbers.len() == 1 { "node" } else { "nodes" }, numbers.join(", "));
    let asking = until_allowed(arguments, &subject, client, environment);
    let interrupted = match arguments.at_most {
        None => asking.await?,
        Some(limit) => {
            let too_late = |_| Failure::Refused(format!("{subject} may still not stop after {}", TimeSpan(limit)));
            environment.clock.timeout(limit, asking).await.map_err(too_late)??
        }
    };
    writeln!(io::stdout(), "{subject} may stop")?;
    if interrupted.count > 0 {
        let groups = counted_groups(&interrupted);
        report(&format!(
            "{groups} with fewer than three replicas will be unavailable meanwhile{}",
            listed(&interrupted)
        ));
    }
    Ok(())
}

/// Succeeds if every log that can keep its majority does so, and returns the others. With `--wait`, repeats the question
/// until that is so, and reports each new reason against it.
async fn until_allowed(
    arguments: &MayStopArguments,
    subject: &str,
    client: &Client,
    environment: &Environment,
) -> Result<GroupProblems, Failure> {
    let mut reported = None;
    loop {
        let failure = match client.placement().may_stop(&arguments.nodes).await {
            Ok(check) if check.without_majority.count == 0 => return Ok(check.interrupted),
            Ok(check) => {
                let groups = counted_groups(&check.without_majority);
                let names = listed(&check.without_majority);
                Failure::Refused(format!("{subject} may not stop: {groups} would have no majority{names}"))
            }
            Err(error) if error.is_retryable() => error.into(),
            Err(error) => return Err(error.into()),
        };
        if !arguments.wait {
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

fn counted_groups(groups: &GroupProblems) -> String {
    counted(groups.count, "log or internal group", "logs and internal groups")
}
