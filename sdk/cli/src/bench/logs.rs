//! `quipu bench logs`: the cost of many logs.
//!
//! ```text
//!   create ─► idle ─► one append to each ─► appends to all ─► delete
//! ```

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt as _, stream};
use quipu_output::{self as output, Table, counted, grouped};
use quipu_sdk::{Client, Environment, LogConfig, LogName, ProducerConfig};
use serde_json::{Value, json};

use super::{Latencies, per_second, progress_bar, rounded};
use crate::failure::Failure;

/// Number of calls in flight in all phases but the last one of appends.
const CALLS_IN_FLIGHT: usize = 64;

/// Value of each record.
const VALUE: Bytes = Bytes::from_static(&[b'x'; 1024]);

/// Measure the cost of many logs.
///
/// Creates logs, measures the CPU time of the nodes while the logs are idle, and appends one record
/// to each log with a new producer. Then it spreads appends of 1 KiB evenly over the logs, and
/// deletes them. Prints the rate and the latency of each phase.
///
/// The logs are named bench-RANDOM/NUMBER. They stay if the command fails or is stopped.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu bench logs
  quipu bench logs --logs 1000 --json")]
pub struct LogsArguments {
    /// Number of logs, from 1 to 100000.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    logs: u32,
    /// Time for which the logs are idle, in milliseconds, from 1 to 3600000.
    #[arg(long, value_name = "MS", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    idle_ms: u64,
    /// Number of records that are spread over the logs, at least 1.
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Number of these appends in flight, from 1 to 65535. The other phases have 64 calls in flight.
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Measurements of one phase.
struct Phase {
    name: &'static str,
    per_second: f64,
    calls: Latencies,
}

pub(crate) async fn run(arguments: &LogsArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let prefix = format!("bench-{:016x}", environment.random.next());
    let logs = (0..arguments.logs).map(|number| format!("{prefix}/{number}").parse());
    let logs = logs.collect::<Result<Vec<LogName>, _>>()?;
    let measured = measure(arguments, &logs, client, environment).await;
    let (phases, idle_cpu) =
        measured.map_err(|failure| failure.context(format_args!("logs {prefix}/* may be left")))?;
    if arguments.json {
        let mut result = json!({ "logs": arguments.logs, "idle_cpu_percent": idle_cpu.map(rounded) });
        for phase in &phases {
            result[phase.name.replace(' ', "_")] = phase.as_json();
        }
        return Ok(output::print_json(&result)?);
    }
    let mut table = Table::new(["phase", " calls", " per second", " p50 ms", " p99 ms"]);
    for Phase { name, per_second, calls } in &phases {
        let [p50, p99] = [50.0, 99.0].map(|percent| format!("{:.1}", calls.milliseconds(percent)));
        table.row([name, &grouped(calls.count()), &format!("{per_second:.0}"), &p50, &p99]);
    }
    let mut output = output::for_people();
    table.write(&mut output, "")?;
    let idle_cpu = idle_cpu.map_or_else(|| "unknown".to_owned(), |percent| format!("{percent:.1} % of a core"));
    let logs = counted(arguments.logs.into(), "idle log", "idle logs");
    Ok(writeln!(output, "\nCPU of the busiest node with {logs}: {idle_cpu}")?)
}

/// Runs all phases. Also returns the result of [`idle_cpu`].
async fn measure(
    arguments: &LogsArguments,
    logs: &[LogName],
    client: &Client,
    environment: &Environment,
) -> Result<([Phase; 4], Option<f64>), Failure> {
    let create = async |at: usize| Ok(client.create_log(&logs[at], LogConfig::default()).await?);
    let created = Phase::run("creations", logs.len(), CALLS_IN_FLIGHT, environment, create).await?;
    let idle_cpu = idle_cpu(Duration::from_millis(arguments.idle_ms), client, environment).await?;

    let producers = logs.iter().map(|log| client.producer(log, ProducerConfig::default()));
    let producers = producers.collect::<Result<Vec<_>, _>>()?;
    let append = async |at: usize| {
        let producer = &producers[at % producers.len()];
        Ok(producer.append(vec![producer.record(VALUE)]).await?)
    };
    let first = Phase::run("first appends", logs.len(), CALLS_IN_FLIGHT, environment, &append).await?;
    let (records, in_flight) = (arguments.records as usize, arguments.in_flight.into());
    let spread = Phase::run("appends", records, in_flight, environment, &append).await?;
    drop(producers);

    let delete = async |at: usize| Ok(client.delete_log(&logs[at]).await?);
    let deleted = Phase::run("deletions", logs.len(), CALLS_IN_FLIGHT, environment, delete).await?;
    Ok(([created, first, spread, deleted], idle_cpu))
}

/// CPU time of the busiest node during `idle`, in percent of a core. `None` if no node ran
/// throughout.
async fn idle_cpu(idle: Duration, client: &Client, environment: &Environment) -> Result<Option<f64>, Failure> {
    let clock = &environment.clock;
    let (before, started) = (client.status().await?, clock.monotonic());
    clock.sleep(idle).await;
    let (after, ended) = (client.status().await?, clock.monotonic());
    let used = before
        .nodes
        .iter()
        .filter(|node| node.journal.is_some())
        .filter_map(|before| after.nodes.iter().find(|after| after.id == before.id)?.cpu.checked_sub(before.cpu));
    Ok(used.max().map(|used| 100.0 * used.div_duration_f64(ended.saturating_sub(started))))
}

impl Phase {
    /// Makes `count` calls, which are numbered from 0.
    async fn run<T>(
        name: &'static str,
        count: usize,
        in_flight: usize,
        environment: &Environment,
        call: impl AsyncFn(usize) -> Result<T, Failure>,
    ) -> Result<Self, Failure> {
        let (clock, call) = (&environment.clock, &call);
        let timed = |number| async move {
            let called = clock.monotonic();
            call(number).await.map(|_| clock.monotonic().saturating_sub(called))
        };
        let (mut calls, bar, started) = (Latencies::new()?, progress_bar(count as u64, name), clock.monotonic());
        let mut latencies = stream::iter(0..count).map(timed).buffer_unordered(in_flight);
        while let Some(latency) = latencies.next().await {
            calls.record(latency?);
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(Self { name, per_second: per_second(calls.count(), clock.monotonic().saturating_sub(started)), calls })
    }

    fn as_json(&self) -> Value {
        json!({ "calls": self.calls.count(), "per_second": rounded(self.per_second), "latency_ms": self.calls.as_json() })
    }
}
