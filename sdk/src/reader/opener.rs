//! Finds a node to read from, and opens a stream to it.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogId, LogName, NodeId, Offset, OffsetRange, Timestamp, v1};
use tonic::Streaming;

use crate::cluster::error_class::{self, ErrorClass, Failure};
use crate::cluster::{CallError, Cluster, MAX_MESSAGE_BYTES, ReadingChannel, Refusal, RetryLoop, Target};
use crate::{Consistency, LogRef, ReadError, ReadFrom, ReaderConfig, requests};

/// Opens the streams of a reader, one after another.
pub(super) struct StreamOpener {
    cluster: Arc<Cluster>,
    log: LogName,
    /// The log's id, from the first response; 0 before. Keeps the reader from a later log of the
    /// same name.
    log_id: u64,
    config: ReaderConfig,
    consistency: Consistency,
    retry: RetryLoop,
    /// True if `retry_timeout` ends the attempts to open a stream.
    has_time_limit: bool,
    /// Position that was found for [`ReadFrom::End`] or [`ReadFrom::Time`]. It must not move if the stream
    /// is lost before its first response.
    place: Option<Offset>,
    /// The highest start offset of the log that a replica has reported; 0 until one has.
    known_start: Offset,
    /// True once records were read, or a replica has reported the position. If a node does not have
    /// the next record then, it lags behind, and the requested offset is valid.
    resumed: bool,
    /// Report of its resync session when the reader was created.
    session: Option<v1::SessionReport>,
    /// Bytes that the reader has received since it was created. They are added to the session's report.
    received: u64,
}

/// An open stream.
pub(super) struct OpenStream {
    pub(super) address: String,
    pub(super) answers: Streaming<v1::ReadResponse>,
    /// The stream's connection.
    pub(super) connection: ReadingChannel,
    /// Offset at which it begins; `None` for the log's start.
    pub(super) position: Option<Offset>,
}

impl StreamOpener {
    pub(super) fn new(cluster: Arc<Cluster>, log: LogRef<'_>, config: ReaderConfig) -> Self {
        let log_id = log.id().or(config.after.map(|barrier| barrier.log)).map_or(0, LogId::get);
        let log = log.name().clone();
        let (target, consistency) = match (config.node, config.consistency) {
            (Some(node), _) => (Target::Node(node), Consistency::Local),
            (None, Consistency::Local) => (Target::Any, Consistency::Local),
            (None, Consistency::Linearizable) => (Target::Leader(log.clone()), Consistency::Linearizable),
        };
        let retry = RetryLoop::new(Arc::clone(&cluster), target, Some(cluster.config.retry_timeout));
        Self {
            cluster,
            log,
            log_id,
            has_time_limit: !config.follow,
            config,
            consistency,
            retry,
            place: None,
            known_start: Offset::ZERO,
            resumed: false,
            session: None,
            received: 0,
        }
    }

    /// Adds `report` to all reads. Unless the reader follows its log, they go to followers.
    pub(super) fn join_session(&mut self, report: v1::SessionReport) {
        self.session = Some(report);
        if !self.config.follow {
            let target = Target::Follower(self.log.clone());
            let limit = self.cluster.config.retry_timeout;
            self.retry = RetryLoop::new(Arc::clone(&self.cluster), target, Some(limit));
        }
    }

    /// Makes `retry_timeout` end the attempts, even if the reader follows its log.
    pub(super) fn limit_time(&mut self) {
        self.has_time_limit = true;
    }

    /// Sets the number of bytes that the reader has received, for the reports of its session.
    pub(super) fn set_received(&mut self, bytes: u64) {
        self.received = bytes;
    }

    /// Opens a stream of at most `remaining` records at `position`, or at the configured position
    /// if it is `None`. Also returns the opener, for the next stream.
    pub(super) async fn open(
        mut self,
        position: Option<Offset>,
        remaining: Option<u64>,
    ) -> (Self, Result<OpenStream, ReadError>) {
        loop {
            let opened = self.find_and_open(position, remaining).await;
            match opened {
                Err(ReadError::Request(error)) if error.is_retryable() && !self.has_time_limit => {
                    tracing::debug!(log = %self.log, %error, "no read stream was opened");
                }
                opened => return (self, opened),
            }
            self.cluster.back_off().await;
        }
    }

