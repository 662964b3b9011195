//! A cluster of real processes on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::{LogName, NodeId, ReplicaId};
use quipu_sdk::{Client, ClientConfig, Consistency, LogConfig, LogDescription, ReplicaRole, system};
use tempfile::TempDir;

use crate::binary::scratch;
use crate::{Appender, Auditor, Command, Hosts, Ledger, LossyDisk, Node, Ports, Stall, eventually, shim};

/// Default settings of every node. Journal segments are small, so that a test's data spans
/// many of them, and a starting node prepares little.
const SETTINGS: [(&str, u64); 1] = [("journal.segment_bytes", 4 << 20)];

/// A cluster under test. Dropping it kills its nodes and removes their data.
pub struct Cluster {
    nodes: Vec<Node>,
    stalls: Vec<Stall>,
    hosts: Option<Hosts>,
    disk: Option<LossyDisk>,
    own_disks: Vec<LossyDisk>,
    client: Client,
    directory: TempDir,
    ports: Ports,
}

/// Shape of a cluster that is to be started.
pub struct ClusterShape {
    variables: Vec<(String, String)>,
    nodes: u16,
    settings: BTreeMap<String, u64>,
    internal: BTreeMap<String, u64>,
    stallable: bool,
    on_hosts: bool,
    with_http: bool,
    is_growing: bool,
    /// Number of the nodes that create the cluster.
    founders: u16,
    disk_bytes: Option<u64>,
    own_disk_bytes: Vec<u64>,
}

impl ClusterShape {
    /// Gives each node these environment variables.
    #[must_use]
    pub fn variables(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.variables.extend(variables);
        self
    }

    /// Removes all changes of settings so far, also those that make tests quick. Benchmarks begin with this.
    #[must_use]
    pub fn as_in_production(mut self) -> Self {
        self.settings.clear();
        self.internal.clear();
        self
    }

    /// Changes a setting of every node, as `quipu serve --set` does.
    #[must_use]
    pub fn setting(mut self, key: &str, value: u64) -> Self {
        self.settings.insert(key.to_owned(), value);
        self
    }

    /// Changes an internal parameter of every node, as `quipu serve --internal` does.
    #[must_use]
    pub fn internal(mut self, key: &str, value: u64) -> Self {
        self.internal.insert(key.to_owned(), value);
        self
    }

    /// Lets the test delay every node's fdatasync with [`Cluster::stall`].
    #[must_use]
    pub fn stallable(mut self) -> Self {
        self.stallable = true;
        self
    }

    /// Lets each fsync of every node last `delay` longer.
    #[must_use]
    pub fn with_slow_fsync(self, delay: Duration) -> Self {
        self.variables(shim::slow_fsync_variables(shim::library(), delay))
    }

    /// Gives every node a network namespace of its own, see [`Cluster::hosts`].
    #[must_use]
    pub fn on_hosts(mut self) -> Self {
        self.on_hosts = true;
        self
    }

    /// Lets each node list only itself and the nodes before it. Started in their order, node 1
    /// creates the cluster and the others join it.
    #[must_use]
    pub fn growing(mut self) -> Self {
        self.is_growing = true;
        self
    }

    /// Lets only the first nodes list each other. Every later one has `--join` with the node before it.
    #[must_use]
    pub fn founded_by(mut self, founders: u16) -> Self {
        self.founders = founders;
        self
    }

    /// Lets every node answer HTTP at [`Cluster::http_of`].
    #[must_use]
    pub fn with_http(mut self) -> Self {
        self.with_http = true;
        self
    }

    /// Puts the data of all nodes on one disk of `bytes` bytes, which loses unsynced data at
    /// [`Cluster::lose_power`].
    #[must_use]
    pub fn on_lossy_disk(mut self, bytes: u64) -> Self {
        self.disk_bytes = Some(bytes);
        self
    }

    /// Gives each node a disk of its own, with so many bytes. See [`Cluster::disk_of`].
    #[must_use]
    pub fn on_own_disks(mut self, bytes: &[u64]) -> Self {
        self.own_disk_bytes = bytes.to_vec();
        self
    }

