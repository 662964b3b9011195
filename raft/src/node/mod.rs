//! A node: its journal, its replicas, its peers, and its part in the cluster.
//!
//! ```text
//!   start ─▶ identity ─▶ journal ─▶ a cluster ─▶ catalog's replica ─▶ ready
//!               │                   (bootstrap)        │
//!               └ peers' service                       └▶ reconcile ─▶ logs'
//!                 answers from here on                                 replicas
//! ```
//!
//! [`RaftNode::start`] returns before the node has a cluster, because the peers have to reach
//! its service for that. [`RaftNode::ready`] waits until the node takes part in the cluster.
//!
//! The server uses this module and nothing below it.

mod absences;
mod access;
mod beat;
mod bootstrap;
mod catalog_client;
mod checkpoints;
mod config;
mod cursor_lags;
mod disk_usage;
mod disk_watch;
mod errors;
mod failover;
mod footprint;
mod held_records;
mod inner;
mod inspection;
mod leaders;
mod lifecycle;
mod log_handle;
mod lost_disks;
mod peer_service;
mod reader_groups;
mod reconcile;
mod recovery;
mod repair;
mod replacement;
mod replica_replacement;
mod replica_start;
mod replica_table;
mod reports;
mod restarts;
mod scrub;
mod sleep;
mod space_watch;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::peer::catalog_reply::Outcome;
use quipu_protocol::peer::peers_server::PeersServer;
use quipu_protocol::{
    ClusterId, LogAlteration, LogConfig, LogId, LogName, LogPattern, NodeAddress, NodeId, ProducerId, ReplicaId,
    Timestamp, UserName, stored,
};
use quipu_storage::journal::{Journal, ReplicaKey};
use quipu_storage::{Disk, Kv, KvError};
use tokio::sync::{Notify, watch};

use crate::catalog::{self, Catalog, LogSummary};
pub use crate::gauge::Gauge;
use crate::group::Group;
use crate::log::LogReplica;
use crate::peers::Peers;

use disk_usage::LargestLogs;
use lost_disks::LostDisks;
use repair::RepairStatus;
use replacement::SilentNodes;

pub use absences::Absences;
pub use access::LocalAccessRules;
pub use checkpoints::{CheckpointError, ChunkCounters};
pub use config::{ConfigError, NodeConfig};
pub use cursor_lags::CursorLag;
pub use errors::{
    AllocateProducerError, CatalogError, ChangeLogError, CreateLogError, Fatal, LogLookupError, NodeStartError,
};
pub use inspection::{FailedReplica, ObservedLog, SleepingReplica};
pub use log_handle::LogHandle;
pub use peer_service::PeersService;
pub use reader_groups::CoordinatorLookupError;
pub use recovery::{Completeness, LogCopy, Recovered, RecoveryError, RecoveryMode, recover};
pub(crate) use replica_table::{LocalLog, LogState, ReplicaTable, SleepId};
pub use sleep::WakeLane;
pub use status::{ClusterStatus, LogDescription, NodeStatus, ReplicaDescription, ReplicaState};

/// A running node. Clones are handles to the same one. When the last is
/// dropped without a [`shutdown`](Self::shutdown), the node ends as in a crash.
#[derive(Clone)]
pub struct RaftNode {
    handle: Arc<Handle>,
}

/// Ends the node when the last handle is dropped.
struct Handle {
    inner: Arc<Inner>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.inner.abort();
    }
}

