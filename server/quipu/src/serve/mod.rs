//! `quipu serve`: runs one node.

mod console;
mod huge_pages;
mod own_certificates;
mod rejoining;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quipu_admin::doctor::Site;
use quipu_admin::failure::code::{REFUSED, USAGE};
use quipu_cli::doctor::SiteArguments;
use quipu_cli::report;
use quipu_cli::signals::Signals;
use quipu_protocol::environment::Environment;
use quipu_server::config::{AMPLE_MEMORY_BYTES, ConfigError, Draft};
use quipu_server::telemetry::LogFilter;
use quipu_server::{Server, system, telemetry};
use sd_notify::NotifyState;

use self::huge_pages::HugePages;
use super::config::ConfigArguments;
use super::core_dumps;

/// Interval at which the node's status in systemd is brought up to date.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Run one node of a cluster, which Kafka would call a broker.
///
/// The node runs until it receives SIGINT or SIGTERM. It then transfers its leaderships to other
/// nodes, finishes requests and exits with 0. A second signal ends it at once.
///
/// Settings come from the defaults, the file, environment variables and flags; later sources
/// override earlier ones. `quipu config show` with the same flags prints the result.
#[derive(Debug, Args)]
pub(crate) struct ServeArguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// Secure a single node with certificates that it makes and renews itself, in DATA_DIR/certs. A
    /// client connects with --certs DATA_DIR/certs/admin. Without --node-id and --peers, the node is
    /// node 1 at 127.0.0.1. Makes nothing with --certs or --insecure. Default: make none.
    #[arg(long)]
    make_certs: bool,
    /// Number of threads for the node's tasks, from 1 to 1024. The disk has its own threads.
    /// Default: one per core; use fewer if several nodes share a machine.
    #[arg(long, value_name = "N", env = "QUIPU_THREADS", hide_env_values = true, value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Log filter: off, error, warn, info, debug, trace, or directives such as
    /// info,quipu_raft=debug.
    #[arg(long, value_name = "LEVEL", env = "QUIPU_LOG", hide_env_values = true, default_value = "info")]
    log: String,
    /// Id of the parent process. The node is killed when the parent ends.
    #[arg(long, value_name = "PID", hide = true)]
    ends_with: Option<i32>,
    #[command(flatten)]
    site: SiteArguments,
}

impl ServeArguments {
    /// Value of --threads.
    pub(super) fn threads(&self) -> Option<u16> {
        self.threads
    }
}

pub(crate) async fn run(arguments: ServeArguments) -> ExitCode {
    let log_filter = match telemetry::start(&arguments.log) {
        Ok(log_filter) => log_filter,
        Err(error) => {
            report(&error.to_string());
            return ExitCode::from(USAGE);
        }
    };
    if let Some(parent) = arguments.ends_with
        && let Err(error) = end_with(parent)
    {
        return fail(&error);
    }
    let draft = arguments.config.draft();
    if let Ok(draft) = &draft {
        report_ignored(draft);
    }
    let (draft, certificates) = match draft {
        Ok(draft) if arguments.make_certs => (own_certificates::alone_by_default(draft), Certificates::MadeUnlessGiven),
        draft => (draft, Certificates::Given),
    };
    let draft = match draft {
        Ok(draft) => draft,
        Err(error) => return fail(&error),
    };
    match serve(draft, certificates, log_filter, arguments.site.into()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&*error),
    }
}

/// Source of the node's certificates.
enum Certificates {
    /// The node has only the certificates that its configuration names, if any.
    Given,
    /// With `--make-certs`: the node makes its own, unless it has `--certs` or `--insecure`.
    MadeUnlessGiven,
}

