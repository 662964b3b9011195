//! `quipu-bench report`: throughput and latency under several loads, as one page with charts.

mod page;

use std::cell::RefCell;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, Values, per_second, progress_bar};
use quipu_output as output;
use quipu_sdk::{Client, Environment, LogConfig, LogName, Producer, ProducerConfig};

/// Largest number of calls in flight of one producer, and of creations and deletions.
const WINDOW: usize = 64;

/// Draw throughput and latency under several loads, as one HTML page.
///
/// Appends one record per call, and varies one thing at a time: the calls in flight (1 to 1024), the
/// size of a record (64 B to 64 KiB), and the number of logs. The page needs no other file, no script
/// and no network.
///
/// Each point uses new logs named bench-RANDOM/NUMBER, and deletes them afterwards. They stay if the
/// command fails or is stopped.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench report
  quipu-bench report --point-ms 10000 --output cluster.html")]
pub(crate) struct ReportArguments {
    /// File for the page. It is replaced once all points are measured.
    #[arg(long, value_name = "FILE", default_value = "quipu-bench.html")]
    output: PathBuf,
    /// Time for which each point is measured, in milliseconds, from 1 to 600000.
    #[arg(long, value_name = "MS", default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    point_ms: u64,
    /// Largest number of logs, from 1 to 10000. The points are the powers of ten up to it.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    max_logs: u16,
}

/// Load of one measurement.
#[derive(Clone, Copy)]
struct Load {
    in_flight: usize,
    record_bytes: usize,
    logs: usize,
}

/// Measurements in which one thing varies.
struct Series {
    /// Name of that thing.
    varies: &'static str,
    /// Description of the rest of the load.
    constant: &'static str,
    points: Vec<Point>,
}

/// Result of one measurement.
struct Point {
    /// Value of the thing that varies.
    at: usize,
    records_per_second: f64,
    megabytes_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
}

pub(crate) async fn run(
    arguments: &ReportArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let nodes = client.status().await?.nodes.len();
    let path = &arguments.output;
    let unwritable = |error| Failure::from(error).context(format_args!("cannot write {}", path.display()));
    // Fails before the measurements.
    OpenOptions::new().append(true).create(true).open(path).map_err(unwritable)?;

    let usual = Load { in_flight: 64, record_bytes: 1024, logs: 1 };
    let by_calls = [1, 4, 16, 64, 256, 1024].map(|in_flight| (in_flight, Load { in_flight, ..usual }));
    let by_size = [64, 256, 1 << 10, 4 << 10, 16 << 10, 64 << 10].map(|at| (at, Load { record_bytes: at, ..usual }));
    let counts = (0..).map(|power| 10_usize.pow(power)).take_while(|logs| *logs <= arguments.max_logs.into());
    let by_logs: Vec<_> = counts.map(|logs| (logs, Load { logs, in_flight: 1024, ..usual })).collect();
    let plan = [
        ("Calls in flight", "records of 1 KiB, one log", &by_calls[..]),
        ("Bytes per record", "64 calls in flight, one log", &by_size),
        ("Logs", "records of 1 KiB, 1,024 calls in flight over all logs", &by_logs),
    ];

    let (duration, mut series) = (Duration::from_millis(arguments.point_ms), Vec::new());
    let bar = progress_bar(plan.iter().map(|(.., loads)| loads.len() as u64).sum(), "points");
    for (varies, constant, loads) in plan {
        let mut points = Vec::new();
        for (at, load) in loads {
            let prefix = format!("bench-{:016x}", environment.random.next());
            let point = measure(*at, *load, &prefix, duration, client, environment).await;
            points.push(point.map_err(|failure| failure.context(format_args!("logs {prefix}/* may be left")))?);
            bar.inc(1);
        }
        series.push(Series { varies, constant, points });
    }
    bar.finish_and_clear();
    std::fs::write(path, page::Page { nodes, duration, series: &series }.to_string()).map_err(unwritable)?;
    Ok(writeln!(output::for_people(), "wrote {}", path.display())?)
}

async fn measure(
    at: usize,
    load: Load,
    prefix: &str,
    duration: Duration,
    client: &Client,
    environment: &Environment,
) -> Result<Point, Failure> {
    let logs =
        (0..load.logs).map(|number| format!("{prefix}/{number}").parse()).collect::<Result<Vec<LogName>, _>>()?;
    for_each(&logs, async |log| Ok(client.create_log(log, LogConfig::default()).await?)).await?;
    let config = ProducerConfig { in_flight: WINDOW, ..ProducerConfig::default() };
    let producers = logs.iter().cycle().take(load.in_flight.div_ceil(WINDOW).next_multiple_of(load.logs));
    let producers = producers.map(|log| client.producer(log, config.clone())).collect::<Result<Vec<_>, _>>()?;
    let values = RefCell::new(Values::new(load.record_bytes, environment));
    let append = async |producer: &Producer| {
        let record = producer.record(values.borrow_mut().next_value());
        Ok(producer.append(vec![record]).await?)
    };
    // Elections and connections are not measured.
    for_each(&producers, &append).await?;

    let (clock, calls) = (&environment.clock, RefCell::new(Latencies::new()?));
    let started = clock.monotonic();
    let caller = async |number: usize| {
        for turn in (number..).step_by(load.in_flight) {
            let called = clock.monotonic();
            append(&producers[turn % producers.len()]).await?;
            let now = clock.monotonic();
            calls.borrow_mut().record(now.saturating_sub(called));
            if now >= started + duration {
                break;
            }
        }
        Ok::<_, Failure>(())
    };
    try_join_all((0..load.in_flight).map(|number| caller(number))).await?;
    let (elapsed, calls) = (clock.monotonic().saturating_sub(started), calls.into_inner());
    drop(producers);
    for_each(&logs, async |log| Ok(client.delete_log(log).await?)).await?;
    Ok(Point {
        at,
        records_per_second: per_second(calls.count(), elapsed),
        megabytes_per_second: per_second(calls.count() * load.record_bytes as u64, elapsed) / 1e6,
        p50_ms: calls.milliseconds(50.0),
        p99_ms: calls.milliseconds(99.0),
    })
}

/// Makes a call for each item, several at a time.
async fn for_each<I, T>(items: &[I], call: impl AsyncFn(&I) -> Result<T, Failure>) -> Result<(), Failure> {
    stream::iter(items).map(|item| call(item)).buffer_unordered(WINDOW).map_ok(drop).try_collect().await
}
