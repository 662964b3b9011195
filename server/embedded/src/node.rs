//! A running node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use quipu_sdk::environment::Task;
use quipu_sdk::{Client, ClientConfig, Environment, NodeId, PlacementError};
use quipu_server::{Failure, Server};
use quipu_storage::Disk;

use crate::metrics;

/// Interval and limit of the wait for the last tasks that use the data directory. Libraries own some of them.
const RELEASE_INTERVAL: Duration = Duration::from_millis(1);
const RELEASE_LIMIT: Duration = Duration::from_secs(10);

/// A running node. Dropping it is like a crash: nothing acknowledged is lost, but the others need an election.
pub struct Node {
    server: Arc<Server>,
    client: Client,
    client_config: ClientConfig,
    environment: Environment,
    disk: Arc<dyn Disk>,
    collectors: Mutex<Vec<Task>>,
}

/// Reason why a node has not left its cluster.
#[derive(Debug, thiserror::Error)]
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
        Self { server: Arc::new(server), client, client_config, environment, disk, collectors: Mutex::default() }
    }

    /// Number of the node.
    pub fn id(&self) -> NodeId {
        self.server.node().id()
    }

    /// Waits until the node takes part in its cluster, without a time limit. A new cluster needs all of its founders.
    /// After a restart, this does not wait for a majority.
    pub async fn ready(&self) -> Result<(), Failure> {
        self.server.ready().await
    }

    /// Says what the node waits for. `None` once it serves and has caught up: only then restart the next one.
    pub fn why_not_ready(&self) -> Option<String> {
        self.failed().now_or_never().map(|failure| failure.reason).or_else(|| self.server.why_not_ready())
    }

    /// A client of the whole cluster, which reaches this node through memory. It also works after this node's end.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Configuration of that client.
    pub fn client_config(&self) -> ClientConfig {
        self.client_config.clone()
    }

    /// Environment of that client, for further ones such as that of `quipu-sqlite`.
    pub fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// Waits until the node cannot continue, for example after a failed fsync. [Shut it down](Self::shutdown) then.
    pub async fn failed(&self) -> Failure {
        self.server.failed().await
    }

    /// Returns the node's metrics as OpenMetrics text.
    pub async fn metrics(&self) -> String {
        self.server.metrics().await.into_text()
    }

    /// Adds the node's metrics to the program's `registry`, until the node ends. They are gathered every 5 s.
    pub async fn register_metrics(&self, registry: &mut Registry) {
        let (collector, task) = metrics::gather(Arc::clone(&self.server), &self.environment).await;
        registry.register_collector(Box::new(collector));
        let mut collectors = self.collectors.lock();
        collectors.retain(|task| !task.is_finished());
        collectors.push(task);
    }

    /// Moves the node's replicas to others, and returns once it is no member any more. The removal continues if the future
    /// is dropped. [`Client::placement`] shows its progress, can end it, and removes other nodes.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.client.placement().remove(self.id(), None).await?;
        let end = self.failed().await;
        if end.is_removed { Ok(()) } else { Err(end.into()) }
    }

    /// Hands leaderships over, lets requests finish, and releases the ports and the data directory.
    pub async fn shutdown(self) {
        let Self { server, environment: Environment { clock, .. }, disk, collectors, .. } = self;
        server.shutdown().await;
        drop((server, collectors));
        let released = async {
            while Arc::strong_count(&disk) > 1 {
                clock.sleep(RELEASE_INTERVAL).await;
            }
        };
        if clock.timeout(RELEASE_LIMIT, released).await.is_err() {
            tracing::warn!("the data directory stays locked until its last operation ends");
        }
    }
}
