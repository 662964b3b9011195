//! Configuration of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{NodeId, v1};
use quipu_raft::group::{GroupOptions, OptionsError};
use quipu_state::catalog::FIRST_ALLOTTED_REPLICA;
use quipu_state::log::LogOptions;
use quipu_storage::journal::JournalConfig;

/// Shortest time between the starts of two scrubs, even if the interval is shorter.
pub(crate) const MIN_SCRUB_INTERVAL: Duration = Duration::from_secs(1);

/// Configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Id of the node.
    pub node: NodeId,
    /// Address at which peers and clients reach the node, `host:port`.
    pub address: String,
    /// Options for finding and reaching the cluster.
    pub bootstrap: BootstrapOptions,
    /// Timing and limits of Raft groups.
    pub group: GroupOptions,
    /// Limits of logs.
    pub log: LogOptions,
    /// Limits of sleeping and waking logs.
    pub sleep: SleepOptions,
    /// Layout and checks of the disk.
    pub storage: StorageOptions,
    /// The object store, and the limits of key compaction.
    pub archive: ArchiveOptions,
    /// Largest accepted difference between this node's clock and the median of its peers'
    /// clocks. While the difference may be larger, the node trims nothing by age, and stamps
    /// commands with the median's time.
    pub max_clock_skew: Duration,
    /// `max_batch_bytes` of a log that is created without one, in bytes.
    pub default_batch_bytes: u32,
    /// Longest time for a change of the catalog. After that, the caller gets an error that the
    /// catalog is unavailable.
    pub catalog_deadline: Duration,
    /// Sources of the facts in the node's status that this crate does not know.
    pub process: ProcessInfo,
}

/// Options of a node for finding and reaching its cluster.
#[derive(Clone, Debug)]
pub struct BootstrapOptions {
    /// Nodes with which this node creates a cluster, or through which it joins one. May include
    /// the node itself. A new node without peers creates a cluster of one.
    pub peers: BTreeMap<NodeId, String>,
    /// Address of members through which a new node joins; its name may stand for several. With one, the node creates
    /// a cluster only with an operator's permit.
    pub join: Option<String>,
    /// Name of the cluster; empty for none. A new node creates or joins a cluster only with nodes that have the same.
    pub cluster_name: String,
    /// Zone that the node names when it registers; empty for none.
    pub zone: String,
    /// The addresses that the node registers for Kafka's clients, one for each listener.
    pub kafka_endpoints: Vec<v1::KafkaEndpoint>,
    /// Time for which a new node without peers waits for calls of an existing cluster, before it
    /// creates one.
    pub founding_delay: Duration,
    /// True if a new node creates a cluster only with an operator's permit, even without `join`.
    pub needs_permit: bool,
    /// True if the node reaches a peer through a third node while the link is cut, and relays for others.
    pub relays_connections: bool,
    /// Largest total size of the requests that wait to be sent to one peer, in bytes.
    pub link_queue_bytes: u64,
    /// Number of cores that the node may use. Its rate of copies to peers beside appends follows it.
    pub cores: u64,
}

/// Limits of sleeping and waking logs.
#[derive(Clone, Copy, Debug)]
pub struct SleepOptions {
    /// Time without requests after which a log sleeps; `None` keeps all logs awake.
    pub after: Option<Duration>,
    /// Largest number of logs that the node wakes at a time for resyncs and retention.
    pub background_wake_ups: usize,
    /// Largest number of logs that the node wakes at a time for clients.
    pub concurrent_wake_ups: usize,
    /// Limit on awake replicas. At this number, only logs in constant use stay awake, and further wake-ups wait.
    pub max_awake_logs: usize,
}

/// Layout and checks of a node's disk.
#[derive(Clone, Copy, Debug)]
pub struct StorageOptions {
    /// Layout of the journal.
    pub journal: JournalConfig,
    /// Bytes of sealed segments that are read per second to find corruption; 0 disables this.
    pub scrub_bytes_per_second: u64,
    /// Shortest time between the starts of two scrubs of all sealed segments.
    pub scrub_interval: Duration,
    /// Interval between two checks of the disk's free space. At each check, the node also
    /// restarts failed replicas that are due.
    pub space_check_interval: Duration,
}

/// Object store of a node, and the limits of its rewrites of archives.
#[derive(Clone, Debug)]
pub struct ArchiveOptions {
    /// Store for the records beyond the local retention of logs. The same on all nodes.
    pub store: Option<quipu_objects::Store>,
    /// Memory for indexes and extents that were read, in bytes.
    pub cache_bytes: u64,
    /// Target size of an object, in bytes. Also the amount of new records that is worth a rewrite.
    pub step_bytes: u64,
    /// Maximum number of new keys in one key compaction.
    pub max_keys: usize,
    /// Bytes that all rewrites read per second, while the node replicates appends.
    pub busy_bytes_per_second: u64,
}

impl ArchiveOptions {
    /// Default memory for cached indexes and extents.
    pub const CACHE_BYTES: u64 = 256 << 20;
    /// Default size of an object.
    pub const STEP_BYTES: u64 = 4 << 20;
    /// Default number of new keys in one key compaction. These keys fill a hash table of 50 MiB.
    pub const MAX_KEYS: usize = 1_835_000;
    /// Default read rate of rewrites on a busy node.
    pub const BUSY_BYTES_PER_SECOND: u64 = 2 << 20;
}

