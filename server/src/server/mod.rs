//! The assembly of a node, and its life from start to shutdown.
//!
//! ```text
//!   start     listen ─▶ RaftNode ─▶ serve (health: NOT_SERVING)
//!                                      │ the node takes part
//!                                      ▼
//!                                   SERVING ──── failed: a reason for the operator
//!                                      │ shutdown requested
//!                                      ▼
//!   shutdown  NOT_SERVING ─▶ hand leadership over ─▶ stop accepting, end
//!             streams ─▶ wait for requests, at most the grace ─▶ cut
//!             connections, the peers' and HTTP's too ─▶ close the storage
//! ```
//!
//! The node serves before it takes part in its cluster, because its peers have to reach it for
//! that.

mod features;
mod options;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use quipu_node::{Fatal, NodeConfig, NodeStartError, ProcessInfo, RaftNode, Recovered, RecoveryError, RecoveryMode};
use quipu_objects::{Store, StoreError, no_cloud};
use quipu_protocol::environment::{BoxFuture, Environment, Task};
use quipu_protocol::transport::{AddressError, MAX_FRAME_BYTES};
use quipu_protocol::v1::access_server::AccessServer;
use quipu_protocol::v1::backups_server::BackupsServer;
use quipu_protocol::v1::checkpoints_server::CheckpointsServer;
use quipu_protocol::v1::cluster_server::ClusterServer;
use quipu_protocol::v1::consumer_groups_server::ConsumerGroupsServer;
use quipu_protocol::v1::cursors_server::CursorsServer;
use quipu_protocol::v1::inspection_server::InspectionServer;
use quipu_protocol::v1::operator_server::OperatorServer;
use quipu_protocol::v1::placement_server::PlacementServer;
use quipu_protocol::v1::queues_server::QueuesServer;
use quipu_protocol::v1::reader_groups_server::ReaderGroupsServer;
use quipu_protocol::v1::records_server::RecordsServer;
use quipu_protocol::v1::resync_server::ResyncServer;
use quipu_protocol::v1::tiers_server::TiersServer;
use quipu_protocol::v1::topics_server::TopicsServer;
use quipu_protocol::v1::transactions_server::TransactionsServer;
use quipu_protocol::v1::writer_sessions_server::WriterSessionsServer;
use quipu_raft::Gauge;
use quipu_storage::{Disk, Kv, KvError};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::InterceptorLayer;
use tower::util::MapResponseLayer;

use self::features::{BoundPorts, Ports};
use self::options::node_config;
use crate::config::{ServerConfig, Settings};
use crate::grpc::{
    ClusterCheck, Grpc, LoginLayer, MAX_ACCESS_MESSAGE_BYTES, MAX_MESSAGE_BYTES, MAX_NAME_MESSAGE_BYTES, ReceiveLayer,
    STREAM_WINDOW_SHARE, read_body,
};
use crate::health::Health;
use crate::listener::{self, ConnectionLimit, Warnings};
use crate::metrics::MetricsSnapshot;
use crate::pages::{self, Pages};
use crate::reflection;
use crate::security::{self, Accepted, Port, Security, SecurityError};
use crate::services::background::BackgroundReads;
use crate::services::footprint::MAX_STREAMS_PER_CONNECTION;
use crate::services::read_ahead::ReadAheadSlots;
use crate::services::read_buffers::ReadBuffers;
use crate::services::resync::ResyncSessions;
use crate::services::windows::Windows;
use crate::services::{Metrics, RefusedTopics, Services, Shared, WorkerLines};
use crate::telemetry::LogFilter;

/// Interval between probes of an idle connection. The connection is closed if a probe is not
/// answered within the same time.
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// Leaderships must be handed over within the grace period divided by this.
const HAND_OVER_SHARE: u32 = 2;
/// File descriptors that are reserved for peers and files, but at most half of all.
const RESERVED_DESCRIPTORS: u64 = 1_024;
/// Time for connections to send the last answers during a shutdown.
const LAST_ANSWERS: Duration = Duration::from_millis(200);

