//! Trims, which move a log's start forward.

use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{CheckpointId, Offset, OffsetRange, WriterEpoch, v1};

use crate::cluster::Target;
use crate::requests::decode;
use crate::wire::{FromMessage, MalformedResponse, TryFromMessage};
use crate::{Client, Hold, LogError, LogRef, TrimError};

/// Result of a trim.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trimmed {
    /// Offsets that can be read after it.
    pub range: OffsetRange,
    /// Holds that it has ended.
    pub ended_holds: Vec<Hold>,
}

impl Client {
    /// Trims a log: moves its start to `to`, or to its end if that is lower. The start never moves
    /// back. Returns the offsets that can be read then. Records before the start are deleted for
    /// good; their disk space is freed later. Fails if a cursor [holds](crate::Cursor::hold) one of
    /// them, unless that hold exceeds the log's `max_hold_bytes`.
    ///
    /// Retries until the outcome is known. Never changes a log that is created under the same name
    /// in the meantime. May be repeated. To repeat the call after another log may have been created
    /// under the name, name the log [by its id](LogRef::new).
    pub async fn trim(&self, log: impl Into<LogRef<'_>>, to: Offset) -> Result<OffsetRange, TrimError> {
        self.trim_log(log.into(), to, v1::TrimRequest::default()).await.map(|trimmed| trimmed.range)
    }

    /// Same as [`trim`](Self::trim), for the holder of the writer epoch `epoch`. A primary should trim only in this way:
    /// once it was replaced, the trim fails with [`TrimError::WriterFenced`], however late it arrives. Name the log
    /// [by its id](LogRef::new), since a later log of the same name counts its epochs from 1 again.
    pub async fn trim_as_writer(
        &self,
        log: impl Into<LogRef<'_>>,
        to: Offset,
        epoch: WriterEpoch,
    ) -> Result<OffsetRange, TrimError> {
        let options = v1::TrimRequest { writer_epoch: Some(epoch.get()), ..Default::default() };
        self.trim_log(log.into(), to, options).await.map(|trimmed| trimmed.range)
    }

    /// Same as [`trim`](Self::trim), but ignores holds. Holds of deleted records are
    /// ended and returned. If an attempt has ended holds and its answer was lost, the retry does
    /// not return them. Checkpoints before `to` are deleted.
    pub async fn trim_past_holds(&self, log: impl Into<LogRef<'_>>, to: Offset) -> Result<Trimmed, TrimError> {
        self.trim_log(log.into(), to, v1::TrimRequest { force: true, ..Default::default() }).await
    }

    /// Same as [`trim_past_holds`](Self::trim_past_holds), but fails if it would delete other checkpoints than the
    /// `deletable` ones.
    pub async fn trim_past_holds_and(
        &self,
        log: impl Into<LogRef<'_>>,
        to: Offset,
        deletable: &[CheckpointId],
    ) -> Result<Trimmed, TrimError> {
        let deletable = Some(v1::CheckpointIds { ids: deletable.iter().map(|id| id.get()).collect() });
        self.trim_log(log.into(), to, v1::TrimRequest { force: true, deletable, ..Default::default() }).await
    }

    /// Sends a trim. The log and the offset are filled in here, and all other fields are taken from `options`.
    async fn trim_log(&self, log: LogRef<'_>, to: Offset, options: v1::TrimRequest) -> Result<Trimmed, TrimError> {
        let name = log.name();
        let log_id = log.settled(self.cluster()).await.map_err(|error| LogError::of(name, error))?.get();
        let request = || v1::TrimRequest { log: name.to_string(), to: to.get(), log_id, ..options.clone() };
        let call = |channel| async { RecordsClient::new(channel).trim(request()).await };
        let answer = self.cluster().call(Target::Leader(name.clone()), call).await;
        decode(answer.map_err(|error| TrimError::of(name, error))?).map_err(TrimError::from)
    }
}

impl TryFromMessage<v1::TrimResponse> for Trimmed {
    fn of(answer: v1::TrimResponse) -> Result<Self, MalformedResponse> {
        let v1::TrimResponse { start, end, ended_holds, .. } = answer;
        if start > end {
            return Err(MalformedResponse::Range { start, end });
        }
        let range = OffsetRange::new(Offset::new(start), Offset::new(end));
        Ok(Self { range, ended_holds: ended_holds.into_iter().map(FromMessage::of).collect() })
    }
}
