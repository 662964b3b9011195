//! Stream on which delayed requests reach the node.
//!
//! It is opened beside the peer's own and with the same introduction, while that is valid, and
//! outlives it. Delayed requests arrive even if the peer has given up, has connected again, or is
//! gone.

use std::collections::BTreeMap;
use std::future;
use std::time::Duration;

use quipu_formats::peer::{Frame, Introduction, Piece, frame};
use tokio::sync::mpsc;
use tonic::Status;

use super::upstream::{Disconnected, PeerStream, RelayService};

/// A delayed request.
pub(super) struct DelayedRequest {
    /// Time of its arrival.
    pub(super) due: Duration,
    /// All its pieces.
    pub(super) pieces: Vec<Piece>,
    /// Request of the peer that its reply answers; `None` for a copy.
    pub(super) answers: Option<u64>,
}

/// Entrance for delayed requests.
pub(super) struct DelayedStream {
    // Bounded by the number of requests that one fault delays.
    entrance: mpsc::UnboundedSender<DelayedRequest>,
}

impl DelayedStream {
    pub(super) fn open(
        relay: &RelayService,
        stream: PeerStream,
        introduction: Introduction,
        outbound: mpsc::WeakSender<Result<Frame, Status>>,
    ) -> Self {
        let (entrance, entered) = mpsc::unbounded_channel();
        let carrier =
            Carrier { relay: relay.clone(), outbound, waiting: BTreeMap::new(), asked: BTreeMap::new(), last: 0 };
        let carrying = async move {
            // Requests that have not arrived are lost, whatever ended the stream.
            let _: Result<(), Disconnected> = carrier.carry(stream, introduction, entered).await;
        };
        relay.environment.tasks.spawn("late-stream", Box::pin(carrying)).detach();
        Self { entrance }
    }

    pub(super) fn send(&self, late: DelayedRequest) {
        // The request is lost if the node has ended the stream.
        let _ = self.entrance.send(late);
    }
}

struct Carrier {
    relay: RelayService,
    outbound: mpsc::WeakSender<Result<Frame, Status>>,
    /// Requests by arrival time, and then in the order in which they came.
    waiting: BTreeMap<(Duration, u64), DelayedRequest>,
    /// Request of the peer that each reply answers, by its id on this stream.
    asked: BTreeMap<u64, Option<u64>>,
    last: u64,
}

impl Carrier {
    /// Runs until the node ends the stream, or no more requests can come.
    async fn carry(
        mut self,
        stream: PeerStream,
        introduction: Introduction,
        mut entered: mpsc::UnboundedReceiver<DelayedRequest>,
    ) -> Result<(), Disconnected> {
        let (requests, mut replies) = self.relay.open(stream).await.map_err(|_| Disconnected)?;
        let introduction = Frame { kind: Some(frame::Kind::Introduction(introduction)) };
        requests.send(introduction).await.map_err(|_| Disconnected)?;
        let mut open = true;
        while open || !self.waiting.is_empty() || !self.asked.is_empty() {
            let due = self.waiting.first_key_value().map(|((due, _), _)| *due);
            let clock = &self.relay.environment.clock;
            let sleep = due.map(|due| clock.sleep(due.saturating_sub(clock.monotonic())));
            let sleep = async {
                match sleep {
                    Some(sleep) => sleep.await,
                    None => future::pending().await,
                }
            };
            tokio::select! {
                biased;
                reply = replies.message() => {
                    let reply = reply.ok().flatten().ok_or(Disconnected)?;
                    if let Some(frame::Kind::Piece(piece)) = reply.kind {
                        self.answer(piece).await;
                    }
                }
                late = entered.recv(), if open => match late {
                    Some(late) => {
                        self.last += 1;
                        self.waiting.insert((late.due, self.last), late);
                    }
                    None => open = false,
                },
                () = sleep => {
                    if let Some((_, late)) = self.waiting.pop_first() {
                        self.ask(late, &requests).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn ask(&mut self, late: DelayedRequest, requests: &mpsc::Sender<Frame>) -> Result<(), Disconnected> {
        self.last += 1;
        let request = self.last;
        self.asked.insert(request, late.answers);
        for piece in late.pieces {
            let piece = Piece { request, ..piece };
            requests.send(Frame { kind: Some(frame::Kind::Piece(piece)) }).await.map_err(|_| Disconnected)?;
        }
        Ok(())
    }

    async fn answer(&mut self, piece: Piece) {
        let answers = if piece.last {
            self.asked.remove(&piece.request).flatten()
        } else {
            self.asked.get(&piece.request).copied().flatten()
        };
        let (Some(request), Some(outbound)) = (answers, self.outbound.upgrade()) else { return };
        // The peer may be gone by now.
        let _ = outbound.send(Ok(Frame { kind: Some(frame::Kind::Piece(Piece { request, ..piece })) })).await;
    }
}