/// State of a node. Each module adds its methods.
pub(crate) struct Inner {
    config: NodeConfig,
    environment: Environment,
    disk: Arc<dyn Disk>,
    kv: Arc<dyn Kv>,
    journal: Journal,
    chunks: checkpoints::Chunks,
    /// Time of the journal's last commit.
    last_write: Arc<Mutex<Duration>>,
    peers: Arc<Peers>,
    identity: Mutex<stored::Identity>,
    /// The catalog's replica, once it runs.
    catalog: watch::Sender<Option<Group<Catalog>>>,
    /// Replicas that the catalog assigns to this node, by log.
    logs: ReplicaTable,
    /// Sleeping logs whose last entries have to be compared with each peer.
    uncompared: watch::Sender<BTreeMap<NodeId, sleep::Uncompared>>,
    newest_checks: sleep::NewestChecks,
    wake_admission: sleep::WakeAdmission,
    rounds: crate::RoundBudget,
    /// See [`RaftNode::leave`].
    is_leaving: AtomicBool,
    /// True while the disk completes no writes.
    is_stalled: watch::Sender<bool>,
    /// Number of times that a sleeping replica was started.
    wake_ups: AtomicU64,
    /// Nodes that answered when all were last asked, and the time of the last answer.
    reachable: tokio::sync::Mutex<(Vec<NodeId>, Duration)>,
    progress: watch::Sender<Progress>,
    /// Peers that belong to another cluster, and the next step. `None` without such peers, or
    /// once a peer of this node's own cluster has answered.
    foreign_peers: watch::Sender<Option<String>>,
    /// Number of leader changes that this node has learned of.
    leader_changes: AtomicU64,
    /// Notified when damage is found.
    damage: Arc<Notify>,
    /// Repairs of damaged replicas.
    repairs: Mutex<BTreeMap<ReplicaKey, RepairStatus>>,
    largest_logs: Mutex<LargestLogs>,
    /// The last measurement of the disk.
    disk_account: Arc<Mutex<Option<quipu_protocol::peer::DiskAccount>>>,
    /// Wakes the reconciler for a pass.
    nudge: Arc<Notify>,
    /// Groups that the reconciler has to check again.
    unchecked: Mutex<BTreeSet<LogId>>,
    lost_disks: Mutex<LostDisks>,
    /// Nodes whose disks will be replaced if they stay silent.
    silent_nodes: Mutex<SilentNodes>,
    /// Held while this node, as the catalog's leader, replaces a lost disk.
    replacing_disk: Arc<tokio::sync::Mutex<()>>,
    /// Held while this node, as the catalog's leader, replaces a damaged replica.
    replacing_replica: Arc<tokio::sync::Mutex<()>>,
    tasks: Mutex<Vec<Task>>,
}

/// Progress of the node's start.
#[derive(Clone, Debug, Default)]
struct Progress {
    ready: bool,
    /// True once the node has all replicas that the catalog assigned to it before its start.
    has_caught_up: bool,
    fatal: Option<Fatal>,
}

/// Result of a request to create a log.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatedLog {
    /// The log with its complete configuration.
    pub log: LogSummary,
    /// False if it existed already with an equal configuration.
    pub created: bool,
}

/// Result of a request to change a log's configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct AlteredLog {
    /// The log with its present configuration.
    pub log: LogSummary,
    /// False if the log already had this configuration.
    pub changed: bool,
}

/// Logs, sorted by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogPage {
    /// The logs.
    pub logs: Vec<LogSummary>,
    /// True if more logs follow.
    pub more: bool,
}

/// A producer id that was never used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllocatedProducer {
    /// The id.
    pub id: ProducerId,
    /// Time at which it was allotted.
    pub allocated_at: Timestamp,
}

impl RaftNode {
    /// Starts a node on `disk`, whose lock the caller holds. `kv` opens the metadata store in
    /// the same directory. It is called once the directory's identity is known, because
    /// metadata without an identity is left over from a damaged directory. Returns as soon as
    /// [`peers_service`](Self::peers_service) can be served. The rest of the start continues in
    /// the background.
    pub async fn start(
        config: NodeConfig,
        environment: Environment,
        disk: Arc<dyn Disk>,
        kv: impl FnOnce() -> Result<Arc<dyn Kv>, KvError>,
    ) -> Result<Self, NodeStartError> {
        let inner = Inner::open(config, environment, disk, kv)?;
        if inner.identity().is_recovering {
            inner.shutdown().await;
            return Err(NodeStartError::RecoveryInterrupted);
        }
        inner.spawn_tasks();
        Ok(Self { handle: Arc::new(Handle { inner }) })
    }

    /// The service that the node's peers call. Has to be served on the node's address.
    pub fn peers_service(&self) -> PeersServer<PeersService> {
        PeersServer::new(PeersService::new(Arc::clone(self.inner())))
    }

    /// Waits until the node takes part in its cluster: its replica of the catalog knows the
    /// cluster, and its other replicas can be used.
    ///
    /// # Errors
    /// If the node cannot continue.
    pub async fn ready(&self) -> Result<(), Fatal> {
        self.inner().ready().await
    }

    /// Waits until the node cannot continue, and returns the reason.
    pub async fn failed(&self) -> Fatal {
        self.inner().failed().await
    }

    /// This node's replica of the log `name`. Asks the catalog's leader if the name is unknown
    /// here. Wakes the log if it sleeps, and keeps it awake for [`NodeConfig::sleep_after`].
    ///
    /// # Errors
    /// Name the nodes with a replica, if they are known.
    pub async fn log(&self, name: &LogName) -> Result<LogReplica, LogLookupError> {
        self.log_as(name, None).await
    }

