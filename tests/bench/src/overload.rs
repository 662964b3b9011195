//! `quipu-bench overload`: many logs under twice the load that the cluster can take, and afterwards.
//!
//! ```text
//!   few in flight ─► a share of that rate ─► full backlog ─► twice that rate ─► that share again
//!                    normal latency          capacity        the rest is shed   time until the latency is normal
//! ```
//!
//! At a fixed rate, a latency counts from the moment at which its record was due.

use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, Values, per_second, progress_bar, rounded};
use quipu_output::{self as output, Table, grouped};
use quipu_protocol::Term;
use quipu_protocol::environment::BoxFuture;
use quipu_sdk::{AppendError, Client, Environment, Producer, ProducerConfig, TopicConfig, TopicDescription};
use serde_json::{Value, json};

const VALUE_BYTES: usize = 1_024;
/// Number of records in flight in the first phase.
const FEW_IN_FLIGHT: usize = 1_024;
/// Number of logs that are described at a time.
const CALLS_IN_FLIGHT: usize = 64;
/// Longest pause between two records that are due.
const TICK: Duration = Duration::from_millis(1);
/// Number of windows into which the last phase is divided.
const WINDOWS: u32 = 40;
/// Number of consecutive windows with a normal latency that end the recovery.
const NORMAL_WINDOWS: usize = 4;

/// Measure overload, and the recovery from it.
///
/// Creates a topic, and sends each record of 1 KiB to the next partition. Measures the rate with
/// 1,024 records in flight, the latency at a share of that rate, and the rate with a full backlog. Then
/// it offers twice that rate, and returns to the low one.
///
/// The latency is normal again once the medians of four windows in a row are at most twice the
/// earlier median, or at most the earlier p90. A window is a 40th of a phase.
///
/// An acknowledgement counts for the phase in which it arrives. Phases of less than several seconds
/// therefore show the backlog of the phase before.
///
/// The topic is named bench-RANDOM. It stays if the command fails or is stopped.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench overload
  quipu-bench overload --logs 500 --overload-ms 10000 --json")]
pub(crate) struct OverloadArguments {
    /// Number of partitions, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    logs: u32,
    /// Number of unacknowledged records beyond which the client sheds new ones, from 1024 to 1000000.
    #[arg(long, value_name = "N", default_value_t = 32_768, value_parser = clap::value_parser!(u32).range(1_024..=1_000_000))]
    backlog: u32,
    /// Load before and after the overload, in percent of the rate with 1,024 records in flight, from 1 to 100.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    normal_percent: u32,
    /// Length of the overload, in milliseconds, from 40 to 3600000.
    #[arg(long, value_name = "MS", default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(40..=3_600_000))]
    overload_ms: u64,
    /// Length of each other phase, in milliseconds, from 40 to 3600000.
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(40..=3_600_000))]
    phase_ms: u64,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy)]
enum Load {
    InFlight(usize),
    PerSecond(f64),
}

/// Measurements of one phase.
struct Phase {
    name: &'static str,
    began: Duration,
    length: Duration,
    offered: u64,
    shed: u64,
    /// Number of acknowledgements during the phase, also for records of earlier ones.
    acknowledged: u64,
    /// Of the records that were due in the phase.
    latencies: Latencies,
    /// The same, divided by the time at which they were due.
    windows: Vec<Latencies>,
}

/// A record in flight.
#[derive(Clone, Copy)]
struct Sent {
    phase: usize,
    due: Duration,
}

/// Sends records to all partitions in turn. Records stay in flight from one phase to the next.
struct Writer<'a> {
    environment: &'a Environment,
    producers: Vec<Producer>,
    next: usize,
    values: Values,
    backlog: usize,
    in_flight: FuturesUnordered<BoxFuture<'static, Result<Sent, AppendError>>>,
    phases: Vec<Phase>,
}

