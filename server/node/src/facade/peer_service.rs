//! gRPC service for the node's peers.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use quipu_formats::peer::peers_server::Peers as PeersRpc;
use quipu_formats::peer::{
    self, AdministerQueuesReply, AdministerQueuesRequest, CompareReply, CompareRequest, ConfirmDownReply,
    ConfirmDownRequest, ConfirmStoreReply, ConfirmStoreRequest, FetchChunkReply, FetchChunkRequest, FetchReply,
    FetchRequest, Fetched, ForwardPageReply, ForwardPageRequest, Frame, HandOverReply, HandOverRequest, HelloReply,
    HelloRequest, JoinReply, JoinRequest, LocateReply, LocateRequest, ProposeReply, ProposeRequest, RelayMessage,
    SecureChunksReply, SecureChunksRequest, StatusReply, StatusRequest, StoreDeadLettersReply, StoreDeadLettersRequest,
    TransactReply, TransactRequest, fetch_reply, join_reply, propose_reply, refusal as refused, status_reply,
};
use quipu_protocol::transport::CertifiedNode;
use quipu_protocol::{Index, LogId, NodeId, ReplicaId};
use quipu_raft::peers::bounds::OPEN_TIMEOUT;
use quipu_raft::peers::{Peers, StreamKind, bundles, refusal, stream};
use quipu_storage::journal::ReplicaKey;
use tonic::{Request, Response, Status, Streaming};

use super::Components;
use crate::bootstrap;
use crate::chunks::ChunkError;

/// The service that a node's peers call.
#[derive(Clone)]
pub struct PeersService {
    parts: Arc<Components>,
}

type Frames = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

impl PeersService {
    pub(super) fn new(parts: Arc<Components>) -> Self {
        Self { parts }
    }

    fn peers(&self) -> &Arc<Peers> {
        self.parts.context.peers()
    }

    /// Starts the task that serves a peer's stream, and returns the frames that go back to the peer.
    fn stream(&self, stream_kind: StreamKind, request: Request<Streaming<Frame>>) -> Response<Frames> {
        let certified = certified_node(&request);
        let inbound = request.into_inner();
        let (outbound, frames) = bundles::channel();
        let inbound_stream = stream::serve(Arc::clone(self.peers()), stream_kind, certified, inbound, outbound);
        // Ends with the stream: when the peer closes it or opens another one, or when this
        // node's server stops.
        self.peers().environment().tasks.spawn("peer-stream", Box::pin(inbound_stream)).detach();
        Response::new(Box::pin(frames.map(Ok)))
    }

    /// Checks the sender and the recipient of a unary call.
    fn admit(&self, from: Option<&peer::Introduction>, to: u64) -> Result<(), peer::Refusal> {
        let malformed = |message: String| refusal(refused::Reason::Malformed, message);
        let from = from.ok_or_else(|| malformed("the call has no introduction".to_owned()))?;
        if NodeId::new(to) != self.peers().node() {
            return Err(malformed(format!("this is node {}, not node {to}", self.peers().node())));
        }
        self.peers().admit(from).map(drop)
    }
}

/// The node in the caller's certificate; `None` without TLS.
fn certified_node<T>(request: &Request<T>) -> Option<CertifiedNode> {
    request.extensions().get::<CertifiedNode>().copied()
}

/// Returns the message of a unary call. Fails if the sender that the message names differs from the caller's
/// certificate. `from` extracts the sender's introduction.
fn authenticate<T>(request: Request<T>, from: fn(&T) -> &Option<peer::Introduction>) -> Result<T, Status> {
    let anonymous = peer::Introduction::default();
    let from = from(request.get_ref()).as_ref();
    if let Err(refusal) = stream::check_certificate(certified_node(&request), from.unwrap_or(&anonymous)) {
        tracing::warn!(reason = %refusal.message, "peer refused");
        return Err(Status::permission_denied(refusal.message));
    }
    Ok(request.into_inner())
}

