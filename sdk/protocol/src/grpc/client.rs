//! The calls of a generated client.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{self, Service, StdError, http};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use super::codec::{AnyMessage, Outgoing, decode, outgoing};

/// The pending response to a call. Nothing is sent before it is polled.
pub type Answer<'a, M> = BoxFuture<'a, Result<Response<M>, Status>>;

type BoxedTransport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// A connection that can carry calls, such as tonic's `Channel`, with or without an interceptor.
pub trait Transport {
    /// Hides the type of the connection.
    fn into_client(self) -> Client;
}

impl<T, B> Transport for T
where
    T: Service<http::Request<Body>, Response = http::Response<B>> + Clone + Send + Sync + 'static,
    T::Error: Into<StdError>,
    T::Future: Send,
    B: codegen::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    fn into_client(self) -> Client {
        let transport = self.map_response(|response| response.map(Body::new));
        let transport = transport.map_err(|error| Status::from_error(error.into()));
        Client(Grpc::new(BoxCloneSyncService::new(transport)))
    }
}

/// A client of any service. A call is named by its path, such as `/quipu.v1.Cluster/Status`.
#[derive(Clone, Debug)]
pub struct Client(Grpc<BoxedTransport>);

impl Client {
    /// Limits the size of a received message, in bytes. Default: 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(self, limit: usize) -> Self {
        Self(self.0.max_decoding_message_size(limit))
    }

    /// Sends one message, and receives one.
    pub fn unary<Q, R>(&mut self, path: &'static str, request: Request<Q>) -> Answer<'_, R>
    where
        Q: Message + 'static,
        R: Message + Default,
    {
        let answer = self.exchange(path, request.map(outgoing));
        Box::pin(async move {
            let (metadata, bytes, extensions) = answer.await?.into_parts();
            Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
        })
    }

    /// Sends one message, and receives a stream.
    pub fn server_streaming<Q, R>(&mut self, path: &'static str, request: Request<Q>) -> Answer<'_, Streaming<R>>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        Box::pin(async move {
            self.ready().await?;
            self.0.server_streaming(request, PathAndQuery::from_static(path), ProstCodec::default()).await
        })
    }

    /// Sends a stream, and receives one.
    pub fn streaming<S, R>(&mut self, path: &'static str, request: Request<S>) -> Answer<'_, Streaming<R>>
    where
        S: Stream<Item: Message + 'static> + Send + 'static,
        R: Message + Default + 'static,
    {
        Box::pin(async move {
            self.ready().await?;
            self.0.streaming(request, PathAndQuery::from_static(path), ProstCodec::default()).await
        })
    }

    /// The part of a unary call that is compiled only once.
    fn exchange(&mut self, path: &'static str, request: Request<Outgoing>) -> Answer<'_, Bytes> {
        Box::pin(async move {
            self.ready().await?;
            self.0.unary(request, PathAndQuery::from_static(path), AnyMessage).await
        })
    }

    async fn ready(&mut self) -> Result<(), Status> {
        self.0.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.message())))
    }
}
