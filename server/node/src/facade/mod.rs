//! The public face of a node: assembles the components, and starts and stops them.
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

mod access;
mod backups;
mod coordinators;
mod footprint;
mod group_settings;
mod inspection;
mod joining;
mod lifecycle;
mod pages;
mod peer_service;
mod topics;

use std::sync::{Arc, OnceLock};

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::peer::peers_server::PeersServer;
use quipu_protocol::environment::Environment;
use quipu_protocol::{
    ClusterId, LogAlteration, LogConfig, LogId, LogName, LogPattern, NodeAddress, NodeId, Offset, ProducerId,
    ReplicaId, Timestamp, UserName, v1,
};
use quipu_state::catalog::{self, Catalog};
use quipu_state::log::{Awaited, LogRange, LogReplica};
use quipu_storage::{Disk, Kv, KvError};
use tokio::sync::watch;

use crate::archives::Archives;
use crate::catalog_client::{self, CatalogClient};
use crate::checkpoints::Checkpoints;
use crate::chunks::{ChunkCounters, ChunkReplication, Chunks};
use crate::comparisons::Comparisons;
use crate::config::NodeConfig;
use crate::context::NodeContext;
use crate::dead_letters::DeadLetters;
use crate::errors::{
    AllocateProducerError, CatalogError, ChangeLogError, CreateLogError, Fatal, LogLookupError, NodeStartError,
};
use crate::leaders::Leaders;
use crate::leadership::Leadership;
use crate::members::Members;
use crate::placement::Placement;
use crate::queue_tasks::QueueTasks;
use crate::readiness::Readiness;
use crate::reconcile_queue::ReconcileQueue;
use crate::repair::Repair;
use crate::replicas::{LogReader, QueueTimeout, ReadFrom, Replicas, WaitEnd, WakeLane};
use crate::reports::Reports;
use crate::table::{ReplicaTable, RunState};
use crate::tiers::Tiers;
use crate::transactions::Transactions;
use crate::upgrades::Upgrades;

pub use access::LocalAccessRules;
pub use coordinators::CoordinatorLookupError;
pub use inspection::{FailedReplica, SleepingReplica};
pub use pages::{ForwardError, PageHandler};
pub use peer_service::PeersService;

/// A running node. Clones are handles to the same one. When the last is
/// dropped without a [`shutdown`](Self::shutdown), the node ends as in a crash.
#[derive(Clone)]
pub struct RaftNode {
    parts: Arc<Components>,
    _owner: Arc<AbortOnDrop>,
}

