//! Chooses the next batch for the stream, and tracks the batches that are in flight on it.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{LogId, Offset};

use super::{Batch, BatchState, SendQueue, Sent};

/// Slowest transfer that does not count as a stall. A stream gets more time to respond, according
/// to the bytes in flight.
const SLOWEST_BYTES_PER_SECOND: usize = 1 << 20;

/// Least time between two batches of a log on a crowded stream, while the first is unanswered. The second does not wait
/// for that answer: if the first is still queued on the node, both are written in one entry. Otherwise each record of
/// an overloaded log would wait out the node's queue twice.
const CROWDED_INTERVAL: Duration = Duration::from_millis(250);

/// Next step of the stream.
pub(in crate::producer) enum Next {
    /// Send this request.
    Request { request: u64, log: Option<LogId>, batch: Bytes, expected_end: Option<Offset>, cursors: Bytes },
    /// Nothing to send before this time, unless the queue changes.
    At(Duration),
    /// Nothing to send until the queue changes.
    Nothing,
}

impl SendQueue {
    /// Returns true if the stream should be woken: [`next`](Self::next) may now return a request, or a different time
    /// to wait for.
    pub(in crate::producer) fn may_send(&self) -> bool {
        if self.is_blocked() {
            return false;
        }
        if self.cursor < self.sent.len() {
            return true;
        }
        if self.sent.len() >= self.config.in_flight {
            return false;
        }
        if !self.ready.is_empty() {
            return true;
        }
        self.open_batch_due_at().is_some_and(|at| self.asks_at != Some(at))
    }

    pub(in crate::producer) const fn set_crowded(&mut self, is_crowded: bool) {
        self.is_crowded = is_crowded;
    }

    /// Time from which on the open batch may be sent; `None` while it is empty or too small.
    ///
    /// While two or more batches are in flight, the open batch is held back until it has half as many bytes as they
    /// have together. This divides a steady load into about three batches, whatever its rate and the latency. On a
    /// crowded stream, one batch in flight is enough to hold it back, until [`CROWDED_INTERVAL`] after the last
    /// request.
    fn open_batch_due_at(&self) -> Option<Duration> {
        let at = self.open_batch.linger_ends_at()?;
        if self.is_crowded && self.in_flight > 0 {
            return Some(at.max(self.sent_at + CROWDED_INTERVAL));
        }
        let has_to_grow = self.in_flight >= 2 && 2 * self.open_batch.buffer_bytes() < self.in_flight_bytes;
        if has_to_grow { None } else { Some(at) }
    }

    pub(in crate::producer) fn needs_identity(&self) -> bool {
        self.config.idempotent && self.identity.is_none()
    }

    /// True if no batch may be put on the stream now, whichever batches wait.
    fn is_blocked(&self) -> bool {
        let has_turn = self.is_pipelined || self.in_flight == 0;
        self.paused || self.needs_identity() || !has_turn
    }

    /// Returns the next request for the stream. The oldest batch goes first:
    ///
    /// 1. A batch that has to be sent again, if it lies before the first gap.
    /// 2. A closed batch, if there is no gap and the limit of batches in flight allows it.
    /// 3. The open batch, under the same conditions, once it is due.
    pub(in crate::producer) fn next(&mut self, now: Duration) -> Next {
        self.asks_at = None;
        if self.is_blocked() {
            return Next::Nothing;
        }
        let gap = self.first_gap();
        while self.cursor < gap.unwrap_or(self.sent.len()) {
            let position = self.cursor;
            self.cursor += 1;
            if self.sent[position].state == BatchState::Pending {
                return self.put_on_stream(position, now);
            }
        }
        if gap.is_some() || self.sent.len() >= self.config.in_flight {
            return Next::Nothing;
        }
        if self.ready.is_empty() {
            match self.open_batch_due_at() {
                None => return Next::Nothing,
                Some(at) if now < at => {
                    self.asks_at = Some(at);
                    return Next::At(at);
                }
                Some(_) => self.close_open_batch(),
            }
        }
        let Some(mut batch) = self.ready.pop_front() else { return Next::Nothing };
        if let Some(identity) = &mut self.identity {
            identity.stamp(&mut batch);
        }
        self.sent.push_back(Sent { batch, request: 0, state: BatchState::Pending, unconfirmed: 0 });
        self.cursor = self.sent.len();
        self.put_on_stream(self.cursor - 1, now)
    }

