//! A **coordinator** stores the state that clients share apart from logs, like Kafka's group and transaction coordinators.
//!
//! A cluster has a few coordinators. Each is a Raft group, and the hash of a name selects the one that is responsible.
//!
//! | module | contains |
//! |---|---|
//! | `readers` | reader groups, whose members share the logs of a pattern; `matching` finds these logs |
//! | `consumers` | the consumer groups of Kafka's clients, with their committed offsets |
//! | `writer_sessions` | the sessions of clients that lead logs |
//! | `transactions` | transactional ids, and the steps of a commit |
//! | `assignor` | the distribution of logs or partitions among members |
//! | `state`, `apply` | the state machine that consists of these four kinds of state |
//! | `timers` | the deadlines of heartbeats, which only the leader keeps |
//! | `replica` | the requests to the leader, and its background work |
//!
//! Reader groups and consumer groups share their names: a name belongs to at most one of them.
//!
//! # Invariants
//! - Heartbeats are no entries. The leader holds them in memory, and only their absence is written: as the removal of
//!   a member, or as the end of a writer session.
//! - A heartbeat of a writer session is acknowledged only after a majority has confirmed the coordinator's leader since
//!   it arrived. No session expires earlier than one timeout after that heartbeat, or after the leader's election. An
//!   expiry takes effect only in the term that decided it.

mod apply;
mod assignor;
mod commands;
mod consumers;
mod matching;
mod owner;
mod readers;
mod replica;
mod state;
mod timers;
mod transactions;
mod writer_sessions;

pub use commands::{Matched, NewMember, encode};
pub use consumers::{ASSIGNORS, ConsumerGroup, is_classic};
pub use owner::Owner;
pub use readers::{LogAssignment, Member, ReaderGroup, SharedLog};
pub use replica::{
    ClassicAssignment, CoordinatorFootprint, JoinedMember, MemberMetadata, OpenedSession, REST_PER_PAUSE,
    SyncedAssignment,
};
pub use replica::{CoordinatorError, CoordinatorReplica, ExpectedProtocol, JoinedGeneration, MemberAssignment};
pub use state::GroupCoordinator;
pub use transactions::TransactionCounts;
pub use writer_sessions::WriterSession;

pub use quipu_protocol::{MAX_SESSION_MS, MIN_SESSION_MS};

use quipu_raft::machine::CompactionPoint;
pub use quipu_raft::types::coordinator_outcomes::{ConsumerRefusal, CoordinatorAnswer, Refused, TransactionAnswer};

/// Maximum number of reader groups of a coordinator, and of its consumer groups.
pub const MAX_GROUPS: usize = 10_000;
/// Maximum number of members of one reader group or consumer group.
pub const MAX_MEMBERS: usize = 1_000;
/// Maximum number of members in all reader groups of a coordinator, and in all its consumer groups.
pub const MAX_MEMBERS_IN_ALL: usize = 20_000;
/// Maximum number of logs that a reader group shares.
pub const MAX_GROUP_LOGS: usize = 10_000;
/// Maximum number of logs that all reader groups of a coordinator share.
pub const MAX_LOGS_IN_ALL: usize = 100_000;
/// Maximum length of a member's name in bytes.
pub const MAX_CLIENT_BYTES: usize = 256;

/// Maximum number of writer sessions of a coordinator.
pub const MAX_WRITER_SESSIONS: usize = 20_000;

/// Maximum number of committed offsets in all consumer groups of a coordinator.
pub const MAX_OFFSETS: usize = 250_000;
/// Maximum size of the names, metadata and assignments in all consumer groups of a coordinator, in bytes.
pub const MAX_CONSUMER_BYTES: usize = 32 << 20;
/// Maximum number of transactional ids of a coordinator.
pub const MAX_TRANSACTIONAL_IDS: usize = 20_000;
/// Maximum number of participants in all unfinished transactions of a coordinator.
pub const MAX_PARTICIPANTS: usize = 250_000;
/// Default session timeout in ms.
pub const DEFAULT_SESSION_MS: u64 = 6_000;

/// Time after which a reader group without members is removed, in ms. Only its pattern is lost.
pub const EMPTY_GROUP_EXPIRY_MS: i64 = 24 * 60 * 60 * 1_000;

/// A coordinator stores no records, so that all applied entries can be purged.
pub(crate) const COMPACTION_POINT: CompactionPoint = CompactionPoint::Applied;

/// Refuses an amount above its limit. The name of the `bound` is part of the error.
fn check_limit(bound: &'static str, limit: usize, actual: usize) -> Result<(), Refused> {
    if actual > limit {
        return Err(Refused::TooMany { bound, limit: limit as u64, actual: actual as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
