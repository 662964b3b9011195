//! `quipu-bench compaction`: the data that key compaction leaves, and the memory that it needs.

use std::fs;

use clap::Args;
use quipu_cli::bench::per;
use quipu_tests::{Cluster, Node};

use super::{VALUE_BYTES, describe, update_keys, wait_until_archived};
use crate::figures::Figures;
use crate::harness::{CommonArguments, POLL_INTERVAL, Stopwatch, quipu, wait_until};

/// Size of a value in the log with many keys.
const SMALL_VALUE_BYTES: usize = 20;

/// Measure key compaction.
///
/// First compacts a log with many small records, none of which has the key of another, and prints how far
/// the memory of a node rises. Then updates the keys of a compacted log again and again, with values of 1 kB,
/// and prints how much of it is left.
#[derive(Debug, Args)]
pub(crate) struct CompactionArguments {
    /// Number of keys for the measurement of memory, at least 1. By default, they do not fit into one compaction.
    #[arg(long, value_name = "N", default_value_t = 4_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    distinct_keys: u32,
    /// Number of keys that are updated, at least 1.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Number of updates of each key, at least 1.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    updates: u32,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &CompactionArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).start().await;
    let mut figures = Figures::default();
    measure_memory(&cluster, arguments.distinct_keys, &mut figures).await;
    measure_live_data(&cluster, arguments, &mut figures).await;
    figures
}

async fn measure_memory(cluster: &Cluster, keys: u32, figures: &mut Figures) {
    cluster.create("distinct").await;
    update_keys(cluster, "distinct", keys, SMALL_VALUE_BYTES).await;
    let mut before = Vec::new();
    for node in cluster.nodes() {
        reset_peak_memory(node);
        before.push(peak_memory_kib(node));
    }

    quipu(cluster, "log alter distinct --cleanup-policy compact --max-compaction-lag-ms 1").succeeds().await;
    let is_compacted = async || describe(cluster, "distinct").await["archive"]["gaps_end"] == keys;
    wait_until("all keys are compacted", POLL_INTERVAL, is_compacted).await;

    let mut rise_kib = 0;
    for (node, before) in cluster.nodes().iter().zip(before) {
        rise_kib = rise_kib.max(peak_memory_kib(node).saturating_sub(before));
    }
    figures.add("largest rise of a node's memory, MiB", per(rise_kib, 1024));
}

async fn measure_live_data(cluster: &Cluster, arguments: &CompactionArguments, figures: &mut Figures) {
    // The default wait would delay the compaction of a small log for days.
    quipu(cluster, "log create prices --cleanup-policy compact --compaction-wait-ms 1").succeeds().await;
    for _ in 0..arguments.updates {
        update_keys(cluster, "prices", arguments.keys, VALUE_BYTES).await;
    }
    let stopwatch = Stopwatch::start();
    wait_until_archived(cluster, "prices").await;
    figures.add_time("from the last update until no compaction is due", stopwatch.elapsed());

    let appended = u64::from(arguments.updates) * u64::from(arguments.keys) * VALUE_BYTES as u64;
    let live = describe(cluster, "prices").await["bytes"].as_u64().expect("the size of the log");
    figures.add("appended values, MB", per(appended, 1_000_000));
    figures.add("live data, MB", per(live, 1_000_000));
}

/// Sets the peak of the node's resident memory to its current size.
fn reset_peak_memory(node: &Node) {
    let pid = node.pid().expect("the node runs");
    fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("Linux resets the peak of a child");
}

fn peak_memory_kib(node: &Node) -> u64 {
    let pid = node.pid().expect("the node runs");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("Linux has /proc");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the status has a peak");
    peak.trim().trim_end_matches(" kB").parse().expect("the peak is a number")
}
