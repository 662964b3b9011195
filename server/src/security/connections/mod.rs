//! The open connections of a node with TLS, and the logins on them.
//!
//! The number of connections without a login is limited, for each address and in total. At a limit, the oldest of them
//! is closed rather than the newest. A real client logs in within milliseconds, so an attacker's silent connections
//! cannot keep it out.

mod connection;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quipu_protocol::access::{Certificate, Limit, Quota, Subject};
use quipu_protocol::environment::{Clock, PeerIdentity, Tls};
use quipu_protocol::{Timestamp, UserName, point, v1};
use quipu_sdk::system::tls::{SystemTls, TlsError};
use quipu_state::AccessRules;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::connection::LoginEnd;
use super::kafka_listener::KafkaListener;
use super::{Principal, count};
use crate::config::Settings;
use crate::listener::Newcomers;

pub(crate) use connection::{Connection, Port};
pub(super) use connection::{Login, Rejection, Validity, VerifiedSecret};

/// Maximum number of connections without a login on the gRPC port.
const MAX_PENDING: u64 = 1_024;

/// Number of connections reserved for nodes and the built-in administrator. At most an eighth of all connections is
/// reserved.
const RESERVED: u64 = 512;
/// Lower bound of a user's default quota of connections. One client may need this many.
const MIN_DEFAULT_QUOTA: u64 = 4;
/// Stands for the address of a connection that this node has opened.
const OUTBOUND: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The open connections.
pub(crate) struct Connections {
    tls: Arc<dyn Tls>,
    /// The same as `tls`, if the node has read its certificates from a directory.
    pub(super) files: Option<Arc<SystemTls>>,
    /// Number of reloads that have changed the CAs which a listener trusts.
    listeners_trust_version: AtomicU64,
    clock: Arc<dyn Clock>,
    pub(super) settings: Settings,
    /// Replaced only while `open` is locked, so that no login misses a change.
    rules: watch::Sender<Arc<AccessRules>>,
    open: Mutex<Open>,
    /// Connections that were closed for a limit before their login.
    pub(crate) closed_before_login: AtomicU64,
}

/// Removes a connection from the open ones when it is dropped.
pub(crate) struct Registration {
    pub(super) connections: Arc<Connections>,
    pub(super) client: Arc<Connection>,
}

#[derive(Default)]
struct Open {
    last_number: u64,
    by_number: BTreeMap<u64, Arc<Connection>>,
    /// Connections without a login, for each [`Port`].
    pending: [Newcomers; 2],
    /// Connections of each user, for each [`Port`].
    by_user: BTreeMap<UserName, [u64; 2]>,
    /// Sum of `by_user`.
    user_connections: u64,
    /// Number of gRPC and Kafka connections that were admitted without TLS.
    plaintext: u64,
    /// No certificate or secret of a login ends before this time.
    next_end: Option<Timestamp>,
    /// Version of the trusted CAs when the logins were last checked.
    trust_version: u64,
}

impl Connections {
    /// Creates an empty set of connections. `settings.max_connections` must already be lowered to fit the process's
    /// limit of open files.
    pub(super) fn new(
        tls: Arc<dyn Tls>,
        files: Option<Arc<SystemTls>>,
        clock: Arc<dyn Clock>,
        settings: Settings,
    ) -> Self {
        let rules = watch::Sender::default();
        let open = Mutex::default();
        Self {
            tls,
            files,
            listeners_trust_version: AtomicU64::new(0),
            clock,
            settings,
            rules,
            open,
            closed_before_login: AtomicU64::new(0),
        }
    }

    pub(crate) fn tls(&self) -> &Arc<dyn Tls> {
        &self.tls
    }

    /// Reads the certificates of `listener` again. If its CAs have changed, [`enforce`](Self::enforce) checks all logins.
    pub(super) fn reload(&self, listener: &KafkaListener) -> Result<(), TlsError> {
        let Some(tls) = &listener.tls else { return Ok(()) };
        let has_other_authorities = tls.reload()?;
        if has_other_authorities {
            count(&self.listeners_trust_version);
        }
        Ok(())
    }

