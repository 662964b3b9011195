//! Operations of a node for its clients, for every wire protocol.
//!
//! ```text
//!   crate::grpc ────────────┐
//!   another wire protocol ──┴─▶ services ─▶ RaftNode
//!    converts messages           domain types
//! ```
//!
//! A protocol finds a [`Log`](log::Log) and appends to it, opens a
//! [`Reader`](read::Reader), and calls the functions of the other modules. They check
//! arguments against their bounds, and convert errors of the node.
//!
//! This module knows neither consensus nor storage nor gRPC. All errors are a typed
//! [`v1::Error`](quipu_protocol::v1::Error) that names the limit or the reason. A refused request
//! has changed nothing.

pub(crate) mod access;
pub(crate) mod background;
pub(crate) mod checkpoints;
pub(crate) mod cursors;
mod error_mapping;
pub(crate) mod log;
pub(crate) mod logs;
mod metrics;
pub(crate) mod read;
pub(crate) mod read_ahead;
pub(crate) mod read_buffers;
pub(crate) mod reader_groups;
pub(crate) mod sessions;
pub(crate) mod staleness;
mod traced_append;
pub(crate) mod trims;
pub(crate) mod windows;
pub(crate) mod writer_sessions;
pub(crate) mod writers;

use std::sync::Arc;

use quipu_protocol::environment::Environment;
use quipu_protocol::{NodeId, v1};
use quipu_raft::RaftNode;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Settings;
use crate::listener::ConnectionLimit;
use crate::security::Security;

pub(crate) use metrics::Metrics;

/// Maximum of `max_batch_bytes` for every log.
pub(crate) const MAX_BATCH_BYTES: usize = 64 << 20;

/// State that all services share.
pub(crate) struct Shared {
    pub(crate) node: RaftNode,
    pub(crate) node_id: NodeId,
    pub(crate) settings: Settings,
    pub(crate) environment: Environment,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
    /// Cancelled when a shutdown begins. Streams without an end of their own end then.
    pub(crate) shutdown: CancellationToken,
    /// Clients' requests that a shutdown waits for. Each holds a token while it is answered.
    pub(crate) active_requests: TaskTracker,
    /// Appends in flight on all Append streams.
    pub(crate) windows: Arc<windows::Windows>,
    pub(crate) background: background::BackgroundReads,
    pub(crate) read_ahead: read_ahead::ReadAheadSlots,
    pub(crate) read_buffers: Arc<read_buffers::ReadBuffers>,
    pub(crate) sessions: sessions::Sessions,
    /// Counters of the services.
    pub(crate) metrics: Arc<Metrics>,
    /// Open connections of clients and peers, and those for HTTP.
    pub(crate) connections: ConnectionLimit,
    pub(crate) http_connections: ConnectionLimit,
}

/// Answer during a shutdown.
pub(crate) fn shutting_down() -> v1::Error {
    v1::Error::unavailable("the node is shutting down")
}

/// Runs `work`, which changes nothing, unless it waits while the node's disk hangs.
pub(crate) async fn unless_disk_hangs<T>(
    shared: &Shared,
    work: impl Future<Output = Result<T, v1::Error>>,
) -> Result<T, v1::Error> {
    tokio::select! {
        biased;
        done = work => done,
        () = shared.node.leadership().disk_hangs() => Err(v1::Error::unavailable("the node's disk completes no writes")),
    }
}

pub(crate) type SharedNode = Arc<Shared>;

/// Checks and converts a request's field `wait_ms`.
pub(crate) fn wait(wait_ms: u32) -> Result<std::time::Duration, v1::Error> {
    const MAX_WAIT_MS: u32 = 60_000;
    if wait_ms > MAX_WAIT_MS {
        return Err(v1::Error::too_large("wait_ms", MAX_WAIT_MS.into(), wait_ms.into()));
    }
    Ok(std::time::Duration::from_millis(wait_ms.into()))
}
