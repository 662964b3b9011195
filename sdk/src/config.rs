//! Configuration of clients, producers and readers, with defaults and bounds.
//!
//! Every field has a default that suits most programs. A value out of bounds is rejected when the
//! client, producer or reader is created. The error names the field.

use std::time::Duration;

use quipu_protocol::batch::Compression;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::transport::AddressError;
use quipu_protocol::{MAX_SESSION_MS, MIN_SESSION_MS, NodeId, Offset, Timestamp, WriterEpoch, v1};

use crate::options::setters;
use crate::{Barrier, Login};

/// Addresses, timeouts and retries of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Addresses (`host:port`) of some of the cluster's nodes. One that answers is enough: it names
    /// the others.
    pub bootstrap: Vec<String>,
    /// The `cluster_name` of the nodes. A node with another name, or with none, refuses all requests. So a stale address
    /// cannot lead a new client to another cluster. The client tries again until `retry_timeout`, since the address may
    /// soon be corrected. Default: none; the client uses the cluster that answers first.
    pub cluster_name: Option<String>,
    /// Timeout of one attempt of a request. Default: 5 s, at least 1 ms.
    pub request_timeout: Duration,
    /// Time limit for all attempts of an operation. Default: 30 s. It does not apply to a reader that
    /// [follows](ReaderConfig::follow) its log, nor to
    /// [`append_settled`](crate::Producer::append_settled).
    pub retry_timeout: Duration,
    /// Longest wait before the second attempt. It doubles with each further attempt. Each wait is
    /// drawn between half of the longest and all of it. Default: 20 ms, at least 1 ms.
    pub retry_backoff: Duration,
    /// Longest wait between two attempts. The time that the failed ones took counts towards it. Default: 500 ms, at least
    /// `retry_backoff`.
    pub retry_backoff_max: Duration,
    /// Interval of probes on an idle connection. The connection is closed if a probe is not
    /// answered within the same time. Default: 5 s, at least 1 ms.
    pub keep_alive: Duration,
    /// Time without heartbeats after which this client loses all its leaderships, and others take
    /// over. It has to exceed the longest pause of the program, and four round trips to the cluster.
    /// Default: 3 s, from 200 ms to 5 min.
    pub session_timeout: Duration,
    /// Name and secret of the user. Requires an environment
    /// [with TLS](crate::system::environment_with_tls). Default: none; the environment's certificate
    /// identifies the user, if there is one.
    pub login: Option<Login>,
}

setters!(ClientConfig {
    bootstrap: Vec<String>,
    cluster_name: impl Into<Option<String>>,
    request_timeout: Duration,
    retry_timeout: Duration,
    retry_backoff: Duration,
    retry_backoff_max: Duration,
    keep_alive: Duration,
    session_timeout: Duration,
    login: impl Into<Option<Login>>,
});

impl ClientConfig {
    /// Returns the defaults, with these bootstrap addresses.
    pub fn new(bootstrap: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            bootstrap: bootstrap.into_iter().map(Into::into).collect(),
            cluster_name: None,
            request_timeout: Duration::from_secs(5),
            retry_timeout: Duration::from_secs(30),
            retry_backoff: Duration::from_millis(20),
            retry_backoff_max: Duration::from_millis(500),
            keep_alive: Duration::from_secs(5),
            session_timeout: Duration::from_secs(3),
            login: None,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.bootstrap.is_empty() {
            return Err(ConfigError::NoBootstrap);
        }
        let millisecond = Duration::from_millis(1);
        at_least("request_timeout", self.request_timeout, millisecond)?;
        at_least("retry_backoff", self.retry_backoff, millisecond)?;
        at_least("retry_backoff_max", self.retry_backoff_max, self.retry_backoff)?;
        check_session("session_timeout", self.session_timeout)?;
        at_least("keep_alive", self.keep_alive, millisecond)
    }
}

