//! `quipu gameday`: a failure to rehearse, in a cluster that this process owns.
//!
//! ```text
//!   start ── calm ── fault ── the doctor sees it ── the operator mends it ── check
//!         └────────────────────────── load ─────────────────────────────┘
//! ```

mod control;
mod faults;
mod load;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum as _};
use quipu::local_cluster::{Directory, LocalCluster, LocalClusterConfig, Transport, free_ports};
use quipu_admin::doctor::{Finding, Scope, Severity, Site, Survey, findings};
use quipu_admin::escape::quoted;
use quipu_admin::failure::Failure;
use quipu_cli::connection::ConnectionArguments;
use quipu_cli::replay::{Pace, Playback};
use quipu_cli::signals::Signals;
use quipu_output::for_people;
use quipu_sdk::{Client, ClientConfig, Environment, LogName, NodeId, Permission, Quotas, TimeSpan};

use self::control::Control;
use self::faults::Fault;
use self::load::Ledger;

const NODES: u16 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two runs of the doctor's checks.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Rehearse a failure: start a local cluster under load, and break something in secret.
///
/// Find the cause with the console and quipu doctor, and repair it. The game ends when the cluster
/// is healthy again, or with Ctrl-C. It then says what happened, and checks every acknowledged
/// record. Exits with 0 if the fault was repaired and no record is lost. Needs 1 GB of disk.
///
/// No other cluster is changed. --bootstrap and --profile only name the cluster that --replay
/// reads.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu gameday\n  quipu gameday --secure --replay orders --since -1d --profile production"
)]
pub(crate) struct GamedayArguments {
    #[command(subcommand)]
    command: Option<GamedayCommand>,
    /// The fault. Default: a random one.
    #[arg(long, value_enum)]
    fault: Option<Fault>,
    /// Use TLS and a login. Only then can a certificate expire.
    #[arg(long)]
    secure: bool,
    /// Time before the fault.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quipu_sdk::units::parse_duration)]
    calm: Duration,
    /// An empty or new directory, which is kept. Default: a temporary one.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// First of six ports: three for clients, then three for consoles. Default: free ones.
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Log or topic whose records are the load, up to 48 MiB. Default: generated orders.
    #[arg(long, value_name = "NAME")]
    replay: Option<LogName>,
    #[command(flatten)]
    pace: Pace,
}

#[derive(Debug, Subcommand)]
enum GamedayCommand {
    /// Restart a node of a running game, as a service manager would.
    Restart {
        /// The node's id.
        node: u64,
        /// The game's directory.
        #[arg(long, value_name = "DIRECTORY")]
        data_dir: PathBuf,
    },
}

struct Game {
    cluster: LocalCluster,
    client: Client,
    control: Control,
    site: Site,
    /// Monotonic time and explanation of the fault, once it has been caused.
    broken: Option<(Duration, String)>,
}

pub(crate) async fn run(
    arguments: GamedayArguments,
    connection: &ConnectionArguments,
    environment: Environment,
) -> Result<(), Failure> {
    if let Some(GamedayCommand::Restart { node, data_dir }) = &arguments.command {
        return control::request_restart(data_dir, *node).await;
    }
    let playback = match &arguments.replay {
        Some(name) => Some(Playback::open(name, arguments.pace, connection.client(&environment)?, &environment).await?),
        None => None,
    };
    let mut possible = Fault::value_variants().to_vec();
    possible.retain(|fault| arguments.secure || !fault.needs_tls());
    let random_fault = possible.into_iter().min_by_key(|_| environment.random.next()).expect("there are faults");
    let fault = arguments.fault.unwrap_or(random_fault);
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for signals", &error))?;
    let directory = Directory::new(arguments.data_dir.clone(), "gameday")?;
    let mut game = Game::start(&arguments, &directory.path, &environment).await?;
    let mut ledger = Ledger::open(game.client.clone(), environment.clone()).await?;
    game.brief().await?;
    let is_mended = tokio::select! {
        played = game.play(fault, arguments.calm) => played.map(|()| true)?,
        failure = ledger.keep_appending(playback) => return Err(failure),
        _ = signals.next() => false,
    };
    let mut output = for_people();
    if let Some((at, story)) = &game.broken {
        let took = TimeSpan(environment.clock.monotonic().saturating_sub(*at));
        writeln!(output, "\n{} after {took}.\nWhat happened: {story}", if is_mended { "Mended" } else { "Given up" })?;
    }
    let checked = tokio::select! {
        checked = async { game.revive()?; ledger.check().await } => checked,
        _ = signals.next() => Err(Failure::Refused("the check of the records was interrupted".to_owned())),
    };
    game.cluster.stop(Duration::from_secs(2)).await?;
    writeln!(output, "{}", checked?)?;
    if is_mended { Ok(()) } else { Err(Failure::Refused("the game was ended early".to_owned())) }
}

