//! Share groups (KIP-932): any number of consumers take records from the same partitions, and acknowledge each one.
//!
//! ```text
//!   a member ── ShareGroupHeartbeat ────────────▶ the coordinator: members, and the group's topics
//!            ── ShareFetch, ShareAcknowledge ───▶ each partition's leader: the queue `share/GROUP` in its log
//!   a tool ──── settings ───────────────────────▶ the catalog
//!            ── offsets ────────────────────────▶ the coordinator, which asks the leaders
//! ```
//!
//! Kafka keeps the state of a share group in a log of its own, behind a share coordinator. Here it is a work queue in the
//! partition's log, so that one entry acknowledges records and acquires the next ones.
//!
//! | module | task |
//! |---|---|
//! | `members` | heartbeats, and descriptions of groups |
//! | `offsets` | the requests of tools about offsets |
//! | `requests` | ShareFetch and ShareAcknowledge: their checks and their responses |
//! | `exchange` | the steps in the queues that one of these two requests takes |
//! | `session` | the partitions of a member on one connection |
//! | `acknowledgements`, `batches` | conversions between Kafka's messages and those of a queue |
//!
//! # Invariants
//! - An acknowledgement is confirmed only once a majority has stored it. One that may be stored is reported as timed out,
//!   and never as refused.
//! - The acknowledgements of one request for one partition are applied together, or not at all.

mod acknowledgements;
mod batches;
mod exchange;
mod members;
mod offsets;
mod requests;
mod session;

pub(super) use members::{share_group_describe, share_group_heartbeat};
pub(super) use offsets::{alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets};
pub(super) use requests::{share_acknowledge, share_fetch};
pub(super) use session::Sessions;
