//! One connection of a node with TLS, its login, and the reasons why a login is not accepted.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::access::{KeyId, ScramCredentials};
use quipu_protocol::environment::PeerIdentity;
use quipu_protocol::{Timestamp, UserName, point};
use quipu_state::AccessRules;
use tokio_util::sync::CancellationToken;

use crate::security::kafka_listener::KafkaListener;
use crate::security::{Principal, UnlessDisarmed, count};

/// A port of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// For gRPC or for Kafka's protocol, which share their limits.
    Grpc,
    Http,
}

/// One connection.
pub(crate) struct Connection {
    pub(super) number: u64,
    pub(in crate::security) from: SocketAddr,
    pub(super) port: Port,
    /// The listener on which a Kafka client came; `None` for any other connection.
    pub(in crate::security) listener: Option<Arc<KafkaListener>>,
    /// Set by the handshake.
    pub(in crate::security) peer: OnceLock<PeerIdentity>,
    pub(super) login: Mutex<Option<Login>>,
    /// Number of calls that this connection has made without logging in successfully. The lock is held during a login.
    pub(in crate::security) calls_without_login: tokio::sync::Mutex<u32>,
    /// Number of health checks that are running.
    pub(in crate::security) running_checks: AtomicU64,
    /// Number of times that the last running health check ended while no login was in progress. Each time renews the
    /// connection's allowance of bytes before a login.
    pub(in crate::security) finished_checks: AtomicU64,
    /// Cancelled at the first call of the health service.
    pub(in crate::security) probed: CancellationToken,
    /// Cancelled at the first login.
    pub(in crate::security) logged_in: CancellationToken,
    /// Cancelled once a login has failed.
    pub(in crate::security) failed: CancellationToken,
    /// Cancelled to close the connection.
    pub(in crate::security) closed: CancellationToken,
}

/// The login of a connection.
#[derive(Clone)]
pub(in crate::security) struct Login {
    pub(in crate::security) principal: Principal,
    /// `None` for a login by certificate.
    pub(in crate::security) secret: Option<VerifiedSecret>,
}

/// A secret or a token that a connection has presented.
#[derive(Clone)]
pub(in crate::security) struct VerifiedSecret {
    pub(in crate::security) validity: Validity,
    /// Hash of the header that has carried it.
    pub(in crate::security) header: [u8; 32],
}

/// The condition under which a verified secret or token stays valid.
#[derive(Clone)]
pub(in crate::security) enum Validity {
    /// A secret is valid while the user has the credential with this StoredKey.
    WhileStored(Bytes),
    /// A token is valid before `ends_at`, unless the key that has signed it is withdrawn.
    Token { ends_at: Timestamp, key_withdrawn: CancellationToken },
}

/// Reason why a login is not accepted.
pub(in crate::security) enum Rejection {
    /// The credentials are refused. The text is sent to the client, and written to the audit log.
    Invalid(&'static str),
    /// A valid token names this user, which does not exist.
    NoUserOfToken(UserName),
    /// The password was not checked, because too many logins of its user have failed.
    TooManyGuesses,
    /// The token was not checked, because its key is unknown, and the provider's newest keys are not available.
    KeysUnavailable,
    /// The user has this many connections, which is its quota.
    TooManyConnections(u64),
    /// All users together have this many, which is the node's limit.
    Full(u64),
    Closed,
}

impl Rejection {
    /// Returns the reason if the credentials are refused, so that a retry would not help.
    pub(in crate::security) fn refusal(&self) -> Option<String> {
        match self {
            Self::Invalid(reason) => Some((*reason).to_owned()),
            Self::NoUserOfToken(user) if user.is_admin() => Some("admin logs in with a certificate only".to_owned()),
            Self::NoUserOfToken(user) => Some(format!(
                "the token names the user {user}, which does not exist: an administrator can run `quipu user create {} \
                 --no-secret`",
                user.quoted()
            )),
            _ => None,
        }
    }
}

/// Reason why a login that was valid is no longer so.
#[derive(Clone, Copy)]
pub(super) enum LoginEnd {
    CertificateExpired,
    KeyRevoked,
    CertificateUntrusted,
    UnknownUser,
    SecretEnded,
    TokenExpired,
    TokenKeyWithdrawn,
}

impl LoginEnd {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::CertificateExpired => "the certificate has expired",
            Self::KeyRevoked => "the certificate's key is revoked",
            Self::CertificateUntrusted => "the certificate is no longer trusted",
            Self::UnknownUser => "the user does not exist",
            Self::SecretEnded => "the secret has ended",
            Self::TokenExpired => "the token has expired",
            Self::TokenKeyWithdrawn => "the key of the token is no longer trusted",
        }
    }
}

