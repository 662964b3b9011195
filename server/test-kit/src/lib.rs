//! A cluster in memory for `#[tokio::test]`. It runs the real node, without ports and files.
//!
//! ```
//! use quipu_test::sdk::{LogConfig, LogName, ProducerConfig};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), quipu_test::sdk::BoxError> {
//! let cluster = quipu_test::cluster(3).await;
//! let (client, log): (_, LogName) = (cluster.client(), "orders".parse()?);
//! client.create_log(&log, LogConfig::default()).await?;
//! cluster.leader(&log).await.kill();
//! let producer = client.producer(&log, ProducerConfig::default())?;
//! producer.append(vec![producer.record("first")]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! All time is tokio's: with `#[tokio::test(start_paused = true)]`, elections and timeouts take none.
//! Like an assertion, each call panics if it cannot do its work.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod node;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_fakes::{MemoryNetwork, TestClock};
pub use quipu_sdk as sdk;
use quipu_sdk::{Client, Environment, LogName};

pub use crate::node::Node;

/// Longest sleep while the cluster is founded. The founders' usual pauses between retries are needed only on a real
/// network.
const FOUNDING_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Starts a cluster with the nodes `1..=nodes`, and returns once all of them serve.
pub async fn cluster(nodes: u64) -> Cluster {
    cluster_with(nodes, &[]).await
}

/// Like [`cluster`], with settings of the nodes such as `("raft.sleep_after_ms", 0)`.
pub async fn cluster_with(nodes: u64, settings: &[(&str, u64)]) -> Cluster {
    assert!(nodes > 0, "a cluster needs at least one node");
    let system = sdk::system::environment();
    let clock = Arc::new(TestClock::running().starting_at(system.clock.wall()));
    let network = MemoryNetwork::default();
    let environment = Environment { clock: clock.clone(), network: Arc::new(network.clone()), ..system };
    let nodes: Vec<_> = (1..=nodes).map(|id| Node::new(id, nodes, settings, &environment, &network)).collect();
    clock.shorten_sleeps(FOUNDING_RETRY_DELAY);
    join_all(nodes.iter().map(Node::start)).await;
    join_all(nodes.iter().map(Node::serving)).await;
    clock.stop_shortening_sleeps();
    Cluster { nodes, clock, environment }
}

/// Nodes with their disks, their network and their clock. Dropping it ends them.
pub struct Cluster {
    nodes: Vec<Node>,
    clock: Arc<TestClock>,
    environment: Environment,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

impl Cluster {
    /// A new client on a machine of its own.
    pub fn client(&self) -> Client {
        Client::new(self.client_config(), self.environment()).expect("the defaults are valid")
    }

    /// The defaults of a client, with the nodes' addresses.
    pub fn client_config(&self) -> sdk::ClientConfig {
        self.nodes[0].client_config()
    }

    /// The cluster's clock and network, for the code under test.
    pub fn environment(&self) -> Environment {
        self.environment.clone()
    }

    /// All nodes, by their numbers.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The node with this number, from 1.
    pub fn node(&self, id: u64) -> &Node {
        let found = self.nodes.iter().find(|node| node.id().get() == id);
        found.unwrap_or_else(|| panic!("there is no node {id}: expected 1 to {}", self.nodes.len()))
    }

    /// Waits until a majority has confirmed a leader of `log`, and returns it.
    pub async fn leader(&self, log: &LogName) -> &Node {
        let client = self.client();
        loop {
            client.barrier(log).await.unwrap_or_else(|error| panic!("{log} has no leader: {error}"));
            if let Some(leader) = client.describe_log(log).await.unwrap_or_else(|error| panic!("{log}: {error}")).leader
            {
                return self.node(leader.get());
            }
        }
    }

    /// Moves the clocks of all nodes and clients forward at once. Their sleeps and timeouts end as if `time` had passed.
    pub fn advance(&self, time: Duration) {
        self.clock.advance(time);
    }
}