    /// Creates the directories. Starts no node.
    pub fn prepare(self) -> Cluster {
        let ports = Ports::take();
        let directory = tempfile::Builder::new().prefix("cluster-").tempdir_in(scratch()).expect("a scratch directory");
        let hosts = self.on_hosts.then(|| Hosts::make(self.nodes, ports.number()));
        let disk = self.disk_bytes.map(|bytes| {
            std::fs::create_dir(directory.path().join("disk")).expect("the directory is new");
            LossyDisk::mount(&directory.path().join("disk"), bytes)
        });
        let below = if disk.is_some() { directory.path().join("disk") } else { directory.path().to_owned() };
        let mount_point = |i: usize| below.join(format!("disk-{}", i + 1));
        let mount = |(i, bytes): (usize, &u64)| {
            std::fs::create_dir(mount_point(i)).expect("the directory is new");
            LossyDisk::mount(&mount_point(i), *bytes)
        };
        let own_disks: Vec<LossyDisk> = self.own_disk_bytes.iter().enumerate().map(mount).collect();
        let address = |i: u16| match &hosts {
            None => format!("127.0.0.1:{}", ports.get(i)),
            Some(hosts) => format!("{}:{}", hosts.address(NodeId::new(u64::from(i) + 1)), ports.get(i)),
        };
        let peers: Vec<String> = (0..self.nodes).map(|i| format!("{}={}", i + 1, address(i))).collect();
        let stalls: Vec<Stall> = match self.stallable {
            true => (0..self.nodes).map(|i| Stall::at(&directory.path().join(format!("stall-{}", i + 1)))).collect(),
            false => Vec::new(),
        };
        let node = |i: u16| {
            let id = NodeId::new(u64::from(i) + 1);
            let below = if own_disks.is_empty() { below.clone() } else { mount_point(i.into()) };
            let data: PathBuf = below.join(format!("node-{id}"));
            let peers = if self.is_growing { &peers[..=usize::from(i)] } else { &peers[..self.founders.into()] };
            let (flag, value) =
                if i < self.founders { ("--peers", peers.join(",")) } else { ("--join", address(i - 1)) };
            let mut arguments: Vec<OsString> = ["serve", "--node-id", &id.to_string(), "--listen", &address(i)]
                .iter()
                .map(OsString::from)
                .chain([flag.into(), value.into(), "--data-dir".into(), data.clone().into()])
                .collect();
            for (key, value) in &self.settings {
                arguments.extend(["--set".into(), format!("{key}={value}").into()]);
            }
            for (key, value) in &self.internal {
                arguments.extend(["--internal".into(), format!("{key}={value}").into()]);
            }
            if self.on_hosts {
                arguments.push("--insecure".into());
            }
            if self.with_http {
                arguments.extend(["--http".into(), format!("127.0.0.1:{}", ports.http(i)).into()]);
            }
            let mut variables = stalls.get(usize::from(i)).map(Stall::variables).unwrap_or_default();
            variables.extend(self.variables.iter().map(|(name, value)| (name.into(), value.into())));
            let namespace = hosts.as_ref().map(|hosts| hosts.namespace(id));
            Node::new(id, address(i), data, directory.path(), arguments, variables).within(namespace)
        };
        let nodes = (0..self.nodes).map(node).collect();
        let bootstrap: Vec<String> = (0..self.founders).map(address).collect();
        let client = Client::new(ClientConfig::new(bootstrap), system::environment()).expect("a client");
        Cluster { nodes, stalls, hosts, disk, own_disks, client, directory, ports }
    }

    /// Starts all nodes and waits until they are ready.
    pub async fn start(self) -> Cluster {
        let cluster = self.prepare();
        cluster.start_all().await;
        cluster
    }
}

