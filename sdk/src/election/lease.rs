//! A writer epoch that is bound to the client's session.
//!
//! A task acquires, holds and releases it. The task outlives a campaign that is dropped: the log may
//! have granted the lease already, and other leaderships may keep its session alive for ever.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogId, LogName, WriterEpoch, point, v1};
use tokio::sync::{SetOnce, oneshot, watch};

use super::watch::{KnownWriter, WriterWatch};
use crate::cluster::{CallError, Cluster, SessionState, Target, WriterSession};
use crate::{AcquireWriter, AcquiredWriter, Client, LogRef, Lost, WriterError};

/// The leadership of a log: its writer epoch, for as long as the client's session lasts. See
/// [`Client::campaign`]. Dropping it resigns in the background.
#[derive(derive_more::Debug)]
#[debug("WriterLease {{ writer: {writer:?}, .. }}")]
pub struct WriterLease {
    writer: AcquiredWriter,
    state: Resigning,
}

/// Ends a lease when it is dropped.
struct Resigning(Arc<LeaseState>);

/// State of a lease, shared with its task.
pub(crate) struct LeaseState {
    cluster: Arc<Cluster>,
    /// Keeps the session open, until the lease is lost.
    session: Mutex<Option<Arc<WriterSession>>>,
    session_state: watch::Receiver<SessionState>,
    /// The session's count of fences at the time when this epoch was last confirmed to be the log's. If the session's
    /// count differs, this lease may be the fenced one, and must not answer until it is checked again.
    verified_fences: AtomicU64,
    lost: SetOnce<Lost>,
    /// Outcome of the first attempt to release the lease.
    released: SetOnce<Result<(), WriterError>>,
}

impl WriterLease {
    /// Acquires the lease of `log` if its epoch is still `vacant`. Returns it once a heartbeat is
    /// acknowledged; `None` if another candidate has won, or it is lost already.
    pub(super) async fn acquire(
        client: &Client,
        log: LogRef<'_>,
        name: &str,
        vacant: WriterEpoch,
    ) -> Result<Option<Self>, WriterError> {
        let cluster = client.cluster();
        let session = cluster.writer_session().await.map_err(CallError::into_request_error)?;
        let request_id = cluster.request_id();
        let request = client.acquire_writer(log, name).if_epoch(vacant).request_id(&request_id).with_lease(session.id);
        let mut session_state = session.state.clone();
        let state = Resigning(Arc::new(LeaseState {
            cluster: Arc::clone(cluster),
            session_state: session_state.clone(),
            verified_fences: AtomicU64::new(session_state.borrow().fences),
            session: Mutex::new(Some(session)),
            lost: SetOnce::new(),
            released: SetOnce::new(),
        }));
        let log_id = log.id().unwrap_or_default();
        let holder = Holder { state: Arc::clone(&state.0), log: log.name().clone(), log_id, request_id };
        let (report, acquired) = oneshot::channel();
        cluster.environment.tasks.spawn("writer-lease", Box::pin(holder.run(request, report))).detach();
        let writer = match acquired.await {
            Ok(Ok(writer)) => writer,
            Ok(Err(error)) if !error.is_retryable() && !matches!(error, WriterError::EpochMismatch { .. }) => {
                return Err(error);
            }
            _ => return Ok(None),
        };
        tokio::select! {
            biased;
            _ = state.0.lost() => return Ok(None),
            Ok(_) = session_state.wait_for(|session| cluster.now() < session.valid_until) => {}
        }
        Ok(Some(Self { writer, state }))
    }

    /// The epoch, and the log's end at its acquisition. Append under it with
    /// [`ProducerConfig::writer_epoch`](crate::ProducerConfig::writer_epoch).
    pub const fn writer(&self) -> AcquiredWriter {
        self.writer
    }

    /// Returns true only if no later leader of the log exists. Sends no request.
    ///
    /// **Call it after reading the state, and before replying.** A check before the read proves nothing:
    /// the program may pause in between.
    ///
    /// It is false for a while if heartbeats are not acknowledged, for example while the cluster elects
    /// a leader of its own. It relies on clocks whose rates differ by less than 10 %. After a plain
    /// [`acquire_writer`](Client::acquire_writer) of another client, it can stay true for one session
    /// timeout.
    pub fn may_answer(&self) -> bool {
        let LeaseState { cluster, session_state, verified_fences, lost, .. } = &*self.state.0;
        let session = session_state.borrow();
        !lost.initialized()
            && session.end.is_none()
            && session.fences == verified_fences.load(Ordering::Acquire)
            && cluster.now() < session.valid_until
    }

    /// Waits until the leadership has ended for good, and returns the reason.
    pub async fn lost(&self) -> Lost {
        self.state.0.lost().await
    }

