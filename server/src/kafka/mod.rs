//! Kafka's protocol, as a second protocol over the [services](crate::services). docs/reference/kafka.md describes it.
//!
//! ```text
//!   frames ─▶ connection ─▶ sasl ─▶ call ─┬─ produce, fetch, offsets       partitions
//!             (order, limits)             ├─ groups, members, committed    consumer groups
//!                                         ├─ shares                        share groups
//!                                         ├─ transactions                  transactional ids
//!                                         ├─ coordinators                  the nodes that store groups and ids
//!                                         ├─ tools                         quotas, replicas and leaders, for operators
//!                                         ├─ acls                          permissions
//!                                         └─ metadata, topics, configs     the catalog
//! ```
//!
//! # Invariants
//! - Responses have the order of their requests. No batch is proposed before one of an earlier request.
//! - A batch is acknowledged only once a majority has stored it, whatever `acks` asks for. A batch that may be stored
//!   is never reported as refused.
//! - A partition's [leader epoch](leader_epochs) changes only if its offsets may have got another meaning, as after a
//!   recovery. It is not Raft's term, which rises whenever an idle log wakes up.
//! - An idle log sleeps: its Raft group does not run. Only writes wake it: Produce, DeleteRecords, the markers that
//!   end a transaction, and the locks and acknowledgements of share groups. A read does so only if the replicas do not
//!   agree on the log's range.

mod acls;
mod call;
mod committed;
mod configs;
mod connection;
mod coordinators;
mod credentials;
mod dispatch;
mod failure;
mod fetch;
mod frames;
mod groups;
mod leader_epochs;
mod members;
mod metadata;
mod mixed_groups;
mod offsets;
mod operations;
mod produce;
mod regex;
mod sasl;
mod shares;
mod tools;
mod topics;
mod transactions;
mod unconfirmed;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quipu_protocol::environment::Listener;
use tokio_util::sync::CancellationToken;

use crate::listener::{self, Warnings};
use crate::security::KafkaListener;
use crate::services::Services;

/// Accepts connections until a shutdown begins. Cancelling `severed` closes the connections that are still open.
///
/// `accepted` counts the connections of all listeners of the node.
pub(crate) async fn serve(
    socket: Box<dyn Listener>,
    listener: Arc<KafkaListener>,
    accepted: Arc<AtomicU64>,
    services: Services,
    severed: CancellationToken,
) {
    let shared = Arc::clone(&services.0);
    let arriving = listener::connections(socket, &shared.environment, shared.connections.clone(), severed.clone());
    let mut arriving = std::pin::pin!(arriving);
    let warnings = Arc::new(Mutex::new(Warnings::new(Arc::clone(&shared.environment.clock))));
    while let Some(Some(Ok(incoming))) = shared.shutdown.run_until_cancelled(arriving.next()).await {
        // A node that is not ready drops the connection, so that the client tries another node.
        let readiness = tokio::task::unconstrained(shared.node.ready()).now_or_never();
        if !matches!(readiness, Some(Ok(()))) {
            continue;
        }
        let number = accepted.fetch_add(1, Ordering::Relaxed) + 1;
        let from = incoming.peer_address();
        let services = services.clone();
        let listener = Arc::clone(&listener);
        let severed = severed.clone();
        let warnings = Arc::clone(&warnings);
        let task = async move {
            let serving = connection::serve(services, Arc::clone(&listener), incoming, number);
            let ended = severed.run_until_cancelled_owned(serving).await;
            if let Some(Err(failure::Close(reason))) = ended {
                let listener = listener.name();
                warnings
                    .lock()
                    .warn(|| tracing::warn!(%from, listener, reason, "closing the connection of a Kafka client"));
            }
        };
        shared.environment.tasks.spawn("kafka-connection", Box::pin(task)).detach();
    }
}
