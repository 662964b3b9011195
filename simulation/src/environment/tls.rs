//! Simulated TLS: identities without cryptography.
//!
//! ```text
//!   connect ─▶ certificate of the host behind the address ─┬─▶ checked by the own wall clock
//!   accept  ─▶ that of the holder in the preamble ─────────┘
//! ```
//!
//! Only the preamble precedes the plain bytes, so that relays can read them. A handshake takes no time, and
//! uses the certificate that its holder has at that moment. All hosts trust the same CAs.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::access::{Certificate, KeyId, Subject};
use quipu_protocol::environment::{
    BoxFuture, Clock, Connection, Handshake, HttpVersion, OwnCertificate, PeerIdentity, Tls,
};
use quipu_protocol::{NodeId, Timestamp};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::clock::wall_at;
use super::network::PassedAddresses;

/// First byte of a preamble, as of a real handshake. The holder's number follows in 8 bytes.
const PREAMBLE: u8 = 0x16;
/// Lifetime of CAs and of ordinary certificates: longer than any jump of a clock.
const LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Number of a CA that is never trusted. The cluster's own have higher ones.
const FOREIGN: u64 = 0;

/// Owner of a certificate, which outlasts its renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder(u64);

impl Holder {
    /// A client without a certificate.
    pub(crate) const ANONYMOUS: Self = Self(0);
}

/// All certificates and CAs of a run.
#[derive(Default)]
pub(crate) struct Certificates(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    certificates: BTreeMap<Holder, Certificate>,
    /// Holders of the hosts that accept connections.
    hosts: BTreeMap<String, Holder>,
    /// Trusted CAs are those with `retired < number <= added + 1`. The last one signs.
    retired: u64,
    added: u64,
    keys: u64,
    /// Keys that are out of use, and wait for their revocation.
    replaced_keys: Vec<KeyId>,
}

impl Registry {
    fn issue(&mut self, holder: Holder, subject: Subject, expires_at: Option<Timestamp>) -> Option<Certificate> {
        self.keys += 1;
        let certificate = Certificate {
            subject,
            key: KeyId::of(&self.keys.to_be_bytes()),
            expires_at: expires_at.unwrap_or(wall_at(LIFETIME)),
            chain: signed_by(self.added + 1),
        };
        self.certificates.insert(holder, certificate)
    }
}

impl Certificates {
    /// Adds a holder with a certificate. Without `expires_at`, that outlasts the run.
    pub(crate) fn issue(&self, subject: Subject, expires_at: Option<Timestamp>) -> Holder {
        let mut registry = self.0.lock();
        let holder = Holder(registry.certificates.len() as u64 + 1);
        registry.issue(holder, subject, expires_at);
        holder
    }

    /// Adds a holder with a certificate of another CA.
    pub(crate) fn forge(&self, subject: Subject) -> Holder {
        let holder = self.issue(subject, None);
        self.0.lock().certificates.get_mut(&holder).expect("it was issued").chain = signed_by(FOREIGN);
        holder
    }

    /// Gives `host` a certificate of `node`, and returns its identity.
    pub(crate) fn for_host(self: &Arc<Self>, host: &str, node: u64) -> Identity {
        let holder = self.issue(Subject::Node(NodeId::new(node)), None);
        self.0.lock().hosts.insert(host.to_owned(), holder);
        Identity { certificates: Arc::clone(self), holder }
    }

    /// Replaces a certificate by one with a new key. Returns the old key.
    pub(crate) fn renew(&self, holder: Holder, expires_at: Option<Timestamp>) -> Option<KeyId> {
        let subject = self.of(holder)?.subject;
        Some(self.0.lock().issue(holder, subject, expires_at)?.key)
    }

    /// Trusts a new CA besides the others, and lets it sign all certificates again. Returns its number.
    pub(crate) fn add_authority(&self) -> u64 {
        let mut registry = self.0.lock();
        registry.added += 1;
        let authority = registry.added + 1;
        for certificate in registry.certificates.values_mut().filter(|certificate| authority_of(certificate) != FOREIGN)
        {
            certificate.chain = signed_by(authority);
        }
        authority
    }

    /// Ends the trust in all CAs before `authority`.
    pub(crate) fn retire_before(&self, authority: u64) {
        let mut registry = self.0.lock();
        registry.retired = registry.retired.max(authority - 1);
    }

    /// Requests the revocation of keys that are out of use.
    pub(crate) fn discard(&self, keys: Vec<KeyId>) {
        self.0.lock().replaced_keys.extend(keys);
    }

    /// Removes a key from those that wait for their revocation.
    pub(crate) fn take_discarded(&self) -> Option<KeyId> {
        self.0.lock().replaced_keys.pop()
    }

    /// The present certificate of `holder`.
    pub(crate) fn of(&self, holder: Holder) -> Option<Certificate> {
        self.0.lock().certificates.get(&holder).cloned()
    }

    fn holder_at(&self, host: &str) -> Option<Holder> {
        self.0.lock().hosts.get(host).copied()
    }

