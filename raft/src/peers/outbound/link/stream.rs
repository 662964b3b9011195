//! An open stream: sends calls in pieces, and assigns replies to their calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_formats::peer::{Frame, Piece, frame};
use tokio::sync::oneshot;
use tokio_stream::StreamExt;
use tonic::Streaming;

use super::{Call, CallError, CallState, LinkTask, Reservation, StreamKind};
use crate::peers::DiskReports;
use crate::peers::bounds::MAX_CALLS;
use crate::peers::framing::buffers::Buffers;
use crate::peers::framing::bundles;
use crate::peers::framing::pieces::{Arrived, Incoming, Outgoing};
use crate::peers::framing::readings::Readings;
use crate::peers::stream_end::StreamEnd;

/// The stream while it is open.
pub(super) struct Stream<'a> {
    link: &'a mut LinkTask,
    outbound: bundles::Sender,
    inbound: Streaming<Frame>,
    reports: DiskReports,
    outgoing: Outgoing,
    incoming: Incoming,
    pending: BTreeMap<u64, Pending>,
    next_request: u64,
    /// Time of the first call since the peer's last message, even if no caller waits for it any
    /// more.
    unanswered_since: Option<Duration>,
    /// Time of the last call.
    last_call_at: Duration,
    /// Time of the next check for a silent peer. Later calls do not postpone it.
    check_at: Duration,
    /// True once any call has been answered.
    answered: bool,
    readings: Readings,
}

/// The end of a stream, or of the attempt to open one.
pub(super) struct Ended {
    /// The reason, as the failed calls report it.
    pub(super) why: String,
    /// True if any call was answered.
    pub(super) has_answered: bool,
}

struct Pending {
    reply: oneshot::Sender<Result<Buffers, CallError>>,
    state: Arc<CallState>,
    _reservation: Reservation,
}

impl<'a> Stream<'a> {
    pub(super) fn new(
        link: &'a mut LinkTask,
        outbound: bundles::Sender,
        inbound: Streaming<Frame>,
        reports: DiskReports,
    ) -> Self {
        Self {
            link,
            outbound,
            inbound,
            reports,
            outgoing: Outgoing::default(),
            incoming: Incoming::default(),
            pending: BTreeMap::new(),
            next_request: 1,
            unanswered_since: None,
            last_call_at: Duration::ZERO,
            check_at: Duration::ZERO,
            answered: false,
            readings: Readings::default(),
        }
    }

    /// Serves calls until the stream breaks. The calls without an answer fail then.
    pub(super) async fn serve(mut self, first: Call) -> Ended {
        self.enqueue(first);
        let why = loop {
            if let Err(why) = self.step().await {
                break why.to_string();
            }
        };
        for pending in std::mem::take(&mut self.pending).into_values() {
            let _ = pending.reply.send(Err(CallError::Unreachable(why.clone())));
        }
        Ended { why, has_answered: self.answered }
    }

    async fn step(&mut self) -> Result<(), StreamEnd> {
        let clock = Arc::clone(&self.link.clock);
        let check_at = self.check_at;
        // Most steps end before they need the timer.
        let check = async move { clock.sleep(check_at.saturating_sub(clock.monotonic())).await };
        let sending = !self.outgoing.is_empty();
        tokio::select! {
            biased;
            frame = self.inbound.next() => self.receive(frame),
            room = self.outbound.clone().reserve_owned(), if sending => {
                let room = room.map_err(|_| StreamEnd::Closed)?;
                crate::runtime::gather().await;
                while self.pending.len() < MAX_CALLS && let Ok(call) = self.link.calls.try_recv() {
                    self.enqueue(call);
                }
                room.send(bundles::collect(|| self.next_piece()));
                Ok(())
            }
            call = self.link.calls.recv(), if self.pending.len() < MAX_CALLS => match call {
                Some(call) => {
                    self.enqueue(call);
                    Ok(())
                }
                None => Err(StreamEnd::LinkEnded),
            },
            () = check, if !self.pending.is_empty() => self.check(),
        }
    }

