//! Writer epochs of logs, and outcomes of appends.

use bytes::Bytes;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogId, Offset, OffsetRange, Timestamp, WriterEpoch, v1};

use crate::cluster::Target;
use crate::requests::decode;
use crate::wire::{MalformedResponse, TryFromMessage};
use crate::{AppendId, Client, LogError, LogRef, WriterError};

/// Result of acquiring a log's writer epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// Final outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The records were appended, at these offsets.
    Appended(OffsetRange),
    /// The records were not appended, and never will be.
    NotAppended,
    /// The outcome is no longer known: the producer has expired, or has appended too much since.
    Forgotten,
}

impl Client {
    /// Acquires a log's writer epoch for `holder`, a name of 1 to 256 bytes that fenced writers get
    /// in their errors. Appends under older epochs fail from then on. The result contains the log's
    /// end at that moment. To append under the epoch, set
    /// [`ProducerConfig::writer_epoch`](crate::ProducerConfig::writer_epoch).
    ///
    /// Retries until the outcome is known. A retry acquires no second epoch, and never affects a log
    /// that is created under the same name in the meantime.
    pub async fn acquire_writer(
        &self,
        log: impl Into<LogRef<'_>>,
        holder: &str,
    ) -> Result<AcquiredWriter, WriterError> {
        let random = &*self.cluster().environment.random;
        let request_id: Bytes = [random.next(), random.next()].iter().flat_map(|half| half.to_be_bytes()).collect();
        self.acquire_writer_as(log, holder, &request_id).await
    }

    /// Same as [`acquire_writer`](Self::acquire_writer), with a request id from the caller: 16
    /// bytes that no other request has. After a crash, the caller may repeat the request. It gets
    /// the same result if that is one of the log's last 64 acquisitions.
    pub async fn acquire_writer_as(
        &self,
        log: impl Into<LogRef<'_>>,
        holder: &str,
        request_id: &[u8],
    ) -> Result<AcquiredWriter, WriterError> {
        let log: LogRef<'_> = log.into();
        let name = log.name();
        let id = log.settled(self.cluster()).await.map_err(|error| LogError::of(name, error))?;
        let request_id = Bytes::copy_from_slice(request_id);
        let request = || v1::AcquireWriterRequest {
            log: name.to_string(),
            holder: holder.to_owned(),
            request_id: request_id.clone(),
            log_id: id.get(),
        };
        let call = |channel| async { RecordsClient::new(channel).acquire_writer(request()).await };
        let answer = self.cluster().call(Target::Leader(name.clone()), call).await;
        let v1::AcquireWriterResponse { epoch, end, .. } = answer.map_err(|error| WriterError::of(name, error))?.value;
        Ok(AcquiredWriter { epoch: WriterEpoch::new(epoch), end: Offset::new(end), log: id })
    }

    /// Returns a log's present writer, and its readable offsets. Includes every acquisition that
    /// was acknowledged before.
    pub async fn describe_writer(&self, log: impl Into<LogRef<'_>>) -> Result<WriterDescription, WriterError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let request = || v1::DescribeWriterRequest { log: log.name().to_string(), log_id };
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
        let named: LogRef<'_> = log.into();
        let log = named.name();
        let meant = append.log.map_or(named, |id| LogRef::new(log, id));
        let log_id = meant.settled(self.cluster()).await.map_err(|error| LogError::of(log, error))?.get();
        let request = || v1::ResolveRequest {
            log: log.to_string(),
            producer_id: append.producer.get(),
            producer_epoch: append.epoch.get().into(),
            sequence: append.sequence.get(),
            log_id,
        };
        let call = |channel| async { RecordsClient::new(channel).resolve(request()).await };
        let answer = self.cluster().call(Target::Leader(log.clone()), call).await;
        decode(answer.map_err(|error| WriterError::of(log, error))?).map_err(WriterError::from)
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
