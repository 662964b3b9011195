//! A cluster of real node processes on this machine.
//!
//! Starts, kills, awaits and stops `quipu serve` processes, for `quipu up`, `quipu demo`,
//! `quipu-bench failover`, `takeover` and `tls`. Does not restart nodes: the caller decides that.
//!
//! ```text
//!   DIRECTORY/node-1      data of node 1, on 127.0.0.1:BASE_PORT; HTTP, if
//!                         configured, on 127.0.0.1:BASE_HTTP_PORT
//!   DIRECTORY/node-1.log  its log
//!   DIRECTORY/node-2      data of node 2, on 127.0.0.1:BASE_PORT+1
//!   …
//!   DIRECTORY/certs       with TLS: the CA, and the certificates of the nodes and of admin
//! ```

mod health;
mod kafka;
mod process;
mod security;
mod temporary;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{self, Either};
use quipu_admin::failure::{Failure, with_causes};
use quipu_cli::certs::LocalCertificates;
use quipu_protocol::NodeId;
use quipu_protocol::environment::Environment;
use quipu_server::config::MAX_NODES;
use rustix::process::Signal;

use self::process::NodeProcess;
pub use self::security::Transport;
pub use self::temporary::{Directory, free_ports};

/// Configuration of a local cluster.
#[derive(Clone, Debug)]
pub struct LocalClusterConfig {
    /// The `quipu` binary; `std::env::current_exe()` inside the binary itself.
    pub program: PathBuf,
    /// Number of nodes. Their ids are numbers from 1.
    pub nodes: u16,
    /// Directory with the data of node i in `node-i`, and its log in `node-i.log`.
    pub data_directory: PathBuf,
    /// Port of node 1. Node i listens on 127.0.0.1, this port + i − 1.
    pub base_port: u16,
    /// HTTP port of node 1, if HTTP is served. Node i uses this port + i − 1.
    pub base_http_port: Option<u16>,
    /// Plaintext or TLS.
    pub transport: Transport,
    /// More arguments for every `quipu serve`, such as `--set KEY=VALUE`.
    pub arguments: Vec<String>,
}

/// The node processes of a local cluster. Dropping it kills those that run.
pub struct LocalCluster {
    config: LocalClusterConfig,
    /// Environment for clients of the cluster. With TLS, it has the administrator's certificate.
    environment: Environment,
    /// Certificates of the nodes and of the administrator. `None` without TLS.
    certificates: Option<LocalCertificates>,
    /// Ports for Kafka's clients. `None` if the nodes do not listen for them.
    kafka: Option<kafka::KafkaPorts>,
    /// Number of the nodes that have created the cluster. Later ones join it.
    founders: usize,
    /// Processes that were started, and whose end was not reported yet.
    running: BTreeMap<NodeId, NodeProcess>,
}

/// Error of a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum LocalClusterError {
    /// The configuration is invalid.
    #[error("{reason}")]
    Config {
        /// The limit or relation that is violated.
        reason: String,
    },
    /// The operating system refused.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The node does not exist, or is in the wrong state.
    #[error("node {node} {state}")]
    State {
        /// The node.
        node: NodeId,
        /// The node's state, as the end of a sentence.
        state: &'static str,
    },
    /// The node ended before it served.
    #[error("node {node} ended before it served ({status}); {} ends with:\n{log_tail}", log.display())]
    Ended {
        /// The node.
        node: NodeId,
        /// Exit status of the node's process.
        status: ExitStatus,
        /// Its log file.
        log: PathBuf,
        /// The last lines of the log file.
        log_tail: String,
    },
    /// The node runs but does not serve yet.
    #[error("node {node} does not serve after {waited:?}; see {}", log.display())]
    NotServing {
        /// The node.
        node: NodeId,
        /// Time that was waited.
        waited: Duration,
        /// Its log file.
        log: PathBuf,
    },
}

impl From<LocalClusterError> for Failure {
    fn from(error: LocalClusterError) -> Self {
        Self::Refused(with_causes(&error))
    }
}

