//! Client library of Quipu, a replicated commit log.
//!
//! A [`Client`] connects to a cluster, a [`Producer`] appends to a log, and a [`Reader`] reads one.
//! They find leaders, wait for elections and retry by themselves, so that the failure of a node is
//! not an error for the caller.
//!
//! ```no_run
//! use quipu_sdk::{Client, ClientConfig, LogConfig, LogName, ProducerConfig, ReaderConfig, system};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::new(ClientConfig::new(["127.0.0.1:7001"]), system::environment())?;
//! let log: LogName = "orders".parse()?;
//! client.create_log(&log, LogConfig::default()).await?;
//!
//! let producer = client.producer(&log, ProducerConfig::default())?;
//! let range = producer.append(vec![producer.record("first"), producer.record("second")]).await?;
//! println!("appended at {range}");
//!
//! let mut reader = client.reader(&log, ReaderConfig::default())?;
//! while let Some(record) = reader.next().await? {
//!     println!("{} {:?}", record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! To keep a state on several machines, implement [`StateMachine`] and start a [`Replica`]. To elect
//! one of them as the leader, call [`Replica::campaign`].
//!
//! For a cluster with TLS, pass [`system::environment_with_tls`], and set [`ClientConfig::login`] unless
//! the user has a certificate. [`Client::access`] manages users and permissions.
//!
//! Guarantees:
//!
//! - When an append returns offsets, its records are on stable storage on a majority of the log's
//!   replicas.
//! - An idempotent producer (the default) appends each batch at most once, in the order of its
//!   calls, regardless of retries. If the outcome cannot be known, the error says so:
//!   [`AppendError::OutcomeUnknown`]. [`Producer::append_settled`] resolves such outcomes.
//! - A reader returns contiguous offsets, or an error. Only key compaction and [transactions](Transaction) leave gaps.
//!
//! Types of options, such as [`LogConfig`] and [`ProducerConfig`], may get further fields. Start from their defaults,
//! and chain the methods that are named after the fields: `LogConfig::default().replicas(3)`. Descriptions and errors
//! may grow too, so that a pattern needs `..` or `_`.
//!
//! All time, randomness, tasks and connections come from the [`Environment`].
//! [`system::environment`] provides those of the operating system. To provide others, implement the
//! traits of the module [`environment`].
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod access;
mod append_id;
mod archives;
#[doc(hidden)]
pub mod backups;
mod checkpoints;
mod client;
mod cluster;
mod config;
mod consumer_groups;
mod cursors;
mod election;
mod errors;
mod groups;
mod holds;
mod inspection;
mod listing;
mod log_config;
mod log_ref;
mod login;
mod logs;
mod moves;
mod nodes;
mod options;
mod partitioner;
mod placement;
mod producer;
mod queues;
mod quotas;
mod reader;
mod replica;
mod requests;
mod responses;
mod resync;
mod staleness;
pub mod system;
mod tiers;
mod topic_defaults;
mod topic_settings;
mod topics;
mod transaction_ref;
mod transactions;
mod trims;
mod upgrades;
mod wire;
mod writers;

