//! Stream through a relay: faults apply to whole requests, and replies go back.
//!
//! ```text
//!   pieces of a request ─▶ delivery ─┬▶ on the same stream, once or twice
//!                                    ├▶ late, on a stream of its own
//!                                    └▶ nowhere
//! ```
//!
//! A request without a delay is passed on piece by piece; a delayed one waits until it is complete.
//! A copy has a request id of the relay's own, since ids are not reused on a stream, and its reply
//! is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::peer::{Frame, Introduction, Piece, frame};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::late::{DelayedRequest, DelayedStream};
use super::message_faults::Delivery;
use super::upstream::{Disconnected, PeerStream, RelayService};

/// The relay's own request ids begin here; peers count from 1.
pub(super) const OWN_IDS: u64 = 1 << 63;

/// Requests of one stream, on their way to the node.
pub(super) struct RelayedStream {
    relay: RelayService,
    stream: PeerStream,
    requests: mpsc::Sender<Frame>,
    /// Destination of replies to delayed requests, while the peer's stream is open.
    outbound: mpsc::WeakSender<Result<Frame, Status>>,
    introduction: Option<Introduction>,
    /// Requests that are not complete yet.
    unfinished: BTreeMap<u64, Unfinished>,
    unanswered: Unanswered,
    next_own: u64,
    late: Option<DelayedStream>,
}

struct Unfinished {
    delivery: Delivery,
    /// Pieces that have arrived, if they are needed again.
    pieces: Vec<Piece>,
}

/// Requests whose replies are lost.
type Unanswered = Arc<Mutex<BTreeSet<u64>>>;

impl RelayedStream {
    pub(super) fn new(
        relay: RelayService,
        stream: PeerStream,
        requests: mpsc::Sender<Frame>,
        outbound: mpsc::Sender<Result<Frame, Status>>,
    ) -> Self {
        Self {
            relay,
            stream,
            requests,
            outbound: outbound.downgrade(),
            introduction: None,
            unfinished: BTreeMap::new(),
            unanswered: Unanswered::default(),
            next_own: OWN_IDS,
            late: None,
        }
    }

    /// Carries requests one way and replies the other, until either ends.
    pub(super) async fn carry(
        mut self,
        mut inbound: Streaming<Frame>,
        replies: Streaming<Frame>,
        outbound: mpsc::Sender<Result<Frame, Status>>,
    ) {
        let unanswered = Arc::clone(&self.unanswered);
        let requests = async {
            while let Ok(Some(frame)) = inbound.message().await {
                if self.frame(frame).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = answer(replies, outbound, unanswered) => {}
            () = requests => {}
        }
    }

    async fn frame(&mut self, frame: Frame) -> Result<(), Disconnected> {
        match frame.kind {
            Some(frame::Kind::Piece(piece)) => self.piece(piece).await,
            kind => {
                if let Some(frame::Kind::Introduction(from)) = &kind {
                    self.introduction = Some(from.clone());
                }
                self.requests.send(Frame { kind }).await.map_err(|_| Disconnected)
            }
        }
    }

    async fn piece(&mut self, piece: Piece) -> Result<(), Disconnected> {
        let request = piece.request;
        let last = piece.last;
        let abandoned = piece.abandoned;
        let relay = &self.relay;
        let begin = || Unfinished { delivery: relay.message_faults.request(), pieces: Vec::new() };
        let message = self.unfinished.entry(request).or_insert_with(begin);
        let delivery = message.delivery;
        if matches!(delivery, Delivery::Twice | Delivery::Again(_) | Delivery::Late(_)) {
            message.pieces.push(piece.clone());
        }
        if delivery == Delivery::Unanswered {
            self.unanswered.lock().insert(request);
        }
        if !matches!(delivery, Delivery::Late(_) | Delivery::Lost) {
            self.send(piece).await?;
        }
        if !last && !abandoned {
            return Ok(());
        }
        let pieces = self.unfinished.remove(&request).map(|message| message.pieces).unwrap_or_default();
        match delivery {
            _ if abandoned => Ok(()),
            Delivery::Twice => self.send_copy(pieces).await,
            Delivery::Again(wait) => {
                self.send_late(wait, pieces, None);
                Ok(())
            }
            Delivery::Late(wait) => {
                self.send_late(wait, pieces, Some(request));
                Ok(())
            }
            Delivery::Arrives | Delivery::Lost | Delivery::Unanswered => Ok(()),
        }
    }

    async fn send(&self, piece: Piece) -> Result<(), Disconnected> {
        self.requests.send(Frame { kind: Some(frame::Kind::Piece(piece)) }).await.map_err(|_| Disconnected)
    }

    async fn send_copy(&mut self, pieces: Vec<Piece>) -> Result<(), Disconnected> {
        let request = self.next_own;
        self.next_own += 1;
        for piece in pieces {
            self.send(Piece { request, ..piece }).await?;
        }
        Ok(())
    }

    /// Sends a request later. Its reply answers the peer's request `answers`.
    fn send_late(&mut self, wait: Duration, pieces: Vec<Piece>, answers: Option<u64>) {
        // No request comes before the introduction of a stream.
        let Some(introduction) = &self.introduction else { return };
        let relay = &self.relay;
        let stream = self.stream;
        let outbound = &self.outbound;
        let late =
            self.late.get_or_insert_with(|| DelayedStream::open(relay, stream, introduction.clone(), outbound.clone()));
        late.send(DelayedRequest { due: self.relay.environment.clock.monotonic() + wait, pieces, answers });
    }
}

/// Carries replies back until there are no more.
async fn answer(mut replies: Streaming<Frame>, outbound: mpsc::Sender<Result<Frame, Status>>, unanswered: Unanswered) {
    loop {
        let reply = match replies.message().await {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => return,
            Err(status) => Err(status),
        };
        let failed = reply.is_err();
        let lost = matches!(&reply, Ok(Frame { kind: Some(frame::Kind::Piece(piece)) }) if is_lost(piece, &unanswered));
        if !lost && outbound.send(reply).await.is_err() || failed {
            return;
        }
    }
}

fn is_lost(piece: &Piece, unanswered: &Unanswered) -> bool {
    let mut unanswered = unanswered.lock();
    let lost = piece.request >= OWN_IDS || unanswered.contains(&piece.request);
    if piece.last {
        unanswered.remove(&piece.request);
    }
    lost
}
