//! Ids of writer sessions, and the bounds of all session timeouts.

use crate::v1;

/// Shortest session timeout in ms, of a writer or of a member of a reader group.
pub const MIN_SESSION_MS: u64 = 200;
/// Longest session timeout in ms.
pub const MAX_SESSION_MS: u64 = 300_000;

/// Number of recent acquisitions of its writer epoch that a log remembers. If one of these requests is repeated, it
/// gets the same answer as the first time.
pub const REMEMBERED_ACQUISITIONS: usize = 64;

/// Id of the session of a client that leads logs. Never reused. Shown as `SHARD/NUMBER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{shard}/{number}")]
pub struct WriterSessionId {
    /// Selects the coordinator that stores it.
    pub shard: u32,
    /// Number within that coordinator, from 1.
    pub number: u64,
    /// A random key that is needed to report a fence to this session. It is 0 in copies of the id that do not reveal
    /// it.
    pub fence_key: u64,
}

impl From<WriterSessionId> for v1::WriterSessionId {
    fn from(WriterSessionId { shard, number, fence_key }: WriterSessionId) -> Self {
        Self { shard, number, fence_key }
    }
}

impl From<v1::WriterSessionId> for WriterSessionId {
    fn from(v1::WriterSessionId { shard, number, fence_key }: v1::WriterSessionId) -> Self {
        Self { shard, number, fence_key }
    }
}
