//! Appends: single ones, and the pipelined stream.
//!
//! ```text
//!   requests ──▶ check ──▶ propose ──▶ queue of its log ──▶ answers
//!                  │       (in order)   head is awaited
//!                  └ refused: answered at once
//! ```
//!
//! Appends to one log complete in the order in which they were proposed. Only the oldest one of
//! each log is therefore awaited: an append needs no task and no wake-up of its own. While
//! `append_stream_appends` or `append_stream_bytes` are in flight, no more requests are read from
//! the stream. The flow control of the protocol then holds back the client.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{FutureExt as _, Stream};
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, Offset, WriterEpoch, v1};
use quipu_raft::{AppendConditions, Appended};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::admission::{Admission, Requests};
use super::log::{CachedLog, Log, PendingAppend};
use super::permit::Permit;
use super::windows::Window;
use super::{cursors, log_id, parse, shutting_down};

/// Number of logs that a stream caches. Idle ones are dropped when it is reached.
const MAX_CACHED_LOGS: usize = 64;

/// Time for which a stream may check batches before it pauses for other tasks. Small batches can expand very much.
const TIME_SLICE: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(1);

/// Appends one batch.
pub(super) async fn append_one(permit: &Permit, request: v1::AppendRequest) -> Result<v1::AppendResponse, v1::Error> {
    let conditions = conditions(&request);
    let bytes = request.batch.len();
    let log = Log::open(permit, request.log_id).await;
    let id = log.as_ref().map_or_else(|_| LogId::default(), Log::id);
    let appended = async { log?.append(request.batch, conditions?, permit.span())?.await }.await;
    permit.shared().metrics.append(bytes, &appended);
    Ok(response(request.request, id, Ok(appended?)))
}

/// Conditions of an append.
fn conditions(request: &v1::AppendRequest) -> Result<AppendConditions, v1::Error> {
    Ok(AppendConditions {
        writer_epoch: request.writer_epoch.map(WriterEpoch::new),
        expected_end: request.expected_end.map(Offset::new),
        cursors: cursors::carried(&request.cursors)?,
        ..AppendConditions::default()
    })
}

/// Answer to an append to `log`.
fn response(request: u64, log: LogId, outcome: Result<Appended, v1::Error>) -> v1::AppendResponse {
    use v1::append_response::Outcome;
    let outcome = match outcome {
        Ok(appended) => Outcome::Appended(v1::Appended {
            start: appended.range.start().get(),
            end: appended.range.end().get(),
            durability: v1::Durability::QuorumFsync.into(),
            duplicate: appended.duplicate,
            log_id: log.get(),
        }),
        Err(error) => Outcome::Error(error),
    };
    v1::AppendResponse { request, outcome: Some(outcome) }
}

/// An Append stream: reads requests, and returns answers.
pub struct Pipeline<E> {
    permit: Permit,
    requests: RequestState<E>,
    queues: BTreeMap<String, LogQueue>,
    /// Answers that are ready to be sent.
    answers: VecDeque<v1::AppendResponse>,
    /// Invariant: the sums of all queues, each below its limit (but a single batch always fits).
    in_flight: Window,
    /// Time spent on checks of batches since the last pause, and that pause.
    worked: Duration,
    pause: Option<BoxFuture<'static, ()>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    _busy: TaskTrackerToken,
}

/// State of the stream of requests.
enum RequestState<E> {
    Open(Box<Admission<E>>),
    /// The log of a request is being looked up. Later requests wait, to keep their order.
    LookingUp(Box<Admission<E>>, v1::AppendRequest, BoxFuture<'static, Result<Log, v1::Error>>),
    /// The client has closed its half, or the stream broke.
    Closed(Option<E>),
}

/// Appends to one log on this stream, oldest first.
struct LogQueue {
    log: CachedLog,
    pending: VecDeque<InFlight>,
}

struct InFlight {
    request: u64,
    bytes: usize,
    outcome: PendingAppend,
}

impl<E> Pipeline<E> {
    pub(super) fn new(permit: Permit, requests: Requests<E>) -> Self {
        let shared = permit.shared();
        let clock = Arc::clone(&shared.environment.clock);
        Self {
            requests: RequestState::Open(Admission::new(permit.caller().clone(), clock, requests)),
            queues: BTreeMap::new(),
            answers: VecDeque::new(),
            in_flight: Window::open(&shared.windows),
            worked: Duration::ZERO,
            pause: None,
            shutdown: Box::pin(shared.shutdown.clone().cancelled_owned()),
            _busy: shared.active_requests.token(),
            permit,
        }
    }
}

impl<E: From<v1::Error> + Unpin> Pipeline<E> {
    fn has_room(&self) -> bool {
        let settings = &self.permit.shared().settings;
        (self.in_flight.appends as u64) < settings.append_stream_appends
            && (self.in_flight.bytes as u64) < settings.append_stream_bytes
            // Answers that the client does not read count, too.
            && (self.answers.len() as u64) < settings.append_stream_appends
    }