impl LocalCluster {
    /// Prepares the directory and the certificates; starts nothing.
    pub fn new(mut config: LocalClusterConfig, environment: Environment) -> Result<Self, LocalClusterError> {
        let nodes = config.nodes;
        let first = config.base_port;
        let refused = |reason| Err(LocalClusterError::Config { reason });
        if nodes == 0 || usize::from(nodes) > MAX_NODES {
            return refused(format!("{nodes} nodes: expected 1 to {MAX_NODES}"));
        }
        for port in [first].into_iter().chain(config.base_http_port) {
            if port == 0 || port.checked_add(nodes - 1).is_none() {
                return refused(format!("base port {port}: the {nodes} ports from it on must be from 1 to 65535"));
            }
        }
        if let Some(http) = config.base_http_port
            && http.abs_diff(first) < nodes
        {
            return refused(format!(
                "{nodes} nodes: their ports from {first} on overlap with those for HTTP, from {http} on"
            ));
        }
        let what = || format!("use the directory {}", config.data_directory.display());
        let directory = std::fs::create_dir_all(&config.data_directory)
            .and_then(|()| config.data_directory.canonicalize())
            .map_err(|source| LocalClusterError::System { what: what(), source })?;
        config.data_directory = directory;
        let mut cluster = Self {
            founders: nodes.into(),
            config,
            environment,
            certificates: None,
            kafka: None,
            running: BTreeMap::new(),
        };
        cluster.prepare_transport()?;
        Ok(cluster)
    }