    /// Makes [`enforce`](Self::enforce) check all logins, because a key of the OpenID provider has ended.
    pub(super) fn on_key_withdrawn(&self) {
        self.open.lock().next_end = Some(Timestamp::new(0));
    }

    /// Returns true if a handshake on the port of `client` would still accept `certificate`.
    fn trusts(&self, client: &Connection, certificate: &Certificate) -> bool {
        match client.listener.as_ref().and_then(|listener| listener.tls.as_ref()) {
            Some(of_listener) => of_listener.trusts(certificate),
            None => self.tls.trusts(certificate),
        }
    }

    pub(super) fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    pub(super) fn allows_plaintext(&self) -> bool {
        self.settings.allow_plaintext == 1
    }

    pub(super) fn rules(&self) -> Arc<AccessRules> {
        Arc::clone(&self.rules.borrow())
    }

    pub(super) fn watch_rules(&self) -> watch::Receiver<Arc<AccessRules>> {
        self.rules.subscribe()
    }

    /// Adds a connection without a login. Closes the oldest such one if there are too many.
    pub(super) fn register(
        self: &Arc<Self>,
        from: SocketAddr,
        port: Port,
        listener: Option<Arc<KafkaListener>>,
    ) -> Registration {
        let mut open = self.open.lock();
        if let Some(oldest) = self.displaced(&open.pending[port as usize], from.ip(), port) {
            count(&self.closed_before_login);
            open.close(oldest);
        }
        let registration = self.add(&mut open, from, port, listener);
        open.pending[port as usize].insert(from.ip(), registration.client.number);
        registration
    }

    /// Returns the connection that has to make room for a new one from `address`, if a limit is reached.
    fn displaced(&self, pending: &Newcomers, address: IpAddr, port: Port) -> Option<u64> {
        if pending.count_from(address) >= self.max_pending_of_address(port) {
            return pending.oldest_from(address);
        }
        if pending.count() >= self.max_pending(port) {
            return pending.first_to_close();
        }
        None
    }

    /// Adds a connection that this node has opened.
    pub(super) fn register_outbound(self: &Arc<Self>) -> Registration {
        self.add(&mut self.open.lock(), OUTBOUND, Port::Grpc, None)
    }

    fn add(
        self: &Arc<Self>,
        open: &mut Open,
        from: SocketAddr,
        port: Port,
        listener: Option<Arc<KafkaListener>>,
    ) -> Registration {
        open.last_number += 1;
        let client = Arc::new(Connection {
            number: open.last_number,
            from,
            port,
            listener,
            peer: OnceLock::new(),
            login: Mutex::default(),
            calls_without_login: tokio::sync::Mutex::default(),
            running_checks: AtomicU64::new(0),
            finished_checks: AtomicU64::new(0),
            probed: CancellationToken::new(),
            logged_in: CancellationToken::new(),
            failed: CancellationToken::new(),
            closed: CancellationToken::new(),
        });
        open.by_number.insert(client.number, Arc::clone(&client));
        Registration { connections: Arc::clone(self), client }
    }

    /// Limit of the connections without a login. Half of a port's connections stay free for clients that have logged
    /// in.
    fn max_pending(&self, port: Port) -> u64 {
        match port {
            Port::Grpc => MAX_PENDING.min(self.settings.max_connections / 2),
            Port::Http => self.settings.http_connections.div_ceil(2),
        }
    }

    /// Limit of one address's connections without a login, so that it cannot displace those of all others.
    fn max_pending_of_address(&self, port: Port) -> u64 {
        match port {
            Port::Grpc => self.settings.logins_per_address,
            Port::Http => self.settings.logins_per_address.min(self.max_pending(port).div_ceil(2)),
        }
    }

