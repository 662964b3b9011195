//! `quipu-bench history`: the speed of a resync, a backup and the replacement of a disk, for records that were
//! written slowly to many logs, on disks that allow few operations.

mod disk_limit;
mod load;

use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use quipu_sdk::units::parse_duration;
use quipu_sdk::{Client, LogName, ResyncConfig, ResyncEvent};
use quipu_tests::{Cluster, Node};

use self::disk_limit::DiskLimits;
use self::load::BusyLog;
use crate::figures::Figures;
use crate::harness::{CommonArguments, Stopwatch, quipu, wait_until, wait_until_all_are_up, wait_until_asleep};

/// Number of logs that are resynced at a time. A backup copies as many.
const RESYNCS_AT_ONCE: usize = 8;
/// Pause between two checks of a new disk's readiness. Each check takes a connection and CPU time on both sides, so
/// frequent ones would themselves delay the busy log.
const READINESS_INTERVAL: Duration = Duration::from_millis(200);

/// Measure how fast old records are read from slow disks, and how much that delays appends.
///
/// Appends each record by itself to one of many logs on three nodes, and then limits each node's disk.
/// Once the logs sleep, measures a resync of all logs, a backup, and the replacement of a lost disk.
/// Then repeats each beside a busy log, and compares that log's p99 with its p99 alone.
///
/// The limit needs root, since it uses a cgroup. Linux limits reads and writes separately, whereas
/// they share one budget on a cloud's volume. The variable QUIPU_BINARY names another program to measure.
#[derive(Debug, Args)]
pub(crate) struct HistoryArguments {
    /// Number of logs, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    logs: u32,
    /// Number of records in all logs together. It is rounded up to a multiple of the number of logs.
    #[arg(long, value_name = "N", default_value_t = 250_000, value_parser = clap::value_parser!(u32).range(1..))]
    records: u32,
    /// Size of a record's value in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1_000)]
    record_bytes: u16,
    /// Number of records that are written in a second, at least 1.
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Pause between the last append and the first read.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    settle: Duration,
    /// Number of reads, and of writes, that each node may make in a second. 0 sets no limit.
    #[arg(long, value_name = "N", default_value_t = 3_000)]
    iops: u32,
    /// Time for which a node is down before it starts with a new disk.
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = parse_duration)]
    down: Duration,
    /// Longest time for one measurement of the busy log. 0s leaves the busy log out.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    busy: Duration,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Clone, Copy)]
enum Work {
    Resync,
    Backup,
    LostDisk,
}

const WORKS: [(Work, &str); 3] = [(Work::Resync, "resync"), (Work::Backup, "backup"), (Work::LostDisk, "lost disk")];

/// A cluster with its history.
struct History<'a> {
    arguments: &'a HistoryArguments,
    cluster: Cluster,
    /// Dropped after `cluster`, because only a cgroup without processes can be removed.
    limits: Option<DiskLimits>,
    logs: Vec<LogName>,
    records_per_log: u32,
}

pub(crate) async fn measure(arguments: &HistoryArguments) -> Figures {
    let history = History::write(arguments).await;
    tokio::time::sleep(arguments.settle).await;

    let mut figures = Figures::default();
    for (work, name) in WORKS {
        wait_until_asleep(&history.cluster, arguments.logs).await;
        history.prepare(work).await;
        let reads_before = history.disk_reads();
        let stopwatch = Stopwatch::start();
        history.run(work).await;
        figures.add_time(name, stopwatch.elapsed());
        if let Some((after, before)) = history.disk_reads().zip(reads_before) {
            figures.add_count(&format!("{name}: reads of the disk"), after - before);
        }
    }
    if !arguments.busy.is_zero() {
        measure_busy_log(&history, &mut figures).await;
    }
    figures
}

/// Measures the busy log beside each work until that ends, or the time is up. Each measurement has its own baseline
/// directly before it, because the speed of a shared machine drifts.
async fn measure_busy_log(history: &History<'_>, figures: &mut Figures) {
    let limit = history.arguments.busy;
    let busy = BusyLog::start(&history.cluster).await;
    for (work, name) in WORKS {
        wait_until_asleep(&history.cluster, history.arguments.logs).await;
        let alone = busy.p99_during(tokio::time::sleep(limit)).await;
        figures.add(&format!("p99 before {name}, ms"), alone);
        history.prepare(work).await;
        let stopwatch = Stopwatch::start();
        let beside = busy.p99_during(tokio::time::timeout(limit, history.run(work))).await;
        figures.add(&format!("p99 beside {name} ÷ alone"), beside / alone);
        figures.add_time(&format!("measured beside {name}"), stopwatch.elapsed());
    }
}

impl<'a> History<'a> {
    /// Starts the nodes, writes the records, and limits the disks.
    async fn write(arguments: &'a HistoryArguments) -> Self {
        let cluster = arguments.common.cluster_of(3).with_http().start().await;
        let limits = (arguments.iops > 0).then(|| DiskLimits::create(&cluster, arguments.iops));
        let records_per_log = arguments.records.div_ceil(arguments.logs);
        let mut history = Self { arguments, cluster, limits, logs: Vec::new(), records_per_log };
        for number in 0..arguments.logs {
            let log = history.cluster.create(&format!("history/{number}")).await;
            history.logs.push(log);
        }
        let client = history.cluster.client();
        load::write_slowly(client, &history.logs, records_per_log, arguments.record_bytes, arguments.rate).await;
        for node in history.cluster.nodes() {
            history.limit(node);
        }
        history
    }

    /// Makes the steps before `work` that are not timed.
    async fn prepare(&self, work: Work) {
        if matches!(work, Work::LostDisk) {
            self.cluster.node(3).kill().erase_data();
            tokio::time::sleep(self.arguments.down).await;
        }
    }

    async fn run(&self, work: Work) {
        match work {
            Work::Resync => {
                let resync = async |log| {
                    let records = count_in_resync(self.cluster.client(), log).await;
                    assert_eq!(records, self.records_per_log, "the records of {log}");
                };
                stream::iter(&self.logs).for_each_concurrent(RESYNCS_AT_ONCE, resync).await;
            }
            Work::Backup => {
                let store = self.cluster.directory().join("backups");
                let backup = quipu(&self.cluster, "backup create history/* --full");
                backup.variable("QUIPU_BACKUP_STORE", &store.to_string_lossy()).succeeds().await;
            }
            Work::LostDisk => {
                let node = self.cluster.node(3).start();
                self.limit(node);
                wait_until("the node is ready", READINESS_INTERVAL, async || node.readiness().await.is_ok()).await;
                wait_until_all_are_up(&self.cluster).await;
            }
        }
    }

    fn limit(&self, node: &Node) {
        if let Some(limits) = &self.limits {
            limits.apply_to(node);
        }
    }

    fn disk_reads(&self) -> Option<u64> {
        self.limits.as_ref().map(DiskLimits::reads_of_disk)
    }
}

/// Reads `log` in a resync session from an empty state, and returns the number of its records.
async fn count_in_resync(client: &Client, log: &LogName) -> u32 {
    let config = ResyncConfig::new("bench".parse().expect("a name")).follow(false);
    let mut session = client.resync(log, None, config).await.expect("a resync has a plan");
    let mut records = 0;
    while let Some(event) = session.next().await.expect("a resync continues") {
        if matches!(event, ResyncEvent::Record(_)) {
            records += 1;
        }
    }
    records
}
