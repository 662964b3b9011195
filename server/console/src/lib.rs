//! The web console: pages that a node renders on its HTTP port.
//!
//! ```text
//!   request ─▶ guard ─▶ session ─▶ pages, changes ─▶ the session's Client ─▶ cluster
//!              Host,    cookie,                      permissions, quotas
//!              Origin   token                        and audit apply
//! ```
//!
//! A load balancer may send each request to another node. A session stays in the memory of one node, its *home*, and its
//! cookie and its forms name that node. Any other node forwards their requests to it. So no key is shared, and a logout or
//! a confirmation holds for the whole cluster at once.
//!
//! # Invariant
//!
//! The console has no authority of its own. It has neither a handle to the node nor the node's key, and can forward
//! requests only to other consoles. So it can do only what the logged-in user could do with any client.
#![forbid(unsafe_code)]

mod changes;
mod cookie;
mod guard;
mod html;
mod json;
mod pages;
mod sessions;
mod trends;
mod visit;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::SET_COOKIE;
use http::{Method, StatusCode};
pub use http::{Request, Response};
use quipu_admin::doctor::Site;
use quipu_admin::failure::Failure;
use quipu_sdk::{BoxError, Bytes, Environment, NodeId};

pub use self::guard::Transport;
use self::html::layout::{self, Frame, Reply, response};
use self::sessions::Sessions;
use self::visit::{Fields, Visit};