impl PeersRpc for PeersService {
    type ControlStream = Frames;
    type DataStream = Frames;
    type RelayStream = Pin<Box<dyn Stream<Item = Result<RelayMessage, Status>> + Send>>;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let from = authenticate(request, |message| &message.from)?.from.unwrap_or_default();
        bootstrap::check_caller(&self.parts.context, &from).await;
        let refusal = self.peers().check_member(&from).err();
        Ok(Response::new(HelloReply { from: Some(self.peers().me()), refusal }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let outcome = match authenticate(request, |message| &message.from)?.from {
            Some(from) => self.parts.topology.members.add_node(from).await,
            None => Err(refusal(refused::Reason::Malformed, "the call has no introduction")),
        };
        let outcome = match outcome {
            Ok(joined) => join_reply::Outcome::Joined(joined),
            Err(refusal) => join_reply::Outcome::Refusal(refusal),
        };
        Ok(Response::new(JoinReply { outcome: Some(outcome) }))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        let certified = certified_node(&request);
        let request = authenticate(request, |message| &message.from)?;
        let outcome = match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => {
                let from = request.from.map_or(0, |from| from.node);
                self.parts.topology.members.propose_for_peer(NodeId::new(from), certified, request.command).await
            }
            Err(refusal) => propose_reply::Outcome::Refusal(refusal),
        };
        Ok(Response::new(ProposeReply { outcome: Some(outcome) }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        let outcome = match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => status_reply::Outcome::Report(self.parts.reports.answer(&request).await),
            Err(refusal) => status_reply::Outcome::Refusal(refusal),
        };
        Ok(Response::new(StatusReply { outcome: Some(outcome) }))
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<FetchReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        let range = Index::new(request.first)..Index::new(request.end);
        let outcome = match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => match self.parts.topology.repair.entries_for_peer(LogId::new(request.group), range).await {
                Ok(entries) => fetch_reply::Outcome::Fetched(Fetched { entries }),
                Err(error) => fetch_reply::Outcome::Refusal(refusal(refused::Reason::NotNow, error.to_string())),
            },
            Err(refusal) => fetch_reply::Outcome::Refusal(refusal),
        };
        Ok(Response::new(FetchReply { outcome: Some(outcome) }))
    }

