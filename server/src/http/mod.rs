//! HTTP for monitoring: metrics and health.
//!
//! ```text
//!   GET /metrics   what Prometheus scrapes (OpenMetrics text)
//!   GET /healthz   200 while the process is well, 503 once it cannot go on
//!   GET /serving   200 while clients should be sent to the node, else 503
//!   GET /readyz    200 while the node can stand in for another one, else 503
//!   GET /may-stop  200 if no group would lose its majority without this node, else 503;
//!                  `?nodes=1,2` asks about other nodes
//!   all others     the mounted pages
//! ```
//!
//! With TLS, `/metrics` needs a login, unless it has an address of its own. The three probes stay open,
//! also in plaintext, and give their reasons only to a caller that may read the metrics. `/may-stop` needs
//! that login or a node's certificate, because it asks all nodes.
//!
//! The other answers come from memory, without requests to other nodes. Each connection carries one request,
//! and one task serves all connections. The size of a request's headers, the duration of a
//! connection and the number of connections are limited. Probes share no limit with other requests: see [`admission`].

mod admission;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HOST, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming as Body};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quipu_node::PlacementError;
use quipu_protocol::environment::{Environment, Listener};
use quipu_protocol::transport::Incoming;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{NodeId, v1};
use tokio_util::sync::CancellationToken;

use self::admission::{Admission, Ticket};
use crate::health::Health;
use crate::listener::{self, ConnectionLimit};
use crate::metrics::MetricsSnapshot;
use crate::pages::{self, Pages, Transport};
use crate::security::{Accepted, Caller, Connection, Need, Port};
use crate::services::SharedNode;

/// Maximum size of a request's line and headers together, bytes: the smallest that hyper allows.
const MAX_HEADER_BYTES: usize = 8 << 10;
const MAX_HEADERS: usize = 64;
/// Maximum size of a form, bytes. With its headers, it fits what a connection may send without a login.
const MAX_BODY_BYTES: usize = 48 << 10;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; charset=utf-8";

/// Data for the answers.
pub(crate) struct HttpState {
    pub(crate) shared: SharedNode,
    pub(crate) health: Health,
    /// CPU time of the node's process, microseconds.
    pub(crate) cpu_micros: Arc<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) paths: Paths,
    pub(crate) pages: Arc<OnceLock<Arc<dyn Pages>>>,
}

/// The paths that an address serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paths {
    /// All, with the node's TLS if it has any.
    All,
    /// `/metrics` only, in plaintext and without a login.
    OpenMetrics,
}

/// A path that this module answers itself.
#[derive(Clone, Copy)]
enum Endpoint {
    Metrics,
    MayStop,
    Probe(Probe),
}

/// Answers `/healthz`, `/serving` or `/readyz`.
type Probe = fn(&HttpState) -> Response<Full<Bytes>>;

impl Endpoint {
    fn at(path: &str, served: Paths) -> Option<Self> {
        match (path, served) {
            ("/metrics", _) => Some(Self::Metrics),
            ("/may-stop", Paths::All) => Some(Self::MayStop),
            ("/healthz", Paths::All) => Some(Self::Probe(healthz)),
            ("/serving", Paths::All) => Some(Self::Probe(serving)),
            ("/readyz", Paths::All) => Some(Self::Probe(readyz)),
            _ => None,
        }
    }
}

/// Serves connections until `severed` is cancelled. That happens at the end of a shutdown, so operators can watch the
/// shutdown's progress.
pub(crate) async fn serve(
    listener: Box<dyn Listener>,
    environment: Environment,
    state: Arc<HttpState>,
    severed: CancellationToken,
) {
    let limit = state.shared.settings.http_connections;
    let places = match state.paths {
        Paths::All => state.shared.http_connections.clone(),
        Paths::OpenMetrics => ConnectionLimit::new("http_connections", limit),
    };
    let admission = Admission::new(places, limit);
    // The admission limits the connections, by closing other ones than the newest.
    let unlimited = ConnectionLimit::new("http_connections", u64::MAX);
    let arriving = listener::connections(listener, &environment, unlimited, severed.clone());
    let mut arriving = std::pin::pin!(arriving);
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = severed.cancelled() => return,
            Some(()) = open.next() => {}
            arrived = arriving.next() => match arrived {
                Some(Ok(connection)) => {
                    let ticket = admission.arrive(connection.peer_address().ip());
                    open.push(answer_one(connection, ticket, &environment, Arc::clone(&state)));
                }
                Some(Err(error)) => tracing::debug!(%error, "an HTTP connection failed"),
                None => return,
            },
        }
    }
}

