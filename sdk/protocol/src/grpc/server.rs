//! The calls of a generated server.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::http;
use tonic::codegen::tokio_stream::Stream;
use tonic::server::Grpc;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::client::Answer;
use super::codec::{AnyMessage, Outgoing, StreamOf, decode_request, outgoing};

/// The pending HTTP response to a call. A failed call has a response too.
pub type HttpAnswer = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// The method of a service `T` that answers a request `Q` with `R`.
type Method<T, Q, R> = for<'a> fn(&'a T, Request<Q>) -> Answer<'a, R>;

/// Answers the bytes of a message.
type Handler = Box<dyn Fn(Request<Bytes>) -> Answer<'static, Outgoing> + Send>;

/// A call that has arrived, and is yet to be decoded.
#[derive(Debug)]
pub struct Exchange {
    /// Its HTTP request.
    pub request: http::Request<Body>,
    /// Size limit of a received message, in bytes; `None` for tonic's default of 4 MiB.
    pub max_message_bytes: Option<usize>,
}

impl Exchange {
    /// Answers one message with one.
    pub fn unary<T, Q, R>(self, service: Arc<T>, method: Method<T, Q, R>) -> HttpAnswer
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        let uri = self.request.uri().clone();
        self.answer_bytes(Box::new(move |request| {
            let service = Arc::clone(&service);
            let request = decoded(&uri, request);
            Box::pin(async move {
                let response = method(&service, request?).await?;
                Ok(response.map(outgoing))
            })
        }))
    }

    /// Answers one message with a stream.
    pub fn server_streaming<T, Q, R, S>(self, service: Arc<T>, method: Method<T, Q, S>) -> HttpAnswer
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let uri = self.request.uri().clone();
        let handler = service_fn(move |request| {
            let service = Arc::clone(&service);
            let request = decoded(&uri, request);
            async move { method(&service, request?).await }
        });
        let mut grpc = self.grpc(StreamOf::<R>(PhantomData));
        Box::pin(async move { Ok(grpc.server_streaming(handler, self.request).await) })
    }

    /// Answers a stream with a stream.
    pub fn streaming<T, Q, R, S>(self, service: Arc<T>, method: Method<T, Streaming<Q>, S>) -> HttpAnswer
    where
        T: Send + Sync + 'static,
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let handler = service_fn(move |request| {
            let service = Arc::clone(&service);
            async move { method(&service, request).await }
        });
        let mut grpc = self.grpc(ProstCodec::<R, Q>::default());
        Box::pin(async move { Ok(grpc.streaming(handler, self.request).await) })
    }

    /// Answers that the service has no such call.
    pub fn unimplemented(self) -> HttpAnswer {
        Box::pin(async { Ok(Status::unimplemented("").into_http()) })
    }

    /// The part of a unary call that is compiled only once.
    fn answer_bytes(self, handler: Handler) -> HttpAnswer {
        let mut grpc = self.grpc(AnyMessage);
        Box::pin(async move { Ok(grpc.unary(service_fn(handler), self.request).await) })
    }

    fn grpc<C: Codec>(&self, codec: C) -> Grpc<C> {
        let grpc = Grpc::new(codec);
        match self.max_message_bytes {
            Some(limit) => grpc.max_decoding_message_size(limit),
            None => grpc,
        }
    }
}

/// Decodes the message in a request to `uri`.
fn decoded<Q: Message + Default>(uri: &http::Uri, request: Request<Bytes>) -> Result<Request<Q>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, decode_request(uri.path(), &bytes)?))
}