/// Interval at which the readiness in `grpc.health.v1` is brought up to date.
const READINESS_INTERVAL: Duration = Duration::from_millis(200);

/// Time for the last audit records during a shutdown.
const LAST_AUDIT_RECORDS: Duration = Duration::from_secs(1);

/// Opens the node's metadata store. Called once, when the node starts.
pub type KvFactory = Arc<dyn Fn() -> Result<Arc<dyn Kv>, KvError> + Send + Sync>;

/// External resources of a node. `quipu serve` passes those of the operating system, and the
/// simulator its own.
#[derive(Clone)]
pub struct NodeEnvironment {
    /// Clock, random numbers, tasks and network.
    pub environment: Environment,
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// Opens the metadata store inside the data directory.
    pub kv: KvFactory,
    /// CPU time of the node's process, microseconds.
    pub cpu_micros: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Log filter of the process, if operators may change it through the node.
    pub log_filter: Option<LogFilter>,
    /// Maximum number of open file descriptors of the process, if there is one.
    pub max_descriptors: Option<u64>,
    /// Version of the program, for the status, the metrics and the node's log. Default: the version of this crate.
    pub version: Option<String>,
    /// The object store. Without one, the node opens the directory that its configuration names.
    pub store: Option<Store>,
}

/// A running node. Dropping it ends the node like a crash; see [`shutdown`](Self::shutdown).
pub struct Server {
    shared: Arc<Shared>,
    health: Health,
    address: SocketAddr,
    /// Maximum duration of a shutdown, without closing the storage.
    grace: Duration,
    /// Cancelled after the grace period of a shutdown, or when the server is dropped. All
    /// connections are closed then.
    severed: CancellationToken,
    serving: Mutex<Option<Task>>,
    ports: Ports,
    _securing: Option<Vec<Task>>,
    _announcing: Task,
    _closing_stalled_readers: Task,
    _exporting: Option<Task>,
}

/// Reason why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The object store or its keys cannot be used.
    #[error("archive.store: {0}")]
    Store(#[from] StoreError),
    /// The node cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The configured address.
        address: String,
        /// Error of the network.
        source: std::io::Error,
    },
    /// The configuration needs a part that this program was built without.
    #[error("{key} is set, but this program was built without the cargo feature {feature:?}: enable it")]
    MissingFeature {
        /// Key in the configuration.
        key: &'static str,
        /// Name of the feature.
        feature: &'static str,
    },
    /// The address of the collector for spans is invalid.
    #[error("telemetry.otlp_endpoint: {0}")]
    Collector(#[from] AddressError),
    /// The node cannot use its certificates.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The node refuses its configuration or its data directory.
    #[error(transparent)]
    Node(#[from] NodeStartError),
}

/// Reason why a running node cannot continue.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Failure {
    /// Cause and next step, for the operator.
    pub reason: String,
    /// True if the node was removed from its cluster.
    pub is_removed: bool,
}