    /// Returns the ids of the nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        (1..=u64::from(self.config.nodes)).map(NodeId::new).collect()
    }

    /// Adds a node on the next port, which joins the cluster when it is started. It gets no certificate.
    pub fn add_node(&mut self) -> NodeId {
        self.config.nodes += 1;
        NodeId::new(self.config.nodes.into())
    }

    /// Returns the address of a node, `127.0.0.1:port`.
    pub fn address(&self, node: NodeId) -> String {
        format!("127.0.0.1:{}", u64::from(self.config.base_port) + node.get() - 1)
    }

    /// Returns the addresses of all nodes, for a client's bootstrap list.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes().into_iter().map(|node| self.address(node)).collect()
    }

    /// Returns the HTTP address of a node, `127.0.0.1:port`, if it has one.
    pub fn http_address(&self, node: NodeId) -> Option<String> {
        self.config.base_http_port.map(|first| format!("127.0.0.1:{}", u64::from(first) + node.get() - 1))
    }

    /// Returns the URL of a node's console, if it serves HTTP.
    pub fn console_address(&self, node: NodeId) -> Option<String> {
        Some(format!("{}://{}", if self.certificates.is_some() { "https" } else { "http" }, self.http_address(node)?))
    }

    /// Returns the data directory of a node.
    pub fn data_directory(&self, node: NodeId) -> PathBuf {
        self.config.data_directory.join(format!("node-{node}"))
    }

    /// Returns the log file of a node.
    pub fn log_file(&self, node: NodeId) -> PathBuf {
        self.config.data_directory.join(format!("node-{node}.log"))
    }

    /// Returns the process id of a node while it runs.
    pub fn pid(&self, node: NodeId) -> Option<u32> {
        self.running.get(&node).and_then(NodeProcess::pid)
    }

    /// Checks that no other process uses the nodes' addresses: it would respond in their place.
    pub async fn addresses_are_free(&self) -> Result<(), LocalClusterError> {
        let http = self.nodes().into_iter().filter_map(|node| self.http_address(node));
        for address in self.addresses().into_iter().chain(http) {
            let listened = self.environment.network.listen(&address).await;
            listened.map_err(|source| system(format!("listen on {address}"), source))?;
        }
        Ok(())
    }

    /// Returns true if the process of any node runs.
    pub fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Starts a node's process and returns its process id at once.
    pub fn start(&mut self, node: NodeId) -> Result<u32, LocalClusterError> {
        if !self.nodes().contains(&node) {
            return Err(LocalClusterError::State { node, state: "is not in this cluster" });
        }
        if self.running.contains_key(&node) {
            return Err(LocalClusterError::State { node, state: "runs already" });
        }
        let arguments = self.serve_arguments(node);
        let log = self.log_file(node);
        let process = NodeProcess::start(&self.config.program, &arguments, &log)
            .map_err(|source| system(format!("start node {node} as {}", self.config.program.display()), source))?;
        // The id is missing only after the process was waited for.
        let pid = process.pid().unwrap_or_default();
        self.running.insert(node, process);
        Ok(pid)
    }

    /// Returns the arguments of `quipu serve` for `node`. A founder gets the list of peers, and a later node joins node
    /// 1.
    fn serve_arguments(&self, node: NodeId) -> Vec<String> {
        let peers: Vec<String> =
            self.nodes()[..self.founders].iter().map(|&peer| format!("{peer}={}", self.address(peer))).collect();
        let cluster = if node.get() <= self.founders as u64 {
            format!("--peers={}", peers.join(","))
        } else {
            format!("--join={}", self.address(NodeId::new(1)))
        };
        let mut arguments = vec![
            "serve".to_owned(),
            format!("--node-id={node}"),
            format!("--listen={}", self.address(node)),
            cluster,
            format!("--data-dir={}", text(&self.data_directory(node))),
        ];
        if let Some(address) = self.http_address(node) {
            arguments.push(format!("--http={address}"));
        }
        if let Some(address) = self.kafka_address(node) {
            arguments.push(format!("--kafka={address}"));
        }
        if let Some(certificates) = &self.certificates {
            arguments.push(format!("--certs={}", text(&certificates.node(node))));
        }
        // The nodes share this machine's cores.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        arguments.push(format!("--threads={}", (cores / usize::from(self.config.nodes)).clamp(1, 1024)));
        arguments.extend(self.config.arguments.iter().cloned());
        arguments
    }

    /// Waits until a node's health is SERVING, for at most `limit`. If the node ends meanwhile, the
    /// error contains the end of its log.
    pub async fn wait_until_serving(&mut self, node: NodeId, limit: Duration) -> Result<(), LocalClusterError> {
        let address = self.address(node);
        let log = self.log_file(node);
        let environment = self.environment.clone();
        let Some(process) = self.running.get_mut(&node) else {
            return Err(LocalClusterError::State { node, state: "does not run" });
        };
        let status = {
            let ended = pin!(process.ended());
            let serving = pin!(environment.clock.timeout(limit, health::serving(&environment, &address)));
            match future::select(ended, serving).await {
                Either::Left((status, _)) => status,
                Either::Right((Ok(Ok(())), _)) => return Ok(()),
                Either::Right((Ok(Err(error)), _)) => {
                    return Err(LocalClusterError::Config { reason: error.to_string() });
                }
                Either::Right((Err(_), _)) => return Err(LocalClusterError::NotServing { node, waited: limit, log }),
            }
        };
        self.running.remove(&node);
        let status = status.map_err(|source| system(format!("wait for node {node}"), source))?;
        Err(self.ended_before_serving(node, status))
    }

    /// Completes once a node's health is SERVING. Has no time limit, and does not check that the
    /// process runs.
    pub fn serving(&self, node: NodeId) -> impl Future<Output = Result<(), LocalClusterError>> + use<> {
        let environment = self.environment.clone();
        let address = self.address(node);
        async move {
            let serving = health::serving(&environment, &address).await;
            serving.map_err(|error| LocalClusterError::Config { reason: error.to_string() })
        }
    }

    /// Returns the error of a node that ended with `status` before it served, with the end of its
    /// log.
    pub fn ended_before_serving(&self, node: NodeId, status: ExitStatus) -> LocalClusterError {
        let log = self.log_file(node);
        let log_tail = process::tail(&log);
        LocalClusterError::Ended { node, status, log, log_tail }
    }

    /// Sends a signal to the process of a node.
    pub fn signal(&self, node: NodeId, signal: Signal) -> Result<(), LocalClusterError> {
        let process = self.running.get(&node).ok_or(LocalClusterError::State { node, state: "does not run" })?;
        process.signal(signal).map_err(|source| system(format!("signal node {node}"), source))
    }

    /// Ends a node with SIGKILL, as a crash of its process does, and waits
    /// until it is gone.
    pub async fn kill(&mut self, node: NodeId) -> Result<(), LocalClusterError> {
        let Some(mut process) = self.running.remove(&node) else {
            return Err(LocalClusterError::State { node, state: "does not run" });
        };
        process.kill().await.map_err(|source| system(format!("kill node {node}"), source))
    }

    /// Waits until the process of any node has ended by itself; for ever if none runs. Cancel safe.
    pub async fn ended(&mut self) -> Result<(NodeId, ExitStatus), LocalClusterError> {
        if self.running.is_empty() {
            return future::pending().await;
        }
        let endings =
            self.running.iter_mut().map(|(&node, process)| async move { (node, process.ended().await) }.boxed());
        let ((node, status), ..) = future::select_all(endings).await;
        self.running.remove(&node);
        let status = status.map_err(|source| system(format!("wait for node {node}"), source))?;
        Ok((node, status))
    }

    /// Sends SIGTERM to every node, waits for at most `grace`, and kills those that still run.
    pub async fn stop(&mut self, grace: Duration) -> Result<(), LocalClusterError> {
        let mut failed = None;
        for (node, process) in &self.running {
            if let Err(source) = process.signal(Signal::TERM) {
                failed = Some(system(format!("end node {node}"), source));
            }
        }
        let clock = self.environment.clock.clone();
        let all_ended = async {
            while self.is_running() {
                self.ended().await?;
            }
            Ok(())
        };
        match clock.timeout(grace, all_ended).await {
            Ok(ended) => ended?,
            Err(_) => {
                for node in self.nodes() {
                    if self.running.contains_key(&node) {
                        self.kill(node).await?;
                    }
                }
            }
        }
        if let Some(failure) = failed {
            return Err(failure);
        }
        Ok(())
    }
}

fn system(what: String, source: std::io::Error) -> LocalClusterError {
    LocalClusterError::System { what, source }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
