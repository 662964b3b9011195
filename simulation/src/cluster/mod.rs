//! The nodes of a run: they are started, killed, cut off from power, and started again.
//!
//! ```text
//!   start ─▶ Server::start … serves ──▶ fails, is shut down ─▶ (process ends)
//!     ▲                          └────▶ killed, loses power ─▶ (process ends)
//!     └──────── its disk, as that left it ◀────────────────────┘
//! ```
//!
//! A killed node finds everything that it wrote. After a power loss, a node finds synced data, and
//! a random part of the rest. Its key-value store has no log of its own, so that either may undo
//! changes that were not flushed.

mod recovered_copy;
mod second_process;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quipu_protocol::access::Subject;
use quipu_protocol::environment::Random;
use quipu_protocol::{NodeId, UserName, v1};
use quipu_server::config::{ConfigError, Draft, ServerConfig};
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Disk, Kv, MemoryDisk, MemoryKv};
use tokio::sync::Notify;

use self::second_process::SecondProcess;
use crate::checkers::always::Tasks;
use crate::checkers::rules::Rules;
use crate::environment::Host;
use crate::environment::bucket::Objects;
use crate::environment::clock::{Suspensions, now};
use crate::environment::disk::{DiskBehaviour, SimulatedDisk};
use crate::environment::kv::KvBehaviour;
use crate::environment::medium::Medium;
use crate::environment::network::{ClosedPorts, PassedAddresses};
use crate::environment::pause::Pausable;
use crate::environment::random::SeededRandom;
use crate::environment::relay::MessageFaults;
use crate::environment::tls::{Certificates, Identity};
use crate::event::{EventKind, Stop};
use crate::hosts::{OTHER_ADDRESS, client_host_name, host_name, kafka_address};
use crate::links::Links;
use crate::points::{self, Origin};
use crate::recorder::Recorder;
use crate::scenario::Scenario;
use crate::segments::{self, Segment};

pub(crate) use self::recovered_copy::{RecoveredCopy, Restoration};
pub(crate) use self::second_process::Listed;

/// Every node listens on this port of its own host.
const PORT: u16 = 7001;
/// Capacity of a connection, in segments, before its writer waits.
const TCP_CAPACITY: usize = 65_536;
/// First random stream of clients; those of the nodes are lower.
const FIRST_CLIENT: u64 = 1 << 32;
/// Host of the other cluster's only node, in scenarios that have one.
const OTHER_HOST: &str = "other-cluster";
/// Its random stream.
const OTHER: u64 = 1 << 34;
/// Random stream of the run itself: for choices of targets, and for data after a power loss.
const RUN: u64 = 1 << 33;
/// Random streams of the nodes' key-value stores.
const METADATA: u64 = 1 << 35;

/// A node: its host, its disk, and the process on it.
pub(crate) struct Node {
    pub(crate) number: u64,
    pub(crate) host: Host,
    pub(crate) behaviour: Arc<DiskBehaviour>,
    pub(crate) metadata: Arc<KvBehaviour>,
    pub(crate) medium: Arc<Medium>,
    config: ServerConfig,
    recorder: Recorder,
    /// The object store, if the scenario has one.
    pub(crate) objects: Option<Arc<Objects>>,
    state: Mutex<NodeState>,
    shut_down: Notify,
    hand_over: Notify,
}

struct NodeState {
    disk: Arc<MemoryDisk>,
    kv: Arc<MemoryKv>,
    /// Number of processes that were started.
    boots: u64,
    process: Process,
    server: Weak<Server>,
    /// Metrics that count the tasks of the process.
    tasks: Option<tokio::runtime::RuntimeMetrics>,
    /// Highest number of tasks that a process had at a time.
    most_tasks: usize,
    /// The journal's newest segment when a process last opened it.
    known_segment: Option<Segment>,
}