impl Game {
    /// Starts the cluster in `directory`, and waits until all nodes serve.
    async fn start(arguments: &GamedayArguments, directory: &Path, environment: &Environment) -> Result<Self, Failure> {
        let directory = directory.canonicalize().map_err(|error| Failure::system("find the directory", &error))?;
        let root = quoted(&directory.to_string_lossy());
        let site = Site {
            restart_command: format!("quipu gameday restart {{node}} --data-dir {root}"),
            renew_command: format!(
                "quipu certs node {{node}} --host {{host}} --ca {root}/certs/ca --out {root}/certs/node-{{node}}"
            ),
            node_dir: Some(format!("{}/node-{{node}}", directory.display())),
        };
        let base_port = match arguments.base_port {
            Some(port) => port,
            None => free_ports(2 * NODES, environment).await?,
        };
        let flags = site_values(&site).map(|(flag, value)| format!("--{flag}={value}"));
        let is_secure = arguments.secure || arguments.fault.is_some_and(Fault::needs_tls);
        let config = LocalClusterConfig {
            program: std::env::current_exe().map_err(|error| Failure::system("find this program", &error))?,
            nodes: NODES,
            data_directory: directory.clone(),
            base_port,
            base_http_port: Some(base_port.saturating_add(NODES)),
            transport: if is_secure { Transport::Tls } else { Transport::Plaintext },
            arguments: faults::NODE_FLAGS.map(str::to_owned).into_iter().chain(flags).collect(),
        };
        let cluster = LocalCluster::new(config, environment.clone())?;
        cluster.addresses_are_free().await?;
        let client = Client::new(ClientConfig::new(cluster.addresses()), cluster.environment().clone())?;
        let mut game = Self { cluster, client, control: Control::listen(&directory)?, site, broken: None };
        game.revive()?;
        for node in game.cluster.nodes() {
            game.cluster.wait_until_serving(node, START_TIMEOUT).await?;
        }
        Ok(game)
    }

    /// Starts the nodes that do not run, and continues those that are frozen.
    fn revive(&mut self) -> Result<(), Failure> {
        // Processes that have ended still count as running until they are collected here.
        while let Some(ended) = futures_util::FutureExt::now_or_never(self.cluster.ended()) {
            ended?;
        }
        for node in self.cluster.nodes() {
            if self.cluster.pid(node).is_some() {
                self.cluster.signal(node, rustix::process::Signal::CONT)?;
            } else {
                self.cluster.start(node)?;
            }
        }
        Ok(())
    }

    /// Prints how to reach the consoles and the cluster. With TLS, first creates a user for the operator.
    async fn brief(&self) -> Result<(), Failure> {
        let consoles: Vec<_> =
            self.cluster.nodes().into_iter().filter_map(|node| self.cluster.console_address(node)).collect();
        let mut output = for_people();
        writeln!(output, "You are on call for three nodes. Their consoles:\n  {}", consoles.join("  "))?;
        let mut variables = vec![("bootstrap", self.cluster.addresses().join(","))];
        if let Some(certificates) = self.cluster.certificates() {
            let access = self.client.access();
            let user = "operator".parse()?;
            let secret = access.generate_secret();
            access.create_user(&user, Some(&secret), Quotas::default()).await?;
            access.grant(&user, &[Permission::everything()]).await?;
            writeln!(output, "  user {user}, secret {}", secret.expose())?;
            variables.push(("certs", certificates.admin().display().to_string()));
        }
        writeln!(output, "\nFor quipu doctor and all other commands, paste this into a new terminal:")?;
        writeln!(output, "  unset QUIPU_PROFILE QUIPU_CERTS QUIPU_USER QUIPU_SECRET QUIPU_SECRET_FILE")?;
        for (flag, value) in variables.into_iter().chain(site_values(&self.site)) {
            writeln!(output, "  export QUIPU_{}={}", flag.to_uppercase().replace('-', "_"), quoted(&value))?;
        }
        Ok(writeln!(output, "\nAll is calm. Look around. Ctrl-C gives up.")?)
    }

    /// Waits for the time `calm`, causes `fault` on a random node, and returns once the doctor finds it mended.
    async fn play(&mut self, fault: Fault, calm: Duration) -> Result<(), Failure> {
        let environment = self.cluster.environment().clone();
        self.control.serve_during(&mut self.cluster, environment.clock.sleep(calm)).await?;
        self.revive()?;
        let victim = NodeId::new(1 + environment.random.below(NODES.into()));
        let story = fault.cause(victim, &mut self.cluster, &self.client).await?;
        self.broken = Some((environment.clock.monotonic(), story));
        let scope = Scope::new(Duration::from_secs(5));
        let wait_for_findings = async |is_reached: &dyn Fn(&[Finding]) -> bool| {
            loop {
                if let Ok(survey) = Survey::take(&self.client, &environment, &self.site, &scope).await
                    && is_reached(&findings(&survey, &self.site))
                {
                    return;
                }
                environment.clock.sleep(LOOK_INTERVAL).await;
            }
        };
        let is_noticed = |all: &[Finding]| all.iter().any(|finding| finding.check == fault.check());
        let is_mended = |all: &[Finding]| {
            let is_harmless = |finding: &Finding| {
                finding.severity == Severity::Warning && ![fault.check(), "unchecked"].contains(&finding.check)
            };
            all.iter().all(is_harmless)
        };
        let watching = async {
            // A quick operator may mend the fault before this process has seen it.
            let _ = environment.clock.timeout(START_TIMEOUT, wait_for_findings(&is_noticed)).await;
            writeln!(for_people(), "\nSomething is wrong. Find it, and mend it.")?;
            wait_for_findings(&is_mended).await;
            Ok(())
        };
        self.control.serve_during(&mut self.cluster, watching).await?
    }
}

/// Returns the doctor's flags with their values. The nodes get them for their consoles, and the operator gets them as
/// variables.
fn site_values(site: &Site) -> [(&'static str, String); 3] {
    let Site { restart_command, renew_command, node_dir } = site.clone();
    [("restart-command", restart_command), ("renew-command", renew_command), ("node-dir", node_dir.unwrap_or_default())]
}
