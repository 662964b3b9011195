//! Encodes the answers to readers, within the node's [read buffers](crate::services::read_buffers).
//!
//! tonic's encoder would hide when an answer was sent, and keep the memory of a stream's largest answer
//! until its end. So a service attaches its own body to a response, and [`replace`] puts it in the place
//! of tonic's.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use quipu_protocol::v1;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::PREFIX_BYTES;
use super::login::ConnectionInfo;
use crate::services::Services;
use crate::services::read_buffers::{Buffered, SendQueue};

/// The body that a service attaches to its response. It is wrapped, because extensions have to be `Clone` and `Sync`.
#[derive(Clone)]
struct Attached(Arc<Mutex<Body>>);

/// Adds the sender of `request` to the node's readers.
pub(super) fn send_queue<T>(services: &Services, request: &Request<T>) -> Result<Arc<SendQueue>, v1::Error> {
    let connection = request.extensions().get::<ConnectionInfo>();
    let connection = connection.ok_or_else(|| v1::Error::unauthenticated("the connection is unknown"))?;
    Ok(services.0.read_buffers.send_queue(connection.close.clone()))
}

/// Returns a response that sends `answers` up to the first error. tonic requires a message, `unused`, which is never
/// sent.
pub(super) fn response<T, M: Message>(
    unused: T,
    queue: Arc<SendQueue>,
    answers: impl Stream<Item = Result<Buffered<M>, v1::Error>> + Send + 'static,
) -> Response<T> {
    // The state has the unsent `rest` of the present answer. It is `None` after the trailers.
    let frames = stream::unfold(Some((Box::pin(answers), queue, Bytes::new())), |state| async move {
        let (mut answers, queue, mut rest) = state?;
        if rest.is_empty() {
            rest = match answers.next().await {
                Some(Ok(Buffered { message, buffer })) => queue.add(encode(&message), buffer),
                Some(Err(error)) => return Some((trailers(&error.into()), None)),
                None => return Some((trailers(&Status::ok("")), None)),
            };
        }
        let frame = Frame::data(queue.next_part(&mut rest));
        Some((frame, Some((answers, queue, rest))))
    });
    let body = Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Infallible>)));
    let mut response = Response::new(unused);
    response.extensions_mut().insert(Attached(Arc::new(Mutex::new(body))));
    response
}

/// Gives a response the body that is attached to it, if there is one.
pub(crate) fn replace(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(Attached(body)) = response.extensions_mut().remove() {
        *response.body_mut() = std::mem::take(&mut *body.lock());
    }
    response
}

fn encode(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut data = Vec::with_capacity(PREFIX_BYTES + length);
    data.put_u8(0);
    data.put_u32(u32::try_from(length).expect("an answer has at most 64 MiB and one batch"));
    message.encode(&mut data).expect("a vector grows");
    data
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = http::HeaderMap::new();
    // This fails only if the message is not a valid header value. The status code has been added by then.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}
