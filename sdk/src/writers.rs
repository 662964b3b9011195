//! Writer epochs of logs, and outcomes of appends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{
    LogId, LogName, Offset, OffsetRange, REMEMBERED_ACQUISITIONS, Resolution, Timestamp, WriterEpoch, WriterSessionId,
    v1,
};

use crate::cluster::{CallError, Cluster, Target};
use crate::producer::settling;
use crate::requests::decode;
use crate::wire::{MalformedResponse, TryFromMessage};
use crate::{AppendId, Client, LogError, LogRef, WriterError};

/// A request for a log's writer epoch, which is sent when it is awaited; see [`Client::acquire_writer`].
#[derive(Clone, derive_more::Debug)]
#[must_use = "nothing is acquired until this is awaited"]
#[debug("AcquireWriter {{ log: {log:?}, holder: {holder:?}, .. }}")]
pub struct AcquireWriter {
    cluster: Arc<Cluster>,
    log: LogName,
    log_id: Option<LogId>,
    holder: String,
    request_id: Bytes,
    if_epoch: Option<WriterEpoch>,
    session: Option<WriterSessionId>,
    attempt_timeout: Duration,
}

/// Result of acquiring a log's writer epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AcquiredWriter {
    /// The epoch, for [`ProducerConfig::writer_epoch`](crate::ProducerConfig::writer_epoch).
    pub epoch: WriterEpoch,
    /// The log's end at that moment. All records of older writers are below it.
    pub end: Offset,
    /// Id of the log, for [`LogRef::new`]. The epoch is not valid for a later log of the same name.
    pub log: LogId,
}

/// Present writer of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterDescription {
    /// Its epoch; 0 if none was ever acquired.
    pub epoch: WriterEpoch,
    /// Its name; empty if there is none.
    pub holder: String,
    /// Time of the acquisition, on the clock of the log's leader.
    pub acquired_at: Timestamp,
    /// Offsets of the log that can be read.
    pub range: OffsetRange,
}

impl Client {
    /// Acquires a log's writer epoch for `holder`, a name of 1 to 256 bytes that fenced writers get
    /// in their errors. Appends under older epochs fail from then on. The result contains the log's
    /// end at that moment. To append under the epoch, set
    /// [`ProducerConfig::writer_epoch`](crate::ProducerConfig::writer_epoch).
    ///
    /// Retries until the outcome is known. A retry acquires no second epoch, and never affects a log
    /// that is created under the same name in the meantime.
    ///
    /// This also deposes a leader that has won a [campaign](Self::campaign). Its appends are fenced at
    /// once, but its `may_answer` can stay true for one session timeout after this call has returned.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName, WriterError};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), WriterError> {
    /// let seen = client.describe_writer(log).await?;
    /// let writer = client.acquire_writer(log, "db-2").if_epoch(seen.epoch).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn acquire_writer<'a>(&self, log: impl Into<LogRef<'a>>, holder: &str) -> AcquireWriter {
        let log: LogRef<'_> = log.into();
        let cluster = self.cluster();
        AcquireWriter {
            cluster: Arc::clone(cluster),
            log: log.name().clone(),
            log_id: log.id(),
            holder: holder.to_owned(),
            request_id: cluster.request_id(),
            if_epoch: None,
            session: None,
            attempt_timeout: cluster.config.request_timeout,
        }
    }

    /// Returns a log's present writer, and its readable offsets. Includes every acquisition that
    /// was acknowledged before.
    pub async fn describe_writer(&self, log: impl Into<LogRef<'_>>) -> Result<WriterDescription, WriterError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let request = || v1::DescribeWriterRequest { log: log.name().to_string(), log_id, ..Default::default() };
        let call = |channel| async { RecordsClient::new(channel).describe_writer(request()).await };
        let answer = self.cluster().call(Target::Leader(log.name().clone()), call).await;
        let answer = answer.map_err(|error| LogError::of(log.name(), error))?;
        decode(answer).map_err(WriterError::from)
    }

    /// Settles the outcome of an append that has ended with
    /// [`AppendError::OutcomeUnknown`](crate::AppendError::OutcomeUnknown). If its records are not
    /// in the log, they never will be, since this ends the epoch of its producer. May be repeated.
    /// Concerns the log that the append was sent to, even if another one has its name now.
    ///
    /// The producer can continue, whatever the result: it has moved to its next epoch when it reported
    /// the unknown outcome. Only a [gapless](crate::ProducerConfig::gapless) one has stopped there.
    /// [`Producer::append_settled`](crate::Producer::append_settled) appends and resolves in one call.
    pub async fn resolve(&self, log: impl Into<LogRef<'_>>, append: AppendId) -> Result<Resolution, WriterError> {
        settling::resolve(self.cluster(), log.into(), append).await
    }
}

