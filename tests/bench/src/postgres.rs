//! `quipu-bench postgres`: the cost of Quipu as a synchronous standby, compared with PostgreSQL's own quorum.
//!
//! ```text
//!   round 1: none ─► quorum ─► quipu      round 2: quipu ─► quorum ─► none      …
//! ```
//!
//! The order alternates, so that a machine that gets slower or faster affects all standbys alike. The server and
//! the nodes run throughout. Only the receivers of the measured standby run.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use quipu_tests::Cluster;
use quipu_tests::postgres::{Daemon, Installation, Server, Site};

use crate::figures::{Figures, median};
use crate::harness::{CommonArguments, STEP_TIMEOUT};

/// Settings of the server. Without checkpoints, no run pays for the full-page images that follow one.
const SETTINGS: [&str; 7] = [
    "listen_addresses = '127.0.0.1'",
    "dynamic_shared_memory_type = mmap",
    "max_connections = 300",
    "shared_buffers = 256MB",
    "checkpoint_timeout = 1d",
    "max_wal_size = 16GB",
    "autovacuum = off",
];

/// Measure PostgreSQL with Quipu as its synchronous standby. Needs PostgreSQL.
///
/// Runs pgbench (simple-update) without a standby, with three pg_receivewal under ANY 2, and with Quipu on
/// three nodes. Prints medians over the rounds: the latency that each standby adds, and the speed with Quipu
/// as a share of that with ANY 2 in the same round.
///
/// The files of PostgreSQL are below TMPDIR, which has to be on a disk.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench postgres
  quipu-bench postgres --rounds 5 --server-cpus 0 --standby-cpus 1 --fsync-us 1000")]
pub(crate) struct PostgresArguments {
    /// Number of rounds, at least 1.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Length of a run in seconds, from 1 to 600.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Numbers of clients, each from 1 to 255.
    #[arg(long, value_name = "N,…", default_value = "1,8,32", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..))]
    clients: Vec<u8>,
    /// Scale factor of pgbench, at least 1.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    scale: u16,
    /// Make each fsync of the server, the standbys and the nodes this much slower, like a network volume.
    #[arg(long, value_name = "MICROSECONDS")]
    fsync_us: Option<u64>,
    /// CPUs of the server, of pgbench and of Quipu's receiver, as a list for taskset.
    #[arg(long, value_name = "LIST", requires = "standby_cpus")]
    server_cpus: Option<String>,
    /// CPUs of pg_receivewal and of the nodes. Both lists together model two machines.
    #[arg(long, value_name = "LIST", requires = "server_cpus")]
    standby_cpus: Option<String>,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standby {
    None,
    Quorum,
    Quipu,
}

/// The result of one run of pgbench.
struct Run {
    transactions_per_second: f64,
    latency_ms: f64,
}

/// A running server and cluster. The server is dropped before the site that has its files.
struct Bench<'a> {
    arguments: &'a PostgresArguments,
    server: Server,
    site: Site,
    _cluster: Cluster,
}

pub(crate) async fn measure(arguments: &PostgresArguments) -> Figures {
    let bench = Bench::start(arguments).await;
    let mut runs: BTreeMap<(Standby, u8), Vec<Run>> = BTreeMap::new();
    let mut order = [Standby::None, Standby::Quorum, Standby::Quipu];
    for round in 0..arguments.rounds {
        for standby in order {
            let receivers = bench.attach(standby, round).await;
            for &clients in &arguments.clients {
                let run = bench.run_pgbench(clients, receivers.len()).await;
                runs.entry((standby, clients)).or_default().push(run);
            }
            bench.detach(receivers).await;
        }
        order.reverse();
    }

    let mut figures = Figures::default();
    for &clients in &arguments.clients {
        let without = &runs[&(Standby::None, clients)];
        let quorum = &runs[&(Standby::Quorum, clients)];
        let quipu = &runs[&(Standby::Quipu, clients)];
        let added_latency = |run: &Run, base: &Run| run.latency_ms - base.latency_ms;
        let relative_speed = |run: &Run, base: &Run| run.transactions_per_second / base.transactions_per_second;
        figures.add(&format!("--clients {clients}: ANY 2 adds, ms"), compare(quorum, without, added_latency));
        figures.add(&format!("--clients {clients}: Quipu adds, ms"), compare(quipu, without, added_latency));
        figures.add(&format!("--clients {clients}: speed of Quipu ÷ ANY 2"), compare(quipu, quorum, relative_speed));
    }
    figures
}

/// Compares each run with the base of the same round, and returns the median.
fn compare(runs: &[Run], bases: &[Run], comparison: impl Fn(&Run, &Run) -> f64) -> f64 {
    let values: Vec<f64> = runs.iter().zip(bases).map(|(run, base)| comparison(run, base)).collect();
    median(&values)
}