impl Server {
    /// Assembles and starts a node. Returns once it listens; [`ready`](Self::ready) resolves once
    /// it takes part in its cluster.
    ///
    /// Boxed, as is [`shutdown`](Self::shutdown): the body of an `async fn` is compiled
    /// again in every program that calls it, here with all services.
    pub fn start(config: ServerConfig, outside: NodeEnvironment) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(config, outside))
    }

    async fn assemble(config: ServerConfig, outside: NodeEnvironment) -> Result<Self, StartError> {
        let NodeEnvironment { mut environment, disk, kv, cpu_micros, log_filter, max_descriptors, version, store } =
            outside;
        let version = version.unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned());
        features::check(&config)?;
        let severed = CancellationToken::new();
        let max_connections = connections_within(config.settings(), max_descriptors);
        let secured =
            security::secure(&config, Settings { max_connections, ..config.settings().clone() }, &mut environment)?;
        if secured.is_none() {
            security::downgrade::check(&*disk, config.settings())?;
        }
        let exporting = features::export_spans(&config, &mut environment, &severed)?;
        let unavailable = |source| StartError::Listen { address: config.listen().to_owned(), source };
        let listener = environment.network.listen(config.listen()).await.map_err(unavailable)?;
        let address = listener.local_address().map_err(unavailable)?;
        let ports = BoundPorts::new(&config, &environment, secured.as_deref()).await?;
        let kafka_listeners = ports.kafka_listeners();
        let metrics = Arc::new(Metrics::default());
        let counted = Arc::clone(&metrics);
        let reported = secured.clone();
        let process = ProcessInfo {
            version: version.clone(),
            cpu_micros: Arc::clone(&cpu_micros),
            services: Arc::new(move || counted.counters()),
            security: Arc::new(move || reported.as_ref()?.report()),
        };
        let mut node_config = NodeConfig { process, ..node_config(&config) };
        node_config.bootstrap.kafka_endpoints = kafka_listeners.iter().map(|listener| listener.endpoint()).collect();
        let directory = || config.store().map(|location| location.create(no_cloud, &environment));
        node_config.archive.store = store.map(Ok).or_else(directory).transpose()?;
        let node = RaftNode::start(node_config, environment.clone(), Arc::clone(&disk), || kv()).await?;
        security::downgrade::mark(&*disk, secured.is_some());

        let start = |connections| {
            Security::start(&config, &environment, node.clone(), connections, kafka_listeners.clone(), disk)
        };
        let (security, securing) = secured.map(start).unzip();
        let settings = config.settings().clone();
        let window_bytes = u32::try_from(settings.connection_window_bytes).unwrap_or(u32::MAX);
        let shared = Arc::new(Shared {
            node,
            node_id: config.node(),
            version,
            environment: environment.clone(),
            security: security.clone(),
            kafka_listeners,
            shutdown: CancellationToken::new(),
            active_requests: TaskTracker::new(),
            windows: Windows::new(settings.append_buffer_bytes, window_bytes / STREAM_WINDOW_SHARE),
            background: BackgroundReads::default(),
            read_ahead: ReadAheadSlots::new(Arc::clone(&environment.clock)),
            expanding: Default::default(),
            warnings: Warnings::new(Arc::clone(&environment.clock)).into(),
            fetch_ahead: ReadAheadSlots::new(Arc::clone(&environment.clock)),
            read_buffers: ReadBuffers::new(Arc::clone(&environment.clock), settings.read_buffer_bytes),
            worker_lines: WorkerLines::default(),
            refused_topics: RefusedTopics::new(Arc::clone(&environment.clock)),
            resync_sessions: ResyncSessions::default(),
            catalog_refreshes: Default::default(),
            resumptions: Default::default(),
            cluster_name: config.cluster_name().map(str::to_owned),
            fitted_keys: config.fitted_keys().to_vec(),
            store_address: config.store().map(|location| location.address.clone()),
            log_filter,
            metrics,
            connections: ConnectionLimit::new("server.max_connections", max_connections),
            http_connections: ConnectionLimit::new("http_connections", settings.http_connections),
            settings,
        });
        let (health, health_service) =
            Health::new(shared.node.clone(), security.clone(), Arc::clone(&environment.states)).await;
        let connections = listener::connections(listener, &environment, shared.connections.clone(), severed.clone());
        let accepting = security.clone();
        let connections =
            connections.map_ok(move |connection| Accepted::new(accepting.as_ref(), connection, Port::Grpc));
        let grpc = Grpc(Services(Arc::clone(&shared)));
        let access = AccessServer::new(grpc.clone());
        let records = RecordsServer::new(grpc.clone());
        let cluster = ClusterServer::new(grpc.clone());
        let serving = tonic::transport::Server::builder()
            .initial_stream_window_size(window_bytes / STREAM_WINDOW_SHARE)
            .initial_connection_window_size(window_bytes)
            .max_frame_size(MAX_FRAME_BYTES)
            .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
            // Clients give up many calls at once while a node is slow. By default, 20 would end their connection.
            .http2_max_pending_accept_reset_streams(Some(MAX_STREAMS_PER_CONNECTION as usize))
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .http2_keepalive_timeout(Some(KEEP_ALIVE))
            .layer(InterceptorLayer::new(ClusterCheck::new(Arc::clone(&shared))))
            .layer(LoginLayer(security))
            .layer(ReceiveLayer(Arc::clone(&shared)))
            .layer(MapResponseLayer::new(read_body::replace))
            .add_service(health_service.max_decoding_message_size(MAX_NAME_MESSAGE_BYTES))
            .add_service(records.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(cluster)
            .add_service(access.max_decoding_message_size(MAX_ACCESS_MESSAGE_BYTES))
            .add_service(ReaderGroupsServer::new(grpc.clone()))
            .add_service(WriterSessionsServer::new(grpc.clone()))
            .add_service(TopicsServer::new(grpc.clone()))
            .add_service(ConsumerGroupsServer::new(grpc.clone()))
            .add_service(TransactionsServer::new(grpc.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(CursorsServer::new(grpc.clone()))
            .add_service(QueuesServer::new(grpc.clone()))
            .add_service(CheckpointsServer::new(grpc.clone()))
            .add_service(BackupsServer::new(grpc.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(TiersServer::new(grpc.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(ResyncServer::new(grpc.clone()))
            .add_service(PlacementServer::new(grpc.clone()))
            .add_service(InspectionServer::new(grpc.clone()))
            .add_service(OperatorServer::new(grpc.clone()))
            .add_optional_service(
                (shared.settings.reflection == 1)
                    .then(|| reflection::service().max_decoding_message_size(MAX_NAME_MESSAGE_BYTES)),
            )
            // A dead letter may be as large as a batch.
            .add_service(shared.node.peers_service().max_decoding_message_size(MAX_MESSAGE_BYTES))
            .serve_with_incoming_shutdown(connections, shared.shutdown.clone().cancelled_owned());
        let serving: BoxFuture<'static, ()> = Box::pin(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the gRPC server ended");
            }
        });
        let serving = environment.tasks.spawn("serve", serving);
        let ports = ports.serve(&shared, &health, &cpu_micros, &severed);
        let announcing = announce(&config, address, Arc::clone(&shared), health.clone());
        Ok(Self {
            _exporting: exporting,
            _closing_stalled_readers: environment
                .tasks
                .spawn("read-buffers", Box::pin(Arc::clone(&shared.read_buffers).run())),
            _announcing: environment.tasks.spawn("announce", Box::pin(announcing)),
            health,
            address,
            grace: Duration::from_millis(shared.settings.shutdown_grace_ms),
            severed,
            ports,
            _securing: securing,
            serving: Mutex::new(Some(serving)),
            shared,
        })
    }

    /// The address on which the node listens for gRPC.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// HTTP address, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.ports.http
    }

    /// Lets `pages` answer all other paths of the HTTP address, and the requests that other nodes forward. Only the first
    /// call has an effect.
    pub fn mount(&self, pages: Arc<dyn Pages>) {
        self.shared.node.answer_forwarded_pages(pages::handler_of(Arc::clone(&pages)));
        self.ports.pages.get_or_init(|| pages);
    }

    /// Address of the first listener for Kafka's clients, if there is one.
    pub fn kafka_address(&self) -> Option<SocketAddr> {
        self.ports.kafka
    }

    /// The calls of clients, for a protocol besides gRPC.
    pub fn services(&self) -> Services {
        Services(Arc::clone(&self.shared))
    }

    /// Gathers the node's metrics, without those of its process.
    pub fn metrics(&self) -> BoxFuture<'static, MetricsSnapshot> {
        let shared = Arc::clone(&self.shared);
        let health = self.health.clone();
        Box::pin(async move { MetricsSnapshot::of(&shared, &health, None).await })
    }

    /// Raft node below the services.
    pub fn node(&self) -> &RaftNode {
        &self.shared.node
    }

    /// Returns true while the node serves a resync, sends the copy of a replica, or catches up itself.
    pub fn moves_history(&self) -> bool {
        let node = &self.shared.node;
        let is_read = self.shared.background.is_active(self.shared.environment.clock.monotonic());
        is_read || node.sends_copies() || node.readiness().has_absent_replicas()
    }

    /// Use of all bounded resources, for tests.
    pub fn footprint(&self) -> Vec<Gauge> {
        self.shared.footprint()
    }

    /// Returns the reason why the node is not ready in the sense of `/readyz`, in one or more lines; `None` if it is
    /// ready. While a node is not ready, no other node should be stopped.
    pub fn why_not_ready(&self) -> Option<String> {
        self.health.why_not_ready()
    }

    /// Waits until the node takes part in its cluster, and answers requests. Some of its replicas
    /// may still be absent: see [`why_not_ready`](Self::why_not_ready).
    pub async fn ready(&self) -> Result<(), Failure> {
        self.shared.node.ready().await.map_err(Failure::of)?;
        self.health.serving().await;
        Ok(())
    }

    /// Waits until the node cannot continue, for example after a failed fsync. The caller then ends
    /// the process.
    pub async fn failed(&self) -> Failure {
        Failure::of(self.shared.node.failed().await)
    }

    /// Hands leaderships over, stops accepting connections, gives requests the configured grace
    /// period to finish, and closes the storage. Further calls do nothing.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.end())
    }

    async fn end(&self) {
        let serving = self.serving.lock().take();
        let Some(serving) = serving else { return };
        let clock = &self.shared.environment.clock;
        let began = clock.monotonic();
        self.health.set_not_serving().await;
        let has_failed = self.shared.node.failed().now_or_never().is_some();
        if let Some(security) = self.shared.security.as_ref().filter(|_| !has_failed) {
            security.audit.flush(LAST_AUDIT_RECORDS.min(self.grace / 4)).await;
        }
        if !has_failed
            && clock.timeout(self.grace / HAND_OVER_SHARE, self.shared.node.leadership().leave()).await.is_err()
        {
            tracing::warn!("leaderships were not handed over in time: the followers will elect new leaders");
        }
        self.shared.shutdown.cancel();
        self.health.close().await;
        self.shared.active_requests.close();
        let time_left = self.grace.saturating_sub(clock.monotonic().saturating_sub(began));
        if clock.timeout(time_left, self.shared.active_requests.wait()).await.is_err() {
            tracing::warn!(
                grace_ms = self.grace.as_millis(),
                "requests did not finish in time: closing their connections"
            );
        }
        // The connections of peers were kept until now, because requests in flight needed them. They never close by
        // themselves, so this wait is short: it only lets the last answers reach the clients. The timeout then drops
        // the serving task, and with it the listener.
        let _ = clock.timeout(LAST_ANSWERS, serving.join()).await;
        self.severed.cancel();
        self.ports.closed().await;
        self.shared.node.shutdown().await;
        tracing::info!("the node has shut down");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.severed.cancel();
    }
}

