//! The web console: pages that a node renders on its HTTP port.
//!
//! ```text
//!   request ─▶ guard ─▶ session ─▶ pages, changes ─▶ the session's Client ─▶ cluster
//!              Host,    cookie,                      permissions, quotas
//!              Origin   token                        and audit apply
//! ```
//!
//! # Invariant
//!
//! The console has no authority of its own. It has neither a handle to the node nor the node's key, so it can do only
//! what the logged-in user could do with any client.
#![forbid(unsafe_code)]

mod changes;
mod guard;
mod html;
mod json;
mod pages;
mod sessions;
mod trends;
mod visit;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::SET_COOKIE;
use http::{Method, Request, Response, StatusCode};
use quipu_admin::doctor::Site;
use quipu_admin::failure::Failure;
use quipu_sdk::{Bytes, Environment, NodeId};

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
    /// Directory of the node's certificates, of which only the CAs are read. `None` without TLS.
    pub certs: Option<PathBuf>,
    /// The commands that the doctor suggests.
    pub site: Site,
}

/// A console. It has no task and no connection before its first visit.
pub struct Console {
    config: ConsoleConfig,
    environment: Environment,
    sessions: Sessions,
}

impl Console {
    /// Creates a console. The TLS of `environment` is not used.
    pub fn new(config: ConsoleConfig, environment: Environment) -> Self {
        let environment = Environment { tls: None, ..environment };
        Self { sessions: Sessions::new(&config, environment.clone()), config, environment }
    }

    /// Answers a request.
    pub fn answer(self: Arc<Self>, request: Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> {
        // The future is boxed, so that the pages are compiled here, and not in the program, which waits for the server's crates.
        Box::pin(async move { guard::protected(self.route(&request).await) })
    }

    /// Checks the request's host and origin, and answers with a static file or a page.
    async fn route(&self, request: &Request<Bytes>) -> Response<Bytes> {
        if let Err(refusal) = guard::check(request, &self.config.address, self.config.certs.is_some()) {
            return response(StatusCode::FORBIDDEN, "text/plain; charset=utf-8", format!("{refusal}\n"));
        }
        match ASSETS.iter().find(|(path, ..)| *path == request.uri().path()) {
            Some((_, content_type, text)) => response(StatusCode::OK, content_type, *text),
            None => self.page(request).await,
        }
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
            return self.log_in(&frame, &fields).await;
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
                return layout::redirect("/");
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
    async fn log_in(&self, frame: &Frame<'_>, fields: &Fields) -> Response<Bytes> {
        let next = guard::local_path(fields.text("next"));
        let cookie = if fields.has("bearer") {
            self.sessions.begin_with_token(fields.text("bearer")).await
        } else {
            self.sessions.begin(fields.text("user").trim(), fields.text("secret")).await
        };
        match cookie {
            Ok(cookie) => layout::with_header(layout::redirect(next), SET_COOKIE, &cookie),
            Err(failure) => frame.login(next, failure.message()),
        }
    }
}
