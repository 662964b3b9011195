//! Serves one stream of a peer: requests arrive, and local replicas answer.
//!
//! ```text
//!   introduction ─▶ admitted? ─▶ pieces ─▶ request ─┬▶ append: its stream's lane,
//!        │ no                                       │  in order, pipelined
//!        ▼                                          └▶ anything else: by itself
//!     refusal, end                                       │
//!                 replies, in pieces ◀───────────────────┘
//! ```
//!
//! Stops reading while too many requests are in progress, so that the sender waits.

mod lanes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use quipu_formats::peer::{self, Frame, Piece, Refusal, Reply, Request, frame, refusal as refused, reply, request};
use quipu_protocol::NodeId;
use quipu_protocol::transport::CertifiedNode;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::mpsc;
use tonic::Streaming;

use self::lanes::{AppendLane, LaneEvent};
use super::load::{Load, ServedStream};
use super::requests::{Address, LaneKey};
use crate::peers::bounds::{MAX_HANDLED, MAX_HANDLED_BYTES, MAX_LANES, OPEN_TIMEOUT, PIECE_BYTES};
use crate::peers::framing::buffers::Buffers;
use crate::peers::framing::pieces::{Arrived, Flow, Incoming, Outgoing};
use crate::peers::framing::readings::Readings;
use crate::peers::framing::{StreamKind, bundles, convert};
use crate::peers::heartbeats::HeartbeatReceiver;
use crate::peers::stream_end::StreamEnd;
use crate::peers::{DiskReports, Peers, refusal};

/// Serves one stream until it ends, or until this node ends all of them. With TLS, `certified` is the
/// node in the peer's certificate.
pub async fn serve(
    peers: Arc<Peers>,
    stream_kind: StreamKind,
    certified: Option<CertifiedNode>,
    inbound: Streaming<Frame>,
    outbound: bundles::Sender,
) {
    let mut is_closed = peers.is_closed.subscribe();
    tokio::select! {
        biased;
        _ = is_closed.wait_for(|is_closed| *is_closed) => {}
        () = serve_stream(peers, stream_kind, certified, inbound, outbound) => {}
    }
}

async fn serve_stream(
    peers: Arc<Peers>,
    stream_kind: StreamKind,
    certified: Option<CertifiedNode>,
    mut inbound: Streaming<Frame>,
    outbound: bundles::Sender,
) {
    let admitted = match peers.environment().clock.timeout(OPEN_TIMEOUT, inbound.message()).await {
        Ok(Ok(Some(Frame { kind: Some(frame::Kind::Introduction(from)) }))) => {
            admit(&peers, certified, &from).map(|reports| (from.node, reports))
        }
        // The peer did not introduce itself, so it expects no answer.
        Ok(Err(_) | Ok(None)) | Err(_) => return,
        Ok(Ok(Some(_))) => Err(refusal(refused::Reason::Malformed, "a stream has to begin with an introduction")),
    };
    let first = match &admitted {
        Ok(_) => frame::Kind::Introduction(peers.me()),
        Err(refusal) => frame::Kind::Refusal(refusal.clone()),
    };
    if outbound.send(bundles::single(first)).await.is_err() {
        return;
    }
    match admitted {
        Ok((node, reports)) => {
            let (mut served, replicas_gone) = ServedStream::begin(&peers.served, NodeId::new(node), stream_kind);
            let connection = Connection { inbound, outbound, reports, replicas_gone };
            let served_stream =
                InboundStream::new(Arc::clone(&peers), NodeId::new(node), stream_kind, &served, connection);
            let why = tokio::select! {
                biased;
                () = served.replaced() => StreamEnd::Replaced,
                why = served_stream.run() => why,
            };
            tracing::debug!(node, %why, "stream of peer ended");
            drop(served);
            peers.on_stream_end(NodeId::new(node));
        }
        // The node reports by itself why it has no cluster, and its peers call again all the time.
        Err(refusal) if refusal.reason() == refused::Reason::NoCluster => {
            tracing::debug!(reason = %refusal.message, "peer refused");
        }
        Err(refusal) => tracing::warn!(reason = %refusal.message, "peer refused"),
    }
}

/// Checks the certificate, the cluster, the build and the disk of a peer.
fn admit(peers: &Peers, certified: Option<CertifiedNode>, from: &peer::Introduction) -> Result<DiskReports, Refusal> {
    check_certificate(certified, from)?;
    peers.admit(from)
}

/// Checks that a peer introduces itself as the node in its certificate.
pub fn check_certificate(certified: Option<CertifiedNode>, from: &peer::Introduction) -> Result<(), Refusal> {
    match certified {
        Some(node) if !node.covers(NodeId::new(from.node)) => {
            let message = format!("the certificate of node {node} cannot act as node {}", from.node);
            Err(refusal(refused::Reason::Malformed, message))
        }
        _ => Ok(()),
    }
}