impl Failure {
    fn of(fatal: Fatal) -> Self {
        let advice = match &fatal {
            Fatal::Journal { .. } => {
                "the state of the disk is unknown, so nothing more is written to it. Check the disk and its free space, and \
                 start the node again: it recovers the data on the disk, and gets the rest from its peers"
            }
            Fatal::Storage { .. } => "check the disk, and start the node again",
            Fatal::Refused { .. } => "check that the node's number, peers and data directory are those of this cluster",
            Fatal::OldDisk { .. } => {
                "start the node with its newest data directory; if that is lost, remove this one and start the node \
                 with an empty one, which gets everything from its peers. If the peers reject each other, too, see \
                 `quipu recover --help`"
            }
            Fatal::Removed { .. } => {
                "its logs are on other nodes. To add this machine again, start it with an empty data directory and --join"
            }
            Fatal::OtherCluster { .. } => {
                "the node has joined neither cluster. Give it the data directory and the peers of one cluster"
            }
            Fatal::Recovered { .. } => {
                "to join the recovered cluster, start this node with an empty data directory. Keep this one until you \
                 know that none of its records is needed. To continue with the former cluster, stop the recovered one"
            }
            Fatal::Expected { .. } => {
                "no cluster was created. To join that cluster, list all its nodes in peers. To create another one, \
                 use another address"
            }
            Fatal::OtherRelease { .. } => "start the node with that release, and do not empty its data directory",
            Fatal::Catalog { .. } => "start the node again; if it fails again, its data directory is damaged",
        };
        Self {
            reason: format!("{fatal}; {advice} (docs/operate/failures.md)"),
            is_removed: matches!(fatal, Fatal::Removed { .. }),
        }
    }
}

