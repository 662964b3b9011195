//! `quipu-bench logs`: the cost of many logs.
//!
//! ```text
//!   create ─► one append to each ─► idle, asleep ─► wake some ─► appends to these ─► idle ─► delete
//! ```

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt as _, stream};
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, per_second, progress_bar, rounded};
use quipu_output as output;
use quipu_output::{Table, counted, grouped};
use quipu_sdk::{Client, Environment, LogConfig, LogName, Producer, ProducerConfig};
use serde_json::{Value, json};

/// Number of calls in flight while logs are created, first used and deleted.
const CALLS_IN_FLIGHT: usize = 64;

/// Number of the last creations that are measured separately, if there are more.
const LAST_CREATIONS: usize = 1_000;

/// Value of each record.
const VALUE: Bytes = Bytes::from_static(&[b'x'; 1024]);

/// Measure the cost of many logs.
///
/// Creates logs and appends one record to each, with 64 calls in flight. Waits until
/// they sleep, and measures the CPU time of the nodes. Wakes the busy logs one after the other, and
/// spreads appends of 1 KiB evenly over them. Then it deletes all logs. Prints the rate and the
/// latency of each phase.
///
/// The logs are named bench-RANDOM/NUMBER. They stay if the command fails or is stopped.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench logs
  quipu-bench logs --logs 100000 --busy-logs 100 --json")]
pub(crate) struct LogsArguments {
    /// Number of logs, from 1 to 100000.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    logs: u32,
    /// Number of logs that are woken and kept busy, from 1 to 100000; all if there are fewer.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    busy_logs: u32,
    /// Longest wait until the logs sleep, in milliseconds, from 0 to 3600000. Nodes may be configured
    /// to keep them awake.
    #[arg(long, value_name = "MS", default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(..=3_600_000))]
    sleep_wait_ms: u64,
    /// Length of each measurement of idle logs, in milliseconds, from 1 to 3600000.
    #[arg(long, value_name = "MS", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    idle_ms: u64,
    /// Number of records that are spread over the busy logs, at least 1.
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Number of these appends in flight, from 1 to 65535.
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Keep the logs, to measure other things beside them.
    #[arg(long)]
    keep: bool,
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

/// Measurements of all phases.
struct Measured {
    phases: Vec<Phase>,
    have_slept: bool,
    /// Results of [`idle_cpu`] before the busy logs were woken, and just after their last append.
    idle_cpu: Option<f64>,
    recently_busy_cpu: Option<f64>,
}

pub(crate) async fn run(arguments: &LogsArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let prefix = format!("bench-{:016x}", environment.random.next());
    let logs = (0..arguments.logs).map(|number| format!("{prefix}/{number}").parse());
    let logs = logs.collect::<Result<Vec<LogName>, _>>()?;
    let measured = measure(arguments, &logs, client, environment).await;
    let Measured { phases, have_slept, idle_cpu, recently_busy_cpu } =
        measured.map_err(|failure| failure.context(format_args!("logs {prefix}/* may be left")))?;
    if arguments.json {
        let mut result = json!({
            "logs": arguments.logs,
            "have_slept": have_slept,
            "idle_cpu_percent": idle_cpu.map(rounded),
            "recently_busy_cpu_percent": recently_busy_cpu.map(rounded),
        });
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
    let cpu =
        |cpu: Option<f64>| cpu.map_or_else(|| "unknown".to_owned(), |percent| format!("{percent:.1} % of a core"));
    let (logs, state) = (counted(arguments.logs.into(), "log", "logs"), if have_slept { "asleep" } else { "awake" });
    writeln!(output, "\nCPU of the busiest node with {logs}, idle and {state}: {}", cpu(idle_cpu))?;
    let busy = grouped(arguments.busy_logs.min(arguments.logs).into());
    writeln!(output, "The same just after appends to {busy} of them: {}", cpu(recently_busy_cpu))?;
    if arguments.keep {
        writeln!(output, "The logs {prefix}/* are kept.")?;
    }
    Ok(())
}

/// Runs all phases.
async fn measure(
    arguments: &LogsArguments,
    logs: &[LogName],
    client: &Client,
    environment: &Environment,
) -> Result<Measured, Failure> {
    let (idle, mut phases) = (Duration::from_millis(arguments.idle_ms), Vec::new());
    let (first, last) = logs.split_at(logs.len() - if logs.len() > LAST_CREATIONS { LAST_CREATIONS } else { 0 });
    for (name, logs) in [("creations", first), ("last creations", last)].into_iter().filter(|phase| !phase.1.is_empty())
    {
        let create = async |at: usize| Ok(client.create_log(&logs[at], LogConfig::default()).await?);
        phases.push(Phase::run(name, logs.len(), CALLS_IN_FLIGHT, environment, create).await?);
    }
    let producer = |log| client.producer(log, ProducerConfig::default());
    let append = async |producer: &Producer| Ok(producer.append(vec![producer.record(VALUE)]).await?);
    let append_first = async |at: usize| append(&producer(&logs[at])?).await;
    phases.push(Phase::run("first appends", logs.len(), CALLS_IN_FLIGHT, environment, append_first).await?);

    let sleep_wait = Duration::from_millis(arguments.sleep_wait_ms);
    let asleep = environment.clock.timeout(sleep_wait, wait_for_sleep(logs, client, environment)).await;
    let have_slept = asleep.ok().transpose()?.is_some();
    let all_idle_cpu = idle_cpu(idle, client, environment).await?;

    let busy = logs.iter().take(arguments.busy_logs as usize).map(producer).collect::<Result<Vec<_>, _>>()?;
    let append_next = async |at: usize| append(&busy[at % busy.len()]).await;
    phases.push(Phase::run("appends after idle", busy.len(), 1, environment, &append_next).await?);
    let (records, in_flight) = (arguments.records as usize, arguments.in_flight.into());
    phases.push(Phase::run("appends", records, in_flight, environment, &append_next).await?);
    let recently_busy_cpu = idle_cpu(idle, client, environment).await?;
    drop(busy);

    if !arguments.keep {
        let delete = async |at: usize| Ok(client.delete_log(&logs[at]).await?);
        phases.push(Phase::run("deletions", logs.len(), CALLS_IN_FLIGHT, environment, delete).await?);
    }
    Ok(Measured { phases, have_slept, idle_cpu: all_idle_cpu, recently_busy_cpu })
}

/// Waits until the logs sleep that were used last.
async fn wait_for_sleep(logs: &[LogName], client: &Client, environment: &Environment) -> Result<(), Failure> {
    let last = &logs[logs.len().saturating_sub(LAST_CREATIONS)..];
    let bar = progress_bar(last.len() as u64, "logs asleep");
    for log in last {
        while !client.describe_log(log).await?.is_asleep() {
            bar.tick();
            environment.clock.sleep(Duration::from_millis(100)).await;
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(())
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
