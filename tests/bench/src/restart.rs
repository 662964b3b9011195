//! `quipu-bench restart`: the time until a killed node serves again.

use std::time::Duration;

use clap::Args;

use crate::figures::Figures;
use crate::harness::{CommonArguments, Stopwatch, quipu, wait_until};

/// Pause between two health checks. It limits the precision of the result.
const HEALTH_INTERVAL: Duration = Duration::from_millis(10);

/// Measure how fast a node serves again after SIGKILL.
///
/// Stores records of 1 KiB on a single node, kills it, and starts it again. Prints the times from that
/// start until its health check succeeds, and until the last record is read.
#[derive(Debug, Args)]
pub(crate) struct RestartArguments {
    /// Size of the stored records in MiB, at least 1.
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = clap::value_parser!(u32).range(1..))]
    mebibytes: u32,
    /// Exit with 1 if the node needs longer than this to serve.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = quipu_sdk::units::parse_duration)]
    limit: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &RestartArguments) -> Figures {
    let cluster = arguments.common.cluster_of(1).start().await;
    let records = u64::from(arguments.mebibytes) * 1024;
    let fill = format!("bench append --log large --records {records} --records-per-call 256");
    quipu(&cluster, &fill).succeeds().await;

    let node = cluster.node(1).kill();
    let stopwatch = Stopwatch::start();
    node.start();
    wait_until("the node serves", HEALTH_INTERVAL, async || node.health().await.is_ok()).await;
    let serves_after = stopwatch.elapsed();

    let last_offset = records - 1;
    let read = quipu(&cluster, &format!("read large --from {last_offset} --format json")).succeeds().await;
    let read_after = stopwatch.elapsed();
    assert_eq!(read.json()["offset"], last_offset, "the offset of the last record");

    let mut figures = Figures::default();
    figures.add_count("records", records);
    figures.add_time("until it serves", serves_after);
    figures.add_time("until the last record is read", read_after);
    if serves_after > arguments.limit {
        figures.fail(format!("the node needed {serves_after:.0?} to serve: expected at most {:?}", arguments.limit));
    }
    figures
}