    /// Like [`log`](Self::log). If an `id` is given, only the log with that id counts.
    ///
    /// # Errors
    /// Name the nodes with a replica, if they are known. A deleted log is unknown, even if
    /// another one has its name.
    pub async fn log_as(&self, name: &LogName, id: Option<LogId>) -> Result<LogReplica, LogLookupError> {
        self.log_in_lane(name, id, None).await
    }

    /// Like [`log_as`](Self::log_as). A wake-up waits in `lane`, or in the lane of all other requests.
    ///
    /// # Errors
    /// See [`log_as`](Self::log_as). Also if other wake-ups have taken too long.
    pub async fn log_in_lane(
        &self,
        name: &LogName,
        id: Option<LogId>,
        lane: Option<&WakeLane>,
    ) -> Result<LogReplica, LogLookupError> {
        let (id, replicas) = self.inner().look_up_local(name, id).await?;
        match self.inner().awake(id, lane).await {
            Ok(Some(LogState::Running(replica))) => Ok(replica),
            Ok(other) => Err(catalog_client::unusable(other, replicas)),
            Err(sleep::QueueTimeout) => {
                Err(LogLookupError::WakeUpsExhausted { limit: self.inner().config.concurrent_wake_ups as u64 })
            }
        }
    }

    /// Like [`log_as`](Self::log_as), but for local reads. Does not wake the log.
    ///
    /// # Errors
    /// See [`log_as`](Self::log_as). Also if the replica has not received its log.
    pub async fn local_log(&self, name: &LogName, id: Option<LogId>) -> Result<LogHandle, LogLookupError> {
        let (id, replicas) = self.inner().look_up_local(name, id).await?;
        match LogHandle::open(self.inner(), id).await {
            Ok(handle) => self.inner().check_received(handle.view(), replicas).map(|()| handle),
            Err(state) => Err(catalog_client::unusable(state, replicas)),
        }
    }

    /// Returns a handle for reads from `replica` that stays valid when its log falls asleep.
    pub fn handle_of(&self, replica: LogReplica) -> LogHandle {
        LogHandle::of(self.inner(), replica)
    }

    /// Id of the log `name`, if this node knows it.
    pub fn log_id(&self, name: &LogName) -> Option<LogId> {
        self.inner().view(|catalog| catalog.log_named(name).map(|(id, _)| id)).flatten()
    }

    /// Nodes with a replica of the log, as far as this node knows.
    pub fn replicas_of(&self, name: &LogName) -> Vec<NodeAddress> {
        let known = self.inner().view(|catalog| catalog.log_named(name).map(|(_, log)| catalog.peers_of(log)));
        self.inner().located(known.flatten().unwrap_or_default())
    }

    /// Address of `node`.
    pub fn peer(&self, node: NodeId) -> Option<NodeAddress> {
        let address = self.inner().peers().address(node)?;
        Some(NodeAddress { node, address })
    }

    /// Creates a log. Missing values in `config` get their defaults.
    ///
    /// # Errors
    /// Name the bound or the reason.
    pub async fn create_log(&self, name: &LogName, config: LogConfig) -> Result<CreatedLog, CreateLogError> {
        self.create_log_of(None, name, config).await
    }

