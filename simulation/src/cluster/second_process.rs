//! Second processes: each is started under the number of a node that has a process, on a host of
//! its own and with an empty disk.
//!
//! ```text
//!   start ─▶ requests to join the cluster ─┬▶ refused: ends
//!                                          └▶ joined: replaces the node
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_server::config::{Draft, ServerConfig};
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Kv, MemoryDisk, MemoryKv};

use super::{Cluster, PORT, address, with_settings};
use crate::checkers::rules::Rules;
use crate::environment::Host;
use crate::environment::clock::{Suspensions, now};
use crate::environment::disk::{DiskBehaviour, SimulatedDisk};
use crate::environment::medium::Medium;
use crate::environment::tls::Certificates;
use crate::points::{self, Origin};
use crate::recorder::Recorder;
use crate::scenario::Scenario;

/// First random stream of second processes, after all others.
const FIRST: u64 = 1 << 36;

/// The host of a node's second process.
pub(super) struct SecondProcess {
    host: Host,
    medium: Arc<Medium>,
    recorder: Recorder,
    /// Configuration of the next process. None starts without it.
    next: Mutex<Option<Start>>,
    /// True if the running process has become a node of the cluster.
    has_joined: AtomicBool,
}

struct Start {
    config: ServerConfig,
    /// Seed of the empty disk.
    disk: u64,
}

/// Adds a host for a second process of each node. Nothing runs on it yet.
pub(super) fn add(
    sim: &mut turmoil::Sim<'_>,
    scenario: &Scenario,
    recorder: &Recorder,
    rules: &Arc<Mutex<Rules>>,
    suspensions: &Arc<Suspensions>,
    certificates: Option<&Arc<Certificates>>,
) -> BTreeMap<u64, Arc<SecondProcess>> {
    let add = |number: u64| {
        let identity = certificates.map(|certificates| certificates.for_host(&host_name(number), number));
        let host = Host { suspensions: Arc::clone(suspensions), identity, ..Host::new(scenario.seed, FIRST + number) };
        let second = Arc::new(SecondProcess {
            host,
            medium: Medium::new(number, rules, recorder),
            recorder: recorder.clone(),
            next: Mutex::new(None),
            has_joined: AtomicBool::new(false),
        });
        let software = Arc::clone(&second);
        sim.host(host_name(number), move || {
            let second = Arc::clone(&software);
            async move {
                second.run().await;
                std::future::pending().await
            }
        });
        (number, second)
    };
    (1..=scenario.nodes).map(add).collect()
}

impl SecondProcess {
    /// Runs one process from its start to its end.
    async fn run(&self) {
        let start = self.next.lock().take();
        let Some(Start { config, disk }) = start else { return };
        points::come_from(Origin::SecondProcess);
        self.medium.clear();
        let disk = Arc::new(MemoryDisk::new(disk));
        let fast = DiskBehaviour::new(Arc::clone(&self.host.random), (20, 200));
        let kv: Arc<dyn Kv> = Arc::new(MemoryKv::new());
        let outside = NodeEnvironment {
            environment: self.host.environment(),
            disk: Arc::new(SimulatedDisk::new(disk, fast, Arc::clone(&self.host.pause), Arc::clone(&self.medium))),
            kv: Arc::new(move || Ok(Arc::clone(&kv))),
            cpu_micros: Arc::new(|| 0),
            max_descriptors: None,
            version: None,
            store: None,
            log_filter: None,
        };
        let server = Server::start(config, outside).await.expect("nothing keeps it from starting");
        if server.ready().await.is_err() {
            return self.recorder.mark(now(), "second-process-refused");
        }
        self.recorder.mark(now(), "second-process-joined");
        self.has_joined.store(true, Ordering::Relaxed);
        server.failed().await;
    }
}

/// Addresses of second processes in their own configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    /// Addresses of their own.
    Elsewhere,
    /// Addresses of the nodes: the configuration was copied.
    InPlace,
}

impl Cluster<'_> {
    /// Starts second processes under the numbers of `nodes`. Their configuration has the nodes
    /// `known` and each other.
    pub(crate) fn start_second(&mut self, scenario: &Scenario, nodes: &[u64], known: &[u64], listed: Listed) {
        let at = |node: u64| match listed {
            Listed::Elsewhere => format!("{}:{PORT}", host_name(node)),
            Listed::InPlace => address(node),
        };
        let others = known.iter().map(|node| (NodeId::new(*node), address(*node)));
        let peers: BTreeMap<NodeId, String> =
            nodes.iter().map(|node| (NodeId::new(*node), at(*node))).chain(others).collect();
        for node in nodes {
            let config = with_settings(Draft::new().node(*node).peers(peers.clone()), scenario);
            let config = config.expect("the settings are those of the nodes");
            let start = Start { config, disk: self.draw() };
            *self.second_processes[node].next.lock() = Some(start);
            self.sim.bounce(host_name(*node).as_str());
        }
    }

    /// Ends the second process under the number of `node`. Returns true if it had joined the cluster.
    pub(crate) fn end_second(&mut self, node: u64) -> bool {
        self.sim.crash(host_name(node).as_str());
        self.second_processes[&node].has_joined.swap(false, Ordering::Relaxed)
    }
}

fn host_name(node: u64) -> String {
    format!("second-{node}")
}