    async fn confirm_down(&self, request: Request<ConfirmDownRequest>) -> Result<Response<ConfirmDownReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        let confirmed = async {
            self.admit(request.from.as_ref(), request.to)?;
            self.parts.leadership.confirm_down(NodeId::new(request.node), &request.groups).await
        };
        Ok(Response::new(match confirmed.await {
            Ok(replicas) => ConfirmDownReply { replicas, refusal: None },
            Err(refusal) => ConfirmDownReply { replicas: Vec::new(), refusal: Some(refusal) },
        }))
    }

    async fn compare(&self, request: Request<CompareRequest>) -> Result<Response<CompareReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        let compared = match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => {
                self.peers().resume_links(NodeId::new(request.from.map_or(0, |from| from.node)));
                self.parts.replicas.comparisons().compare_for_peer(&request.replicas)
            }
            Err(refusal) => Err(refusal),
        };
        Ok(Response::new(match compared {
            Ok(reply) => reply,
            Err(refusal) => CompareReply { refusal: Some(refusal), ..CompareReply::default() },
        }))
    }

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        Ok(Response::new(match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => LocateReply { replicas: self.parts.leaders.answer(&request).await, refusal: None },
            Err(refusal) => LocateReply { replicas: Vec::new(), refusal: Some(refusal) },
        }))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Result<Response<HandOverReply>, Status> {
        let HandOverRequest { from, to, group, leader } = authenticate(request, |message| &message.from)?;
        if let Err(refusal) = self.admit(from.as_ref(), to) {
            return Ok(Response::new(HandOverReply { leads: false, refusal: Some(refusal) }));
        }
        let leads = Box::pin(self.parts.topology.placement.hand_over(LogId::new(group), NodeId::new(leader))).await;
        Ok(Response::new(HandOverReply { leads, refusal: None }))
    }

    async fn transact(&self, request: Request<TransactRequest>) -> Result<Response<TransactReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        Ok(Response::new(match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => self.parts.couriers.transactions.answer(request).await,
            Err(refusal) => TransactReply { refusal: Some(refusal), ..TransactReply::default() },
        }))
    }

    async fn store_dead_letters(
        &self,
        request: Request<StoreDeadLettersRequest>,
    ) -> Result<Response<StoreDeadLettersReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        Ok(Response::new(match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => self.parts.couriers.dead_letters.answer(request).await,
            Err(refusal) => StoreDeadLettersReply { refusal: Some(refusal), ..StoreDeadLettersReply::default() },
        }))
    }

    async fn administer_queues(
        &self,
        request: Request<AdministerQueuesRequest>,
    ) -> Result<Response<AdministerQueuesReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        Ok(Response::new(match self.admit(request.from.as_ref(), request.to) {
            Ok(()) => self.parts.queue_tasks().answer(request).await,
            Err(refusal) => AdministerQueuesReply { refusal: Some(refusal), outcomes: Vec::new() },
        }))
    }

    async fn fetch_chunk(&self, request: Request<FetchChunkRequest>) -> Result<Response<FetchChunkReply>, Status> {
        let request = authenticate(request, |message| &message.from)?;
        let fetched = async {
            self.admit(request.from.as_ref(), request.to)?;
            Ok(self.parts.chunk_replication.chunk_for_peer(LogId::new(request.group), &request.hash).await?)
        };
        let context = &self.parts.context;
        let is_busy = context.peers().copy_pace().is_busy(context.clock().monotonic());
        Ok(Response::new(match fetched.await {
            Ok(data) => FetchChunkReply { data: data.unwrap_or_default(), refusal: None, is_busy },
            Err(refusal) => FetchChunkReply { refusal: Some(refusal), ..FetchChunkReply::default() },
        }))
    }

    async fn secure_chunks(
        &self,
        request: Request<SecureChunksRequest>,
    ) -> Result<Response<SecureChunksReply>, Status> {
        let SecureChunksRequest { from, to, group, replica, chunks } = authenticate(request, |message| &message.from)?;
        let secured = async {
            self.admit(from.as_ref(), to)?;
            let key = ReplicaKey { group: LogId::new(group), replica: ReplicaId::new(replica) };
            let leader = from.as_ref().map(|from| NodeId::new(from.node));
            let chunks = chunks.ok_or_else(|| refusal(refused::Reason::Malformed, "the call names no chunks"))?;
            match self.parts.chunk_replication.secure_chunks(key, &chunks, leader).await {
                Err(ChunkError::NoSpace(low)) => Ok((false, Some(quipu_raft::peers::convert::send_low_space(low)))),
                secured => Ok((secured?, None)),
            }
        };
        Ok(Response::new(match secured.await {
            Ok((is_complete, low_space)) => SecureChunksReply { is_complete, low_space, refusal: None },
            Err(refusal) => SecureChunksReply { is_complete: false, low_space: None, refusal: Some(refusal) },
        }))
    }

    async fn confirm_store(
        &self,
        request: Request<ConfirmStoreRequest>,
    ) -> Result<Response<ConfirmStoreReply>, Status> {
        let ConfirmStoreRequest { from, to, claim } = authenticate(request, |message| &message.from)?;
        let confirmed = async {
            self.admit(from.as_ref(), to)?;
            let checked = Box::pin(self.parts.tiers().check_claim(&claim.unwrap_or_default())).await;
            checked.map_err(|error| refusal(refused::Reason::NotNow, error.to_string()))
        };
        Ok(Response::new(ConfirmStoreReply { refusal: confirmed.await.err() }))
    }

    async fn forward_page(&self, request: Request<ForwardPageRequest>) -> Result<Response<ForwardPageReply>, Status> {
        let ForwardPageRequest { from, to, request } = authenticate(request, |message| &message.from)?;
        let answered = async {
            self.admit(from.as_ref(), to)?;
            let without_console = || refusal(refused::Reason::NotNow, "this node serves no console");
            let handler = self.parts.page_handler.get().ok_or_else(without_console)?;
            Ok(handler(request.unwrap_or_default()).await)
        };
        Ok(Response::new(match answered.await {
            Ok(response) => ForwardPageReply { response: Some(response), refusal: None },
            Err(refusal) => ForwardPageReply { response: None, refusal: Some(refusal) },
        }))
    }

    async fn control(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
        Ok(self.stream(StreamKind::Control, request))
    }

    async fn data(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
        Ok(self.stream(StreamKind::Data, request))
    }

    async fn relay(&self, request: Request<Streaming<RelayMessage>>) -> Result<Response<Self::RelayStream>, Status> {
        let (metadata, extensions, mut inbound) = request.into_parts();
        let opening = self.parts.context.clock().timeout(OPEN_TIMEOUT, inbound.message()).await;
        let opening = opening.map_err(|_| Status::deadline_exceeded("the call has no first message"))??;
        let opening = Request::from_parts(metadata, extensions, opening.unwrap_or_default());
        let opening = authenticate(opening, |message| &message.from)?;
        let admitted = self.admit(opening.from.as_ref(), opening.to);
        let messages = self.peers().relay(admitted, &opening, inbound).await;
        Ok(Response::new(Box::pin(messages.map(Ok))))
    }
}