impl<'a> Bench<'a> {
    async fn start(arguments: &'a PostgresArguments) -> Self {
        let postgres = Installation::find().expect("this benchmark needs PostgreSQL");
        let fsync_delay = arguments.fsync_us.map(Duration::from_micros);

        use_cpus(arguments.standby_cpus.as_deref());
        let mut shape = arguments.common.cluster_of(3);
        if let Some(delay) = fsync_delay {
            shape = shape.with_slow_fsync(delay);
        }
        let cluster = shape.start().await;

        use_cpus(arguments.server_cpus.as_deref());
        let mut site = Site::new(postgres, &cluster);
        if let Some(delay) = fsync_delay {
            site.slow_down_fsync(delay);
        }
        // The servers of tests have no fsync and small segments of WAL, so this one is initialized here.
        let mut server = site.empty_server();
        site.tool("initdb", &["-D", server.data(), "-U", "postgres", "-A", "trust", "--no-sync"]).succeeds().await;
        server.add_lines("postgresql.conf", &SETTINGS);
        server.start().await;

        let bench = Self { arguments, server, site, _cluster: cluster };
        bench.pgbench(&format!("--initialize --scale {} --fillfactor 90 --quiet", arguments.scale)).await;
        bench
    }

    /// Starts the receivers of `standby`, and lets commits wait for them.
    async fn attach(&self, standby: Standby, round: u16) -> Vec<Daemon> {
        let mut receivers = Vec::new();
        let names = match standby {
            Standby::None => "",
            Standby::Quorum => {
                use_cpus(self.arguments.standby_cpus.as_deref());
                for name in ["a", "b", "c"] {
                    receivers.push(self.start_receivewal(name, round).await);
                }
                use_cpus(self.arguments.server_cpus.as_deref());
                "ANY 2 (a, b, c)"
            }
            Standby::Quipu => {
                self.create_slot("quipu").await;
                let log = format!("round-{round}");
                let source = self.server.conninfo();
                receivers.push(self.site.spawn(&["receive", "--adopt-slot", "--log", &log, "--source", &source]));
                "quipu"
            }
        };
        self.server.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'")).await;
        self.server.sql("SELECT pg_reload_conf()").await;
        self.server.shows("SHOW synchronous_standby_names", names).await;
        receivers
    }

    async fn start_receivewal(&self, name: &str, round: u16) -> Daemon {
        self.create_slot(name).await;
        let directory = self.site.create_directory(&format!("wal-{round}-{name}"));
        let source = format!("{} application_name={name}", self.server.conninfo());
        let flags = ["--synchronous", "--no-loop", "--directory", &directory, "--slot", name, "--dbname", &source];
        self.site.spawn_tool("pg_receivewal", &flags)
    }

    /// Creates a slot without a reservation, so that its receiver begins at the current segment.
    async fn create_slot(&self, name: &str) {
        self.server.sql(&format!("SELECT pg_create_physical_replication_slot('{name}')")).await;
    }

    /// Ends the receivers, and drops their slots.
    async fn detach(&self, receivers: Vec<Daemon>) {
        drop(receivers);
        self.server.shows("SELECT count(*) FROM pg_replication_slots WHERE active", "0").await;
        self.server.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots").await;
    }

    /// Runs pgbench once all `receivers` are synchronous and have caught up.
    async fn run_pgbench(&self, clients: u8, receivers: usize) -> Run {
        let end = self.server.flushed().await;
        let caught_up =
            format!("SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async' AND flush_lsn >= '{end}'");
        self.server.shows(&caught_up, &receivers.to_string()).await;
        // Earlier writes must not compete with this run.
        run_to_end("sync", &["--file-system", self.server.data()]);

        let list_senders = "SELECT pid FROM pg_stat_replication ORDER BY pid";
        let senders = self.server.sql(list_senders).await;
        let load = format!("--time {} --client {clients} --jobs {}", self.arguments.seconds, clients.min(2));
        let report = self.pgbench(&format!("--no-vacuum --builtin simple-update --protocol prepared {load}")).await;
        assert_eq!(self.server.sql(list_senders).await, senders, "a receiver was disconnected during the run");
        Run {
            transactions_per_second: number_after("tps = ", &report),
            latency_ms: number_after("latency average = ", &report),
        }
    }

    /// Runs pgbench with `flags`, which spaces separate, and returns its output.
    async fn pgbench(&self, flags: &str) -> String {
        let server = self.server.conninfo();
        let mut arguments: Vec<&str> = flags.split(' ').collect();
        arguments.push(&server);
        self.site.tool("pgbench", &arguments).timeout(STEP_TIMEOUT).succeeds().await.text().to_owned()
    }
}

/// Selects the CPUs of the main thread. Each process that it starts afterwards inherits them.
fn use_cpus(list: Option<&str>) {
    if let Some(list) = list {
        run_to_end("taskset", &["--cpu-list", "--pid", list, &std::process::id().to_string()]);
    }
}

fn run_to_end(program: &str, arguments: &[&str]) {
    let output = std::process::Command::new(program).args(arguments).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{program} {arguments:?}: {output:?}");
}

/// Returns the number in the line of `report` that begins with `label`.
fn number_after(label: &str, report: &str) -> f64 {
    let rest = report.lines().find_map(|line| line.strip_prefix(label));
    let number = rest.and_then(|rest| rest.split(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no number follows {label:?} in {report}"))
}
