//! The task of a producer: gets a producer id, finds the leader, joins the stream to it, processes
//! the responses, and starts over after a failure.
//!
//! ```text
//!   work ─► id ─► leader ─► stream ─► answers … ─► (lost, declined) ─┐
//!     ▲                                                              │
//!     └──────────────────────────────────────────────────────────────┘
//!   beside it: deadlines
//! ```
//!
//! Contains no decisions about batches: [`SendQueue`] makes them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use quipu_protocol::refusals::Changed;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{LogId, LogName, Offset, OffsetRange, ProducerId, WriterEpoch, v1};

use super::request_stream::RequestStream;
use super::send_queue::SendQueue;
use super::shared::{Shared, Work};
use crate::cluster::error_class::{self, ErrorClass, Failure};
use crate::cluster::{CallError, Cluster, RetryLoop, StreamLoad, StreamMember, Target};
use crate::{AppendError, FailedAttempt, ProducerConfig, RequestError, SendError};

/// Time without a response after which the other nodes are asked for a new leader. With the
/// default timeouts, no election ends earlier.
const SEARCH_AFTER: Duration = Duration::from_secs(1);
/// Shortest wait before the search for a new leader while a stream is being opened. The wait is `SEARCH_AFTER` minus
/// the time that the oldest batch has waited already, but at least this long.
const MIN_SEARCH_AFTER: Duration = Duration::from_millis(100);

pub(super) struct Driver {
    cluster: Arc<Cluster>,
    shared: Arc<Shared>,
    log: LogName,
    writer_epoch: Option<WriterEpoch>,
    keeps_timestamps: bool,
    trace: Option<TraceContext>,
}

/// Reason for the end of a stream.
enum StreamEnd {
    /// All batches are acknowledged, and no more will come.
    Over,
    /// The node has declined a batch. The next node is selected already.
    Declined,
    /// The stream failed.
    Failed(Failure),
    /// A retry cannot help.
    Refused(CallError),
}

impl Driver {
    pub(super) fn new(cluster: Arc<Cluster>, shared: Arc<Shared>, log: LogName, config: &ProducerConfig) -> Self {
        let &ProducerConfig { writer_epoch, keeps_timestamps, trace, .. } = config;
        Self { cluster, shared, log, writer_epoch, keeps_timestamps, trace }
    }

    pub(super) async fn run(self) {
        let serve = pin!(self.serve());
        let deadlines = pin!(self.deadlines());
        select(serve, deadlines).await;
    }

    /// Fails batches that have reached `delivery_timeout`. Batches that are accepted during a sleep
    /// expire after it, so that nothing has to wake this loop.
    async fn deadlines(&self) {
        loop {
            let now = self.cluster.now();
            let next = self.shared.change(|queue| {
                queue.expire(now);
                queue.expires_at(now)
            });
            let wait = next.saturating_sub(now).max(Duration::from_millis(1));
            self.cluster.environment.clock.sleep(wait).await;
        }
    }

    async fn serve(&self) {
        let mut retry = RetryLoop::new(Arc::clone(&self.cluster), Target::Leader(self.log.clone()), None);
        while let Work::Waiting = self.shared.work().await {
            // The connection takes requests only once it is open. If no node can be reached, the
            // batches wait all the same.
            self.cluster.silence.on_request(self.cluster.now());
            if self.shared.change(|queue| queue.needs_identity()) {
                self.allocate_id().await;
                continue;
            }
            let address = match retry.next_address().await {
                Ok(address) => address,
                Err(error) => {
                    self.give_up(&error);
                    continue;
                }
            };
            let end = self.stream(&address, &mut retry).await;
            self.shared.end_stream(self.cluster.now());
            match end {
                StreamEnd::Over => return,
                StreamEnd::Declined => {}
                StreamEnd::Refused(error) => self.give_up(&error),
                StreamEnd::Failed(failure) => {
                    tracing::debug!(log = %self.log, address, error = %failure.attempt, "append stream lost");
                    if let Err(error) = retry.failed(&address, failure) {
                        self.give_up(&error);
                    }
                }
            }
            let last = retry.last().cloned();
            self.shared.change(|queue| queue.note_failure(last));
        }
    }

    /// Allocates a producer id. Batches that wait for it may expire in the meantime.
    async fn allocate_id(&self) {
        let request = || v1::AllocateProducerRequest { log: self.log.to_string() };
        let call = |channel| async { ClusterClient::new(channel).allocate_producer(request()).await };
        match self.cluster.call(Target::Any, call).await {
            Ok(answer) => {
                let v1::AllocateProducerResponse { producer_id, log_id, .. } = answer.value;
                self.shared.change(|queue| {
                    queue.set_log_id(LogId::new(log_id));
                    queue.set_producer_id(ProducerId::new(producer_id));
                });
            }
            Err(CallError::GivenUp(RequestError::Unavailable { last, .. })) => {
                self.shared.change(|queue| queue.note_failure(last));
            }
            Err(error) => self.give_up(&error),
        }
    }