    async fn find_and_open(
        &mut self,
        position: Option<Offset>,
        remaining: Option<u64>,
    ) -> Result<OpenStream, ReadError> {
        if let Some(node) = self.config.node {
            self.find_node(node).await?;
        }
        let position = match (position, self.config.from) {
            (None, ReadFrom::End) => Some(self.find_end().await?),
            (None, ReadFrom::Time(at)) => Some(self.find_time(at).await?),
            (position, _) => position,
        };
        loop {
            self.cluster.silence.on_request(self.cluster.now());
            let address = self.retry.next_address().await.map_err(|error| self.error(error, position))?;
            match self.read(&address, position, remaining).await {
                Ok((connection, answers)) => {
                    self.cluster.silence.on_response(None);
                    return Ok(OpenStream { address, answers, connection, position });
                }
                Err(failure) => self.failed(&address, failure, position)?,
            }
        }
    }

    /// One attempt at one node.
    async fn read(
        &self,
        address: &str,
        position: Option<Offset>,
        remaining: Option<u64>,
    ) -> Result<(ReadingChannel, Streaming<v1::ReadResponse>), Failure> {
        use v1::read_request::From as Wire;
        let connection = self.cluster.reading_channel(address)?;
        let request = v1::ReadRequest {
            log: self.log.to_string(),
            from: Some(position.map_or(Wire::Start(v1::read_request::Start {}), |offset| Wire::Offset(offset.get()))),
            max_records: remaining.unwrap_or(0),
            max_bytes: self.config.max_bytes,
            follow: self.config.follow,
            consistency: self.consistency.on_wire().into(),
            log_id: self.log_id,
            at_least: self.config.after.map_or(0, |barrier| barrier.end.get()),
            wait_ms: if self.config.after.is_some() { milliseconds(self.config.after_wait) } else { 0 },
            max_age_ms: self.config.max_age.map(|age| milliseconds(age).into()),
            background: self.session.is_some() && !self.config.follow,
            session: self
                .session
                .clone()
                .map(|first| v1::SessionReport { done_bytes: first.done_bytes.saturating_add(self.received), ..first }),
        };
        let mut client = RecordsClient::new(connection.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let waits = Duration::from_millis(request.wait_ms.into());
        let limit = self.cluster.config.request_timeout.saturating_add(waits);
        let failure = tokio::select! {
            biased;
            opened = self.cluster.environment.clock.timeout(limit, client.read(request)) => match opened {
                Ok(Ok(response)) => return Ok((connection, response.into_inner())),
                Ok(Err(status)) => return Err(error_class::of_status(address, &status)),
                Err(_) => error_class::timed_out(address, limit),
            },
            failure = self.retry.find_successor(address, limit) => failure,
        };
        self.cluster.discard_reading_channel(address, &connection);
        Err(failure)
    }

    /// Finds out the chosen node's address, unless it is cached.
    async fn find_node(&self, node: NodeId) -> Result<(), ReadError> {
        if self.cluster.address_of(node).is_none() {
            requests::status(&self.cluster).await.map_err(|error| self.error(error, None))?;
            if self.cluster.address_of(node).is_none() {
                return Err(ReadError::UnknownNode { node });
            }
        }
        Ok(())
    }

    async fn find_end(&mut self) -> Result<Offset, ReadError> {
        if let Some(end) = self.place {
            return Ok(end);
        }
        let target = self.retry.target().clone();
        let offsets = requests::offsets(&self.cluster, target, &self.log, self.log_id, self.consistency).await;
        let offsets = offsets.map_err(|error| self.error(error, None))?;
        self.set_log_id(offsets.log_id);
        // Replicas may lag behind. The end is at least the highest reported start, and the
        // barrier's end.
        let barrier_end = self.config.after.map_or(Offset::ZERO, |barrier| barrier.end);
        let end = offsets.stable_end.max(self.known_start).max(barrier_end);
        self.set_place(end);
        Ok(end)
    }

    async fn find_time(&mut self, at: Timestamp) -> Result<Offset, ReadError> {
        if let Some(place) = self.place {
            return Ok(place);
        }
        let target = self.retry.target().clone();
        let found = requests::offset_at(&self.cluster, target, &self.log, self.log_id, at, self.consistency).await;
        let (log_id, found) = found.map_err(|error| self.error(error, None))?;
        self.set_log_id(log_id);
        self.set_place(found.offset);
        Ok(found.offset)
    }

    /// Sets the position, which some replica has reported. Others may still have to catch up.
    fn set_place(&mut self, place: Offset) {
        self.place = Some(place);
        self.resumed = true;
    }

    /// Stores the log's start, which some replica has reported.
    pub(super) fn starts_at(&mut self, start: Offset) {
        self.known_start = self.known_start.max(start);
        self.resumed = true;
    }

    /// If no position is set, makes the next stream start at the log's end.
    pub(super) fn begin_at_end(&mut self) {
        self.config.from = ReadFrom::End;
        self.place = None;
    }

    /// Returns the log's id, once it is known.
    pub(super) fn log_id(&self) -> Option<LogId> {
        (self.log_id != 0).then_some(LogId::new(self.log_id))
    }

    /// Sets the log's id, from a response. The first one stays.
    pub(super) fn set_log_id(&mut self, log_id: u64) {
        if self.log_id == 0 {
            self.log_id = log_id;
        }
    }

    /// Records that a stream to `address` works. `has_records` is true if its response has contained records.
    pub(super) fn succeeded(&mut self, address: &str, has_records: bool) {
        self.retry.succeeded(address);
        self.resumed |= has_records;
    }

    /// Records the failure of a stream to `address`, or of an attempt to open one. Returns an error
    /// if a retry cannot help.
    pub(super) fn failed(
        &mut self,
        address: &str,
        mut failure: Failure,
        position: Option<Offset>,
    ) -> Result<(), ReadError> {
        tracing::debug!(log = %self.log, address, error = %failure.attempt, "read stream lost");
        // The position is known to exist: another replica has reported it, or this one did before a restart. So "out of
        // range" only means that this replica lags behind, and another node is tried.
        if let ErrorClass::Permanent(refusal) = &failure.class
            && let Some(Kind::OutOfRange(range)) = &refusal.error.kind
            && self.resumed
            && position.is_some_and(|position| position.get() > range.end)
        {
            failure.class = ErrorClass::OtherNode;
        }
        self.retry.failed(address, failure).map_err(|error| self.error(error, position))
    }

    fn error(&self, error: CallError, position: Option<Offset>) -> ReadError {
        read_error(&self.log, error, position)
    }
}

/// Converts the error of reading `log` at `position`.
pub(crate) fn read_error(log: &LogName, error: CallError, position: Option<Offset>) -> ReadError {
    let Refusal { address, error } = match error {
        CallError::Refused { refusal, .. } => refusal,
        CallError::GivenUp(error) => return error.into(),
    };
    match error.kind {
        Some(Kind::UnknownLog(_)) => ReadError::UnknownLog { log: log.clone() },
        Some(Kind::OutOfRange(range)) => {
            let offset = position.unwrap_or_default();
            let start = Offset::new(range.start);
            let end = Offset::new(range.end);
            if offset < start { ReadError::BelowStart { offset, start } } else { ReadError::AboveEnd { offset, end } }
        }
        Some(Kind::Damaged(damaged)) => ReadError::Damaged { node: NodeId::new(damaged.node), message: error.message },
        Some(Kind::RecordsLost(v1::RecordsLost { start, end })) if start <= end => {
            ReadError::Lost { offsets: OffsetRange::new(Offset::new(start), Offset::new(end)) }
        }
        Some(Kind::NoSuchReplica(missing)) => ReadError::NoSuchReplica {
            node: NodeId::new(missing.node),
            replicas: missing.replicas.iter().map(|peer| NodeId::new(peer.node)).collect(),
        },
        Some(Kind::TooStale(stale)) => ReadError::TooStale {
            node: NodeId::new(stale.node),
            max_age: Duration::from_millis(stale.max_age_ms),
            age: stale.age_ms.map(Duration::from_millis),
            end: Offset::new(stale.end),
            leader_end: Offset::new(stale.leader_end),
        },
        Some(Kind::NotYetApplied(missing)) => ReadError::NotYetApplied {
            node: NodeId::new(missing.node),
            at_least: Offset::new(missing.at_least),
            end: Offset::new(missing.end),
        },
        _ => Refusal { address, error }.into_request_error(false).into(),
    }
}

/// Converts to whole milliseconds, at most `u32::MAX`.
fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
