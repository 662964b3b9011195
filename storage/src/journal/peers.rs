//! Last commits of other nodes' journals, as recorded in this journal.
//!
//! Nodes report the number of their last durable commit to each other. If a node starts
//! with a journal that ends before a reported commit, its disk was replaced by an old
//! copy, or lost synced data.
//!
//! A report is stored as a vote of the reserved group [`PEERS`]: the replica is the
//! disk's incarnation, the term is the commit, and the candidate names the start. Votes
//! are hard state, so the newest one survives when segments are reclaimed. Reports are
//! written with the next commit and cause none: a crash loses those of about a second,
//! and an idle node writes nothing.

use quipu_protocol::{BootCount, Incarnation, LogId, ReplicaId, Term};

use super::entry::{ReplicaKey, Vote};

/// The reserved group; the catalog never creates one with this id.
const PEERS: LogId = LogId::new(u64::MAX);

/// Last commit that a disk's journal was reported to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerCommit {
    /// Boot count of the disk when the commit was reported.
    pub boot_count: BootCount,
    /// Some bits of the random id of that start. A copy of the disk reaches the same count with another id.
    pub boot_tag: u16,
    /// Number of the commit, as in [`LastCommit`](super::LastCommit).
    pub commit: u64,
}

/// Key under which a disk's report is kept.
pub(super) const fn key(disk: Incarnation) -> ReplicaKey {
    ReplicaKey { group: PEERS, replica: ReplicaId::new(disk.get()) }
}

/// Returns whether `key` is a replica that callers can see.
pub(super) fn is_replica(key: &ReplicaKey) -> bool {
    key.group != PEERS
}

/// The disk whose report is kept under `key`, if one is.
pub(super) fn disk(key: &ReplicaKey) -> Option<Incarnation> {
    (!is_replica(key)).then_some(Incarnation::new(key.replica.get()))
}

impl PeerCommit {
    /// The [`boot_tag`](Self::boot_tag) of the start with the id `boot`.
    pub const fn tag(boot: u64) -> u16 {
        (boot & 0xffff) as u16
    }

    pub(super) const fn to_vote(self) -> Vote {
        let candidate = ReplicaId::new(self.boot_count.get() << 16 | self.boot_tag as u64);
        Vote { term: Term::new(self.commit), voted_for: Some(candidate), committed: false }
    }

    pub(super) fn from_vote(vote: Vote) -> Option<Self> {
        let start = vote.voted_for?.get();
        Some(Self { boot_count: BootCount::new(start >> 16), boot_tag: Self::tag(start), commit: vote.term.get() })
    }
}
