//! A node's metrics in the registry of its host. A registry cannot wait, so that a task gathers them.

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

/// The last metrics of a node; none after its end.
#[derive(Debug)]
pub(crate) struct Gathered(watch::Receiver<MetricsSnapshot>);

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
        self.0.has_changed().map_or(Ok(()), |_| self.0.borrow().encode(encoder))
    }
}
