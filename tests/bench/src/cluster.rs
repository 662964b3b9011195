//! The clusters of `failover`, `takeover` and `tls`. They are started as `quipu up` starts them.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_cli::signals::Signals;
use quipu_sdk::{Client, Environment, LogName, NodeId, ReplicaState};

use quipu::local_cluster::{Directory, LocalCluster, LocalClusterConfig, Transport, free_ports};

pub(super) const NODES: u16 = 3;
/// Time limit for the start of a node, and for a round.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Directory and ports of the nodes.
#[derive(Debug, Args)]
pub(super) struct ClusterArguments {
    /// Directory for the nodes' data (1.5 GiB) and logs, which must be empty or missing. It is not
    /// removed. Default: a temporary directory, which is removed after success.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Port of the first node, from 1 to 65533. Default: the first of three consecutive free ports
    /// from 7101 on.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_533))]
    base_port: Option<u16>,
}

impl ClusterArguments {
    /// Starts the nodes, and calls `measure` once they serve. Ctrl-C ends it.
    pub(super) async fn run<T>(
        &self,
        environment: &Environment,
        measure: impl AsyncFnOnce(LocalCluster) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let measuring = async move |directory: PathBuf| {
            let base_port = match self.base_port {
                Some(port) => port,
                None => free_ports(NODES, environment).await?,
            };
            measure(start(directory, base_port, Transport::Plaintext, environment).await?).await
        };
        in_directory(self.data_dir.clone(), measuring).await
    }
}

/// Calls `measure` with the `given` directory, or with a temporary one. Ctrl-C ends it.
pub(super) async fn in_directory<T>(
    given: Option<PathBuf>,
    measure: impl AsyncFnOnce(PathBuf) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for Ctrl-C", &error))?;
    let mut directory = Directory::new(given, "bench")?;
    let measured = tokio::select! {
        biased;
        _ = signals.next() => return Err(Failure::Refused("stopped before the last round".to_owned())),
        measured = measure(directory.path.clone()) => measured,
    };
    // After a failure, the nodes' logs are kept: they contain the cause.
    directory.temporary &= measured.is_ok();
    let path = directory.path.display();
    measured.map_err(|failure| failure.context(format_args!("the benchmark failed (see the logs in {path})")))
}

/// Starts three nodes, and waits until they serve.
pub(super) async fn start(
    data_directory: PathBuf,
    base_port: u16,
    transport: Transport,
    environment: &Environment,
) -> Result<LocalCluster, Failure> {
    let config = LocalClusterConfig {
        program: program()?.with_file_name("quipu"),
        nodes: NODES,
        data_directory,
        base_port,
        base_http_port: None,
        transport,
        arguments: Vec::new(),
    };
    let mut cluster = LocalCluster::new(config, environment.clone())?;
    cluster.addresses_are_free().await?;
    for node in cluster.nodes() {
        cluster.start(node)?;
    }
    for node in cluster.nodes() {
        cluster.wait_until_serving(node, TIMEOUT).await?;
    }
    Ok(cluster)
}

/// Returns the path of this program.
pub(super) fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::system("find the quipu binary", &error))
}

/// Kills a node, unless it has ended, and starts it again. Waits until it serves.
pub(super) async fn restart(cluster: &mut LocalCluster, node: NodeId) -> Result<(), Failure> {
    cluster.kill(node).await?;
    cluster.start(node)?;
    Ok(cluster.wait_until_serving(node, TIMEOUT).await?)
}

/// Returns the leader of `log` if all replicas have all records.
pub(super) async fn leader_of_all(client: &Client, log: &LogName) -> Result<Option<NodeId>, Failure> {
    let log = client.describe_log(log).await?;
    let all_follow = log.replicas.iter().all(|replica| replica.state == ReplicaState::Running && replica.lag == 0);
    Ok(log.leader.filter(|_| all_follow))
}
