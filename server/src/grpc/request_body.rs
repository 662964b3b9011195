//! Receives the messages of clients within the node's [memory for appends](crate::services::windows).
//!
//! ```text
//!   prefix ─▶ small, and has arrived ──────────────────────────────────────────▶ message
//!        └──▶ large, or incomplete ─▶ memory is free ───────────────┬▶ receive in time ─▶ message
//!                                └──▶ wait in a place for its turn ─┘
//!                                └──▶ no place: refused as overloaded
//! ```
//!
//! tonic would load a message of any allowed size at once, and keep its buffer for as long as the call lasts. So a single
//! request reaches tonic only after it has arrived, and its memory stays reserved until it is answered. The messages of
//! an Append stream never reach tonic: their service takes them from the request's [`AppendBody`].

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use prost::Message as _;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::grpc::check_fields;
use quipu_protocol::v1;
use tokio::sync::{Semaphore, oneshot};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::login::{ConnectionInfo, SizeLimit};
use super::{APPEND_STREAM, MESSAGE_OVERHEAD_BYTES, PREFIX_BYTES};
use crate::security::Caller;
use crate::services::arrival::Arrival;
use crate::services::windows::{LARGE_BYTES, Window};
use crate::services::{Requests, SharedNode};

/// Package of the calls of clients. All but the Append stream have one request.
const OF_CLIENTS: &str = "quipu.v1.";

const APPEND_ONE: &str = "quipu.v1.Records/AppendOne";

/// Size up to which an incomplete message needs no reservation, in bytes. Its call costs more memory than that.
const TINY_BYTES: usize = 2 << 10;

/// Receives the requests of clients before their services are called.
#[derive(Clone)]
pub(crate) struct ReceiveLayer(pub(crate) SharedNode);

impl<S> Layer<S> for ReceiveLayer {
    type Service = Received<S>;

    fn layer(&self, services: S) -> Received<S> {
        Received { shared: Arc::clone(&self.0), services }
    }
}

/// Services behind a [`ReceiveLayer`].
#[derive(Clone)]
pub(crate) struct Received<S> {
    shared: SharedNode,
    services: S,
}

impl<S, B> Service<Request<Body>> for Received<S>
where
    S: Service<Request<Body>, Response = Response<B>, Future: Send> + Clone + Send + 'static,
    B: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.services.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let call = request.uri().path().trim_start_matches('/');
        if !call.starts_with(OF_CLIENTS) {
            return Box::pin(self.services.call(request));
        }
        let is_stream = call == APPEND_STREAM;
        let are_appends = is_stream || call == APPEND_ONE;
        let (mut head, body) = request.into_parts();
        let messages = Messages { are_appends, ..Messages::new(Arc::clone(&self.shared), &head.extensions, body) };
        if is_stream {
            head.extensions.insert(AppendBody(Arc::new(Mutex::new(Some(messages)))));
            return Box::pin(self.services.call(Request::from_parts(head, Body::empty())));
        }
        // `poll_ready` was called on `self.services`, so that instance must handle the call. A clone takes its place.
        let next = self.services.clone();
        let mut services = std::mem::replace(&mut self.services, next);
        Box::pin(async move {
            let (bytes, _reservation) = match messages.next().await {
                Ok(Some((message, _))) => (message.with_prefix, message.reservation),
                // tonic reports that the request is missing.
                Ok(None) => (Bytes::new(), None),
                Err(status) => return Ok(status.into_http()),
            };
            services.call(Request::from_parts(head, Body::new(Full::new(bytes)))).await
        })
    }
}

/// The body of an Append stream. It is wrapped, because extensions have to be `Clone` and `Sync`.
#[derive(Clone)]
pub(super) struct AppendBody(Arc<Mutex<Option<Messages>>>);

impl AppendBody {
    /// Returns the requests of `call`.
    ///
    /// The reservation of a request ends when it is returned. It counts in the window of its stream from then on.
    pub(super) fn requests_of<T>(call: &tonic::Request<T>) -> Result<Requests<Status>, Status> {
        let messages = call.extensions().get::<Self>().and_then(|body| body.0.lock().take());
        let messages = messages.ok_or_else(|| Status::internal("the call has no body"))?;
        let requests = stream::try_unfold(messages, async |messages| {
            let Some((message, messages)) = messages.next().await? else { return Ok(None) };
            let request = v1::AppendRequest::decode(message.with_prefix.slice(PREFIX_BYTES..));
            let request = request.map_err(|error| v1::Error::invalid_argument("AppendRequest", error))?;
            check_fields("quipu.v1.AppendRequest", &request, &message.with_prefix[PREFIX_BYTES..])?;
            Ok(Some((request, messages)))
        });
        Ok(requests.boxed())
    }
}

/// A message that has arrived.
struct Message {
    with_prefix: Bytes,
    /// Counts for the memory of a message that was large, or incomplete.
    reservation: Option<Window>,
}

/// A message that has begun to arrive.
struct Incomplete {
    /// The prefix, and the bytes that have followed it.
    buffer: BytesMut,
    missing: usize,
}

/// The messages of a call that have not been received yet.
struct Messages {
    shared: SharedNode,
    caller: Option<Caller>,
    /// Size limit of a message, in bytes.
    max_bytes: usize,
    /// See [`ConnectionInfo::waiting_calls`].
    waiting_calls: Option<Arc<Semaphore>>,
    /// True if a refusal counts in the metrics of appends.
    are_appends: bool,
    body: Body,
    /// The part of the last frame that belongs to later messages.
    unread: Bytes,
}

