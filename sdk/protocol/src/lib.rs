//! Types and formats that all parts of Quipu share.
//!
//! Contains identifiers and offsets, the network protocol (`.proto` files and the record batch),
//! and the [`environment`], which provides clock, random numbers, tasks and network. Does no I/O of
//! its own: programs pass in a real or a simulated environment.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

pub mod access;
pub mod batch;
mod carried_commits;
mod certificate;
mod checkpoint;
pub mod chunk_list;
mod digest;
mod disk_usage;
pub mod environment;
pub mod errors;
pub mod grpc;
mod identifiers;
pub mod kafka_settings;
mod levels;
mod log_config;
mod log_pattern;
pub mod lossless;
mod names;
mod node_address;
mod offset;
mod outcomes;
pub mod placement_policy;
pub mod queues;
mod read_response;
pub mod refusals;
mod sessions;
mod transactions;
pub mod transport;
pub mod units;
pub mod urls;

pub use checkpoint::Checkpoint;
pub use digest::{Digest, DigestError};
pub use disk_usage::{ByteCount, DiskHold, DiskUsage, RetentionDelay, TimeSpan};
pub use environment::trace_context as trace;
pub use identifiers::{
    BootCount, CheckpointId, ClusterId, Generation, Incarnation, Index, LogId, MemberId, NodeId, ProducerEpoch,
    ProducerId, ReplicaId, Sequence, Term, Timestamp, WriterEpoch,
};
pub use levels::{ClusterLevel, SupportedLevels, TEST_LEVEL, TEST_LEVEL_VARIABLE, UnsupportedLevel, WITH_TEST_LEVEL};
pub use log_config::{
    BadSetting, CURSOR_EXPIRY_MS, CleanupPolicy, KEPT_CHECKPOINTS, LOG_SETTINGS, LogAlteration, LogConfig, LogSetting,
    LogUnit, MAX_KEPT_CHECKPOINTS, ParseSettingError, Writers,
};
pub use log_pattern::LogPattern;
pub use names::{
    ConsumerGroupId, CursorName, LogName, NameError, QueueName, ReaderGroupName, ReservedName, SessionName, TopicName,
    TransactionalId, UserName,
};
pub use node_address::NodeAddress;
pub use offset::{Offset, OffsetRange, Position};
pub use outcomes::{CursorRefusal, Resolution};
pub use sessions::{MAX_SESSION_MS, MIN_SESSION_MS, REMEMBERED_ACQUISITIONS, WriterSessionId};

/// Messages and services of the public API: package `quipu.v1`. The crate quipu-codegen generates them
/// from `proto/quipu`.
pub mod v1 {
    #![allow(
        missing_docs,
        missing_debug_implementations,
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        clippy::pedantic
    )]

    include!("generated/quipu.v1.rs");

    pub use crate::log_config::{LogAlteration, LogConfig, Writers};
    pub use crate::read_response::ReadResponse;
}

/// An error that clients can act upon. See [`refusals`].
pub use v1::Error as ApiError;

/// The public API's description, an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/quipu.v1.descriptors");
