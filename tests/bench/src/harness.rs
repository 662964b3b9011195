//! The steps that benchmarks share if they run on the harness of real processes, [`quipu_tests`].
//!
//! Their nodes keep the data in the directory `tmp` of cargo's target directory. A step that fails panics as
//! in a test, and the harness then prints the logs of the nodes.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use quipu_admin::failure::Failure;
use quipu_cli::signals::Signals;
use quipu_protocol::environment::Clock;
use quipu_sdk::{ProducerConfig, system};
use quipu_tests::{Cluster, ClusterShape, Command, Node, metric};

use crate::figures::Figures;

/// Longest time for one step, such as a command or the wait for a state.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(900);
/// Pause between two checks of a state.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of logs that are created at a time.
const CREATIONS_IN_FLIGHT: usize = 64;

/// The flags of all these benchmarks.
#[derive(Debug, Args)]
pub(crate) struct CommonArguments {
    /// Change a setting of every node, as quipu serve --set does. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, u64)>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

impl CommonArguments {
    /// Returns the shape of a cluster with the default settings, except for those of `--set`.
    pub(crate) fn cluster_of(&self, nodes: u16) -> ClusterShape {
        let mut shape = Cluster::of(nodes).as_in_production();
        for (key, value) in &self.settings {
            shape = shape.setting(key, *value);
        }
        shape
    }

    /// Runs a benchmark and prints its figures. Ctrl-C drops it, which ends its processes and removes its data.
    pub(crate) async fn report(&self, benchmark: impl Future<Output = Figures>) -> Result<(), Failure> {
        let mut signals = Signals::listen().map_err(|error| Failure::system("listen for Ctrl-C", &error))?;
        let figures = tokio::select! {
            biased;
            _ = signals.next() => return Err(Failure::Refused("stopped before the end".to_owned())),
            figures = benchmark => figures,
        };
        if self.json {
            figures.print_json()?;
        } else {
            figures.print_table()?;
        }
        figures.check_limits()
    }
}

fn parse_setting(text: &str) -> Result<(String, u64), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let value = value.parse().map_err(|error| format!("expected a number after =: {error}"))?;
    Ok((key.to_owned(), value))
}

/// Measures the time since its start.
pub(crate) struct Stopwatch {
    clock: Arc<dyn Clock>,
    started: Duration,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        let clock = system::environment().clock;
        Self { started: clock.monotonic(), clock }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.monotonic().saturating_sub(self.started)
    }
}

/// Checks `is_reached` after each `interval`, until it returns true.
///
/// # Panics
/// After [`STEP_TIMEOUT`]. The message names the `state`.
pub(crate) async fn wait_until(state: &str, interval: Duration, mut is_reached: impl AsyncFnMut() -> bool) {
    let stopwatch = Stopwatch::start();
    while !is_reached().await {
        assert!(stopwatch.elapsed() < STEP_TIMEOUT, "not reached within {STEP_TIMEOUT:?}: {state}");
        tokio::time::sleep(interval).await;
    }
}

/// Returns a `quipu` command for `cluster`. Spaces separate the arguments in `line`.
pub(crate) fn quipu(cluster: &Cluster, line: &str) -> Command {
    Command::new(line.split(' ')).variable("QUIPU_BOOTSTRAP", &cluster.bootstrap()).timeout(STEP_TIMEOUT)
}

/// Waits until every node is up, and has all its logs.
pub(crate) async fn wait_until_all_are_up(cluster: &Cluster) {
    let all_are_up = async || quipu(cluster, "status --check").run().await.code() == Some(0);
    wait_until("all nodes are up", POLL_INTERVAL, all_are_up).await;
}

/// Restarts `node` without its data, and returns the time until it has all its logs again.
pub(crate) async fn replace_disk(cluster: &Cluster, node: &Node) -> Duration {
    node.kill().erase_data();
    let stopwatch = Stopwatch::start();
    node.start();
    wait_until("the node serves", POLL_INTERVAL, async || node.health().await.is_ok()).await;
    wait_until_all_are_up(cluster).await;
    stopwatch.elapsed()
}

/// Creates `count` logs named `many/NUMBER`, each with one record.
pub(crate) async fn create_logs(cluster: &Cluster, count: u32) {
    let create = async |number| {
        let log = cluster.create(&format!("many/{number}")).await;
        let producer = cluster.client().producer(&log, ProducerConfig::default()).expect("a valid configuration");
        let appended = producer.append(vec![producer.record("record")]).await;
        appended.unwrap_or_else(|error| panic!("append to {log}: {error:?}"));
    };
    stream::iter(0..count).for_each_concurrent(CREATIONS_IN_FLIGHT, create).await;
}

/// Returns the sum of a metric over all nodes of a cluster with HTTP.
pub(crate) async fn sum_of_metric(cluster: &Cluster, name: &str) -> u64 {
    let mut sum = 0;
    for node in cluster.nodes() {
        sum += metric(&cluster.http_of(node), name).await;
    }
    sum
}

/// Waits until the replicas of `logs` logs sleep, in a cluster of three nodes with HTTP.
pub(crate) async fn wait_until_asleep(cluster: &Cluster, logs: u32) {
    let replicas = 3 * u64::from(logs);
    let all_sleep = async || sum_of_metric(cluster, "quipu_replicas_asleep").await >= replicas;
    wait_until("all logs sleep", POLL_INTERVAL, all_sleep).await;
}

/// Appends `records` records of 1 KiB to the log `busy`, four at a time. Returns their p99 in milliseconds.
pub(crate) async fn p99_of_busy_log(cluster: &Cluster, records: u32) -> f64 {
    let line = format!("bench append --log busy --records {records} --in-flight 4 --json");
    let result = quipu(cluster, &line).succeeds().await.json();
    result["latency_ms"]["p99"].as_f64().unwrap_or_else(|| panic!("no p99 in {result}"))
}
