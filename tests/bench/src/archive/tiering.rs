//! `quipu-bench tiering`: the disk space that an object store saves, and the time after a lost disk.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use clap::Args;
use quipu_cli::bench::per;
use quipu_tests::Node;

use super::{VALUE_BYTES, describe, files_below, start_with_store, update_keys, wait_until_archived};
use crate::figures::Figures;
use crate::harness::{CommonArguments, quipu, replace_disk};

/// Size of the records that one command appends. They are in memory together.
const MAX_MEGABYTES_PER_APPEND: u32 = 100;

/// Measure a log whose old records are in an object store. Needs MinIO.
///
/// Fills a log on three nodes, and replaces the disk of one. Then uploads the old records, and prints the size
/// of the largest data directory. Then it replaces that disk again.
#[derive(Debug, Args)]
pub(crate) struct TieringArguments {
    /// Size of the log in MB, at least 1. The disks need four times as much.
    #[arg(long, value_name = "MB", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    megabytes: u32,
    /// Size of the part that stays on the nodes in MB, at least 1.
    #[arg(long, value_name = "MB", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    local_megabytes: u32,
    /// Time that the journals get after the uploads to reclaim their space.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = quipu_sdk::units::parse_duration)]
    settle: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &TieringArguments) -> Figures {
    let (_minio, cluster) = start_with_store(&arguments.common).await;
    cluster.create("events").await;
    let mut remaining = arguments.megabytes;
    while remaining > 0 {
        let megabytes = remaining.min(MAX_MEGABYTES_PER_APPEND);
        update_keys(&cluster, "events", megabytes * 1_000, VALUE_BYTES).await;
        remaining -= megabytes;
    }
    let mut figures = Figures::default();
    figures.add_time("a lost disk with the whole log", replace_disk(&cluster, cluster.node(3)).await);

    let local_bytes = u64::from(arguments.local_megabytes) * 1_000_000;
    quipu(&cluster, &format!("log alter events --local-retention-bytes {local_bytes}")).succeeds().await;
    wait_until_archived(&cluster, "events").await;
    tokio::time::sleep(arguments.settle).await;
    let stored =
        describe(&cluster, "events").await["archive"]["stored_bytes"].as_u64().expect("the size of the archive");
    let largest = cluster.nodes().iter().map(disk_usage).max().unwrap_or_default();
    figures.add("in the object store, MB", per(stored, 1_000_000));
    figures.add("largest data directory, MB", per(largest, 1_000_000));

    figures.add_time("a lost disk with the local part", replace_disk(&cluster, cluster.node(3)).await);
    figures
}

/// Returns the bytes that the files of `node` take on its disk.
fn disk_usage(node: &Node) -> u64 {
    let files = files_below(node.data_directory());
    files.iter().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
}