/// Ends the node when the last handle is dropped.
struct AbortOnDrop(Arc<Components>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The components of a node. Each uses only components that are listed before it.
struct Components {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunk_replication: Arc<ChunkReplication>,
    leadership: Arc<Leadership>,
    replicas: Arc<Replicas>,
    readiness: Arc<Readiness>,
    leaders: Arc<Leaders>,
    reports: Arc<Reports>,
    couriers: Couriers,
    topology: Topology,
    /// Set once the program has mounted a console.
    page_handler: OnceLock<PageHandler>,
}

/// The components that take something from the leader of one group to that of another.
struct Couriers {
    transactions: Arc<Transactions>,
    dead_letters: Arc<DeadLetters>,
}

/// The components that add and remove nodes and replicas.
struct Topology {
    members: Arc<Members>,
    placement: Arc<Placement>,
    repair: Arc<Repair>,
}

impl Components {
    fn new(context: Arc<NodeContext>) -> Self {
        let reconcile_queue = Arc::<ReconcileQueue>::default();
        let catalog = Arc::new(CatalogClient::new(context.clone()));
        let table = Arc::new(ReplicaTable::new());
        let chunks = Arc::new(Chunks::new(&context));
        let chunk_replication =
            Arc::new(ChunkReplication::new(context.clone(), catalog.clone(), table.clone(), chunks.clone()));
        let archives =
            Arc::new(Archives::new(context.clone(), catalog.clone(), table.clone(), chunk_replication.clone()));
        let comparisons = Arc::new(Comparisons::new(context.clone(), catalog.clone(), table.clone()));
        let leadership =
            Arc::new(Leadership::new(context.clone(), catalog.clone(), table.clone(), reconcile_queue.clone()));
        let replicas = Arc::new(Replicas::new(
            context.clone(),
            reconcile_queue.clone(),
            catalog.clone(),
            table.clone(),
            archives,
            comparisons.clone(),
            leadership.clone(),
        ));
        let readiness = Arc::new(Readiness::new(context.clone(), catalog.clone(), table.clone(), chunks.clone()));
        let leaders = Arc::new(Leaders::new(
            context.clone(),
            catalog.clone(),
            table.clone(),
            comparisons.clone(),
            replicas.clone(),
            readiness.clone(),
        ));
        let reports = Arc::new(Reports::new(
            context.clone(),
            catalog.clone(),
            table.clone(),
            chunks.clone(),
            replicas.clone(),
            readiness.clone(),
        ));
        let transactions = Arc::new(Transactions::new(
            context.clone(),
            catalog.clone(),
            table.clone(),
            replicas.clone(),
            leaders.clone(),
        ));
        let dead_letters =
            Arc::new(DeadLetters::new(context.clone(), catalog.clone(), replicas.clone(), leaders.clone()));
        context.config().log.dead_letters.set_carrier(Arc::<DeadLetters>::downgrade(&dead_letters));
        let members = Arc::new(Members::new(context.clone(), catalog.clone(), table.clone(), reports.clone()));
        let placement = Arc::new(Placement::new(
            context.clone(),
            catalog.clone(),
            leadership.clone(),
            replicas.clone(),
            leaders.clone(),
            reports.clone(),
        ));
        let repair = Arc::new(Repair::new(
            context.clone(),
            reconcile_queue.clone(),
            catalog.clone(),
            table.clone(),
            leadership.clone(),
            replicas.clone(),
            members.clone(),
        ));
        Self {
            context,
            catalog,
            table,
            chunk_replication,
            leadership,
            replicas,
            readiness,
            leaders,
            reports,
            couriers: Couriers { transactions, dead_letters },
            topology: Topology { members, placement, repair },
            page_handler: OnceLock::new(),
        }
    }

    /// Creates a handle for checkpoints. It is not stored, since checkpoints have no state outside of their logs.
    fn checkpoints(&self) -> Checkpoints {
        Checkpoints::new(self.context.clone(), self.table.clone(), self.chunk_replication.clone())
    }

    /// Creates a handle for tiers. It is not stored, since its findings are kept in [`Archives`].
    fn tiers(&self) -> Tiers {
        Tiers::new(self.context.clone(), self.catalog.clone(), self.replicas.clone())
    }

    /// Creates a handle for the administration of queues. It is not stored, since it has no state.
    fn queue_tasks(&self) -> QueueTasks {
        QueueTasks::new(self.context.clone(), self.replicas.clone(), self.leaders.clone())
    }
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
        let context = NodeContext::open(config, environment, disk, kv)?;
        if context.identity().is_recovering {
            context.close().await;
            return Err(NodeStartError::RecoveryInterrupted);
        }
        let parts = Arc::new(Components::new(context));
        parts.spawn_tasks();
        Ok(Self { _owner: Arc::new(AbortOnDrop(Arc::clone(&parts))), parts })
    }

    /// Checks and repairs of the records in the object store.
    pub fn tiers(&self) -> Tiers {
        self.parts.tiers()
    }

    /// The levels of the cluster and of this node, and the finalization of an upgrade.
    pub fn upgrades(&self) -> Upgrades {
        Upgrades::new(self.parts.context.clone(), self.parts.catalog.clone())
    }

    /// Uploads and reads of checkpoints.
    pub fn checkpoints(&self) -> Checkpoints {
        self.parts.checkpoints()
    }

    /// Counts of the chunks of checkpoints and archives.
    pub fn chunk_counters(&self) -> ChunkCounters {
        self.parts.chunk_replication.counters()
    }

    /// Key compaction, and records in the object store.
    pub fn archives(&self) -> &Archives {
        self.parts.replicas.archives()
    }

    /// Steps of transactions that involve other groups.
    pub fn transactions(&self) -> &Transactions {
        &self.parts.couriers.transactions
    }

    /// The administration of queues in logs that any node may lead.
    pub fn queue_tasks(&self) -> QueueTasks {
        self.parts.queue_tasks()
    }

    /// The search for the leaders of logs and coordinators.
    pub fn leaders(&self) -> &Leaders {
        &self.parts.leaders
    }

    /// Transfers of leaderships.
    pub fn leadership(&self) -> &Leadership {
        &self.parts.leadership
    }

    /// Drains of nodes, and moves of replicas.
    pub fn placement(&self) -> &Placement {
        &self.parts.topology.placement
    }

    /// Replicas that keep this node from being ready.
    pub fn readiness(&self) -> &Readiness {
        &self.parts.readiness
    }

    /// Status of this node, its logs and its cluster.
    pub fn reports(&self) -> &Reports {
        &self.parts.reports
    }

    /// The service that the node's peers call. Has to be served on the node's address.
    pub fn peers_service(&self) -> PeersServer<PeersService> {
        PeersServer::new(PeersService::new(Arc::clone(&self.parts)))
    }

    /// Waits until the node takes part in its cluster: its replica of the catalog knows the
    /// cluster, and its other replicas can be used.
    ///
    /// # Errors
    /// If the node cannot continue.
    pub async fn ready(&self) -> Result<(), Fatal> {
        self.parts.context.progress().ready().await
    }

    /// Waits until the node cannot continue, and returns the reason.
    pub async fn failed(&self) -> Fatal {
        self.parts.context.progress().failed().await
    }

    /// This node's replica of the log `name`. Asks the catalog's leader if the name is unknown
    /// here. Wakes the log if it sleeps, and keeps it awake for [`SleepOptions::after`](super::SleepOptions::after).
    ///
    /// # Errors
    /// If this node has no usable replica of the log. The error names the nodes with one, if they are known.
    pub async fn log(&self, name: &LogName) -> Result<LogReplica, LogLookupError> {
        self.log_as(name, None).await
    }

    /// Like [`log`](Self::log). If an `id` is given, only the log with that id counts.
    ///
    /// # Errors
    /// If this node has no usable replica of the log. The error names the nodes with one, if they are known. A deleted
    /// log is unknown, even if another one has its name.
    pub async fn log_as(&self, name: &LogName, id: Option<LogId>) -> Result<LogReplica, LogLookupError> {
        self.log_in_lane(name, id, None).await
    }

    /// Like [`log_as`](Self::log_as). Wake-ups wait in queues called lanes. `lane` selects the caller's own queue, and
    /// `None` the queue that all other requests share.
    ///
    /// # Errors
    /// If this node has no usable replica of the log, or if the wake-up has waited too long for its turn.
    pub async fn log_in_lane(
        &self,
        name: &LogName,
        id: Option<LogId>,
        lane: Option<&WakeLane>,
    ) -> Result<LogReplica, LogLookupError> {
        let (id, replicas) = self.parts.catalog.look_up_local(name, id).await?;
        match self.parts.replicas.awake(id, lane).await {
            Ok(Some(RunState::Running(replica))) => Ok(replica),
            Ok(other) => Err(unusable_replica_error(other, replicas)),
            Err(QueueTimeout) => Err(LogLookupError::WakeUpsExhausted {
                limit: self.parts.context.config().sleep.concurrent_wake_ups as u64,
            }),
        }
    }

    /// Like [`log_as`](Self::log_as), but for local reads. Does not wake the log.
    ///
    /// # Errors
    /// If this node has no usable replica of the log, or if a new replica has not received the log's records yet.
    pub async fn local_log(&self, name: &LogName, id: Option<LogId>) -> Result<LogReader, LogLookupError> {
        let (id, replicas) = self.parts.catalog.look_up_local(name, id).await?;
        match LogReader::open(&self.parts.replicas, id).await {
            Ok(reader) => {
                self.parts.readiness.check_received(reader.view(), replicas)?;
                Ok(reader)
            }
            Err(state) => Err(unusable_replica_error(state, replicas)),
        }
    }

    /// Returns a reader of `replica` that stays valid when its log falls asleep.
    pub fn reader_of(&self, replica: LogReplica) -> LogReader {
        LogReader::of(&self.parts.replicas, replica)
    }

    /// Range of `log` that includes everything that was acknowledged before the call. Wakes the log only if
    /// that is in doubt. `None` if another node leads, or no majority answers.
    pub async fn confirmed_range(&self, log: LogId) -> Option<LogRange> {
        self.parts.replicas.confirmed_range(log).await
    }

    /// Confirms the range of `log` if this node follows its leader. `None` if the replica is not current, or if a read
    /// cannot begin at `offset`: only the leader may refuse an offset.
    pub async fn follower_range(&self, log: LogId, offset: Offset) -> Option<LogRange> {
        self.parts.replicas.follower_range(log, offset).await
    }

    /// Range of this node's replica of `log`, unless the reader has to ask another node.
    pub async fn served_range(&self, log: LogId, from: ReadFrom) -> Option<LogRange> {
        self.parts.replicas.served_range(log, from).await
    }

    /// Waits until the `awaited` condition is met here, or this node may no longer serve `log`. Does not wake it.
    /// The module `replicas::ranges` does the waiting.
    pub async fn wait_for_change(&self, log: LogId, awaited: Awaited, from: ReadFrom) -> WaitEnd {
        self.parts.replicas.wait_for_change(log, awaited, from).await
    }

    /// The zone of this node; empty for none.
    pub fn zone(&self) -> &str {
        &self.parts.context.config().bootstrap.zone
    }

    /// Id of the log `name`, if this node knows it.
    pub fn log_id(&self, name: &LogName) -> Option<LogId> {
        self.parts.catalog.view(|catalog| catalog.log_named(name).map(|(id, _)| id)).flatten()
    }

    /// Settings of the log `name`, if this node knows it.
    pub fn config_of(&self, name: &LogName) -> Option<LogConfig> {
        self.parts.catalog.view(|catalog| catalog.log_named(name).map(|(_, log)| log.config)).flatten()
    }

    /// Nodes with a replica of the log, as far as this node knows.
    pub fn replicas_of(&self, name: &LogName) -> Vec<NodeAddress> {
        let peers = self.parts.catalog.view(|catalog| catalog.log_named(name).map(|(_, log)| catalog.peers_of(log)));
        self.parts.context.located(peers.flatten().unwrap_or_default())
    }

    /// Address of `node`.
    pub fn peer(&self, node: NodeId) -> Option<NodeAddress> {
        let address = self.parts.context.peers().address(node)?;
        Some(NodeAddress { node, address })
    }

    /// Creates a log. Missing values in `config` get their defaults.
    ///
    /// # Errors
    /// If the catalog refuses the request, or its leader does not answer.
    pub async fn create_log(&self, name: &LogName, config: LogConfig) -> Result<v1::CreateLogResponse, CreateLogError> {
        self.create_log_of(None, name, config).await
    }

    /// Like [`create_log`](Self::create_log). The log counts against the quota of `owner`.
    ///
    /// # Errors
    /// If the catalog refuses the request, or its leader does not answer.
    pub async fn create_log_of(
        &self,
        owner: Option<&UserName>,
        name: &LogName,
        config: LogConfig,
    ) -> Result<v1::CreateLogResponse, CreateLogError> {
        let max_batch_bytes = config.max_batch_bytes.or(Some(self.parts.context.config().default_batch_bytes));
        let config = LogConfig { max_batch_bytes, ..config };
        let reachable = self.parts.reports.reachable_nodes().await;
        let reply = self.parts.catalog.change(catalog::create_log_of(owner, name, config, reachable)).await?;
        match reply {
            Outcome::LogCreated(created) => Ok(created),
            Outcome::Error(error) => Err(CreateLogError::Refused(error)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Changes the configuration of the log `name`, or only of the log with this `id` if one is
    /// given. Each replica applies the change once its node has received it.
    ///
    /// # Errors
    /// If the log is unknown, the catalog refuses the change, or its leader does not answer.
    pub async fn alter_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
        change: LogAlteration,
    ) -> Result<v1::AlterLogResponse, ChangeLogError> {
        let (_, outcome) = self.parts.catalog.change_log(name, id, |log| catalog::alter_log(log, change)).await?;
        match outcome {
            Outcome::LogAltered(altered) => Ok(altered),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Deletes the log `name` with all its records, or only the log with this `id` if one is
    /// given. Returns its id, and false if it was deleted before. The name is free at once.
    ///
    /// # Errors
    /// If there never was such a log. Also if it is a topic's partition, unless its records are lost: a lost partition
    /// is replaced by an empty log.
    pub async fn delete_log(&self, name: &LogName, id: Option<LogId>) -> Result<(LogId, bool), ChangeLogError> {
        let id = Box::pin(self.check_partition_is_lost(name, id)).await?;
        let (id, outcome) = match id {
            Some(id) => (id, self.parts.catalog.change_log_as(name, catalog::delete_log(id, name)).await?),
            None => self.parts.catalog.change_log(name, None, |id| catalog::delete_log(id, name)).await?,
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
    ) -> Result<v1::ListLogsResponse, CatalogError> {
        self.parts.catalog.refresh().await?;
        let (logs, more) =
            self.parts.catalog.view(|catalog| catalog.logs_after(after, pattern, limit)).unwrap_or_default();
        Ok(v1::ListLogsResponse { logs, more })
    }

    /// Describes a log, with a report on each of its replicas.
    ///
    /// # Errors
    /// If there is no such log.
    pub async fn describe_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
    ) -> Result<v1::DescribeLogResponse, LogLookupError> {
        let listed = self.parts.catalog.look_up(name, id).await?;
        Ok(self.parts.reports.describe(listed.id, &listed.log, &listed.replicas).await)
    }

    /// Addresses of the cluster's nodes, as known here. Sends no requests.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.parts.context.located(self.parts.catalog.view(Catalog::peers).unwrap_or_default())
    }

    /// The node's cluster; `None` before it has one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.parts.context.peers().cluster()
    }

    /// True if the node's cluster was recovered from `cluster`.
    pub fn is_recovered_from(&self, cluster: ClusterId) -> bool {
        self.parts.context.peers().me().recovered_from.contains(&cluster.get())
    }

    /// Peers that belong to another cluster, and the next step. `None` once a peer of the
    /// node's own cluster has answered. Until then, clients should not be sent here.
    pub fn foreign_peers(&self) -> watch::Receiver<Option<String>> {
        self.parts.context.progress().foreign_peers()
    }

    /// The reason why a new node still waits, until it has created or joined a cluster.
    pub fn why_no_cluster(&self) -> Option<String> {
        self.parts.context.progress().why_no_cluster().map(|reason| format!("the node waits for a cluster: {reason}"))
    }

    /// Nodes and ids of the catalog's replicas, voters and learners, as this node's own replica
    /// knows them.
    pub fn catalog_replicas(&self) -> Vec<(NodeId, ReplicaId)> {
        let Some(catalog) = self.parts.catalog.replica() else { return Vec::new() };
        catalog.status().membership.replicas.into_iter().map(|(replica, node)| (node, replica)).collect()
    }

    /// Allots a producer id that was never used before. Also returns the time of the allotment.
    ///
    /// # Errors
    /// If the catalog's leader does not answer.
    pub async fn allocate_producer(&self) -> Result<(ProducerId, Timestamp), AllocateProducerError> {
        // With the id, the caller learns which log has the requested name. So the local copy
        // must be up to date.
        match self.parts.catalog.change_unless_cut_off(catalog::allocate_producers(1)).await? {
            Outcome::Producers(allotted) => {
                Ok((ProducerId::new(allotted.first), Timestamp::new(allotted.allocated_at)))
            }
            Outcome::Error(error) => Err(AllocateProducerError::Refused { reason: error.message }),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Stops every replica and closes the journal.
    pub async fn shutdown(&self) {
        self.parts.shutdown().await;
    }

    /// Number of the node.
    pub fn id(&self) -> NodeId {
        self.parts.context.config().node
    }
}

/// Error for a local replica that cannot be used in this `state`.
fn unusable_replica_error(state: Option<RunState>, replicas: Vec<NodeAddress>) -> LogLookupError {
    match state {
        Some(RunState::Failed { reason, damaged: true }) => LogLookupError::Damaged { reason, replicas },
        Some(RunState::Failed { reason, .. }) => LogLookupError::Starting { reason, replicas },
        _ => LogLookupError::Starting { reason: "it has not been started yet".to_owned(), replicas },
    }
}