    /// Ends the leadership, so that a candidate takes over without waiting for the session's timeout.
    ///
    /// # Errors
    /// If the cluster has not confirmed it. The leadership has ended nevertheless, and the release is
    /// retried while the client's session lasts.
    pub async fn resign(&self) -> Result<(), WriterError> {
        self.state.0.resign().await
    }

    pub(crate) fn state(&self) -> &Arc<LeaseState> {
        &self.state.0
    }
}

impl Drop for Resigning {
    fn drop(&mut self) {
        self.0.end(Lost::Resigned);
    }
}

impl LeaseState {
    /// Stops answering, and lets the task release the lease. The first reason stays.
    pub(crate) fn end(&self, reason: Lost) {
        let _ = self.lost.set(reason);
        self.session.lock().take();
    }

    pub(crate) async fn lost(&self) -> Lost {
        self.lost.wait().await.clone()
    }

    pub(crate) async fn resign(&self) -> Result<(), WriterError> {
        self.end(Lost::Resigned);
        self.released.wait().await.clone()
    }

    fn is_session_open(&self) -> bool {
        self.session_state.borrow().end.is_none()
    }

    async fn session_end(&self) -> Lost {
        let mut session = self.session_state.clone();
        let ended = session.wait_for(|session| session.end.is_some()).await;
        ended.ok().and_then(|session| session.end.clone()).unwrap_or(Lost::Resigned)
    }
}

/// The task of a lease.
struct Holder {
    state: Arc<LeaseState>,
    log: LogName,
    log_id: LogId,
    request_id: Bytes,
}

impl Holder {
    /// Acquires the lease, reports the result, holds the lease until it is lost, and then releases it. It also releases
    /// after a failed acquisition, since the log may have granted the lease nevertheless. Only an epoch mismatch proves
    /// that it has not.
    async fn run(self, request: AcquireWriter, report: oneshot::Sender<Result<AcquiredWriter, WriterError>>) {
        let acquired = self.retry(|| request.clone().into_future()).await;
        let _ = report.send(acquired.clone());
        match acquired {
            Ok(writer) => {
                let lost = self.hold(writer.epoch).await;
                self.state.end(lost);
            }
            Err(WriterError::EpochMismatch { .. }) => return,
            Err(error) => self.state.end(Lost::Failed(error)),
        }
        let release = || async {
            let released = self.release().await;
            let _ = self.state.released.set(released.clone());
            released
        };
        let _ = self.retry(release).await;
    }

    /// Repeats `call` after retryable errors for as long as the session is open. After that, the lease cannot block
    /// other candidates.
    async fn retry<T, F: Future<Output = Result<T, WriterError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, WriterError> {
        loop {
            match call().await {
                Err(error) if error.is_retryable() && self.state.is_session_open() => {}
                outcome => return outcome,
            }
            self.state.cluster.back_off().await;
        }
    }

    /// Waits until the lease is lost.
    async fn hold(&self, epoch: WriterEpoch) -> Lost {
        let watch = WriterWatch::new(&self.state.cluster, LogRef::new(&self.log, self.log_id));
        let replaced = tokio::select! {
            biased;
            lost = self.state.lost() => return lost,
            lost = self.state.session_end() => return lost,
            writer = watch.describe_unless(KnownWriter { epoch: epoch.get(), has_lease: true }, |_| true) => writer,
            writer = self.verify_after_fences(&watch, epoch) => writer,
        };
        match replaced {
            Ok(writer) => {
                point!("leader-fenced");
                Lost::Fenced { current: WriterEpoch::new(writer.epoch), holder: writer.holder }
            }
            Err(error) => Lost::Failed(error),
        }
    }

    /// Checks the epoch after each report that one of the session's epochs was fenced. Returns the
    /// log's writer once that is another one.
    async fn verify_after_fences(
        &self,
        watch: &WriterWatch,
        epoch: WriterEpoch,
    ) -> Result<v1::DescribeWriterResponse, WriterError> {
        let mut session = self.state.session_state.clone();
        let verified = &self.state.verified_fences;
        loop {
            let reported = session.wait_for(|session| session.fences != verified.load(Ordering::Acquire)).await;
            let Ok(fences) = reported.map(|session| session.fences) else { return std::future::pending().await };
            let writer = watch.describe().await?;
            if writer.epoch != epoch.get() {
                return Ok(writer);
            }
            verified.store(fences, Ordering::Release);
        }
    }

    async fn release(&self) -> Result<(), WriterError> {
        let Self { state, log, log_id, request_id } = self;
        let request =
            || v1::ReleaseWriterRequest { log: log.to_string(), log_id: log_id.get(), request_id: request_id.clone() };
        let call = |channel| async { RecordsClient::new(channel).release_writer(request()).await };
        let answer =
            state.cluster.call_within(state.cluster.takeover_attempt(), Target::Leader(log.clone()), call).await;
        answer.map(drop).map_err(|error| WriterError::of(log, error))
    }
}
