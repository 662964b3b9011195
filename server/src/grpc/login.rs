//! Identifies the sender of every call, before any message of it is decoded.
//!
//! Calls need a login unless they are listed here. Those between nodes need a node's certificate.
//! [`permissions`](super::permissions) has the rest.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::AbortHandle;
use http::header::AUTHORIZATION;
use http::{Request, Response};
use http_body_util::Limited;
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::transport::CertifiedNode;
use quipu_protocol::v1;
use quipu_raft::WakeLane;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::Connected;
use tower::{Layer, Service};

use crate::security::{Accepted, Caller, Need, Security, Session};

/// Calls without a login: probes, and a new node that has no certificate yet.
const WITHOUT_LOGIN: [&str; 3] =
    ["grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch", "quipu.v1.Access/RedeemJoinToken"];
/// Package of the calls between nodes.
const BETWEEN_NODES: &str = "quipu.peer.";
const APPEND_STREAM: &str = "quipu.v1.Records/Append";
/// Size limit of a request from a caller that may append to no log, in bytes.
const SMALL_BYTES: usize = 512 << 10;

/// State that all calls of a connection share.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    /// `None` on a node without TLS.
    session: Option<Arc<Session>>,
    pub(super) wake_lane: WakeLane,
    /// Closes the connection.
    pub(super) close: AbortHandle,
}

impl Connected for Accepted {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        ConnectionInfo { session: self.session(), wake_lane: WakeLane::default(), close: self.close_handle() }
    }
}

/// Adds a [`Caller`] to each request, or refuses it. `None` on a node without TLS.
#[derive(Clone)]
pub(crate) struct LoginLayer(pub(crate) Option<Arc<Security>>);

impl<S> Layer<S> for LoginLayer {
    type Service = LoggedIn<S>;

    fn layer(&self, services: S) -> LoggedIn<S> {
        LoggedIn { security: self.0.clone(), services }
    }
}

/// Services behind a [`LoginLayer`].
#[derive(Clone)]
pub(crate) struct LoggedIn<S> {
    security: Option<Arc<Security>>,
    services: S,
}

impl<S, B> Service<Request<Body>> for LoggedIn<S>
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

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(security) = self.security.clone() else {
            request.extensions_mut().insert(Caller::UNCHECKED);
            return Box::pin(self.services.call(request));
        };
        // The call goes to the instance that was found ready.
        let next = self.services.clone();
        let mut services = std::mem::replace(&mut self.services, next);
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            match identify(security, &mut head).await {
                Ok(Size::Large) => services.call(Request::from_parts(head, body)).await,
                Ok(Size::Small) => {
                    services.call(Request::from_parts(head, Body::new(Limited::new(body, SMALL_BYTES)))).await
                }
                Err(error) => Ok(Status::from(error).into_http()),
            }
        })
    }
}

/// Size that a request may have.
enum Size {
    /// At most [`SMALL_BYTES`].
    Small,
    /// Up to the limit of its service.
    Large,
}

async fn identify(security: Arc<Security>, head: &mut http::request::Parts) -> Result<Size, v1::Error> {
    let session = head.extensions.get_mut::<ConnectionInfo>().and_then(|connection| connection.session.take());
    let session = session.ok_or_else(|| v1::Error::unauthenticated("the connection is unknown"))?;
    let (call, header) = (head.uri.path().trim_start_matches('/'), head.headers.remove(AUTHORIZATION));
    let caller = if WITHOUT_LOGIN.contains(&call) {
        Caller::anonymous(security, session, call).await?
    } else {
        Caller::log_in(security, session, header.as_ref().map(http::HeaderValue::as_bytes), call).await?
    };
    if call.starts_with(BETWEEN_NODES) {
        caller.authorize(&Need::Node).await?;
    }
    if let Some(node) = caller.node() {
        head.extensions.insert(CertifiedNode(node));
    }
    // A stream is read only after its check. Other requests are in memory before it.
    let is_large =
        call == APPEND_STREAM || call.starts_with(BETWEEN_NODES) || caller.may(&Need::AnyLog(&[Action::Append]));
    head.extensions.insert(caller);
    Ok(if is_large { Size::Large } else { Size::Small })
}