impl AcquireWriter {
    /// Acquires only if the log's epoch is still `epoch`; 0 stands for none. Otherwise fails with
    /// [`WriterError::EpochMismatch`]. Of several clients that have seen the same epoch, one succeeds.
    pub fn if_epoch(self, epoch: WriterEpoch) -> Self {
        Self { if_epoch: Some(epoch), ..self }
    }

    /// Sets the request id: 16 bytes that no other request has. Default: random. After a crash, the
    /// caller may repeat the request. It gets the same result if that is one of the log's last 64
    /// acquisitions.
    pub fn request_id(self, request_id: &[u8]) -> Self {
        Self { request_id: Bytes::copy_from_slice(request_id), ..self }
    }

    /// Acquires the log's lease for `session` too.
    pub(crate) fn with_lease(self, session: WriterSessionId) -> Self {
        Self { session: Some(session), attempt_timeout: self.cluster.takeover_attempt(), ..self }
    }

    async fn send(self) -> Result<AcquiredWriter, WriterError> {
        let Self { cluster, log, .. } = &self;
        let named = self.log_id.map_or(log.into(), |id| LogRef::new(log, id));
        let id = named.settled(cluster).await.map_err(|error| LogError::of(log, error))?;
        let request = || v1::AcquireWriterRequest {
            log: log.to_string(),
            holder: self.holder.clone(),
            request_id: self.request_id.clone(),
            log_id: id.get(),
            if_epoch: self.if_epoch.map(WriterEpoch::get),
            session: self.session.map(Into::into),
        };
        let call = |channel| async { RecordsClient::new(channel).acquire_writer(request()).await };
        cluster.silence.on_request(cluster.now());
        let answer = cluster.call_within(self.attempt_timeout, Target::Leader(log.clone()), call).await;
        let v1::AcquireWriterResponse { epoch, end, fenced_session, .. } =
            answer.map_err(|error| self.error(error))?.value;
        if let Some(session) = fenced_session {
            self.report_fence(session).await?;
        }
        Ok(AcquiredWriter { epoch: WriterEpoch::new(epoch), end: Offset::new(end), log: id })
    }

    /// Reports to the coordinator of `session` that its lease was fenced, so that its holder stops answering.
    async fn report_fence(&self, session: v1::WriterSessionId) -> Result<(), WriterError> {
        let request = v1::ReportFenceRequest { session: Some(session) };
        let call = |channel| async move { WriterSessionsClient::new(channel).report_fence(request).await };
        match self.cluster.call(Target::Shard(session.shard), call).await {
            Ok(_) => Ok(()),
            // The lease was acquired with a session of somebody else, who holds nothing here.
            Err(CallError::Refused { refusal, .. }) if matches!(refusal.error.kind, Some(Kind::InvalidArgument(_))) => {
                Ok(())
            }
            // The epoch is acquired already.
            Err(error) => Err(error.with_maybe_done(true).into_request_error().into()),
        }
    }

    fn error(&self, mut error: CallError) -> WriterError {
        // The log would remember an earlier attempt that had succeeded, and no late one can.
        if let CallError::Refused { refusal, maybe_done } = &mut error
            && let (Some(Kind::EpochMismatch(mismatch)), Some(expected)) = (&refusal.error.kind, self.if_epoch)
            && (1..=REMEMBERED_ACQUISITIONS as u64).contains(&mismatch.current_epoch.saturating_sub(expected.get()))
        {
            *maybe_done = false;
        }
        WriterError::of(&self.log, error)
    }
}

impl IntoFuture for AcquireWriter {
    type Output = Result<AcquiredWriter, WriterError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl TryFromMessage<v1::DescribeWriterResponse> for WriterDescription {
    fn of(answer: v1::DescribeWriterResponse) -> Result<Self, MalformedResponse> {
        Ok(Self {
            epoch: WriterEpoch::new(answer.epoch),
            holder: answer.holder,
            acquired_at: Timestamp::new(answer.acquired_at),
            range: range(answer.start, answer.end)?,
        })
    }
}

impl TryFromMessage<v1::ResolveResponse> for Resolution {
    fn of(answer: v1::ResolveResponse) -> Result<Self, MalformedResponse> {
        use v1::resolve_response::{Appended, Outcome};
        Ok(match answer.outcome.ok_or(MalformedResponse::NoOutcome)? {
            Outcome::Appended(Appended { start, end }) => Self::Appended(range(start, end)?),
            Outcome::NotAppended(_) => Self::NotAppended,
            Outcome::Forgotten(_) => Self::Forgotten,
        })
    }
}

fn range(start: u64, end: u64) -> Result<OffsetRange, MalformedResponse> {
    if start > end {
        return Err(MalformedResponse::Range { start, end });
    }
    Ok(OffsetRange::new(Offset::new(start), Offset::new(end)))
}
