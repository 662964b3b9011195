//! Logins. A session is a client with its user's secret, in the memory of one node.
//!
//! The cluster checks the secret for each page. A session therefore ends when its secret ends, or when its user is
//! deleted. Without TLS there are no users, and all visitors share one session.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::COOKIE;
use parking_lot::Mutex;
use quipu_admin::doctor::Scope;
use quipu_admin::failure::Failure;
use quipu_sdk::system::tls::{Pem, SystemTls};
use quipu_sdk::{Client, ClientConfig, Denial, Digest, Environment, LogQuery, Login, RequestError, Secret, UserName};

use crate::ConsoleConfig;
use crate::trends::Trends;

/// Maximum number of sessions on a node. A login beyond this limit ends the oldest session of the same user, or the
/// oldest of all if that user has none.
const MAX_SESSIONS: usize = 256;
/// Maximum number of sessions of one user. A further login ends that user's oldest session.
const MAX_SESSIONS_OF_A_USER: usize = 8;
/// Number of reviews whose confirmation a session remembers.
const MAX_CONFIRMED: usize = 1_024;
/// Time from a login to the end of its session.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const UNCONFIRMED: &str = "Your login cannot be confirmed: this node reaches no majority, its certificate is refused, \
    or your user has used up a quota. In a terminal, quipu doctor with the certificate of admin still works.";

/// The open sessions of one node.
pub(crate) struct Sessions {
    /// The node's address, to which the client of each session connects.
    address: String,
    /// Directory with the cluster's CAs. `None` without TLS.
    certs: Option<PathBuf>,
    /// Name of the session cookie. It contains the node's address, because browsers share cookies between the ports of
    /// one host.
    cookie: String,
    environment: Environment,
    /// The sessions, oldest first.
    open: Mutex<Vec<Arc<Session>>>,
}

/// The state of one login.
pub(crate) struct Session {
    /// Hash of the cookie's value. Hashes are compared instead of values, so that the time of a comparison reveals
    /// nothing about a valid cookie.
    id: Digest,
    /// Monotonic time at which the session expires.
    ends_at: Duration,
    /// The logged-in user. `None` without TLS.
    pub(crate) user: Option<UserName>,
    /// Random text that each form must send back. Other sites cannot read it, and therefore cannot forge a form (CSRF).
    pub(crate) token: String,
    pub(crate) client: Client,
    pub(crate) environment: Environment,
    pub(crate) scope: Scope,
    pub(crate) trends: Mutex<Trends>,
    /// Numbers of the reviews that were confirmed last, newest first.
    confirmed: Mutex<VecDeque<u64>>,
}

impl Sessions {
    pub(crate) fn new(config: &ConsoleConfig, environment: Environment) -> Self {
        let cookie = format!(
            "__Host-quipu-{}",
            config.address.replace(|character: char| !character.is_ascii_alphanumeric(), "-")
        );
        Self {
            address: config.address.clone(),
            certs: config.certs.clone(),
            cookie,
            environment,
            open: Mutex::default(),
        }
    }

    /// Returns the session of a request, or `None` if it needs a login.
    pub(crate) async fn of(&self, headers: &HeaderMap) -> Result<Option<Arc<Session>>, Failure> {
        if self.certs.is_none() {
            let mut open = self.open.lock();
            if open.is_empty() {
                open.push(self.connect("", None, self.environment.clone())?);
            }
            return Ok(open.first().cloned());
        }
        let Some(session) = self.find(headers) else { return Ok(None) };
        if session.is_valid().await? {
            return Ok(Some(session));
        }
        self.end(&session);
        Ok(None)
    }

