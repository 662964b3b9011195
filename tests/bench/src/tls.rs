//! `quipu-bench tls`: the cost of TLS, a login and permissions.
//!
//! ```text
//!   for each load:  warm-up ─► plaintext, secured ─► secured, plaintext ─► …
//!                              └──── one pair ────┘
//! ```
//!
//! Both clusters run throughout, and one of them is idle. The order alternates, so that a machine
//! that gets slower or faster affects both alike.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Load, per_second, progress_bar, rounded};
use quipu_output::{self as output, Table, counted};
use quipu_sdk::system::tls::{Pem, SystemTls};
use quipu_sdk::{
    Action, Client, ClientConfig, Consistency, Environment, LogConfig, LogName, Login, Permission, Producer,
    ProducerConfig, Quotas, ResourcePattern, UserName,
};
use serde_json::{Value, json};

use super::cluster::{self, NODES, TIMEOUT, leader_of_all};
use quipu::local_cluster::{LocalCluster, Transport, free_ports};

/// Name of the log, and of the user who appends to it.
const NAME: &str = "bench";
const RECORD_BYTES: u32 = 1024;
/// Records in flight for the throughput, and for the latency.
const IN_FLIGHT: [u32; 2] = [64, 1];
/// Maximum duration of the run before the first pair, which is not measured.
const WARM_UP: Duration = Duration::from_secs(1);
/// Pause between two checks of the replicas.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Measure the cost of TLS, a login and permissions.
///
/// Starts two clusters of three nodes on this machine: one in plaintext, and one secured. The writer
/// of the secured one is a user with a secret and the permission to append. Appends records of 1 KiB,
/// one per call: 64 in flight for the throughput, and then one for the latency.
///
/// Runs alternate between the clusters, in pairs. Prints medians over all pairs: of each side, and
/// of the ratio and the difference within a pair. CPU time is that of all three nodes together.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench tls
  quipu-bench tls --pairs 15 --duration 5s --json")]
pub(crate) struct TlsArguments {
    /// Number of pairs of runs, for the throughput and for the latency each, from 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pairs: u16,
    /// Duration of one run, such as 500ms or 5s.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quipu_sdk::units::parse_duration)]
    duration: Duration,
    /// Directory for the nodes' data (3 GiB, and six copies of the records of one run) and logs, which
    /// must be empty or missing. It is not removed. Default: a temporary directory, which is removed
    /// after success.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Port of the first node, from 1 to 65530. Default: the first of six consecutive free ports
    /// from 7101 on.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_530))]
    base_port: Option<u16>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: TlsArguments, environment: &Environment) -> Result<(), Failure> {
    let measuring = async |directory: PathBuf| measure(&arguments, &directory, environment).await;
    let loads = cluster::in_directory(arguments.data_dir.clone(), measuring).await?;
    if arguments.json {
        return Ok(output::print_json(&json!({
            "record_bytes": RECORD_BYTES,
            "seconds_per_run": arguments.duration.as_secs_f64(),
            "throughput": loads[0].as_json(),
            "latency": loads[1].as_json(),
        }))?);
    }
    let mut output = output::for_people();
    let (pairs, duration) = (counted(arguments.pairs.into(), "pair", "pairs"), arguments.duration);
    writeln!(output, "records of 1 KiB to {NODES} nodes: medians of {pairs} of runs of {duration:?}")?;
    let mut table = Table::new([" in flight", "figure", " plaintext", " secured", " ratio", " difference"]);
    for load in &loads {
        for (at, (_, name, digits)) in FIGURES.into_iter().enumerate() {
            let [plaintext, secured, ratio, difference] = load.medians(at);
            let (plaintext, secured) = (format!("{plaintext:.digits$}"), format!("{secured:.digits$}"));
            let (ratio, difference) = (format!("{ratio:.3}"), format!("{difference:+.digits$}"));
            table.row([&load.in_flight, &name, &plaintext, &secured, &ratio, &difference]);
        }
    }
    Ok(table.write(&mut output, "  ")?)
}

async fn measure(arguments: &TlsArguments, directory: &Path, environment: &Environment) -> Result<Vec<Pairs>, Failure> {
    let port = match arguments.base_port {
        Some(port) => port,
        None => free_ports(2 * NODES, environment).await?,
    };
    let plaintext = cluster::start(directory.join("plaintext"), port, Transport::Plaintext, environment).await?;
    let secured = cluster::start(directory.join("secured"), port + NODES, Transport::Tls, environment).await?;
    let sides = [Side::prepare(plaintext).await?, Side::prepare(secured).await?];
    let (mut loads, bar) = (Vec::new(), progress_bar(2 * u64::from(arguments.pairs), "pairs"));
    for in_flight in IN_FLIGHT {
        for side in &sides {
            side.run(in_flight, arguments.duration.min(WARM_UP)).await?;
        }
        let mut pairs = Vec::new();
        for number in 0..usize::from(arguments.pairs) {
            let mut pair = [Figures::default(); 2];
            for side in [number % 2, 1 - number % 2] {
                pair[side] = sides[side].run(in_flight, arguments.duration).await?;
            }
            pairs.push(pair);
            bar.inc(1);
        }
        loads.push(Pairs { in_flight, pairs });
    }
    bar.finish_and_clear();
    for mut side in sides {
        side.cluster.stop(Duration::ZERO).await?;
    }
    Ok(loads)
}