impl Cluster {
    /// Shape of a cluster with `nodes` nodes and default settings.
    pub fn of(nodes: u16) -> ClusterShape {
        let settings = SETTINGS.iter().map(|&(key, value)| (key.to_owned(), value)).collect();
        ClusterShape {
            nodes,
            settings,
            // No former cluster can call a new node of a test.
            internal: BTreeMap::from([("raft.founding_delay_ms".to_owned(), 0)]),
            stallable: false,
            variables: Vec::new(),
            on_hosts: false,
            with_http: false,
            is_growing: false,
            founders: nodes,
            disk_bytes: None,
            own_disk_bytes: Vec::new(),
        }
    }

    /// Starts a cluster with `nodes` nodes and default settings, and waits until they are ready.
    pub async fn start(nodes: u16) -> Self {
        Self::of(nodes).start().await
    }

    /// Client of the cluster.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn replace_client(&mut self, client: Client) {
        self.client = client;
    }

    /// Addresses of all nodes, as `--bootstrap` expects them.
    pub fn bootstrap(&self) -> String {
        self.nodes.iter().map(Node::address).collect::<Vec<_>>().join(",")
    }

    /// Kills every node and drops unsynced data from their disk. Returns the number of lost
    /// changes of files and directories.
    ///
    /// # Panics
    /// Without [`ClusterShape::on_lossy_disk`].
    pub fn lose_power(&self) -> usize {
        self.kill_all();
        self.disk.as_ref().expect("the cluster was not started `on_lossy_disk`").lose_power()
    }

    /// The disk of a node.
    ///
    /// # Panics
    /// Without [`ClusterShape::on_own_disks`].
    pub fn disk_of(&self, node: &Node) -> &LossyDisk {
        let number = usize::try_from(node.id().get()).expect("a small number");
        self.own_disks.get(number - 1).expect("the cluster was not started `on_own_disks`")
    }

    /// Network namespaces of the nodes.
    ///
    /// # Panics
    /// Without [`ClusterShape::on_hosts`].
    pub fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("the cluster was not started `on_hosts`")
    }

    /// Directory that contains the data directories of all nodes.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Ports of the cluster. The nodes use the first ones.
    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    /// HTTP address of a node, in a cluster [`ClusterShape::with_http`].
    pub fn http_of(&self, node: &Node) -> String {
        let number = u16::try_from(node.id().get()).expect("a small number");
        format!("127.0.0.1:{}", self.ports.http(number - 1))
    }

    /// All nodes, by number.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The node `number`, counted from 1.
    pub fn node(&self, number: u64) -> &Node {
        self.nodes.iter().find(|node| node.id().get() == number).unwrap_or_else(|| panic!("there is no node {number}"))
    }

    /// Starts every node that does not run, and waits until all are ready.
    pub async fn start_all(&self) {
        for node in self.nodes.iter().filter(|node| !node.runs()) {
            node.start();
        }
        join_all(self.nodes.iter().map(Node::serves)).await;
    }

    /// Waits until `node`, which has an empty data directory, serves. Confirms the loss of the former one if the cluster
    /// asks for that.
    pub async fn confirm_loss(&self, node: &Node) {
        let placement = self.client.placement();
        eventually("the node is admitted", async || {
            if let Ok(loss) = placement.describe_disk_loss(node.id()).await {
                placement.confirm_disk_loss(&loss).await.map_err(|error| error.to_string())?;
            }
            node.health().await
        })
        .await;
    }

    /// Sends SIGKILL to every node, without a pause in between.
    pub fn kill_all(&self) {
        for node in &self.nodes {
            node.kill();
        }
    }

    /// Creates a log with the default configuration.
    pub async fn create(&self, log: &str) -> LogName {
        self.create_with(log, LogConfig::default()).await
    }

    /// Creates a log.
    pub async fn create_with(&self, log: &str, config: LogConfig) -> LogName {
        let name: LogName = log.parse().expect("a log's name");
        let created = self.client.create_log(&name, config).await.unwrap_or_else(|e| panic!("create {log}: {e:?}"));
        assert!(created.created, "{log} existed before");
        name
    }

    /// Creates the log if it does not exist, and appends to it in the background.
    pub async fn keeps_appending_to(&self, log: &str) -> Appender {
        let name: LogName = log.parse().expect("a log's name");
        self.client.create_log(&name, LogConfig::default()).await.unwrap_or_else(|e| panic!("create {log}: {e:?}"));
        Appender::start(&self.client, &name)
    }

    /// Reads a log in the background.
    pub fn keeps_reading(&self, log: &str) -> Auditor {
        Auditor::start(&self.client, &log.parse().expect("a log's name"))
    }

    /// Appends at least `records` records and waits until all are acknowledged.
    pub async fn appends(&self, log: &str, records: u64) -> Ledger {
        let appender = self.keeps_appending_to(log).await;
        appender.has_acknowledged(records).await;
        appender.stop().await
    }

    /// Description of a log, as `quipu log describe` shows it.
    pub async fn describe(&self, log: &str) -> LogDescription {
        let name: LogName = log.parse().expect("a log's name");
        self.client.describe_log(&name).await.unwrap_or_else(|error| panic!("describe {log}: {error:?}"))
    }

    /// Waits until a running node leads a log, and returns it. Wakes the log if it sleeps.
    pub async fn leader_of(&self, log: &str) -> &Node {
        let name: LogName = log.parse().expect("a log's name");
        let leader = eventually(&format!("{log} has a leader"), async || {
            let description = self.client.describe_log(&name).await.map_err(|error| format!("{error:?}"))?;
            if description.is_asleep() {
                self.client.offsets(&name, Consistency::Linearizable).await.map_err(|error| format!("{error:?}"))?;
            }
            description.leader.filter(|id| self.node(id.get()).runs()).ok_or_else(|| format!("{description:?}"))
        })
        .await;
        self.node(leader.get())
    }

    /// A node with a replica of a log that is not the leader.
    pub async fn follower_of(&self, log: &str) -> &Node {
        let leader = self.leader_of(log).await.id();
        let description = self.describe(log).await;
        let follower = description.replicas.iter().find(|replica| replica.node != leader).expect("a second replica");
        self.node(follower.node.get())
    }

    /// Id of a node's replica of a log.
    pub async fn replica_of(&self, log: &str, node: &Node) -> ReplicaId {
        let description = self.describe(log).await;
        description.replicas.iter().find(|replica| replica.node == node.id()).expect("a replica on the node").replica
    }

    /// Waits until a log has `count` replicas, and each of them is healthy, votes, has every entry,
    /// and has an id that is not in `gone`.
    pub async fn is_whole(&self, log: &str, count: usize, gone: &BTreeSet<ReplicaId>) -> LogDescription {
        let name: LogName = log.parse().expect("a log's name");
        eventually(&format!("{log} is whole again"), async || {
            let description = self.client.describe_log(&name).await.map_err(|error| format!("{error:?}"))?;
            let replicas = &description.replicas;
            let votes = |role| matches!(role, Some(ReplicaRole::Leader | ReplicaRole::Follower));
            let whole = replicas.len() == count
                && (description.leader.is_some() || description.is_asleep())
                && replicas.iter().all(|r| votes(r.role) && r.state.is_healthy() && r.lag == 0)
                && replicas.iter().all(|r| !gone.contains(&r.replica));
            if whole { Ok(description) } else { Err(format!("{description:?}")) }
        })
        .await
    }

    /// Delays every fdatasync of a node until the returned value is dropped.
    pub fn stall(&self, node: &Node) -> shim::Held<'_> {
        let number = usize::try_from(node.id().get()).expect("a small number");
        self.stalls.get(number - 1).expect("the cluster was not started `stallable`").hold()
    }

    /// A `quipu` command for this cluster.
    pub fn quipu<const N: usize>(&self, arguments: [&str; N]) -> Command {
        Command::new(arguments).variable("QUIPU_BOOTSTRAP", &self.bootstrap())
    }
}
