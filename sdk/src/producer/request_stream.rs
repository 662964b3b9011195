//! Requests of one Append stream.
//!
//! The connection pulls requests when it can send them. Until then, records stay in the queue,
//! where they can still join a batch. The network's speed therefore determines the size of batches.
//! No other task or queue lies between a caller and the connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{LogId, Offset, v1};

use super::send_queue::Next;
use super::shared::Shared;
use crate::cluster::{SilenceTimer, StreamLoad};

pub(super) struct RequestStream {
    /// The fields that are equal in all requests.
    template: v1::AppendRequest,
    shared: Arc<Shared>,
    stream: u64,
    clock: Arc<dyn Clock>,
    silence: Arc<SilenceTimer>,
    load: StreamLoad,
    /// Waits until the open batch has lingered long enough.
    linger_timer: Option<LingerTimer>,
}

struct LingerTimer {
    at: Duration,
    sleep: BoxFuture<'static, ()>,
}

impl RequestStream {
    /// Creates the requests for the log that `template` names.
    pub(super) fn new(
        template: v1::AppendRequest,
        shared: Arc<Shared>,
        stream: u64,
        clock: Arc<dyn Clock>,
        silence: Arc<SilenceTimer>,
        load: StreamLoad,
    ) -> Self {
        Self { template, shared, stream, clock, silence, load, linger_timer: None }
    }
}

impl Stream for RequestStream {
    type Item = v1::AppendRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let now = self.clock.monotonic();
            let at = match self.shared.next(self.stream, self.load.is_crowded(), context, now) {
                None => return Poll::Ready(None),
                Some(Next::Nothing) => return Poll::Pending,
                Some(Next::Request { request, log, batch, expected_end, cursors }) => {
                    self.silence.on_request(now);
                    return Poll::Ready(Some(v1::AppendRequest {
                        request,
                        batch,
                        log_id: log.map_or(0, LogId::get),
                        expected_end: expected_end.map(Offset::get),
                        cursors,
                        ..self.template.clone()
                    }));
                }
                Some(Next::At(at)) => at,
            };
            if self.linger_timer.as_ref().is_none_or(|linger_timer| linger_timer.at != at) {
                self.linger_timer = Some(LingerTimer { at, sleep: self.clock.sleep(at.saturating_sub(now)) });
            }
            if let Some(linger_timer) = &mut self.linger_timer {
                ready!(linger_timer.sleep.as_mut().poll(context));
                self.linger_timer = None;
            }
        }
    }
}