/// A running cluster and its writer.
struct Side {
    cluster: LocalCluster,
    admin: Client,
    log: LogName,
    producer: Producer,
}

impl Side {
    async fn prepare(cluster: LocalCluster) -> Result<Self, Failure> {
        let (mut config, mut environment) = (ClientConfig::new(cluster.addresses()), cluster.environment().clone());
        let (admin, log) = (Client::new(config.clone(), environment.clone())?, NAME.parse::<LogName>()?);
        admin.create_log(&log, LogConfig::default()).await?;
        if let Some(certificates) = cluster.certificates() {
            let (access, user) = (admin.access(), NAME.parse::<UserName>()?);
            let secret = access.generate_secret();
            access.create_user(&user, Some(&secret), Quotas::default()).await?;
            access.grant(&user, &[Permission::allow(Action::Append, ResourcePattern::Logs(NAME.parse()?))]).await?;
            config.login = Some(Login::new(user, &secret));
            let tls = Pem::read(&certificates.admin())
                .and_then(|pem| SystemTls::from_pem(Pem { own: None, ..pem }, Arc::clone(&environment.clock)));
            environment.tls = Some(Arc::new(tls.map_err(|error| Failure::system("use the CA", &error))?));
        }
        let producer = Client::new(config, environment)?.producer(&log, ProducerConfig::default())?;
        Ok(Self { cluster, admin, log, producer })
    }

    /// Appends for `duration`, and leaves the cluster idle.
    async fn run(&self, in_flight: u32, duration: Duration) -> Result<Figures, Failure> {
        let (load, before) = (Load::timed(RECORD_BYTES, in_flight, duration), self.cpu().await?);
        let run = load.append(&self.producer, self.cluster.environment()).await?;
        let cpu = self.cpu().await?.checked_sub(before);
        let cpu = cpu.ok_or_else(|| Failure::Refused("a node has failed during a run".to_owned()))?;
        let settled = self.cluster.environment().clock.timeout(TIMEOUT, self.settle()).await;
        settled.map_err(|_| Failure::Refused(format!("a replica did not catch up within {TIMEOUT:?}")))??;
        let (records, latency) = (run.calls.count(), |percent| run.calls.milliseconds(percent));
        Ok([per_second(records, run.elapsed), latency(50.0), latency(99.0), 1e6 / per_second(records, cpu)])
    }

    /// Waits for the followers, and then trims the log, so that the disk does not fill up.
    async fn settle(&self) -> Result<(), Failure> {
        while leader_of_all(&self.admin, &self.log).await?.is_none() {
            self.cluster.environment().clock.sleep(CHECK_INTERVAL).await;
        }
        let end = self.admin.offsets(&self.log, Consistency::Linearizable).await?.end();
        self.admin.trim(&self.log, end).await?;
        Ok(())
    }

    async fn cpu(&self) -> Result<Duration, Failure> {
        Ok(self.admin.status().await?.nodes.iter().map(|node| node.cpu).sum())
    }
}

/// Key in JSON, name in the table, and digits after the point of each figure of a run.
const FIGURES: [(&str, &str, usize); 4] = [
    ("records_per_second", "records/s", 0),
    ("p50_ms", "latency p50, ms", 3),
    ("p99_ms", "latency p99, ms", 3),
    ("cpu_micros_per_record", "CPU per record, µs", 1),
];

/// Values of the [`FIGURES`] of one run.
type Figures = [f64; FIGURES.len()];

/// The runs under one load. Each pair has the plaintext run first.
struct Pairs {
    in_flight: u32,
    pairs: Vec<[Figures; 2]>,
}

impl Pairs {
    /// Returns the medians of one figure: plaintext, secured, their ratio, and their difference.
    fn medians(&self, figure: usize) -> [f64; 4] {
        let median = |of: fn(f64, f64) -> f64| {
            let values: Vec<f64> = self.pairs.iter().map(|pair| of(pair[0][figure], pair[1][figure])).collect();
            crate::figures::median(&values)
        };
        [
            median(|plaintext, _| plaintext),
            median(|_, secured| secured),
            median(|plaintext, secured| secured / plaintext),
            median(|plaintext, secured| secured - plaintext),
        ]
    }

    fn as_json(&self) -> Value {
        let mut load = json!({ "in_flight": self.in_flight });
        for (at, (key, ..)) in FIGURES.into_iter().enumerate() {
            let [plaintext, secured, ratio, difference] = self.medians(at).map(rounded);
            let pairs: Vec<[f64; 2]> = self.pairs.iter().map(|pair| pair.map(|run| rounded(run[at]))).collect();
            load[key] = json!({
                "plaintext": plaintext,
                "secured": secured,
                "ratio": ratio,
                "difference": difference,
                "pairs": pairs,
            });
        }
        load
    }
}

#[cfg(test)]
mod tests {
    use super::Pairs;

    #[test]
    fn ratio_and_difference_are_taken_within_each_pair() {
        let pairs = [[100.0, 50.0], [200.0, 180.0], [400.0, 100.0]].map(|pair| pair.map(|value| [value; 4]));
        let json = Pairs { in_flight: 64, pairs: pairs.into() }.as_json();
        let medians = ["plaintext", "secured", "ratio", "difference"].map(|key| json["p50_ms"][key].to_string());
        assert_eq!(medians, ["200.0", "100.0", "0.5", "-50.0"]);
    }
}