impl Messages {
    fn new(shared: SharedNode, extensions: &http::Extensions, body: Body) -> Self {
        let of_node = shared.windows.max_request_bytes() + MESSAGE_OVERHEAD_BYTES;
        Self {
            caller: extensions.get().cloned(),
            max_bytes: extensions.get().map_or(of_node, |SizeLimit(of_caller)| of_node.min(*of_caller)),
            waiting_calls: extensions.get().map(|connection: &ConnectionInfo| Arc::clone(&connection.waiting_calls)),
            shared,
            are_appends: false,
            body,
            unread: Bytes::new(),
        }
    }

    /// Returns the next message and the remaining ones; `None` if the client has sent its last one.
    async fn next(mut self) -> Result<Option<(Message, Self)>, Status> {
        if !self.wait_for_bytes().await? {
            return Ok(None);
        }
        let mut prefix = [0; PREFIX_BYTES];
        for byte in &mut prefix {
            self.expect_bytes().await?;
            *byte = self.unread.get_u8();
        }
        let length = self.checked_length(prefix)?;
        let capacity = PREFIX_BYTES + if length <= LARGE_BYTES { length } else { 0 };
        let mut message = Incomplete { buffer: BytesMut::with_capacity(capacity), missing: length };
        message.buffer.extend_from_slice(&prefix);
        if length <= LARGE_BYTES {
            while message.missing > 0 && (length <= TINY_BYTES || self.has_bytes()?) {
                self.receive_part(&mut message).await?;
            }
        }
        if message.missing > 0 {
            return Box::pin(self.receive_in_task(message, length)).await.map(Some);
        }
        Ok(Some((Message { with_prefix: message.buffer.freeze(), reservation: None }, self)))
    }

    /// Returns the length of the message that begins with `prefix`, if the node accepts it.
    fn checked_length(&self, [compressed, length @ ..]: [u8; PREFIX_BYTES]) -> Result<usize, Status> {
        if compressed != 0 {
            return Err(Status::unimplemented("messages cannot be compressed: compress the batches in them instead"));
        }
        let length = u32::from_be_bytes(length) as usize;
        if length > self.max_bytes {
            return Err(v1::Error::too_large("max_message_bytes", self.max_bytes as u64, length as u64).into());
        }
        Ok(length)
    }

    /// Receives the rest of a message in a task of its own. A stream is polled only while it has room, but other clients
    /// wait for a message that has its turn, or its memory.
    async fn receive_in_task(mut self, message: Incomplete, length: usize) -> Result<(Message, Self), Status> {
        let (sender, received) = oneshot::channel();
        let tasks = Arc::clone(&self.shared.environment.tasks);
        let receive = async move {
            let message = self.reserve_and_receive(message, length).await;
            if let Err(error) = &message
                && self.are_appends
                && let Some(refusal) = v1::Error::from_status(error)
            {
                self.shared.count_append(Duration::ZERO, length, &Err(refusal));
            }
            // The call may have ended.
            let _ = sender.send(message.map(|message| (message, self)));
        };
        let _task = tasks.spawn("incomplete-message", Box::pin(receive));
        received.await.unwrap_or_else(|_| Err(Status::internal("the message could not be received")))
    }

    async fn reserve_and_receive(&mut self, mut message: Incomplete, length: usize) -> Result<Message, Status> {
        let reservation = self.reserve(length).await?;
        message.buffer.reserve(message.missing);
        let clock = Arc::clone(&self.shared.environment.clock);
        let mut arrival = Arrival::begin(&*clock);
        while message.missing > 0 {
            let Ok(part) = clock.timeout(arrival.time_left(), self.receive_part(&mut message)).await else {
                return Err(v1::Error::unavailable(format!("a message of {length} bytes arrives too slowly")).into());
            };
            arrival.advance(part?);
        }
        Ok(Message { with_prefix: message.buffer.freeze(), reservation: Some(reservation) })
    }

    /// Reserves memory for a message of `length` bytes. Fails if that needs a wait, and there is no place for it.
    fn reserve(&self, length: usize) -> impl Future<Output = Result<Window, v1::Error>> + use<> {
        let mut window = Window::open(&self.shared.windows);
        window.assign(self.caller.as_ref().and_then(Caller::user));
        let waiting_calls = self.waiting_calls.clone();
        async move {
            let mut reserving = pin!(window.reserve(length));
            if let Some(reservation) = reserving.as_mut().now_or_never() {
                return Ok(reservation);
            }
            let on_connection = waiting_calls.map(Semaphore::try_acquire_owned).transpose();
            let _on_connection = on_connection.map_err(|_| window.overloaded())?;
            let _place = window.take_place()?;
            Ok(reserving.await)
        }
    }

    /// Adds the next bytes of the body to `message`, at least one. Returns their number.
    async fn receive_part(&mut self, message: &mut Incomplete) -> Result<usize, Status> {
        self.expect_bytes().await?;
        let part = self.unread.split_to(message.missing.min(self.unread.len()));
        message.buffer.extend_from_slice(&part);
        message.missing -= part.len();
        Ok(part.len())
    }

    /// Returns true if further bytes of a message that has begun can be read without a wait.
    fn has_bytes(&mut self) -> Result<bool, Status> {
        let arrived = self.expect_bytes().now_or_never().transpose()?;
        Ok(arrived.is_some())
    }

    /// Waits for the next bytes of a message that has begun.
    async fn expect_bytes(&mut self) -> Result<(), Status> {
        if self.wait_for_bytes().await? { Ok(()) } else { Err(Status::internal("the call has ended inside a message")) }
    }

    /// Waits until there are unread bytes. Returns false if the client has ended or cancelled the call instead.
    async fn wait_for_bytes(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            // Even an empty rest would keep the buffer of its frame alive.
            self.unread = Bytes::new();
            match self.body.frame().await {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                Some(Err(status)) if status.code() != Code::Cancelled => return Err(status),
                Some(Err(_)) | None => return Ok(false),
            }
        }
        Ok(true)
    }
}