    /// Logs in, and returns the cookie to set.
    pub(crate) async fn begin(&self, user: &str, secret: &str) -> Result<String, Failure> {
        let wrong = || Failure::Refused("the user or the secret is wrong".to_owned());
        let (Some(certs), Ok(user), Ok(secret)) = (&self.certs, user.parse(), secret.parse()) else {
            return Err(wrong());
        };
        let tls =
            Pem::authorities_only(certs).and_then(|pem| SystemTls::from_pem(pem, Arc::clone(&self.environment.clock)));
        let tls = tls.map_err(|error| Failure::system("read the CAs", &error))?;
        let cookie = self.token();
        let environment = Environment { tls: Some(Arc::new(tls)), ..self.environment.clone() };
        let session = self.connect(&cookie, Some(Login::new(user, &secret)), environment)?;
        if !session.is_valid().await? {
            return Err(wrong());
        }
        let mut open = self.open.lock();
        let own: Vec<usize> = (0..open.len()).filter(|index| open[*index].user == session.user).collect();
        if own.len() >= MAX_SESSIONS_OF_A_USER || open.len() >= MAX_SESSIONS {
            // Index 0 is the oldest session of any user.
            let evicted = own.first().copied().unwrap_or(0);
            open.remove(evicted);
        }
        open.push(session);
        Ok(format!("{}={cookie}; Path=/; Secure; HttpOnly; SameSite=Lax", self.cookie))
    }

    /// Ends `session`, so that its cookie is no longer accepted.
    pub(crate) fn end(&self, session: &Session) {
        self.open.lock().retain(|other| other.id != session.id);
    }

    /// Returns the session that the cookie in `headers` names. Removes the expired sessions first.
    fn find(&self, headers: &HeaderMap) -> Option<Arc<Session>> {
        let mut open = self.open.lock();
        let now = self.environment.clock.monotonic();
        open.retain(|session| now < session.ends_at);
        let headers = headers.get_all(COOKIE);
        let mut cookies = headers.iter().flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
        let prefix = format!("{}=", self.cookie);
        let value = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(prefix.as_bytes()))?;
        let id = Digest::of(value);
        open.iter().find(|session| session.id == id).cloned()
    }

    /// Creates a session with a client of its own. It is neither checked nor added to the open sessions yet.
    fn connect(&self, cookie: &str, login: Option<Login>, environment: Environment) -> Result<Arc<Session>, Failure> {
        let user = login.as_ref().map(|login| login.user().clone());
        let request_timeout = Duration::from_secs(4);
        let retry_timeout = Duration::from_secs(6);
        let config = ClientConfig::new([&self.address])
            .login(login)
            .request_timeout(request_timeout)
            .retry_timeout(retry_timeout);
        Ok(Arc::new(Session {
            id: Digest::of(cookie.as_bytes()),
            ends_at: environment.clock.monotonic() + LIFETIME,
            user,
            token: self.token(),
            client: Client::new(config, environment.clone())?,
            environment,
            scope: Scope::new(Duration::from_secs(3)),
            trends: Mutex::default(),
            confirmed: Mutex::default(),
        }))
    }

    /// Returns a new random text, for a cookie or a form token.
    fn token(&self) -> String {
        Secret::generate(&*self.environment.random).expose()[Secret::PREFIX.len()..].to_owned()
    }
}

impl Session {
    /// Records the confirmation of `review`, and fails if it was confirmed before. A browser sends a form again on a
    /// reload, and after a lost response, and that must not repeat the change.
    pub(crate) fn confirm(&self, review: u64) -> Result<(), Failure> {
        let mut confirmed = self.confirmed.lock();
        if confirmed.contains(&review) {
            return Err(Failure::Refused(
                "this was confirmed already: check its result before you repeat it".to_owned(),
            ));
        }
        confirmed.push_front(review);
        confirmed.truncate(MAX_CONFIRMED);
        Ok(())
    }

    /// Returns true if `token` is this session's form token. Compares hashes, so that the time taken reveals nothing.
    pub(crate) fn has_token(&self, token: &str) -> bool {
        Digest::of(token.as_bytes()) == Digest::of(self.token.as_bytes())
    }

    /// Returns true if the cluster accepts the login. It makes a cheap call, which any permission on a log allows.
    async fn is_valid(&self) -> Result<bool, Failure> {
        let call = self.client.inspect_logs(LogQuery::default().pattern("_login".parse().ok()));
        match self.environment.clock.timeout(LOGIN_TIMEOUT, call).await {
            Ok(Err(RequestError::Denied { denial: Denial::Unauthenticated { .. }, .. })) => Ok(false),
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Failure::Unavailable(UNCONFIRMED.to_owned())),
        }
    }
}
