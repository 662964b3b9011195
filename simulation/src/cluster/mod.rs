//! The nodes of a run: they are started, killed, cut off from power, and started again.

mod node;
mod operator;
mod recovered_copy;
mod rollback;
mod second_process;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quipu_protocol::access::Subject;
use quipu_protocol::environment::{Environment, Random};
use quipu_protocol::{NodeId, UserName, v1};
use quipu_server::config::{ConfigError, Draft, ServerConfig};
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Disk, Kv, MemoryDisk, MemoryKv};

use self::second_process::SecondProcess;
use crate::checkers::rules::Rules;
use crate::environment::Host;
use crate::environment::clock::Suspensions;
use crate::environment::network::{ClosedPorts, PassedAddresses};
use crate::environment::pause::Pausable;
use crate::environment::random::SeededRandom;
use crate::environment::relay::MessageFaults;
use crate::environment::tls::{Certificates, Identity};
use crate::event::Stop;
use crate::hosts::{OTHER_ADDRESS, client_host_name, host_name, kafka_address};
use crate::links::Links;
use crate::recorder::Recorder;
use crate::scenario::Scenario;

pub(crate) use self::node::{Node, Process};
pub(crate) use self::operator::UnknownField;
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
                levels: Arc::new(Mutex::new(scenario.releases().former)),
                identity: certificates.as_ref().map(|certificates| certificates.for_host(&host_name(number), number)),
                closed: Arc::clone(&closed),
                suspensions: Arc::clone(&suspensions),
                ..Host::new(scenario.seed, number)
            };
            let node = Arc::new(Node::new(number, host, scenario, recorder, &rules, objects.clone())?);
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
        if scenario.has_backups() {
            rollback::add(&mut sim, scenario, recorder)?;
        }
        let second_processes = if scenario.has_second_processes() {
            second_process::add(&mut sim, scenario, recorder, &rules, &suspensions, certificates.as_ref())
        } else {
            BTreeMap::new()
        };
        let links = Links::new(nodes.keys().map(|number| host_name(*number)));
        let random = Arc::new(SeededRandom::new(scenario.seed, RUN));
        let seed = scenario.seed;
        let clients = BTreeMap::new();
        let passed = Arc::default();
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
            ..Host::of_next_release(self.seed, FIRST_CLIENT + number)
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
        for host in self.clients.values() {
            host.resets.reset_all();
        }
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
    let identity = certificates.map(|certificates| certificates.for_host(OTHER_HOST, 1));
    let host = Host { suspensions: Arc::clone(suspensions), identity, ..Host::new(scenario.seed, OTHER) };
    let seed = scenario.seed ^ OTHER;
    sim.host(OTHER_HOST, move || {
        let config = config.clone();
        let names = names.clone();
        let environment = host.environment();
        async move {
            let outside = plain_surroundings(environment.clone(), Arc::new(MemoryDisk::new(seed)));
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

/// The surroundings of a node that is not part of the run's cluster. Its key-value store is empty and never fails, and it
/// has no object store.
fn plain_surroundings(environment: Environment, disk: Arc<dyn Disk>) -> NodeEnvironment {
    let kv: Arc<dyn Kv> = Arc::new(MemoryKv::new());
    NodeEnvironment {
        environment,
        disk,
        kv: Arc::new(move || Ok(Arc::clone(&kv))),
        cpu_micros: Arc::new(|| 0),
        log_filter: None,
        max_descriptors: None,
        version: None,
        store: None,
    }
}

fn address(node: u64) -> String {
    format!("{}:{PORT}", host_name(node))
}

/// The configuration of a node of `scenario`.
pub(crate) fn node_config(scenario: &Scenario, node: u64) -> Result<ServerConfig, ConfigError> {
    let peers = (1..=scenario.nodes).map(|number| (NodeId::new(number), address(number))).collect();
    let zone = node.checked_rem(scenario.zones).map(crate::hosts::zone_name);
    let draft = zone.into_iter().fold(Draft::new().node(node).peers(peers), Draft::zone);
    with_settings(if scenario.uses_kafka() { draft.kafka(kafka_address(node)) } else { draft }, scenario)
}

fn with_settings(draft: Draft, scenario: &Scenario) -> Result<ServerConfig, ConfigError> {
    // No simulated cluster grows from one node, so a node that is alone need not wait for callers.
    let draft = draft.set("raft.founding_delay_ms", 0)?;
    // No client asks for it, and each start would decode all descriptors.
    let draft = draft.set("server.reflection", 0)?;
    let draft = draft.set("raft.relay_connections", scenario.relays_connections().into())?;
    scenario.settings.iter().try_fold(draft, |draft, (key, value)| draft.set(key, *value))?.validate()
}
