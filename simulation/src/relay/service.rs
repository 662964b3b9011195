//! Service between nodes, as a relay offers it: each call is forwarded to the node.

use std::future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use quipu_protocol::environment::Environment;
use quipu_protocol::peer::peers_client::PeersClient;
use quipu_protocol::peer::peers_server::Peers;
use quipu_protocol::peer::{
    CompareReply, CompareRequest, ConfirmDownReply, ConfirmDownRequest, FetchChunkReply, FetchChunkRequest, FetchReply,
    FetchRequest, Frame, HelloReply, HelloRequest, JoinReply, JoinRequest, ProposeReply, ProposeRequest,
    SecureChunksReply, SecureChunksRequest, StatusReply, StatusRequest,
};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::message_faults::{Delivery, MessageFaults};
use super::stream::RelayedStream;

/// Number of messages that wait in a relay, in either direction of a stream.
pub(super) const QUEUE: usize = 4;

/// Everything that a relay needs.
#[derive(Clone)]
pub(super) struct RelayService {
    pub(super) node: PeersClient<Channel>,
    pub(super) environment: Environment,
    pub(super) message_faults: Arc<MessageFaults>,
    /// Cancelled when either side of the connection is gone.
    pub(super) ended: CancellationToken,
}

/// One of the two streams between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerStream {
    Control,
    Data,
}

/// States if a call may be repeated although it was answered. A node repeats the proposal of a
/// command only if it knows no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeatable {
    Yes,
    No,
}

type Frames = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

impl RelayService {
    /// Opens a stream to the node.
    pub(super) async fn open(&self, stream: PeerStream) -> Result<(mpsc::Sender<Frame>, Streaming<Frame>), Status> {
        let (requests, frames) = mpsc::channel(QUEUE);
        let (mut node, frames) = (self.node.clone(), ReceiverStream::new(frames));
        let replies = match stream {
            PeerStream::Control => node.control(frames).await?,
            PeerStream::Data => node.data(frames).await?,
        };
        Ok((requests, replies.into_inner()))
    }

    async fn stream(&self, stream: PeerStream, inbound: Streaming<Frame>) -> Result<Response<Frames>, Status> {
        let (requests, replies) = self.open(stream).await?;
        let (outbound, frames) = mpsc::channel(QUEUE);
        let relayed = RelayedStream::new(self.clone(), stream, requests, outbound.clone());
        let carrying = relayed.carry(inbound, replies, outbound);
        self.environment.tasks.spawn("relayed-stream", Box::pin(carrying)).detach();
        Ok(Response::new(Box::pin(ReceiverStream::new(frames))))
    }

    /// Makes a unary call, unless a fault changes it.
    async fn call<Q, R, F>(
        &self,
        request: Q,
        repeatable: Repeatable,
        call: fn(PeersClient<Channel>, Q) -> F,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + 'static,
        R: Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let again = call(self.node.clone(), request.clone());
        let once = call(self.node.clone(), request);
        match self.message_faults.request() {
            Delivery::Twice if repeatable == Repeatable::Yes => {
                drop(self.later(Duration::ZERO, again));
                once.await
            }
            Delivery::Again(wait) if repeatable == Repeatable::Yes => {
                drop(self.later(wait, again));
                once.await
            }
            Delivery::Arrives | Delivery::Twice | Delivery::Again(_) => once.await,
            Delivery::Late(wait) => match self.later(wait, once).await {
                Ok(answer) => answer,
                Err(_) => self.silence().await,
            },
            Delivery::Lost => self.silence().await,
            Delivery::Unanswered => {
                drop(once.await);
                self.silence().await
            }
        }
    }

    /// Makes a call after `wait`, even if the caller has given up.
    fn later<R, F>(&self, wait: Duration, call: F) -> oneshot::Receiver<Result<Response<R>, Status>>
    where
        R: Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let sleep = self.environment.clock.sleep(wait);
        let late = async move {
            sleep.await;
            // The caller may have given up.
            let _ = answer.send(call.await);
        };
        self.environment.tasks.spawn("late-call", Box::pin(late)).detach();
        answered
    }

    /// Gives no answer until the connection ends.
    async fn silence<R>(&self) -> Result<R, Status> {
        self.ended.cancelled().await;
        future::ready(Err(Status::unavailable("the connection has ended"))).await
    }
}

#[tonic::async_trait]
impl Peers for RelayService {
    type ControlStream = Frames;
    type DataStream = Frames;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.hello(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.join(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.propose(request).await };
        self.call(request.into_inner(), Repeatable::No, call).await
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.status(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<FetchReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.fetch(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn confirm_down(&self, request: Request<ConfirmDownRequest>) -> Result<Response<ConfirmDownReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.confirm_down(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn compare(&self, request: Request<CompareRequest>) -> Result<Response<CompareReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.compare(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn fetch_chunk(&self, request: Request<FetchChunkRequest>) -> Result<Response<FetchChunkReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.fetch_chunk(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn secure_chunks(
        &self,
        request: Request<SecureChunksRequest>,
    ) -> Result<Response<SecureChunksReply>, Status> {
        let call = |mut node: PeersClient<_>, request| async move { node.secure_chunks(request).await };
        self.call(request.into_inner(), Repeatable::Yes, call).await
    }

    async fn control(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
        self.stream(PeerStream::Control, request.into_inner()).await
    }

    async fn data(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
        self.stream(PeerStream::Data, request.into_inner()).await
    }
}
