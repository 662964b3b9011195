//! `quipu log end`: end of a log, or of one of its replicas.

use std::io::Write as _;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_sdk::{Client, LocalOffsets, NodeId};
use serde_json::json;

use crate::log_argument::{self, LogArgument};

/// Print a log's end: the offset of its next record, or Kafka's high watermark.
///
/// All records acknowledged so far are before this offset: the leader responds after a majority of
/// the replicas has confirmed it. Pass the offset to `quipu read --at-least` to read these records
/// from any replica.
///
/// With --replica or --local, this prints the end of one replica's copy, the maximum age of that
/// copy, and the last end that the leader reported to it. Every record that was acknowledged longer
/// ago than this age is in the copy.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log end orders
  quipu log end orders --replica 2 --json
  quipu read orders --replica 2 --at-least $(quipu log end orders)")]
pub(crate) struct EndArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Print the end of the replica on this node. Default: print the log's end.
    #[arg(long, value_name = "NODE", conflicts_with = "local")]
    replica: Option<u64>,
    /// Print the end of any replica.
    #[arg(long)]
    local: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: EndArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    if arguments.local || arguments.replica.is_some() {
        let local = client.local_offsets(&log, arguments.replica.map(NodeId::new)).await?;
        return print_local(&arguments, &log, local);
    }
    let end = client.barrier(&log).await?.end.get();
    if arguments.json {
        output::print_json(&json!({ "name": log.name.as_str(), "end": end }))?;
    } else {
        writeln!(std::io::stdout(), "{end}")?;
    }
    Ok(())
}

fn print_local(arguments: &EndArguments, log: &LogArgument, local: LocalOffsets) -> Result<(), Failure> {
    let LocalOffsets { range, staleness, .. } = local;
    let end = range.end().get();
    let leader_end = staleness.leader_end.get();
    let age_ms = staleness.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
    if arguments.json {
        let json = json!({ "name": log.name.as_str(), "end": end, "leader_end": leader_end, "age_ms": age_ms });
        output::print_json(&output::without_nulls(json, &["age_ms"]))?;
        return Ok(());
    }
    let age = age_ms.map_or("of unknown age".to_owned(), |age| format!("at most {age} ms old"));
    writeln!(std::io::stdout(), "{end}, {age}; last end reported by the leader: {leader_end}")?;
    Ok(())
}
