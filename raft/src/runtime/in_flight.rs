//! The few futures that one task has in flight.
//!
//! `FuturesUnordered` wakes its own task whenever it has polled all of its futures. With one future, that doubles the polls.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Futures in the order of their start.
pub struct InFlight<F: ?Sized>(VecDeque<Pin<Box<F>>>);

impl<F: Future + ?Sized> Default for InFlight<F> {
    fn default() -> Self {
        Self::new()
    }
}

impl<F: Future + ?Sized> InFlight<F> {
    /// Creates an empty queue of futures.
    pub const fn new() -> Self {
        Self(VecDeque::new())
    }

    /// Number of futures whose output has not been returned yet.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if no future is in flight.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds `future` as the newest one, without polling it.
    pub fn push(&mut self, future: Pin<Box<F>>) {
        self.0.push_back(future);
    }

    /// Output of the oldest future; `None` without one. The others are not polled.
    pub(crate) fn oldest(&mut self) -> impl Future<Output = Option<F::Output>> {
        poll_fn(|context| self.poll_first(1, context))
    }

    /// Output of the next future that completes; `None` without one.
    pub fn any(&mut self) -> impl Future<Output = Option<F::Output>> {
        poll_fn(|context| self.poll_first(usize::MAX, context))
    }

    /// Polls the oldest `count` futures, and removes the first one that is ready.
    fn poll_first(&mut self, count: usize, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        for position in 0..count.min(self.len()) {
            if let Poll::Ready(output) = self.0[position].as_mut().poll(context) {
                self.0.remove(position);
                return Poll::Ready(Some(output));
            }
        }
        if self.is_empty() { Poll::Ready(None) } else { Poll::Pending }
    }
}
