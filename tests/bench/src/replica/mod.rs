//! `quipu-bench replica`: the cost of a [`Replica`], compared with the plain calls below it.
//!
//! ```text
//!   warm-up ─► plain, replica ─► replica, plain ─► plain, replica ─► …     for writes, then for reads
//!              └── a pair ──┘
//! ```
//!
//! The plain producer has a log of its own: the replicas would apply its records, and slow it down.

mod map;
mod report;

use std::cell::RefCell;
use std::time::Duration;

use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, per_second, progress_bar, rounded};
use quipu_cli::connection::ConnectionArguments;
use quipu_sdk::{Client, Environment, LogConfig, LogName, ProducerConfig, Replica};

use self::map::{Commands, Map};
use self::report::{Comparison, Pair, Run};

/// Longest run before the first pair, which is not measured.
const WARM_UP: Duration = Duration::from_millis(300);

/// Measure a replicated state machine.
///
/// Runs a replicated map with the default settings for checkpoints and comparisons. Compares
/// Replica::propose with Producer::send of the same commands, and then Replica::read with
/// Client::barrier. Each pair has one run of both calls, in alternating order. Prints the medians
/// over all pairs: of the rates, of the latencies, and of their ratio and differences within a pair.
///
/// Creates two logs named bench-RANDOM/…, and deletes them. They stay if the command fails or is
/// stopped.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench replica                                 64 calls in flight
  quipu-bench replica --in-flight 1                   latency of a single caller
  quipu-bench replica --in-flight 1024 --replicas 3   with two replicas that only follow
  quipu-bench replica --proposers 2 --pairs 9 --json")]
pub(crate) struct ReplicaArguments {
    /// Number of keys, from 1 to 10000000.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Size of a value in bytes, from 0 to 524288. A command has 4 more bytes for its key.
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=524_288))]
    value_bytes: u32,
    /// Number of calls in flight, from 1 to 65535.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Number of pairs of runs, for writes and for reads each, from 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pairs: u16,
    /// Length of each run of a pair, such as 500ms or 5s.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quipu_sdk::units::parse_duration)]
    duration: Duration,
    /// Number of replicas of the map, from 1 to 16; as many as --proposers if that is more. All run in
    /// this process, each with its own client.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    replicas: u16,
    /// Number of replicas that share the calls, from 1 to 16. The plain calls use as many clients.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    proposers: u16,
    /// Print one line of JSON, with every pair.
    #[arg(long)]
    json: bool,
}

impl ReplicaArguments {
    fn replicas(&self) -> u16 {
        self.replicas.max(self.proposers)
    }
}

pub(crate) async fn run(
    arguments: &ReplicaArguments,
    connection: &ConnectionArguments,
    environment: &Environment,
) -> Result<(), Failure> {
    let clients = (0..arguments.replicas()).map(|_| connection.client(environment));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let prefix = format!("bench-{:016x}", environment.random.next());
    let measured = measure(arguments, &prefix, &clients, environment).await;
    let (writes, reads) = measured.map_err(|failure| failure.context(format_args!("logs {prefix}/* may be left")))?;
    Ok(report::print(arguments, &writes, &reads)?)
}

/// Compares writes, and then reads.
async fn measure(
    arguments: &ReplicaArguments,
    prefix: &str,
    clients: &[Client],
    environment: &Environment,
) -> Result<(Comparison, Comparison), Failure> {
    let plain_log: LogName = format!("{prefix}/producer").parse()?;
    let map_log: LogName = format!("{prefix}/replica").parse()?;
    for log in [&plain_log, &map_log] {
        clients[0].create_log(log, LogConfig::default()).await?;
    }
    let (mut producers, mut replicas) = (Vec::new(), Vec::new());
    for client in clients.iter().take(arguments.proposers.into()) {
        producers.push(client.producer(&plain_log, ProducerConfig::default())?);
    }
    for client in clients {
        replicas.push(client.replica(&map_log, Map::default()).start().await?);
    }
    let commands = RefCell::new(Commands::new(arguments.keys, arguments.value_bytes as usize, environment));
    let (command, key) = (|| commands.borrow_mut().next_command(), || commands.borrow_mut().next_key());
    let bar = progress_bar(2 * u64::from(arguments.pairs), "pairs");
    let driver = Driver { arguments, environment, replicas: &replicas, bar };

    let send = async |at: usize| Ok(producers[at].send(producers[at].record(command())).await?.await?);
    let propose = async |at: usize| Ok(replicas[at].propose(command()).await?);
    let writes = driver.compare(send, propose).await?;
    let barrier = async |at: usize| Ok(clients[at].barrier(replicas[at].log()).await?);
    let read = async |at: usize| Ok(replicas[at].read(|map| map.get(key())).await?);
    let reads = driver.compare(barrier, read).await?;
    driver.bar.finish_and_clear();

    for producer in producers {
        producer.close().await?;
    }
    for replica in &replicas {
        replica.close().await;
    }
    for log in [&plain_log, &map_log] {
        clients[0].delete_log(log).await?;
    }
    Ok((writes, reads))
}

/// Makes the calls of both sides. The argument of a call is the index of its client.
struct Driver<'a> {
    arguments: &'a ReplicaArguments,
    environment: &'a Environment,
    replicas: &'a [Replica<Map>],
    bar: ProgressBar,
}

impl Driver<'_> {
    async fn compare<P, R>(
        &self,
        plain: impl AsyncFn(usize) -> Result<P, Failure>,
        replica: impl AsyncFn(usize) -> Result<R, Failure>,
    ) -> Result<Comparison, Failure> {
        let duration = self.arguments.duration;
        self.run(duration.min(WARM_UP), &plain).await?;
        self.run(duration.min(WARM_UP), &replica).await?;
        let mut pairs = Vec::new();
        for number in 0..self.arguments.pairs {
            pairs.push(if number.is_multiple_of(2) {
                let first = self.run(duration, &plain).await?;
                Pair { plain: first, replica: self.run(duration, &replica).await? }
            } else {
                let first = self.run(duration, &replica).await?;
                Pair { replica: first, plain: self.run(duration, &plain).await? }
            });
            self.bar.inc(1);
        }
        Ok(Comparison::of(pairs))
    }

    /// Keeps the calls in flight for `duration`.
    async fn run<T>(
        &self,
        duration: Duration,
        call: &impl AsyncFn(usize) -> Result<T, Failure>,
    ) -> Result<Run, Failure> {
        // A replica that lags would catch up during this run.
        for replica in self.replicas {
            replica.read(|_| ()).await?;
        }
        let (clock, latencies) = (&self.environment.clock, &RefCell::new(Latencies::new()?));
        let started = clock.monotonic();
        let caller = |number: u16| async move {
            let at = usize::from(number % self.arguments.proposers);
            loop {
                let called = clock.monotonic();
                call(at).await?;
                let returned = clock.monotonic();
                latencies.borrow_mut().record(returned.saturating_sub(called));
                if returned.saturating_sub(started) >= duration {
                    return Ok::<(), Failure>(());
                }
            }
        };
        let mut callers: FuturesUnordered<_> = (0..self.arguments.in_flight).map(caller).collect();
        while let Some(ended) = callers.next().await {
            ended?;
        }
        let (elapsed, calls) = (clock.monotonic().saturating_sub(started), latencies.borrow());
        Ok(Run {
            per_second: rounded(per_second(calls.count(), elapsed)),
            p50_ms: calls.milliseconds(50.0),
            p99_ms: calls.milliseconds(99.0),
        })
    }
}
