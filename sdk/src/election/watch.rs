//! Observes a log's writer, and the session of its lease, with two long polls.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{LogId, LogName, MAX_SESSION_MS, WriterEpoch, v1};

use crate::cluster::{CallError, Cluster, Target};
use crate::{LogError, LogRef, WriterError};

/// Time for which a node holds a poll, in ms. A silent node is noticed only after it.
const POLL_MS: u32 = 1_000;

/// Beginning of the name of a holder that only reserves the leadership for the candidate whose name follows.
pub(super) const HANDOVER: &str = "handover to ";

/// Time for which the other candidates leave a vacancy to that one.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Writer of a log, as a [`WriterWatch`] reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterState {
    /// The log's writer epoch; 0 if none was ever acquired.
    pub epoch: WriterEpoch,
    /// Name of its holder; empty if there is none.
    pub holder: String,
    /// True if the holder has won a campaign, has not resigned, may still append, and its session is alive.
    pub is_leader: bool,
}

/// Changes of a log's writer; see [`Client::watch_writer`](crate::Client::watch_writer).
#[derive(derive_more::Debug)]
#[debug("WriterWatch {{ log: {log:?}, .. }}")]
pub struct WriterWatch {
    cluster: Arc<Cluster>,
    log: LogName,
    /// The log's id; 0 before it is known.
    log_id: u64,
    /// The last description.
    writer: Option<v1::DescribeWriterResponse>,
    /// The last session that was asked for, and its timeout if it was alive.
    session: Option<(v1::WriterSessionId, Option<Duration>)>,
    /// Epoch of a revoked lease that this candidate has fenced, and the time from which it cannot answer.
    fenced: Option<(u64, Duration)>,
    /// Epoch of a handover to another candidate, and the time until which this one waits for it.
    handover: Option<(u64, Duration)>,
    reported: Option<WriterState>,
}

/// Reason why a candidate may act.
pub(super) enum Vacancy {
    /// No lease may answer.
    Free,
    /// The holder of the lease may no longer append, and has to be fenced.
    Revoked,
}

impl WriterWatch {
    pub(super) fn new(cluster: &Arc<Cluster>, log: LogRef<'_>) -> Self {
        let cluster = Arc::clone(cluster);
        let log_id = log.id_on_wire();
        Self {
            cluster,
            log: log.name().clone(),
            log_id,
            writer: None,
            session: None,
            fenced: None,
            handover: None,
            reported: None,
        }
    }

