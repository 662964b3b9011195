//! `quipu bench append`: throughput and latency of appends, and their cost on the nodes.
//!
//! ```text
//!   counters ─► the run ─► counters
//!                  └ in_flight appends of each producer at any time, one log
//! ```
//!
//! The module `report` prints the result.

mod report;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use clap::builder::TypedValueParser as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_sdk::{
    Client, Compression, Consistency, CreateLogError, Environment, LogConfig, LogName, NodeId, Offset, Producer,
    ProducerConfig, Record, WriterEpoch,
};

use super::latency::Latencies;
use super::progress_bar;
use super::values::Values;
use report::{Cost, Report};

/// Holder of the writer epoch, as reported to fenced writers.
const HOLDER: &str = "quipu bench append";

/// Measure appends.
///
/// Keeps a fixed number of append calls in flight on one log until all records are acknowledged.
/// Prints acknowledged records and megabytes (10^6 bytes of values) per second, and the latency
/// from the start of a call to its acknowledgement.
///
/// Also prints the cost on the nodes: CPU time per record, fsyncs per record and replica, and bytes
/// written per byte of value and replica (journal, zeros ahead of small commits, and metadata).
///
/// Appends are idempotent by default. To see the cost of --fenced or --conditional, compare with a
/// run without it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu bench append                                       1 KiB records, one per call, 64 in flight
  quipu bench append --in-flight 1 --records 5000          latency of a single writer
  quipu bench append --producers 16                        1024 in flight
  quipu bench append --fenced --conditional                as the primary of a database writes
  quipu bench append --records-per-call 100 --compression zstd --json")]
pub struct AppendArguments {
    /// Name of the log, which is created if it does not exist.
    #[arg(long, value_name = "NAME", default_value = "bench")]
    log: String,
    /// Number of records to append, at least 1.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Size of a record's value, from 0 to 1MiB.
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = quipu_sdk::units::size_in(0..=1 << 20).try_map(u32::try_from))]
    record_bytes: u32,
    /// Number of records per append call, from 1 to 1000000. A call is one batch.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    records_per_call: u32,
    /// Number of producers, from 1 to 1024.
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "conditional", value_parser = clap::value_parser!(u32).range(1..=1024))]
    producers: u32,
    /// Number of append calls in flight for each producer, from 1 to 64.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=64))]
    in_flight: u32,
    /// Acquire the log's writer epoch first, and append under it. This fences former holders.
    #[arg(long)]
    fenced: bool,
    /// Append each batch only if the log ends where the previous batch ended. Nothing else may
    /// append meanwhile.
    #[arg(long)]
    conditional: bool,
    /// Append without producer id and sequence number. Appends without a response are not retried,
    /// and may be stored or not.
    #[arg(long)]
    no_idempotence: bool,
    /// Codec of the batches: none, gzip, snappy, lz4 or zstd. The values are random bytes, which do
    /// not compress.
    #[arg(long, value_name = "CODEC", default_value_t = Compression::None)]
    compression: Compression,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark. Fails if an append is not acknowledged within `timeout`.
