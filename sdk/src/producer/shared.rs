//! State that a producer's callers, its stream and its driver share.
//!
//! ```text
//!   callers ──push──► SendQueue ◄──next── RequestStream (polled by the connection)
//!                         ▲
//!                         └─ responses, deadlines ── Driver (one task)
//! ```
//!
//! One lock protects it, and is held only for single decisions. Tasks are woken after the lock is
//! released.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::send_queue::{Next, SendQueue};
use crate::SendError;

pub(super) struct Shared {
    state: Mutex<SharedState>,
    /// Free bytes of `buffer_bytes`.
    pub(super) buffer: Arc<Semaphore>,
}

struct SharedState {
    queue: SendQueue,
    /// Number of the present stream. Earlier ones get no more requests.
    stream: u64,
    stream_waker: Option<Waker>,
    driver_waker: Option<Waker>,
    /// True while a stream is open. The stream then takes new batches itself, and the driver is woken only when the
    /// producer is closed and empty.
    has_stream: bool,
    /// Reason why no more records are accepted; `None` while the producer is open.
    closed: Option<SendError>,
}

/// Work of the driver.
pub(super) enum Work {
    /// There are batches.
    Waiting,
    /// The producer is closed, and all batches are settled.
    Over,
}

impl Shared {
    pub(super) fn new(queue: SendQueue, buffer: Arc<Semaphore>) -> Self {
        let state =
            SharedState { queue, stream: 0, stream_waker: None, driver_waker: None, has_stream: false, closed: None };
        Self { state: Mutex::new(state), buffer }
    }

    /// Changes the queue, then wakes the tasks that the change concerns.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut SendQueue) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.queue);
        self.release(state);
        result
    }

    /// Same as [`change`](Self::change), unless the producer is closed.
    pub(super) fn push<T>(&self, push: impl FnOnce(&mut SendQueue) -> Result<T, SendError>) -> Result<T, SendError> {
        let mut state = self.state.lock();
        let result = match state.closed.clone() {
            Some(reason) => Err(reason),
            None => push(&mut state.queue),
        };
        self.release(state);
        result
    }

    /// Closes the producer: it accepts no more records. The first reason stays.
    pub(super) fn close(&self, reason: SendError) {
        self.end(reason);
        // Callers that wait for buffer space get the error.
        self.buffer.close();
    }

    /// Closes a producer without callers. The buffer stays open, since other partitions of its topic may still use it.
    pub(super) fn end(&self, reason: SendError) {
        let mut state = self.state.lock();
        state.closed.get_or_insert(reason);
        let wakers = [state.stream_waker.take(), state.driver_waker.take()];
        drop(state);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }

    /// Returns the reason why no more records are accepted.
    pub(super) fn closed(&self) -> SendError {
        self.state.lock().closed.clone().unwrap_or(SendError::Closed)
    }

    /// Completes when there are batches, or the producer is closed and all are settled.
    pub(super) async fn work(&self) -> Work {
        std::future::poll_fn(|context| self.poll_work(context)).await
    }

    fn poll_work(&self, context: &Context<'_>) -> Poll<Work> {
        let mut state = self.state.lock();
        if !state.queue.is_empty() {
            return Poll::Ready(Work::Waiting);
        }
        if state.closed.is_some() {
            return Poll::Ready(Work::Over);
        }
        state.driver_waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// True if the producer is closed, and all batches are settled.
    pub(super) fn is_over(&self) -> bool {
        let state = self.state.lock();
        state.closed.is_some() && state.queue.is_empty()
    }

    /// Completes once [`is_over`](Self::is_over).
    pub(super) async fn over(&self) {
        let poll = |context: &mut Context<'_>| {
            let mut state = self.state.lock();
            state.driver_waker = Some(context.waker().clone());
            if state.closed.is_some() && state.queue.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        };
        std::future::poll_fn(poll).await;
    }

    /// Begins a stream. Earlier ones end.
    pub(super) fn begin_stream(&self, now: Duration) -> u64 {
        let mut state = self.state.lock();
        state.stream += 1;
        state.queue.stream_begins(now);
        state.has_stream = true;
        state.stream_waker = None;
        state.stream
    }

    /// Ends the present stream, and decides on its unanswered batches.
    pub(super) fn end_stream(&self, now: Duration) {
        let mut state = self.state.lock();
        state.stream += 1;
        state.queue.stream_ended(now);
        state.has_stream = false;
        // Lets the connection drop its requests.
        let stream = state.stream_waker.take();
        self.release(state);
        if let Some(stream) = stream {
            stream.wake();
        }
    }

    /// Returns the next step for `stream`; `None` if the stream ends. Unless it is a request, the
    /// task of `context` is woken when that may change.
    pub(super) fn next(&self, stream: u64, is_crowded: bool, context: &Context<'_>, now: Duration) -> Option<Next> {
        let mut state = self.state.lock();
        if state.stream != stream || (state.closed.is_some() && state.queue.is_empty()) {
            return None;
        }
        state.queue.set_crowded(is_crowded);
        let next = state.queue.next(now);
        let registered = |waker: &Waker| waker.will_wake(context.waker());
        if !matches!(next, Next::Request { .. }) && !state.stream_waker.as_ref().is_some_and(registered) {
            state.stream_waker = Some(context.waker().clone());
        }
        Some(next)
    }

    /// Unlocks the state, and acts on what has changed: closes a gapless producer after a failure, returns freed buffer
    /// space, and wakes the stream and the driver if they have work.
    fn release(&self, mut state: MutexGuard<'_, SharedState>) {
        if state.closed.is_none() && state.queue.is_stopped() {
            state.closed = Some(SendError::EarlierFailure);
            self.buffer.close();
        }
        let freed = state.queue.take_freed();
        let over = state.closed.is_some() && state.queue.is_empty();
        let stream = if over || state.queue.may_send() { state.stream_waker.take() } else { None };
        let needs_stream = !state.has_stream && !state.queue.is_empty();
        let driver = if over || needs_stream { state.driver_waker.take() } else { None };
        drop(state);
        if freed > 0 {
            self.buffer.add_permits(freed);
        }
        if let Some(stream) = stream {
            stream.wake();
        }
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}
