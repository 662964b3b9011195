//! One heartbeat from a node to a peer, whatever the number of their groups.
//!
//! ```text
//!   leaders ─ claims ─▶ HeartbeatSender ── changes ──▶ HeartbeatReceiver ─ all claims ─▶ followers
//!                                       ◀─ refusals ──
//! ```
//!
//! Both ends keep the claims of the last heartbeat, so that an idle group adds no byte. A group whose claim is new or
//! refused sends openraft's own heartbeats too: they wake a follower, or depose a leader.
//!
//! # Invariant
//! A heartbeat is accepted only if both ends have the same claims: it repeats the stamp of the last answer, or has them
//! all. That stamp also dates the claims by the receiver's clock, from which its replicas know their ages.

mod receiver;
mod sender;

pub(super) use receiver::HeartbeatReceiver;
pub use sender::HeartbeatSender;
