//! `quipu-bench crash`: the time until many busy logs are back after a crash of all nodes.
//!
//! ```text
//!   writers   rest ─► append ────────────────────────────────────────────────────┤ killed
//!   nodes     asleep ─► awake ─► busy ─► killed ─► each log accepts, ready ─► busy ─► killed ─► ready
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quipu_sdk::{Client, ClientConfig, LogName, Producer, ProducerConfig, system};
use quipu_tests::{ClientRuntime, Cluster, Node};
use tokio::sync::watch;

use crate::figures::Figures;
use crate::harness::{CommonArguments, Stopwatch, create_logs, wait_until, wait_until_asleep};

/// Pause between two checks. It limits the precision of the results.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time between the end of the nodes and their start. Meanwhile the writers receive the last answers.
const DOWNTIME: Duration = Duration::from_millis(500);
/// Value of each record.
const VALUE: Bytes = Bytes::from_static(&[b'x'; 1024]);

/// Measure how fast busy logs come back after SIGKILL of all three nodes.
///
/// Each log has a writer that appends records of 1 KiB, one at a time. The writers first wake their logs
/// all at once. Then the nodes are killed and started twice: once while the writers keep trying, and once
/// together with the writers. All times after a crash count from the start of the processes.
///
/// The variable `QUIPU_BINARY` names another program than the `quipu` beside this one.
#[derive(Debug, Args)]
pub(crate) struct CrashArguments {
    /// Number of logs, from 1 to 4000.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=4_000))]
    logs: u32,
    /// Time for which all logs are written before each crash.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quipu_sdk::units::parse_duration)]
    busy: Duration,
    /// Pause of a writer after each append.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = quipu_sdk::units::parse_duration)]
    pause: Duration,
    /// Exit with 1 if the logs need more than this many times as long after the crash as for waking up.
    #[arg(long, value_name = "FACTOR", default_value_t = 2.0)]
    limit: f64,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &CrashArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).with_http().start().await;
    create_logs(&cluster, arguments.logs).await;
    let writers = Writers::connect(&cluster, arguments).await;
    wait_until_asleep(&cluster, arguments.logs).await;
    let mut figures = Figures::default();

    writers.begin();
    let waking = writers.until_each_log_accepts().await;
    figures.add_time("waking: until each log accepts", waking);

    tokio::time::sleep(arguments.busy).await;
    figures.add_count("records before the crash", writers.acknowledged().iter().sum());
    cluster.kill_all();
    start_after_downtime(&cluster).await;
    let (accepting, serving, ready) = tokio::join!(
        writers.until_each_log_accepts(),
        until_all_nodes(&cluster, Node::health),
        until_all_nodes(&cluster, Node::readiness),
    );
    figures.add_time("crash: until all nodes serve", serving);
    figures.add_time("crash: until each log accepts", accepting);
    figures.add_time("crash: until all nodes are ready", ready);

    tokio::time::sleep(arguments.busy).await;
    cluster.kill_all();
    drop(writers);
    start_after_downtime(&cluster).await;
    let ready = until_all_nodes(&cluster, Node::readiness).await;
    figures.add_time("crash of the writers too: until all nodes are ready", ready);

    let factor = accepting.div_duration_f64(waking);
    figures.add("until each log accepts, crash over waking", factor);
    if factor > arguments.limit {
        let limit = arguments.limit;
        figures.fail(format!("the crash took {factor:.1} times as long as waking: expected at most {limit}"));
    }
    figures
}

async fn start_after_downtime(cluster: &Cluster) {
    tokio::time::sleep(DOWNTIME).await;
    for node in cluster.nodes() {
        node.start();
    }
}

/// Returns the time until each node has passed `check`.
async fn until_all_nodes(cluster: &Cluster, check: impl AsyncFn(&Node) -> Result<(), String>) -> Duration {
    let stopwatch = Stopwatch::start();
    for node in cluster.nodes() {
        wait_until("the node is back", CHECK_INTERVAL, async || check(node).await.is_ok()).await;
    }
    stopwatch.elapsed()
}

/// A program with one writer for each log. Dropping it ends the writers at once, without further retries.
struct Writers {
    _program: ClientRuntime,
    has_begun: watch::Sender<bool>,
    /// Number of acknowledged records of each log.
    acknowledged: Vec<Arc<AtomicU64>>,
}

impl Writers {
    /// Starts the writers. Each appends one record, so that it has a producer id and knows its leader. Then it rests.
    async fn connect(cluster: &Cluster, arguments: &CrashArguments) -> Self {
        let program = ClientRuntime::start();
        let has_begun = watch::Sender::new(false);
        let mut acknowledged = Vec::new();
        let spawn_writers = async {
            let environment = system::environment();
            let config = ClientConfig::new(cluster.nodes().iter().map(Node::address));
            let client = Client::new(config, environment.clone()).expect("a valid configuration");
            for number in 0..arguments.logs {
                let log: LogName = format!("many/{number}").parse().expect("a log's name");
                let producer = client.producer(&log, ProducerConfig::default()).expect("a valid configuration");
                let count = Arc::<AtomicU64>::default();
                acknowledged.push(Arc::clone(&count));
                let writer = write(producer, arguments.pause, has_begun.subscribe(), count);
                environment.tasks.spawn("writer", Box::pin(writer)).detach();
            }
        };
        program.run(spawn_writers).await;
        let writers = Self { _program: program, has_begun, acknowledged };
        wait_until("each writer has appended", CHECK_INTERVAL, async || !writers.acknowledged().contains(&0)).await;
        writers
    }

    fn begin(&self) {
        self.has_begun.send_replace(true);
    }

    fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Returns the time until each log has acknowledged another record.
    async fn until_each_log_accepts(&self) -> Duration {
        let stopwatch = Stopwatch::start();
        let before = self.acknowledged();
        let each_has_grown = async || self.acknowledged().iter().zip(&before).all(|(now, before)| now > before);
        wait_until("each log accepts an append", CHECK_INTERVAL, each_has_grown).await;
        stopwatch.elapsed()
    }
}

/// Appends one record, and further ones as soon as `has_begun` is true.
async fn write(producer: Producer, pause: Duration, mut has_begun: watch::Receiver<bool>, count: Arc<AtomicU64>) {
    loop {
        if producer.append(vec![producer.record(VALUE)]).await.is_ok() {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if has_begun.wait_for(|has_begun| *has_begun).await.is_err() {
            return;
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}
