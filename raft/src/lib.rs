//! Consensus between replicas. The only crate that uses openraft.
//!
//! ```text
//!   LogReplica          append queue, reads           catalog
//!        └──── Group ──────────────────────────────────┘
//!               ├ MachineStore   a Machine, applied and saved in Kv
//!               ├ LogStore       one replica's entries in the journal
//!               └ openraft       leader election and commits
//! ```
//!
//! A [`Machine`] is deterministic: the same commands give the same state on every replica. The
//! journal, [`Kv`](quipu_storage::Kv), the network and the clock are passed in when a [`Group`]
//! starts.
//!
//! The items at the root are this crate's facade: the server names no other. The modules are public for
//! tests, the simulator and the fuzzer.
#![forbid(unsafe_code)]

pub mod catalog;
mod clocks;
mod command;
pub mod coordinator;
mod cut;
#[doc(hidden)]
pub mod fuzzing;
mod gauge;
pub mod group;
pub mod log;
mod log_store;
pub mod machine;
pub mod node;
mod participant;
mod peers;
mod points;
mod rate_limiter;
mod rounds;
pub mod runtime;
mod shard;
mod share;
mod traces;
pub mod types;

pub use catalog::{AccessRules, JoinToken, MAX_PERMISSIONS, Topic, User};
pub use clocks::{NodeClock, Skew, Stamp};
pub use coordinator::{
    ASSIGNORS, ConsumerGroup, ConsumerRefusal, CoordinatorError, CoordinatorReplica, DEFAULT_SESSION_MS,
    ExpectedProtocol, JoinedGeneration, LogAssignment, MAX_CLIENT_BYTES, MAX_GROUP_LOGS, NewMember, Owner, Refused,
    TransactionAnswer, WriterSession,
};
pub use group::{
    BarrierError, Group, GroupOptions, GroupStatus, PeerSpace, ProposeError, Role, Staleness, StartError, StopReason,
};
pub use log::{
    AppendConditions, AppendError, Appended, Awaited, BatchRefusal, CommandError, Cursor, CursorAction, CursorError,
    CursorHold, CursorTotals, CursorView, ForgottenBatch, Hold, HoldPolicy, HoldState, HoldUsage, Isolation,
    LogMachine, LogOptions, LogRange, LogReplica, LogView, MAX_CARRIED_BYTES, MAX_CARRIED_COMMITS,
    MAX_CURSOR_METADATA_BYTES, MAX_CURSORS, MAX_HOLDER_BYTES, MAX_HOLDS, Newcomers, ProducerState, REQUEST_ID_BYTES,
    ReadError, ReadResult, Retained, Retention, SeekResult, TrimError, WeakReplica, WriterLease, WriterStatus,
    allocated_at, check_batch, limits_timestamps, next_producer_id,
};
pub use log_store::LogStore;
pub use machine::{CompactionPoint, LoadError, Machine, MachineError, MachineStore, Raft, Row};
pub use node::{
    Absences, AllocateProducerError, ArchiveError, ArchiveOptions, BootstrapOptions, Broker, CatalogError,
    ChangeLogError, CheckpointError, ChunkCounters, Completeness, CoordinatorLookupError, CreateLogError, CursorLag,
    FailedReplica, Fatal, Gauge, GrowthCredit, ImportedRecords, Location, Locations, LogCopy, LogHandle,
    LogLookupError, MAX_INSPECTED, NodeConfig, NodeStartError, ObservedLog, PeersService, PlacementError, ProcessInfo,
    RaftNode, Recovered, RecoveryError, RecoveryMode, SleepOptions, StorageOptions, TransactionLoad, TransferError,
    WakeLane, recover,
};
pub use rate_limiter::RateLimiter;
pub use rounds::RoundBudget;
pub use types::{
    Acquired, BatchOutcome, CheckpointRefusal, Command, CommandOutcome, CursorAnswer, EpochMismatch, LogReply, Member,
    Trimmed, TypeConfig,
};

/// Directives of a log filter that turn off two modules of openraft. They log an error for each
/// message that is in flight while a replica stops, as it does to sleep. This crate reports replicas
/// that fail.
pub const MUTED_LOGS: &str = "openraft::core::heartbeat::worker=off,openraft::raft::raft_inner=off";
