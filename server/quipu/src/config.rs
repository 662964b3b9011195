//! `quipu config`: checks and shows the configuration of a node without starting it.

use std::error::Error;
use std::io::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_cli::report;
use quipu_objects::Location;
use quipu_output::{self as output, Table};
use quipu_server::config::{ConfigError, Draft, Origin};
use serde::Serialize;

/// Flags that configure a node.
#[derive(Debug, Args)]
pub(crate) struct ConfigArguments {
    /// Number of this node in the cluster, from 1. With {hostname}, the number with which the host's
    /// name ends. No default.
    #[arg(long, value_name = "N")]
    node_id: Option<String>,
    /// Address to listen on, host:port. Other nodes and clients use this node's entry in --peers,
    /// which may differ, for example behind NAT. Default: that entry.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// Address at which other nodes and clients reach this node, host:port. {hostname} stands for the
    /// host's name, and {node} for the node's number. Default: this node's entry in --peers.
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<String>,
    /// Address for HTTP, host:port. Serves /metrics for Prometheus, /healthz (the process works),
    /// /serving (clients may be sent here) and /readyz (another node may be stopped). Default: no HTTP.
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// Address that serves /metrics in plaintext and without a login, host:port. With --certs,
    /// /metrics at --http needs both. Default: none.
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<String>,
    /// Listener for Kafka's clients, host:port or NAME://host:port, such as 0.0.0.0:9092. May be
    /// repeated. Give every node the same names. With --certs, clients need TLS and a login, unless
    /// the name is a protocol such as SASL_PLAINTEXT (docs/operate/listeners.md). Default: none.
    #[arg(long, value_name = "ADDRESS")]
    kafka: Vec<String>,
    /// Address to which the clients of a listener connect after their first request, in the form of
    /// --kafka. Set it behind NAT or in a container. May be repeated. Default: --kafka, with this
    /// node's host in --peers instead of 0.0.0.0.
    #[arg(long, value_name = "ADDRESS")]
    kafka_advertise: Vec<String>,
    /// Directory with ca.crt, tls.crt and tls.key of this node, from `quipu certs`. Turns on TLS,
    /// users and permissions. Changed files are used within a second. Default: no TLS.
    #[arg(long, value_name = "DIRECTORY")]
    certs: Option<PathBuf>,
    /// Listen on other addresses than loopback without TLS. Anybody who reaches the node can then
    /// read, change and delete all logs.
    #[arg(long)]
    insecure: bool,
    /// Addresses of all nodes of the cluster, including this one: 1=host:port,2=host:port,… No
    /// default.
    #[arg(long, value_name = "ID=ADDRESS,…")]
    peers: Option<String>,
    /// Address of any member of a cluster, host:port. Its name may stand for all nodes, this one
    /// included. With an empty data directory, the node joins that cluster, and creates one only at
    /// the command `quipu init`. It needs no --peers then. Default: none.
    #[arg(long, value_name = "ADDRESS")]
    join: Option<String>,
    /// Name of the cluster, the same on all its nodes. With an empty data directory, the node
    /// ignores nodes with another name. Default: none.
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// Rack or availability zone of this node. The replicas of each log are spread over the zones.
    /// Default: none, as if the node had a zone of its own.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Directory for all data of the node. Created if it does not exist, and used by one process at
    /// a time. No default.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// TOML file with the settings above and those of docs/quipu.example.toml. Default: none.
    #[arg(long, value_name = "FILE", env = "QUIPU_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
    /// Value of one setting, such as journal.segment_bytes=128MiB. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// Value of an internal parameter, for tests.
    #[arg(long = "internal", value_name = "KEY=VALUE", hide = true)]
    internal: Vec<String>,
}

impl ConfigArguments {
    /// Reads the file, the environment and the flags, in this order.
    pub(super) fn draft(self) -> Result<Draft, ConfigError> {
        let mut draft = Draft::new().host_name(rustix::system::uname().nodename().to_string_lossy());
        if let Some(file) = &self.config {
            draft = draft.file(file)?;
        }
        draft = draft.environment(std::env::vars_os())?;
        if let Some(node) = self.node_id {
            draft = draft.node_text("--node-id", &node)?;
        }
        if let Some(address) = self.advertise {
            draft = draft.advertise(address);
        }
        if let Some(listen) = self.listen {
            draft = draft.listen(listen);
        }
        if let Some(http) = self.http {
            draft = draft.http(http);
        }
        if let Some(metrics) = self.metrics {
            draft = draft.metrics(metrics);
        }
        if !self.kafka.is_empty() {
            draft = draft.kafka(self.kafka.join(","));
        }
        if !self.kafka_advertise.is_empty() {
            draft = draft.kafka_advertise(self.kafka_advertise.join(","));
        }
        if let Some(directory) = self.certs {
            draft = draft.certs_directory(directory);
        }
        if self.insecure {
            draft = draft.set("security.insecure", 1)?;
        }
        if let Some(peers) = &self.peers {
            draft = draft.peers_text(peers)?;
        }
        if let Some(address) = self.join {
            draft = draft.join(address);
        }
        if let Some(name) = self.cluster_name {
            draft = draft.cluster_name(name);
        }
        if let Some(zone) = self.zone {
            draft = draft.zone(zone);
        }
        if let Some(directory) = self.data_dir {
            draft = draft.data_directory(directory);
        }
        for setting in &self.settings {
            draft = draft.set_text(setting)?;
        }
        for parameter in &self.internal {
            draft = draft.set_internal_text(parameter)?;
        }
        let machine = crate::machine::limits(draft.data_directory_path());
        Ok(draft.machine(machine))
    }
}

