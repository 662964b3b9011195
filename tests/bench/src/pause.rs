//! `quipu-bench pause`: the time for which records of many busy logs wait beside a node that pauses.
//!
//! ```text
//!   node 1    runs ─► SIGSTOP ─── pause ───► SIGCONT ─► SIGSTOP ─── pause ───► SIGCONT ─► …
//!                     └──────────── period ───────────┘
//!   writers           each sends its next record when the last one is acknowledged
//! ```

use std::cell::Cell;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_sdk::units::parse_duration;
use quipu_sdk::{Producer, ProducerConfig, TopicConfig};
use quipu_tests::{Cluster, Node};

use crate::figures::Figures;
use crate::harness::{CommonArguments, Stopwatch};

/// The value of each record.
static VALUE: [u8; 1_024] = [7; 1_024];
/// Time for which the writers run before the first pause.
const WARM_UP: Duration = Duration::from_secs(2);

/// Measure how long records wait while one node of three pauses.
///
/// Creates a topic, and keeps records of 1 KiB in flight to each of its partitions. Node 1 is stopped
/// with SIGSTOP at the start of each period. The variable QUIPU_BINARY names another program for the nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench pause
  quipu-bench pause --pause 7s --period 15s --periods 1 --skip 0s --limit 7s")]
pub(crate) struct PauseArguments {
    /// Number of partitions, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    logs: u32,
    /// Number of unacknowledged records of each partition, from 1 to 64.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    in_flight: u32,
    /// Length of a pause.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_duration)]
    pause: Duration,
    /// Time from the start of one pause to the start of the next.
    #[arg(long, value_name = "DURATION", default_value = "6s", value_parser = parse_duration)]
    period: Duration,
    /// Number of pauses, at least 1.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    periods: u32,
    /// Records that are acknowledged within this time after the start of the first pause do not count for --limit.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    skip: Duration,
    /// Exit with 1 if a record waits longer than this.
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = parse_duration)]
    limit: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// The records that were acknowledged after the start of the first pause.
#[derive(Default)]
struct Waits {
    records: Cell<u64>,
    longest: Cell<Duration>,
    /// The longest wait among the records that count for the limit.
    longest_counted: Cell<Duration>,
}

pub(crate) async fn measure(arguments: &PauseArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).start().await;
    let producers = producers_of_new_topic(&cluster, arguments.logs).await;

    let stopwatch = Stopwatch::start();
    let waits = Waits::default();
    let is_over = Cell::new(false);
    let write = async |producer: &Producer| {
        while !is_over.get() {
            let sent_at = stopwatch.elapsed();
            append(producer).await;
            waits.record(sent_at, stopwatch.elapsed(), arguments.skip);
        }
    };
    let writers: FuturesUnordered<_> = (0..arguments.in_flight).flat_map(|_| &producers).map(&write).collect();
    let pauses = async {
        tokio::time::sleep(WARM_UP).await;
        pause_repeatedly(cluster.node(1), arguments).await;
        is_over.set(true);
    };
    tokio::join!(pauses, writers.collect::<()>());

    let mut figures = Figures::default();
    let measured = stopwatch.elapsed().saturating_sub(WARM_UP);
    let longest_counted = waits.longest_counted.get();
    figures.add_count("records", waits.records.get());
    figures.add("records per second", quipu_cli::bench::per_second(waits.records.get(), measured));
    figures.add_time("longest wait", waits.longest.get());
    figures.add_time("longest wait after the skipped time", longest_counted);
    if longest_counted > arguments.limit {
        figures.fail(format!("a record waited {longest_counted:.1?}: expected at most {:?}", arguments.limit));
    }
    figures
}

/// Creates a topic, wakes all its partitions, and returns a producer for each.
async fn producers_of_new_topic(cluster: &Cluster, partitions: u32) -> Vec<Producer> {
    let client = cluster.client();
    let name = "busy".parse().expect("a valid name");
    client.create_topic(&name, TopicConfig::new(partitions)).await.expect("the topic is created");
    let topic = client.describe_topic(&name).await.expect("the topic exists");
    let producer = client.topic_producer(&topic, ProducerConfig::default()).expect("a valid configuration");
    let producers: Vec<Producer> = (0..partitions).filter_map(|number| producer.partition(number)).collect();
    join_all(producers.iter().map(append)).await;
    producers
}

async fn append(producer: &Producer) {
    let delivery = producer.send(producer.record(&VALUE[..])).await.expect("the producer is open");
    delivery.await.expect("the record is acknowledged");
}

async fn pause_repeatedly(node: &Node, arguments: &PauseArguments) {
    for _ in 0..arguments.periods {
        node.pause();
        tokio::time::sleep(arguments.pause).await;
        node.goes_on();
        tokio::time::sleep(arguments.period.saturating_sub(arguments.pause)).await;
    }
}

impl Waits {
    /// Records one acknowledgement. Both times count from the start of the writers.
    fn record(&self, sent_at: Duration, acknowledged_at: Duration, skip: Duration) {
        let Some(since_first_pause) = acknowledged_at.checked_sub(WARM_UP) else { return };
        let wait = acknowledged_at.saturating_sub(sent_at);
        self.records.set(self.records.get() + 1);
        self.longest.set(self.longest.get().max(wait));
        if since_first_pause >= skip {
            self.longest_counted.set(self.longest_counted.get().max(wait));
        }
    }
}
