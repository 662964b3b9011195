//! Observes a log's writer, and the session of its lease, with two long polls.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{LogId, LogName, WriterEpoch, v1};

use crate::cluster::{CallError, Cluster, Target};
use crate::{LogError, LogRef, WriterError};

/// Time for which a node holds a poll, in ms. A silent node is noticed only after it.
const POLL_MS: u32 = 1_000;

/// Writer of a log, as a [`WriterWatch`] reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterState {
    /// The log's writer epoch; 0 if none was ever acquired.
    pub epoch: WriterEpoch,
    /// Name of its holder; empty if there is none.
    pub holder: String,
    /// True if the holder has won a campaign, has not resigned, and its session is alive.
    pub is_leader: bool,
}

/// Changes of a log's writer; see [`Client::watch_writer`](crate::Client::watch_writer).
pub struct WriterWatch {
    cluster: Arc<Cluster>,
    log: LogName,
    /// The log's id; 0 before it is known.
    log_id: u64,
    /// The last description.
    writer: Option<v1::DescribeWriterResponse>,
    /// The last session that was asked for, and true if it was alive.
    session: Option<(v1::WriterSessionId, bool)>,
    reported: Option<WriterState>,
}

impl WriterWatch {
    pub(super) fn new(cluster: &Arc<Cluster>, log: LogRef<'_>) -> Self {
        let (cluster, log_id) = (Arc::clone(cluster), log.id_on_wire());
        Self { cluster, log: log.name().clone(), log_id, writer: None, session: None, reported: None }
    }

    /// Returns the present writer on the first call, and afterwards waits for a change. Changes that
    /// follow each other quickly may be reported as one.
    ///
    /// Retries have no time limit. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<WriterState, WriterError> {
        loop {
            if let (Some(writer), Some(is_held)) = (&self.writer, self.is_held()) {
                let is_leader = is_held && writer.lease.is_some_and(|lease| lease.epoch == writer.epoch);
                let state =
                    WriterState { epoch: WriterEpoch::new(writer.epoch), holder: writer.holder.clone(), is_leader };
                if self.reported.replace(state.clone()).as_ref() != Some(&state) {
                    return Ok(state);
                }
            }
            self.advance().await?;
        }
    }

    /// Waits until the log has no lease with a session that is alive. Returns the log, and its epoch then.
    pub(super) async fn vacancy(&mut self) -> Result<(LogRef<'_>, WriterEpoch), WriterError> {
        self.writer = None;
        loop {
            if let (Some(writer), Some(false)) = (&self.writer, self.is_held()) {
                return Ok((LogRef::new(&self.log, LogId::new(self.log_id)), WriterEpoch::new(writer.epoch)));
            }
            self.advance().await?;
        }
    }

    /// True if the log has a lease whose session is alive; `None` while that is not known.
    fn is_held(&self) -> Option<bool> {
        let Some(session) = self.writer.as_ref()?.lease.and_then(|lease| lease.session) else { return Some(false) };
        self.session.filter(|(asked, _)| *asked == session).map(|(_, is_alive)| is_alive)
    }

    /// Waits for news about the writer, or about the session of the lease.
    async fn advance(&mut self) -> Result<(), WriterError> {
        let known = self.writer.as_ref().map(|writer| (writer.epoch, writer.lease.is_some()));
        let session = async {
            match (self.writer.as_ref().and_then(|writer| writer.lease?.session), self.is_held()) {
                (Some(session), None) => Ok((session, self.is_alive(session, 0).await?)),
                (Some(session), Some(true)) => {
                    while self.is_alive(session, POLL_MS).await? {}
                    Ok::<_, WriterError>((session, false))
                }
                _ => pending().await,
            }
        };
        tokio::select! {
            biased;
            writer = self.describe(known) => {
                let writer = writer?;
                (self.log_id, self.writer) = (writer.log_id, Some(writer));
            }
            session = session => self.session = Some(session?),
        }
        Ok(())
    }

    /// Describes the writer, as soon as its epoch or the existence of its lease differs from `known`.
    pub(super) async fn describe(&self, known: Option<(u64, bool)>) -> Result<v1::DescribeWriterResponse, WriterError> {
        let ((known_epoch, known_has_lease), wait_ms) = known.map_or(Default::default(), |known| (known, POLL_MS));
        let (log, log_id) = (&self.log, self.log_id);
        let request =
            || v1::DescribeWriterRequest { log: log.to_string(), log_id, wait_ms, known_epoch, known_has_lease };
        let call = |channel| async { RecordsClient::new(channel).describe_writer(request()).await };
        loop {
            let answer = self.cluster.call_until_answered(self.limit(wait_ms), Target::Leader(log.clone()), call).await;
            let writer = answer.map_err(|error| LogError::of(log, error))?.value;
            if known != Some((writer.epoch, writer.lease.is_some())) {
                return Ok(writer);
            }
        }
    }

    async fn is_alive(&self, session: v1::WriterSessionId, wait_ms: u32) -> Result<bool, WriterError> {
        let request = v1::WatchWriterSessionRequest { session: Some(session), wait_ms };
        let call = |channel| async move { WriterSessionsClient::new(channel).watch(request).await };
        let answer = self.cluster.call_until_answered(self.limit(wait_ms), Target::Shard(session.shard), call).await;
        Ok(answer.map_err(CallError::into_request_error)?.value.alive)
    }

    fn limit(&self, wait_ms: u32) -> Duration {
        Duration::from_millis(wait_ms.into()) + self.cluster.takeover_attempt()
    }
}
