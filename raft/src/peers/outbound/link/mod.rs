//! This node's end of one stream to one peer. It sends calls and receives replies.
//!
//! ```text
//!        ┌──────── the first call ◀───────────┐
//!        ▼                                     │
//!   opening ── introductions ──▶ open ── breaks: calls in flight fail
//!        └──── fails ──▶ paused, refusing calls ──▶ idle
//! ```
//!
//! A control call has a fixed deadline. The deadline of a data call starts anew with every
//! piece that arrives. So a large append over a slow link succeeds, and a dead link is
//! detected.

mod stream;
mod task;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Buf as _;
use futures_util::future::{self, Either};
use quipu_protocol::NodeId;
use quipu_protocol::environment::{Clock, Task};
use quipu_storage::journal::LastCommit;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::clocks::NodeClock;
use crate::peers::bounds::{MAX_CALLS, MAX_MESSAGE_BYTES};
use crate::peers::framing::StreamKind;
use crate::peers::framing::buffers::Buffers;
use crate::peers::framing::pieces::Flow;
use crate::peers::{Peers, Reliability};

/// A call has failed. The peer may have acted on it, unless the error says that it was never
/// sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// There is no stream to the peer, or it broke, or a data stream delivers nothing.
    #[error("{0}")]
    Unreachable(String),
    /// The peer has answered with a refusal.
    #[error("{0}")]
    Refused(String),
    /// The peer has sent no reply and accepted no data for this long.
    #[error("no reply and no progress for {0:?}")]
    Timeout(Duration),
    /// Too many calls wait for this peer. The call was never sent.
    #[error("{bound} is {limit}")]
    Overloaded {
        /// Name of the limit.
        bound: &'static str,
        /// Value of the limit.
        limit: u64,
    },
}

/// A stream to a peer, opened when it is used. Clones share the same stream, which ends with
/// the last one.
#[derive(Clone)]
pub(crate) struct Link {
    calls: mpsc::Sender<Call>,
    clock: Arc<dyn Clock>,
    deadline: Duration,
    queued: Arc<QueueUsage>,
    max_queued_bytes: u64,
    /// Time at which any piece was last sent or received.
    progress: Arc<Moment>,
    last_received: Arc<Moment>,
    /// Ends the task's pause after a failure.
    resume: Arc<Notify>,
    _task: Arc<Task>,
}

struct Call {
    flow: Flow,
    body: Buffers,
    reply: oneshot::Sender<Result<Buffers, CallError>>,
    state: Arc<CallState>,
    _reservation: Reservation,
}

/// Progress of a call, for its caller.
struct CallState {
    /// Time at which a piece of the call or of its reply was last sent or received.
    progress: Moment,
    /// True once the complete call has been sent.
    sent: AtomicBool,
}

/// State of the task behind a link.
struct LinkTask {
    peers: Weak<Peers>,
    node: NodeId,
    stream_kind: StreamKind,
    clock: Arc<dyn Clock>,
    node_clock: NodeClock,
    reliability: Arc<Reliability>,
    deadline: Duration,
    calls: mpsc::Receiver<Call>,
    progress: Arc<Moment>,
    /// Time of the peer's last message.
    last_received: Arc<Moment>,
    /// Ends a pause.
    resume: Arc<Notify>,
    journal: LastCommit,
}

/// A moment of the monotonic clock, in microseconds.
#[derive(Default)]
struct Moment(AtomicU64);