/// Channels of an admitted stream.
struct Connection {
    inbound: Streaming<Frame>,
    outbound: bundles::Sender,
    reports: DiskReports,
    /// Local replicas that were removed since the stream was admitted.
    replicas_gone: mpsc::UnboundedReceiver<ReplicaKey>,
}

/// One admitted stream.
struct InboundStream {
    peers: Arc<Peers>,
    node: NodeId,
    stream_kind: StreamKind,
    load: Arc<Load>,
    inbound: Streaming<Frame>,
    outbound: bundles::Sender,
    reports: DiskReports,
    replicas_gone: mpsc::UnboundedReceiver<ReplicaKey>,
    readings: Readings,
    heartbeats: HeartbeatReceiver,
    incoming: Incoming,
    outgoing: Outgoing,
    /// Requests for which a receipt has to be sent. A receipt is an empty piece, which shows the sender of a large
    /// request that it makes progress.
    receipts: Vec<u64>,
    handled: Handled,
    handlers: FuturesUnordered<BoxFuture<'static, Answered>>,
    /// Lanes by their number.
    lanes: BTreeMap<u64, AppendLane>,
    /// Newest lane of each pair of replicas.
    current_lanes: BTreeMap<LaneKey, u64>,
    last_lane: u64,
    lane_events: SelectAll<BoxStream<'static, LaneEvent>>,
}

/// Requests in progress.
#[derive(Default)]
struct Handled {
    /// Size of each request in bytes, by its id.
    sizes: BTreeMap<u64, usize>,
    bytes: usize,
}

struct Answered {
    request: u64,
    kind: reply::Kind,
}

impl InboundStream {
    fn new(
        peers: Arc<Peers>,
        node: NodeId,
        stream_kind: StreamKind,
        served: &ServedStream,
        connection: Connection,
    ) -> Self {
        let Connection { inbound, outbound, reports, replicas_gone } = connection;
        Self {
            peers,
            node,
            stream_kind,
            load: Arc::clone(&served.load),
            inbound,
            outbound,
            reports,
            replicas_gone,
            readings: Readings::default(),
            heartbeats: HeartbeatReceiver::default(),
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
            receipts: Vec::new(),
            handled: Handled::default(),
            handlers: FuturesUnordered::new(),
            lanes: BTreeMap::new(),
            current_lanes: BTreeMap::new(),
            last_lane: 0,
            lane_events: SelectAll::new(),
        }
    }

    /// Serves until the stream ends, and returns the reason.
    async fn run(mut self) -> StreamEnd {
        loop {
            if let Err(why) = self.step().await {
                return why;
            }
            self.report_load();
        }
    }

    /// Waits for one event and handles it. Sending comes first and reading last, so that finished work leaves
    /// before new work is accepted.
    async fn step(&mut self) -> Result<(), StreamEnd> {
        let sending = !self.outgoing.is_empty() || !self.receipts.is_empty();
        tokio::select! {
            biased;
            permit = self.outbound.clone().reserve_owned(), if sending => {
                let permit = permit.map_err(|_| StreamEnd::PeerIsGone)?;
                crate::runtime::gather().await;
                self.take_answers();
                permit.send(bundles::collect(|| self.next_piece()));
            }
            Some(answered) = self.handlers.next() => self.answer(answered),
            Some(event) = self.lane_events.next() => self.handle_lane_event(event),
            Some(key) = self.replicas_gone.recv() => self.forget_replica(key),
            frame = self.inbound.message(), if self.has_room() => {
                let frame = frame?.ok_or(StreamEnd::EndedByPeer)?;
                self.receive(frame)?;
            }
        }
        Ok(())
    }

    /// Queues the answers that are ready.
    fn take_answers(&mut self) {
        while let Some(Some(answered)) = self.handlers.next().now_or_never() {
            self.answer(answered);
        }
        while let Some(Some(event)) = self.lane_events.next().now_or_never() {
            self.handle_lane_event(event);
        }
    }

    fn next_piece(&mut self) -> Option<Piece> {
        let mut piece = match self.receipts.pop() {
            Some(request) => Piece { request, ..Piece::default() },
            None => self.outgoing.next(|_| true)?,
        };
        piece.journal_commit = self.peers.journal.get();
        if self.stream_kind == StreamKind::Control {
            let clock = &self.peers.environment().clock;
            let now = clock.monotonic();
            piece.clock = self.readings.next(now, clock.wall(), || self.peers.clock().readings(now));
            piece.is_unreliable = self.peers.reliability().is_self_unreliable();
        }
        Some(piece)
    }

