//! Logins. A session is a client with its user's secret or token, in the memory of one node.
//!
//! The cluster checks the login for each page. A session therefore ends when its secret or token ends, or when its user
//! is deleted. Without TLS there are no users, and all visitors share one session.
//!
//! A session is named by a cookie. A proxy that logs people in at an OpenID provider sends their token with each
//! request instead, in the header `authorization`. That header then names the session.
//!
//! A cookie and a form token have the form `NODE.RANDOM`, so that other nodes can find the session.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use quipu_admin::doctor::Scope;
use quipu_admin::failure::Failure;
use quipu_sdk::system::tls::{Pem, SystemTls};
use quipu_sdk::{
    AccessError, Client, ClientConfig, Denial, Digest, Environment, LogQuery, Login, NodeId, RequestError, Secret,
    Token, UserName,
};

use crate::trends::Trends;
use crate::{ConsoleConfig, cookie};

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
const WRONG_SECRET: &str = "the user or the secret is wrong";
const UNCONFIRMED: &str = "Your login cannot be confirmed: this node reaches no majority, its certificate is refused, \
    too many logins of your user have failed, or it has used up a quota. In a terminal, quipu doctor with the certificate of admin still works.";

/// The open sessions of one node.
pub(crate) struct Sessions {
    node: NodeId,
    /// The address at which the client of each session finds the node. It is not the advertised one, whose name may not
    /// resolve while the node is unwell, which is when its console is needed most.
    address: String,
    /// Directory with the cluster's CAs. `None` without TLS.
    certs: Option<PathBuf>,
    environment: Environment,
    /// The sessions, oldest first.
    open: Mutex<Vec<Arc<Session>>>,
}

