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

/// Prefix of a holder's name that marks a handover. The rest of the name is the candidate for which the leadership is
/// reserved.
pub(super) const HANDOVER: &str = "handover to ";

/// Time for which the other candidates leave a vacant leadership to the candidate that a handover names.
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
    /// The last session that was asked for.
    session: Option<KnownSession>,
    /// The revoked lease that this candidate has fenced. Its holder cannot answer after the wait.
    fenced: Option<EpochWait>,
    /// The handover to another candidate, for which this one waits.
    handover: Option<EpochWait>,
    reported: Option<WriterState>,
}

/// A coordinator's answer about a session.
#[derive(Clone, Copy)]
struct KnownSession {
    id: v1::WriterSessionId,
    /// Its timeout; `None` if it has ended.
    timeout: Option<Duration>,
}

/// A wait that concerns one writer epoch.
#[derive(Clone, Copy)]
struct EpochWait {
    epoch: u64,
    /// End of the wait, on the monotonic clock.
    until: Duration,
}

/// The facts about a writer whose change ends a long poll.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KnownWriter {
    pub(super) epoch: u64,
    pub(super) has_lease: bool,
}

impl KnownWriter {
    const fn of(writer: &v1::DescribeWriterResponse) -> Self {
        Self { epoch: writer.epoch, has_lease: writer.lease.is_some() }
    }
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
                if self.reported.as_ref() != Some(&state) {
                    self.reported = Some(state.clone());
                    return Ok(state);
                }
            }
            self.advance().await?;
        }
    }

    /// Waits until the candidate `name` may act. Returns the log, and its epoch then.
    ///
    /// The log is free if no live session has its lease, or if the holder was fenced a session timeout ago. A free log
    /// that is handed over to another candidate is left to that one for a while.
    pub(super) async fn vacancy(&mut self, name: &str) -> Result<(LogRef<'_>, WriterEpoch, Vacancy), WriterError> {
        self.writer = None;
        loop {
            let lease = self.writer.as_ref().and_then(|writer| writer.lease);
            let fenced = self.fenced.filter(|fenced| lease.is_some_and(|lease| lease.epoch == fenced.epoch));
            let time_left = fenced.map(|fenced| fenced.until.saturating_sub(self.cluster.now()));
            let vacancy = match (self.is_held(), time_left) {
                (Some(false), _) | (_, Some(Duration::ZERO)) => Some(Vacancy::Free),
                (Some(true), None) if lease.is_some_and(|lease| lease.is_revoked) => Some(Vacancy::Revoked),
                _ => None,
            };
            let reserved = if matches!(vacancy, Some(Vacancy::Free)) { self.reserved_for_another(name) } else { None };
            if let (Some(writer), Some(vacancy), None) = (&self.writer, vacancy, reserved) {
                return Ok((LogRef::new(&self.log, LogId::new(self.log_id)), WriterEpoch::new(writer.epoch), vacancy));
            }
            match reserved.or(time_left) {
                Some(time_left) => {
                    let clock = Arc::clone(&self.cluster.environment.clock);
                    if let Ok(advanced) = clock.timeout(time_left, self.advance()).await {
                        advanced?;
                    }
                }
                None => self.advance().await?,
            }
        }
    }

    /// Time for which the present vacancy is still left to another candidate than `name`.
    fn reserved_for_another(&mut self, name: &str) -> Option<Duration> {
        let writer = self.writer.as_ref()?;
        let successor = writer.holder.strip_prefix(HANDOVER)?;
        if successor == name {
            return None;
        }
        let now = self.cluster.now();
        let known = self.handover.filter(|handover| handover.epoch == writer.epoch);
        let handover = known.unwrap_or(EpochWait { epoch: writer.epoch, until: now + HANDOVER_TIMEOUT });
        self.handover = Some(handover);
        handover.until.checked_sub(now).filter(|time_left| !time_left.is_zero())
    }

    /// Records that the holder of a [revoked](Vacancy::Revoked) lease was fenced. Each heartbeat that is
    /// sent from now on reports the fence, and the earlier ones are valid for less than the session's timeout.
    pub(super) fn on_fence_reported(&mut self) {
        let lease = self.writer.as_ref().and_then(|writer| writer.lease);
        let timeout = self.session.and_then(|session| session.timeout);
        self.fenced = lease
            .zip(timeout)
            .map(|(lease, timeout)| EpochWait { epoch: lease.epoch, until: self.cluster.now() + timeout });
    }

    /// True if the log has a lease whose session is alive; `None` while that is not known.
    fn is_held(&self) -> Option<bool> {
        let Some(session) = self.writer.as_ref()?.lease.and_then(|lease| lease.session) else { return Some(false) };
        self.session.filter(|known| known.id == session).map(|known| known.timeout.is_some())
    }

    /// Waits for news about the writer, or about the session of the lease.
    async fn advance(&mut self) -> Result<(), WriterError> {
        let writer = async {
            let Some(known) = &self.writer else { return self.describe().await };
            self.describe_unless(KnownWriter::of(known), |writer| writer.lease == known.lease).await
        };
        let session = async {
            match (self.writer.as_ref().and_then(|writer| writer.lease?.session), self.is_held()) {
                (Some(session), None) => Ok(KnownSession { id: session, timeout: self.timeout_of(session, 0).await? }),
                (Some(session), Some(true)) => {
                    while self.timeout_of(session, POLL_MS).await?.is_some() {}
                    Ok::<_, WriterError>(KnownSession { id: session, timeout: None })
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
        self.poll(KnownWriter::default(), 0).await
    }

    /// Polls until the writer changes, and returns its description. A node answers at once if the epoch, or the
    /// existence of a lease, differs from `known`. Other changes, for which `same` returns false, are noticed only when
    /// a poll ends.
    pub(super) async fn describe_unless(
        &self,
        known: KnownWriter,
        same: impl Fn(&v1::DescribeWriterResponse) -> bool,
    ) -> Result<v1::DescribeWriterResponse, WriterError> {
        loop {
            let writer = self.poll(known, POLL_MS).await?;
            if known != KnownWriter::of(&writer) || !same(&writer) {
                return Ok(writer);
            }
        }
    }

    async fn poll(&self, known: KnownWriter, wait_ms: u32) -> Result<v1::DescribeWriterResponse, WriterError> {
        let log = &self.log;
        let log_id = self.log_id;
        let KnownWriter { epoch: known_epoch, has_lease: known_has_lease } = known;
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