    fn report_load(&self) {
        let (unfinished, unfinished_bytes) = self.incoming.unfinished();
        self.load.handled.set(self.handled.sizes.len());
        self.load.handled_bytes.set(self.handled.bytes);
        self.load.unfinished.set(unfinished);
        self.load.unfinished_bytes.set(unfinished_bytes);
        self.load.replies.set(self.outgoing.len());
        self.load.receipts.set(self.receipts.len());
        self.load.lanes.set(self.lanes.len());
    }

    /// True if the stream may be read further. If a peer does not read its answers, its
    /// requests are not read either.
    fn has_room(&self) -> bool {
        self.handled.has_room() && self.outgoing.len() < MAX_HANDLED && self.receipts.len() < MAX_HANDLED
    }

    /// Processes a frame of the peer. An error ends the stream.
    fn receive(&mut self, frame: Frame) -> Result<(), StreamEnd> {
        let piece = match frame.kind {
            Some(frame::Kind::Piece(piece)) => piece,
            Some(frame::Kind::Refusal(refusal)) => {
                self.peers.refuse_own_disk(self.node, &refusal);
                return Err(StreamEnd::Refused(refusal.message));
            }
            _ => return Err(StreamEnd::UnexpectedMessage { expected: "request" }),
        };
        let now = self.peers.environment().clock.monotonic();
        if let Err(lost) = self.reports.receive(piece.journal_commit, now) {
            self.peers.disk_lost_commits(self.node, lost);
            return Err(lost.into());
        }
        self.reports.check_start()?;
        if self.stream_kind == StreamKind::Control {
            self.peers.reliability().on_message(self.node, piece.is_unreliable);
        }
        if piece.body.len() > PIECE_BYTES {
            return Err(StreamEnd::PieceTooLarge { bytes: piece.body.len() });
        }
        if let Some(clock) = &piece.clock
            && let Some(seen) = self.readings.take(clock, now)
        {
            self.peers.record_clocks(self.node, seen);
        }
        match self.incoming.take(piece)? {
            Arrived::Part { request, needs_receipt } => {
                if needs_receipt {
                    self.receipts.push(request);
                }
            }
            Arrived::Abandoned { .. } => {}
            Arrived::Whole { request, body } => self.handle(request, body),
        }
        if self.lanes.len() >= MAX_LANES {
            return Err(StreamEnd::TooManyLanes);
        }
        Ok(())
    }

    /// Decodes a complete request, and answers it, queues it in its lane, or starts a handler for it.
    fn handle(&mut self, id: u64, body: Buffers) {
        self.handled.begin(id, body.remaining());
        let refuse = |reason, why: String| Answered { request: id, kind: reply::Kind::Refusal(refusal(reason, why)) };
        let malformed = |why: String| refuse(refused::Reason::Malformed, why);
        let request = match Request::decode(body) {
            Ok(request) => request,
            Err(error) => return self.answer(malformed(error.to_string())),
        };
        let to = Address::of(&request);
        match request.kind {
            None => self.answer(malformed("a request of an unknown kind".to_owned())),
            Some(request::Kind::NodeHeartbeat(heartbeat)) => {
                let answer = self.heartbeats.answer(&self.peers, &heartbeat);
                self.answer(Answered {
                    request: id,
                    kind: answer.map_or_else(reply::Kind::Refusal, reply::Kind::NodeHeartbeat),
                });
            }
            Some(request::Kind::Append(append)) if append.pipeline != 0 => {
                let pipeline = append.pipeline;
                match convert::receive_append(append) {
                    Ok(append) => self.enter_lane(id, to, pipeline, append),
                    Err(error) => self.answer(malformed(error.to_string())),
                }
            }
            Some(kind) => {
                let peers = Arc::clone(&self.peers);
                let handler = async move {
                    let kind = to.answer(&peers, kind).await.unwrap_or_else(reply::Kind::Refusal);
                    Answered { request: id, kind }
                };
                self.handlers.push(handler.boxed());
            }
        }
    }

    /// Queues the reply to a request, which then no longer counts as in progress.
    fn answer(&mut self, mut answered: Answered) {
        self.handled.end(answered.request);
        if let reply::Kind::Appended(appended) = &mut answered.kind {
            appended.boot = self.peers.boot;
            appended.is_busy = self.peers.copy_pace.is_busy(self.peers.environment.clock.monotonic());
        }
        let body = Reply { kind: Some(answered.kind) }.encode_to_vec();
        self.outgoing.push(Flow(answered.request), answered.request, Bytes::from(body));
    }
}

impl Handled {
    fn begin(&mut self, request: u64, bytes: usize) {
        self.bytes += bytes;
        // A request id that is used again counts for both requests.
        *self.sizes.entry(request).or_default() += bytes;
    }

    fn end(&mut self, request: u64) {
        self.bytes -= self.sizes.remove(&request).unwrap_or_default();
    }

    fn has_room(&self) -> bool {
        self.sizes.len() < MAX_HANDLED && (self.bytes < MAX_HANDLED_BYTES || self.sizes.is_empty())
    }
}
