//! Consensus between replicas. The only crate that uses openraft.
//!
//! ```text
//!   Group                 one running replica of one Raft group
//!     ├ MachineStore      a Machine, applied and saved in Kv
//!     ├ LogStore          the replica's entries in the journal
//!     ├ Peers             the connections that all groups of a node share
//!     └ openraft          leader election and commits
//! ```
//!
//! A [`Machine`] is deterministic: the same commands give the same state on every replica. The
//! journal, [`Kv`](quipu_storage::Kv), the network and the clock are passed in when a [`Group`]
//! starts.
//!
//! The items at the root are this crate's facade: the server names no other. The modules are public for
//! `quipu-state` and `quipu-node`, and for tests, the simulator and the fuzzer.
#![forbid(unsafe_code)]

pub mod clocks;
mod command;
#[doc(hidden)]
pub mod fuzzing;
pub mod gauge;
pub mod group;
pub mod log_store;
pub mod machine;
pub mod peers;
mod points;
mod rate_limiter;
pub mod runtime;
mod term_ends;
pub mod traces;
pub mod types;

pub use clocks::{NodeClock, Skew, Stamp};
pub use gauge::Gauge;
pub use group::{
    BarrierError, Group, GroupOptions, GroupStatus, PauseCounters, PeerSpace, ProposeError, Role, Staleness,
    StartError, StopReason,
};
pub use log_store::LogStore;
pub use machine::{CompactionPoint, Leveled, LoadError, Machine, MachineError, MachineStore, NodeLevel, Raft, Row};
pub use peers::{Outage, Reliability};
pub use rate_limiter::RateLimiter;
pub use types::{
    Acquired, BatchOutcome, CheckpointRefusal, Command, CommandOutcome, CursorAnswer, EpochMismatch, LogReply, Member,
    QueueRefusal, Trimmed, TypeConfig,
};

/// Directives of a log filter that turn off two modules of openraft. They log an error for each
/// message that is in flight while a replica stops, as it does to sleep. This crate reports replicas
/// that fail.
pub const MUTED_LOGS: &str = "openraft::core::heartbeat::worker=off,openraft::raft::raft_inner=off";
