//! Limits of the traffic between nodes.

use std::time::Duration;

/// Largest part of a request or reply that travels in one message, in bytes.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// Largest request or reply, in bytes: one entry with a batch of 64 MiB, and its metadata.
pub const MAX_MESSAGE_BYTES: usize = 80 << 20;

/// Largest total size of the incomplete requests that a receiver holds for one stream, in
/// bytes. A sender starts no request that would exceed it.
pub(crate) const MAX_UNFINISHED_BYTES: usize = 2 * MAX_MESSAGE_BYTES;

/// Default and maximum of [`LinkLimits::queued_bytes`](super::LinkLimits::queued_bytes).
pub const MAX_QUEUED_BYTES: u64 = 256 << 20;

/// Largest number of requests on one link that wait to be sent or answered.
pub(crate) const MAX_CALLS: usize = 8192;

/// Largest number of requests of one stream that a receiver processes at the same time. It
/// stops reading until there are fewer.
pub(crate) const MAX_HANDLED: usize = 1024;
/// Largest total size of the requests of one stream that a receiver processes at the same time, in bytes.
pub(crate) const MAX_HANDLED_BYTES: usize = MAX_UNFINISHED_BYTES;

/// Largest number of append lanes of one stream: one for each pair of replicas, and those of
/// sessions that were replaced. A stream that reaches the limit ends, and the peer opens a new
/// one.
pub(crate) const MAX_LANES: usize = 16_384;

/// Largest number of claims in the heartbeat to one peer. Further groups send their own heartbeats.
pub(crate) const MAX_CLAIMS: usize = 65_536;

/// Largest number of appends of one group that are in flight to one replica.
pub(crate) const MAX_APPENDS_IN_FLIGHT: usize = 64;
/// Largest total size of the appends of one group that are in flight to one replica, in bytes. A single larger
/// append is sent by itself.
pub const MAX_APPEND_BYTES_IN_FLIGHT: usize = 8 << 20;

/// Largest number of pieces in a bundle, which is passed to a connection at once.
pub(crate) const MAX_BUNDLE_PIECES: usize = 1024;

/// Number of bundles that can wait between a stream's task and the network.
pub(crate) const STREAM_QUEUE: usize = 4;

/// Longest time to open a stream, including the peer's introduction.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest first pause before a stream is opened again. The pause is drawn from half of this to
/// all of it. It doubles with each failure, up to [`MAX_BACKOFF`].
pub(crate) const FIRST_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause before a stream is opened again.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Longest time for which a message to an unknown group waits for the catalog to catch up. Then
/// it is refused.
pub(crate) const UNKNOWN_GROUP_WAIT: Duration = Duration::from_millis(500);

/// Longest time for which a candidate waits for a voter that is still saving its vote. It allows for two slow
/// commits of the voter's journal: the one in progress, and the one with the vote.
pub(crate) const MAX_VOTE_WAIT: Duration = quipu_storage::journal::STALLED_AFTER.saturating_mul(2);

/// Largest number of connections that are kept for unary calls.
pub(crate) const MAX_CHANNELS: usize = 1024;

/// Largest number of connections that a node relays for others. Two nodes need up to eight.
pub(crate) const MAX_RELAYED: usize = 256;
/// Largest part of a relayed connection's data that travels in one message, in bytes.
pub(crate) const RELAYED_BYTES: usize = 64 << 10;

/// Largest number of nodes whose starts are recorded.
pub(crate) const MAX_REMEMBERED_NODES: usize = 4096;

const _: () = assert!(PIECE_BYTES < MAX_MESSAGE_BYTES && MAX_MESSAGE_BYTES <= MAX_UNFINISHED_BYTES);
const _: () = assert!(MAX_APPEND_BYTES_IN_FLIGHT as u64 <= MAX_QUEUED_BYTES);
