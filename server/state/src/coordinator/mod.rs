//! Reader groups: members that share the logs of a pattern.
//!
//! ```text
//!   join ─────────▶ members ─┐
//!   leave, timeout ─▶  │     ├─▶ plan: a member for each log
//!   logs match ─────▶ logs ──┘     │ log is free      ──▶ assigned, at a new generation
//!                      ▲           │ log has a holder ──▶ holder is asked to return it
//!                      └───────────┘    returned, or taken back after a timeout ──▶ free
//! ```
//!
//! A **coordinator** manages reader groups, like a group coordinator in Kafka. There are a few of
//! them, each a Raft group, and the hash of a reader group's name selects one. Their state is
//! metadata only: the positions of the members are cursors in the logs. A coordinator's leader
//! keeps the members' heartbeats in memory. Only the removal of a member that misses heartbeats is
//! an entry.
//!
//! Generations fence a member that has lost a log. The generation rises with every change, and a
//! log is always reassigned at a higher one. The log refuses positions under a lower generation
//! than the highest that it has received.
//!
//! Coordinators also store the sessions of clients that lead logs (`writer_sessions`), the groups of
//! Kafka's clients (`consumers`), and transactional ids (`transactions`).
//!
//! Invariants:
//! - Each assignment of a log to a member of a reader group has a higher generation than all earlier ones. A generation
//!   belongs to one change, and is never used again.
//! - Heartbeats of members are no entries. The coordinator's leader holds them in memory, and only the removal of a
//!   member is written.
//! - A heartbeat of a writer session is acknowledged only after a majority has confirmed the coordinator's leader since
//!   it arrived. No session expires earlier than one timeout after that heartbeat, or after the leader's election. An
//!   expiry takes effect only in the term that decided it.
//! - A change compares only the affected logs and reader groups with each other, and no state is locked meanwhile.

mod apply;
mod assignor;
mod commands;
mod consumers;
mod matching;
mod owner;
mod replica;
mod state;
mod timers;
mod transactions;
mod writer_sessions;

pub use commands::{Matched, NewMember, encode};
pub use consumers::{ASSIGNORS, ConsumerGroup};
pub use owner::Owner;
pub use replica::{CoordinatorError, CoordinatorReplica, ExpectedProtocol, JoinedGeneration, MemberAssignment};
pub use replica::{CoordinatorFootprint, REST_PER_PAUSE};
pub use state::{GroupCoordinator, LogAssignment, Member, ReaderGroup, SharedLog};
pub use transactions::TransactionCounts;
pub use writer_sessions::WriterSession;

pub use quipu_protocol::{MAX_SESSION_MS, MIN_SESSION_MS};

use quipu_raft::machine::CompactionPoint;
pub use quipu_raft::types::coordinator_outcomes::{ConsumerRefusal, CoordinatorAnswer, Refused, TransactionAnswer};

/// Maximum number of reader groups of a coordinator.
pub const MAX_GROUPS: usize = 10_000;
/// Maximum number of members of a reader group.
pub const MAX_MEMBERS: usize = 1_000;
/// Maximum number of members in all groups of a coordinator.
pub const MAX_MEMBERS_IN_ALL: usize = 20_000;
/// Maximum number of logs that a reader group shares.
pub const MAX_GROUP_LOGS: usize = 10_000;
/// Maximum number of logs that all groups of a coordinator share.
pub const MAX_LOGS_IN_ALL: usize = 100_000;
/// Maximum length of a member's name in bytes.
pub const MAX_CLIENT_BYTES: usize = 256;

/// Maximum number of writer sessions of a coordinator.
pub const MAX_WRITER_SESSIONS: usize = 20_000;

/// Maximum number of committed offsets in all consumer groups of a coordinator.
pub const MAX_OFFSETS: usize = 250_000;
/// Maximum size of the names, metadata and assignments in these groups, in bytes.
pub const MAX_CONSUMER_BYTES: usize = 32 << 20;
/// Maximum number of transactional ids of a coordinator.
pub const MAX_TRANSACTIONAL_IDS: usize = 20_000;
/// Maximum number of participants in all unfinished transactions of a coordinator.
pub const MAX_PARTICIPANTS: usize = 250_000;
/// Default session timeout in ms.
pub const DEFAULT_SESSION_MS: u64 = 6_000;

/// Time after which a group without members is removed, in ms. Only its pattern is lost.
pub const EMPTY_GROUP_EXPIRY_MS: i64 = 24 * 60 * 60 * 1_000;

/// A coordinator stores no records, so that all applied entries can be purged.
pub(crate) const COMPACTION_POINT: CompactionPoint = CompactionPoint::Applied;

#[cfg(test)]
mod tests;
