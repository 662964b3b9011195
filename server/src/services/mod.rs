//! Operations of a node for its clients, for every wire protocol.
//!
//! ```text
//!   crate::grpc ────────────┐
//!   crate::kafka ───────────┴─▶ Services ─▶ permissions ─▶ Permit ─▶ a function ─▶ RaftNode
//!    converts messages
//! ```
//!
//! A protocol identifies a [`Sender`], and calls a method of [`Services`] with a request of `quipu.v1`. The
//! method checks the permission, charges the quotas and writes the audit record. All other functions are
//! private, and take a [`Permit`](permit::Permit).
//!
//! This module knows neither consensus nor storage nor gRPC. All errors are a typed [`v1::Error`] that names
//! the limit or the reason. A refused request has changed nothing.

mod access;
mod activity;
mod admission;
mod append;
pub(crate) mod arrival;
pub(crate) mod background;
mod backups;
mod checkpoints;
mod consumer_groups;
mod credentials;
mod cursors;
mod directory;
mod error_mapping;
pub(crate) mod footprint;
pub(crate) mod group_settings;
mod inspection;
mod log;
mod logs;
mod metrics;
mod operator;
mod partition;
mod permissions;
mod permit;
mod placement;
mod queues;
mod quotas;
mod read;
pub(crate) mod read_ahead;
pub(crate) mod read_buffers;
mod reader_groups;
mod refused_topics;
mod relocations;
mod resumptions;
pub(crate) mod resync;
mod reused_sequences;
mod staleness;
mod tiers;
mod topic_defaults;
mod topics;
mod traced_append;
mod transactions;
mod upgrades;
pub(crate) mod windows;
mod writer_sessions;
mod writers;

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quipu_node::{RaftNode, WakeLane};
use quipu_protocol::environment::{Environment, PeerIdentity};
use quipu_protocol::{LogId, MAX_SESSION_MS, MIN_SESSION_MS, NodeId, v1};
use quipu_state::Appended;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::Settings;
use crate::listener::{ConnectionLimit, Warnings};
use crate::security::{Caller, KafkaListener, Registration, Security};
use crate::telemetry::LogFilter;

pub use admission::Requests;
pub use append::Pipeline;
pub(crate) use consumer_groups::{ConsumerGroupError, ConsumerGroupHandle, MAX_OFFSET_METADATA_BYTES, group_lags};
pub(crate) use consumer_groups::{QueueChanges, SharedTopics, describe_share_queues};
pub(crate) use directory::Directory;
pub(crate) use log::PendingAppend;
pub(crate) use logs::check_not_internal_to_kafka;
pub(crate) use metrics::Metrics;
pub(crate) use partition::{Partition, PartitionRead, Position, ReadLimit};
pub use permit::Sender;
pub(crate) use queues::{Offer, ShareQueue, ShareStep, WorkerLines};
pub(crate) use quotas::QuotaChange;
pub use read::Reader;
pub use read_buffers::Buffered;
pub(crate) use refused_topics::{RefusedTopics, TopicRequest};
pub(crate) use relocations::{LeaderElection, TopicReassignment};
pub(crate) use topic_defaults::{MAX_SHORTENED, present_defaults};
pub(crate) use transactions::{ANY_CONNECTION, OpenTransaction, TransactionHandle};

/// Maximum of `max_batch_bytes` for every log.
pub(crate) const MAX_BATCH_BYTES: usize = 64 << 20;

/// All calls of a node's clients. Clones share the same node.
#[derive(Clone)]
pub struct Services(pub(crate) SharedNode);

/// A client's connection through a protocol other than gRPC. The connection counts against the limits until this value
/// is dropped.
pub struct Login {
    /// `None` on a node without TLS.
    secured: Option<(Arc<Security>, Registration)>,
    lane: WakeLane,
}

impl Services {
    /// Registers a connection from the address `from`. `peer` is the identity from its TLS handshake.
    pub fn connect(&self, from: SocketAddr, peer: PeerIdentity) -> Login {
        let secured = self.0.security.clone().map(|security| {
            let registration = security.connect(from, peer);
            (security, registration)
        });
        Login { secured, lane: WakeLane::default() }
    }
}

impl Login {
    /// Identifies the sender of a call, which the audit log names `call`. `authorization` has the name and
    /// the secret of a user without a certificate, as in HTTP.
    pub async fn sender(&self, call: &str, authorization: Option<&[u8]>) -> Result<Sender, v1::Error> {
        let caller = match &self.secured {
            Some((security, registration)) => {
                Caller::log_in(Arc::clone(security), registration.connection(), authorization, call).await?
            }
            None => Caller::UNCHECKED,
        };
        Ok(Sender { caller, lane: Some(self.lane.clone()), span: None })
    }
}

