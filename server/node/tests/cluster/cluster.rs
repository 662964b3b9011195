//! A cluster of nodes in this process, with disks and a network in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quipu_fakes::{Freezer, MemoryNetwork, TestClock};
use quipu_node::{NodeConfig, RaftNode};
use quipu_node::{NodeStartError, Recovered, RecoveryError, RecoveryMode, recover};
use quipu_protocol::batch::{BatchBuilder, Compression, Record};
use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::v1::{self, NodeStatus};
use quipu_protocol::{LogName, NodeId, Offset, OffsetRange, ReplicaId, SupportedLevels, Timestamp, transport};
use quipu_raft::GroupOptions;
use quipu_raft::group::{GroupStatus, Role};
use quipu_state::LogReplica;
use quipu_storage::journal::JournalConfig;
use quipu_storage::{Disk, Kv, MemoryDisk, MemoryKv};

use crate::failing_kv::FailingKv;

/// Longest wait for an event, even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The nodes 1, 2, … of a cluster, running or not.
pub(crate) struct Cluster {
    /// The network. The machine of each node is named after its [`address`].
    pub(crate) wires: MemoryNetwork,
    /// Environment of the test itself. Its clock is always right.
    pub(crate) environment: Environment,
    clock: Arc<TestClock>,
    nodes: BTreeMap<u64, Node>,
    segment_bytes: u64,
    tail_cache_bytes: u64,
    scrub_interval: Duration,
    space_check_interval: Duration,
    group: GroupOptions,
    sleep_after: Option<Duration>,
    relays_connections: bool,
    background_wake_ups: usize,
}

struct Node {
    /// Number with which it is started.
    number: u64,
    /// The levels of the build with which it is started.
    levels: SupportedLevels,
    clock: Arc<TestClock>,
    tasks: Arc<Freezer>,
    disk: Arc<MemoryDisk>,
    kv: Arc<MemoryKv>,
    keeps_states: Arc<AtomicBool>,
    hides_states: Arc<AtomicBool>,
    running: Option<Running>,
}

struct Running {
    node: RaftNode,
    _server: Task,
}

pub(crate) fn address(node: u64) -> String {
    format!("node-{node}:7001")
}

impl Node {
    fn new(number: u64, environment: &Environment, clock: &TestClock) -> Self {
        let disk = new_disk(environment);
        let clock = Arc::new(clock.for_another_machine());
        let kv = Arc::new(MemoryKv::new());
        let (keeps_states, hides_states) = (Arc::default(), Arc::default());
        let tasks = Arc::new(Freezer::new(Arc::clone(&environment.tasks)));
        Self {
            number,
            levels: SupportedLevels::RELEASED,
            clock,
            tasks,
            disk,
            kv,
            keeps_states,
            hides_states,
            running: None,
        }
    }
}

impl Cluster {
    /// Low, so that a few logs fill the queue.
    pub(crate) const BACKGROUND_WAKE_UPS: usize = 4;

    /// Nodes with empty disks, none of them running.
    pub(crate) fn new(nodes: u64) -> Self {
        Self::in_environment(nodes, quipu_sdk::system::environment())
    }

    /// Nodes with empty disks, for a test that pauses tokio's clock. Time then passes only while all nodes are idle.
    ///
    /// The heartbeats of hundreds of replicas can be more than one thread of a busy machine sends in real time.
    pub(crate) fn on_paused_clock(nodes: u64) -> Self {
        Self::in_environment(nodes, quipu_fakes::environment(1))
    }

    /// Takes the tasks, the random numbers and the time of day from `base`.
    fn in_environment(nodes: u64, base: Environment) -> Self {
        let wires = MemoryNetwork::default();
        let clock = Arc::new(TestClock::running().starting_at(base.clock.wall()));
        let environment = Environment { clock: clock.clone(), network: Arc::new(wires.clone()), ..base };
        Self {
            wires,
            nodes: (1..=nodes).map(|id| (id, Node::new(id, &environment, &clock))).collect(),
            environment,
            clock,
            segment_bytes: 4 << 20,
            tail_cache_bytes: JournalConfig::default().tail_cache_bytes,
            scrub_interval: Duration::from_secs(3600),
            space_check_interval: Duration::from_secs(1),
            group: GroupOptions::default(),
            sleep_after: Some(NodeConfig::SLEEP_AFTER),
            relays_connections: true,
            background_wake_ups: Self::BACKGROUND_WAKE_UPS,
        }
    }