    /// Returns the present writer on the first call, and afterwards waits for a change. Changes that
    /// follow each other quickly may be reported as one.
    ///
    /// Retries have no time limit. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<WriterState, WriterError> {
        loop {
            if let (Some(writer), Some(is_held)) = (&self.writer, self.is_held()) {
                let is_leader =
                    is_held && writer.lease.is_some_and(|lease| lease.epoch == writer.epoch && !lease.is_revoked);
                let state =
                    WriterState { epoch: WriterEpoch::new(writer.epoch), holder: writer.holder.clone(), is_leader };
                if self.reported.replace(state.clone()).as_ref() != Some(&state) {
                    return Ok(state);
                }
            }
            self.advance().await?;
        }
    }

    /// Waits until the candidate `name` may act. Returns the log, and its epoch then.
    pub(super) async fn vacancy(&mut self, name: &str) -> Result<(LogRef<'_>, WriterEpoch, Vacancy), WriterError> {
        self.writer = None;
        loop {
            let lease = self.writer.as_ref().and_then(|writer| writer.lease);
            let fenced = self.fenced.filter(|(epoch, _)| lease.is_some_and(|lease| lease.epoch == *epoch));
            let left = fenced.map(|(_, silent_from)| silent_from.saturating_sub(self.cluster.now()));
            let vacancy = match (self.is_held(), left) {
                (Some(false), _) | (_, Some(Duration::ZERO)) => Some(Vacancy::Free),
                (Some(true), None) if lease.is_some_and(|lease| lease.is_revoked) => Some(Vacancy::Revoked),
                _ => None,
            };
            let reserved = if matches!(vacancy, Some(Vacancy::Free)) { self.reserved_for_another(name) } else { None };
            if let (Some(writer), Some(vacancy), None) = (&self.writer, vacancy, reserved) {
                return Ok((LogRef::new(&self.log, LogId::new(self.log_id)), WriterEpoch::new(writer.epoch), vacancy));
            }
            match reserved.or(left) {
                Some(left) => {
                    Arc::clone(&self.cluster.environment.clock)
                        .timeout(left, self.advance())
                        .await
                        .unwrap_or(Ok(()))?;
                }
                None => self.advance().await?,
            }
        }
    }

    /// Time for which the present vacancy is still left to another candidate than `name`.
    fn reserved_for_another(&mut self, name: &str) -> Option<Duration> {
        let writer = self.writer.as_ref()?;
        writer.holder.strip_prefix(HANDOVER).filter(|successor| *successor != name)?;
        let now = self.cluster.now();
        let known = self.handover.filter(|(epoch, _)| *epoch == writer.epoch);
        let (_, until) = *self.handover.insert(known.unwrap_or((writer.epoch, now + HANDOVER_TIMEOUT)));
        until.checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Records that the holder of a [revoked](Vacancy::Revoked) lease was fenced. Each heartbeat that is
    /// sent from now on tells it so, and the earlier ones are valid for less than the session's timeout.
    pub(super) fn on_fence_reported(&mut self) {
        let lease = self.writer.as_ref().and_then(|writer| writer.lease);
        let timeout = self.session.and_then(|session| session.1);
        self.fenced = lease.zip(timeout).map(|(lease, timeout)| (lease.epoch, self.cluster.now() + timeout));
    }

    /// True if the log has a lease whose session is alive; `None` while that is not known.
    fn is_held(&self) -> Option<bool> {
        let Some(session) = self.writer.as_ref()?.lease.and_then(|lease| lease.session) else { return Some(false) };
        self.session.filter(|(asked, _)| *asked == session).map(|(_, timeout)| timeout.is_some())
    }

    /// Waits for news about the writer, or about the session of the lease.
    async fn advance(&mut self) -> Result<(), WriterError> {
        let writer = async {
            let Some(known) = &self.writer else { return self.describe().await };
            self.describe_unless((known.epoch, known.lease.is_some()), |writer| writer.lease == known.lease).await
        };
        let session = async {
            match (self.writer.as_ref().and_then(|writer| writer.lease?.session), self.is_held()) {
                (Some(session), None) => Ok((session, self.timeout_of(session, 0).await?)),
                (Some(session), Some(true)) => {
                    while self.timeout_of(session, POLL_MS).await?.is_some() {}
                    Ok::<_, WriterError>((session, None))
                }
                _ => pending().await,
            }
        };
        tokio::select! {
            biased;
            writer = writer => {
                let writer = writer?;
                self.log_id = writer.log_id;
                self.writer = Some(writer);
            }
            session = session => self.session = Some(session?),
        }
        Ok(())
    }

    /// Describes the writer at once.
    pub(super) async fn describe(&self) -> Result<v1::DescribeWriterResponse, WriterError> {
        self.poll((0, false), 0).await
    }

    /// Describes the writer, as soon as its epoch or the existence of its lease differs from `known`. It
    /// may take a poll longer to notice that it is otherwise not the `same`.
    pub(super) async fn describe_unless(
        &self,
        known: (u64, bool),
        same: impl Fn(&v1::DescribeWriterResponse) -> bool,
    ) -> Result<v1::DescribeWriterResponse, WriterError> {
        loop {
            let writer = self.poll(known, POLL_MS).await?;
            if known != (writer.epoch, writer.lease.is_some()) || !same(&writer) {
                return Ok(writer);
            }
        }
    }

    async fn poll(&self, known: (u64, bool), wait_ms: u32) -> Result<v1::DescribeWriterResponse, WriterError> {
        let log = &self.log;
        let log_id = self.log_id;
        let (known_epoch, known_has_lease) = known;
        let request =
            || v1::DescribeWriterRequest { log: log.to_string(), log_id, wait_ms, known_epoch, known_has_lease };
        let call = |channel| async { RecordsClient::new(channel).describe_writer(request()).await };
        let answer = self.cluster.call_until_answered(self.limit(wait_ms), Target::Leader(log.clone()), call).await;
        Ok(answer.map_err(|error| LogError::of(log, error))?.value)
    }

    /// Returns the timeout of `session` after `wait_ms`, or `None` as soon as it has ended.
    async fn timeout_of(&self, session: v1::WriterSessionId, wait_ms: u32) -> Result<Option<Duration>, WriterError> {
        let request = v1::WatchWriterSessionRequest { session: Some(session), wait_ms };
        let call = |channel| async move { WriterSessionsClient::new(channel).watch(request).await };
        let answer = self.cluster.call_until_answered(self.limit(wait_ms), Target::Shard(session.shard), call).await;
        let state = answer.map_err(CallError::into_request_error)?.value;
        Ok(state.alive.then(|| Duration::from_millis(state.timeout_ms.min(MAX_SESSION_MS))))
    }

    fn limit(&self, wait_ms: u32) -> Duration {
        Duration::from_millis(wait_ms.into()) + self.cluster.takeover_attempt()
    }
}
