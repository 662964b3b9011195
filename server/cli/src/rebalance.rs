//! `quipu rebalance`: shows the plan that evens out the nodes, or carries it out.

use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{
    ByteCount, Client, Environment, NodeLoad, PlacementError, RebalanceGoal, RebalancePlan, RebalanceStep,
};
use serde_json::{Value, json};

use crate::{moves, report};

/// Number of steps that are listed for people.
const LISTED_STEPS: usize = 20;
/// Pause between two plans.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Even out replicas, bytes and leaders over the nodes, and spread logs over zones.
///
/// The cluster does this by itself once all nodes have been up for a while: see `quipu node policy`. This
/// command begins at once, and waits until nothing is left to move. To stop the moves, run
/// `quipu node policy --balance-after off`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu rebalance --dry-run")]
pub(crate) struct RebalanceArguments {
    /// Show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print the plan with all of its steps as one line of JSON.
    #[arg(long, requires = "dry_run")]
    json: bool,
    /// End once the cluster has begun. It continues in any case, also if this command is interrupted.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
}

pub(crate) async fn run(
    arguments: &RebalanceArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    if arguments.dry_run {
        let plan = client.placement().plan_rebalance().await?;
        return if arguments.json { Ok(output::print_json(&to_json(&plan))?) } else { print(&plan, &summary(&plan)) };
    }
    client.placement().rebalance().await?;
    if arguments.no_wait {
        return Ok(writeln!(std::io::stdout(), "the cluster is being balanced: see quipu rebalance --dry-run")?);
    }
    let final_plan = wait(client, environment).await?;
    print(&final_plan, "the cluster is balanced")
}

/// Polls the plan until nothing is left to move, and returns that plan. Fails if the cluster pauses the balancing.
async fn wait(client: &Client, environment: &Environment) -> Result<RebalancePlan, Failure> {
    let spinner = moves::spinner();
    loop {
        match client.placement().plan_rebalance().await {
            Ok(plan) if plan.steps.is_empty() && plan.pending == 0 && plan.obstacle.is_empty() => return Ok(plan),
            Ok(plan) if plan.is_running => spinner.set_message(summary(&plan)),
            Ok(plan) => {
                let why = if plan.obstacle.is_empty() { "a node or the policy has changed" } else { &plan.obstacle };
                return Err(Failure::Refused(format!(
                    "the balancing has paused, because {why}: run this command again"
                )));
            }
            Err(error @ PlacementError::Request(_)) if error.is_retryable() => {
                spinner.suspend(|| report(&format!("still waiting: {error}")));
            }
            Err(error) => return Err(error.into()),
        }
        spinner.tick();
        environment.clock.sleep(POLL_INTERVAL).await;
    }
}

fn print(plan: &RebalancePlan, conclusion: &str) -> Result<(), Failure> {
    let mut output = output::for_people();
    let mut nodes = Table::new(["node", " replicas", " leaders", " size"]);
    for node in &plan.nodes {
        let cell = |text: fn(NodeLoad) -> String| {
            let before = text(node.before.unwrap_or_default());
            let after = text(node.after.unwrap_or_default());
            if before == after { before } else { format!("{before} → {after}") }
        };
        let size = cell(|load| ByteCount(load.bytes).to_string());
        nodes.row([&node.id, &cell(|load| load.replicas.to_string()), &cell(|load| load.leaders.to_string()), &size]);
    }
    nodes.write(&mut output, "")?;
    if !plan.steps.is_empty() {
        let mut steps = Table::new(["log", " from", " to", " size", "evens out"]);
        for step in plan.steps.iter().take(LISTED_STEPS) {
            steps.row([&step.log, &step.from, &step.to, &ByteCount(step.bytes), &goal(step)]);
        }
        writeln!(output)?;
        steps.write(&mut output, "")?;
    }
    let unlisted = plan.steps.len().saturating_sub(LISTED_STEPS);
    if unlisted > 0 {
        writeln!(output, "and {unlisted} more: see --json")?;
    }
    writeln!(output, "{conclusion}")?;
    if !plan.obstacle.is_empty() {
        writeln!(output, "nothing is balanced while {}", plan.obstacle)?;
    }
    Ok(())
}

fn summary(plan: &RebalancePlan) -> String {
    let leaders = plan.steps.iter().filter(|step| step.goal == RebalanceGoal::Leaders).count();
    let replicas = counted((plan.steps.len() - leaders) as u64, "replica", "replicas");
    let bytes = ByteCount(plan.steps.iter().map(|step| step.bytes).fold(0, u64::saturating_add));
    match plan.pending {
        _ if !plan.steps.is_empty() => {
            format!("to move: {replicas} with {bytes}, and {}", counted(leaders as u64, "leader", "leaders"))
        }
        0 => "nothing to move".to_owned(),
        pending => format!("{} yet to arrive", counted(pending, "replica or leader has", "replicas or leaders have")),
    }
}

fn goal(step: &RebalanceStep) -> &'static str {
    match step.goal {
        RebalanceGoal::Zones => "zones",
        RebalanceGoal::Replicas => "replicas",
        RebalanceGoal::Bytes => "bytes",
        RebalanceGoal::Leaders => "leaders",
        _ => "unknown",
    }
}

fn to_json(plan: &RebalancePlan) -> Value {
    let load = |load: NodeLoad| json!({ "replicas": load.replicas, "leaders": load.leaders, "bytes": load.bytes });
    let nodes = plan
        .nodes
        .iter()
        .map(|node| json!({ "id": node.id.get(), "before": node.before.map(load), "after": node.after.map(load) }));
    let steps = plan.steps.iter().map(
        |step| json!({ "log": step.log, "from": step.from.get(), "to": step.to.get(), "bytes": step.bytes, "goal": goal(step) }),
    );
    json!({
        "nodes": Value::from_iter(nodes),
        "steps": Value::from_iter(steps),
        "running": plan.is_running,
        "pending": plan.pending,
        "obstacle": Some(&plan.obstacle).filter(|obstacle| !obstacle.is_empty()),
    })
}
