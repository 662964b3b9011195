//! One machine of a cluster, and what a test can do to it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select;
use parking_lot::Mutex;
use quipu_fakes::MemoryNetwork;
use quipu_sdk::environment::{BoxFuture, Spawn, Task};
use quipu_sdk::{Client, ClientConfig, Environment, NodeId};
use quipu_server::config::{Draft, ServerConfig};
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{MemoryDisk, MemoryKv};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Settings for a disk in memory, and for a fast start.
const SETTINGS: [(&str, u64); 3] =
    [("journal.segment_bytes", 1 << 20), ("raft.founding_delay_ms", 0), ("server.reflection", 0)];

/// Pause between two looks at a node for which a test waits.
const INTERVAL: Duration = Duration::from_millis(10);
/// Longest such wait. After it, the test fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// A machine with a disk, on which a node runs unless it was stopped.
pub struct Node {
    config: ServerConfig,
    environment: Environment,
    network: MemoryNetwork,
    machine: Mutex<Machine>,
}

/// The state of a machine that outlives its node's process.
struct Machine {
    disk: Arc<MemoryDisk>,
    kv: Arc<MemoryKv>,
    /// Size limit of the disk, which is applied again after a crash.
    disk_limit: Option<u64>,
    /// The running node, and a guard that ends all its tasks when it is dropped.
    process: Option<(Arc<Server>, DropGuard)>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Node {
    pub(crate) fn new(
        id: u64,
        nodes: u64,
        settings: &[(&str, u64)],
        around: &Environment,
        network: &MemoryNetwork,
    ) -> Self {
        let draft =
            Draft::new().node(id).peers((1..=nodes).map(|id| (NodeId::new(id), format!("node-{id}:7001"))).collect());
        let draft = SETTINGS.iter().chain(settings).try_fold(draft, |draft, (key, value)| draft.set(key, *value));
        Self {
            config: draft.and_then(Draft::validate).unwrap_or_else(|error| panic!("{error}")),
            environment: Environment {
                network: Arc::new(network.on(&machine_name(NodeId::new(id)))),
                ..around.clone()
            },
            network: network.clone(),
            machine: Mutex::new(Machine {
                disk: Arc::new(MemoryDisk::new(id)),
                kv: Arc::new(MemoryKv::new()),
                disk_limit: None,
                process: None,
            }),
        }
    }

    /// Number of the node.
    pub fn id(&self) -> NodeId {
        self.config.node()
    }

    /// Creates a client on this machine, like the client of an embedded node. [`cut_off`](Self::cut_off) affects it
    /// too.
    pub fn client(&self) -> Client {
        Client::new(self.client_config(), self.environment()).expect("the defaults are valid")
    }

    /// The clock and the network of this machine.
    pub fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// Shuts the node down in order: it hands its leaderships over.
    pub async fn stop(&self) {
        self.server().shutdown().await;
        self.kill();
    }

    /// Ends the node at once. As after a power cut, its disk loses a random part of the data that was not synced.
    pub fn kill(&self) {
        let mut machine = self.machine.lock();
        machine.process = None;
        self.network.close(self.config.listen());
        let seed = self.environment.random.next();
        machine.disk = Arc::new(machine.disk.restore(seed));
        machine.kv = Arc::new(machine.kv.lose_unflushed(seed));
        machine.disk.limit_bytes(machine.disk_limit);
    }

    /// Starts the node again. It returns before the node is [`ready`](Self::ready).
    pub async fn start(&self) {
        let (disk, kv) = {
            let machine = self.machine.lock();
            assert!(machine.process.is_none(), "node {} runs: stop it first", self.id());
            (Arc::clone(&machine.disk), Arc::clone(&machine.kv))
        };
        let ended = CancellationToken::new();
        let tasks = Arc::new(ProcessTasks { outer: Arc::clone(&self.environment.tasks), ended: ended.clone() });
        // The node gets its own list of states, so that the test's state replicas do not count for its readiness.
        let outside = NodeEnvironment {
            environment: Environment { tasks, states: Arc::default(), ..self.environment() },
            disk,
            kv: Arc::new(move || Ok(kv.clone())),
            cpu_micros: Arc::new(|| 0),
            log_filter: None,
            max_descriptors: None,
            version: None,
            store: None,
        };
        let server = Server::start(self.config.clone(), outside).await;
        let server = server.unwrap_or_else(|error| panic!("node {} does not start: {error}", self.id()));
        self.machine.lock().process = Some((Arc::new(server), ended.drop_guard()));
    }

    /// Waits until the node has caught up, so that another one may fail. At most for a minute.
    pub async fn ready(&self) {
        self.wait_while(Server::why_not_ready).await;
    }

    /// Silently holds back all messages between this machine and others, until [`reconnect`](Self::reconnect).
    pub fn cut_off(&self) {
        self.network.isolate(&machine_name(self.id()));
    }

    /// Ends [`cut_off`](Self::cut_off).
    pub fn reconnect(&self) {
        self.network.reconnect(&machine_name(self.id()));
    }

    /// Takes all free space of the disk, and waits until the node has noticed.
    pub async fn fill_disk(&self) {
        self.limit_disk(|disk| Some(disk.size()));
        self.wait_while(|server| server.node().journal().low_space().is_none().then(|| "it has space".to_owned()))
            .await;
    }

    /// Ends [`fill_disk`](Self::fill_disk), and waits until the node has noticed.
    pub async fn free_disk(&self) {
        self.limit_disk(|_| None);
        self.wait_while(|server| server.node().journal().low_space().map(|_| "it lacks space".to_owned())).await;
    }

    /// Waits until the node takes part in its cluster.
    pub(crate) async fn serving(&self) {
        self.server().ready().await.unwrap_or_else(|error| panic!("node {} has failed: {error}", self.id()));
    }

    pub(crate) fn client_config(&self) -> ClientConfig {
        ClientConfig::new(self.config.peers().values())
    }

    fn limit_disk(&self, limit: impl FnOnce(&MemoryDisk) -> Option<u64>) {
        let mut machine = self.machine.lock();
        machine.disk_limit = limit(&machine.disk);
        machine.disk.limit_bytes(machine.disk_limit);
    }

    fn server(&self) -> Arc<Server> {
        let server = self.machine.lock().process.as_ref().map(|(server, _)| Arc::clone(server));
        server.unwrap_or_else(|| panic!("node {} does not run: start it first", self.id()))
    }

    /// Polls until `obstacle` returns `None`. Panics with the last obstacle after [`PATIENCE`].
    async fn wait_while(&self, obstacle: impl Fn(&Server) -> Option<String>) {
        let mut waited = Duration::ZERO;
        while let Some(obstacle) = obstacle(&self.server()) {
            assert!(waited < PATIENCE, "node {}, after {waited:?}: {obstacle}", self.id());
            self.environment.clock.sleep(INTERVAL).await;
            waited += INTERVAL;
        }
    }
}

/// Returns the name that the network has for the machine of a node.
fn machine_name(node: NodeId) -> String {
    format!("node-{}", node.get())
}

/// Tasks that all end with their process.
struct ProcessTasks {
    outer: Arc<dyn Spawn>,
    ended: CancellationToken,
}

impl Spawn for ProcessTasks {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.outer.spawn(name, Box::pin(select(Box::pin(self.ended.clone().cancelled_owned()), future).map(drop)))
    }
}
