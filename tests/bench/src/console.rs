//! `quipu-bench console`: the latency of each page of the console, and the cost of leaving it open.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use clap::Args;
use quipu_tests::{Cluster, Node, http_get};

use crate::figures::{Figures, median, milliseconds};
use crate::harness::{CommonArguments, Stopwatch, quipu, wait_until};

const PAGES: [&str; 14] = [
    "/",
    "/doctor",
    "/logs",
    "/logs?order=size",
    "/logs?q=77",
    "/topics",
    "/topic?topic=t0",
    "/log?log=orders",
    "/records?log=orders&follow=1",
    "/record?log=orders&offset=7",
    "/groups",
    "/group?kind=kafka&group=billing",
    "/resyncs",
    "/backups",
];
/// Number of requests for each page.
const REQUESTS: u32 = 7;
const MAX_PARTITIONS_PER_TOPIC: u32 = 1_000;
/// Number of records in the log `orders`. They fill more than one page.
const ORDERS: u32 = 1_000;
/// Pause between two requests that check the state of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Measure the pages of the console.
///
/// Creates topics on three nodes, and waits until their logs sleep. Prints the median latency of each page.
/// For a page that updates itself, also prints its interval and its cost: the CPU time of the busiest node
/// for one request, as a share of that interval.
#[derive(Debug, Args)]
pub(crate) struct ConsoleArguments {
    /// Number of partitions of all topics together, from 1 to 100000.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    logs: u32,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &ConsoleArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).with_http().start().await;
    fill(&cluster, arguments.logs).await;
    let is_well = async || !get(&cluster, "/").await.contains("Problem:");
    wait_until("the console shows no problem", CHECK_INTERVAL, is_well).await;
    let all_sleep = async || get(&cluster, "/logs?order=awake").await.contains("No logs found");
    wait_until("all logs sleep", CHECK_INTERVAL, all_sleep).await;

    let mut figures = Figures::default();
    for path in PAGES {
        measure_page(&cluster, path, &mut figures).await;
    }
    figures
}

/// Creates the log, the topics and the group that [`PAGES`] name.
async fn fill(cluster: &Cluster, logs: u32) {
    cluster.create("orders").await;
    let mut orders = String::new();
    for number in 0..ORDERS {
        writeln!(orders, r#"k{number}={{"customer":{{"id":{number}}}}}"#).expect("a string can be written");
    }
    quipu(cluster, "append orders --key-separator =").input(orders).succeeds().await;
    for topic in 0..logs.div_ceil(MAX_PARTITIONS_PER_TOPIC) {
        let partitions = MAX_PARTITIONS_PER_TOPIC.min(logs - topic * MAX_PARTITIONS_PER_TOPIC);
        quipu(cluster, &format!("topic create t{topic} --partitions {partitions} --timeout 600")).succeeds().await;
        if topic == 0 {
            quipu(cluster, "group seek billing --topic t0 --to 0 --timeout 600").succeeds().await;
        }
    }
}

async fn measure_page(cluster: &Cluster, path: &str, figures: &mut Figures) {
    let cpu_before: Vec<Duration> = cluster.nodes().iter().map(cpu_time).collect();
    let mut latencies = Vec::new();
    let mut page = String::new();
    for _ in 0..REQUESTS {
        let stopwatch = Stopwatch::start();
        page = get(cluster, path).await;
        latencies.push(milliseconds(stopwatch.elapsed()));
    }
    let mut busiest = Duration::ZERO;
    for (node, before) in cluster.nodes().iter().zip(cpu_before) {
        busiest = busiest.max(cpu_time(node).saturating_sub(before));
    }

    figures.add(&format!("{path}: latency, ms"), median(&latencies));
    if let Some(interval) = update_interval(&page) {
        figures.add(&format!("{path}: interval, s"), interval.as_secs_f64());
        figures.add(&format!("{path}: % of a core"), 100.0 * (busiest / REQUESTS).div_duration_f64(interval));
    }
}

/// Returns the page at `path` from the first node.
async fn get(cluster: &Cluster, path: &str) -> String {
    let answer = http_get(&cluster.http_of(cluster.node(1)), path).await;
    let (status, page) = answer.unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(status, 200, "{path}: {page}");
    page
}

/// Returns the time between two requests of a browser that shows `page`, or `None` if it makes none.
fn update_interval(page: &str) -> Option<Duration> {
    let number_in = |attribute: &str| {
        let (_, rest) = page.split_once(&format!("{attribute}=\""))?;
        rest.split('"').next()?.parse().ok()
    };
    if page.contains("data-follow") {
        return number_in("data-pause").map(Duration::from_millis);
    }
    number_in("data-live").map(Duration::from_secs)
}

/// Returns the CPU time of the node's threads. The scheduler counts it in nanoseconds, and no request adds to it.
fn cpu_time(node: &Node) -> Duration {
    let pid = node.pid().expect("the node runs");
    let mut sum = Duration::ZERO;
    for thread in fs::read_dir(format!("/proc/{pid}/task")).expect("Linux has /proc").flatten() {
        // The thread may have ended since.
        let Ok(statistics) = fs::read_to_string(thread.path().join("schedstat")) else { continue };
        let nanoseconds = statistics.split(' ').next().and_then(|field| field.parse().ok());
        sum += Duration::from_nanos(nanoseconds.expect("schedstat begins with a number"));
    }
    sum
}