pub(crate) async fn run(
    arguments: &OverloadArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let name = format!("bench-{:016x}", environment.random.next()).parse()?;
    let created = client.create_topic(&name, TopicConfig::new(arguments.logs)).await?.topic;
    let measured = measure(arguments, &client.describe_topic(&name).await?, client, environment).await;
    let (phases, leader_changes) = measured.map_err(|failure| failure.context(format_args!("topic {name} is left")))?;
    client.delete_topic(&name, created.id).await?;

    let [.., before, _, _, after] = &phases[..] else { unreachable!("all phases have run") };
    let normal_ms = (2.0 * before.latencies.milliseconds(50.0)).max(before.latencies.milliseconds(90.0));
    let medians: Vec<_> =
        after.windows.iter().map(|window| (window.count() > 0).then(|| window.milliseconds(50.0))).collect();
    let recovery = first_normal(&medians, normal_ms).map(|window| after.length * window / WINDOWS);
    if arguments.json {
        let mut result = json!({
            "logs": arguments.logs,
            "leader_changes": leader_changes,
            "normal_ms": normal_ms,
            "recovery_ms": recovery.map(|time| time.as_millis()),
            "medians_afterwards_ms": medians,
        });
        for phase in &phases {
            result[phase.name.replace(' ', "_")] = phase.as_json();
        }
        return Ok(output::print_json(&result)?);
    }
    let mut table = Table::new(["phase", " offered/s", " acknowledged/s", " shed", " p50 ms", " p99 ms"]);
    for phase in &phases {
        let [offered, rate] = [phase.offered, phase.acknowledged].map(|count| format!("{:.0}", phase.rate_of(count)));
        let [p50, p99] = [50.0, 99.0].map(|percent| format!("{:.1}", phase.latencies.milliseconds(percent)));
        table.row([&phase.name, &offered, &rate, &grouped(phase.shed), &p50, &p99]);
    }
    let mut output = output::for_people();
    table.write(&mut output, "")?;
    writeln!(output, "\nLogs that have had an election: {}", grouped(leader_changes))?;
    let recovery = recovery.map_or_else(|| format!("more than {:.2?}", after.length), |time| format!("{time:.2?}"));
    Ok(writeln!(output, "Time until the median latency was at most {normal_ms:.1} ms again: {recovery}")?)
}

/// Runs all phases. Also returns the number of logs whose term has changed since the start of the overload.
async fn measure(
    arguments: &OverloadArguments,
    topic: &TopicDescription,
    client: &Client,
    environment: &Environment,
) -> Result<(Vec<Phase>, u64), Failure> {
    let (length, backlog) = (Duration::from_millis(arguments.phase_ms), arguments.backlog as usize);
    // The backlog is the only limit.
    let config = ProducerConfig::default().buffer_bytes(2 * VALUE_BYTES * backlog);
    let producer = client.topic_producer(topic, config)?;
    let mut writer = Writer {
        environment,
        producers: (0..arguments.logs).filter_map(|number| producer.partition(number)).collect(),
        next: 0,
        values: Values::new(VALUE_BYTES, environment),
        backlog,
        in_flight: FuturesUnordered::new(),
        phases: Vec::new(),
    };
    // Logs that are used once fall asleep again.
    let mut records = 0;
    while records < 3 * u64::from(arguments.logs) {
        writer.phases.clear();
        records += writer.offer("waking up", Load::InFlight(FEW_IN_FLIGHT), length, 1).await?.acknowledged;
    }
    let few = writer.offer("few in flight", Load::InFlight(FEW_IN_FLIGHT), length, 1).await?.rate();
    let normal = Load::PerSecond(few * f64::from(arguments.normal_percent) / 100.0);
    writer.drain().await?;
    writer.offer("before", normal, length, 1).await?;
    writer.drain().await?;
    let terms_before = terms(topic, client).await?;
    let capacity = writer.offer("full backlog", Load::InFlight(backlog), length, 1).await?.rate();
    writer.offer("overload", Load::PerSecond(2.0 * capacity), Duration::from_millis(arguments.overload_ms), 1).await?;
    writer.offer("afterwards", normal, length, WINDOWS).await?;
    writer.drain().await?;
    let changed = terms(topic, client).await?.into_iter().zip(terms_before).filter(|(now, before)| now != before);
    Ok((writer.phases.split_off(1), changed.count() as u64))
}

async fn terms(topic: &TopicDescription, client: &Client) -> Result<Vec<Term>, Failure> {
    let described = stream::iter(&topic.partitions).map(|partition| client.describe_log(&partition.log));
    Ok(described.buffered(CALLS_IN_FLIGHT).map_ok(|log| log.term).try_collect().await?)
}

