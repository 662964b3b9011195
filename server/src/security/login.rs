//! Logins: by a certificate, or by the name and secret or the token in a call's `authorization` header.
//!
//! A connection logs in once, and belongs to one principal. A later call with another secret or token of the
//! same user logs it in again, so that it outlasts a rotation or an expiry.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::access::{
    KeyId, Quota, ScramHash, ScramKeys, Secret, Subject, Token, parse_basic_header, parse_bearer_header, sha256,
};
use quipu_protocol::environment::PeerIdentity;
use quipu_protocol::{UserName, v1};
use quipu_state::User;

use super::audit::{Event, Outcome};
use super::connections::{Connection, Login, Rejection, Validity, VerifiedSecret};
use super::oauth::TokenError;
use super::{Principal, Security, UnlessDisarmed, count, reconnect};

/// Number of calls that a connection may make without a login.
const CALLS_WITHOUT_LOGIN: u32 = 8;
/// Time after which a user at its quota of connections should try again, ms.
const CONNECTION_RETRY_MS: u64 = 1_000;

const NEEDS_TLS: &str = "this node requires TLS: pass the cluster's CA certificate, for example with --certs";
const NEEDS_LOGIN: &str = "this node requires a login: a user's certificate, or a name and a secret";
pub(super) const TWO_CREDENTIALS: &str = "the client has sent a certificate and a secret: use only one of them";
/// An unknown name and a wrong secret get this one answer, so that it reveals no names.
pub(super) const WRONG_SECRET: &str = "wrong user name or secret";
const TOO_MANY_GUESSES: &str =
    "too many logins of this user have failed, so this password was not checked: try again in a second";
const NO_PROVIDER: &str = "this node accepts no tokens: oauth.issuer is not set";

impl Security {
    /// Adds a connection whose handshake another protocol has made.
    pub(crate) fn connect(&self, from: std::net::SocketAddr, peer: PeerIdentity) -> super::Registration {
        let registration = self.connections.register(from, super::Port::Grpc, None);
        self.on_handshake(&registration.client, peer);
        registration
    }

    /// Logs in a connection with a certificate, or without credentials if that is allowed.
    pub(super) fn on_handshake(&self, client: &Connection, peer: PeerIdentity) {
        let principal = match client.peer.get_or_init(|| peer) {
            PeerIdentity::Plaintext if self.connections.allows_plaintext() && !client.has_fixed_protocol() => {
                Principal::Plaintext
            }
            PeerIdentity::Certified(certificate) => Principal::of(certificate),
            PeerIdentity::Anonymous => match client.anonymous_user() {
                Some(user) => Principal::User(user.clone()),
                None => return,
            },
            PeerIdentity::Plaintext => return,
        };
        // After a failure, the first call tries again and reports it.
        let _ = self.accept_login(client, Login { principal, secret: None }, "handshake");
    }

    pub(super) fn on_failed_handshake(&self, client: &Connection, error: &io::Error) {
        tracing::debug!(from = %client.from, %error, "a handshake has failed");
        if error.kind() == io::ErrorKind::PermissionDenied {
            self.record_failed_login(client, None, "handshake", &error.to_string());
        }
    }

    /// Admits a call that needs no login, such as a health watch. A connection without a login may make only
    /// [`CALLS_WITHOUT_LOGIN`] of them, because each can stay open for a long time.
    pub(crate) async fn admit_without_login(&self, client: &Connection) -> Result<(), v1::Error> {
        let mut calls = client.calls_without_login.lock().await;
        if client.logged_in.is_cancelled() {
            return Ok(());
        }
        if *calls >= CALLS_WITHOUT_LOGIN {
            client.failed.cancel();
            return Err(reconnect());
        }
        *calls += 1;
        Ok(())
    }

    /// Returns the principal of a call named `call`, after a login if that is needed.
    pub(super) async fn log_in(
        &self,
        client: &Connection,
        header: Option<&[u8]>,
        call: &str,
    ) -> Result<Principal, v1::Error> {
        if let Some(known) = known_principal(client, header) {
            return known;
        }
        let mut calls = client.calls_without_login.lock().await;
        // Another call may have logged in while this one waited for the lock.
        if let Some(known) = known_principal(client, header) {
            return known;
        }
        if *calls >= CALLS_WITHOUT_LOGIN {
            if client.logged_in.is_cancelled() {
                // `failed` would not close a connection that has logged in before, so it is closed directly.
                client.closed.cancel();
            } else {
                client.failed.cancel();
            }
            return Err(reconnect());
        }
        // The call is counted before the login, since the client may cancel the call.
        *calls += 1;
        let outcome = self.log_in_by_newest_rules(client, header, call).await;
        match outcome {
            Ok(_) => *calls -= 1,
            Err(_) => client.failed.cancel(),
        }
        outcome
    }

