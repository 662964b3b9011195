//! The hook with which a program mounts a web console on a node's HTTP port, and by which the consoles of a cluster reach
//! each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use quipu_formats::peer::{HttpHeader, HttpRequest, HttpResponse};
use quipu_node::{PageHandler, RaftNode};
use quipu_protocol::NodeId;
use quipu_protocol::environment::BoxFuture;
use quipu_sdk::BoxError;

/// Time for the answer of another node. It is longer than the console's own limit for a page, and shorter than that of
/// an HTTP connection.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(9);

/// A web console.
pub trait Pages: Send + Sync + 'static {
    /// Answers a request that has arrived on the HTTP port. Nothing is checked before: neither its login, nor its host,
    /// nor that it is encrypted.
    fn answer(
        &self,
        request: Request<Bytes>,
        transport: Transport,
        forward: Forward,
    ) -> BoxFuture<'static, Response<Bytes>>;

    /// Answers a request that the console of another node has passed to its [`Forward`].
    fn answer_forwarded(&self, request: Request<Bytes>) -> BoxFuture<'static, Response<Bytes>>;
}

/// The way in which a request has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Without encryption. That is possible even if the node has TLS.
    Plaintext,
    /// Over the node's TLS.
    Tls,
}

/// A function that lets the console of another node answer a request. After an error, that console may have acted on it.
pub type Forward =
    Box<dyn FnOnce(NodeId, &Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, BoxError>> + Send>;

/// Returns the function with which the console of `node` forwards one request.
pub(crate) fn forward_from(node: RaftNode) -> Forward {
    Box::new(move |to, request| {
        let request = encode_request(request);
        Box::pin(async move {
            let response = node.forward_page(to, request, FORWARD_TIMEOUT).await?;
            decode_response(response)
        })
    })
}

/// Returns the function with which `pages` answer other nodes.
pub(crate) fn handler_of(pages: Arc<dyn Pages>) -> PageHandler {
    Box::new(move |request| match decode_request(request) {
        Ok(request) => {
            let answer = pages.answer_forwarded(request);
            Box::pin(async move { encode_response(answer.await) })
        }
        Err(error) => {
            let status = StatusCode::BAD_REQUEST.as_u16().into();
            let body = format!("another node has forwarded an invalid request: {error}\n").into();
            Box::pin(std::future::ready(HttpResponse { status, headers: Vec::new(), body }))
        }
    })
}

fn encode_request(request: &Request<Bytes>) -> HttpRequest {
    HttpRequest {
        method: request.method().to_string(),
        target: request.uri().to_string(),
        headers: encode_headers(request.headers()),
        body: request.body().clone(),
    }
}

fn decode_request(request: HttpRequest) -> Result<Request<Bytes>, http::Error> {
    let mut builder = Request::builder().method(request.method.as_str()).uri(request.target);
    for HttpHeader { name, value } in request.headers {
        builder = builder.header(name, &value[..]);
    }
    builder.body(request.body)
}

fn encode_response(response: Response<Bytes>) -> HttpResponse {
    let status = response.status().as_u16().into();
    let headers = encode_headers(response.headers());
    HttpResponse { status, headers, body: response.into_body() }
}

fn decode_response(response: HttpResponse) -> Result<Response<Bytes>, BoxError> {
    let mut builder = Response::builder().status(u16::try_from(response.status)?);
    for HttpHeader { name, value } in response.headers {
        builder = builder.header(name, &value[..]);
    }
    Ok(builder.body(response.body)?)
}

fn encode_headers(headers: &HeaderMap) -> Vec<HttpHeader> {
    let mut encoded = Vec::new();
    for (name, value) in headers {
        encoded.push(HttpHeader { name: name.to_string(), value: Bytes::copy_from_slice(value.as_bytes()) });
    }
    encoded
}
