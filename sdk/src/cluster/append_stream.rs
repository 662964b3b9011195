//! One Append stream to a node, which all producers of a client share.
//!
//! ```text
//!   producer A ─ requests ─┐                     ┌─ answers ─▶ producer A
//!   producer B ─ requests ─┴══ Append stream ════┴─ answers ─▶ producer B
//! ```
//!
//! The connection takes requests from the producers in turn, and writes all that are ready at once. The stream gives
//! each request a number of its own, and restores the producer's number in the answer. A producer on the stream is
//! called a member. The stream ends when its last member leaves. If it fails, it fails for all members.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{BoxStream, SelectAll};
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use quipu_protocol::environment::{Clock, Environment, Task};
use quipu_protocol::trace::{TRACEPARENT, TraceContext};
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::{AppendRequest, AppendResponse};
use tokio::sync::{SetOnce, mpsc};
use tonic::{Request, Status};

use super::binding::Channel;

/// A stream is crowded once it has this many unanswered requests.
const CROWD: usize = 512;

/// A measured latency is used for this long to judge whether other answers are late.
const LATENCY_COUNTS_FOR: Duration = Duration::from_secs(1);

/// Carries answers back to one producer. The channel needs no bound, since a producer limits its requests in flight.
type Answers = mpsc::UnboundedSender<AppendResponse>;
type Requests = BoxStream<'static, (AppendRequest, Answers)>;

/// An Append stream to one node, which several producers share.
pub(crate) struct AppendStream {
    joining: mpsc::UnboundedSender<Requests>,
    state: Arc<State>,
    is_suspected: AtomicBool,
    _task: Task,
}

struct State {
    clock: Arc<dyn Clock>,
    opened: SetOnce<Result<(), Status>>,
    /// The result with which the stream has ended. It is set only after all answers were passed to their producers.
    ended: SetOnce<Result<(), Status>>,
    /// The requests that wait for an answer, by their number on the stream.
    unanswered: Mutex<BTreeMap<u64, SentRequest>>,
    slowest: Mutex<Slowest>,
}

/// A request that is on the stream and has no answer yet.
struct SentRequest {
    producer: Answers,
    /// The number that the producer has given the request.
    request: u64,
    sent_at: Duration,
}

/// The highest latency among the appends that were acknowledged lately.
#[derive(Default)]
struct Slowest {
    latency: Duration,
    at: Duration,
}

impl Slowest {
    /// Keeps the latency of an append if it is the highest, or if the stored latency is getting old.
    fn record(&mut self, sent: Duration, now: Duration) {
        let latency = now.saturating_sub(sent);
        if latency >= self.latency || now >= self.at + LATENCY_COUNTS_FOR / 2 {
            *self = Self { latency, at: now };
        }
    }

    /// Allows an answer to be late by twice the stored latency, for as long as that measurement counts.
    fn grace(&self, overdue_for: Duration, now: Duration) -> Duration {
        (2 * self.latency).saturating_sub(overdue_for).min((self.at + LATENCY_COUNTS_FOR).saturating_sub(now))
    }
}

/// A producer's place on a stream.
pub(crate) struct StreamMember {
    stream: Arc<AppendStream>,
    answers: mpsc::UnboundedReceiver<AppendResponse>,
}

/// Load of a stream. It does not keep the stream open.
pub(crate) struct StreamLoad(Arc<State>);

impl StreamLoad {
    /// Returns true if further requests would only wait in the buffers of the connection. Records should then stay with
    /// their producer, where they can still join a batch.
    pub(crate) fn is_crowded(&self) -> bool {
        self.0.unanswered.lock().len() >= CROWD
    }

    /// Returns how much longer to wait for an answer that is already late by `overdue_for`. The result is 0 unless the
    /// node has recently acknowledged other appends about as late. Such a node is overloaded rather than dead, and a
    /// search for another leader or a retry would add to its load.
    pub(crate) fn grace(&self, overdue_for: Duration) -> Duration {
        self.0.slowest.lock().grace(overdue_for, self.0.clock.monotonic())
    }
}