    /// Reads requests until there are no more, or a limit is reached.
    fn poll_requests(&mut self, cx: &mut Context<'_>) {
        // During a shutdown, no more requests are read, and those in flight are answered.
        while self.has_room() && !self.permit.shared().shutdown.is_cancelled() {
            if self.worked > TIME_SLICE {
                if self
                    .pause
                    .get_or_insert_with(|| self.permit.shared().environment.clock.sleep(PAUSE))
                    .poll_unpin(cx)
                    .is_pending()
                {
                    return;
                }
                (self.worked, self.pause) = (Duration::ZERO, None);
            }
            match std::mem::replace(&mut self.requests, RequestState::Closed(None)) {
                RequestState::Open(mut stream) => match Pin::new(&mut stream).poll_next(cx) {
                    Poll::Pending => {
                        self.requests = RequestState::Open(stream);
                        self.worked = Duration::ZERO;
                        return;
                    }
                    Poll::Ready(None) => return,
                    Poll::Ready(Some(Err(broken))) => self.requests = RequestState::Closed(Some(broken)),
                    Poll::Ready(Some(Ok(Ok(request)))) => self.requests = self.route(stream, request),
                    Poll::Ready(Some(Ok(Err((request, refusal))))) => {
                        self.answer(request, 0, Err(refusal));
                        self.requests = RequestState::Open(stream);
                    }
                },
                RequestState::LookingUp(stream, request, mut lookup) => match lookup.poll_unpin(cx) {
                    Poll::Pending => {
                        self.requests = RequestState::LookingUp(stream, request, lookup);
                        return;
                    }
                    Poll::Ready(Ok(log)) => {
                        self.drop_idle_queues();
                        self.queues
                            .insert(request.log.clone(), LogQueue { log: log.into_cached(), pending: VecDeque::new() });
                        self.requests = self.route(stream, request);
                    }
                    Poll::Ready(Err(refusal)) => {
                        self.answer(request.request, 0, Err(refusal));
                        self.requests = RequestState::Open(stream);
                    }
                },
                closed @ RequestState::Closed(_) => {
                    self.requests = closed;
                    return;
                }
            }
        }
    }

    /// Proposes the append, after looking up its log if necessary.
    fn route(&mut self, stream: Box<Admission<E>>, request: v1::AppendRequest) -> RequestState<E> {
        let queue = self.queues.get_mut(&request.log);
        let log = queue.as_ref().and_then(|queue| queue.log.reuse(self.permit.shared(), log_id(request.log_id)));
        let (queue, log) = match (queue, log) {
            (Some(queue), Some(log)) => (queue, log),
            (Some(queue), None) if !queue.pending.is_empty() => {
                // The appends in flight are answered soon, and a retry can succeed.
                let reason = "appends to a stopped replica or to another log of that name are in flight on this stream";
                self.answer(request.request, 0, Err(v1::Error::unavailable(reason)));
                return RequestState::Open(stream);
            }
            _ => {
                let permit = parse("log", &request.log).map(|log| self.permit.for_log(&[Action::Append], log));
                let id = request.log_id;
                let lookup = async move { Log::open(&permit?.await?, id).await }.boxed();
                return RequestState::LookingUp(stream, request, lookup);
            }
        };
        let bytes = request.batch.len();
        let conditions = conditions(&request);
        let clock = &self.permit.shared().environment.clock;
        let began = clock.monotonic();
        let proposed = conditions.and_then(|conditions| log.append(request.batch, conditions, self.permit.span()));
        self.worked += clock.monotonic().saturating_sub(began);
        match proposed {
            Ok(outcome) => {
                queue.pending.push_back(InFlight { request: request.request, bytes, outcome });
                self.in_flight.add(bytes);
            }
            Err(refusal) => self.answer(request.request, bytes, Err(refusal)),
        }
        RequestState::Open(stream)
    }

    /// Answers a request that was not proposed.
    fn answer(&mut self, request: u64, bytes: usize, outcome: Result<Appended, v1::Error>) {
        self.permit.shared().metrics.append(bytes, &outcome);
        self.answers.push_back(response(request, LogId::default(), outcome));
    }

    fn drop_idle_queues(&mut self) {
        if self.queues.len() >= MAX_CACHED_LOGS {
            self.queues.retain(|_, queue| !queue.pending.is_empty());
        }
    }

    /// Moves the outcomes of completed appends to the answers.
    fn poll_queues(&mut self, cx: &mut Context<'_>) {
        let mut stale = Vec::new();
        for (name, queue) in &mut self.queues {
            while let Some(oldest) = queue.pending.front_mut() {
                let Poll::Ready(outcome) = oldest.outcome.poll_unpin(cx) else { break };
                if outcome.is_err() {
                    stale.push(name.clone());
                }
                self.in_flight.remove(oldest.bytes);
                self.permit.shared().metrics.append(oldest.bytes, &outcome);
                self.answers.push_back(response(oldest.request, queue.log.id, outcome));
                queue.pending.pop_front();
            }
        }
        for name in stale {
            // The replica may have been replaced: the log is looked up again.
            if self.queues.get(&name).is_some_and(|queue| queue.pending.is_empty()) {
                self.queues.remove(&name);
            }
        }
    }

    /// Error with which the stream ends, once nothing is in flight.
    fn end(&mut self, cx: &mut Context<'_>) -> Poll<Option<E>> {
        match &mut self.requests {
            RequestState::Closed(broken) => Poll::Ready(broken.take()),
            RequestState::Open(_) | RequestState::LookingUp(..) => {
                ready!(self.shutdown.as_mut().poll(cx));
                self.requests = RequestState::Closed(None);
                Poll::Ready(Some(shutting_down().into()))
            }
        }
    }
}

impl<E: From<v1::Error> + Unpin> Stream for Pipeline<E> {
    type Item = Result<v1::AppendResponse, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let pipeline = &mut *self;
        if pipeline.answers.is_empty() {
            // Completed appends first: they make space for requests.
            pipeline.poll_queues(cx);
            pipeline.poll_requests(cx);
            // Registers this stream's waker with the appends that were just proposed.
            pipeline.poll_queues(cx);
        }
        if let Some(answer) = pipeline.answers.pop_front() {
            return Poll::Ready(Some(Ok(answer)));
        }
        if pipeline.in_flight.appends > 0 {
            return Poll::Pending;
        }
        pipeline.end(cx).map(|broken| broken.map(Err))
    }
}