    /// Limit of the connections of all users. The rest is for logins, nodes and the built-in administrator.
    fn max_user_connections(&self) -> u64 {
        self.settings.max_connections - self.max_pending(Port::Grpc) - RESERVED.min(self.settings.max_connections / 8)
    }

    /// Checks that `user`, which has `open` connections, may have another one on `port`.
    fn check_quota(&self, rules: &AccessRules, user: &UserName, port: Port, open: [u64; 2]) -> Result<(), Rejection> {
        let limit = match rules.limit(user, Quota::Connections) {
            Limit::Unlimited => u64::MAX,
            Limit::Of(limit) => limit,
            Limit::Share(_) => (self.max_user_connections() / 4).max(MIN_DEFAULT_QUOTA),
        };
        if open.iter().sum::<u64>() >= limit {
            return Err(Rejection::TooManyConnections(limit));
        }
        // A user gets a quarter of the HTTP connections, so that others can load pages and metrics too.
        let http_limit = self.settings.http_connections.div_ceil(4);
        if port == Port::Http && open[port as usize] >= http_limit && !rules.is_administrator(user) {
            return Err(Rejection::TooManyConnections(http_limit));
        }
        Ok(())
    }

    /// Sets the login of a connection, or replaces it by one of the same principal.
    pub(super) fn log_in(&self, client: &Connection, login: Login) -> Result<(), Rejection> {
        let mut open = self.open.lock();
        if !open.by_number.contains_key(&client.number) {
            return Err(Rejection::Closed);
        }
        let rules = self.rules();
        let end = client.check(&login, &rules, self.clock.wall())?;
        // The CAs may have changed since the handshake.
        if let Some(PeerIdentity::Certified(certificate)) = client.peer.get()
            && !self.trusts(client, certificate)
        {
            return Err(LoginEnd::CertificateUntrusted.into());
        }
        match (client.login(), &login.principal) {
            (Some(before), principal) if before.principal == *principal => {}
            (Some(_), _) => return Err(Rejection::Invalid("the connection belongs to another user")),
            (None, Principal::User(name)) => {
                self.check_quota(&rules, name, client.port, open.by_user.get(name).copied().unwrap_or_default())?;
                if !name.is_admin() && open.user_connections >= self.max_user_connections() {
                    return Err(Rejection::Full(self.max_user_connections()));
                }
                open.user_connections += 1;
                open.by_user.entry(name.clone()).or_default()[client.port as usize] += 1;
            }
            (None, Principal::Plaintext) => open.plaintext += u64::from(client.port == Port::Grpc),
            (None, Principal::Node(_)) => {}
        }
        open.pending[client.port as usize].remove(client.from.ip(), client.number);
        open.next_end = earlier(open.next_end, end);
        *client.login.lock() = Some(login);
        client.logged_in.cancel();
        Ok(())
    }

    /// Adopts `rules` if given, and closes the connections whose login is no longer valid.
    ///
    /// The logins are checked only if the rules or the trusted CAs have changed, or a credential may have expired.
    /// Returns true if they were checked.
    pub(super) fn enforce(&self, rules: Option<Arc<AccessRules>>) -> bool {
        let trust_version = self.tls.trust_version() + self.listeners_trust_version.load(Ordering::Relaxed);
        let now = self.clock.wall();
        let mut open = self.open.lock();
        let has_other_authorities = open.trust_version != trust_version;
        open.trust_version = trust_version;
        let mut has_other_rules = false;
        if let Some(rules) = rules
            && !Arc::ptr_eq(&rules, &self.rules())
        {
            self.rules.send_replace(rules);
            has_other_rules = true;
        }
        let may_have_ended = open.next_end.is_some_and(|end| end <= now);
        if !has_other_rules && !has_other_authorities && !may_have_ended {
            return false;
        }

        // Each login is checked again.
        let rules = self.rules();
        let mut next_end = None;
        let mut ended = Vec::new();
        for client in open.by_number.values() {
            let Some(login) = client.login() else { continue };
            let checked = match client.peer.get() {
                Some(PeerIdentity::Certified(certificate))
                    if has_other_authorities && !self.trusts(client, certificate) =>
                {
                    Err(LoginEnd::CertificateUntrusted)
                }
                _ => client.check(&login, &rules, now),
            };
            match checked {
                Ok(end) => next_end = earlier(next_end, end),
                Err(end) => {
                    let reason = end.text();
                    let from = (client.from != OUTBOUND).then(|| tracing::field::display(client.from));
                    tracing::info!(of = %login.principal, from, reason, "closing a connection");
                    point!("login-ended");
                    ended.push(client.number);
                }
            }
        }
        open.next_end = next_end;
        for number in ended {
            open.close(number);
        }
        true
    }

