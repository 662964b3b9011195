//! Splits large messages into pieces that take turns, and reassembles them within limits.
//!
//! ```text
//!   flow A  ████████████▶ ┐                      ┌▶ A ████████████
//!   flow B  ██▶           ├▶ A B C A C A A … ───▶┼▶ B ██
//!   flow C  ████▶         ┘   one stream         └▶ C ████
//! ```
//!
//! The requests of one flow keep their order. Flows take turns, one piece each. Pure: neither
//! side waits here.

use std::collections::{BTreeMap, VecDeque};

use bytes::Buf as _;
use quipu_formats::peer::Piece;

use super::buffers::Buffers;
use crate::peers::bounds::{MAX_CALLS, MAX_MESSAGE_BYTES, MAX_UNFINISHED_BYTES, PIECE_BYTES};

/// Requests whose order is kept, for example those of one group to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow(pub(crate) u64);

/// Queue of the messages to send on a stream.
#[derive(Default)]
pub(crate) struct Outgoing {
    flows: BTreeMap<Flow, VecDeque<Body>>,
    /// Flows with something to send, in the order of their turns.
    turns: VecDeque<Flow>,
    /// Number of queued messages.
    bodies: usize,
    /// Total size of the messages that were sent in part.
    started_bytes: usize,
}

/// A queued message. `rest` is the part that is not sent yet, and `size` the length of the whole.
struct Body {
    request: u64,
    rest: Buffers,
    size: usize,
    started: bool,
}

impl Outgoing {
    /// Queues a complete request or reply.
    pub(crate) fn push(&mut self, flow: Flow, request: u64, body: impl Into<Buffers>) {
        let body: Buffers = body.into();
        let queue = self.flows.entry(flow).or_default();
        if queue.is_empty() {
            self.turns.push_back(flow);
        }
        self.bodies += 1;
        queue.push_back(Body { request, size: body.remaining(), rest: body, started: false });
    }

    /// Returns the next piece to send.
    ///
    /// `wanted` returns false for a request whose caller has stopped waiting. Such a request is
    /// dropped. If a part of it was sent already, the receiver is notified.
    pub(crate) fn next(&mut self, wanted: impl Fn(u64) -> bool) -> Option<Piece> {
        // At most one round. A flow whose next message would exceed the receiver's limit is
        // skipped until another message is complete.
        for _ in 0..self.turns.len() {
            let flow = self.turns.pop_front()?;
            let Some(queue) = self.flows.get_mut(&flow) else { continue };
            while queue.front().is_some_and(|body| !body.started && !wanted(body.request)) {
                queue.pop_front();
                self.bodies -= 1;
            }
            let Some(body) = queue.front_mut() else {
                self.flows.remove(&flow);
                continue;
            };
            if !body.started && self.started_bytes > 0 && self.started_bytes + body.size > MAX_UNFINISHED_BYTES {
                self.turns.push_back(flow);
                continue;
            }
            let piece = body.cut(&wanted, &mut self.started_bytes);
            if piece.last || piece.abandoned {
                queue.pop_front();
                self.bodies -= 1;
            }
            if queue.is_empty() {
                self.flows.remove(&flow);
            } else {
                self.turns.push_back(flow);
            }
            return Some(piece);
        }
        None
    }

    /// Drops the messages for which no caller waits, unless a part was sent already.
    pub(crate) fn drop_unwanted(&mut self, wanted: impl Fn(u64) -> bool) {
        self.flows.retain(|_, queue| {
            queue.retain(|body| body.started || wanted(body.request));
            !queue.is_empty()
        });
        self.turns.retain(|flow| self.flows.contains_key(flow));
        self.bodies = self.flows.values().map(VecDeque::len).sum();
    }

    /// Number of requests or replies that are left to send.
    pub(crate) fn len(&self) -> usize {
        self.bodies
    }

    /// True if nothing is left to send.
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

impl Body {
    /// Removes the next piece and returns it.
    fn cut(&mut self, wanted: &impl Fn(u64) -> bool, started_bytes: &mut usize) -> Piece {
        if self.started && !wanted(self.request) {
            *started_bytes -= self.size;
            return Piece { request: self.request, abandoned: true, ..Piece::default() };
        }
        let body = self.rest.split_front(PIECE_BYTES);
        let last = !self.rest.has_remaining();
        match (self.started, last) {
            (false, false) => *started_bytes += self.size,
            (true, true) => *started_bytes -= self.size,
            _ => {}
        }
        self.started = true;
        Piece { request: self.request, body, last, ..Piece::default() }
    }
}

/// Reassembles the messages that arrive on a stream.
#[derive(Default)]
pub(crate) struct Incoming {
    unfinished: BTreeMap<u64, Buffers>,
    bytes: usize,
}

/// Result of a piece that arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arrived {
    /// The message is still incomplete.
    Part {
        /// Request to which the message belongs.
        request: u64,
        /// True once for each [`PIECE_BYTES`] of the message. The receiver then sends an empty piece back, which
        /// shows the sender that its call makes progress.
        needs_receipt: bool,
    },
    /// The message is complete.
    Whole {
        /// Request to which the message belongs.
        request: u64,
        /// The complete message.
        body: Buffers,
    },
    /// The sender will not finish the message.
    Abandoned {
        /// Request to which the message belongs.
        request: u64,
    },
}

/// The other side exceeds the limits, so the stream has to end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IncomingError {
    /// One message is too large.
    #[error("a message exceeds {MAX_MESSAGE_BYTES} bytes")]
    Message,
    /// All incomplete messages together are too large.
    #[error("incomplete messages exceed {MAX_UNFINISHED_BYTES} bytes in total")]
    Unfinished,
    /// There are too many incomplete messages.
    #[error("more than {MAX_CALLS} messages are incomplete")]
    Count,
    /// A piece is empty, and not the last one of its message.
    #[error("a piece is empty, and not the last one of its message")]
    Empty,
}

impl Incoming {
    /// Processes a piece.
    pub(crate) fn take(&mut self, piece: Piece) -> Result<Arrived, IncomingError> {
        let Piece { request, body, last, abandoned, .. } = piece;
        if abandoned {
            self.forget(request);
            return Ok(Arrived::Abandoned { request });
        }
        if body.is_empty() && !last {
            return Err(IncomingError::Empty);
        }
        if last && !self.unfinished.contains_key(&request) {
            return Ok(Arrived::Whole { request, body: body.into() });
        }
        if self.unfinished.len() >= MAX_CALLS && !self.unfinished.contains_key(&request) {
            return Err(IncomingError::Count);
        }
        let message = self.unfinished.entry(request).or_default();
        let before = message.remaining();
        self.bytes += body.len();
        message.push(body);
        if message.remaining() > MAX_MESSAGE_BYTES {
            return Err(IncomingError::Message);
        }
        if self.bytes > MAX_UNFINISHED_BYTES {
            return Err(IncomingError::Unfinished);
        }
        if !last {
            return Ok(Arrived::Part {
                request,
                needs_receipt: message.remaining() / PIECE_BYTES > before / PIECE_BYTES,
            });
        }
        Ok(Arrived::Whole { request, body: self.forget(request).unwrap_or_default() })
    }

    /// Number of incomplete messages, and the total size of their received pieces.
    pub(crate) fn unfinished(&self) -> (usize, usize) {
        (self.unfinished.len(), self.bytes)
    }

    /// Drops what has arrived of a message.
    fn forget(&mut self, request: u64) -> Option<Buffers> {
        let message = self.unfinished.remove(&request)?;
        self.bytes -= message.remaining();
        Some(message)
    }
}

#[cfg(test)]
mod tests;