    fn check(&self, certificate: &Certificate, now: Timestamp) -> io::Result<()> {
        let reason = if authority_of(certificate) <= self.0.lock().retired {
            "no trusted CA has signed the certificate"
        } else if now > certificate.expires_at {
            "the certificate has expired"
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

fn signed_by(authority: u64) -> Arc<[Bytes]> {
    Arc::from([Bytes::copy_from_slice(&authority.to_be_bytes())])
}

fn authority_of(certificate: &Certificate) -> u64 {
    u64::from_be_bytes(certificate.chain[0][..].try_into().expect("the number of a CA"))
}

/// The identity under which a process uses TLS.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) holder: Holder,
}

/// TLS of one process.
pub(super) struct SimulatedTls {
    pub(super) identity: Identity,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) passed: Arc<PassedAddresses>,
}

impl SimulatedTls {
    fn verify(&self, holder: Holder) -> io::Result<PeerIdentity> {
        let Some(certificate) = self.identity.certificates.of(holder) else { return Ok(PeerIdentity::Anonymous) };
        self.identity.certificates.check(&certificate, self.clock.wall())?;
        Ok(PeerIdentity::Certified(certificate))
    }

    async fn accept_preamble(&self, mut connection: Box<dyn Connection>) -> io::Result<Handshake> {
        let first = connection.read_u8().await?;
        if first != PREAMBLE {
            let (reader, writer) = tokio::io::split(connection);
            let connection = tokio::io::join(io::Cursor::new([first]).chain(reader), writer);
            return Ok(Handshake { connection: Box::new(connection), peer: PeerIdentity::Plaintext });
        }
        let holder = Holder(connection.read_u64().await?);
        Ok(Handshake { peer: self.verify(holder)?, connection })
    }
}

impl Tls for SimulatedTls {
    fn connect<'a>(
        &'a self,
        mut connection: Box<dyn Connection>,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Handshake>> {
        Box::pin(async move {
            let host = self.passed.resolve(address).rsplit_once(':').map_or(address, |(host, _)| host);
            let server = self.identity.certificates.holder_at(host).ok_or(io::ErrorKind::InvalidData)?;
            let peer = self.verify(server)?;
            let mut preamble = vec![PREAMBLE];
            preamble.extend(self.identity.holder.0.to_be_bytes());
            connection.write_all(&preamble).await?;
            Ok(Handshake { connection, peer })
        })
    }

    fn accept(
        &self,
        connection: Box<dyn Connection>,
        _: SocketAddr,
        _: HttpVersion,
    ) -> BoxFuture<'_, io::Result<Handshake>> {
        Box::pin(self.accept_preamble(connection))
    }

    /// Changes take effect at once.
    fn reload(&self) -> io::Result<()> {
        Ok(())
    }

    fn trust_version(&self) -> u64 {
        let registry = self.identity.certificates.0.lock();
        registry.added + registry.retired
    }

    fn trusts(&self, certificate: &Certificate) -> bool {
        self.identity.certificates.check(certificate, self.clock.wall()).is_ok()
    }

    fn own(&self) -> Option<OwnCertificate> {
        let certificate = self.identity.certificates.of(self.identity.holder)?;
        Some(OwnCertificate { certificate, authority_expires_at: wall_at(LIFETIME) })
    }

    fn sign(&self, _: NodeId, _: &[String], _: &[u8]) -> io::Result<String> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "no simulated node has the key of the CA"))
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::UserName;

    use super::*;

    fn admin() -> Subject {
        Subject::User(UserName::admin())
    }

    #[test]
    fn certificate_is_refused_after_its_end_and_from_another_ca() {
        let certificates = Certificates::default();
        let check = |holder, now| {
            let certificate = certificates.of(holder).expect("it was issued");
            certificates.check(&certificate, Timestamp::new(now)).map_err(|error| error.kind())
        };
        let brief = certificates.issue(admin(), Some(Timestamp::new(10)));
        assert_eq!(check(brief, 10), Ok(()));
        assert_eq!(check(brief, 11), Err(io::ErrorKind::PermissionDenied));
        certificates.renew(brief, None);
        assert_eq!(check(brief, 11), Ok(()));
        let forged = certificates.forge(admin());
        certificates.add_authority();
        assert_eq!(check(forged, 0), Err(io::ErrorKind::PermissionDenied));
    }

    #[test]
    fn old_certificate_is_trusted_until_its_ca_is_retired() {
        let (certificates, now) = (Certificates::default(), Timestamp::new(0));
        let holder = certificates.issue(admin(), None);
        let old = certificates.of(holder).expect("it was issued");
        let authority = certificates.add_authority();
        certificates.check(&old, now).expect("both CAs are trusted");
        certificates.retire_before(authority);
        certificates.check(&old, now).expect_err("its CA is retired");
        certificates.check(&certificates.of(holder).expect("it was issued"), now).expect("the new CA has signed it");
    }
}