/// Batches, limits and retries of a [`Producer`](crate::Producer).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProducerConfig {
    /// Time for which [`send`](crate::Producer::send) holds back a record, so that others can join
    /// its batch. Default: 0. Even then, records that are sent while others are in flight share a
    /// batch.
    pub linger: Duration,
    /// Size at which `send` closes a batch, in bytes before compression. Default: 256 KiB, from 1
    /// KiB to 64 MiB. A larger single record is sent alone. The log's own limit (`max_batch_bytes`)
    /// may be lower: the producer then splits the rejected batch, and sends no larger ones from
    /// then on.
    pub batch_bytes: usize,
    /// Number of records at which `send` closes a batch. Default: 10,000, at least 1.
    pub batch_records: u32,
    /// Maximum number of batches in flight. Default: 64, which is also the maximum, since a log
    /// remembers the last 64 appends of a producer. After it has connected to a node, an idempotent
    /// producer sends one batch at a time until one is acknowledged, since the node may not lead
    /// the log.
    pub in_flight: usize,
    /// Maximum size of all records that are not yet acknowledged, in bytes. `send` and `append`
    /// wait while it is reached. Default: 64 MiB, at least 1 KiB.
    pub buffer_bytes: usize,
    /// Compression of batches. Default: none.
    pub compression: Compression,
    /// Time limit for a batch, from the call until the acknowledgement. After that its outcome is
    /// unknown, unless it was never sent. Default: 120 s. Must be more than `linger`.
    pub delivery_timeout: Duration,
    /// Numbers the batches, so that a retried batch is appended once and in order. Default: true.
    /// If it is false, a batch that was sent without an answer is not sent again, and its outcome
    /// is unknown.
    pub idempotent: bool,
    /// Stops the producer at the first failure. No record after a failed one is appended, so that
    /// the log gets a prefix of the sent records, without gaps. Later records fail with
    /// [`SendError::EarlierFailure`](crate::SendError::EarlierFailure). Default: false. Requires
    /// `idempotent`.
    ///
    /// If the log rejects the timestamp of a record of `send`, the records before it in the same
    /// batch are appended. An acknowledged record proves that all records sent before it were
    /// appended, including those whose outcome was unknown.
    pub gapless: bool,
    /// Writer epoch of the log, from [`acquire_writer`](crate::Client::acquire_writer). Once
    /// another writer has acquired a newer one, all appends fail with
    /// [`AppendError::WriterFenced`](crate::AppendError::WriterFenced). Default: none.
    pub writer_epoch: Option<WriterEpoch>,
    /// Makes appends fail with [`AppendError::NotAccepted`](crate::AppendError::NotAccepted) if the log would replace
    /// their timestamps by the [time of the append](field@crate::LogConfig::append_time). Default: false.
    pub keeps_timestamps: bool,
    /// Trace context (W3C) that is sent with all appends, so that the cluster's spans belong to
    /// that trace. Default: none.
    pub trace: Option<TraceContext>,
}

setters!(ProducerConfig {
    linger: Duration,
    batch_bytes: usize,
    batch_records: u32,
    in_flight: usize,
    buffer_bytes: usize,
    compression: Compression,
    delivery_timeout: Duration,
    idempotent: bool,
    gapless: bool,
    writer_epoch: impl Into<Option<WriterEpoch>>,
    keeps_timestamps: bool,
    trace: impl Into<Option<TraceContext>>,
});

impl ProducerConfig {
    /// Maximum of `in_flight`, which is the number of batches that a log remembers of one producer.
    pub const MAX_IN_FLIGHT: usize = 64;
    /// Maximum size of a batch in any log, in bytes.
    pub const MAX_BATCH_BYTES: usize = 64 << 20;

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        within("batch_bytes", self.batch_bytes, 1 << 10, Self::MAX_BATCH_BYTES)?;
        within("batch_records", self.batch_records as usize, 1, i32::MAX as usize)?;
        within("in_flight", self.in_flight, 1, Self::MAX_IN_FLIGHT)?;
        within("buffer_bytes", self.buffer_bytes, 1 << 10, u32::MAX as usize)?;
        at_least("delivery_timeout", self.delivery_timeout, Duration::from_millis(1))?;
        if self.gapless && !self.idempotent {
            return Err(ConfigError::GaplessWithoutIdempotence);
        }
        if self.linger >= self.delivery_timeout {
            return Err(ConfigError::LingerTooLong { linger: self.linger, delivery_timeout: self.delivery_timeout });
        }
        Ok(())
    }
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            linger: Duration::ZERO,
            batch_bytes: 256 << 10,
            batch_records: 10_000,
            in_flight: Self::MAX_IN_FLIGHT,
            buffer_bytes: 64 << 20,
            compression: Compression::None,
            delivery_timeout: Duration::from_secs(120),
            idempotent: true,
            gapless: false,
            writer_epoch: None,
            keeps_timestamps: false,
            trace: None,
        }
    }
}