/// State of a node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Process {
    /// No process.
    Down,
    /// A process runs. `serves` is true if it takes part in its cluster.
    Up { serves: bool },
    /// The process gave up, or shut down on request. The run removes it with its next step.
    Ended { how: Stop, why: String },
}

impl Node {
    /// State of its process.
    pub(crate) fn process(&self) -> Process {
        self.state.lock().process.clone()
    }

    /// Returns true if a process runs.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state.lock().process, Process::Up { .. })
    }

    /// Returns true if it takes part in its cluster.
    pub(crate) fn serves(&self) -> bool {
        self.state.lock().process == Process::Up { serves: true }
    }

    /// Number of processes that were started.
    pub(crate) fn boots(&self) -> u64 {
        self.state.lock().boots
    }

    /// The node, while its process runs.
    pub(crate) fn server(&self) -> Option<Arc<Server>> {
        self.state.lock().server.upgrade()
    }

    /// Its disk.
    pub(crate) fn disk(&self) -> Arc<MemoryDisk> {
        Arc::clone(&self.state.lock().disk)
    }

    /// Highest number of tasks that a process of it had at a time.
    pub(crate) fn most_tasks(&self) -> usize {
        self.state.lock().most_tasks
    }

    /// The journal's newest segment as it was when a process last opened it.
    pub(crate) fn known_segment(&self) -> Option<Segment> {
        self.state.lock().known_segment.clone()
    }

    /// Tasks of its process, for a node with this number of peers and of logs with retention.
    pub(crate) fn tasks(&self, peers: u64, retention_logs: u64) -> Tasks {
        let changing = self.server().map_or(0, |server| server.node().changing_count() as u64);
        let mut state = self.state.lock();
        let alive = state.tasks.as_ref().map_or(0, tokio::runtime::RuntimeMetrics::num_alive_tasks);
        state.most_tasks = state.most_tasks.max(alive);
        // With a relay, its tasks cannot be told apart from the node's own.
        let alive = if self.host.message_faults.is_some() { 0 } else { alive };
        Tasks {
            alive: alive as u64,
            peers,
            retention_logs,
            changing,
            calls: 0,
            is_secured: self.host.identity.is_some(),
        }
    }

    /// Replaces its disk. No process may be running.
    pub(crate) fn set_disk(&self, disk: MemoryDisk) {
        let mut state = self.state.lock();
        assert_eq!(state.process, Process::Down, "a disk is changed while nothing runs");
        if disk.list_files().is_empty() {
            self.medium.clear();
        } else {
            self.medium.distrust();
        }
        state.disk = Arc::new(disk);
        state.known_segment = None;
    }

    /// A copy of its key-value store, as a crash could leave it.
    pub(crate) fn copy_metadata(&self, seed: u64) -> MemoryKv {
        self.state.lock().kv.copy(seed)
    }

    /// Removes its key-value store. No process may be running.
    pub(crate) fn lose_metadata(&self) {
        let mut state = self.state.lock();
        assert_eq!(state.process, Process::Down, "metadata is lost while nothing runs");
        state.kv = Arc::new(MemoryKv::new());
    }

    /// Requests an orderly shutdown of its process.
    pub(crate) fn ask_to_end(&self) {
        self.shut_down.notify_one();
    }

    /// Requests that its process transfers its leaderships.
    pub(crate) fn ask_to_hand_over(&self) {
        self.hand_over.notify_one();
    }

    /// Fences its process: no operation reaches the disk any more. The disk is left in the state
    /// that `how` implies, with random parts from `draw`.
    pub(crate) fn fence(&self, at: Duration, how: Stop, draw: u64) {
        let mut state = self.state.lock();
        let disk = match how {
            // A machine is started again if its process gave up because of the disk.
            Stop::PowerLost | Stop::Failed => state.disk.restore(draw),
            Stop::Killed | Stop::ShutDown => state.disk.kill(draw),
        };
        if matches!(how, Stop::PowerLost | Stop::Failed) {
            self.medium.on_stable(at, &disk, None);
        }
        let why = match &state.process {
            Process::Ended { why, .. } => Some(why.clone()),
            Process::Down | Process::Up { .. } => None,
        };
        state.disk = Arc::new(disk);
        state.kv = Arc::new(state.kv.lose_unflushed(draw));
        state.process = Process::Down;
        state.server = Weak::new();
        state.tasks = None;
        drop(state);
        self.behaviour.process_ended();
        self.host.pause.process_ended();
        self.recorder.event(at, EventKind::Stopped { node: self.number, how, why });
    }

    fn simulated_disk(&self, disk: Arc<MemoryDisk>) -> SimulatedDisk {
        SimulatedDisk::new(disk, Arc::clone(&self.behaviour), Arc::clone(&self.host.pause), Arc::clone(&self.medium))
    }

    /// Runs one process from its start to its end.
    async fn run(self: Arc<Self>) {
        let (disk, kv) = {
            let mut state = self.state.lock();
            state.boots += 1;
            state.process = Process::Up { serves: false };
            state.tasks = Some(tokio::runtime::Handle::current().metrics());
            (Arc::clone(&state.disk), Arc::clone(&state.kv))
        };
        self.recorder.event(now(), EventKind::Started { node: self.number, boot: self.boots() });
        self.host.cpu.begin_process();
        points::come_from(Origin::Node(self.number));
        let known_segment = segments::written(&disk).pop();
        self.metadata.rule(&kv);
        let outside = NodeEnvironment {
            environment: self.host.environment(),
            disk: Arc::new(self.simulated_disk(disk)) as Arc<dyn Disk>,
            kv: Arc::new(move || Ok(Arc::clone(&kv) as Arc<dyn Kv>)),
            // Not measured: the process of the run is not that of the node.
            cpu_micros: Arc::new(|| 0),
            max_descriptors: None,
            store: self.objects.as_ref().map(|objects| objects.store_of(self.host.environment())),
            log_filter: None,
        };
        let server = match Server::start(self.config.clone(), outside).await {
            Ok(server) => Arc::new(server),
            Err(error) => return self.ended(Stop::Failed, error.to_string()),
        };
        {
            let mut state = self.state.lock();
            state.server = Arc::downgrade(&server);
            state.known_segment = known_segment;
        }
        let ready = async {
            if server.ready().await.is_ok() && self.becomes_ready() {
                self.recorder.event(now(), EventKind::Serves { node: self.number });
            }
            loop {
                self.hand_over.notified().await;
                server.node().leadership().hand_over().await;
            }
        };
        tokio::select! {
            biased;
            failure = server.failed() => self.ended(Stop::Failed, failure.reason),
            () = self.shut_down.notified() => {
                server.shutdown().await;
                self.ended(Stop::ShutDown, "asked to".to_owned());
            }
            () = ready => {}
        }
    }

    /// Records that the node serves. Returns false if the process was fenced meanwhile.
    fn becomes_ready(&self) -> bool {
        let mut state = self.state.lock();
        let up = matches!(state.process, Process::Up { .. });
        if up {
            state.process = Process::Up { serves: true };
        }
        up
    }

    fn ended(&self, how: Stop, why: String) {
        let mut state = self.state.lock();
        // A fenced process was killed, whatever its last instructions report.
        if matches!(state.process, Process::Up { .. }) {
            state.process = Process::Ended { how, why };
        }
    }
}