    /// Sets the size of the journals' segments. An entry can be nearly as large.
    pub(crate) fn with_segments_of(mut self, bytes: u64) -> Self {
        self.segment_bytes = bytes;
        self
    }

    /// Disables the cache of the journals, so that records are read from the disks.
    pub(crate) fn without_cache(mut self) -> Self {
        self.tail_cache_bytes = 0;
        self
    }

    /// Sets the interval at which sealed segments are read.
    pub(crate) fn scrubbed_every(mut self, interval: Duration) -> Self {
        self.scrub_interval = interval;
        self
    }

    /// Sets the interval at which nodes check their free space.
    pub(crate) fn with_space_checked_every(mut self, interval: Duration) -> Self {
        self.space_check_interval = interval;
        self
    }

    /// Sets the time after which idle logs sleep; `None` keeps them awake.
    pub(crate) fn sleeping_after(mut self, idle: Option<Duration>) -> Self {
        self.sleep_after = idle;
        self
    }

    /// Keeps two nodes apart while their link is cut.
    pub(crate) fn without_relays(mut self) -> Self {
        self.relays_connections = false;
        self
    }

    /// Lets each node wake as many logs at a time as a real one does.
    pub(crate) fn with_default_background_wake_ups(mut self) -> Self {
        self.background_wake_ups = NodeConfig::BACKGROUND_WAKE_UPS;
        self
    }

    /// Prevents elections while a leader runs, even on a busy machine. For tests of one
    /// particular leader.
    pub(crate) fn with_stable_leaders(mut self) -> Self {
        let (election_min, election_max) = (Duration::from_secs(10), Duration::from_secs(12));
        self.group = GroupOptions { election_min, election_max, ..self.group };
        self
    }

    /// Sets election timeouts that are longer than any test, for nodes that start from now on.
    pub(crate) fn without_election_timeouts(mut self) -> Self {
        self.group = GroupOptions { election_min: TIMEOUT * 10, election_max: TIMEOUT * 20, ..self.group };
        self
    }

    /// Starts all nodes, and waits until they are ready.
    pub(crate) async fn found(mut self) -> Self {
        self.start_all().await;
        self.all_ready().await;
        self
    }

    /// A cluster whose nodes are all ready.
    pub(crate) async fn founded(nodes: u64) -> Self {
        Self::new(nodes).found().await
    }

    /// Adds a node with an empty disk, which the other nodes were not configured with.
    pub(crate) async fn join(&mut self) -> u64 {
        let id = self.nodes.keys().last().map_or(1, |last| last + 1);
        self.nodes.insert(id, Node::new(id, &self.environment, &self.clock));
        self.start(id).await;
        self.ready(id).await;
        id
    }

    /// Adds another process with an address and an empty disk of its own, but with the number
    /// of `node`. Returns the id that the tests use for it.
    pub(crate) fn add_process_as(&mut self, node: u64) -> u64 {
        let id = self.nodes.keys().last().map_or(1, |last| last + 1);
        self.nodes.insert(id, Node::new(node, &self.environment, &self.clock));
        id
    }

