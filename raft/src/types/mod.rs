//! Types that all groups share.
//!
//! Logs, the catalog and the coordinators have the same openraft configuration. A command is opaque
//! bytes that only the group's state machine decodes, so that peers, log store and reconciler
//! exist once.

/// Implements [`Outcome`] for a reply type. Each row names a type of outcome, and maps the reply's variants to it.
macro_rules! outcomes {
    ($reply:ident: $($outcome:ty { $($variant:ident $fields:tt => $value:expr),+ })+) => {$(
        impl super::Outcome<$reply> for $outcome {
            fn of(reply: $reply) -> Self {
                match reply {
                    $($reply::$variant $fields => $value,)+
                    reply => unreachable!("{reply:?} answers a command whose outcome is {}", stringify!($outcome)),
                }
            }
        }
    )+};
}

mod append_answer;
pub mod coordinator_outcomes;
pub mod entry;
mod log_outcomes;
mod queue_outcomes;
mod volume;

use std::any::Any;

use openraft::impls::leader_id_std;
use quipu_protocol::{NodeId, Offset, OffsetRange, Term};
use quipu_storage::journal::EntryId;

use crate::runtime::Runtime;
pub(crate) use append_answer::AppendAnswer;
pub(crate) use volume::payload_bytes;

pub use crate::command::Command;
pub use log_outcomes::{
    Acquired, BatchOutcome, CheckpointAnswer, CheckpointRefusal, CommandOutcome, Cursor, CursorAnswer, CursorHold,
    EpochMismatch, Hold, HoldState, ImportRefusal, LogReply, RewriteId, RewriteRefusal, Trimmed,
};
pub use queue_outcomes::{LockedOffset, QueueAnswer, QueueRefusal, Worked};
pub use volume::Volume;

openraft::declare_raft_types!(
    /// openraft configuration of all groups. A node of openraft's is a replica here: its `NodeId`
    /// is the number of a [`ReplicaId`](quipu_protocol::ReplicaId).
    ///
    /// Leader ids are the standard ones, with one leader per term. Therefore (term, index)
    /// identifies one entry, and the membership at index 0, which several replicas write, is the
    /// same everywhere.
    pub TypeConfig:
        D = Command,
        R = AnyReply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// openraft's id of an entry.
pub type RaftLogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// openraft's vote.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// openraft's entry.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// openraft's membership, with the id of the entry that set it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;

/// Location of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Node of the replica. The catalog has the node's address.
    pub node: NodeId,
}

/// [Reply](crate::Machine::Reply) of any machine on its way through openraft, which is compiled once for
/// all groups. `None` for a blank or a membership.
pub type AnyReply = Option<Box<dyn Any + Send + Sync>>;

/// The part of a reply `R` that answers one kind of command.
pub trait Outcome<R> {
    /// Extracts the outcome from `reply`.
    ///
    /// # Panics
    /// If `reply` answers another kind of command.
    fn of(reply: R) -> Self;
}

/// Converts an entry id to openraft's.
pub(crate) fn log_id(id: EntryId) -> RaftLogId {
    RaftLogId::new_term_index(id.term.get(), id.index.get())
}

/// Converts an entry id from openraft's.
pub(crate) fn entry_id(id: &RaftLogId) -> EntryId {
    EntryId { term: Term::new(id.leader_id.term), index: quipu_protocol::Index::new(id.index) }
}

/// The offsets `base..base + count`.
pub fn range(base: Offset, count: u64) -> OffsetRange {
    OffsetRange::new(base, base.advance(count))
}

/// The entry `id` with `command`.
pub fn command_entry(id: EntryId, command: Command) -> Entry {
    Entry { log_id: log_id(id), payload: openraft::EntryPayload::Normal(command) }
}