/// All nodes, the network between them, and the hosts of clients.
pub(crate) struct Cluster<'a> {
    pub(crate) sim: turmoil::Sim<'a>,
    pub(crate) nodes: BTreeMap<u64, Arc<Node>>,
    pub(crate) links: Links,
    pub(crate) random: Arc<SeededRandom>,
    pub(crate) rules: Arc<Mutex<Rules>>,
    pub(crate) suspensions: Arc<Suspensions>,
    /// Second processes by node number. Empty if no fault of the scenario starts them.
    second_processes: BTreeMap<u64, Arc<SecondProcess>>,
    /// `None` if no fault of the scenario starts it.
    pub(crate) recovered_copy: Option<Arc<RecoveredCopy>>,
    seed: u64,
    /// Hosts of the clients, by [`client_number`].
    clients: BTreeMap<u64, Host>,
    /// Target of each address for clients.
    passed: Arc<PassedAddresses>,
    /// Identity of the administrator, which clients use; `None` without TLS.
    pub(crate) admin: Option<Identity>,
}

impl Cluster<'_> {
    /// Creates the nodes of `scenario`. They start with the first step.
    pub(crate) fn new(scenario: &Scenario, recorder: &Recorder) -> Result<Self, ConfigError> {
        let objects = scenario.has_archive().then(Arc::default);
        let tick = Duration::from_millis(scenario.timing.tick_ms);
        let mut sim = turmoil::Builder::new()
            .rng_seed(scenario.seed)
            .epoch(SystemTime::UNIX_EPOCH)
            .enable_random_order()
            .tcp_capacity(TCP_CAPACITY)
            .tick_duration(tick)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(scenario.timing.latency_ms))
            // The phases of a run have limits of their own.
            .simulation_duration(Duration::MAX)
            .build();
        let suspensions: Arc<Suspensions> = Arc::default();
        // For nodes only. Connections of clients stay unanswered, which is harder for them.
        let closed: Arc<ClosedPorts> = Arc::default();
        let certificates: Option<Arc<Certificates>> = scenario.secured.then(Arc::default);
        let rules = Arc::new(Mutex::new(Rules::new(tick, scenario.uses_kafka())));
        let mut nodes = BTreeMap::new();
        for number in 1..=scenario.nodes {
            let message_faults =
                scenario.has_relays().then(|| MessageFaults::new(scenario.seed, number, recorder.clone()));
            let host = Host {
                message_faults,
                identity: certificates.as_ref().map(|it| it.for_host(&host_name(number), number)),
                closed: Arc::clone(&closed),
                suspensions: Arc::clone(&suspensions),
                ..Host::new(scenario.seed, number)
            };
            let node = Arc::new(Node {
                number,
                behaviour: DiskBehaviour::new(Arc::clone(&host.random), scenario.timing.disk_us),
                metadata: KvBehaviour::new(SeededRandom::new(scenario.seed, METADATA + number)),
                host,
                medium: Medium::new(number, &rules, recorder),
                config: node_config(scenario, number)?,
                recorder: recorder.clone(),
                objects: objects.clone(),
                state: Mutex::new(NodeState {
                    disk: Arc::new(MemoryDisk::new(scenario.seed ^ number)),
                    kv: Arc::new(MemoryKv::new()),
                    boots: 0,
                    process: Process::Up { serves: false },
                    server: Weak::new(),
                    tasks: None,
                    most_tasks: 0,
                    known_segment: None,
                }),
                shut_down: Notify::new(),
                hand_over: Notify::new(),
            });
            let software = Arc::clone(&node);
            sim.host(host_name(number), move || {
                let node = Arc::clone(&software);
                let life = Pausable::new(Arc::clone(&node.host.pause), Box::pin(node.run()));
                async move {
                    life.await;
                    // The process has ended; the run takes the host down.
                    std::future::pending().await
                }
            });
            nodes.insert(number, node);
        }
        if scenario.has_another_cluster() {
            add_other_cluster(&mut sim, scenario, &suspensions, certificates.as_ref())?;
        }
        let second_processes = match scenario.has_second_processes() {
            true => second_process::add(&mut sim, scenario, recorder, &rules, &suspensions, certificates.as_ref()),
            false => BTreeMap::new(),
        };
        let links = Links::new(nodes.keys().map(|number| host_name(*number)));
        let random = Arc::new(SeededRandom::new(scenario.seed, RUN));
        let (seed, clients, passed) = (scenario.seed, BTreeMap::new(), Arc::default());
        let admin = certificates.map(|certificates| {
            let holder = certificates.issue(Subject::User(UserName::admin()), None);
            Identity { certificates, holder }
        });
        let recovered_copy = recovered_copy::add(&mut sim, scenario, recorder, admin.as_ref())?;
        Ok(Self {
            sim,
            nodes,
            links,
            random,
            rules,
            suspensions,
            second_processes,
            recovered_copy,
            seed,
            clients,
            passed,
            admin,
        })
    }

    /// Adds a host for a client and returns its name. The host runs `work`, and begins again after
    /// a crash.
    pub(crate) fn add_client<F, Fut>(&mut self, work: F) -> String
    where
        F: Fn(Host) -> Fut + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        let number = self.clients.len() as u64;
        let name = client_host_name(number + 1);
        let host = Host {
            passed: Arc::clone(&self.passed),
            identity: self.admin.clone(),
            suspensions: Arc::clone(&self.suspensions),
            ..Host::new(self.seed, FIRST_CLIENT + number)
        };
        self.clients.insert(number + 1, host.clone());
        self.sim.host(name.clone(), move || {
            let work = work(host.clone());
            async move {
                work.await;
                std::future::pending().await
            }
        });
        self.links.add(&name);
        name
    }

    /// Pauses a client's process until [`Self::resume_client`], like [`Self::pause`].
    pub(crate) fn pause_client(&mut self, client: u64) {
        self.clients[&client].pause.begin();
        self.links.stop(&self.sim, &client_host_name(client));
    }

    /// Ends [`Self::pause_client`].
    pub(crate) fn resume_client(&mut self, client: u64) {
        self.links.release(&self.sim, &client_host_name(client));
        self.clients[&client].pause.end();
    }

    /// Returns true if a client is paused.
    pub(crate) fn is_client_paused(&self, client: u64) -> bool {
        self.clients[&client].pause.is_on()
    }

    /// Kills a client and starts it again. A pause continues, and holds the new process.
    pub(crate) fn bounce_client(&mut self, name: &str) {
        self.sim.crash(name);
        self.sim.bounce(name);
    }

    /// Directs clients that connect to the address of `node` to the other cluster, or to that node
    /// again. Resets their connections.
    pub(crate) fn pass_address(&self, node: u64, passed: bool) {
        self.passed.set(address(node), passed);
        self.clients.values().for_each(|host| host.resets.reset_all());
    }

    /// Random number that follows from the run's seed.
    pub(crate) fn draw(&self) -> u64 {
        self.random.next()
    }

    /// The simulated time since the run began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Ends a node's process at once.
    pub(crate) fn stop(&mut self, number: u64, how: Stop) {
        let draw = self.draw();
        self.nodes[&number].fence(self.elapsed(), how, draw);
        self.take_down(number, how);
    }

    /// Takes down the host of a node that was fenced.
    pub(crate) fn take_down(&mut self, number: u64, how: Stop) {
        let name = host_name(number);
        if how == Stop::PowerLost {
            // A machine without power sends nothing more.
            self.links.unplug(&self.sim, &name);
        } else {
            self.nodes[&number].host.closed.addresses().insert(address(number));
        }
        self.sim.crash(name.as_str());
        // A process that has ended is not paused any more.
        self.links.release(&self.sim, &name);
        // Restores links that were cut when the process was fenced in the middle of its work.
        self.links.restore(&self.sim, &name);
    }

    /// Starts a process on a node that has none.
    pub(crate) fn start(&mut self, number: u64) {
        let name = host_name(number);
        self.nodes[&number].host.closed.addresses().remove(&address(number));
        self.links.plug(&self.sim, &name);
        self.sim.bounce(name.as_str());
    }

    /// Pauses a node's process until [`Self::resume`]: none of its tasks runs, and it receives no
    /// messages. (HTTP's own tasks may run meanwhile, but nothing of that leaves the node.)
    pub(crate) fn pause(&mut self, number: u64) {
        self.nodes[&number].host.pause.begin();
        self.links.stop(&self.sim, &host_name(number));
    }

    /// Ends [`Self::pause`].
    pub(crate) fn resume(&mut self, number: u64) {
        self.links.release(&self.sim, &host_name(number));
        self.nodes[&number].host.pause.end();
    }

    /// Suspends all machines for `length`: nothing runs, but clocks advance.
    pub(crate) fn suspend(&self, length: Duration) {
        self.suspensions.add(self.elapsed(), length);
    }

    /// Addresses of all nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|number| address(*number)).collect()
    }
}