/// Serves one request, then closes the connection.
async fn answer_one(connection: Incoming, ticket: Ticket, environment: &Environment, state: Arc<HttpState>) {
    let limit = Duration::from_millis(state.shared.settings.http_connection_ms);
    let connection =
        Accepted::new(state.shared.security.as_ref().filter(|_| state.paths == Paths::All), connection, Port::Http);
    let client = connection.client();
    let displaced = ticket.displaced.clone();
    let service = service_fn(move |request: Request<Body>| {
        let state = Arc::clone(&state);
        let client = client.clone();
        let is_probe = matches!(Endpoint::at(request.uri().path(), state.paths), Some(Endpoint::Probe(_)));
        let is_admitted = is_probe || ticket.take_place();
        async move {
            if !is_admitted {
                return Ok(text(StatusCode::SERVICE_UNAVAILABLE, "too many requests are in progress: try again\n"));
            }
            Ok::<_, Infallible>(answer(&state, client, request).await)
        }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEADER_BYTES)
        .max_headers(MAX_HEADERS)
        // `limit` covers the headers as well, by the environment's clock.
        .header_read_timeout(None)
        // The date would come from the operating system's clock.
        .auto_date_header(false)
        .serve_connection(TokioIo::new(connection), service);
    match environment.clock.timeout(limit, displaced.run_until_cancelled(served)).await {
        Ok(Some(Ok(()))) => {}
        Ok(None) => tracing::debug!("an HTTP connection without a request has made room for another one"),
        Ok(Some(Err(error))) => tracing::debug!(%error, "an HTTP connection broke"),
        Err(_) => tracing::debug!(limit_ms = limit.as_millis(), "an HTTP connection took too long"),
    }
}

async fn answer(state: &HttpState, client: Option<Arc<Connection>>, request: Request<Body>) -> Response<Full<Bytes>> {
    let (request, body) = request.into_parts();
    let path = request.uri.path();
    let endpoint = Endpoint::at(path, state.paths);
    // The pages check the host themselves, because they may have further names.
    if let (None, Paths::All, Some(pages)) = (endpoint, state.paths, state.pages.get()) {
        return page(state, &**pages, client, Request::from_parts(request, body)).await;
    }
    let is_local_only = state.shared.security.is_none() && state.shared.settings.insecure == 0;
    if is_local_only && request.headers.get(HOST).is_some_and(is_public_name) {
        return text(StatusCode::FORBIDDEN, "this Host is refused: use localhost or an IP address, or set up TLS\n");
    }
    let Some(endpoint) = endpoint else {
        return match state.paths {
            Paths::All => {
                text(StatusCode::NOT_FOUND, "not found: expected /metrics, /healthz, /serving, /readyz or /may-stop\n")
            }
            Paths::OpenMetrics => text(StatusCode::NOT_FOUND, "not found: expected /metrics\n"),
        };
    };
    if !matches!(request.method, Method::GET | Method::HEAD) {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed: expected GET or HEAD\n");
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refused;
    }

    let header = request.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    if let Endpoint::Probe(probe) = endpoint {
        return answer_probe(state, probe, client, header, path).await;
    }
    match authorize(state, client, header, path).await {
        Ok(caller) if matches!(endpoint, Endpoint::MayStop) => may_stop(state, &caller, request.uri.query()).await,
        Ok(_) => metrics(state).await,
        Err(error) => refusal(&error),
    }
}

/// Answers a probe with its status. Only a caller who may read the metrics gets the reason too.
async fn answer_probe(
    state: &HttpState,
    probe: Probe,
    client: Option<Arc<Connection>>,
    header: Option<&[u8]>,
    path: &str,
) -> Response<Full<Bytes>> {
    // A probe without credentials is no failed login.
    let has_credentials = client.as_ref().is_none_or(|client| header.is_some() || client.has_identity());
    if has_credentials && authorize(state, client, header, path).await.is_ok() {
        return probe(state);
    }
    let status = probe(state).status();
    if status.is_success() {
        return text(status, "ok\n");
    }
    text(
        status,
        "unavailable: log in to see the reason. A node without a cluster accepts only the administrator's certificate\n",
    )
}

/// Returns true if `host` is a name that a web site could own. The site could point it at a loopback address, and then
/// read the names of logs (DNS rebinding).
fn is_public_name(host: &HeaderValue) -> bool {
    let name = host.to_str().unwrap_or(".").split(':').next().unwrap_or_default();
    name.contains('.') && !name.ends_with(".internal") && name.parse::<std::net::Ipv4Addr>().is_err()
}

async fn page(
    state: &HttpState,
    pages: &dyn Pages,
    client: Option<Arc<Connection>>,
    request: Request<Body>,
) -> Response<Full<Bytes>> {
    let is_encrypted = client.is_some_and(|client| client.is_encrypted());
    let transport = if is_encrypted { Transport::Tls } else { Transport::Plaintext };
    let (request, body) = request.into_parts();
    let Ok(body) = Limited::new(body, MAX_BODY_BYTES).collect().await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, format!("expected a body of at most {MAX_BODY_BYTES} bytes\n"));
    };
    let forward = pages::forward_from(state.shared.node.clone());
    // A page runs in a task of its own, so that it delays no probe.
    let answer = pages.answer(Request::from_parts(request, body.to_bytes()), transport, forward);
    match state.shared.environment.tasks.start("page", answer).await {
        Some(response) => response.map(Full::new),
        None => text(StatusCode::INTERNAL_SERVER_ERROR, "the page has failed: see the node's log\n"),
    }
}

