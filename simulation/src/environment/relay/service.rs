//! Service between nodes, as a relay offers it: each call is forwarded to the node.

use std::future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::peers_server::Peers;
use quipu_formats::peer::{
    AdministerQueuesReply, AdministerQueuesRequest, CompareReply, CompareRequest, ConfirmDownReply, ConfirmDownRequest,
    ConfirmStoreReply, ConfirmStoreRequest, FetchChunkReply, FetchChunkRequest, FetchReply, FetchRequest,
    ForwardPageReply, ForwardPageRequest, Frame, HandOverReply, HandOverRequest, HelloReply, HelloRequest, JoinReply,
    JoinRequest, LocateReply, LocateRequest, ProposeReply, ProposeRequest, RelayMessage, SecureChunksReply,
    SecureChunksRequest, StatusReply, StatusRequest, StoreDeadLettersReply, StoreDeadLettersRequest, TransactReply,
    TransactRequest,
};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::message_faults::Delivery;
use super::stream::RelayedStream;
use super::upstream::{PeerStream, QUEUE, RelayService};

/// States if a call may be repeated although it was answered. A node repeats the proposal of a
/// command only if it knows no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeatable {
    Yes,
    No,
}

type Frames = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

impl RelayService {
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
        call: fn(PeersClient, Q) -> F,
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

/// Relays the streams, and each listed call.
macro_rules! relay {
    ($($call:ident($request:ty) -> $reply:ty, repeatable: $repeatable:ident;)*) => {
        impl Peers for RelayService {
            type ControlStream = Frames;
            type DataStream = Frames;
            type RelayStream = Streaming<RelayMessage>;

            $(async fn $call(&self, request: Request<$request>) -> Result<Response<$reply>, Status> {
                let call = |mut node: PeersClient, request| async move { node.$call(request).await };
                self.call(request.into_inner(), Repeatable::$repeatable, call).await
            })*

            async fn control(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
                self.stream(PeerStream::Control, request.into_inner()).await
            }

            async fn data(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frames>, Status> {
                self.stream(PeerStream::Data, request.into_inner()).await
            }

            /// These are the bytes of another connection, whose messages pass the relay of its own target.
            async fn relay(&self, request: Request<Streaming<RelayMessage>>) -> Result<Response<Self::RelayStream>, Status> {
                let messages = request.into_inner().filter_map(|message| future::ready(message.ok()));
                self.node.clone().relay(messages).await
            }
        }
    };
}

relay! {
    hello(HelloRequest) -> HelloReply, repeatable: Yes;
    join(JoinRequest) -> JoinReply, repeatable: Yes;
    propose(ProposeRequest) -> ProposeReply, repeatable: No;
    status(StatusRequest) -> StatusReply, repeatable: Yes;
    fetch(FetchRequest) -> FetchReply, repeatable: Yes;
    confirm_down(ConfirmDownRequest) -> ConfirmDownReply, repeatable: Yes;
    compare(CompareRequest) -> CompareReply, repeatable: Yes;
    store_dead_letters(StoreDeadLettersRequest) -> StoreDeadLettersReply, repeatable: Yes;
    administer_queues(AdministerQueuesRequest) -> AdministerQueuesReply, repeatable: Yes;
    transact(TransactRequest) -> TransactReply, repeatable: Yes;
    locate(LocateRequest) -> LocateReply, repeatable: Yes;
    hand_over(HandOverRequest) -> HandOverReply, repeatable: Yes;
    fetch_chunk(FetchChunkRequest) -> FetchChunkReply, repeatable: Yes;
    secure_chunks(SecureChunksRequest) -> SecureChunksReply, repeatable: Yes;
    confirm_store(ConfirmStoreRequest) -> ConfirmStoreReply, repeatable: Yes;
    forward_page(ForwardPageRequest) -> ForwardPageReply, repeatable: No;
}
