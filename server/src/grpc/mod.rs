//! The gRPC protocol of a node, package `quipu.v1`.
//!
//! [`login`] identifies the sender of a call, and refuses it before a message is decoded if it lacks a login
//! or a node's certificate. [`request_body`] receives the message once there is memory for it. [`calls`] passes
//! the message to the [services](crate::services), which check
//! everything else.

mod calls;
mod login;
mod other_cluster;
pub(crate) mod read_body;
mod request_body;

use crate::services::MAX_BATCH_BYTES;

pub(crate) use calls::Grpc;
pub(crate) use login::LoginLayer;
pub(crate) use other_cluster::ClusterCheck;
pub(crate) use request_body::ReceiveLayer;

/// One stream may use the flow-control window of its connection divided by this.
pub(crate) const STREAM_WINDOW_SHARE: u32 = 4;

/// The only call of clients that has a stream of requests.
const APPEND_STREAM: &str = "quipu.v1.Records/Append";
/// Size of the flag and the length before each message of gRPC.
const PREFIX_BYTES: usize = 5;

/// Size limit of a received message, bytes: the largest batch and the fields around it.
pub(crate) const MAX_MESSAGE_BYTES: usize = MAX_BATCH_BYTES + MESSAGE_OVERHEAD_BYTES;
/// Generous limit for a log's name and the framing of a message's fields.
const MESSAGE_OVERHEAD_BYTES: usize = 64 << 10;
/// Size limit of a request to `quipu.v1.Access`, in bytes: enough for all permissions of a user.
pub(crate) const MAX_ACCESS_MESSAGE_BYTES: usize = 128 << 10;
/// Size limit of a request for health or reflection, which has only a name, in bytes.
pub(crate) const MAX_NAME_MESSAGE_BYTES: usize = 2 << 10;