/// The state of one login.
pub(crate) struct Session {
    /// Hash of the cookie's value, or of the token in a header. Hashes are compared instead of values, so that the time of a comparison reveals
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
    /// Creates the sessions of the node that listens for clients on `listen`.
    pub(crate) fn new(config: &ConsoleConfig, listen: SocketAddr, environment: Environment) -> Self {
        let mut address = listen;
        if listen.ip().is_unspecified() {
            address.set_ip(if listen.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        Self {
            node: config.node,
            address: address.to_string(),
            certs: config.certs.clone(),
            environment,
            open: Mutex::default(),
        }
    }

    /// Returns the session of a request, or `None` if it needs a login.
    pub(crate) async fn of(&self, headers: &HeaderMap) -> Result<Option<Arc<Session>>, Failure> {
        if self.certs.is_none() {
            let mut open = self.open.lock();
            if open.is_empty() {
                let client = self.connect(None, self.environment.clone())?;
                open.push(self.session("", None, client, self.environment.clone()));
            }
            return Ok(open.first().cloned());
        }
        let bearer = headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok()?.strip_prefix("Bearer "));
        let known = self.find(cookie::value(headers)).or_else(|| self.find(bearer.map(str::as_bytes)));
        let Some(session) = known else {
            let Some(token) = bearer else { return Ok(None) };
            return self.open_for_proxy(token).await;
        };
        if session.is_valid().await? {
            return Ok(Some(session));
        }
        self.end(&session);
        Ok(None)
    }

    /// Logs in with a secret or a password, and returns the value of the cookie.
    pub(crate) async fn begin(&self, user: &str, secret: &str) -> Result<String, Failure> {
        let (Ok(user), Ok(secret)) = (user.parse(), Secret::from_line(secret)) else {
            return Err(Failure::Refused(WRONG_SECRET.to_owned()));
        };
        self.open_with_cookie(Login::new(user, &secret)).await
    }

    /// Logs in with a token of the OpenID provider, and returns the value of the cookie.
    pub(crate) async fn begin_with_token(&self, token: &str) -> Result<String, Failure> {
        self.open_with_cookie(login_with(token)?).await
    }

    /// Logs in with the token in a request's header. If it is refused, the visitor gets the login page, since a proxy may
    /// also send tokens that are not meant for this cluster.
    async fn open_for_proxy(&self, token: &str) -> Result<Option<Arc<Session>>, Failure> {
        let Ok(login) = login_with(token) else { return Ok(None) };
        match self.open(token, login).await {
            Ok(session) => Ok(Some(session)),
            Err(Failure::Refused(_)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn open_with_cookie(&self, login: Login) -> Result<String, Failure> {
        let cookie = self.token();
        self.open(&cookie, login).await?;
        Ok(cookie)
    }

    /// Adds a session that the secret text `key` names, if the cluster accepts `login`.
    async fn open(&self, key: &str, login: Login) -> Result<Arc<Session>, Failure> {
        let wrong = || Failure::Refused(WRONG_SECRET.to_owned());
        let certs = self.certs.as_ref().ok_or_else(wrong)?;
        let tls =
            Pem::authorities_only(certs).and_then(|pem| SystemTls::from_pem(pem, Arc::clone(&self.environment.clock)));
        let tls = tls.map_err(|error| Failure::system("read the CAs", &error))?;
        let environment = Environment { tls: Some(Arc::new(tls)), ..self.environment.clone() };
        let named_user = login.user().cloned();
        let client = self.connect(Some(login), environment.clone())?;
        let user = match named_user {
            Some(user) => user,
            None => self.user_of_token(&client).await?,
        };
        let session = self.session(key, Some(user), client, environment);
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
        open.push(Arc::clone(&session));
        Ok(session)
    }

    /// Asks the cluster for the user that the token of `client` names.
    async fn user_of_token(&self, client: &Client) -> Result<UserName, Failure> {
        match self.environment.clock.timeout(LOGIN_TIMEOUT, client.access().oneself()).await {
            Ok(Ok(Some(user))) => Ok(user.name),
            Ok(Ok(None)) => Err(Failure::Refused("the token's user was deleted".to_owned())),
            Ok(Err(AccessError::Request(error))) => Err(error.into()),
            Ok(Err(error)) => Err(Failure::Refused(error.to_string())),
            Err(_) => Err(Failure::Unavailable(UNCONFIRMED.to_owned())),
        }
    }

    /// Ends `session`, so that its cookie is no longer accepted.
    pub(crate) fn end(&self, session: &Session) {
        self.open.lock().retain(|other| other.id != session.id);
    }

    /// Returns the session that `key` names. Removes the expired sessions first.
    fn find(&self, key: Option<&[u8]>) -> Option<Arc<Session>> {
        let mut open = self.open.lock();
        let now = self.environment.clock.monotonic();
        open.retain(|session| now < session.ends_at);
        let id = Digest::of(key?);
        open.iter().find(|session| session.id == id).cloned()
    }

    /// Creates the client of a session.
    fn connect(&self, login: Option<Login>, environment: Environment) -> Result<Client, Failure> {
        let request_timeout = Duration::from_secs(4);
        let retry_timeout = Duration::from_secs(6);
        let config = ClientConfig::new([&self.address])
            .login(login)
            .request_timeout(request_timeout)
            .retry_timeout(retry_timeout);
        Ok(Client::new(config, environment)?)
    }

    /// Creates a session. It is neither checked nor added to the open sessions yet.
    fn session(&self, key: &str, user: Option<UserName>, client: Client, environment: Environment) -> Arc<Session> {
        Arc::new(Session {
            id: Digest::of(key.as_bytes()),
            ends_at: environment.clock.monotonic() + LIFETIME,
            user,
            token: self.token(),
            client,
            environment,
            scope: Scope::new(Duration::from_secs(3)),
            trends: Mutex::default(),
            confirmed: Mutex::default(),
        })
    }

    /// Returns a new random text, for a cookie or a form token.
    fn token(&self) -> String {
        let random = Secret::generate(&*self.environment.random);
        format!("{}.{}", self.node, &random.expose()[Secret::PREFIX.len()..])
    }
}

/// Returns the node that has made `text`, which is the value of a cookie or a form token.
pub(crate) fn home_of(text: &[u8]) -> Option<NodeId> {
    let (node, _) = str::from_utf8(text).ok()?.split_once('.')?;
    node.parse().ok().map(NodeId::new)
}

fn login_with(token: &str) -> Result<Login, Failure> {
    let token = token.trim().parse::<Token>().map_err(|error| Failure::Refused(error.to_string()))?;
    Ok(Login::with_tokens(move || token.clone()))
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
