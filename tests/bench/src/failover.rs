//! `quipu-bench failover`: the time for which a writer waits when its leader fails.
//!
//! ```text
//!   all replicas follow ─► signal to the leader ─► appends, until another node leads ─► restart
//!                                                   └ the longest one is the round's result
//! ```

use std::io::Write as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, progress_bar};
use quipu_output::{self as output, counted};
use quipu_sdk::{Client, ClientConfig, Environment, LogConfig, LogName, NodeId, Offset, Producer, ProducerConfig};
use rustix::process::Signal;
use serde_json::json;

use super::cluster::{ClusterArguments, NODES, TIMEOUT, leader_of_all, restart};
use quipu::local_cluster::LocalCluster;

/// Time for which the writer appends before the signal, and at least after it.
const WRITING_TIME: Duration = Duration::from_millis(300);
/// Pause between two checks of the replicas.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Measure how long a writer waits when its leader fails.
///
/// Starts three nodes with default settings on this machine. One writer appends one record after
/// the other. Each round sends a signal to the log's leader, takes the time of the slowest append
/// after it, and starts the node again. Exits with 1 if a record does not get the next offset.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench failover
  quipu-bench failover --signal stop --rounds 5 --json")]
pub(crate) struct FailoverArguments {
    /// Signal to the leader.
    #[arg(long, value_enum, default_value_t = Fault::Kill)]
    signal: Fault,
    /// Number of failovers, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    rounds: u64,
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// The process crashes, and its connections are closed.
    Kill,
    /// The node shuts down, and transfers its leadership first.
    Term,
    /// The node is silent, like a machine without power or network.
    Stop,
}

impl Fault {
    /// The signal and its name.
    const fn signal(self) -> (Signal, &'static str) {
        match self {
            Self::Kill => (Signal::KILL, "SIGKILL"),
            Self::Term => (Signal::TERM, "SIGTERM"),
            Self::Stop => (Signal::STOP, "SIGSTOP"),
        }
    }
}

pub(super) async fn run(arguments: FailoverArguments, environment: &Environment) -> Result<(), Failure> {
    let measuring = async |cluster: LocalCluster| measure(&arguments, cluster, environment).await;
    let waits = arguments.cluster.run(environment, measuring).await?;

    let (_, signal) = arguments.signal.signal();
    if arguments.json {
        return Ok(output::print_json(
            &json!({ "signal": signal, "rounds": waits.count(), "wait_ms": waits.as_json() }),
        )?);
    }
    let [best, median, worst] = [0.0, 50.0, 100.0].map(|percent| waits.milliseconds(percent));
    let mut output = output::for_people();
    writeln!(output, "{signal} to the leader of {NODES} nodes, {}", counted(waits.count(), "round", "rounds"))?;
    Ok(writeln!(output, "  the writer waited   median {median:.0} ms  best {best:.0} ms  worst {worst:.0} ms")?)
}

async fn measure(
    arguments: &FailoverArguments,
    cluster: LocalCluster,
    environment: &Environment,
) -> Result<Latencies, Failure> {
    let mut bench = Bench::start(cluster, environment).await?;
    let (mut waits, bar) = (Latencies::new()?, progress_bar(arguments.rounds, "rounds"));
    for round in 1..=arguments.rounds {
        let wait = environment.clock.timeout(TIMEOUT, bench.round(arguments.signal)).await;
        waits.record(wait.map_err(|_| Failure::Refused(format!("round {round} did not end within {TIMEOUT:?}")))??);
        bar.inc(1);
    }
    bar.finish_and_clear();
    bench.cluster.stop(Duration::ZERO).await?;
    Ok(waits)
}

/// A running cluster and its writer.
struct Bench<'a> {
    environment: &'a Environment,
    cluster: LocalCluster,
    client: Client,
    log: LogName,
    producer: Producer,
    /// End of the acknowledged records.
    end: Offset,
}

impl<'a> Bench<'a> {
    async fn start(cluster: LocalCluster, environment: &'a Environment) -> Result<Self, Failure> {
        let client = Client::new(ClientConfig::new(cluster.addresses()), environment.clone())?;
        let log: LogName = "bench".parse()?;
        client.create_log(&log, LogConfig::default()).await?;
        let producer = client.producer(&log, ProducerConfig::default())?;
        Ok(Self { environment, cluster, client, log, producer, end: Offset::ZERO })
    }

    /// Fails the leader once, and returns the time of the slowest append.
    async fn round(&mut self, fault: Fault) -> Result<Duration, Failure> {
        let leader = self.wait_for_followers().await?;
        self.write().await?;
        self.cluster.signal(leader, fault.signal().0)?;
        let mut slowest = self.write().await?;
        // A node that shuts down slowly may still lead.
        while fault == Fault::Term
            && self.client.describe_log(&self.log).await?.leader.is_none_or(|current| current == leader)
        {
            slowest = slowest.max(self.write().await?);
        }
        restart(&mut self.cluster, leader).await?;
        Ok(slowest)
    }

    /// Waits until all replicas have all records, and returns their leader.
    async fn wait_for_followers(&self) -> Result<NodeId, Failure> {
        loop {
            if let Some(leader) = leader_of_all(&self.client, &self.log).await? {
                return Ok(leader);
            }
            self.environment.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Appends for [`WRITING_TIME`], and returns the time of the slowest append.
    async fn write(&mut self) -> Result<Duration, Failure> {
        let clock = &self.environment.clock;
        let (until, mut slowest) = (clock.monotonic() + WRITING_TIME, Duration::ZERO);
        while clock.monotonic() < until {
            let called = clock.monotonic();
            let range = self.producer.append(vec![self.producer.record("failover")]).await?;
            slowest = slowest.max(clock.monotonic().saturating_sub(called));
            if range.start() != self.end {
                return Err(Failure::Refused(format!("a record got offset {} instead of {}", range.start(), self.end)));
            }
            self.end = range.end();
        }
        Ok(slowest)
    }
}
