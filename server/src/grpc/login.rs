//! Identifies the sender of every call, before any message of it is decoded.
//!
//! Calls need a login unless they are listed here. Those between nodes need a node's certificate.
//! The [services](crate::services) check the rest.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::AbortHandle;
use http::header::AUTHORIZATION;
use http::{Request, Response};
use http_body_util::Limited;
use quipu_node::WakeLane;
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::Connected;
use tower::{Layer, Service};

use super::{APPEND_STREAM, STREAM_WINDOW_SHARE};
use crate::security::{Accepted, Caller, Connection, Need, Security};

/// Calls without a login: probes, and a new node that has no certificate yet.
const CHECK_HEALTH: &str = "grpc.health.v1.Health/Check";
const WATCH_HEALTH: &str = "grpc.health.v1.Health/Watch";
const REDEEM_TOKEN: &str = "quipu.v1.Access/RedeemJoinToken";
/// Package of the calls between nodes.
const BETWEEN_NODES: &str = "quipu.peer.";
/// Size limit of a request from a caller that may write to no log, in bytes.
const SMALL_BYTES: usize = 512 << 10;
/// Size limit of a request without a login, in bytes.
const ANONYMOUS_BYTES: usize = 16 << 10;

/// State that all calls of a connection share.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    /// `None` on a node without TLS.
    client: Option<Arc<Connection>>,
    pub(super) wake_lane: WakeLane,
    /// Closes the connection.
    pub(super) close: AbortHandle,
    /// Permits for the calls that wait for memory. They must not fill the connection's flow-control window together,
    /// because a message that has its memory could then not arrive.
    pub(super) waiting_calls: Arc<Semaphore>,
}

/// Size limit of the request of a caller that may not write, in bytes.
#[derive(Clone, Copy)]
pub(super) struct SizeLimit(pub(super) usize);

impl Connected for Accepted {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        ConnectionInfo {
            client: self.client(),
            wake_lane: WakeLane::default(),
            close: self.close_handle(),
            waiting_calls: Arc::new(Semaphore::new(STREAM_WINDOW_SHARE as usize - 1)),
        }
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
        // `poll_ready` was called on `self.services`, so that instance must handle the call. A clone takes its place.
        let next = self.services.clone();
        let mut services = std::mem::replace(&mut self.services, next);
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let admitted = identify(security, &mut head).await;
            if let Ok(Admitted::UpTo(bytes)) = admitted {
                head.extensions.insert(SizeLimit(bytes));
            }
            let call = |body| services.call(Request::from_parts(head, body));
            match admitted {
                Ok(Admitted::Any) => call(body).await,
                Ok(Admitted::UpTo(bytes)) => call(Body::new(Limited::new(body, bytes))).await,
                Ok(Admitted::HealthCheck(client)) => {
                    client.check_health(call(Body::new(Limited::new(body, ANONYMOUS_BYTES)))).await
                }
                Err(error) => Ok(Status::from(error).into_http()),
            }
        })
    }
}

/// A request that may reach its service.
enum Admitted {
    /// Up to the size limit of its service.
    Any,
    /// The body may have at most this number of bytes.
    UpTo(usize),
    /// A health check on this connection.
    HealthCheck(Arc<Connection>),
}

/// Identifies the sender of a request, and adds it to the extensions of `head`. Returns the size that the body may
/// have.
async fn identify(security: Arc<Security>, head: &mut http::request::Parts) -> Result<Admitted, v1::Error> {
    let client = head.extensions.get_mut::<ConnectionInfo>().and_then(|connection| connection.client.take());
    let client = client.ok_or_else(|| v1::Error::unauthenticated("the connection is unknown"))?;
    let call = head.uri.path().trim_start_matches('/');
    let header = head.headers.remove(AUTHORIZATION);
    if matches!(call, CHECK_HEALTH | WATCH_HEALTH) {
        client.mark_probed();
    }
    if call == CHECK_HEALTH {
        return Ok(Admitted::HealthCheck(client));
    }
    if matches!(call, WATCH_HEALTH | REDEEM_TOKEN) {
        let caller = Caller::anonymous(security, client, call).await?;
        head.extensions.insert(caller);
        return Ok(Admitted::UpTo(ANONYMOUS_BYTES));
    }
    let caller = Caller::log_in(security, client, header.as_ref().map(http::HeaderValue::as_bytes), call).await?;
    if call.starts_with(BETWEEN_NODES) {
        caller.authorize(&Need::Node).await?;
    }
    if let Some(node) = caller.node() {
        head.extensions.insert(node);
    }
    // A single request is loaded into memory before its permission is checked, so only callers that may write get the
    // large limit. The append stream is exempt, because its permission is checked before it is read.
    let may_write = |action| caller.may(&Need::AnyLog(action));
    let is_large = call == APPEND_STREAM
        || call.starts_with(BETWEEN_NODES)
        || may_write(&[Action::Append])
        || may_write(&[Action::Checkpoint]);
    head.extensions.insert(caller);
    Ok(if is_large { Admitted::Any } else { Admitted::UpTo(SMALL_BYTES) })
}