pub(crate) async fn run(
    arguments: AppendArguments,
    timeout: Option<Duration>,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let log: LogName = arguments.log.parse()?;
    match client.create_log(&log, LogConfig::default()).await {
        // An existing log is measured with its own configuration.
        Ok(_) | Err(CreateLogError::Exists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let described = client.describe_log(&log).await?;
    let nodes: BTreeSet<NodeId> = described.replicas.iter().map(|replica| replica.node).collect();
    let conditions = Conditions::prepare(&arguments, &log, client).await?;
    let defaults = ProducerConfig::default();
    let delivery_timeout = timeout.unwrap_or(defaults.delivery_timeout);
    let config = defaults
        .in_flight(arguments.in_flight as usize)
        .idempotent(!arguments.no_idempotence)
        .writer_epoch(conditions.epoch)
        .compression(arguments.compression)
        .delivery_timeout(delivery_timeout);
    let producers = (0..arguments.producers).map(|_| client.producer(&log, config.clone()));
    let producers = producers.collect::<Result<Vec<_>, _>>()?;

    let before = client.status().await?;
    let bar = progress_bar(arguments.records, "records");
    let run = measure(&Load::of(&arguments), conditions.end, &producers, &bar, environment).await?;
    bar.finish_and_clear();
    let after = client.status().await?;
    for producer in producers {
        producer.close().await?;
    }

    let report = Report {
        arguments: &arguments,
        epoch: conditions.epoch,
        run: &run,
        replicas: nodes.len() as u64,
        cost: Cost::between(&before, &after, &nodes),
    };
    if arguments.json {
        output::print_json(&report.as_json())?;
    } else {
        report.print()?;
    }
    Ok(())
}

/// Conditions of the appends.
struct Conditions {
    /// Acquired writer epoch.
    epoch: Option<WriterEpoch>,
    /// Offset at which the first append expects the log to end.
    end: Option<Offset>,
}

impl Conditions {
    async fn prepare(arguments: &AppendArguments, log: &LogName, client: &Client) -> Result<Self, Failure> {
        let acquired = if arguments.fenced { Some(client.acquire_writer(log, HOLDER).await?) } else { None };
        // Appends without an epoch may have moved the end since the acquisition.
        let end = if arguments.conditional {
            Some(client.offsets(log, Consistency::Linearizable).await?.end())
        } else {
            None
        };
        Ok(Self { epoch: acquired.map(|acquired| acquired.epoch), end })
    }
}

/// Appends that are kept in flight until a number of records or a duration is reached.
pub struct Load {
    records: u64,
    duration: Duration,
    record_bytes: u32,
    records_per_call: u32,
    /// Calls in flight for each producer.
    in_flight: u32,
}

/// Measurements of the client.
pub struct Run {
    /// Time from the first call to the last acknowledgement.
    pub elapsed: Duration,
    /// Latency of each call.
    pub calls: Latencies,
}

impl Load {
    /// Returns a load of one record per call, which starts calls for `duration`.
    pub const fn timed(record_bytes: u32, in_flight: u32, duration: Duration) -> Self {
        Self { records: u64::MAX, duration, record_bytes, records_per_call: 1, in_flight }
    }

    fn of(arguments: &AppendArguments) -> Self {
        let AppendArguments { records, record_bytes, records_per_call, in_flight, .. } = *arguments;
        Self { records, duration: Duration::MAX, record_bytes, records_per_call, in_flight }
    }

    /// Appends with `producer`, and measures.
    ///
    /// # Errors
    /// [`Failure`] of the first append that fails.
    pub async fn append(&self, producer: &Producer, environment: &Environment) -> Result<Run, Failure> {
        measure(self, None, std::slice::from_ref(producer), &ProgressBar::hidden(), environment).await
    }
}

/// Appends all records. If `end` is given, the first append expects the log to end there, and each
/// other one where the previous one ended.
async fn measure(
    load: &Load,
    mut end: Option<Offset>,
    producers: &[Producer],
    bar: &ProgressBar,
    environment: &Environment,
) -> Result<Run, Failure> {
    let clock = &environment.clock;
    let mut values = Values::new(load.record_bytes as usize, environment);
    let mut calls = Latencies::new()?;
    let mut records_left = load.records;
    let mut in_flight = FuturesUnordered::new();
    // Each entry permits one call of its producer. It is removed while that call is in flight.
    let mut free_slots: Vec<&Producer> = (0..load.in_flight).flat_map(|_| producers).collect();
    let started = clock.monotonic();
    loop {
        while records_left > 0
            && let Some(producer) = free_slots.pop()
        {
            let count = u64::from(load.records_per_call).min(records_left);
            records_left -= count;
            let records: Vec<Record> = (0..count).map(|_| producer.record(values.next_value())).collect();
            let called_at = clock.monotonic();
            let append = match &mut end {
                None => producer.enqueue(records).await?,
                Some(end) => {
                    let expected = *end;
                    *end = expected.advance(count);
                    producer.enqueue_at(expected, records).await?
                }
            };
            in_flight.push(async move { (append.await, called_at, count, producer) });
        }
        let Some((appended, called_at, count, producer)) = in_flight.next().await else { break };
        appended?;
        free_slots.push(producer);
        let now = clock.monotonic();
        calls.record(now.saturating_sub(called_at));
        if now.saturating_sub(started) >= load.duration {
            records_left = 0;
        }
        bar.inc(count);
    }
    let elapsed = clock.monotonic().saturating_sub(started);
    Ok(Run { elapsed, calls })
}
