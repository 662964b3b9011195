//! Appends: single ones, and the pipelined stream.
//!
//! ```text
//!   requests ──▶ check ──▶ propose ──▶ queue of its log ──▶ answers
//!                  │       (in order)   head is awaited
//!                  └ refused: answered at once
//! ```
//!
//! Appends to one log complete in the order in which they were proposed. So the stream awaits only the oldest append of
//! each log, and needs no task for each append. A log that has to be looked up or woken delays only its own requests.
//!
//! The *window* counts the appends in flight. Once it reaches `append_stream_appends` or `append_stream_bytes`, no more
//! requests are read, and the protocol's flow control holds back the client. The same happens while the
//! memory of [all windows](super::windows) is used up, if the stream gets a place to wait. Otherwise it is read on, and
//! its requests are refused.
//!
//! A log without a majority could fill the window and block all other logs. So when the window is full, the appends of
//! such a log are marked as *stuck* and no longer counted. The log's own queue still limits their number.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use prost::Message as _;
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, Offset, WriterEpoch, v1};
use quipu_state::{AppendConditions, Appended, CommandError, Timestamps};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::admission::{Admission, Requests};
use super::log::{Log, PendingAppend, WeakLog};
use super::permit::Permit;
use super::windows::{Place, Window};
use super::{cursors, log_id, parse, shutting_down};

/// Number of idle logs that a stream caches. At this number, all idle logs are dropped from the cache.
const MAX_CACHED_LOGS: usize = 4_096;

/// Time for which a stream may check batches before it pauses for other tasks. Even a small batch can take long to
/// decompress.
const TIME_SLICE: Duration = Duration::from_millis(50);
/// Length of the pause after a [`TIME_SLICE`].
const PAUSE: Duration = Duration::from_millis(1);

/// Interval at which a stream at its limit looks for logs without a majority.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Appends one batch.
pub(super) async fn append_one(permit: &Permit, request: v1::AppendRequest) -> Result<v1::AppendResponse, v1::Error> {
    let conditions = conditions(&request);
    let bytes = request.batch.len();
    let began = permit.shared().environment.clock.monotonic();
    let outcome = open_and_append(permit, request.log_id, request.batch, conditions).await;
    let id = outcome.as_ref().map_or(LogId::default(), |(id, _)| *id);
    let appended = outcome.map(|(_, appended)| appended);
    permit.shared().count_append(began, bytes, &appended);
    let appended = appended?;
    Ok(response(request.request, id, Ok(appended)))
}

/// Returns the id of the log, and the place of the batch in it. If both the lookup of the log and `conditions` have
/// failed, the lookup's error is returned.
async fn open_and_append(
    permit: &Permit,
    log_id: u64,
    batch: Bytes,
    conditions: Result<AppendConditions, v1::Error>,
) -> Result<(LogId, Appended), v1::Error> {
    let log = Log::open(permit, log_id).await?;
    let id = log.id();
    let pending = log.append(batch, conditions?, permit.span())?;
    let appended = pending.await?;
    Ok((id, appended))
}

/// Decodes the conditions of an append.
fn conditions(request: &v1::AppendRequest) -> Result<AppendConditions, v1::Error> {
    Ok(AppendConditions {
        writer_epoch: request.writer_epoch.map(WriterEpoch::new),
        expected_end: request.expected_end.map(Offset::new),
        cursors: cursors::carried(&request.cursors)?,
        timestamps: if request.keeps_timestamps { Timestamps::OnlyOfProducer } else { Timestamps::OfProducer },
        ..AppendConditions::default()
    })
}