    /// Like [`create_log`](Self::create_log). The log counts against the quota of `owner`.
    ///
    /// # Errors
    /// Name the bound or the reason.
    pub async fn create_log_of(
        &self,
        owner: Option<&UserName>,
        name: &LogName,
        config: LogConfig,
    ) -> Result<CreatedLog, CreateLogError> {
        let inner = self.inner();
        let max_batch_bytes = config.max_batch_bytes.or(Some(inner.config().default_batch_bytes));
        let config = LogConfig { max_batch_bytes, ..config };
        let reachable = inner.reachable_nodes().await;
        let reply = inner.change(catalog::create_log_of(owner, name, config, reachable)).await?;
        match reply {
            Outcome::LogCreated(created) => {
                Ok(CreatedLog { log: catalog_client::summary(created.log)?, created: created.created })
            }
            Outcome::Error(error) => Err(CreateLogError::Refused(error)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Changes the configuration of the log `name`, or only of the log with this `id` if one is
    /// given. Each replica applies the change once its node has received it.
    ///
    /// # Errors
    /// Name the bound or the reason.
    pub async fn alter_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
        change: LogAlteration,
    ) -> Result<AlteredLog, ChangeLogError> {
        match self.inner().change_log(name, id, |log| catalog::alter_log(log, change)).await?.1 {
            Outcome::LogAltered(altered) => {
                Ok(AlteredLog { log: catalog_client::summary(altered.log)?, changed: altered.changed })
            }
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Deletes the log `name` with all its records, or only the log with this `id` if one is
    /// given. Returns its id, and false if it was deleted before. The name is free at once.
    ///
    /// # Errors
    /// If there never was such a log.
    pub async fn delete_log(&self, name: &LogName, id: Option<LogId>) -> Result<(LogId, bool), ChangeLogError> {
        let (id, outcome) = match id {
            Some(id) => (id, self.inner().change_log_as(name, catalog::delete_log(id, name)).await?),
            None => self.inner().change_log(name, None, |id| catalog::delete_log(id, name)).await?,
        };
        match outcome {
            Outcome::LogDeleted(gone) => Ok((id, gone.deleted)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// At most `limit` logs that match `pattern` and whose names come after `after`, sorted by
    /// name, as the catalog's leader knows them.
    ///
    /// # Errors
    /// If the catalog's leader does not answer.
    pub async fn list_logs(
        &self,
        after: &str,
        pattern: Option<&LogPattern>,
        limit: usize,
    ) -> Result<LogPage, CatalogError> {
        self.inner().refresh().await?;
        let (logs, more) = self.inner().view(|catalog| catalog.logs_after(after, pattern, limit)).unwrap_or_default();
        Ok(LogPage { logs, more })
    }

    /// Describes a log, with a report on each of its replicas.
    ///
    /// # Errors
    /// If there is no such log.
    pub async fn describe_log(&self, name: &LogName, id: Option<LogId>) -> Result<LogDescription, LogLookupError> {
        let (id, log, replicas) = self.inner().look_up(name, id).await?;
        Ok(self.inner().describe(id, &log, &replicas).await)
    }

    /// Status of the cluster as this node sees it, with a report from each node.
    pub async fn status(&self) -> ClusterStatus {
        self.inner().cluster_status().await
    }

    /// Addresses of the cluster's nodes, as known here. Sends no requests.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.inner().located(self.inner().view(Catalog::peers).unwrap_or_default())
    }

    /// The node's cluster; `None` before it has one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.inner().peers().cluster()
    }

    /// True if the node's cluster was recovered from `cluster`.
    pub fn is_recovered_from(&self, cluster: ClusterId) -> bool {
        self.inner().peers().me().recovered_from.contains(&cluster.get())
    }

    /// Clusters from which the node's cluster was recovered, oldest first, each with the records of
    /// `log` that survived.
    pub fn origins_of(&self, log: LogId) -> Vec<(ClusterId, catalog::Survived)> {
        let origins = |catalog: &Catalog| catalog.origins().iter().map(|it| (it.cluster, it.survived(log))).collect();
        self.inner().view(origins).unwrap_or_default()
    }

    /// Peers that belong to another cluster, and the next step. `None` once a peer of the
    /// node's own cluster has answered. Until then, clients should not be sent here.
    pub fn foreign_peers(&self) -> watch::Receiver<Option<String>> {
        self.inner().foreign_peers.subscribe()
    }

    /// Nodes and ids of the catalog's replicas, voters and learners, as this node's own replica
    /// knows them.
    pub fn catalog_replicas(&self) -> Vec<(NodeId, ReplicaId)> {
        let Some(catalog) = self.inner().catalog() else { return Vec::new() };
        catalog.status().membership.replicas.into_iter().map(|(replica, node)| (node, replica)).collect()
    }

    /// Allots a producer id.
    ///
    /// # Errors
    /// If the catalog's leader does not answer.
    pub async fn allocate_producer(&self) -> Result<AllocatedProducer, AllocateProducerError> {
        // With the id, the caller learns which log has the requested name. So the local copy
        // must be up to date.
        match self.inner().change_and_wait(catalog::allocate_producers(1)).await? {
            Outcome::Producers(allotted) => Ok(AllocatedProducer {
                id: ProducerId::new(allotted.first),
                allocated_at: Timestamp::new(allotted.allocated_at),
            }),
            Outcome::Error(error) => Err(AllocateProducerError::Refused { reason: error.message }),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Transfers the leadership of every group that this node leads to an up-to-date replica,
    /// where there is one.
    pub async fn hand_over(&self) {
        self.inner().hand_over().await;
    }

    /// Like [`hand_over`](Self::hand_over), and the node takes no leadership of a log that wakes up
    /// from now on. Call this before a shutdown.
    pub async fn leave(&self) {
        self.inner().is_leaving.store(true, Ordering::Relaxed);
        self.hand_over().await;
    }

    /// Stops every replica and closes the journal.
    pub async fn shutdown(&self) {
        self.inner().shutdown().await;
    }

    /// Number of the node.
    pub fn id(&self) -> NodeId {
        self.inner().config().node
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.handle.inner
    }
}
