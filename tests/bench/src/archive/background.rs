//! `quipu-bench background`: how much key compaction, a backup and an upload delay the appends to another log.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use quipu_tests::{Cluster, Minio};
use tokio::process::Child;

use super::{VALUE_BYTES, describe, files_below, has_backlog, start_with_store, update_keys};
use crate::figures::Figures;
use crate::harness::{CommonArguments, POLL_INTERVAL, p99_of_busy_log, quipu, wait_until};

/// Measure appends beside key compaction, a backup and an upload. Needs MinIO.
///
/// Measures the p99 of a busy log on three nodes, in pairs of runs: alone, and beside work on a large log.
/// Each pair has a new large log. No key occurs twice in it, so key compaction writes all that it reads.
#[derive(Debug, Args)]
pub(crate) struct BackgroundArguments {
    /// Size of each large log in MB, from 1 to 1000.
    #[arg(long, value_name = "MB", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    megabytes: u32,
    /// Number of pairs of runs for each kind of work, at least 1.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Number of records that a run appends to the busy log, at least 1.
    #[arg(long, value_name = "N", default_value_t = 9_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Pause between the filling of a large log and its pair of runs.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quipu_sdk::units::parse_duration)]
    settle: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Clone, Copy)]
enum Work {
    Compaction,
    Backup,
    Upload,
}

/// Work that has begun.
enum Running {
    /// The nodes do it, until this alteration of the log.
    InNodes { undo: &'static str },
    /// A command does it.
    InCommand(Child),
}

pub(crate) async fn measure(arguments: &BackgroundArguments) -> Figures {
    let (minio, cluster) = start_with_store(&arguments.common).await;
    // This run creates the busy log, and warms the nodes up.
    p99_of_busy_log(&cluster, arguments.records).await;

    let mut figures = Figures::default();
    for (work, name) in [(Work::Compaction, "compaction"), (Work::Backup, "backup"), (Work::Upload, "upload")] {
        let mut ratios = Vec::new();
        let mut ended_early = 0;
        for pair in 0..arguments.pairs {
            let log = format!("{name}-{pair}");
            cluster.create(&log).await;
            update_keys(&cluster, &log, arguments.megabytes * 1_000, VALUE_BYTES).await;
            tokio::time::sleep(arguments.settle).await;

            let alone = p99_of_busy_log(&cluster, arguments.records).await;
            let mut running = work.begin(&cluster, &minio, &log).await;
            let beside = p99_of_busy_log(&cluster, arguments.records).await;
            ratios.push(beside / alone);
            if running.has_ended(&cluster).await {
                ended_early += 1;
            }
            running.stop(&cluster, &log).await;
        }
        figures.add_spread(&format!("p99 beside {name} ÷ alone"), &ratios);
        figures.add_count(&format!("{name}s that ended too early"), ended_early);
    }
    figures
}

impl Work {
    async fn begin(self, cluster: &Cluster, minio: &Minio, log: &str) -> Running {
        match self {
            Self::Compaction => {
                begin_compaction(cluster, log).await;
                Running::InNodes { undo: "--cleanup-policy delete" }
            }
            Self::Backup => {
                let command = quipu(cluster, &format!("backup create {log} --full"));
                Running::InCommand(minio.lets_in(command).spawn())
            }
            Self::Upload => {
                quipu(cluster, &format!("log alter {log} --local-retention-bytes 1")).succeeds().await;
                Running::InNodes { undo: "--local-retention-bytes none" }
            }
        }
    }
}

/// Returns once the compaction of `log` writes chunks. Before that it only reads, which disturbs less.
async fn begin_compaction(cluster: &Cluster, log: &str) {
    let chunks = cluster.node(1).data_directory().join("chunks");
    let former = BTreeSet::from_iter(files_below(&chunks));
    quipu(cluster, &format!("log alter {log} --cleanup-policy compact --max-compaction-lag-ms 1")).succeeds().await;
    let writes = async || {
        let has_new_chunk = files_below(&chunks).iter().any(|file| !former.contains(file));
        has_new_chunk || describe(cluster, log).await["archive"].is_object()
    };
    wait_until("the compaction writes", POLL_INTERVAL, writes).await;
}

impl Running {
    async fn has_ended(&mut self, cluster: &Cluster) -> bool {
        match self {
            Self::InNodes { .. } => !has_backlog(cluster).await,
            Self::InCommand(process) => {
                let status = process.try_wait().expect("a child has a status");
                assert!(status.is_none_or(|status| status.success()), "the backup has failed: {status:?}");
                status.is_some()
            }
        }
    }

    async fn stop(self, cluster: &Cluster, log: &str) {
        match self {
            Self::InNodes { undo } => {
                quipu(cluster, &format!("log alter {log} {undo}")).succeeds().await;
            }
            // Dropping the process kills it.
            Self::InCommand(process) => drop(process),
        }
    }
}