    /// Number of gRPC connections without a login, and its limit.
    pub(crate) fn pending(&self) -> (u64, u64) {
        (self.open.lock().pending[Port::Grpc as usize].count(), self.max_pending(Port::Grpc))
    }

    /// Returns the reason why other nodes and clients would refuse this node's certificate; `None` if it is valid.
    pub(crate) fn defect_of_own_certificate(&self) -> Option<&'static str> {
        let own = self.tls.own()?;
        let now = self.clock.wall();
        if now > own.certificate.expires_at {
            return Some("the node's certificate has expired: issue a new one with `quipu certs node`");
        }
        if now > own.authority_expires_at {
            return Some("the certificate of the node's CA has expired: see `quipu certs rotate-ca`");
        }
        let is_revoked = self.rules().revoked_keys().contains_key(&own.certificate.key);
        is_revoked.then_some("the node's key is revoked: issue a new certificate with `quipu certs node`")
    }

    /// Returns true if the node's certificate is one that all nodes may share.
    pub(crate) fn is_for_any_node(&self) -> bool {
        self.tls.own().is_some_and(|own| own.certificate.subject == Subject::AnyNode)
    }

    /// State of the node's TLS.
    pub(crate) fn report(&self) -> Option<v1::NodeSecurity> {
        let own = self.tls.own()?;
        let is_key_revoked = self.rules().revoked_keys().contains_key(&own.certificate.key);
        Some(v1::NodeSecurity {
            is_key_revoked,
            certificate_expires_at: own.certificate.expires_at.get(),
            authority_expires_at: own.authority_expires_at.get(),
            allows_plaintext: self.allows_plaintext(),
            plaintext_connections: self.open.lock().plaintext,
            key_id: own.certificate.key.to_bytes(),
        })
    }

    /// Counts a connection that has not logged in in time.
    pub(super) fn on_login_timeout(&self) {
        self.closed_before_login.fetch_add(1, Ordering::Relaxed);
    }
}

impl Open {
    /// Closes a connection, and removes it from all counts. Does nothing if it is closed already.
    fn close(&mut self, number: u64) {
        let Some(client) = self.by_number.remove(&number) else { return };
        client.closed.cancel();
        match client.login().map(|login| login.principal) {
            None => self.pending[client.port as usize].remove(client.from.ip(), number),
            Some(Principal::User(name)) => {
                self.user_connections -= 1;
                let counts = self.by_user.entry(name.clone()).or_default();
                counts[client.port as usize] -= 1;
                if *counts == [0; 2] {
                    self.by_user.remove(&name);
                }
            }
            Some(Principal::Plaintext) => self.plaintext -= u64::from(client.port == Port::Grpc),
            Some(Principal::Node(_)) => {}
        }
    }
}

impl Registration {
    pub(crate) fn connection(&self) -> Arc<Connection> {
        Arc::clone(&self.client)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.connections.open.lock().close(self.client.number);
    }
}

/// Returns the earlier of two ends. `None` means no end.
fn earlier(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