/// Adds a cluster of one node, which has logs of the same names as the run's own. No fault affects
/// it. It has the same CA, so that only its id tells it apart.
fn add_other_cluster(
    sim: &mut turmoil::Sim<'_>,
    scenario: &Scenario,
    suspensions: &Arc<Suspensions>,
    certificates: Option<&Arc<Certificates>>,
) -> Result<(), ConfigError> {
    let peers = [(NodeId::new(1), OTHER_ADDRESS.to_owned())].into();
    let config = with_settings(Draft::new().node(1).peers(peers), scenario)?;
    let names: Vec<String> = scenario.logs.iter().map(|log| log.name.clone()).collect();
    let identity = certificates.map(|it| it.for_host(OTHER_HOST, 1));
    let host = Host { suspensions: Arc::clone(suspensions), identity, ..Host::new(scenario.seed, OTHER) };
    let seed = scenario.seed ^ OTHER;
    sim.host(OTHER_HOST, move || {
        let (config, names, environment) = (config.clone(), names.clone(), host.environment());
        async move {
            let kv: Arc<dyn Kv> = Arc::new(MemoryKv::new());
            let outside = NodeEnvironment {
                environment: environment.clone(),
                disk: Arc::new(MemoryDisk::new(seed)),
                kv: Arc::new(move || Ok(Arc::clone(&kv))),
                cpu_micros: Arc::new(|| 0),
                log_filter: None,
                max_descriptors: None,
                store: None,
            };
            let server = Server::start(config, outside).await.expect("nothing keeps it from starting");
            server.ready().await.expect("nothing keeps it from its cluster");
            for name in names {
                let name = name.parse().expect("a good name");
                while server.node().create_log(&name, v1::LogConfig::default()).await.is_err() {
                    environment.clock.sleep(Duration::from_millis(50)).await;
                }
            }
            std::future::pending().await
        }
    });
    Ok(())
}

fn address(node: u64) -> String {
    format!("{}:{PORT}", host_name(node))
}

/// The configuration of a node of `scenario`.
pub(crate) fn node_config(scenario: &Scenario, node: u64) -> Result<ServerConfig, ConfigError> {
    let peers = (1..=scenario.nodes).map(|number| (NodeId::new(number), address(number))).collect();
    let zone = node.checked_rem(scenario.zones).map(|zone| format!("zone-{zone}"));
    let draft = zone.into_iter().fold(Draft::new().node(node).peers(peers), Draft::zone);
    with_settings(if scenario.uses_kafka() { draft.kafka(kafka_address(node)) } else { draft }, scenario)
}

fn with_settings(draft: Draft, scenario: &Scenario) -> Result<ServerConfig, ConfigError> {
    // No simulated cluster grows from one node, so a node that is alone need not wait for callers.
    let draft = draft.set("raft.founding_delay_ms", 0)?;
    // No client asks for it, and each start would decode all descriptors.
    let draft = draft.set("server.reflection", 0)?;
    scenario.settings.iter().try_fold(draft, |draft, (key, value)| draft.set(key, *value))?.validate()
}
