//! One node of a run, and the lives of its processes.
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

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::SupportedLevels;
use quipu_server::config::{ConfigError, ServerConfig};
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Disk, Kv, MemoryDisk, MemoryKv};
use tokio::sync::Notify;

use super::node_config;
use super::operator::Operator;
use crate::checkers::always::Tasks;
use crate::checkers::rules::Rules;
use crate::environment::Host;
use crate::environment::bucket::Objects;
use crate::environment::clock::now;
use crate::environment::disk::{DiskBehaviour, SimulatedDisk};
use crate::environment::kv::KvBehaviour;
use crate::environment::medium::Medium;
use crate::environment::random::SeededRandom;
use crate::event::{EventKind, Stop};
use crate::points::{self, Origin};
use crate::recorder::Recorder;
use crate::scenario::{Releases, Scenario};
use crate::segments::{self, Segment};

/// Random streams of the nodes' key-value stores.
const METADATA: u64 = 1 << 35;

/// A node: its host, its disk, and the process on it.
pub(crate) struct Node {
    pub(crate) number: u64,
    pub(crate) host: Host,
    pub(crate) behaviour: Arc<DiskBehaviour>,
    pub(crate) metadata: Arc<KvBehaviour>,
    pub(crate) medium: Arc<Medium>,
    pub(crate) operator: Operator,
    releases: Releases,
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
    /// The levels of the build that its last process has run.
    build: SupportedLevels,
    /// True if its last process has begun an orderly shutdown.
    is_shutting_down: bool,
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
    pub(super) fn new(
        number: u64,
        host: Host,
        scenario: &Scenario,
        recorder: &Recorder,
        rules: &Arc<Mutex<Rules>>,
        objects: Option<Arc<Objects>>,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            number,
            behaviour: DiskBehaviour::new(Arc::clone(&host.random), scenario.timing.disk_us),
            metadata: KvBehaviour::new(SeededRandom::new(scenario.seed, METADATA + number)),
            host,
            medium: Medium::new(number, rules, recorder),
            operator: Operator::default(),
            releases: scenario.releases(),
            config: node_config(scenario, number)?,
            recorder: recorder.clone(),
            objects,
            state: Mutex::new(NodeState {
                disk: Arc::new(MemoryDisk::new(scenario.seed ^ number)),
                kv: Arc::new(MemoryKv::new()),
                boots: 0,
                process: Process::Up { serves: false },
                build: scenario.releases().former,
                is_shutting_down: false,
                server: Weak::new(),
                tasks: None,
                most_tasks: 0,
                known_segment: None,
            }),
            shut_down: Notify::new(),
            hand_over: Notify::new(),
        })
    }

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

    /// Returns true if its last process has begun an orderly shutdown.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.state.lock().is_shutting_down
    }

    /// Returns true if its last process has run the build of the next release.
    pub(crate) fn ran_next_release(&self) -> bool {
        self.state.lock().build == self.releases.next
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
            route_searches: self.host.running_tasks.count("route-search"),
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
    pub(super) async fn run(self: Arc<Self>) {
        let (disk, kv) = {
            let mut state = self.state.lock();
            state.boots += 1;
            state.build = *self.host.levels.lock();
            state.is_shutting_down = false;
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
            version: None,
            store: self
                .objects
                .as_ref()
                .map(|objects| objects.store_of_node(self.config.node(), self.host.environment())),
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
                self.state.lock().is_shutting_down = true;
                server.shutdown().await;
                self.ended(Stop::ShutDown, "asked to".to_owned());
            }
            () = ready => {}
            () = self.operator.serve(server.node(), self.releases.next.max, &self.recorder) => {}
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