/// Position, limits and consistency of a [`Reader`](crate::Reader).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReaderConfig {
    /// First record to read. Default: the log's start.
    pub from: ReadFrom,
    /// Maximum number of records to read. Default: unlimited.
    pub max_records: Option<u64>,
    /// Waits for new records at the log's end instead of stopping there, and retries without a time
    /// limit while the cluster is unavailable. Default: false.
    pub follow: bool,
    /// Linearizable (the default) reads at least all records that were acknowledged before. Local
    /// reads the records that some replica has applied.
    pub consistency: Consistency,
    /// Node whose own committed copy is read. This is always a local read, regardless of
    /// `consistency`. Default: any node.
    pub node: Option<NodeId>,
    /// Maximum size of the batches in one response, in bytes. A response has at least one batch,
    /// even if it is larger. Default: 1 MiB.
    pub max_bytes: u32,
    /// Action if the next record was trimmed. Default: fail.
    pub on_trimmed: OnTrimmed,
    /// [Barrier](crate::Client::barrier) that a replica must have reached before it is read. The
    /// reader then returns every record before the barrier, on any replica. Default: none.
    pub after: Option<Barrier>,
    /// Time to wait for one replica to reach the barrier. Then another replica is tried. If `node`
    /// is set, the read fails with [`NotYetApplied`](crate::ReadError::NotYetApplied). Default: 1
    /// s, at most 60 s.
    pub after_wait: Duration,
    /// Maximum age of a local answer. If a replica's data may be older, another replica is tried.
    /// If `node` is set, the read fails with [`TooStale`](crate::ReadError::TooStale). Replicas get
    /// the leader's end once per heartbeat (150 ms by default), so that much lower values are of no
    /// use. Default: unlimited.
    pub max_age: Option<Duration>,
}

setters!(ReaderConfig {
    from: ReadFrom,
    max_records: impl Into<Option<u64>>,
    follow: bool,
    consistency: Consistency,
    node: impl Into<Option<NodeId>>,
    max_bytes: u32,
    on_trimmed: OnTrimmed,
    after: impl Into<Option<Barrier>>,
    after_wait: Duration,
    max_age: impl Into<Option<Duration>>,
});

impl ReaderConfig {
    /// Maximum of `after_wait`.
    pub const MAX_AFTER_WAIT: Duration = Duration::from_secs(60);

    /// True if the leader is not required.
    pub(crate) const fn is_local(&self) -> bool {
        self.node.is_some() || matches!(self.consistency, Consistency::Local)
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        at_most("after_wait", self.after_wait, Self::MAX_AFTER_WAIT)?;
        if self.max_age.is_some() && !self.is_local() {
            return Err(ConfigError::MaxAgeWithLinearizable);
        }
        Ok(())
    }
}

impl Default for ReaderConfig {
    fn default() -> Self {
        Self {
            from: ReadFrom::Start,
            max_records: None,
            follow: false,
            consistency: Consistency::Linearizable,
            node: None,
            max_bytes: 1 << 20,
            on_trimmed: OnTrimmed::Fail,
            after: None,
            after_wait: Duration::from_secs(1),
            max_age: None,
        }
    }
}

/// Consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Includes every record that was acknowledged before the request. The leader answers after
    /// confirming its majority.
    #[default]
    Linearizable,
    /// Includes the records that the replica has applied. They are committed, but the newest may be
    /// missing.
    Local,
}

impl Consistency {
    pub(crate) const fn on_wire(self) -> v1::Consistency {
        match self {
            Self::Linearizable => v1::Consistency::Linearizable,
            Self::Local => v1::Consistency::Local,
        }
    }
}

/// Action of a reader if the next record was trimmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnTrimmed {
    /// Fails with [`BelowStart`](crate::ReadError::BelowStart), which contains the log's start. No
    /// record is skipped unnoticed.
    #[default]
    Fail,
    /// Continues at the log's start. [`Reader::skipped`](crate::Reader::skipped) counts the skipped
    /// records.
    Start,
    /// Continues at the log's end, and skips all records before it.
    End,
}