/// Checks that the caller may read the metrics, which name logs.
async fn authorize(
    state: &HttpState,
    client: Option<Arc<Connection>>,
    header: Option<&[u8]>,
    path: &str,
) -> Result<Caller, v1::Error> {
    let Some((security, client)) = state.shared.security.clone().zip(client) else { return Ok(Caller::UNCHECKED) };
    let caller = Caller::log_in(security, client, header, &format!("GET {path}")).await?;
    caller.authorize(&Need::Metrics).await?;
    Ok(caller)
}

fn refusal(error: &v1::Error) -> Response<Full<Bytes>> {
    let status = match error.kind {
        Some(Kind::Unauthenticated(_)) => StatusCode::UNAUTHORIZED,
        Some(Kind::PermissionDenied(_)) => StatusCode::FORBIDDEN,
        Some(Kind::Throttled(_)) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = text(status, format!("{}\n", error.message));
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"quipu\""));
    }
    response
}

/// Answers with the groups that would lose their majority, one in each line.
async fn may_stop(state: &HttpState, caller: &Caller, query: Option<&str>) -> Response<Full<Bytes>> {
    let nodes = match query {
        Some(query) => parse_nodes(query),
        None => Some(BTreeSet::from([state.shared.node_id])),
    };
    let Some(nodes) = nodes else { return text(StatusCode::BAD_REQUEST, "expected a query such as nodes=1,2\n") };
    match state.shared.node.placement().may_stop(&nodes).await {
        Ok(v1::MayStopResponse { without_majority, interrupted }) => {
            let list = |groups: v1::GroupProblems| {
                let shown = groups.first.iter().filter(|group| caller.sees_group(&group.name));
                let lines: Vec<String> = shown.map(|group| format!("{}: {}\n", group.name, group.reason)).collect();
                format!("{}\n{}", groups.count, lines.concat())
            };
            if let Some(groups) = without_majority.filter(|groups| groups.count > 0) {
                let body = format!("no: logs and internal groups without a majority: {}", list(groups));
                return text(StatusCode::SERVICE_UNAVAILABLE, body);
            }
            match interrupted.filter(|groups| groups.count > 0) {
                Some(groups) => {
                    text(StatusCode::OK, format!("yes\nunavailable meanwhile, for lack of replicas: {}", list(groups)))
                }
                None => text(StatusCode::OK, "yes\n"),
            }
        }
        Err(error @ PlacementError::Refused(_)) => text(StatusCode::BAD_REQUEST, format!("{error}\n")),
        Err(error @ PlacementError::Catalog(_)) => text(StatusCode::SERVICE_UNAVAILABLE, format!("no: {error}\n")),
    }
}

/// Parses a query such as `nodes=1,2`, whose commas may be percent-encoded.
fn parse_nodes(query: &str) -> Option<BTreeSet<NodeId>> {
    let list = query.strip_prefix("nodes=")?.to_ascii_lowercase().replace("%2c", ",");
    list.split(',').map(|number| number.parse().ok().map(NodeId::new)).collect()
}

async fn metrics(state: &HttpState) -> Response<Full<Bytes>> {
    let snapshot = MetricsSnapshot::of(&state.shared, &state.health, Some((state.cpu_micros)())).await;
    with_type(StatusCode::OK, OPEN_METRICS, snapshot.into_text())
}

fn healthz(state: &HttpState) -> Response<Full<Bytes>> {
    match state.shared.node.failed().now_or_never() {
        None => text(StatusCode::OK, format!("ok\n{}", failed_replicas(state))),
        Some(fatal) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{fatal}\n")),
    }
}

/// Returns a line for each replica that should run here and does not. These do not make `/healthz` fail: restarting the
/// process would not help, because the node restarts them itself.
fn failed_replicas(state: &HttpState) -> String {
    let failed = state.shared.node.failed_replicas().into_iter();
    failed
        .map(|failure| format!("replica {} of log {} does not run: {}\n", failure.replica, failure.log, failure.reason))
        .collect()
}

fn serving(state: &HttpState) -> Response<Full<Bytes>> {
    ok_unless(state.health.why_not_for_clients())
}

fn readyz(state: &HttpState) -> Response<Full<Bytes>> {
    ok_unless(state.health.why_not_ready())
}

fn ok_unless(obstacle: Option<String>) -> Response<Full<Bytes>> {
    match obstacle {
        None => text(StatusCode::OK, "ok\n"),
        Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    with_type(status, PLAIN, body)
}

fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
