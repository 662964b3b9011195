//! Frees segments that hold little or nothing that is still needed.
//!
//! ```text
//!   oldest segment ─► relocate: live data is copied to the end of the journal
//!                  ─► reclaim: the segment leaves the manifest, its file is reused
//!   disk nearly full ─► emergency: the same, without waiting for full segments
//! ```
//!
//! Invariants:
//! - Unless a [sorted segment](super::sort) replaces one, segments are freed in their order, and only after a later segment has every fact that only they held: newest
//!   votes, purge points, snapshots, live entries, findings of damage. That segment is on stable storage, sealed and
//!   indexed, or, below the low-space mark, followed by a durable mark. The segment is then removed from the manifest,
//!   and its file gets another header and another name, in this order.
//! - Of two frames with the same entries, the later one in the journal counts.

pub(super) mod emergency;
mod live_frames;
mod pending;
mod reclaim;
pub(super) mod relocate;