/// Position at which a reader starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// The first record that can be read.
    Start,
    /// The log's end at the first call of `next`.
    End,
    /// This offset. It must lie in `start..=end` of the log.
    Offset(Offset),
    /// The first record whose timestamp is at or after this time. If there is none, the log's end
    /// at the first call of `next`.
    Time(Timestamp),
}

/// Error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// There is no address to start from.
    #[error("bootstrap is empty: name the address of at least one node, such as 127.0.0.1:7001")]
    NoBootstrap,
    /// No cluster can have this name.
    #[error("invalid cluster name {name:?}: expected 1 to 253 letters, digits, dots, hyphens and underscores")]
    BadClusterName {
        /// Value of `cluster_name`.
        name: String,
    },
    /// A secret would be sent without encryption.
    #[error("a login needs TLS: create the environment with the cluster's CA certificate")]
    LoginWithoutTls,
    /// An address is invalid.
    #[error(transparent)]
    BadAddress(#[from] AddressError),
    /// A reader is to wait for a barrier of another log.
    #[error("the barrier belongs to the log with id {barrier}, and the reader to the one with id {log}")]
    BarrierOfOtherLog {
        /// Id of the reader's log.
        log: quipu_protocol::LogId,
        /// Id of the barrier's log.
        barrier: quipu_protocol::LogId,
    },
    /// A duration is too short.
    #[error("{field} is {actual:?}; it has to be at least {least:?}")]
    TooShort {
        /// The field.
        field: &'static str,
        /// Its value.
        actual: Duration,
        /// The minimum.
        least: Duration,
    },
    /// A duration is too long.
    #[error("{field} is {actual:?}; it has to be at most {most:?}")]
    TooLong {
        /// The field.
        field: &'static str,
        /// Its value.
        actual: Duration,
        /// The maximum.
        most: Duration,
    },
    /// `max_age` is set for a linearizable read.
    #[error("max_age is for local reads: a linearizable one has everything that was acknowledged before")]
    MaxAgeWithLinearizable,
    /// A number is out of bounds.
    #[error("{field} is {actual}; it has to be from {least} to {most}")]
    OutOfBounds {
        /// The field.
        field: &'static str,
        /// Its value.
        actual: usize,
        /// The minimum.
        least: usize,
        /// The maximum.
        most: usize,
    },
    /// `gapless` requires `idempotent`: without sequences, a batch could be appended after a failed
    /// one.
    #[error("gapless is true and idempotent is false: a gapless producer has to be idempotent")]
    GaplessWithoutIdempotence,
    /// Records would expire before they were sent.
    #[error("linger is {linger:?}, which has to be less than delivery_timeout, {delivery_timeout:?}")]
    LingerTooLong {
        /// Value of `linger`.
        linger: Duration,
        /// Value of `delivery_timeout`.
        delivery_timeout: Duration,
    },
}

impl ConfigError {
    /// Always false: the same configuration is rejected again.
    pub const fn is_retryable(&self) -> bool {
        false
    }

    /// Always true: nothing was sent.
    pub const fn has_no_side_effects(&self) -> bool {
        true
    }
}

pub(crate) fn at_least(field: &'static str, actual: Duration, least: Duration) -> Result<(), ConfigError> {
    if actual < least { Err(ConfigError::TooShort { field, actual, least }) } else { Ok(()) }
}

pub(crate) fn at_most(field: &'static str, actual: Duration, most: Duration) -> Result<(), ConfigError> {
    if actual > most { Err(ConfigError::TooLong { field, actual, most }) } else { Ok(()) }
}

pub(crate) fn check_session(field: &'static str, timeout: Duration) -> Result<(), ConfigError> {
    at_least(field, timeout, Duration::from_millis(MIN_SESSION_MS))?;
    at_most(field, timeout, Duration::from_millis(MAX_SESSION_MS))
}

pub(crate) fn within(field: &'static str, actual: usize, least: usize, most: usize) -> Result<(), ConfigError> {
    if (least..=most).contains(&actual) { Ok(()) } else { Err(ConfigError::OutOfBounds { field, actual, least, most }) }
}