impl From<LoginEnd> for Rejection {
    fn from(end: LoginEnd) -> Self {
        Self::Invalid(end.text())
    }
}

impl Connection {
    /// Returns true if the client has made a TLS handshake.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.peer.get().is_some_and(|peer| *peer != PeerIdentity::Plaintext)
    }

    /// Lets the connection stay open without a login, for the health service.
    pub(crate) fn mark_probed(&self) {
        self.probed.cancel();
    }

    /// Runs a health check. Any number of them may follow each other without a login.
    pub(crate) async fn check_health<T>(&self, check: impl Future<Output = T>) -> T {
        self.running_checks.fetch_add(1, Ordering::Relaxed);
        let _finished = UnlessDisarmed::new(|| {
            // The allowance of bytes is renewed only if no other check and no login is running. Otherwise health checks
            // could be used to let the unread requests of other calls grow beyond the limit.
            if self.running_checks.fetch_sub(1, Ordering::Relaxed) == 1 && self.calls_without_login.try_lock().is_ok() {
                count(&self.finished_checks);
            }
        });
        check.await
    }

    pub(in crate::security) fn login(&self) -> Option<Login> {
        self.login.lock().clone()
    }

    /// Time at which the token of the login ends; `None` for any other login.
    pub(crate) fn token_ends_at(&self) -> Option<Timestamp> {
        match self.login()?.secret?.validity {
            Validity::Token { ends_at, .. } => Some(ends_at),
            Validity::WhileStored(_) => None,
        }
    }

    /// Key of the peer's certificate.
    pub(in crate::security) fn key(&self) -> Option<KeyId> {
        if let Some(PeerIdentity::Certified(certificate)) = self.peer.get() { Some(certificate.key) } else { None }
    }

    /// Returns true if the connection may carry credentials: it uses TLS, or its listener is set up without TLS.
    pub(crate) fn may_carry_credentials(&self) -> bool {
        matches!(self.peer.get(), Some(PeerIdentity::Anonymous | PeerIdentity::Certified(_)))
    }

    /// Returns true if the client may log in by SASL.
    pub(crate) fn offers_sasl(&self) -> bool {
        self.may_carry_credentials() && self.listener.as_ref().is_some_and(|listener| listener.offers_sasl())
    }

    /// Returns true if the connection's listener has a protocol, which `security.allow_plaintext` does not override.
    pub(in crate::security) fn has_fixed_protocol(&self) -> bool {
        self.listener.as_ref().is_some_and(|listener| listener.config.protocol.is_some())
    }

    /// The user as which the client acts without credentials, if its listener has one.
    pub(in crate::security) fn anonymous_user(&self) -> Option<&UserName> {
        self.listener.as_ref()?.config.anonymous_user.as_ref()
    }

    /// Returns true if the connection has a login or a certificate.
    pub(crate) fn has_identity(&self) -> bool {
        self.logged_in.is_cancelled() || matches!(self.peer.get(), Some(PeerIdentity::Certified(_)))
    }

    /// Checks that `login` is still valid under `rules`. Returns the time at which its certificate or secret expires,
    /// if it does.
    pub(super) fn check(
        &self,
        login: &Login,
        rules: &AccessRules,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, LoginEnd> {
        let mut end = None;
        if let Some(PeerIdentity::Certified(certificate)) = self.peer.get() {
            if now > certificate.expires_at {
                point!("certificate-expired");
                return Err(LoginEnd::CertificateExpired);
            }
            if rules.revoked_keys().contains_key(&certificate.key) {
                return Err(LoginEnd::KeyRevoked);
            }
            end = Some(certificate.expires_at);
        }
        let Principal::User(name) = &login.principal else { return Ok(end) };
        match (rules.user(name), login.secret.as_ref().map(|secret| &secret.validity)) {
            (None, None) if name.is_admin() => Ok(end),
            (None, _) => Err(LoginEnd::UnknownUser),
            (Some(_), None) => Ok(end),
            (Some(_), Some(Validity::Token { key_withdrawn, .. })) if key_withdrawn.is_cancelled() => {
                Err(LoginEnd::TokenKeyWithdrawn)
            }
            (Some(_), Some(Validity::Token { ends_at, .. })) if now < *ends_at => Ok(Some(*ends_at)),
            (Some(_), Some(Validity::Token { .. })) => Err(LoginEnd::TokenExpired),
            (Some(user), Some(Validity::WhileStored(stored_key))) => {
                let has_key =
                    |credentials: &ScramCredentials| credentials.iter().any(|(_, keys)| keys.stored_key == stored_key);
                let valid = user.secrets(now).find(|(credentials, _)| has_key(credentials));
                valid.map(|(_, end)| end).ok_or(LoginEnd::SecretEnded)
            }
        }
    }
}