/// First of [`NORMAL_WINDOWS`] consecutive windows that have records, and a median of at most `normal_ms`.
fn first_normal(medians: &[Option<f64>], normal_ms: f64) -> Option<u32> {
    let is_normal = |run: &[Option<f64>]| run.iter().all(|median| median.is_some_and(|ms| ms <= normal_ms));
    (0..).zip(medians.windows(NORMAL_WINDOWS)).find(|(_, run)| is_normal(run)).map(|(window, _)| window)
}

impl Writer<'_> {
    /// Runs one phase.
    async fn offer(
        &mut self,
        name: &'static str,
        load: Load,
        length: Duration,
        windows: u32,
    ) -> Result<&Phase, Failure> {
        let clock = &self.environment.clock;
        let (bar, began) = (progress_bar(length.as_secs(), name), clock.monotonic());
        let windows = (0..windows).map(|_| Latencies::new()).collect::<Result<_, _>>()?;
        let latencies = Latencies::new()?;
        self.phases.push(Phase { name, began, length, offered: 0, shed: 0, acknowledged: 0, latencies, windows });
        let phase = self.phases.len() - 1;
        loop {
            let now = clock.monotonic();
            if now >= began + length {
                bar.finish_and_clear();
                return Ok(&self.phases[phase]);
            }
            bar.set_position(now.saturating_sub(began).as_secs());
            while let Some(due) = self.phases[phase].next_due(load, self.in_flight.len(), now) {
                self.send(Sent { phase, due }).await?;
            }
            let mut answered = tokio::select! {
                biased;
                Some(answered) = self.in_flight.next() => Some(answered),
                () = clock.sleep(TICK) => None,
            };
            while let Some(sent) = answered {
                self.phases[phase].acknowledged += 1;
                self.record(sent?);
                answered = self.in_flight.next().now_or_never().flatten();
            }
        }
    }

    /// Sends a record, or sheds it.
    async fn send(&mut self, sent: Sent) -> Result<(), Failure> {
        self.phases[sent.phase].offered += 1;
        if self.in_flight.len() >= self.backlog {
            self.phases[sent.phase].shed += 1;
            return Ok(());
        }
        let producer = &self.producers[self.next];
        self.next = (self.next + 1) % self.producers.len();
        let delivery = producer.send(producer.record(self.values.next_value())).await?;
        self.in_flight.push(Box::pin(delivery.map(move |offset| offset.map(|_| sent))));
        Ok(())
    }

    /// Waits for all records in flight.
    async fn drain(&mut self) -> Result<(), Failure> {
        while let Some(sent) = self.in_flight.try_next().await? {
            self.record(sent);
        }
        Ok(())
    }

    fn record(&mut self, Sent { phase, due }: Sent) {
        let (phase, latency) = (&mut self.phases[phase], self.environment.clock.monotonic().saturating_sub(due));
        phase.latencies.record(latency);
        let window = due.saturating_sub(phase.began).as_nanos() * phase.windows.len() as u128 / phase.length.as_nanos();
        if let Some(window) = usize::try_from(window).ok().and_then(|window| phase.windows.get_mut(window)) {
            window.record(latency);
        }
    }
}

impl Phase {
    /// Time at which the next record was due, if that is `now` or earlier.
    fn next_due(&self, load: Load, in_flight: usize, now: Duration) -> Option<Duration> {
        match load {
            Load::InFlight(limit) => (in_flight < limit).then_some(now),
            Load::PerSecond(rate) => {
                let after =
                    Duration::try_from_secs_f64(per_second(self.offered, Duration::from_secs(1)) / rate).ok()?;
                self.began.checked_add(after).filter(|due| *due <= now)
            }
        }
    }

    fn rate(&self) -> f64 {
        self.rate_of(self.acknowledged)
    }

    fn rate_of(&self, records: u64) -> f64 {
        per_second(records, self.length)
    }

    fn as_json(&self) -> Value {
        json!({
            "offered": self.offered,
            "shed": self.shed,
            "per_second": rounded(self.rate()),
            "records": self.latencies.count(),
            "latency_ms": self.latencies.as_json(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_ends_with_the_first_of_several_normal_windows() {
        let (slow, fast) = (Some(90.0), Some(5.0));
        assert_eq!(first_normal(&[None, slow, fast, slow, fast, fast, fast, fast, slow], 5.0), Some(4));
        assert_eq!(first_normal(&[slow, fast, fast, None, fast, fast, fast], 5.0), None);
    }
}
