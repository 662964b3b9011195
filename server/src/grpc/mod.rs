//! The gRPC services of a node, package `quipu.v1`.
//!
//! They convert messages to domain types, call [`services`](crate::services), and
//! convert the results. [`append`] also bounds each stream of appends, and answers
//! the appends to a log in their order. With TLS, [`login`] identifies the sender of a call, and
//! [`permissions`] checks it.

mod access;
mod admission;
mod append;
mod checkpoints;
mod cluster;
mod cursors;
mod login;
mod operator;
mod other_cluster;
mod permissions;
pub(crate) mod read_body;
mod reader_groups;
mod records;
mod reports;
mod resync;
mod writer_sessions;
mod writers;

use quipu_protocol::{LogId, LogName, v1};
use quipu_raft::WakeLane;
use tonic::{Request, Status};

use crate::security::Caller;
use crate::services::MAX_BATCH_BYTES;
use crate::services::log::LogRef;

pub(crate) use access::{AccessService, MAX_ACCESS_MESSAGE_BYTES};
pub(crate) use checkpoints::CheckpointsService;
pub(crate) use cluster::ClusterService;
pub(crate) use cursors::CursorsService;
pub(crate) use login::LoginLayer;
pub(crate) use operator::OperatorService;
pub(crate) use other_cluster::ClusterCheck;
pub(crate) use permissions::Checked;
pub(crate) use reader_groups::ReaderGroupsService;
pub(crate) use records::RecordsService;
pub(crate) use resync::ResyncService;
pub(crate) use writer_sessions::WriterSessionsService;

/// Size limit of a received message, bytes: the largest batch and the fields around it.
pub(crate) const MAX_MESSAGE_BYTES: usize = MAX_BATCH_BYTES + MESSAGE_OVERHEAD_BYTES;
/// Generous limit for a log's name and the framing of a message's fields.
const MESSAGE_OVERHEAD_BYTES: usize = 64 << 10;

/// The sender of a request, as [`LoginLayer`] has identified it.
fn caller<T>(request: &Request<T>) -> Result<Caller, v1::Error> {
    request.extensions().get().cloned().ok_or_else(|| v1::Error::unauthenticated("the call has passed no login"))
}

/// Queue for the wake-ups that the request's connection needs.
fn wake_lane<T>(request: &Request<T>) -> Option<WakeLane> {
    request.extensions().get::<login::ConnectionInfo>().map(|connection| connection.wake_lane.clone())
}

/// The sender and the message of a request.
fn split<T>(request: Request<T>) -> Result<(Caller, T), v1::Error> {
    Ok((caller(&request)?, request.into_inner()))
}

fn log_name(name: &str) -> Result<LogName, v1::Error> {
    name.parse().map_err(|error| v1::Error::invalid_argument("log", error))
}

/// Id in a request's field `log_id`; 0 means any log.
fn log_id(id: u64) -> Option<LogId> {
    Some(id).filter(|id| *id != 0).map(LogId::new)
}

/// Log in a request's fields `log` and `log_id`.
fn log_ref(name: &str, id: u64) -> Result<LogRef, v1::Error> {
    Ok(LogRef::new(log_name(name)?, log_id(id)))
}

/// Converts a refusal to the status of an RPC.
fn status(error: impl Into<v1::Error>) -> Status {
    Status::from(error.into())
}
