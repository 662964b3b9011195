//! `quipu up`: a local cluster of real nodes, one process each.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use futures_util::future::{self, LocalBoxFuture};
use quipu_admin::escape::quoted;
use quipu_admin::failure::code::REFUSED;
use quipu_cli::report;
use quipu_cli::signals::Signals;
use quipu_protocol::NodeId;
use quipu_protocol::environment::Environment;
use quipu_server::config::{Draft, Origin};

use quipu::local_cluster::{LocalCluster, LocalClusterConfig, LocalClusterError, Transport};

/// Time after which a node that does not serve yet is reported.
const SLOW_START: Duration = Duration::from_secs(15);
/// Time from SIGTERM until a node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Distance between a node's HTTP port and its gRPC port.
const HTTP_PORT_DISTANCE: u16 = 100;
/// Pause before a node is restarted. Doubles each time that the node ends before it serves, up to
/// [`MAX_RESTART_PAUSE`].
const RESTART_PAUSE: Duration = Duration::from_millis(500);
const MAX_RESTART_PAUSE: Duration = Duration::from_secs(30);
/// Defaults that differ from those of `quipu serve`.
const DEFAULTS: [(&str, u64); 2] = [("kafka.auto_create_topics", 1), ("kafka.initial_rebalance_delay_ms", 0)];

/// Run a cluster of several nodes on this machine.
///
/// Node i listens on 127.0.0.1, port BASE_PORT+i-1, and serves HTTP (the console, /metrics, /healthz, /readyz)
/// on port BASE_PORT+100+i-1. Its data is in DIRECTORY/node-i, and its log in DIRECTORY/node-i.log.
/// A line is printed for each node once it serves.
///
/// The nodes also serve Kafka's clients, which create topics on first use. Standard error shows the
/// addresses.
///
/// If a node ends or cannot start, this is reported, and the others continue. Ctrl-C or SIGTERM
/// stops all nodes. Start the command again with the same directory to continue with the same data.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu up --data-dir /tmp/quipu
  quipu up --data-dir /tmp/secured --secure        with TLS, users and permissions")]
pub(crate) struct UpArguments {
    /// Number of nodes, from 1 to 100.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    nodes: u16,
    /// Directory for the nodes' data and logs. Created if it does not exist.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// Port of the first node, from 1. The HTTP port of the last node, BASE_PORT+99+COUNT, must not
    /// exceed 65535.
    #[arg(long, value_name = "PORT", default_value_t = 7001)]
    base_port: u16,
    /// Port of the first node for Kafka's clients. The other nodes use the following ports. Default:
    /// 9092, or 9192, 9292, … if those ports are in use.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    kafka_port: Option<u16>,
    /// Turn on TLS, users and permissions, and print the two lines that a client needs. Makes a CA and
    /// the certificates of the nodes and of the user admin in DIRECTORY/certs, and renews them 30 days
    /// before they expire. Node 1 redeems join tokens. From then on, DIRECTORY requires this flag.
    /// Default: no TLS.
    #[arg(long)]
    secure: bool,
    /// Restart a node that ended, was killed or could not start. If all nodes end before any of
    /// them has served, the command fails instead: a setting is probably wrong. Default: do not
    /// restart nodes.
    #[arg(long)]
    restart: bool,
    /// TOML file with settings for every node (see docs/quipu.example.toml). Default: none.
    #[arg(long, value_name = "FILE", env = "QUIPU_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
    /// Setting of every node, such as journal.segment_bytes=128MiB. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// Log filter of the nodes: off, error, warn, info, debug, trace, or directives such as
    /// info,quipu_raft=debug.
    #[arg(long, value_name = "LEVEL", env = "QUIPU_LOG", hide_env_values = true, default_value = "info")]
    log: String,
}