impl Moment {
    fn set(&self, now: Duration) {
        self.0.store(u64::try_from(now.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }
}

/// Calls that wait on a link to be sent or answered.
#[derive(Default)]
struct QueueUsage {
    bytes: AtomicU64,
    calls: AtomicU64,
}

/// Share of the link's queue. Dropping it releases the share.
struct Reservation {
    bytes: u64,
    queued: Arc<QueueUsage>,
}

impl Reservation {
    /// Reserves space for a call of `bytes` bytes, within the `limit` of all calls. A single call is always accepted.
    fn take(queued: &Arc<QueueUsage>, bytes: u64, limit: u64) -> Result<Self, CallError> {
        let calls = queued.calls.fetch_add(1, Ordering::Relaxed);
        let before = queued.bytes.fetch_add(bytes, Ordering::Relaxed);
        // The reservation exists before the checks, so that dropping it undoes the additions if they fail.
        let reservation = Self { bytes, queued: Arc::clone(queued) };
        if calls >= MAX_CALLS as u64 {
            return Err(CallError::Overloaded { bound: "max_calls", limit: MAX_CALLS as u64 });
        }
        if before > 0 && before + bytes > limit {
            return Err(CallError::Overloaded { bound: "max_queued_bytes", limit });
        }
        Ok(reservation)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.queued.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.queued.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Link {
    pub(in crate::peers) fn start(peers: &Arc<Peers>, node: NodeId, stream_kind: StreamKind) -> Self {
        let (calls, receiver) = mpsc::channel(MAX_CALLS);
        let clock = Arc::clone(&peers.environment.clock);
        let deadline = match stream_kind {
            StreamKind::Control => peers.limits.control,
            StreamKind::Data => peers.limits.data,
        };
        let progress = Arc::new(Moment::default());
        let last_received = Arc::new(Moment::default());
        let resume = Arc::new(Notify::new());
        let state = LinkTask {
            peers: Arc::downgrade(peers),
            node,
            stream_kind,
            clock: Arc::clone(&clock),
            node_clock: peers.clock.clone(),
            reliability: Arc::clone(&peers.reliability),
            deadline,
            calls: receiver,
            progress: Arc::clone(&progress),
            last_received: Arc::clone(&last_received),
            resume: Arc::clone(&resume),
            journal: peers.journal.clone(),
        };
        let task = peers.environment.tasks.spawn("peer-link", Box::pin(state.run()));
        Self {
            calls,
            clock,
            deadline,
            queued: Arc::default(),
            max_queued_bytes: peers.limits.queued_bytes,
            progress,
            last_received,
            resume,
            _task: Arc::new(task),
        }
    }

    /// Ends the pause after a failure, because the peer is known to answer again.
    pub(in crate::peers) fn resume(&self) {
        self.resume.notify_waiters();
    }

    /// Number of waiting calls, and their total size in bytes.
    pub(in crate::peers) fn queued(&self) -> (u64, u64) {
        (self.queued.calls.load(Ordering::Relaxed), self.queued.bytes.load(Ordering::Relaxed))
    }

    /// Queues a call after the earlier ones of the same flow, and returns a future of its
    /// reply. Dropping the future cancels the call.
    pub(in crate::peers) fn call(
        &self,
        flow: Flow,
        body: Buffers,
        stream_kind: StreamKind,
    ) -> impl Future<Output = Result<Buffers, CallError>> + Send + use<> {
        let state = Arc::new(CallState { progress: Moment::default(), sent: AtomicBool::new(false) });
        let started = self.clock.monotonic();
        state.progress.set(started);
        let (reply, answer) = oneshot::channel();
        let queued = self.enqueue(flow, body, reply, Arc::clone(&state));
        let clock = Arc::clone(&self.clock);
        let deadline = self.deadline;
        let link = Arc::clone(&self.progress);
        let last_received = Arc::clone(&self.last_received);
        async move {
            queued?;
            let mut answer = answer;
            loop {
                let since = match stream_kind {
                    StreamKind::Control => started,
                    // Until the call is sent, the progress of the link counts.
                    StreamKind::Data if !state.sent.load(Ordering::Relaxed) => state.progress.get().max(link.get()),
                    StreamKind::Data => state.progress.get(),
                };
                let left = (since + deadline).saturating_sub(clock.monotonic());
                if left.is_zero() {
                    let is_silent = clock.monotonic() >= last_received.get() + deadline / 2;
                    return Err(match stream_kind {
                        StreamKind::Data if is_silent => CallError::Unreachable("the link delivers nothing".to_owned()),
                        StreamKind::Data | StreamKind::Control => CallError::Timeout(deadline),
                    });
                }
                match future::select(&mut answer, clock.sleep(left)).await {
                    Either::Left((Ok(reply), _)) => return reply,
                    Either::Left((Err(_), _)) => return Err(CallError::Unreachable("the link ended".to_owned())),
                    Either::Right(_) => {}
                }
            }
        }
    }

    fn enqueue(
        &self,
        flow: Flow,
        body: Buffers,
        reply: oneshot::Sender<Result<Buffers, CallError>>,
        state: Arc<CallState>,
    ) -> Result<(), CallError> {
        let overloaded = |bound, limit| Err(CallError::Overloaded { bound, limit });
        if body.remaining() > MAX_MESSAGE_BYTES {
            return overloaded("max_message_bytes", MAX_MESSAGE_BYTES as u64);
        }
        let reservation = Reservation::take(&self.queued, body.remaining() as u64, self.max_queued_bytes)?;
        match self.calls.try_send(Call { flow, body, reply, state, _reservation: reservation }) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => overloaded("max_calls", MAX_CALLS as u64),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(CallError::Unreachable("the link ended".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::bounds::MAX_QUEUED_BYTES;

    #[test]
    fn calls_beyond_the_limit_are_refused_until_one_completes() {
        let queued = Arc::<QueueUsage>::default();
        let mut rooms: Vec<Reservation> =
            (0..MAX_CALLS).map(|_| Reservation::take(&queued, 0, MAX_QUEUED_BYTES).expect("room")).collect();
        let full = CallError::Overloaded { bound: "max_calls", limit: MAX_CALLS as u64 };
        assert_eq!(Reservation::take(&queued, 0, MAX_QUEUED_BYTES).err(), Some(full));
        rooms.pop();
        rooms.push(Reservation::take(&queued, 0, MAX_QUEUED_BYTES).expect("room again"));
        drop(rooms);
        assert_eq!(queued.calls.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn bytes_beyond_the_limit_are_refused_except_for_a_single_request() {
        let queued = Arc::<QueueUsage>::default();
        let alone = Reservation::take(&queued, MAX_QUEUED_BYTES + 1, MAX_QUEUED_BYTES).expect("one alone has room");
        let full = CallError::Overloaded { bound: "max_queued_bytes", limit: MAX_QUEUED_BYTES };
        assert_eq!(Reservation::take(&queued, 1, MAX_QUEUED_BYTES).err(), Some(full));
        drop(alone);
        assert!(Reservation::take(&queued, 1, MAX_QUEUED_BYTES).is_ok());
        assert_eq!(queued.bytes.load(Ordering::Relaxed), 0);
    }
}