    /// Fails all waiting batches, after an error that a retry cannot solve.
    fn give_up(&self, error: &CallError) {
        let now = self.cluster.now();
        self.shared.change(|queue| match error {
            CallError::Refused { refusal, .. } => {
                queue.note_failure(Some(refusal.attempt()));
                if let Some(v1::error::Kind::UnknownLog(_)) = refusal.error.kind {
                    return queue.fail_unknown_log(now);
                }
                queue.fail_all(&AppendError::refused(refusal), now);
            }
            // This is no timeout: a producer retries without a time limit, and its batches expire on their own.
            CallError::GivenUp(error) => {
                let error = match error {
                    RequestError::ClusterMismatch { mismatch, .. } => {
                        queue.note_failure(Some(FailedAttempt::OtherCluster(mismatch.clone())));
                        AppendError::ClusterMismatch(mismatch.clone())
                    }
                    other => AppendError::Refused { message: other.to_string() },
                };
                queue.fail_all(&error, now);
            }
        });
    }

    /// Keeps a stream to `address` until it ends or fails.
    async fn stream(&self, address: &str, retry: &mut RetryLoop) -> StreamEnd {
        let stream = match self.cluster.append_stream(address, self.trace) {
            Ok(stream) => stream,
            Err(failure) => return StreamEnd::Failed(failure),
        };
        let number = self.shared.begin_stream(self.cluster.now());
        let clock = Arc::clone(&self.cluster.environment.clock);
        let template = v1::AppendRequest {
            log: self.log.to_string(),
            writer_epoch: self.writer_epoch.map(WriterEpoch::get),
            keeps_timestamps: self.keeps_timestamps,
            ..v1::AppendRequest::default()
        };
        let silence = Arc::clone(&self.cluster.silence);
        let requests = RequestStream::new(template, Arc::clone(&self.shared), number, clock, silence, stream.load());
        let member = Arc::clone(&stream).join(requests);
        // The connection may be dead. All producers on it move to the same new one.
        let leave_suspect_stream = |failure| {
            if stream.suspect() {
                self.cluster.discard_channel(address);
            }
            StreamEnd::Failed(failure)
        };
        let mut stalled = pin!(self.unanswered(address, stream.load()));
        let opened = tokio::select! {
            biased;
            opened = member.opened() => opened,
            failure = stalled.as_mut() => return leave_suspect_stream(failure),
            failure = self.leader_moved_while_opening(address) => return leave_suspect_stream(failure),
        };
        if let Err(status) = opened {
            let failure = error_class::of_status(address, &status);
            if !failure.maybe_done {
                self.shared.change(SendQueue::stream_refused);
            }
            return StreamEnd::Failed(failure);
        }
        tokio::select! {
            biased;
            end = self.answers(member, address, retry) => end,
            () = self.shared.over() => StreamEnd::Over,
            failure = stalled => leave_suspect_stream(failure),
        }
    }

    /// Passes each answer to the queue, until the stream ends. An answer is one of three kinds: the batch is appended, it
    /// is refused for good, or it is declined and may succeed later or at another node.
    async fn answers(&self, mut member: StreamMember, address: &str, retry: &mut RetryLoop) -> StreamEnd {
        let mut confirmed = false;
        let mut declined = false;
        loop {
            let answer = match member.answer().await {
                Ok(Some(answer)) => answer,
                Ok(None) => return StreamEnd::Failed(error_class::ended(address)),
                Err(status) => return StreamEnd::Failed(error_class::of_status(address, &status)),
            };
            let now = self.cluster.now();
            match answer.outcome.unwrap_or_else(unknown_outcome) {
                Outcome::Appended(appended) => {
                    if let Err(failure) = self.on_appended(address, answer.request, &appended, now) {
                        return StreamEnd::Failed(failure);
                    }
                    if !confirmed && !declined {
                        retry.succeeded(address);
                        confirmed = true;
                    }
                }
                Outcome::Error(error) => {
                    let failure = error_class::of_error(address, error);
                    if let ErrorClass::Permanent(refusal) = &failure.class {
                        let (refused, awaits_answer) = self
                            .shared
                            .change(|queue| (queue.on_refused(answer.request, refusal, now), queue.awaits_answer()));
                        self.cluster.silence.on_response(awaits_answer.then_some(now));
                        if let Err(fenced) = refused {
                            self.shared.close(fenced);
                        } else if self.shared.change(|queue| queue.needs_identity()) {
                            // The log may reject every id: wait before the next one is allocated.
                            let failure = Failure { class: ErrorClass::Later(Duration::ZERO), ..failure };
                            return StreamEnd::Failed(failure);
                        }
                    } else {
                        let last = failure.attempt.clone();
                        self.shared.change(|queue| {
                            queue.note_failure(Some(last));
                            queue.on_declined(answer.request, failure.maybe_done, now);
                        });
                        // Later batches are declined for the same reason. Only the first error
                        // counts.
                        if !declined {
                            declined = true;
                            if let Err(error) = retry.failed(address, failure) {
                                return StreamEnd::Refused(error);
                            }
                        }
                    }
                }
            }
            if self.shared.is_over() {
                return StreamEnd::Over;
            }
            if self.shared.change(|queue| queue.wants_new_stream()) {
                return StreamEnd::Declined;
            }
        }
    }

