//! Types that all groups share.
//!
//! Logs, the catalog and the coordinators have the same openraft configuration. A command is opaque
//! bytes that only the group's state machine decodes, so that peers, log store and reconciler
//! exist once.

pub(crate) mod coordinator_outcomes;
mod log_outcomes;

use bytes::Bytes;
use openraft::impls::leader_id_std;
use quipu_protocol::{NodeId, Offset, OffsetRange, Term};
use quipu_storage::journal::EntryId;

pub use crate::command::Command;
use crate::runtime::Runtime;
pub use log_outcomes::{
    Acquired, BatchOutcome, CheckpointAnswer, CheckpointRefusal, CommandOutcome, Cursor, CursorAnswer, CursorHold,
    CursorRefusal, EpochMismatch, Hold, HoldState, Resolution, Trimmed,
};

openraft::declare_raft_types!(
    /// openraft configuration of all groups. A node of openraft's is a replica here: its `NodeId`
    /// is the number of a [`ReplicaId`](quipu_protocol::ReplicaId).
    ///
    /// Leader ids are the standard ones, with one leader per term. Therefore (term, index)
    /// identifies one entry, and the membership at index 0, which several replicas write, is the
    /// same everywhere.
    pub TypeConfig:
        D = Command,
        R = Reply,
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

/// Response of a state machine to the proposer of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Response to a blank or a membership.
    None,
    /// Outcome of each batch of the entry, in order.
    Append(Vec<BatchOutcome>),
    /// Outcome of each batch, and of each other command in the entry.
    AppendAndCommands(Vec<BatchOutcome>, Vec<CommandOutcome>),
    /// A log was trimmed.
    Trim(Trimmed),
    /// The log was not trimmed, because of these holds.
    Held(Vec<Hold>),
    /// True if a hold was released.
    Released(bool),
    /// Outcome of a command to a checkpoint or an upload.
    Checkpoint(Result<CheckpointAnswer, CheckpointRefusal>),
    /// Acquired writer epoch.
    Acquired(Acquired),
    /// The writer epoch was not acquired.
    EpochMismatch(EpochMismatch),
    /// Final outcome of an append.
    Resolved(Resolution),
    /// The catalog's encoded response.
    Catalog(Bytes),
    /// A coordinator's response.
    Coordinator(coordinator_outcomes::CoordinatorAnswer),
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
pub(crate) fn range(base: Offset, count: u64) -> OffsetRange {
    OffsetRange::new(base, base.advance(count))
}

/// The entry `id` with `command`.
pub(crate) fn command_entry(id: EntryId, command: Command) -> Entry {
    Entry { log_id: log_id(id), payload: openraft::EntryPayload::Normal(command) }
}