impl UpArguments {
    /// Prepares the cluster that these flags describe, without starting its nodes.
    fn cluster(&self, environment: Environment) -> Result<LocalCluster, LocalClusterError> {
        let program = std::env::current_exe()
            .map_err(|source| LocalClusterError::System { what: "find the quipu binary".to_owned(), source })?;
        let http = self.base_port.checked_add(HTTP_PORT_DISTANCE);
        let http = http.ok_or_else(|| LocalClusterError::Config {
            reason: format!(
                "--base-port {} is too high: HTTP needs the ports from {HTTP_PORT_DISTANCE} above it",
                self.base_port
            ),
        })?;
        let mut arguments = vec![format!("--log={}", self.log)];
        if let Some(file) = &self.config {
            arguments.push(format!("--config={}", file.display()));
        }
        // `--set` overrides the file, so a value of `DEFAULTS` is passed only if the file does not set its key. An
        // invalid file is ignored here, because the nodes report its errors.
        let file = self.config.as_ref().and_then(|file| Draft::new().file(file).ok()).unwrap_or_default().entries();
        let is_unset_in_file =
            |key| file.iter().any(|entry| entry.key == key && matches!(entry.origin, Origin::Default));
        for (key, value) in DEFAULTS {
            if is_unset_in_file(key) {
                arguments.push(format!("--set={key}={value}"));
            }
        }
        arguments.extend(self.settings.iter().map(|setting| format!("--set={setting}")));
        let config = LocalClusterConfig {
            program,
            nodes: self.nodes,
            data_directory: self.data_dir.clone(),
            base_port: self.base_port,
            base_http_port: Some(http),
            transport: if self.secure { Transport::Tls } else { Transport::Plaintext },
            arguments,
        };
        LocalCluster::new(config, environment)
    }
}

/// The reason for which `quipu up` ends by itself.
#[derive(Debug, thiserror::Error)]
enum UpError {
    #[error(transparent)]
    Cluster(#[from] LocalClusterError),
    #[error(transparent)]
    Signals(std::io::Error),
    #[error("{0}; if another cluster uses this port, choose another one with --base-port")]
    PortInUse(LocalClusterError),
    #[error("{0}: choose others with --kafka-port")]
    KafkaPortInUse(LocalClusterError),
    #[error("no node is left")]
    NoNodeIsLeft,
}

pub(crate) async fn run(arguments: UpArguments) -> ExitCode {
    match run_cluster(&arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&error.to_string());
            ExitCode::from(REFUSED)
        }
    }
}

/// Runs the nodes until a signal comes or none is left, and then stops all of them.
async fn run_cluster(arguments: &UpArguments) -> Result<(), UpError> {
    let environment = quipu_sdk::system::environment();
    let mut cluster = arguments.cluster(environment.clone())?;
    let mut signals = Signals::listen().map_err(UpError::Signals)?;
    let certificates = cluster.certificates().cloned();
    let renewing = async {
        match &certificates {
            Some(certificates) => certificates.keep_renewing(&environment.clock, report).await,
            None => future::pending().await,
        }
    };
    // A signal stops the nodes even while they start.
    let outcome = tokio::select! {
        biased;
        _ = signals.next() => Ok(()),
        outcome = supervise(&mut cluster, &environment, arguments) => outcome,
        () = renewing => Ok(()),
    };
    let stopped = cluster.stop(STOP_TIMEOUT).await;
    outcome?;
    Ok(stopped?)
}

/// Starts every node and keeps them running. Returns only when none is left.
async fn supervise(
    cluster: &mut LocalCluster,
    environment: &Environment,
    arguments: &UpArguments,
) -> Result<(), UpError> {
    cluster.addresses_are_free().await.map_err(UpError::PortInUse)?;
    cluster.enable_kafka(arguments.kafka_port).await.map_err(UpError::KafkaPortInUse)?;
    let restart = arguments.restart;
    let kafka_hint = Some(kafka_hint(cluster));
    let awaited = BTreeMap::new();
    let failed_starts = BTreeMap::new();
    let exports = cluster.certificates().map(|all| exports(&cluster.addresses(), &all.admin().to_string_lossy()));
    let supervisor =
        Supervisor { cluster, environment, restart, awaited, failed_starts, has_served: false, exports, kafka_hint };
    supervisor.run().await
}