/// Builds the answer to the append with the number `request`.
pub(super) fn response(request: u64, log: LogId, outcome: Result<Appended, v1::Error>) -> v1::AppendResponse {
    use v1::append_response::Outcome;
    let outcome = match outcome {
        Ok(appended) => Outcome::Appended(v1::Appended {
            start: appended.range.start().get(),
            end: appended.range.end().get(),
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
    /// The queue of each log that the stream has used recently, by the log's name.
    queues: BTreeMap<Arc<str>, LogQueue>,
    /// The lookup or the oldest append of each busy queue.
    events: FuturesUnordered<BoxFuture<'static, (Arc<str>, Event)>>,
    /// Requests that have waited for the lookup of their log. They are routed again before any new request is read.
    resumed: VecDeque<v1::AppendRequest>,
    /// Answers that are ready to be sent.
    answers: VecDeque<v1::AppendResponse>,
    /// Number and size of the requests in `resumed` and in `queues`, except for stuck appends. A new request is read
    /// only while both are below their limits, so one batch of any size always fits.
    in_flight: Window,
    /// Held while the stream is not read because memory is used up.
    place: Option<Place>,
    /// Timer for the next search for stuck logs.
    stuck_check: Option<BoxFuture<'static, ()>>,
    /// Time spent on checking batches since the stream last paused or waited for a request.
    worked: Duration,
    /// The running pause, once `worked` has exceeded [`TIME_SLICE`].
    pause: Option<BoxFuture<'static, ()>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Makes a shutdown wait for this stream.
    _busy: TaskTrackerToken,
}

/// The treatment of a client's next request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intake {
    Accept,
    /// The request is not read yet.
    Wait,
    /// The request is read and refused, because the node has no memory for it, not even while it waits.
    Refuse,
}

/// State of the stream of requests.
enum RequestState<E> {
    Open(Box<Admission<E>>),
    /// The client has closed its half, or the stream broke.
    Closed(Option<E>),
}

/// Appends to one log on this stream, oldest first.
struct LogQueue {
    name: Arc<str>,
    /// The result of the last successful lookup.
    log: Option<WeakLog>,
    /// True while a lookup or the oldest append is among the events.
    is_busy: bool,
    /// Size of the oldest append in flight; `None` if there is none.
    oldest_bytes: Option<usize>,
    /// True if the log lacks a majority, and its appends no longer count in the window. New appends to the log are
    /// refused until these are answered.
    is_stuck: bool,
    /// The proposed appends that follow the oldest one.
    pending: VecDeque<InFlight>,
    /// Requests that wait for a lookup, which begins once no append is in flight.
    parked: VecDeque<v1::AppendRequest>,
}

/// The end of the one operation that a busy [`LogQueue`] waits for.
enum Event {
    /// A lookup has ended. The number is the field `log_id` of the request that began it.
    LookedUp(u64, Result<Log, v1::Error>),
    /// The oldest append of a queue has its outcome.
    Completed(InFlight, Result<Appended, v1::Error>),
}

/// An append that was proposed, and is not answered yet.
struct InFlight {
    request: u64,
    bytes: usize,
    outcome: PendingAppend,
    began: Duration,
}

impl LogQueue {
    fn new(name: Arc<str>) -> Self {
        Self {
            name,
            log: None,
            is_busy: false,
            oldest_bytes: None,
            is_stuck: false,
            pending: VecDeque::new(),
            parked: VecDeque::new(),
        }
    }

    /// Records that `append` is now the oldest one in flight. Returns a future that completes with its outcome.
    fn await_oldest(&mut self, mut append: InFlight) -> BoxFuture<'static, (Arc<str>, Event)> {
        self.oldest_bytes = Some(append.bytes);
        let log = Arc::clone(&self.name);
        Box::pin(async move {
            let outcome = (&mut append.outcome).await;
            (log, Event::Completed(append, outcome))
        })
    }
}

impl<E> Pipeline<E> {
    pub(super) fn new(permit: Permit, requests: Requests<E>) -> Self {
        let shared = permit.shared();
        let clock = Arc::clone(&shared.environment.clock);
        let mut in_flight = Window::open(&shared.windows);
        in_flight.assign(permit.caller().user());
        Self {
            requests: RequestState::Open(Admission::new(permit.caller().clone(), clock, requests)),
            queues: BTreeMap::new(),
            events: FuturesUnordered::new(),
            resumed: VecDeque::new(),
            answers: VecDeque::new(),
            in_flight,
            place: None,
            stuck_check: None,
            worked: Duration::ZERO,
            pause: None,
            shutdown: Box::pin(shared.shutdown.clone().cancelled_owned()),
            _busy: shared.active_requests.token(),
            permit,
        }
    }
}

impl<E: From<v1::Error> + Unpin> Pipeline<E> {
    /// Decides what happens to the client's next request. Takes or releases the stream's place.
    fn next_intake(&mut self) -> Intake {
        let shared = self.permit.shared();
        // Answers that the client does not read count, too.
        let has_room_for_answers = (self.answers.len() as u64) < shared.settings.append_stream_appends;
        // During a shutdown, no more requests are read, and those in flight are answered.
        if !has_room_for_answers || shared.shutdown.is_cancelled() {
            return Intake::Wait;
        }
        if !self.in_flight.waits_for_memory() {
            self.place = None;
            let has_room = self.in_flight.is_below_own_limits(&shared.settings);
            return if has_room { Intake::Accept } else { Intake::Wait };
        }
        if self.place.is_none() {
            self.place = self.in_flight.take_place().ok();
        }
        if self.place.is_some() { Intake::Wait } else { Intake::Refuse }
    }

    /// Takes the appends of logs without a majority out of a full window.
    fn poll_stuck_logs(&mut self, cx: &mut Context<'_>) {
        if self.in_flight.has_room(&self.permit.shared().settings) {
            return;
        }
        let clock = &self.permit.shared().environment.clock;
        let timer = self.stuck_check.get_or_insert_with(|| clock.sleep(STUCK_CHECK_INTERVAL));
        if timer.poll_unpin(cx).is_pending() {
            return;
        }
        self.stuck_check = None;

        for queue in self.queues.values_mut() {
            let Some(oldest_bytes) = queue.oldest_bytes else { continue };
            if !queue.is_stuck && queue.log.as_ref().is_some_and(WeakLog::lacks_majority) {
                queue.is_stuck = true;
                for append in &queue.pending {
                    self.in_flight.remove(append.bytes);
                }
                self.in_flight.remove(oldest_bytes);
            }
        }
        cx.waker().wake_by_ref();
    }

    /// Pauses for other tasks once the checks of batches have used up the [`TIME_SLICE`].
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.worked > TIME_SLICE {
            let clock = &self.permit.shared().environment.clock;
            let pause = self.pause.get_or_insert_with(|| clock.sleep(PAUSE));
            ready!(pause.poll_unpin(cx));
            self.worked = Duration::ZERO;
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Reads requests until there are no more, or a limit is reached.
    fn poll_requests(&mut self, cx: &mut Context<'_>) {
        loop {
            let intake = self.next_intake();
            if intake == Intake::Wait && self.resumed.is_empty() {
                return;
            }
            if self.poll_pause(cx).is_pending() {
                return;
            }
            if let Some(request) = self.resumed.pop_front() {
                self.in_flight.remove(request.encoded_len());
                self.route(request);
                continue;
            }
            let RequestState::Open(stream) = &mut self.requests else { return };
            match stream.poll_next_unpin(cx) {
                Poll::Pending => {
                    self.worked = Duration::ZERO;
                    return;
                }
                Poll::Ready(None) => self.requests = RequestState::Closed(None),
                Poll::Ready(Some(Err(broken))) => self.requests = RequestState::Closed(Some(broken)),
                Poll::Ready(Some(Ok(Ok(request)))) if intake == Intake::Refuse => {
                    self.refuse(request.request, request.batch.len(), self.in_flight.overloaded());
                }
                Poll::Ready(Some(Ok(Ok(request)))) => self.route(request),
                Poll::Ready(Some(Ok(Err((request, refusal))))) => self.refuse(request, 0, refusal),
            }
        }
    }

    /// Proposes the append, or parks it until its log is looked up.
    fn route(&mut self, request: v1::AppendRequest) {
        let queue = match self.queues.get_mut(request.log.as_str()) {
            Some(queue) => queue,
            None => {
                if self.queues.len() >= self.events.len() + MAX_CACHED_LOGS {
                    self.queues.retain(|_, queue| queue.is_busy);
                }
                let name: Arc<str> = request.log.as_str().into();
                self.queues.entry(Arc::clone(&name)).or_insert(LogQueue::new(name))
            }
        };
        if queue.is_stuck {
            self.refuse(request.request, 0, v1::Error::unavailable(CommandError::Unavailable));
            return;
        }

        // A request must not overtake the parked ones.
        let cached = queue.log.as_ref().filter(|_| queue.parked.is_empty());
        let Some(log) = cached.and_then(|log| log.upgrade(self.permit.shared(), log_id(request.log_id))) else {
            if !queue.is_busy {
                queue.is_busy = true;
                self.events.push(look_up(&self.permit, Arc::clone(&queue.name), request.log_id));
            }
            self.in_flight.add(request.encoded_len());
            queue.parked.push_back(request);
            return;
        };
        let bytes = request.batch.len();
        let conditions = conditions(&request);
        let clock = &self.permit.shared().environment.clock;
        let began = clock.monotonic();
        let proposed = conditions.and_then(|conditions| log.append(request.batch, conditions, self.permit.span()));
        self.worked += clock.monotonic().saturating_sub(began);
        match proposed {
            Ok(outcome) => {
                let append = InFlight { request: request.request, bytes, outcome, began };
                if queue.is_busy {
                    queue.pending.push_back(append);
                } else {
                    queue.is_busy = true;
                    self.events.push(queue.await_oldest(append));
                }
                self.in_flight.add(bytes);
            }
            Err(refusal) => self.refuse(request.request, bytes, refusal),
        }
    }

    /// Answers a request that was not proposed. `bytes` is passed to the metrics, which count only the error.
    fn refuse(&mut self, request: u64, bytes: usize, refusal: v1::Error) {
        let outcome = Err(refusal);
        self.permit.shared().metrics.append(bytes, &outcome);
        self.answers.push_back(response(request, LogId::default(), outcome));
    }

    /// Moves the outcomes of completed appends to the answers, and resumes parked requests.
    fn poll_events(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some((name, event))) = self.events.poll_next_unpin(cx) {
            let has_failed = matches!(event, Event::LookedUp(_, Err(_)) | Event::Completed(_, Err(_)));
            match event {
                Event::LookedUp(_, Ok(log)) => self.busy_queue(&name).log = Some(log.into_weak()),
                Event::LookedUp(id, Err(refusal)) => self.refuse_parked(&name, id, &refusal),
                Event::Completed(append, outcome) => self.answer(&name, &append, outcome),
            }

            let queue = self.busy_queue(&name);
            if let Some(next) = queue.pending.pop_front() {
                let event = queue.await_oldest(next);
                self.events.push(event);
                continue;
            }
            self.resume_parked(&name);
            if has_failed {
                // The replica may have been replaced: the log is looked up again.
                self.queues.remove(&name);
            }
        }
    }

    fn busy_queue(&mut self, name: &str) -> &mut LogQueue {
        self.queues.get_mut(name).expect("a busy queue stays")
    }

    /// Refuses the parked requests at the front of the queue whose field `log_id` is `id`, after the lookup of that id
    /// has failed. The first request with another id starts a new lookup.
    fn refuse_parked(&mut self, name: &str, id: u64, refusal: &v1::Error) {
        loop {
            let parked = &mut self.busy_queue(name).parked;
            if parked.front().is_none_or(|request| request.log_id != id) {
                return;
            }
            let request = parked.pop_front().expect("the queue has a first request");
            self.in_flight.remove(request.encoded_len());
            self.refuse(request.request, 0, refusal.clone());
        }
    }

    /// Answers the oldest append of a queue.
    fn answer(&mut self, name: &str, append: &InFlight, outcome: Result<Appended, v1::Error>) {
        let queue = self.busy_queue(name);
        let id = queue.log.as_ref().expect("it was proposed there").id;
        if !queue.is_stuck {
            self.in_flight.remove(append.bytes);
        }
        self.permit.shared().count_append(append.began, append.bytes, &outcome);
        self.answers.push_back(response(append.request, id, outcome));
    }

    /// Marks a queue as idle. Its parked requests are routed again, before all others and in their order.
    fn resume_parked(&mut self, name: &str) {
        let queue = self.busy_queue(name);
        queue.is_busy = false;
        queue.is_stuck = false;
        queue.oldest_bytes = None;
        let parked = std::mem::take(&mut queue.parked);
        for request in parked.into_iter().rev() {
            self.resumed.push_front(request);
        }
    }

    /// Waits for the end of the stream, once nothing is in flight. Returns the error with which it ends.
    fn end(&mut self, cx: &mut Context<'_>) -> Poll<Option<E>> {
        match &mut self.requests {
            RequestState::Closed(broken) => Poll::Ready(broken.take()),
            RequestState::Open(_) => {
                ready!(self.shutdown.as_mut().poll(cx));
                self.requests = RequestState::Closed(None);
                Poll::Ready(Some(shutting_down().into()))
            }
        }
    }
}

/// Returns a future that authorizes the caller for the log `name`, and opens it. `id` is the field `log_id` of the
/// request that needs the log.
fn look_up(stream: &Permit, name: Arc<str>, id: u64) -> BoxFuture<'static, (Arc<str>, Event)> {
    let permit = parse("log", &name).map(|log| stream.for_log(&[Action::Append], log));
    let shutdown = stream.shared().shutdown.clone();
    Box::pin(async move {
        let open = async {
            let permit = permit?.await?;
            Log::open(&permit, id).await
        };
        let opened = shutdown.run_until_cancelled(open).await.unwrap_or_else(|| Err(shutting_down()));
        (name, Event::LookedUp(id, opened))
    })
}

impl<E: From<v1::Error> + Unpin> Stream for Pipeline<E> {
    type Item = Result<v1::AppendResponse, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let pipeline = &mut *self;
        if pipeline.answers.is_empty() {
            // Completed appends come first, because they make room for requests.
            pipeline.poll_events(cx);
            pipeline.poll_requests(cx);
            // This second poll registers the stream's waker with the appends that were just proposed.
            pipeline.poll_events(cx);
            pipeline.poll_stuck_logs(cx);
            if !pipeline.resumed.is_empty() && pipeline.pause.is_none() {
                cx.waker().wake_by_ref();
            }
        }
        if let Some(answer) = pipeline.answers.pop_front() {
            return Poll::Ready(Some(Ok(answer)));
        }
        if pipeline.in_flight.appends > 0 || !pipeline.events.is_empty() {
            return Poll::Pending;
        }
        pipeline.end(cx).map(|broken| broken.map(Err))
    }
}
