//! The three state machines of a cluster, each with the handle through which a node uses one of its replicas.
//!
//! | module | the state of |
//! |---|---|
//! | [`log`] | one log: its offsets, producers, cursors, queues and checkpoints |
//! | [`catalog`] | the cluster: its nodes, logs, topics and users |
//! | [`coordinator`] | reader groups, consumer groups, writer sessions and transactions |
//!
//! Each is a [`Machine`](quipu_raft::Machine), and so depends on its commands only. This crate knows no node: `quipu-node`
//! decides which replicas run.
//!
//! The items at the root are this crate's facade: the server names no other. The modules are public for `quipu-node`, and
//! for tests, the simulator and the fuzzer.
#![forbid(unsafe_code)]

pub mod catalog;
pub mod coordinator;
mod cut;
pub mod log;
pub mod participant;
pub mod rounds;
pub mod shard;
mod share;

pub use catalog::{
    AccessRules, Ancestry, COPY_DEAD_LETTERS, JoinToken, LeaderEpoch, PermissionSet, Relocation, Rights, Topic, User,
};
pub use coordinator::{
    ASSIGNORS, ClassicAssignment, ConsumerGroup, ConsumerRefusal, CoordinatorError, CoordinatorReplica,
    DEFAULT_SESSION_MS, ExpectedProtocol, JoinedGeneration, LogAssignment, MAX_CLIENT_BYTES, MAX_GROUP_LOGS,
    MemberMetadata, NewMember, Owner, Refused, SyncedAssignment, TransactionAnswer, WriterSession, is_classic,
};
pub use log::{
    AppendConditions, AppendError, Appended, Awaited, BatchRefusal, CommandError, Cursor, CursorAction, CursorError,
    CursorHold, CursorTotals, CursorView, Delivered, DeliveredJob, EXTRA_PATIENCE, ForgottenBatch, Hold, HoldPolicy,
    HoldState, HoldUsage, Holder, Isolation, JobPages, LogMachine, LogOptions, LogRange, LogReplica, LogView,
    MAX_CARRIED_BYTES, MAX_CARRIED_COMMITS, MAX_CURSOR_METADATA_BYTES, MAX_CURSORS, MAX_HOLDER_BYTES, MAX_HOLDS,
    MAX_QUEUES, Newcomers, ProducerState, QueueAction, QueueError, REQUEST_ID_BYTES, ReadError, ReadResult, Retained,
    Retention, SeekResult, Timestamps, TrimError, WeakReplica, WriterCommandError, WriterLease, WriterStatus,
    allocated_at, check_batch, limits_timestamps, next_producer_id,
};
pub use rounds::RoundBudget;