    /// Tries a login, and tries again with the newest rules before it refuses one that these might accept.
    async fn log_in_by_newest_rules(
        &self,
        client: &Connection,
        header: Option<&[u8]>,
        call: &str,
    ) -> Result<Principal, v1::Error> {
        let rules = self.rules();
        let mut outcome = self.try_log_in(client, header, call).await;
        // The user or its secret may be newer than this node's rules.
        if let Some(reason) = outcome.as_ref().err().and_then(Rejection::refusal)
            && newer_rules_could_accept(client, header)
        {
            // The failed login is recorded even if the call is cancelled during the wait. The delay alone tells the
            // client that its secret was wrong.
            let unanswered = UnlessDisarmed::new(|| self.record_failed_login(client, name_in(header), call, &reason));
            self.catch_up().await?;
            if !Arc::ptr_eq(&rules, &self.rules()) {
                outcome = self.try_log_in(client, header, call).await;
            }
            unanswered.disarm();
        }
        outcome.map_err(|rejection| self.reject(client, name_in(header), call, &rejection))
    }

    /// Returns the error for a rejected login. If the credentials were invalid, also records a failed login of `user`,
    /// the name that the client has claimed.
    pub(super) fn reject(
        &self,
        client: &Connection,
        user: Option<UserName>,
        call: &str,
        rejection: &Rejection,
    ) -> v1::Error {
        match *rejection {
            Rejection::Invalid(_) | Rejection::NoUserOfToken(_) => {
                let reason = rejection.refusal().unwrap_or_default();
                self.record_failed_login(client, user, call, &reason);
                v1::Error::unauthenticated(reason)
            }
            // The credentials of these two may be right. Clients retry only if the node is unavailable.
            Rejection::TooManyGuesses => {
                self.record_failed_login(client, user, call, TOO_MANY_GUESSES);
                v1::Error::unavailable(TOO_MANY_GUESSES)
            }
            Rejection::KeysUnavailable => v1::Error::unavailable(TokenError::KeysUnavailable.text()),
            Rejection::TooManyConnections(limit) => {
                count(&self.counters.throttled);
                v1::Error::throttled(Quota::Connections.name(), limit, CONNECTION_RETRY_MS)
            }
            Rejection::Full(limit) => v1::Error::overloaded("the users' share of server.max_connections", limit),
            Rejection::Closed => reconnect(),
        }
    }

    async fn try_log_in(&self, client: &Connection, header: Option<&[u8]>, call: &str) -> Result<Principal, Rejection> {
        let login = match (client.peer.get(), header) {
            (Some(PeerIdentity::Plaintext) | None, _) => return Err(Rejection::Invalid(NEEDS_TLS)),
            (Some(PeerIdentity::Anonymous), None) => {
                let user = client.anonymous_user().ok_or(Rejection::Invalid(NEEDS_LOGIN))?;
                Login { principal: Principal::User(user.clone()), secret: None }
            }
            (Some(PeerIdentity::Anonymous), Some(header)) => self.verify(client, header).await?,
            (Some(PeerIdentity::Certified(_)), Some(_)) => {
                return Err(Rejection::Invalid(TWO_CREDENTIALS));
            }
            (Some(PeerIdentity::Certified(certificate)), None) => {
                Login { principal: Principal::of(certificate), secret: None }
            }
        };
        self.accept_login(client, login, call)
    }

    pub(super) fn accept_login(&self, client: &Connection, login: Login, call: &str) -> Result<Principal, Rejection> {
        let principal = login.principal.clone();
        let secret = login.secret.as_ref().map(|secret| match &secret.validity {
            Validity::WhileStored(stored_key) => stored_key.clone(),
            // All tokens of a user count as one credential, since each of them is short-lived.
            Validity::Token { .. } => Bytes::from_static(b"token"),
        });
        let event = Event { principal: Some(&principal), key: client.key(), from: client.from, call, target: "" };
        if let Err(rejection) = self.connections.log_in(client, login) {
            if let Rejection::TooManyConnections(limit) = &rejection {
                let message = format!("the user has {limit} connections, which is its quota");
                self.audit.record_hourly(&event, Quota::Connections.name().into(), Outcome::OverQuota, &message);
            }
            return Err(rejection);
        }
        let credential = secret.or(client.key().map(KeyId::to_bytes)).unwrap_or_default();
        self.audit.record_hourly(&event, credential, Outcome::Login, "");
        Ok(principal)
    }

    /// Returns the login for the token, or for the name and the secret, in `header`.
    async fn verify(&self, client: &Connection, header: &[u8]) -> Result<Login, Rejection> {
        let (name, validity) = if let Some(token) = parse_bearer_header(header) {
            let token = token.map_err(|_| Rejection::Invalid(TokenError::Malformed.text()))?;
            self.verify_token(&token).await?
        } else {
            let (name, secret) = parse_basic_header(header).ok_or(Rejection::Invalid(WRONG_SECRET))?;
            let stored_key = self.verify_secret(client, &name, &secret).await?;
            (name, Validity::WhileStored(stored_key))
        };
        let secret = VerifiedSecret { validity, header: sha256(header) };
        Ok(Login { principal: Principal::User(name), secret: Some(secret) })
    }

