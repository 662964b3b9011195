//! `quipu-bench burst`: one reader wakes more logs at once than the nodes' CPU can serve.
//!
//! ```text
//!   member     joins ─► has a record of every log ─► waits at their ends ─► is killed
//!   nodes      asleep ─► awake ─────────────────────────────────────────────────────► asleep ─► stay so
//!   bystander  appends to a log of its own ─────────────────────────────────────────┤
//! ```

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use quipu_tests::Cluster;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::figures::{Figures, milliseconds};
use crate::harness::{CommonArguments, STEP_TIMEOUT, Stopwatch, create_logs, quipu, sum_of_metric, wait_until_asleep};

/// Pause between two appends of the bystander.
const APPEND_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time from the member's end until all logs sleep.
const MAX_TIME_TO_SLEEP: Duration = Duration::from_secs(60);

/// Measure a cluster on one core while a reader wakes all its logs at once.
///
/// Creates logs with one record each, and confines the three nodes to one core. One member of a reader
/// group then reads all logs. Meanwhile a bystander appends to a log of its own, each time as a new client.
///
/// Fails unless every record is delivered, every append succeeds in time, and all logs sleep a minute after
/// the member's end, and stay asleep.
#[derive(Debug, Args)]
pub(crate) struct BurstArguments {
    /// Number of logs, from 1 to 100000.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    logs: u32,
    /// Exit with 1 if an append of the bystander takes longer than this.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quipu_sdk::units::parse_duration)]
    limit: Duration,
    /// Time for which the member waits at the ends of the logs, and for which the logs have to stay asleep
    /// afterwards.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = quipu_sdk::units::parse_duration)]
    idle: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// The appends of the bystander.
#[derive(Default)]
struct Appends {
    latencies: Vec<Duration>,
    failures: u64,
}

pub(crate) async fn measure(arguments: &BurstArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).with_http().start().await;
    create_logs(&cluster, arguments.logs).await;
    wait_until_asleep(&cluster, arguments.logs).await;
    cluster.create("bystander").await;
    for node in cluster.nodes() {
        node.confine_to_one_core();
    }

    let mut figures = Figures::default();
    let is_over = Cell::new(false);
    let burst = async {
        read_all_logs(&cluster, arguments, &mut figures).await;
        await_sleep(&cluster, arguments.logs, &mut figures).await;
        is_over.set(true);
    };
    let ((), appends) = tokio::join!(burst, append_as_bystander(&cluster, &is_over));
    appends.judge(arguments.limit, &mut figures);

    let before = sum_of_metric(&cluster, "quipu_wake_ups_total").await;
    tokio::time::sleep(arguments.idle).await;
    let woken = sum_of_metric(&cluster, "quipu_wake_ups_total").await - before;
    if woken > 0 {
        figures.fail(format!("{woken} replicas woke up without a request"));
    }
    figures
}

/// Runs a member of a reader group until it has the record of every log and has waited at their ends.
async fn read_all_logs(cluster: &Cluster, arguments: &BurstArguments, figures: &mut Figures) {
    let stopwatch = Stopwatch::start();
    let mut member = quipu(cluster, "group join all many/*").spawn();
    let mut records = BufReader::new(member.stdout.take().expect("a pipe")).lines();
    let mut errors = BufReader::new(member.stderr.take().expect("a pipe")).lines();
    // Each line names its log, so a record that is delivered twice counts once.
    let mut delivered = BTreeSet::new();
    let mut error_count = 0;
    while delivered.len() < arguments.logs as usize {
        tokio::select! {
            record = records.next_line() => {
                delivered.insert(record.expect("the member prints text").expect("the member runs"));
            }
            Ok(Some(_)) = errors.next_line() => error_count += 1,
            () = tokio::time::sleep(STEP_TIMEOUT.saturating_sub(stopwatch.elapsed())) => {
                panic!("{} of {} logs were read within {STEP_TIMEOUT:?}", delivered.len(), arguments.logs);
            }
        }
    }
    figures.add_time("until all records are delivered", stopwatch.elapsed());
    figures.add_count("errors of the member", error_count);

    tokio::time::sleep(arguments.idle).await;
    member.kill().await.expect("the member can be killed");
}

async fn await_sleep(cluster: &Cluster, logs: u32, figures: &mut Figures) {
    let stopwatch = Stopwatch::start();
    wait_until_asleep(cluster, logs).await;
    let time = stopwatch.elapsed();
    figures.add_time("from the member's end until all logs sleep", time);
    if time > MAX_TIME_TO_SLEEP {
        figures
            .fail(format!("logs were awake {time:.0?} after the member's end: expected at most {MAX_TIME_TO_SLEEP:?}"));
    }
}

async fn append_as_bystander(cluster: &Cluster, is_over: &Cell<bool>) -> Appends {
    let mut appends = Appends::default();
    loop {
        let stopwatch = Stopwatch::start();
        let finished = quipu(cluster, "append bystander").input("record\n").run().await;
        appends.latencies.push(stopwatch.elapsed());
        if finished.code() != Some(0) {
            appends.failures += 1;
        }
        if is_over.get() {
            return appends;
        }
        tokio::time::sleep(APPEND_INTERVAL).await;
    }
}

impl Appends {
    fn judge(&self, limit: Duration, figures: &mut Figures) {
        let latencies: Vec<f64> = self.latencies.iter().copied().map(milliseconds).collect();
        figures.add_count("appends of the bystander", latencies.len() as u64);
        figures.add_spread("latency of the bystander, ms", &latencies);
        if self.failures > 0 {
            figures.fail(format!("{} appends of the bystander failed", self.failures));
        }
        let slowest = self.latencies.iter().copied().max().unwrap_or_default();
        if slowest > limit {
            figures.fail(format!("an append took {slowest:.0?}: expected at most {limit:?}"));
        }
    }
}