    fn put_on_stream(&mut self, position: usize, now: Duration) -> Next {
        if self.in_flight == 0 {
            self.progress_at = now;
        }
        self.sent_at = now;
        let sent = &mut self.sent[position];
        sent.request = self.next_request;
        sent.state = BatchState::InFlight;
        sent.unconfirmed += 1;
        self.next_request += 1;
        self.in_flight += 1;
        self.in_flight_bytes += sent.batch.bytes.len();
        let Batch { bytes, expected_end, cursors, .. } = &sent.batch;
        let batch = bytes.clone();
        let cursors = cursors.clone();
        Next::Request { request: sent.request, log: self.log_id, batch, expected_end: *expected_end, cursors }
    }

    /// Handles the start of a stream, which has no batches in flight.
    pub(in crate::producer) fn stream_begins(&mut self, now: Duration) {
        self.progress_at = now;
        self.asks_at = None;
        self.is_pipelined = !self.config.idempotent;
    }

    /// Handles a stream that the node has refused as a whole, without processing any batch.
    pub(in crate::producer) fn stream_refused(&mut self) {
        for position in 0..self.sent.len() {
            if self.sent[position].state == BatchState::InFlight {
                self.off_stream(position);
                self.sent[position].unconfirmed -= 1;
            }
        }
    }

    /// Handles the end of a stream. Batches in flight are sent again. Without sequences the log
    /// could not detect duplicates, and their outcome is unknown.
    pub(in crate::producer) fn stream_ended(&mut self, now: Duration) {
        for position in 0..self.sent.len() {
            if self.sent[position].state == BatchState::InFlight {
                self.off_stream(position);
                if !self.config.idempotent {
                    self.unknown(position, now);
                }
            }
        }
        self.cursor = 0;
        self.paused = false;
        self.clear_front();
    }

    /// True if the next batch can only be sent on another stream.
    pub(in crate::producer) fn wants_new_stream(&self) -> bool {
        if self.needs_identity() {
            return true;
        }
        let front_is_due = || self.sent.front().is_some_and(|sent| sent.state == BatchState::Pending);
        self.paused && (self.in_flight == 0 || (self.config.idempotent && front_is_due()))
    }

    /// Returns the time from `now` on for which the stream may stay silent. It is 0 once a response
    /// is overdue: `limit` has passed, and the time to transfer the bytes in flight.
    pub(in crate::producer) fn time_until_stalled(&self, limit: Duration, now: Duration) -> Duration {
        if self.in_flight == 0 {
            return limit;
        }
        let transfer = Duration::from_secs((self.in_flight_bytes / SLOWEST_BYTES_PER_SECOND) as u64);
        (self.progress_at + limit + transfer).saturating_sub(now)
    }

    /// Time for which a response has been awaited without any progress.
    pub(in crate::producer) fn silent_for(&self, now: Duration) -> Duration {
        if self.awaits_answer() { now.saturating_sub(self.progress_at) } else { Duration::ZERO }
    }

    /// True if a response is awaited.
    pub(in crate::producer) const fn awaits_answer(&self) -> bool {
        self.in_flight > 0
    }

    /// Marks a batch in flight as to be sent again.
    pub(super) fn off_stream(&mut self, position: usize) {
        let sent = &mut self.sent[position];
        debug_assert_eq!(sent.state, BatchState::InFlight, "only what is on the stream leaves it");
        sent.state = BatchState::Pending;
        self.in_flight -= 1;
        self.in_flight_bytes -= sent.batch.bytes.len();
    }

    /// Marks all batches in flight as to be sent again. Their late responses are ignored.
    pub(super) fn all_off_stream(&mut self) {
        for position in 0..self.sent.len() {
            if self.sent[position].state == BatchState::InFlight {
                self.off_stream(position);
            }
        }
    }
}
