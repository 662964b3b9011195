//! Exports a node's metrics through the registry of the embedding program. A registry collects synchronously, but the
//! node's metrics are asynchronous. So a task takes a snapshot at intervals, and the registry reads the latest one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_sdk::Environment;
use quipu_sdk::environment::Task;
use quipu_server::{MetricsSnapshot, Server};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(5);

/// Collector of the latest snapshot of a node's metrics. It yields no metrics after the node has ended.
#[derive(Debug)]
pub(crate) struct Gathered(watch::Receiver<MetricsSnapshot>);

/// Takes a first snapshot, and starts the task that renews it until the collector is dropped.
pub(crate) async fn gather(server: Arc<Server>, environment: &Environment) -> (Gathered, Task) {
    let (sender, last) = watch::channel(server.metrics().await);
    let clock = Arc::clone(&environment.clock);
    let gathering = async move {
        while clock.timeout(INTERVAL, sender.closed()).await.is_err() {
            sender.send_replace(server.metrics().await);
        }
    };
    (Gathered(last), environment.tasks.spawn("metrics", Box::pin(gathering)))
}

impl Collector for Gathered {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let has_node_ended = self.0.has_changed().is_err();
        if has_node_ended {
            return Ok(());
        }
        self.0.borrow().encode(encoder)
    }
}
