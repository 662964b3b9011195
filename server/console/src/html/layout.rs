//! The frame around each page, and responses.

use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderName, Response, StatusCode};
use maud::{DOCTYPE, Html, html};
use quipu_admin::failure::Failure;
use quipu_sdk::{Bytes, NodeId};

use super::hidden;

/// Entries of the menu: a label, and the paths on which the entry is highlighted. It links to the first path.
const MENU: [(&str, &[&str]); 10] = [
    ("Cluster", &["/"]),
    ("Logs", &["/logs", "/log", "/records", "/record"]),
    ("Topics", &["/topics", "/topic", "/topic-records"]),
    ("Groups", &["/groups", "/group"]),
    ("Transactions", &["/transactions"]),
    ("Resyncs", &["/resyncs"]),
    ("Backups", &["/backups"]),
    ("Users", &["/users"]),
    ("Audit", &["/audit"]),
    ("Doctor", &["/doctor"]),
];

/// The result of a page or a change.
pub(crate) type Answer = Result<Reply, Failure>;

/// A successful answer.
pub(crate) enum Reply {
    /// Content that still needs its [`Frame`].
    Page(Page),
    /// A complete response, such as a redirect or a download.
    Other(Response<Bytes>),
}

/// The content of a page. It is built with [`Page::new`], and completed with [`Page::body`].
#[derive(Default)]
pub(crate) struct Page {
    title: String,
    /// Buttons and forms beside the title. A live update replaces only `body`, so it does not disturb typing here.
    tools: Html,
    body: Html,
    /// Seconds between two live updates of `body`. `None` if the page is not updated.
    interval: Option<u64>,
}

impl Page {
    pub(crate) fn new(title: impl ToString) -> Self {
        Self { title: title.to_string(), ..Self::default() }
    }

    pub(crate) fn tools(self, tools: Html) -> Self {
        Self { tools, ..self }
    }

    /// Makes the browser update the body at an interval of `seconds`.
    pub(crate) fn live(self, seconds: u64) -> Self {
        Self { interval: Some(seconds), ..self }
    }

    pub(crate) fn body(self, body: Html) -> Answer {
        Ok(Reply::Page(Self { body, ..self }))
    }
}

/// The parts that all pages share: the menu, the node's id and the button to log out.
pub(crate) struct Frame<'a> {
    pub(crate) node: NodeId,
    /// Path of the request. It selects the highlighted entry of the menu.
    pub(crate) path: &'a str,
    /// Name of the logged-in user, and the session's form token. `None` before the login, and without TLS.
    pub(crate) user: Option<(&'a str, &'a str)>,
    /// True if the request is a POST. Its answer is never updated live.
    pub(crate) is_post: bool,
    /// True on the page after a change.
    pub(crate) is_done: bool,
}

impl Frame<'_> {
    /// Renders `page` inside this frame, as a complete response.
    pub(crate) fn page(&self, status: StatusCode, page: &Page) -> Response<Bytes> {
        let document = html! { (DOCTYPE) html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (page.title) " · Quipu" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script type="module" src="/console.js" {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                header {
                    strong { img src="/icon.svg" alt="" width="22" height="22"; "Quipu" }
                    nav { @if status != StatusCode::UNAUTHORIZED { @for (label, paths) in MENU {
                        a href=(paths[0]) aria-current=[paths.contains(&self.path).then_some("page")] { (label) }
                    } } }
                    span.muted { "node " (self.node) }
                    @if let Some((user, token)) = self.user {
                        form method="post" action="/logout" { (hidden("token", token)) button { "Log out " (user) } }
                    }
                }
                main #main {
                    p #offline .notice.problem role="alert" hidden {
                        "Node " (self.node) " does not answer, so this page is out of date. "
                        "Each of the other nodes has a console too."
                    }
                    @if self.is_done { p.notice role="status" { "Done." } }
                    .title { h1 { (page.title) } (page.tools) }
                    #content data-live=[page.interval.filter(|_| !self.is_post)] { (page.body) }
                }
            }
        } };
        response(status, "text/html; charset=utf-8", document.into_string())
    }

    /// Renders the page for `failure`. The browser retries it only if the cluster did not answer. A refused request is
    /// not retried, because each denial adds an event to the audit log.
    pub(crate) fn failure(&self, failure: &Failure) -> Response<Bytes> {
        let (status, title, interval) = match failure {
            Failure::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "No answer", Some(2)),
            Failure::OutcomeUnknown(_) if !self.is_post => (StatusCode::SERVICE_UNAVAILABLE, "No answer", Some(2)),
            Failure::OutcomeUnknown(_) => {
                (StatusCode::GATEWAY_TIMEOUT, "The change may or may not have been made", None)
            }
            Failure::Usage(_) => (StatusCode::BAD_REQUEST, "Invalid input", None),
            Failure::Refused(_) | Failure::Differs(_) | Failure::OutputClosed => {
                (StatusCode::FORBIDDEN, "Refused", None)
            }
        };
        let body = html! {
            (complaint(failure.message()))
            @if status.is_server_error() && self.path != "/doctor" {
                p { "The " a href="/doctor" { "doctor" } " may know the cause." }
            }
        };
        self.page(status, &Page { body, interval, ..Page::new(title) })
    }

    pub(crate) fn not_found(&self) -> Response<Bytes> {
        let body =
            html! { p.empty { "Besides the menu's pages, a node has /metrics, /healthz, /readyz and /may-stop." } };
        self.page(StatusCode::NOT_FOUND, &Page { body, ..Page::new("No such page") })
    }

    /// Renders the login form. `next` is the path to open after the login.
    pub(crate) fn login(&self, next: &str, error: Option<&str>) -> Response<Bytes> {
        let body = html! { (complaint(error)) form.card.narrow method="post" action="/login" {
            (hidden("next", next))
            label { span { "User" } input name="user" autocomplete="username" required autofocus; }
            label { span { "Secret or password" } input name="secret" type="password" autocomplete="current-password" required; }
            p { button.primary { "Log in" } }
            p.muted { "An administrator makes both with " code { "quipu user create" } "." }
        } form.card.narrow method="post" action="/login" {
            (hidden("next", next))
            label { span { "Or a token of your OpenID provider" } input name="bearer" type="password" autocomplete="off" required; }
            p { button { "Use the token" } }
        } };
        self.page(StatusCode::UNAUTHORIZED, &Page { body, ..Page::new("Log in") })
    }
}

/// Renders an error message, or nothing for `None`.
pub(crate) fn complaint(message: Option<&str>) -> Html {
    html! { @if let Some(message) = message { p.notice.problem role="alert" { (message) } } }
}

pub(crate) fn response(status: StatusCode, content_type: &str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    with_header(response, CONTENT_TYPE, content_type)
}

pub(crate) fn redirect(path: &str) -> Response<Bytes> {
    with_header(response(StatusCode::SEE_OTHER, "text/plain", ""), LOCATION, path)
}

/// Adds a header to `response`. A value that is not valid in a header is left out.
pub(crate) fn with_header(mut response: Response<Bytes>, name: HeaderName, value: &str) -> Response<Bytes> {
    if let Ok(value) = value.parse() {
        response.headers_mut().append(name, value);
    }
    response
}