/// State that all services share.
pub(crate) struct Shared {
    pub(crate) node: RaftNode,
    pub(crate) node_id: NodeId,
    /// Version of the program.
    pub(crate) version: String,
    pub(crate) settings: Settings,
    /// Keys of the settings that follow the node's machine, and that no operator has chosen.
    pub(crate) fitted_keys: Vec<&'static str>,
    pub(crate) cluster_name: Option<String>,
    /// The setting `archive.store`.
    pub(crate) store_address: Option<String>,
    pub(crate) environment: Environment,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) kafka_listeners: Vec<Arc<KafkaListener>>,
    /// Cancelled when a shutdown begins. Streams without an end of their own end then.
    pub(crate) shutdown: CancellationToken,
    /// Clients' requests that a shutdown waits for. Each holds a token while it is answered.
    pub(crate) active_requests: TaskTracker,
    /// Appends in flight on all Append streams.
    pub(crate) windows: Arc<windows::Windows>,
    pub(crate) background: background::BackgroundReads,
    pub(crate) read_ahead: Arc<read_ahead::ReadAheadSlots>,
    /// Separate slots for Kafka's consumers, which may keep a slot while they pause.
    pub(crate) fetch_ahead: Arc<read_ahead::ReadAheadSlots>,
    pub(crate) read_buffers: Arc<read_buffers::ReadBuffers>,
    /// Held while a large compressed batch is decompressed on a separate thread, so that a node does only one at a
    /// time.
    pub(crate) expanding: tokio::sync::Mutex<()>,
    /// Limits the warnings about refused appends.
    pub(crate) warnings: parking_lot::Mutex<Warnings>,
    pub(crate) refused_topics: RefusedTopics,
    pub(crate) worker_lines: WorkerLines,
    pub(crate) resync_sessions: resync::ResyncSessions,
    pub(crate) catalog_refreshes: directory::CatalogRefreshes,
    pub(crate) resumptions: resumptions::Resumptions,
    /// `None` if another part of the program decides what is logged.
    pub(crate) log_filter: Option<LogFilter>,
    /// Counters of the services.
    pub(crate) metrics: Arc<Metrics>,
    /// Open connections of clients and peers, and those for HTTP.
    pub(crate) connections: ConnectionLimit,
    pub(crate) http_connections: ConnectionLimit,
}

/// Returns the error for a request during a shutdown.
fn shutting_down() -> v1::Error {
    v1::Error::unavailable("the node is shutting down")
}

/// Runs `work`, and cancels it with an error if the node's disk hangs. `work` must therefore be safe to abandon.
async fn unless_disk_hangs<T>(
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
fn wait(wait_ms: u32) -> Result<Duration, v1::Error> {
    const MAX_WAIT_MS: u32 = 60_000;
    if wait_ms > MAX_WAIT_MS {
        return Err(v1::Error::too_large("wait_ms", MAX_WAIT_MS.into(), wait_ms.into()));
    }
    Ok(Duration::from_millis(wait_ms.into()))
}

/// Parses the `text` in a request's `field`.
fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, v1::Error> {
    text.parse().map_err(|error| v1::Error::invalid_argument(field, error))
}

/// Parses the `text` in a request's `field`; `None` if it is empty.
fn parse_optional<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<Option<T>, v1::Error> {
    if text.is_empty() {
        return Ok(None);
    }
    parse(field, text).map(Some)
}

/// Converts a request's field `log_id`. 0 becomes `None`, which accepts any log with the requested name.
fn log_id(id: u64) -> Option<LogId> {
    (id != 0).then(|| LogId::new(id))
}

/// Checks the field `limit` of a listing, and returns the size of its page. A limit of 0 selects the default.
fn page_size(limit: u32) -> Result<usize, v1::Error> {
    const MAX_PAGE: u32 = 10_000;
    match limit {
        0 => Ok(1_000),
        1..=MAX_PAGE => Ok(limit as usize),
        _ => Err(v1::Error::too_large("limit", MAX_PAGE.into(), limit.into())),
    }
}

/// Checks that the number of bytes of a `field` is within `bounds`.
fn check_length(field: &str, bytes: usize, bounds: RangeInclusive<usize>) -> Result<(), v1::Error> {
    if bounds.contains(&bytes) {
        return Ok(());
    }
    let (min, max) = bounds.into_inner();
    let expected = if min == max { max.to_string() } else { format!("{min} to {max}") };
    Err(v1::Error::invalid_argument(field, format!("it has {bytes} bytes: expected {expected}")))
}

/// Checks the timeout of a session, in `field`.
fn check_session_timeout(field: &str, ms: u64) -> Result<(), v1::Error> {
    match ms {
        MIN_SESSION_MS..=MAX_SESSION_MS => Ok(()),
        _ => Err(v1::Error::invalid_argument(field, format!("{ms} is not from {MIN_SESSION_MS} to {MAX_SESSION_MS}"))),
    }
}

impl Shared {
    /// Counts an answered append that `began` at this monotonic time.
    pub(crate) fn count_append(&self, began: Duration, bytes: usize, outcome: &Result<Appended, v1::Error>) {
        self.metrics.append(bytes, outcome);
        if outcome.is_ok() {
            self.metrics.activity.on_append(self.environment.clock.monotonic().saturating_sub(began));
        }
    }

    /// Continues the history of the node's activity. Called once in each `interval`.
    pub(crate) fn observe_activity(&self, interval: Duration) {
        let (fsyncs, is_syncing) = self.node.reports().disk_activity();
        let syncing = if is_syncing { interval } else { Duration::ZERO };
        self.metrics.activity.observe(self.environment.clock.wall(), self.metrics.counters(), fsyncs, syncing);
    }
}