/// Check configuration files, or show all settings and their sources.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check configuration files, each by itself.
    ///
    /// Ignores environment variables and the state of the machine. Required settings that a file
    /// lacks are listed: flags or variables may set them. Standard error reports a file with which a
    /// node starts only with further flags, such as --certs or --insecure.
    Check {
        /// Configuration files.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Show the value of every setting and its source: the defaults, the file, an environment
    /// variable or a flag.
    ///
    /// Accepts the configuration flags of `quipu serve`, and rejects the same values. A required
    /// setting without a value is shown as -.
    Show(Box<ShowArguments>),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

impl ConfigCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Check { files } => check(&files),
            Self::Show(arguments) => show(*arguments),
        }
    }
}

fn check(files: &[PathBuf]) -> Result<(), Failure> {
    let mut output = output::for_people();
    let mut invalid = 0;
    for file in files {
        let draft = Draft::new().file(file).and_then(|draft| draft.check().map(|()| draft));
        match draft {
            Ok(draft) => {
                let mut missing = draft.missing();
                if draft.data_directory_is_open() {
                    missing.push("data_dir");
                }
                let missing_note =
                    if missing.is_empty() { String::new() } else { format!("; not set: {}", missing.join(", ")) };
                // This is only a warning, because flags or variables may add the certificates.
                let whole = check_as_a_whole(&draft);
                let verdict = if whole.is_ok() { "valid" } else { "valid only with further settings" };
                writeln!(output, "{}: {verdict}{missing_note}", file.display())?;
                if let Err(error) = whole {
                    report(&format!("{}: {error}", file.display()));
                }
                // This is only a warning, because the file may be meant for another build.
                if let Some(reason) = missing_cloud_client(&draft) {
                    report(&format!("{}: archive.store: {reason}", file.display()));
                }
            }
            Err(error) => {
                invalid += 1;
                report(&format!("{}: {}", file.display(), error.to_string().trim_end()));
            }
        }
    }
    match invalid {
        0 => Ok(()),
        _ => Err(Failure::Refused(format!("{invalid} of {} files are invalid", files.len()))),
    }
}

fn show(arguments: ShowArguments) -> Result<(), Failure> {
    let refused = |error: ConfigError| Failure::Refused(error.to_string());
    let draft = arguments.config.draft().map_err(refused)?;
    draft.check().map_err(refused)?;
    for variable in draft.ignored_variables().iter().filter(|variable| !variable.is_of_kubernetes) {
        report(&variable.to_string());
    }
    let entries = draft.entries();
    if arguments.json {
        let shown = entries.iter().map(|entry| Shown {
            key: &entry.key,
            value: entry.value.as_deref(),
            from: from(&entry.origin),
        });
        output::print_json(&shown.collect::<Vec<_>>())?;
    } else {
        let mut table = Table::new(["key", "value", "from"]);
        for entry in &entries {
            table.row([&entry.key, &entry.value.as_deref().unwrap_or("-"), &entry.origin]);
        }
        table.write(&mut output::for_people(), "")?;
    }
    check_as_a_whole(&draft).map_err(|error| Failure::Refused(error.to_string()))
}

/// Makes the checks of `quipu serve` that need all settings, such as that a node does not listen on a network without
/// TLS. An incomplete draft passes.
fn check_as_a_whole(draft: &Draft) -> Result<(), Box<dyn Error>> {
    if !draft.missing().is_empty() {
        return Ok(());
    }
    let config = draft.clone().validate()?;
    config.check_exposure()?;
    Ok(quipu_server::check_listener_security(&config)?)
}

/// Returns the reason if the store is in a cloud, and this build has no clients for that.
fn missing_cloud_client(draft: &Draft) -> Option<String> {
    let address = draft.entries().into_iter().find(|entry| entry.key == "archive.store")?.value?;
    let location = Location { address, key_file: None };
    if cfg!(feature = "cloud") || location.directory().is_some() {
        return None;
    }
    quipu_objects::no_cloud(&location.address).err().map(|error| error.to_string())
}

/// One setting in the JSON of `quipu config show`.
#[derive(Serialize)]
struct Shown<'a> {
    key: &'a str,
    value: Option<&'a str>,
    from: From<'a>,
}

/// Source of a value: `{"environment":"QUIPU_PEERS"}`, or `"default"`.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum From<'a> {
    Default,
    Fitted,
    File(std::borrow::Cow<'a, str>),
    Environment(&'a str),
    Flag,
}

fn from(origin: &Origin) -> From<'_> {
    match origin {
        Origin::Default => From::Default,
        Origin::Fitted => From::Fitted,
        Origin::File(path) => From::File(path.to_string_lossy()),
        Origin::Environment(variable) => From::Environment(variable),
        Origin::Flag => From::Flag,
    }
}