    /// Returns the next piece, which counts as sent.
    fn next_piece(&mut self) -> Option<Piece> {
        let pending = &self.pending;
        let wanted = |request| pending.get(&request).is_some_and(|call: &Pending| !call.reply.is_closed());
        let mut piece = self.outgoing.next(wanted)?;
        piece.journal_commit = self.link.journal.get();
        let now = self.link.clock.monotonic();
        if self.link.stream_kind == StreamKind::Control {
            let others = || self.link.node_clock.readings(now);
            piece.clock = self.readings.next(now, self.link.clock.wall(), others);
            piece.is_unreliable = self.link.reliability.is_self_unreliable();
        }
        if let Some(pending) = self.pending.get(&piece.request) {
            pending.state.progress.set(now);
            pending.state.sent.store(piece.last, Ordering::Relaxed);
        }
        self.link.progress.set(now);
        Some(piece)
    }

    /// Numbers a call and queues it for sending, unless its caller has stopped waiting.
    fn enqueue(&mut self, call: Call) {
        if call.reply.is_closed() {
            return;
        }
        let now = self.link.clock.monotonic();
        // Calls that were cancelled long ago say nothing about the present state of the link.
        if self.pending.is_empty() && now.saturating_sub(self.last_call_at) > self.link.deadline {
            self.unanswered_since = None;
        }
        if self.pending.is_empty() {
            self.check_after(now);
        }
        self.unanswered_since.get_or_insert(now);
        self.last_call_at = now;
        let request = self.next_request;
        self.next_request += 1;
        self.outgoing.push(call.flow, request, call.body);
        self.pending.insert(request, Pending { reply: call.reply, state: call.state, _reservation: call._reservation });
    }

    fn receive(&mut self, frame: Option<Result<Frame, tonic::Status>>) -> Result<(), StreamEnd> {
        let frame = match frame {
            Some(Ok(frame)) => frame,
            Some(Err(status)) => return Err(status.into()),
            None => return Err(StreamEnd::EndedByPeer),
        };
        let now = self.link.clock.monotonic();
        self.unanswered_since = None;
        self.link.progress.set(now);
        self.link.last_received.set(now);
        let piece = match frame.kind {
            Some(frame::Kind::Piece(piece)) => piece,
            Some(frame::Kind::Refusal(refusal)) => return Err(StreamEnd::Refused(refusal.message)),
            _ => return Err(StreamEnd::UnexpectedMessage { expected: "reply" }),
        };
        if let Err(lost) = self.reports.receive(piece.journal_commit, now) {
            if let Some(peers) = self.link.peers.upgrade() {
                peers.disk_lost_commits(self.link.node, lost);
            }
            return Err(lost.into());
        }
        self.reports.check_start()?;
        if self.link.stream_kind == StreamKind::Control {
            self.link.reliability.on_message(self.link.node, piece.is_unreliable);
        }
        if let Some(clock) = &piece.clock
            && let Some(seen) = self.readings.take(clock, now)
        {
            self.link.record_clocks(seen);
        }
        if let Some(pending) = self.pending.get(&piece.request) {
            pending.state.progress.set(now);
        }
        if piece.body.is_empty() && !piece.last {
            // This is only the receipt for a piece of a request.
            return Ok(());
        }
        if let Arrived::Whole { request, body } = self.incoming.take(piece)? {
            self.answered = true;
            if let Some(pending) = self.pending.remove(&request) {
                let _ = pending.reply.send(Ok(body));
            }
        }
        Ok(())
    }

    /// Schedules the next check after half the deadline, so that a silent peer is noticed soon
    /// after the deadline.
    fn check_after(&mut self, now: Duration) {
        self.check_at = now + self.link.deadline / 2;
    }

    /// Drops calls for which no caller waits. Fails if the peer has been silent for the
    /// deadline of a call: the connection may be dead, and would lose all further calls.
    fn check(&mut self) -> Result<(), StreamEnd> {
        let now = self.link.clock.monotonic();
        self.check_after(now);
        let silent = self.unanswered_since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
        if silent >= self.link.deadline {
            return Err(StreamEnd::Silent { node: self.link.node, silent });
        }
        self.pending.retain(|_, pending| !pending.reply.is_closed());
        // Dropping a call has released its share of the link's queue, so its unsent data must be dropped too.
        self.outgoing.drop_unwanted(|request| self.pending.contains_key(&request));
        Ok(())
    }
}