pub use access::{Access, JoinTokenDescription, UserDescription};
pub use append_id::AppendId;
pub use archives::{ArchiveStatus, ArchiveSummary, KeyCompaction, LostObject, LostRecords};
pub use checkpoints::{CheckpointDownload, CheckpointUpload, Checkpoints, UploadedCheckpoint};
pub use client::Client;
pub use cluster::Silence;
pub use config::{ClientConfig, ConfigError, Consistency, OnTrimmed, ProducerConfig, ReadFrom, ReaderConfig};
pub use consumer_groups::{
    ConsumedPartition, ConsumerDescription, ConsumerGroupDescription, ConsumerGroupState, ConsumerGroupSummary,
    PartitionOffset,
};
pub use cursors::{Cursor, CursorCommit, CursorDescription, RenewingHold};
pub use election::{WriterLease, WriterState, WriterWatch};
pub use errors::{
    AccessError, AlterLogError, AppendError, CheckpointError, ClientError, ClusterMismatch, CreateLogError,
    CursorError, DeadLetterError, DeleteLogError, Denial, Divergence, FailedAttempt, GroupError, LogError, Lost,
    PlacementError, PositionError, ProposeError, QueueError, ReadError, ReplicaError, RequestError, ResyncError,
    SendError, StateDivergence, TopicError, TransactionError, TrimError, UpgradeError, WriterError,
};
pub use groups::{
    Committed, GroupConfig, GroupDescription, GroupMember, GroupReader, GroupRecords, GroupSummary, LogAssignment,
    Positions, ReaderGroup,
};
pub use holds::{CursorHold, Hold, HoldState, HoldUsage};
pub use inspection::{
    ActivitySample, BackupReport, InspectedCheckpoint, InspectedCursor, InspectedLogs, InspectedNode, KafkaListener,
    LogContent, LogQuery, LogSelection, RefusedTopic,
};
pub use listing::Logs;
pub use log_config::{LOG_SETTINGS, LogAlteration, LogConfig, LogSetting};
pub use log_ref::LogRef;
pub use login::Login;
pub use logs::{
    AlteredLog, CreatedLog, LogDescription, LogSummary, OffsetAt, ReplicaDescription, ReplicaRole, ReplicaState,
};
pub use moves::{
    Move, NodeBalance, NodeLoad, NodePhase, NodePlacement, PlacementPolicy, RebalanceGoal, RebalancePlan, RebalanceStep,
};
pub use nodes::{
    ClusterStatus, Detour, DiskAccount, ForeignCaller, Founding, GroupProblem, GroupProblems, JournalCounters,
    LogFilterChange, LowSpace, NodeSecurity, NodeState, NodeStatus, Probation, ServiceCounters, WaitingNode,
    WaitingReason,
};
pub use partitioner::partition_for_key;
pub use placement::{DiskLoss, Placement, PlacementDescription, StopCheck};
pub use producer::{Append, Delivery, Producer, TopicProducer};
pub use queues::{
    Confirmation, DeadLetter, DeadLetters, Job, Queue, QueueConfig, QueueDescription, QueueStart, QueueTotals,
    RetriedDeadLetters, RetryOptions, Worker, WorkerConfig,
};
pub use quotas::Quotas;
pub use reader::{ReadRecord, Reader};
pub use replica::{
    BoxError, CheckpointPolicy, ComparisonPolicy, Image, Leadership, Progress, Replica, ReplicaBuilder, StateMachine,
    StateReport, StateReportKind, View,
};
pub use resync::{
    ResyncConfig, ResyncEvent, ResyncPhase, ResyncPlan, ResyncPosition, ResyncProgress, ResyncSession,
    SessionDescription,
};
pub use staleness::{Barrier, LocalOffsets, Staleness};
pub use tiers::{CheckedTier, TierCheck, Tiers};
pub use topic_defaults::{ChangedTopicDefaults, TopicDefault};
pub use topic_settings::{KafkaTopicSetting, SettingSource};
pub use topics::{ChangedTopic, PartitionDescription, TopicAlteration, TopicConfig, TopicDescription, TopicSummary};
pub use transaction_ref::{TransactionOutcome, TransactionRef};
pub use transactions::{
    Transaction, TransactionDescription, TransactionHolder, TransactionState, TransactionalProducer,
};
pub use trims::Trimmed;
pub use upgrades::FinalizedUpgrade;
pub use writers::{AcquireWriter, AcquiredWriter, WriterDescription};

#[doc(no_inline)]
pub use bytes::Bytes;
pub use quipu_protocol::access::{
    Action, Certificate, Decision, Effect, KeyId, Limit, NamePattern, ParseError, Permission, Quota, ResourcePattern,
    Secret, Subject,
};
pub use quipu_protocol::access::{ScramCredential, ScramHash, Token};
pub use quipu_protocol::batch::{BatchError, Codecs, Compression, Header, Record, RecordFault, UnknownCompression};
pub use quipu_protocol::chunk_list::ChunkSize;
pub use quipu_protocol::environment::{self, Environment, StateProblem, StateStatus};
pub use quipu_protocol::queues::headers as queue_headers;
pub use quipu_protocol::trace::{TraceContext, TraceContextError};
pub use quipu_protocol::transport::AddressError;
pub use quipu_protocol::units;
pub use quipu_protocol::{
    BadSetting, ByteCount, Checkpoint, CheckpointId, CleanupPolicy, ClusterId, ClusterLevel, ConsumerGroupId,
    CursorName, CursorRefusal, Digest, DigestError, DiskHold, DiskUsage, Generation, KEPT_CHECKPOINTS, LogId, LogName,
    LogPattern, LogUnit, MemberId, NameError, NodeId, Offset, OffsetRange, ParseSettingError, Position, ProducerEpoch,
    ProducerId, QueueName, ReaderGroupName, ReplicaId, ReservedName, Resolution, RetentionDelay, Sequence, SessionName,
    SupportedLevels, Term, TimeSpan, Timestamp, TopicName, TransactionalId, UnsupportedLevel, UserName, WriterEpoch,
    Writers,
};