    /// Returns the user that `token` names, and the token's end.
    async fn verify_token(&self, token: &Token) -> Result<(UserName, Validity), Rejection> {
        let provider = self.provider.as_ref().ok_or(Rejection::Invalid(NO_PROVIDER))?;
        let (grant, key_withdrawn) = provider.verify(token).await.map_err(|error| match error {
            TokenError::KeysUnavailable => Rejection::KeysUnavailable,
            _ => Rejection::Invalid(error.text()),
        })?;
        if self.rules().user(&grant.user).is_none() {
            return Err(Rejection::NoUserOfToken(grant.user));
        }
        Ok((grant.user, Validity::Token { ends_at: grant.ends_at, key_withdrawn }))
    }

    /// Returns the StoredKey of the credential that `secret` matches.
    async fn verify_secret(&self, client: &Connection, name: &UserName, secret: &Secret) -> Result<Bytes, Rejection> {
        let _alone = self.verifying.lock().await;
        // Lets the thread's other tasks run between two logins.
        tokio::task::yield_now().await;
        let rules = self.rules();
        let user = rules.user(name);
        let valid = user.into_iter().flat_map(|user| user.secrets(self.clock.wall()));
        let mut candidates: Vec<_> = valid.flat_map(|(credentials, _)| credentials.to_verify()).collect();
        // A failure takes at least two derivations, so that its duration does not reveal a user with a generated secret.
        let nobody = ScramKeys::of_nobody();
        candidates.resize(candidates.len().max(2), (ScramHash::Sha256, &nobody));
        self.limit_guesses(client, name, user, || {
            let (_, keys) = candidates.iter().find(|(hash, keys)| keys.verify(*hash, secret))?;
            Some(keys.stored_key.clone())
        })
    }

    /// Runs `verify`, which returns `None` for a wrong secret. If the user has a password, that counts as a guess, and
    /// is refused beyond the [limits](super::guesses).
    pub(super) fn limit_guesses<T>(
        &self,
        client: &Connection,
        name: &UserName,
        user: Option<&User>,
        verify: impl FnOnce() -> Option<T>,
    ) -> Result<T, Rejection> {
        let mut valid = user.into_iter().flat_map(|user| user.secrets(self.clock.wall()));
        if valid.all(|(credentials, _)| credentials.is_generated) {
            return verify().ok_or(Rejection::Invalid(WRONG_SECRET));
        }
        let from = client.from.ip();
        let now = self.clock.monotonic();
        if !self.guesses.allows(name, from, now) {
            return Err(Rejection::TooManyGuesses);
        }
        let Some(verified) = verify() else {
            self.guesses.on_failure(name, from, now);
            return Err(Rejection::Invalid(WRONG_SECRET));
        };
        self.guesses.on_success(name, from);
        Ok(verified)
    }

    fn record_failed_login(&self, client: &Connection, user: Option<UserName>, call: &str, reason: &str) {
        count(&self.counters.failed_logins);
        let principal = match client.peer.get() {
            Some(PeerIdentity::Certified(certificate)) => Some(Principal::of(certificate)),
            // An unknown name is not recorded, because it may be a secret that was typed into the wrong field.
            _ => user.filter(|name| self.rules().user(name).is_some()).map(Principal::User),
        };
        let event = Event { principal: principal.as_ref(), key: client.key(), from: client.from, call, target: "" };
        self.audit.record(&event, Outcome::LoginFailed, reason);
    }
}

fn name_in(header: Option<&[u8]>) -> Option<UserName> {
    header.and_then(parse_basic_header).map(|(name, _)| name)
}

/// Returns the principal if the connection's login also holds for a call with this header.
fn known_principal(client: &Connection, header: Option<&[u8]>) -> Option<Result<Principal, v1::Error>> {
    if client.closed.is_cancelled() {
        return Some(Err(reconnect()));
    }
    let Login { principal, secret } = client.login()?;
    let is_same_secret = |header| secret.is_some_and(|secret| secret.header == sha256(header));
    if header.is_none_or(is_same_secret) { Some(Ok(principal)) } else { None }
}

/// Returns true if newer rules could accept a login that has failed.
fn newer_rules_could_accept(client: &Connection, header: Option<&[u8]>) -> bool {
    match (client.peer.get(), header) {
        (Some(PeerIdentity::Anonymous), Some(header)) => {
            parse_basic_header(header).is_some() || matches!(parse_bearer_header(header), Some(Ok(_)))
        }
        (Some(PeerIdentity::Anonymous), None) => client.anonymous_user().is_some(),
        (Some(PeerIdentity::Certified(certificate)), None) => matches!(certificate.subject, Subject::User(_)),
        _ => false,
    }
}