/// Logs the start of the node, and sets its health.
fn announce(
    config: &ServerConfig,
    address: SocketAddr,
    shared: Arc<Shared>,
    health: Health,
) -> impl Future<Output = ()> + Send + 'static {
    let data = config.data_directory().map(|path| path.display().to_string()).unwrap_or_default();
    let peers: Vec<String> = config.peers().iter().map(|(node, address)| format!("{node}={address}")).collect();
    tracing::info!(
        version = shared.version,
        node = config.node().get(),
        listen = %address,
        advertised = config.advertised(),
        data,
        peers = peers.join(","),
        "the node starts"
    );
    async move {
        // The caller that waits for the failure reports it.
        if shared.node.ready().await.is_err() {
            return;
        }
        let mut foreign_peers = shared.node.foreign_peers();
        while !shared.shutdown.is_cancelled() {
            let has_foreign_peers = foreign_peers.borrow_and_update().is_some();
            if has_foreign_peers {
                // The node has logged the reason. It answers requests, but it is not ready.
                health.set_not_serving().await;
            } else {
                health.set_serving().await;
                tracing::info!("the node serves");
            }
            let updating = async {
                loop {
                    health.update().await;
                    shared.observe_activity(READINESS_INTERVAL);
                    shared.environment.clock.sleep(READINESS_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = shared.shutdown.cancelled() => {}
                () = updating => {}
                changed = foreign_peers.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Number of connections that may be open. Descriptors are reserved for connections to peers,
/// journal files and RocksDB.
fn connections_within(settings: &Settings, max_descriptors: Option<u64>) -> u64 {
    let affordable = match max_descriptors {
        Some(descriptors) => (descriptors / 2).max(descriptors.saturating_sub(RESERVED_DESCRIPTORS)),
        None => u64::MAX,
    };
    if settings.max_connections > affordable {
        tracing::warn!(
            max_connections = affordable,
            max_descriptors,
            "the limit of open files allows fewer connections than server.max_connections: raise it (ulimit -Hn)"
        );
    }
    settings.max_connections.min(affordable)
}

/// Makes a new cluster of the data directory of one node.
///
/// Boxed for the reason given at [`Server::start`].
///
/// # Errors
/// If the node's certificates are invalid. The future fails with a [`RecoveryError`].
pub fn recover(
    config: &ServerConfig,
    outside: NodeEnvironment,
    mode: RecoveryMode,
) -> Result<LocalBoxFuture<'static, Result<Recovered, RecoveryError>>, SecurityError> {
    let NodeEnvironment { mut environment, disk, kv, store, .. } = outside;
    // Without TLS, the recovery would not notice peers that still run.
    security::secure(config, config.settings().clone(), &mut environment)?;
    let mut node_config = node_config(config);
    // A failure to open the store is ignored here. The recovery reports it for each log that needs the store.
    node_config.archive.store = store.or_else(|| config.store()?.open(no_cloud, &environment).ok());
    Ok(Box::pin(quipu_node::recover(node_config, environment, disk, move || kv(), mode)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_connections_leave_descriptors_for_peers_and_files() {
        let settings = Settings { max_connections: 4_096, ..Settings::default() };
        let descriptor_limits = [None, Some(1 << 20), Some(4_096), Some(1_024)];
        assert_eq!(descriptor_limits.map(|limit| connections_within(&settings, limit)), [4_096, 4_096, 3_072, 512]);
    }
}
