//! A node of Quipu inside your program: the processes of the program are the cluster.
//!
//! ```no_run
//! # async fn example() -> Result<(), quipu_embedded::sdk::BoxError> {
//! let peers = [(1, "127.0.0.1:7001"), (2, "127.0.0.1:7002"), (3, "127.0.0.1:7003")];
//! let node = quipu_embedded::Node::builder(1, "data/1").peers(peers).start().await?;
//! node.ready().await?;
//! println!("{:?}", node.client().list_logs().await?);
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! The node runs on the caller's tokio runtime, with a few threads for its disk. It reads no environment variable,
//! installs no signal handler, allocator or tracing subscriber, and never ends the process.
//!
//! Cargo features, all off by default: `http`, `kafka`, `otlp`, and `rocksdb`, which needs a C++ compiler.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod builder;
mod metrics;
mod network;
mod node;

pub use builder::{Builder, StartError};
pub use node::{LeaveError, Node};
pub use prometheus_client;
pub use quipu_sdk as sdk;
pub use quipu_server::Failure;
pub use quipu_server::config::ConfigError;

impl Node {
    /// Configures the node with the number `id` (from 1). Its data `directory` is created if it is missing.
    pub fn builder(id: u64, directory: impl Into<std::path::PathBuf>) -> Builder {
        Builder::new(id, directory.into())
    }
}