    pub(crate) async fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id).await;
        }
    }

    pub(crate) async fn all_ready(&self) {
        for id in self.ids() {
            self.ready(id).await;
        }
    }

    pub(crate) async fn ready(&self, id: u64) {
        self.within("a node is ready", self.node(id).ready()).await.expect("the node can go on");
    }

    pub(crate) async fn start(&mut self, id: u64) {
        self.try_start(id).await.expect("the node starts");
    }

    /// Configuration of a node.
    fn config(&self, id: u64) -> NodeConfig {
        let number = NodeId::new(self.nodes[&id].number);
        let mut config = NodeConfig::new(number, address(id));
        let own = self.nodes.iter().filter(|(id, node)| **id == node.number);
        config.bootstrap.peers = own.map(|(id, _)| (NodeId::new(*id), address(*id))).collect();
        config.bootstrap.peers.insert(number, address(id));
        let (segment_bytes, tail_cache_bytes) = (self.segment_bytes, self.tail_cache_bytes);
        config.storage.journal = JournalConfig { segment_bytes, tail_cache_bytes, ..JournalConfig::default() };
        config.storage.scrub_interval = self.scrub_interval;
        config.storage.space_check_interval = self.space_check_interval;
        config.group = self.group.clone();
        config.bootstrap.relays_connections = self.relays_connections;
        config.sleep.after = self.sleep_after;
        config.sleep.background_wake_ups = self.background_wake_ups;
        config.bootstrap.kafka_endpoints =
            vec![v1::KafkaEndpoint { listener: "DEFAULT".to_owned(), address: format!("node-{id}:9092") }];
        config
    }

    /// Returns the environment of a node: its own clock and tasks, and the network as its machine sees it.
    fn environment_of(&self, id: u64) -> Environment {
        let clock = self.nodes[&id].clock.clone();
        let network = Arc::new(self.wires.on(&address(id)));
        let tasks = self.nodes[&id].tasks.clone();
        Environment { clock, tasks, network, levels: self.nodes[&id].levels, ..self.environment.clone() }
    }

    fn storage(&self, id: u64) -> (Arc<dyn Disk>, Arc<dyn Kv>) {
        let entry = &self.nodes[&id];
        let disk: Arc<dyn Disk> = Arc::clone(&entry.disk) as _;
        let kv = FailingKv {
            kv: Arc::clone(&entry.kv),
            keeps_states: Arc::clone(&entry.keeps_states),
            hides_states: Arc::clone(&entry.hides_states),
        };
        (disk, Arc::new(kv))
    }

    /// Recovers the cluster from the disk of one node, which must not be running.
    pub(crate) async fn recover_from(&mut self, id: u64) -> Result<Recovered, RecoveryError> {
        let (disk, kv) = self.storage(id);
        let environment = self.environment_of(id);
        self.wires.mend(&address(id));
        let recovered = recover(self.config(id), environment, disk, || Ok(kv), RecoveryMode::EvenIfIncomplete).await;
        // The process of the recovery has ended.
        self.kill(id);
        recovered
    }

    pub(crate) async fn try_start(&mut self, id: u64) -> Result<(), NodeStartError> {
        let environment = self.environment_of(id);
        self.wires.mend(&address(id));
        let (disk, kv) = self.storage(id);
        let node = RaftNode::start(self.config(id), environment.clone(), disk, || Ok(kv)).await?;
        let listener = environment.network.listen(&address(id)).await.expect("it listens");
        let service = node.peers_service();
        let server = environment.tasks.spawn(
            "server",
            Box::pin(async move {
                let server = tonic::transport::Server::builder().add_service(service);
                let _ = server.serve_with_incoming(transport::incoming(listener)).await;
            }),
        );
        self.nodes.get_mut(&id).expect("a node").running = Some(Running { node, _server: server });
        Ok(())
    }

    /// Gives the node a build with these `levels`, from its next start on.
    pub(crate) fn install(&mut self, id: u64, levels: SupportedLevels) {
        self.nodes.get_mut(&id).expect("a node").levels = levels;
    }

    /// Kills the node. Data that it has written stays.
    pub(crate) fn kill(&mut self, id: u64) {
        self.wires.cut(&address(id));
        let seed = self.environment.random.next();
        let node = self.nodes.get_mut(&id).expect("a node");
        node.disk = Arc::new(node.disk.kill(seed));
        node.kv = Arc::new(node.kv.lose_unflushed(seed));
        node.running = None;
    }

    /// Stops the node's process, as SIGSTOP does.
    pub(crate) fn freeze(&self, id: u64) {
        self.nodes[&id].tasks.freeze();
        self.wires.isolate(&address(id));
    }

    /// Continues the node's process after [`freeze`](Self::freeze).
    pub(crate) fn thaw(&self, id: u64) {
        self.wires.reconnect(&address(id));
        self.nodes[&id].tasks.thaw();
    }

    /// Kills the node if it runs, and gives it an empty disk.
    pub(crate) fn wipe(&mut self, id: u64) {
        if self.nodes[&id].running.is_some() {
            self.kill(id);
        }
        let disk = new_disk(&self.environment);
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.disk, node.kv) = (disk, Arc::new(MemoryKv::new()));
    }

    /// Confirms, through the node `via`, that the former disk of the waiting node `id` is lost.
    pub(crate) async fn confirm_lost_disk(&self, via: u64, id: u64) {
        let confirm = async |disk| self.node(via).confirm_disk_loss(NodeId::new(id), disk).await.ok();
        let waiting = self.eventually("the node waits for a confirmation", async || confirm(None).await).await;
        let disk = quipu_protocol::Incarnation::new(waiting.disk);
        self.eventually("the loss is confirmed", async || confirm(Some(disk)).await).await;
    }

    /// If `keeps`, the node's metadata store refuses to remove the states of replicas, so that
    /// their removal stops halfway.
    pub(crate) fn keep_removed_states(&self, id: u64, keeps: bool) {
        self.nodes[&id].keeps_states.store(keeps, Ordering::SeqCst);
    }

    /// If `hides`, the node's metadata store fails to read the states of replicas.
    pub(crate) fn hide_states(&self, id: u64, hides: bool) {
        self.nodes[&id].hides_states.store(hides, Ordering::SeqCst);
    }

    /// The node's disk as it is, to be put back later.
    pub(crate) fn image(&self, id: u64) -> (Arc<MemoryDisk>, Arc<MemoryKv>) {
        (Arc::clone(&self.nodes[&id].disk), Arc::clone(&self.nodes[&id].kv))
    }

    /// A copy of the node's disk as it is now, made while the node may be running.
    pub(crate) fn snapshot(&self, id: u64) -> (Arc<MemoryDisk>, Arc<MemoryKv>) {
        let seed = self.environment.random.next();
        (Arc::new(self.nodes[&id].disk.copy(seed)), Arc::new(MemoryKv::new()))
    }

    /// Puts another disk into a node that is not running.
    pub(crate) fn put_disk(&mut self, id: u64, (disk, kv): (Arc<MemoryDisk>, Arc<MemoryKv>)) {
        let node = self.nodes.get_mut(&id).expect("a node");
        assert!(node.running.is_none(), "node {id} is running");
        (node.disk, node.kv) = (disk, kv);
    }

    pub(crate) fn node(&self, id: u64) -> &RaftNode {
        &self.nodes[&id].running.as_ref().expect("the node runs").node
    }

    /// Sets how far the node's wall clock is ahead of the time; negative if it is behind.
    pub(crate) fn set_clock_off_by(&self, id: u64, milliseconds: i64) {
        self.nodes[&id].clock.set_skew_ms(milliseconds);
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (u64, &RaftNode)> {
        self.nodes.iter().filter_map(|(id, node)| Some((*id, &node.running.as_ref()?.node)))
    }

    /// Creates a log through the node.
    pub(crate) async fn create(&self, through: u64, name: &str, config: v1::LogConfig) -> v1::LogSummary {
        let name = log_name(name);
        let created = self.node(through).create_log(&name, config);
        self.within("a log is created", created)
            .await
            .expect("the log is created")
            .log
            .expect("the answer names the log")
    }

    /// Replicas of the log on the nodes that run.
    pub(crate) async fn replicas(&self, name: &str) -> Vec<(u64, LogReplica)> {
        let mut replicas = Vec::new();
        for (id, node) in self.running() {
            if let Ok(replica) = node.log(&log_name(name)).await {
                replicas.push((id, replica));
            }
        }
        replicas
    }

    /// The replica that leads the log.
    pub(crate) async fn leader(&self, name: &str) -> (u64, LogReplica) {
        self.eventually("the log has a leader", async || {
            let replicas = self.replicas(name).await;
            replicas.into_iter().find(|(_, replica)| replica.group().status().role == Role::Leader)
        })
        .await
    }

    /// Appends through the current leader, and retries until the append is acknowledged. A
    /// retry may append the value twice, so the caller has to use distinct values.
    pub(crate) async fn append(&self, name: &str, value: &str) -> OffsetRange {
        let batch = batch(&[value.as_bytes()]);
        self.eventually("an append is acknowledged", async || {
            let (_, leader) = self.leader(name).await;
            let appended = self.environment.clock.timeout(Duration::from_secs(5), leader.append(batch.clone())).await;
            appended.ok()?.ok().map(|appended| appended.range)
        })
        .await
    }

    /// Leaves no space on the node's disk, and sends commands to a log until the node's replica has
    /// stopped for that reason: it would refuse records in time. Then appends, and returns the log's end.
    pub(crate) async fn fill_disk(&self, node: u64, log: &str) -> Offset {
        self.append(log, "before").await;
        let disk = &self.nodes[&node].disk;
        disk.limit_bytes(Some(disk.size()));
        let mut commands = 0;
        while self.node(node).failed_replicas().is_empty() {
            commands += 1;
            assert!(commands < 2_000, "the node takes more than it has room for");
            let (_, leader) = self.leader(log).await;
            // It may have handed over its leadership.
            let _ = self.within("a release", leader.release_hold("x".repeat(100_000), 0)).await;
        }
        let failed = self.node(node).failed_replicas();
        assert!(failed[0].reason.contains("no space") && !failed[0].damaged, "{failed:?}");
        self.append(log, "after").await.end()
    }

    /// Waits until the node's replica of a log has everything up to `end`. The replica need not
    /// run yet.
    pub(crate) async fn catches_up(&self, node: u64, log: &str, end: Offset) {
        self.eventually("a replica has everything", async || {
            let replica = self.node(node).log(&log_name(log)).await.ok()?;
            (replica.range().end() >= end).then_some(())
        })
        .await;
    }

    /// Waits until the replica has everything up to `end`, and returns all values that it can
    /// read.
    pub(crate) async fn read_all(&self, replica: &LogReplica, end: Offset) -> Vec<String> {
        if end > Offset::ZERO {
            let last = Offset::new(end.get() - 1);
            self.within("a replica has everything", replica.wait_past(last)).await.expect("it goes on");
        }
        let mut values = Vec::new();
        let mut next = Offset::ZERO;
        while next < end {
            let chunk = replica.read(next, 1 << 20).await.expect("readable");
            values.extend(chunk.batches.into_iter().flat_map(|batch| self::values(&batch.into_bytes())));
            next = chunk.next;
        }
        values
    }

    /// Waits until `look` returns something.
    pub(crate) async fn eventually<T>(&self, what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
        let clock = &self.environment.clock;
        let deadline = clock.monotonic() + TIMEOUT;
        loop {
            if let Some(found) = look().await {
                return found;
            }
            assert!(clock.monotonic() < deadline, "{what}: not within {TIMEOUT:?}");
            clock.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn within<F: Future>(&self, what: &str, future: F) -> F::Output {
        match self.environment.clock.timeout(TIMEOUT, future).await {
            Ok(output) => output,
            Err(_) => panic!("{what}: not within {TIMEOUT:?}"),
        }
    }
}

/// Voters of a group; `None` during a change of its membership.
pub(crate) fn settled_voters(status: &GroupStatus) -> Option<BTreeSet<ReplicaId>> {
    let settled = status.membership_committed && !status.membership.is_joint();
    settled.then(|| status.membership.voters.last().cloned()).flatten()
}

/// True if the node answers, and has no absent replica.
pub(crate) fn is_up(node: &NodeStatus) -> bool {
    node.absent_replicas.as_ref().is_some_and(|absent| absent.count == 0)
}

pub(crate) fn log_name(name: &str) -> LogName {
    name.parse().expect("a log name")
}

/// A batch's values.
pub(crate) fn values(batch: &Bytes) -> Vec<String> {
    let records = quipu_protocol::batch::records(batch, 128 << 20).expect("a batch");
    let value = |record: Record| String::from_utf8(record.value.unwrap_or_default().to_vec()).expect("text");
    records.map(|record| value(record.expect("a record").1)).collect()
}

pub(crate) fn batch(values: &[&[u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        let record = Record {
            timestamp: Timestamp::new(1),
            key: None,
            value: Some(Bytes::copy_from_slice(value)),
            headers: Vec::new(),
        };
        builder.push(&record).expect("it fits");
    }
    builder.finish(None).expect("a batch")
}

fn new_disk(environment: &Environment) -> Arc<MemoryDisk> {
    Arc::new(MemoryDisk::new(environment.random.next()))
}