/// Returns the commands for a shell after which `quipu` uses the cluster with these certificates.
fn exports(addresses: &[String], certificates: &str) -> String {
    format!("export QUIPU_BOOTSTRAP={}\nexport QUIPU_CERTS={}", addresses.join(","), quoted(certificates))
}

/// Returns the addresses for Kafka's clients, and a command to try.
fn kafka_hint(cluster: &LocalCluster) -> String {
    let addresses: Vec<String> = cluster.nodes().into_iter().filter_map(|node| cluster.kafka_address(node)).collect();
    let mut kcat = format!("echo hello | kcat -P -b {} -t greetings", addresses[0]);
    if let Some(certificates) = cluster.certificates() {
        let admin = quoted(&certificates.admin().to_string_lossy());
        kcat += " -X security.protocol=ssl";
        for (key, file) in [("ca", "ca.crt"), ("certificate", "tls.crt"), ("key", "tls.key")] {
            kcat += &format!(" -X ssl.{key}.location={admin}/{file}");
        }
    }
    let note = if cluster.has_missed_usual_kafka_port() {
        "The ports from 9092 on are in use, or reserved by another local cluster.\n"
    } else {
        ""
    };
    format!("{note}Kafka's clients connect to {}. Try:\n  {kcat}", addresses.join(","))
}

/// Prints a line. The cluster continues if nobody reads standard output any more.
fn print(line: &str) {
    let mut output = std::io::stdout().lock();
    let _ = writeln!(output, "{line}").and_then(|()| output.flush());
}

/// Event of a node that does not serve yet.
enum Event {
    Serves,
    /// The node did not serve within another [`SLOW_START`]. A majority may be missing, or the node
    /// applies many entries.
    IsSlow,
    /// The pause before a restart is over.
    Restart,
}

/// Starts and restarts the nodes independently: a node that cannot start, or waits for a majority,
/// delays no other.
struct Supervisor<'a> {
    cluster: &'a mut LocalCluster,
    environment: &'a Environment,
    restart: bool,
    /// Next event of each node that does not serve.
    awaited: BTreeMap<NodeId, LocalBoxFuture<'static, Result<Event, LocalClusterError>>>,
    /// Number of consecutive times that a node ended before it served.
    failed_starts: BTreeMap<NodeId, u32>,
    /// True once any node has served.
    has_served: bool,
    /// Lines for the clients of a secured cluster, until they are printed.
    exports: Option<String>,
    /// Lines for the users of Kafka's clients, until they are printed.
    kafka_hint: Option<String>,
}