impl AppendStream {
    pub(super) fn open(environment: &Environment, channel: Channel, trace: Option<TraceContext>) -> Arc<Self> {
        let (joining, joined) = mpsc::unbounded_channel();
        let state = Arc::new(State {
            clock: Arc::clone(&environment.clock),
            opened: SetOnce::new(),
            ended: SetOnce::new(),
            unanswered: Mutex::default(),
            slowest: Mutex::default(),
        });
        let mut call =
            Request::new(Outbound { joined, members: SelectAll::new(), last_number: 0, state: Arc::clone(&state) });
        if let Some(trace) = trace.and_then(|trace| trace.to_string().parse().ok()) {
            call.metadata_mut().insert(TRACEPARENT, trace);
        }
        let task = environment.tasks.spawn("sdk-append-stream", Box::pin(Arc::clone(&state).run(channel, call)));
        Arc::new(Self { joining, state, is_suspected: AtomicBool::new(false), _task: task })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.ended.initialized()
    }

    /// Records that the connection may be dead. Returns false if another member has done so before.
    pub(crate) fn suspect(&self) -> bool {
        !self.is_suspected.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn load(&self) -> StreamLoad {
        StreamLoad(Arc::clone(&self.state))
    }

    /// Sends `requests` until they end.
    pub(crate) fn join(self: Arc<Self>, requests: impl Stream<Item = AppendRequest> + Send + 'static) -> StreamMember {
        let (sender, answers) = mpsc::unbounded_channel();
        // If the connection has dropped the requests, the member learns of the stream's end.
        let _ = self.joining.send(requests.map(move |request| (request, sender.clone())).boxed());
        StreamMember { stream: self, answers }
    }
}

impl State {
    /// Opens the stream, and passes each answer to its producer until the stream ends.
    async fn run(self: Arc<Self>, channel: Channel, call: Request<Outbound>) {
        let opened = RecordsClient::new(channel).append(call).await;
        let _ = self.opened.set(opened.as_ref().map(drop).map_err(Status::clone));
        let pass_on = async {
            let mut answers = opened?.into_inner();
            while let Some(answer) = answers.message().await? {
                let answered = self.unanswered.lock().remove(&answer.request);
                if let Some(SentRequest { producer, request, sent_at }) = answered {
                    if let Some(Outcome::Appended(_)) = answer.outcome {
                        self.slowest.lock().record(sent_at, self.clock.monotonic());
                    }
                    // The producer may have left the stream, and then needs no answer.
                    let _ = producer.send(AppendResponse { request, ..answer });
                }
            }
            Ok(())
        };
        let _ = self.ended.set(pass_on.await);
    }
}

/// The requests of all members.
struct Outbound {
    joined: mpsc::UnboundedReceiver<Requests>,
    members: SelectAll<Requests>,
    last_number: u64,
    state: Arc<State>,
}

impl Stream for Outbound {
    type Item = AppendRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<AppendRequest>> {
        while let Poll::Ready(joined) = self.joined.poll_recv(context) {
            let Some(member) = joined else { return Poll::Ready(None) };
            self.members.push(member);
        }
        let Poll::Ready(Some((request, producer))) = self.members.poll_next_unpin(context) else {
            return Poll::Pending;
        };
        self.last_number += 1;
        let sent = SentRequest { producer, request: request.request, sent_at: self.state.clock.monotonic() };
        self.state.unanswered.lock().insert(self.last_number, sent);
        Poll::Ready(Some(AppendRequest { request: self.last_number, ..request }))
    }
}

impl StreamMember {
    /// Waits until the node has accepted the stream.
    pub(crate) async fn opened(&self) -> Result<(), Status> {
        self.stream.state.opened.wait().await.clone()
    }

    /// The next answer; `None` once the stream has ended.
    pub(crate) async fn answer(&mut self) -> Result<Option<AppendResponse>, Status> {
        let state = &self.stream.state;
        tokio::select! {
            biased;
            Some(answer) = self.answers.recv() => Ok(Some(answer)),
            ended = state.ended.wait() => self.answers.try_recv().map(Some).or_else(|_| ended.clone().map(|()| None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_answer_gets_more_time_only_while_others_arrive_as_late() {
        let (mut slowest, ms) = (Slowest::default(), Duration::from_millis);
        slowest.record(ms(7_000), ms(10_000));
        slowest.record(ms(10_090), ms(10_100));
        assert_eq!([0, 5_800, 6_000].map(|overdue| slowest.grace(ms(overdue), ms(10_100))), [900, 200, 0].map(ms));
        assert_eq!(slowest.grace(ms(0), ms(11_000)), ms(0), "the node has fallen silent");
        slowest.record(ms(10_990), ms(11_000));
        assert_eq!(slowest.grace(ms(20), ms(11_000)), ms(0), "the other logs are fast");
    }
}