/// Time for one request. The node closes its connection after 10 s.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The static files: path, content type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/console.css", "text/css", include_str!("../assets/console.css")),
    ("/console.js", "text/javascript", include_str!("../assets/console.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// The node that serves a console.
#[derive(Clone, Debug)]
pub struct ConsoleConfig {
    /// Id of the node.
    pub node: NodeId,
    /// The node's address for clients, `host:port`.
    pub address: String,
    /// Further names under which browsers reach the console, in lower case.
    pub hosts: Vec<String>,
    /// True if a proxy that ends TLS may send requests in plaintext, although the node has TLS.
    pub proxy_ends_tls: bool,
    /// Directory of the node's certificates, of which only the CAs are read. `None` without TLS.
    pub certs: Option<PathBuf>,
    /// The commands that the doctor suggests.
    pub site: Site,
}

/// A function that lets the console of another node [answer](Console::answer_forwarded) a request. After an error, that
/// console may have acted on it.
pub type Forward =
    Box<dyn FnOnce(NodeId, &Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, BoxError>> + Send>;

/// A console. It has no task and no connection before its first visit.
pub struct Console {
    config: ConsoleConfig,
    environment: Environment,
    sessions: Sessions,
}

impl Console {
    /// Creates the console of the node that listens for clients on `listen`. The TLS of `environment` is not used.
    pub fn new(config: ConsoleConfig, listen: SocketAddr, environment: Environment) -> Self {
        let environment = Environment { tls: None, ..environment };
        Self { sessions: Sessions::new(&config, listen, environment.clone()), config, environment }
    }

    /// Answers a request of a browser or a proxy.
    pub fn answer(
        self: Arc<Self>,
        request: Request<Bytes>,
        transport: Transport,
        forward: Forward,
    ) -> BoxFuture<'static, Response<Bytes>> {
        // The future is boxed, so that the pages are compiled here, and not in the program, which waits for the server's crates.
        Box::pin(async move { guard::protected(self.route(&request, transport, forward).await) })
    }

    /// Answers a request whose host and origin another node has checked. It is never forwarded again.
    pub fn answer_forwarded(self: Arc<Self>, request: Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> {
        Box::pin(async move { self.page(&request).await })
    }

    /// Checks the request's host and origin, and answers with a static file, or with a page from the home of its session.
    async fn route(&self, request: &Request<Bytes>, transport: Transport, forward: Forward) -> Response<Bytes> {
        if let Err(refusal) = guard::check(request, transport, &self.config) {
            return response(refusal.status(), "text/plain; charset=utf-8", format!("{refusal}\n"));
        }
        if let Some((_, content_type, text)) = ASSETS.iter().find(|(path, ..)| *path == request.uri().path()) {
            return response(StatusCode::OK, content_type, *text);
        }
        if let Some(home) = home_of(request).filter(|home| *home != self.config.node) {
            match forward(home, request).await {
                Ok(response) => return response,
                Err(error) if request.method() == Method::POST => return self.unanswered_form(request, home, &error),
                // This node lacks the session, and so offers a new login.
                Err(_) => {}
            }
        }
        self.page(request).await
    }

    /// Answers a form whose `home` has not answered. A logout at least removes the cookie from the browser.
    fn unanswered_form(&self, request: &Request<Bytes>, home: NodeId, error: &BoxError) -> Response<Bytes> {
        let path = request.uri().path();
        if path == "/logout" {
            return logged_out(request);
        }
        // The visitor is not known to have a login, so with TLS the page must not show the addresses of nodes.
        let cause = if self.config.certs.is_none() { format!(" ({error})") } else { String::new() };
        let frame = Frame { node: self.config.node, path, user: None, is_post: true, is_done: false };
        frame.failure(&Failure::OutcomeUnknown(format!(
            "this form is from node {home}, which does not answer{cause}: check its result, and load its page again"
        )))
    }

    /// Answers a request for a page or a change.
    ///
    /// 1. Find its session, or ask for a login.
    /// 2. For a form, check that it has the token of that session.
    /// 3. Let the page or the change answer, within [`TIMEOUT`].
    async fn page(&self, request: &Request<Bytes>) -> Response<Bytes> {
        let path = request.uri().path();
        let is_post = request.method() == Method::POST;
        let clock = &self.environment.clock;
        let query = request.uri().query().unwrap_or("");
        let fields = Fields::parse(if is_post { request.body() } else { query.as_bytes() });
        let frame = Frame { node: self.config.node, path, user: None, is_post, is_done: fields.has("done") };
        if is_post && path == "/login" {
            return self.log_in(request, &frame, &fields).await;
        }
        let began = clock.monotonic();
        let session = match self.sessions.of(request.headers()).await {
            Ok(Some(session)) => session,
            // A form is not sent again after the login.
            Ok(None) if is_post => return frame.login("/", None),
            Ok(None) => {
                let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
                return frame.login(target, None);
            }
            Err(failure) => return frame.failure(&failure),
        };
        let frame = Frame { user: session.user.as_ref().map(|user| (user.as_str(), session.token.as_str())), ..frame };
        if is_post && !session.has_token(fields.text("token")) {
            return frame
                .failure(&Failure::Refused("this form is not from your session: load its page again".to_owned()));
        }
        let visit = Visit {
            session: &session,
            client: &session.client,
            node: frame.node,
            site: &self.config.site,
            fields,
            began,
        };
        let reply = match path.strip_prefix("/change/") {
            Some(name) => Box::pin(changes::answer(&visit, name, is_post)),
            None if is_post && path == "/logout" => {
                self.sessions.end(&session);
                return logged_out(request);
            }
            None if path == "/login" => return layout::redirect("/"),
            None => match pages::find(&visit, path) {
                Some(page) => page,
                None => return frame.not_found(),
            },
        };
        let Ok(reply) = clock.timeout(TIMEOUT.saturating_sub(visit.elapsed()), reply).await else {
            let message = "no answer came in time: nodes are down or busy, or your quota is used up".to_owned();
            let failure = if is_post { Failure::OutcomeUnknown(message) } else { Failure::Unavailable(message) };
            return frame.failure(&failure);
        };
        match reply {
            Ok(Reply::Page(page)) => frame.page(StatusCode::OK, &page),
            Ok(Reply::Other(response)) => response,
            Err(failure) => frame.failure(&failure),
        }
    }

    /// Handles the login form: sets the cookie and redirects, or shows the form again with the error.
    async fn log_in(&self, request: &Request<Bytes>, frame: &Frame<'_>, fields: &Fields) -> Response<Bytes> {
        let next = guard::local_path(fields.text("next"));
        let key = if fields.has("bearer") {
            self.sessions.begin_with_token(fields.text("bearer")).await
        } else {
            self.sessions.begin(fields.text("user").trim(), fields.text("secret")).await
        };
        match key {
            Ok(key) => layout::with_header(layout::redirect(next), SET_COOKIE, &cookie::set(request.headers(), &key)),
            Err(failure) => frame.login(next, failure.message()),
        }
    }
}

/// Returns the node that has the session of `request`, if the request names one. A login begins a session on any node.
fn home_of(request: &Request<Bytes>) -> Option<NodeId> {
    let of_cookie = cookie::value(request.headers()).and_then(sessions::home_of);
    if request.method() != Method::POST {
        return of_cookie;
    }
    if request.uri().path() == "/login" {
        return None;
    }
    // There is no cookie without TLS, and none behind a proxy that sends tokens of an OpenID provider.
    let fields = Fields::parse(request.body());
    sessions::home_of(fields.text("token").as_bytes()).or(of_cookie)
}

/// Returns the answer to a logout, which removes the cookie.
fn logged_out(request: &Request<Bytes>) -> Response<Bytes> {
    layout::with_header(layout::redirect("/"), SET_COOKIE, &cookie::remove(request.headers()))
}
