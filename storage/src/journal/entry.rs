//! Data types that the journal shares with its callers.
//!
//! Terms and indexes are plain numbers here; elections and commitment are decided above.

use bytes::Bytes;
use quipu_protocol::{Index, LogId, ReplicaId, Term};

/// Identifies one replica of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("replica {} of group {}", self.replica, self.group)]
pub struct ReplicaKey {
    /// The log, and the group that replicates it.
    pub group: LogId,
    /// The group's member on this node. A new disk gets a new one.
    pub replica: ReplicaId,
}

/// Identifies an entry: its index, and the term of the leader that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("entry {} of term {}", self.index, self.term)]
pub struct EntryId {
    /// The leader's term.
    pub term: Term,
    /// The position in the group's Raft log.
    pub index: Index,
}

/// One item of a group's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// An encoded `quipu.stored.v1.Entry`; opaque to the journal.
    pub payload: Bytes,
}

/// A replica's vote in an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The replica's current term.
    pub term: Term,
    /// Candidate that it voted for in that term.
    pub voted_for: Option<ReplicaId>,
    /// True if a quorum voted the same way.
    pub committed: bool,
}

/// State of one replica in the journal.
///
/// ```text
///   purged │ readable entries          │ next append
///   … 41   │ 42 … 90 (durable) 91 … 97 │ 98
///          └ never below purged + 1    └ last + 1
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    /// The newest saved vote.
    pub vote: Option<Vote>,
    /// The last purged entry: it and all before it are permanently deleted.
    pub purged: Option<EntryId>,
    /// The last entry, staged ones included; equals `purged` if no entry follows that.
    pub last: Option<EntryId>,
    /// The last entry that is on stable storage with all before it.
    pub durable: Option<EntryId>,
    /// The last committed entry, as last saved: a lower bound that may be outdated.
    pub committed: Option<EntryId>,
    /// The last entry that the newest snapshot on stable storage covers.
    pub snapshot: Option<EntryId>,
}