/// Runs the node until it fails or a signal stops it.
///
/// 1. Validate the configuration, with the node's own certificates if it makes any.
/// 2. Open the data directory and the object store.
/// 3. Start the server, and mount the console.
/// 4. Wait for a failure or a signal, and shut down.
async fn serve(
    draft: Draft,
    source: Certificates,
    log_filter: LogFilter,
    site: Site,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut config = draft.clone().validate()?;
    let is_memory_scarce = (1..AMPLE_MEMORY_BYTES).contains(&config.settings().memory_bytes);
    let huge_pages = if is_memory_scarce { HugePages::disable() } else { HugePages::suspend() };
    let Some(directory) = config.data_directory().map(ToOwned::to_owned) else {
        return Err(ConfigError::Missing { key: "data_dir", flag: "--data-dir" }.into());
    };
    crate::file_size::check(config.settings().segment_bytes)?;
    let own = match source {
        Certificates::Given => None,
        Certificates::MadeUnlessGiven => own_certificates::needed_by(&config, &directory)?,
    };
    if let Some(own) = &own {
        config = draft.certs_directory(own.node(config.node())).validate()?;
    }
    config.check_exposure()?;
    if config.certs_directory().is_some()
        && let Err(error) = core_dumps::protect_memory()
    {
        tracing::warn!(%error, "cannot protect the keys in memory from core dumps and debuggers");
    }
    if let Some(warning) = quipu::this_build::speed_warning() {
        tracing::warn!("{warning}");
    }
    if config.settings().rocksdb == 1 && quipu_rocksdb::OPEN.is_none() {
        tracing::info!("this build has no RocksDB: the metadata is in the engine in Rust");
    }
    let mut signals = Signals::listen()?;
    system::raise_descriptor_limit();
    let mut outside = system::environment(&directory, config.settings(), quipu_rocksdb::OPEN)?;
    // No certificate is made and nothing is deleted in a directory that the node would refuse.
    quipu_storage::identity::read(&*outside.disk, outside.environment.levels)?;
    let rejoins = config.settings().rejoin_after_removal == 1;
    if rejoins {
        let failed = |error| format!("cannot delete the data of a removed node in {}: {error}", directory.display());
        rejoining::empty_if_removed(&directory).map_err(failed)?;
    }
    outside.log_filter = Some(log_filter);
    outside.version = Some(quipu::this_build::version_of_node());
    let environment = outside.environment.clone();
    let store = config.store().map(|location| location.create(crate::cloud::open, &environment));
    outside.store = store.transpose().map_err(quipu_server::StartError::Store)?;
    if let Some(own) = &own {
        own_certificates::make(own, config.advertised(), &environment)?;
    }
    let console = console::config(&config, site);
    let server = Server::start(config, outside).await?;
    if let Some(config) = console {
        console::mount(config, &server, &environment);
    }
    // The node counts as started once it listens. It may still wait for a majority, and systemd must not treat that
    // wait as a failed start.
    notify_systemd(&[NotifyState::Ready]);
    let renewing = async {
        match &own {
            Some(own) => own.keep_renewing(&environment.clock, |error| tracing::warn!("{error}")).await,
            None => std::future::pending().await,
        }
    };
    let failure = tokio::select! {
        biased;
        failure = server.failed() => Some(failure),
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            None
        }
        () = renewing => None,
        () = huge_pages.follow(&server, &*environment.clock) => None,
        () = report_readiness(&server, &environment) => None,
    };
    notify_systemd(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    tokio::select! {
        biased;
        () = server.shutdown() => {}
        signal = signals.next() => tracing::warn!(signal, "stopping at once, after a second signal"),
    }
    match failure {
        Some(failure) if failure.is_removed && rejoins => {
            rejoining::mark_removed(&directory)?;
            Err("this node was removed from its cluster. Its next start deletes its data, and waits until it may return".into())
        }
        // The message names the directory, because some errors tell the operator to remove it.
        Some(failure) => Err(format!("{failure} (data directory: {})", directory.display()).into()),
        None => Ok(()),
    }
}

/// Logs what has no effect: a data directory that was overridden, and unknown variables that look like settings.
/// Those that Kubernetes sets are not the operator's mistake: they are logged at a lower level.
fn report_ignored(draft: &Draft) {
    if let Some(warning) = draft.data_directory_warning() {
        tracing::warn!("{warning}");
    }
    let (of_kubernetes, unknown): (Vec<_>, Vec<_>) =
        draft.ignored_variables().iter().partition(|variable| variable.is_of_kubernetes);
    for variable in unknown {
        tracing::warn!("{variable}");
    }
    if !of_kubernetes.is_empty() {
        let names: Vec<&str> = of_kubernetes.iter().map(|variable| variable.name.as_str()).collect();
        tracing::info!(variables = names.join(" "), "variables that Kubernetes sets for services are ignored");
    }
}

/// Keeps the line that `systemctl status` shows up to date. Never returns.
async fn report_readiness(server: &Server, environment: &Environment) {
    let mut reported = String::new();
    loop {
        let status = match server.why_not_ready() {
            None => "ready".to_owned(),
            Some(why) => format!("not ready: {}", why.lines().next().unwrap_or_default()),
        };
        if status != reported {
            notify_systemd(&[NotifyState::Status(&status)]);
            reported = status;
        }
        environment.clock.sleep(STATUS_INTERVAL).await;
    }
}

/// Reports the node's state to systemd, if that started the process (`Type=notify`).
fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot report the node's state to systemd");
    }
}

/// Logs the error with all its sources, in one line, and returns the exit code.
fn fail(error: &dyn std::error::Error) -> ExitCode {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_message = cause.to_string();
        if !message.contains(&cause_message) {
            message = format!("{message}: {cause_message}");
        }
        source = cause.source();
    }
    tracing::error!("{message}");
    ExitCode::from(REFUSED)
}

/// Makes the kernel kill this process when its parent ends. Fails if `parent` is not its parent.
#[cfg(target_os = "linux")]
fn end_with(parent: i32) -> std::io::Result<()> {
    use rustix::process::{Signal, getppid, set_parent_process_death_signal};
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have ended before the call above.
    match getppid() {
        Some(pid) if pid.as_raw_nonzero().get() == parent => Ok(()),
        _ => Err(std::io::Error::other(format!("the parent process {parent} has ended"))),
    }
}

#[cfg(not(target_os = "linux"))]
fn end_with(_parent: i32) -> std::io::Result<()> {
    Ok(())
}
