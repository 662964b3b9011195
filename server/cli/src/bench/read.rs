//! `quipu bench read`: throughput of a reader.

use std::io::Write as _;
use std::num::NonZeroU64;
use std::time::Duration;

use clap::Args;
use owo_colors::OwoColorize as _;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{
    Client, Consistency, Environment, NodeId, ReadRecord, ReaderConfig, ResyncConfig, ResyncEvent, ResyncSession,
};
use serde_json::json;

use super::{per_second, rounded};
use crate::log_argument::LogArgument;
use crate::read::Position;

/// Measure reads.
///
/// Reads a log from a start position to its end with one reader. Prints records and megabytes (10^6
/// bytes of keys and values) per second.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu bench read
  quipu bench read --log orders --replica 2 --json
  quipu bench read --resync")]
pub struct ReadArguments {
    /// Name of the log.
    #[arg(long, value_name = "NAME", default_value = "bench")]
    log: String,
    /// Start at this offset, at the log's start, or at its end.
    #[arg(long, value_name = "OFFSET|start|end", default_value = "start")]
    from: Position,
    /// Maximum number of records to read, at least 1. Default: unlimited.
    #[arg(long, value_name = "N")]
    max: Option<NonZeroU64>,
    /// Read the replica on this node. Default: read all acknowledged records.
    #[arg(long, value_name = "NODE")]
    replica: Option<u64>,
    /// Read in a resync session from an empty state, and compare the remaining time that it estimates
    /// after a tenth of the bytes with the real one.
    #[arg(long, conflicts_with_all = ["from", "max", "replica"])]
    resync: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(arguments: &ReadArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    let mut counts = Counts::default();
    let started = environment.clock.monotonic();
    let elapsed = || environment.clock.monotonic().saturating_sub(started);
    let estimate = if arguments.resync {
        resync(client, &log, &mut counts, elapsed).await?
    } else {
        read(arguments, client, &log, &mut counts).await?;
        None
    };
    let Counts { records, bytes } = counts;
    let elapsed = elapsed();
    let estimated_seconds = estimate.map(|estimate| estimate.remaining.as_secs_f64());
    let remaining_seconds = estimate.map(|estimate| elapsed.saturating_sub(estimate.made_after).as_secs_f64());

    let rate = per_second(records, elapsed);
    let megabytes = per_second(bytes, elapsed) / 1e6;
    if arguments.json {
        output::print_json(&json!({
            "log": log.name.as_str(),
            "replica": arguments.replica,
            "records": records,
            "bytes": bytes,
            "seconds": rounded(elapsed.as_secs_f64()),
            "records_per_second": rounded(rate),
            "megabytes_per_second": rounded(megabytes),
            "estimated_seconds": estimated_seconds.map(rounded),
            "remaining_seconds": remaining_seconds.map(rounded),
        }))?;
        return Ok(());
    }
    let mut output = output::for_people();
    writeln!(output, "{} of {log} in {:.2} s", counted(records, "record", "records"), elapsed.as_secs_f64())?;
    writeln!(output, "  read   {} records/s  {megabytes:.1} MB/s", format!("{rate:.0}").bold())?;
    if let (Some(estimated), Some(real)) = (estimated_seconds, remaining_seconds) {
        writeln!(output, "  after a tenth, {estimated:.2} s were estimated and {real:.2} s remained")?;
    }
    Ok(())
}

/// A resync session's estimate of its remaining time, taken when it had read a tenth of the bytes.
#[derive(Clone, Copy)]
struct Estimate {
    /// Time from the start of the benchmark to the estimate.
    made_after: Duration,
    remaining: Duration,
}

#[derive(Default)]
struct Counts {
    records: u64,
    bytes: u64,
}

impl Counts {
    fn add(&mut self, record: &ReadRecord) {
        self.records += 1;
        self.bytes += [&record.key, &record.value].into_iter().flatten().map(|part| part.len() as u64).sum::<u64>();
    }
}

async fn read(
    arguments: &ReadArguments,
    client: &Client,
    log: &LogArgument,
    counts: &mut Counts,
) -> Result<(), Failure> {
    let node = arguments.replica.map(NodeId::new);
    let config = ReaderConfig::default()
        .from(arguments.from.0)
        .max_records(arguments.max.map(NonZeroU64::get))
        .consistency(if node.is_some() { Consistency::Local } else { Consistency::Linearizable })
        .node(node);
    let mut reader = client.reader(log, config)?;
    while let Some(record) = reader.next().await? {
        counts.add(&record);
    }
    Ok(())
}

/// Reads `log` in a resync session, and adds its records and bytes to `counts`. Returns the session's estimate.
async fn resync(
    client: &Client,
    log: &LogArgument,
    counts: &mut Counts,
    elapsed: impl Fn() -> Duration,
) -> Result<Option<Estimate>, Failure> {
    let mut session = client.resync(log, None, ResyncConfig::new("bench".parse()?).follow(false)).await?;
    let mut estimate = None;
    let mut observe = |session: &mut ResyncSession| {
        if estimate.is_some() {
            return;
        }
        let progress = session.progress();
        if progress.done_bytes >= progress.total_bytes / 10 {
            estimate = Some(Estimate { made_after: elapsed(), remaining: progress.remaining_time });
        }
    };
    while let Some(event) = session.next().await? {
        match event {
            ResyncEvent::Checkpoint(mut download) => {
                while let Some(chunk) = download.next().await? {
                    counts.bytes += chunk.len() as u64;
                    observe(&mut session);
                }
            }
            ResyncEvent::Record(record) => counts.add(&record),
            ResyncEvent::CaughtUp => {}
        }
        observe(&mut session);
    }
    Ok(estimate)
}
