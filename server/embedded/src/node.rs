//! A running node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use quipu_sdk::environment::Task;
use quipu_sdk::{Client, ClientConfig, Environment, NodeId, PlacementError};
use quipu_server::{Failure, Server};
use quipu_storage::Disk;
use tokio::sync::SetOnce;

use crate::metrics;

/// Pause between two checks whether the last tasks have released the data directory. Libraries own some of these tasks,
/// so they cannot be awaited.
const RELEASE_INTERVAL: Duration = Duration::from_millis(1);
/// Longest time that a shutdown waits for the release of the data directory.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);

const SHUT_DOWN: &str = "the node was shut down";

/// A running node. Dropping it is like a crash: nothing acknowledged is lost, but the others need an election.
pub struct Node {
    id: NodeId,
    /// `None` after the shutdown.
    running: Mutex<Option<Running>>,
    /// Locked during the shutdown.
    shutting_down: tokio::sync::Mutex<()>,
    has_shut_down: SetOnce<()>,
    client: Client,
    client_config: ClientConfig,
    environment: Environment,
}

/// The parts of a node that use its ports and its data directory.
struct Running {
    server: Arc<Server>,
    disk: Arc<dyn Disk>,
    /// The tasks that gather metrics for the program's registries.
    collectors: Vec<Task>,
}

/// Reason why a node has not left its cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// The cluster has refused the removal, or did not answer.
    #[error(transparent)]
    Request(#[from] PlacementError),
    /// The node has failed meanwhile. The removal continues.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Node {
    pub(crate) fn new(
        server: Server,
        client: Client,
        client_config: ClientConfig,
        environment: Environment,
        disk: Arc<dyn Disk>,
    ) -> Self {
        Self {
            id: server.node().id(),
            running: Mutex::new(Some(Running { server: Arc::new(server), disk, collectors: Vec::new() })),
            shutting_down: tokio::sync::Mutex::new(()),
            has_shut_down: SetOnce::new(),
            client,
            client_config,
            environment,
        }
    }

    /// Number of the node.
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// Waits until the node takes part in its cluster, without a time limit. A new cluster needs all of its founders.
    /// After a restart, this does not wait for a majority.
    pub async fn ready(&self) -> Result<(), Failure> {
        self.until_shutdown(async |server| server.ready().await).await?
    }

    /// Allows a node with [`explicit_founding`](crate::Builder::explicit_founding) to create its cluster. Call it once in
    /// the life of the cluster, for example under a flag of your program. The permission ends with this
    /// start of the node. Changes nothing if the node has a cluster.
    ///
    /// # Errors
    /// If the node has been shut down.
    pub fn found_cluster(&self) -> std::io::Result<()> {
        let running = self.running.lock();
        let running = running.as_ref().ok_or_else(|| std::io::Error::other(SHUT_DOWN))?;
        running.server.node().permit_founding();
        Ok(())
    }

    /// Returns the reason why the node is not ready. If the node itself is ready, returns the reason why a state
    /// replica or a database of this program does not serve. Only those count that use the node's
    /// [`client`](Self::client) or its [`environment`](Self::environment).
    ///
    /// `None` once all of them serve and have caught up: only then restart the next process.
    pub fn why_not_ready(&self) -> Option<String> {
        let Some(server) = self.server() else { return Some(SHUT_DOWN.to_owned()) };
        server.failed().now_or_never().map(|failure| failure.reason).or_else(|| server.why_not_ready())
    }

    /// A client of the whole cluster, which reaches this node through memory. It also works after this node's end.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Configuration of [`client`](Self::client).
    pub fn client_config(&self) -> ClientConfig {
        self.client_config.clone()
    }

    /// Environment of [`client`](Self::client). Pass it to further clients, such as the one of `quipu-sqlite`.
    pub fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// Waits until the node cannot continue, for example after a failed fsync. [Shut it down](Self::shutdown) then. Also
    /// returns after the shutdown.
    pub async fn failed(&self) -> Failure {
        self.until_shutdown(async |server| server.failed().await).await.unwrap_or_else(|shut_down| shut_down)
    }

    /// Returns the metrics of the node, and of the program's replicas and databases, as OpenMetrics text. It is empty after
    /// the shutdown.
    pub async fn metrics(&self) -> String {
        self.until_shutdown(async |server| server.metrics().await.into_text()).await.unwrap_or_default()
    }

    /// Adds these metrics to the program's `registry`, until the node ends. They are gathered every 5 s.
    pub async fn register_metrics(&self, registry: &mut Registry) {
        let Some(server) = self.server() else { return };
        let (collector, task) = metrics::gather(server, &self.environment).await;
        registry.register_collector(Box::new(collector));
        if let Some(running) = &mut *self.running.lock() {
            running.collectors.retain(|task| !task.is_finished());
            running.collectors.push(task);
        }
    }

    /// Moves the node's replicas to others, and returns once it is no member any more. The removal continues if the future
    /// is dropped. [`Client::placement`] shows its progress, can end it, and removes other nodes.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.client.placement().remove(self.id(), None).await?;
        let end = self.failed().await;
        if end.is_removed { Ok(()) } else { Err(end.into()) }
    }

    /// Hands leaderships over, lets requests finish, and releases the ports and the data directory. Any number of tasks may
    /// call it, and all return after the end.
    pub async fn shutdown(&self) {
        let _shutdown_lock = self.shutting_down.lock().await;
        let Some(Running { server, disk, collectors }) = self.running.lock().take() else { return };
        // This ends the calls in `until_shutdown`, which then drop their references to the server.
        let _ = self.has_shut_down.set(());
        server.shutdown().await;
        drop((server, collectors));
        let clock = &self.environment.clock;
        let released = async {
            while Arc::strong_count(&disk) > 1 {
                clock.sleep(RELEASE_INTERVAL).await;
            }
        };
        if clock.timeout(RELEASE_LIMIT, released).await.is_err() {
            tracing::warn!("the data directory stays locked until its last operation ends");
        }
    }

    fn server(&self) -> Option<Arc<Server>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.server))
    }

    /// Runs `call` with the server. Fails if the node is shut down before the call completes.
    async fn until_shutdown<T>(&self, call: impl AsyncFnOnce(Arc<Server>) -> T) -> Result<T, Failure> {
        let shut_down = || Failure { reason: SHUT_DOWN.to_owned(), is_removed: false };
        let server = self.server().ok_or_else(shut_down)?;
        tokio::select! {
            biased;
            output = call(server) => Ok(output),
            _ = self.has_shut_down.wait() => Err(shut_down()),
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).field("why_not_ready", &self.why_not_ready()).finish()
    }
}
