//! `quipu-bench move`: the speed of a replica's move, and its cost for clients.

use clap::Args;
use quipu_cli::bench::per_second;
use quipu_tests::Cluster;

use crate::figures::Figures;
use crate::harness::{CommonArguments, Stopwatch, p99_of_busy_log, quipu, wait_until_all_are_up};

const RECORD_BYTES: u64 = 16 << 10;
/// Number of moves whose speed is measured.
const IDLE_MOVES: usize = 3;

/// Measure how fast a replica moves, and how much that delays appends.
///
/// Moves a replica of a large log between the last two of four nodes. First measures the p99 of a busy
/// log in pairs of runs: alone, and beside a move. Then measures three moves on the idle cluster.
#[derive(Debug, Args)]
pub(crate) struct MoveArguments {
    /// Size of the large log in MiB, at least 1.
    #[arg(long, value_name = "MIB", default_value_t = 2048, value_parser = clap::value_parser!(u32).range(1..))]
    mebibytes: u32,
    /// Number of pairs of runs, at least 1.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Number of records that a run appends to the busy log, at least 1.
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &MoveArguments) -> Figures {
    let bytes = u64::from(arguments.mebibytes) << 20;
    let cluster = start_cluster(arguments, bytes).await;
    let mut figures = Figures::default();

    let mut ratios = Vec::new();
    let mut ended_early = 0;
    for _ in 0..arguments.pairs {
        let alone = p99_of_busy_log(&cluster, arguments.records).await;
        let begin_move = format!("{} --no-wait", next_move(&cluster).await);
        quipu(&cluster, &begin_move).succeeds().await;
        let beside = p99_of_busy_log(&cluster, arguments.records).await;
        ratios.push(beside / alone);
        let cancelled = quipu(&cluster, "log move large --cancel").run().await;
        if cancelled.code() != Some(0) {
            // A move that has ended cannot be cancelled.
            assert_eq!(cancelled.code(), Some(1), "{cancelled}");
            ended_early += 1;
        }
    }
    figures.add_spread("p99 beside a move ÷ alone", &ratios);
    figures.add_count("moves that ended too early", ended_early);

    let mut speeds = Vec::new();
    for _ in 0..IDLE_MOVES {
        let line = next_move(&cluster).await;
        let stopwatch = Stopwatch::start();
        quipu(&cluster, line).succeeds().await;
        speeds.push(per_second(bytes, stopwatch.elapsed()) / 1e6);
    }
    figures.add_spread("speed of a move, MB/s", &speeds);
    figures
}

/// Starts four nodes. The last one joins after both logs were created, so that it has no replica.
async fn start_cluster(arguments: &MoveArguments, bytes: u64) -> Cluster {
    let cluster = arguments.common.cluster_of(4).founded_by(3).prepare();
    let founders = &cluster.nodes()[..3];
    for node in founders {
        node.start();
    }
    for node in founders {
        node.serves().await;
    }
    quipu(&cluster, "node policy --balance-after off").succeeds().await;
    let records = bytes / RECORD_BYTES;
    let fill =
        format!("bench append --log large --records {records} --record-bytes {RECORD_BYTES} --records-per-call 16");
    quipu(&cluster, &fill).succeeds().await;
    // This run creates the busy log, and warms the nodes up.
    p99_of_busy_log(&cluster, arguments.records).await;

    cluster.node(4).start().serves().await;
    wait_until_all_are_up(&cluster).await;
    cluster
}

/// Returns the command that moves the large log's replica from node 3 to node 4, or back.
async fn next_move(cluster: &Cluster) -> &'static str {
    let replicas = cluster.describe("large").await.replicas;
    if replicas.iter().any(|replica| replica.node.get() == 3) {
        "log move large --from 3 --to 4"
    } else {
        "log move large --from 4 --to 3"
    }
}