impl Supervisor<'_> {
    async fn run(mut self) -> Result<(), UpError> {
        for node in self.cluster.nodes() {
            self.start(node);
        }
        loop {
            // If no node has ever served, a restart does not help: a setting is probably wrong.
            let may_restart_help = self.has_served && !self.awaited.is_empty();
            if !self.cluster.is_running() && !may_restart_help {
                return Err(UpError::NoNodeIsLeft);
            }
            // The hints come last, but do not wait for a node that cannot start.
            let awaits_only_failed_nodes = self.awaited.keys().all(|node| self.failed_starts.contains_key(node));
            if self.has_served && awaits_only_failed_nodes {
                self.print_hints_once();
            }
            tokio::select! {
                biased;
                ended = self.cluster.ended() => {
                    let (node, status) = ended?;
                    self.on_end(node, status);
                }
                (node, event) = next_event(&mut self.awaited) => {
                    self.on_event(node, event?);
                }
            }
        }
    }

    /// Prints how to reach the cluster, unless that has been done.
    fn print_hints_once(&mut self) {
        let Some(hint) = self.kafka_hint.take() else { return };
        // The nodes log this warning too, but only in their log files.
        if let Some(warning) = quipu::this_build::speed_warning() {
            report(warning);
        }
        report(&hint);
        if let Some(address) = self.cluster.console_address(NodeId::new(1)) {
            report(&format!("the console is at {address}"));
        }
        if let Some(exports) = self.exports.take() {
            print(&exports);
        }
    }

    fn start(&mut self, node: NodeId) {
        match self.cluster.start(node) {
            Ok(_) => self.await_serving(node),
            Err(error) => self.on_failed_start(node, &error),
        }
    }

    /// Schedules the next event of `node`: it serves, or [`SLOW_START`] passes first.
    fn await_serving(&mut self, node: NodeId) {
        let clock = Arc::clone(&self.environment.clock);
        let serving = self.cluster.serving(node);
        let event = async move {
            match clock.timeout(SLOW_START, serving).await {
                Ok(served) => served.map(|()| Event::Serves),
                Err(_) => Ok(Event::IsSlow),
            }
        };
        self.awaited.insert(node, event.boxed_local());
    }

    fn on_event(&mut self, node: NodeId, event: Event) {
        match event {
            Event::Serves => {
                self.has_served = true;
                self.failed_starts.remove(&node);
                let pid = self.cluster.pid(node).unwrap_or_default();
                let address = self.cluster.address(node);
                print(&format!("node {node} pid {pid} address {address}"));
            }
            Event::IsSlow => {
                let log = self.cluster.log_file(node);
                report(&LocalClusterError::NotServing { node, waited: SLOW_START, log }.to_string());
                self.await_serving(node);
            }
            Event::Restart => self.start(node),
        }
    }

    /// Handles the end of a node's process. It counts as a failed start if the node did not serve yet.
    fn on_end(&mut self, node: NodeId, status: ExitStatus) {
        if self.awaited.remove(&node).is_some() {
            let error = self.cluster.ended_before_serving(node, status);
            return self.on_failed_start(node, &error);
        }
        let log = self.cluster.log_file(node);
        self.on_failure(node, &format!("node {node} ended ({status}); see {}", log.display()), RESTART_PAUSE);
    }

    /// Handles a failed start of `node`. The pause before its restart doubles with each consecutive failure.
    fn on_failed_start(&mut self, node: NodeId, error: &LocalClusterError) {
        let failed = self.failed_starts.entry(node).or_default();
        let pause = (RESTART_PAUSE * 2_u32.saturating_pow(*failed)).min(MAX_RESTART_PAUSE);
        *failed += 1;
        self.on_failure(node, &error.to_string(), pause);
    }

    /// Prints `message`. With `--restart`, also schedules the restart of `node` after `pause`.
    fn on_failure(&mut self, node: NodeId, message: &str, pause: Duration) {
        if !self.restart {
            return report(message);
        }
        report(&format!("{message}\nrestarting node {node} in {pause:?}"));
        let pause = self.environment.clock.sleep(pause);
        self.awaited.insert(node, pause.map(|()| Ok(Event::Restart)).boxed_local());
    }
}

/// Waits for the first of the awaited events; for ever if there are none. Cancel safe.
async fn next_event<T>(awaited: &mut BTreeMap<NodeId, LocalBoxFuture<'static, T>>) -> (NodeId, T) {
    if awaited.is_empty() {
        return future::pending().await;
    }
    let events = awaited.iter_mut().map(|(&node, event)| async move { (node, event.await) }.boxed_local());
    let ((node, event), ..) = future::select_all(events).await;
    awaited.remove(&node);
    (node, event)
}

#[cfg(test)]
mod tests {
    use super::exports;

    #[test]
    fn exported_directory_is_quoted_if_a_shell_needs_it() {
        let addresses = ["a:1".to_owned(), "b:2".to_owned()];
        assert_eq!(exports(&addresses, "/d/admin"), "export QUIPU_BOOTSTRAP=a:1,b:2\nexport QUIPU_CERTS=/d/admin");
        assert!(exports(&addresses, "/ann's $d").ends_with(r"QUIPU_CERTS='/ann'\''s $d'"));
    }
}