    /// Passes an acknowledgement from `address` to the queue. Fails if it violates the protocol.
    fn on_appended(&self, address: &str, request: u64, appended: &v1::Appended, now: Duration) -> Result<(), Failure> {
        if appended.start > appended.end {
            let violation = format!("an append was acknowledged as {}..{}", appended.start, appended.end);
            return Err(error_class::violated(address, violation));
        }
        let range = OffsetRange::new(Offset::new(appended.start), Offset::new(appended.end));
        let (accepted, awaits_answer) = self.shared.change(|queue| {
            queue.set_log_id(LogId::new(appended.log_id));
            (queue.on_appended(request, range, now), queue.awaits_answer())
        });
        self.cluster.silence.on_response(awaits_answer.then_some(now));
        accepted.map_err(|answer| error_class::violated(address, answer.to_string()))
    }

    /// Completes if the log's leader answers at another address, while a stream to `address` is being
    /// opened. The time since the oldest batch was accepted counts: the election may be over.
    async fn leader_moved_while_opening(&self, address: &str) -> Failure {
        let waited = self.shared.change(|queue| queue.waited_for(self.cluster.now()));
        let patience = SEARCH_AFTER.saturating_sub(waited).max(MIN_SEARCH_AFTER);
        self.cluster.environment.clock.sleep(patience).await;
        let leader = Some(self.cluster.find_leader_elsewhere(&self.log, address).await);
        Failure {
            class: ErrorClass::NotLeader { leader, others: Vec::new() },
            ..error_class::timed_out(address, patience)
        }
    }

    /// Completes if `address` does not respond within `request_timeout`, or earlier if another node
    /// leads by then.
    async fn unanswered(&self, address: &str, load: StreamLoad) -> Failure {
        let limit = self.cluster.config.request_timeout;
        match select(pin!(self.stalled(limit, &load)), pin!(self.find_replacement(address, &load))).await {
            Either::Left(((), _)) => error_class::timed_out(address, limit),
            Either::Right((leader, _)) => Failure {
                class: ErrorClass::NotLeader { leader: Some(leader), others: Vec::new() },
                ..error_class::timed_out(address, SEARCH_AFTER)
            },
        }
    }

    /// Completes with the address of another leader while `address` does not respond.
    async fn find_replacement(&self, address: &str, load: &StreamLoad) -> String {
        let clock = &self.cluster.environment.clock;
        let time_left = || {
            let silence = self.shared.change(|queue| queue.silent_for(clock.monotonic()));
            match silence.checked_sub(SEARCH_AFTER) {
                Some(overdue) => load.grace(overdue),
                None => SEARCH_AFTER.saturating_sub(silence),
            }
        };
        loop {
            let left = time_left();
            if !left.is_zero() {
                clock.sleep(left).await;
                continue;
            }
            // The search is limited, so that it ends soon after responses arrive again.
            if let Some(leader) =
                self.cluster.find_new_leader(&self.log, address, SEARCH_AFTER, || time_left().is_zero()).await
                && time_left().is_zero()
            {
                return leader;
            }
        }
    }

    /// Completes if the response to a batch is overdue.
    async fn stalled(&self, limit: Duration, load: &StreamLoad) {
        loop {
            let now = self.cluster.now();
            let (left, silence) =
                self.shared.change(|queue| (queue.time_until_stalled(limit, now), queue.silent_for(now)));
            let time_until_stalled = if left.is_zero() { load.grace(silence.saturating_sub(limit)) } else { left };
            if time_until_stalled.is_zero() {
                return;
            }
            self.cluster.environment.clock.sleep(time_until_stalled).await;
        }
    }
}

impl Drop for Driver {
    /// Fails all waiting batches. The driver ends with its runtime or with its producer, and no
    /// response can arrive any more.
    fn drop(&mut self) {
        if self.shared.is_over() {
            return;
        }
        self.shared.close(SendError::Closed);
        let now = self.cluster.now();
        self.shared.change(|queue| queue.fail_all(&AppendError::NotSent(SendError::Closed), now));
    }
}

/// Stands in for an outcome that a later release has added. A retry would get the same answer, and the batch may have
/// been appended.
fn unknown_outcome() -> Outcome {
    let message = "the answer has an outcome that this client does not know: upgrade the client".to_owned();
    Outcome::Error(v1::Error::without_kind(message, Changed::Unknown))
}
