//! `quipu node policy`: rules by which a cluster moves replicas without a command.

use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::units::{self, UnitError};
use quipu_sdk::{ByteCount, Client, PlacementPolicy};
use serde_json::json;

pub(crate) const OFF: &str = "off";

/// Show or change when the cluster moves replicas by itself, and how fast it copies them.
///
/// A change applies to all nodes at once, also to copies in progress. Each value may be off.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu node policy --restore-after 2h --balance-after off
  quipu node policy --copy-rate 50MB")]
pub(crate) struct PolicyArguments {
    /// Restore the replicas of a node on others once it has been silent for this long, from 1s. A new
    /// cluster has 30m.
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    restore_after: Option<u64>,
    /// Balance replicas and leaders once all nodes have been up for this long, from 1s. A new cluster
    /// has 5m.
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    balance_after: Option<u64>,
    /// Bytes per second that each node copies to new replicas, from 100kB. A new cluster has no limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    copy_rate: Option<u64>,
    /// Bytes per second for each core of the sender, while clients append to logs of the sender or of
    /// the receiver. A new cluster has 4MB.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    busy_copy_rate_per_core: Option<u64>,
    /// Print one line of JSON, with 0 for off.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(arguments: &PolicyArguments, client: &Client) -> Result<(), Failure> {
    let PolicyArguments { restore_after, balance_after, copy_rate, busy_copy_rate_per_core, json } = *arguments;
    let change = PlacementPolicy::default()
        .restore_after_ms(restore_after)
        .balance_after_ms(balance_after)
        .copy_rate(copy_rate)
        .busy_copy_rate_per_core(busy_copy_rate_per_core);
    if change != PlacementPolicy::default() {
        client.placement().change_policy(change).await?;
    }
    let policy = client.placement().describe(None).await?.policy;
    if json {
        return Ok(output::print_json(&json!({
            "restore_after_ms": policy.restore_after_ms.unwrap_or(0),
            "balance_after_ms": policy.balance_after_ms.unwrap_or(0),
            "copy_rate": policy.copy_rate.unwrap_or(0),
            "busy_copy_rate_per_core": policy.busy_copy_rate_per_core.unwrap_or(0),
        }))?);
    }
    let delay = |ms| (ms > 0).then(|| units::duration_text(Duration::from_millis(ms)));
    let rate = |bytes| (bytes > 0).then(|| format!("{}/s", ByteCount(bytes)));
    let mut table = Table::new(["rule", "value"]);
    for (rule, value) in [
        ("restore-after", delay(policy.restore_after_ms.unwrap_or(0))),
        ("balance-after", delay(policy.balance_after_ms.unwrap_or(0))),
        ("copy-rate", rate(policy.copy_rate.unwrap_or(0))),
        ("busy-copy-rate-per-core", rate(policy.busy_copy_rate_per_core.unwrap_or(0))),
    ] {
        table.row([&rule, &value.as_deref().unwrap_or(OFF)]);
    }
    Ok(table.write(&mut output::for_people(), "")?)
}

/// Reason why a text is not a value of a rule.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error("{0}, or {OFF}")]
    Unit(#[from] UnitError),
    #[error("expected at least {0}, or {OFF}")]
    Zero(&'static str),
}

/// Parses a duration into milliseconds. `off` becomes 0, which disables the rule.
fn parse_delay(text: &str) -> Result<u64, InvalidValue> {
    if text == OFF {
        return Ok(0);
    }
    match units::parse_duration(text)?.as_millis() {
        0 => Err(InvalidValue::Zero("1s")),
        ms => Ok(u64::try_from(ms).map_err(|_| UnitError::TooLarge("milliseconds"))?),
    }
}

/// Parses bytes per second. `off` becomes 0, which means no limit.
pub(crate) fn parse_rate(text: &str) -> Result<u64, InvalidValue> {
    if text == OFF {
        return Ok(0);
    }
    match units::parse_size(text.strip_suffix("/s").unwrap_or(text))? {
        0 => Err(InvalidValue::Zero("100kB")),
        bytes => Ok(bytes),
    }
}
