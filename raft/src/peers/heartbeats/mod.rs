//! One heartbeat from a node to a peer, whatever the number of their groups.
//!
//! ```text
//!   leaders ─ claims ─▶ HeartbeatSender ── changes ──▶ HeartbeatReceiver ─ all claims ─▶ followers
//!                                       ◀─ refusals ──
//! ```
//!
//! A claim is the heartbeat of one leader for one follower. Both ends keep the claims of the last heartbeat, and
//! only changes are sent, so that an idle group adds no byte. A group whose claim is new or refused also sends
//! openraft's own heartbeats, which can wake a follower or depose a leader.
//!
//! # Invariant
//! A heartbeat is accepted only if both ends have the same claims. Either it echoes the stamp of the last answer,
//! and lists the changes since then, or it lists all claims. The receiver knows when it gave out that stamp. So it
//! can date the claims by its own clock, and its replicas derive their ages from that.

mod receiver;
mod sender;

pub(super) use receiver::HeartbeatReceiver;
pub use sender::HeartbeatSender;