/// Facts about the process around a node, for its [status](super::Reports::cluster_status).
#[derive(Clone, derive_more::Debug)]
#[debug("ProcessInfo {{ version: {:?}, .. }}", self.version)]
pub struct ProcessInfo {
    /// Version of the software.
    pub version: String,
    /// Returns the CPU time that this process has used so far, in microseconds.
    pub cpu_micros: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Returns counters of the requests that the services above the node have handled so far.
    pub services: Arc<dyn Fn() -> v1::ServiceCounters + Send + Sync>,
    /// Returns the state of the node's TLS.
    pub security: Arc<dyn Fn() -> Option<v1::NodeSecurity> + Send + Sync>,
}

impl NodeConfig {
    /// Default of [`BootstrapOptions::cores`].
    pub const DEFAULT_CORES: u64 = 4;

    /// Default time without requests after which a log sleeps.
    pub const SLEEP_AFTER: Duration = Duration::from_secs(30);
    /// Default number of logs that are woken at a time for resyncs and retention.
    pub const BACKGROUND_WAKE_UPS: usize = 64;
    /// Default number of logs that are woken at a time for clients.
    pub const CONCURRENT_WAKE_UPS: usize = 16;
    /// Default limit on awake replicas.
    pub const MAX_AWAKE_LOGS: usize = 4_096;
    /// Default rate at which sealed segments are read to find corruption.
    pub const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;
    /// Default time between the starts of two scrubs.
    pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
    /// Default limit on the difference between this node's clock and the clocks of its peers.
    pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);
    /// Default size limit of a batch, for a log that sets none.
    pub const DEFAULT_BATCH_BYTES: u32 = 1 << 20;
    /// Default and maximum of `link_queue_bytes`.
    pub const LINK_QUEUE_BYTES: u64 = quipu_raft::peers::bounds::MAX_QUEUED_BYTES;
    /// Default of `founding_delay`: longer than a peer's pause between two attempts to connect.
    pub const FOUNDING_DELAY: Duration = Duration::from_millis(1_500);

    /// Configuration of `node` at `address`, with defaults for everything else.
    pub fn new(node: NodeId, address: impl Into<String>) -> Self {
        Self {
            node,
            address: address.into(),
            bootstrap: BootstrapOptions {
                peers: BTreeMap::new(),
                join: None,
                cluster_name: String::new(),
                zone: String::new(),
                kafka_endpoints: Vec::new(),
                founding_delay: Self::FOUNDING_DELAY,
                needs_permit: false,
                relays_connections: true,
                link_queue_bytes: Self::LINK_QUEUE_BYTES,
                cores: Self::DEFAULT_CORES,
            },
            group: GroupOptions::default(),
            log: LogOptions::default(),
            sleep: SleepOptions {
                after: Some(Self::SLEEP_AFTER),
                background_wake_ups: Self::BACKGROUND_WAKE_UPS,
                concurrent_wake_ups: Self::CONCURRENT_WAKE_UPS,
                max_awake_logs: Self::MAX_AWAKE_LOGS,
            },
            storage: StorageOptions {
                journal: JournalConfig::default(),
                scrub_bytes_per_second: Self::SCRUB_BYTES_PER_SECOND,
                scrub_interval: Self::SCRUB_INTERVAL,
                space_check_interval: Duration::from_secs(1),
            },
            archive: ArchiveOptions {
                store: None,
                cache_bytes: ArchiveOptions::CACHE_BYTES,
                step_bytes: ArchiveOptions::STEP_BYTES,
                max_keys: ArchiveOptions::MAX_KEYS,
                busy_bytes_per_second: ArchiveOptions::BUSY_BYTES_PER_SECOND,
            },
            max_clock_skew: Self::MAX_CLOCK_SKEW,
            default_batch_bytes: Self::DEFAULT_BATCH_BYTES,
            catalog_deadline: Duration::from_secs(10),
            process: ProcessInfo {
                version: String::new(),
                cpu_micros: Arc::new(|| 0),
                services: Arc::new(v1::ServiceCounters::default),
                security: Arc::new(|| None),
            },
        }
    }

    /// Nodes with which this node creates a cluster, itself included.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, String> {
        let mut members = self.bootstrap.peers.clone();
        members.insert(self.node, self.address.clone());
        members
    }

    /// Checks the node ids, this node's address among the peers, and the timing of groups.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        for node in self.members().into_keys() {
            if node.get() == 0 || node.get() >= FIRST_ALLOTTED_REPLICA {
                return Err(ConfigError::NodeNumber { node });
            }
        }
        if self.bootstrap.peers.get(&self.node).is_some_and(|listed| *listed != self.address) {
            return Err(ConfigError::OtherAddress { node: self.node });
        }
        Ok(self.group.config().map(drop)?)
    }
}

/// Invalid configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A node's number is out of bounds.
    #[error("invalid node number {node}: expected 1 to {}", FIRST_ALLOTTED_REPLICA - 1)]
    NodeNumber {
        /// The number.
        node: NodeId,
    },
    /// The peers include this node with another address.
    #[error("the list of peers has another address for node {node} than the node itself")]
    OtherAddress {
        /// The node.
        node: NodeId,
    },
    /// The timings contradict each other.
    #[error(transparent)]
    Group(#[from] OptionsError),
}
