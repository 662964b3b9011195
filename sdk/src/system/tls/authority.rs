//! A CA, which issues the certificates of nodes and users. Keys are ECDSA on P-256.

use std::path::Path;
use std::time::Duration;

use quipu_protocol::Timestamp;
use quipu_protocol::access::{KeyId, Subject};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use time::OffsetDateTime;

use super::material::{self, CertificateInfo};
use super::{AUTHORITIES_FILE, AUTHORITY_KEY_FILE, NODE_NAME, TlsError};

/// A CA with its key.
#[derive(derive_more::Debug)]
#[debug("Authority {{ .. }}")]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateInfo,
}

/// Time during which a certificate is valid. Certificates store whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its first moment.
    pub from: Timestamp,
    /// Its last moment.
    pub until: Timestamp,
}

/// A new certificate and its key, in PEM.
#[derive(Clone, derive_more::Debug)]
#[debug("Issued {{ .. }}")]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl Validity {
    /// Default lifetime of the certificates of nodes and users: a year.
    pub const CERTIFICATE: Duration = Duration::from_secs(365 * 86_400);
    /// Default lifetime of a CA: ten years.
    pub const AUTHORITY: Duration = Duration::from_secs(3_650 * 86_400);

    /// Valid for `lifetime` from `now`. Begins an hour earlier, for clocks that are behind.
    pub fn starting(now: Timestamp, lifetime: Duration) -> Self {
        let until = now.get().saturating_add(i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX));
        Self { from: Timestamp::new(now.get().saturating_sub(3_600_000)), until: Timestamp::new(until) }
    }

    fn parameters(self, common_name: String) -> Result<CertificateParams, TlsError> {
        let mut parameters = CertificateParams::default();
        parameters.not_before = date(self.from)?;
        parameters.not_after = date(self.until)?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, common_name);
        Ok(parameters)
    }
}

impl Authority {
    /// Creates a CA with a new key.
    pub fn generate(validity: Validity) -> Result<Self, TlsError> {
        let key = generate_key()?;
        // Each CA has a name of its own, since two are trusted during a rotation.
        let mut parameters = validity.parameters(format!("Quipu CA {:.12}", key_id(&key).to_string()))?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters.self_signed(&key).map_err(|error| TlsError::invalid(AUTHORITIES_FILE, error))?;
        let certificate = CertificateInfo::of(AUTHORITIES_FILE, certificate.der())?;
        Ok(Self { issuer: Issuer::new(parameters, key), certificate })
    }

    /// Reads `ca.key` in `directory`, and finds its certificate in `ca.crt`.
    pub fn read(directory: &Path) -> Result<Self, TlsError> {
        Self::from_pem(&material::read(directory, AUTHORITIES_FILE)?, &material::read(directory, AUTHORITY_KEY_FILE)?)
    }

    /// Returns the CA with `key`, whose certificate is among `authorities`.
    pub fn from_pem(authorities: &str, key: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key)
            .map_err(|_| TlsError::invalid(AUTHORITY_KEY_FILE, "expected a PKCS #8 key in PEM"))?;
        for der in material::certificates(AUTHORITIES_FILE, authorities)? {
            let certificate = CertificateInfo::of(AUTHORITIES_FILE, &der)?;
            if certificate.key == key_id(&key) {
                let issuer =
                    Issuer::from_ca_cert_der(&der, key).map_err(|error| TlsError::invalid(AUTHORITIES_FILE, error))?;
                return Ok(Self { issuer, certificate });
            }
        }
        Err(TlsError::invalid(AUTHORITY_KEY_FILE, format!("it belongs to no certificate in {AUTHORITIES_FILE}")))
    }

    /// Its certificate.
    pub fn certificate(&self) -> &CertificateInfo {
        &self.certificate
    }

    /// Returns its private key in PEM.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate with a new key. `hosts` are the names and IP addresses of a node, for
    /// tools that verify them, such as curl. Users have none.
    pub fn issue(&self, subject: &Subject, hosts: &[String], validity: Validity) -> Result<Issued, TlsError> {
        let key = generate_key()?;
        let certificate = self.sign(subject, hosts, &key.subject_public_key_info(), validity)?;
        Ok(Issued { certificate, key: key.serialize_pem() })
    }

    /// Issues a certificate in PEM for `public_key`, a SubjectPublicKeyInfo in DER. Its validity is cut short so that
    /// it does not outlast the CA's certificate.
    pub fn sign(
        &self,
        subject: &Subject,
        hosts: &[String],
        public_key: &[u8],
        validity: Validity,
    ) -> Result<String, TlsError> {
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(|error| TlsError::invalid("public key", error))?;
        // Otherwise the certificate's key would have another id than the one that was asked for.
        if key.subject_public_key_info() != public_key {
            return Err(TlsError::invalid("public key", "expected a SubjectPublicKeyInfo in DER, and nothing else"));
        }
        let validity = Validity { until: validity.until.min(self.certificate.expires_at), ..validity };
        let mut parameters = validity.parameters(subject.to_string())?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if subject.as_node().is_some() {
            parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            for host in hosts.iter().filter(|host| *host != NODE_NAME) {
                parameters.subject_alt_names.push(alternative_name(host)?);
            }
            parameters.subject_alt_names.push(alternative_name(NODE_NAME)?);
        }
        let uri = subject.uri().try_into().map_err(|error| TlsError::invalid("subject", error))?;
        parameters.subject_alt_names.push(SanType::URI(uri));
        let signed =
            parameters.signed_by(&key, &self.issuer).map_err(|error| TlsError::invalid("certificate", error))?;
        Ok(signed.pem())
    }
}

fn date(at: Timestamp) -> Result<OffsetDateTime, TlsError> {
    match OffsetDateTime::from_unix_timestamp(at.get() / 1_000) {
        Ok(date) if date.year() >= 1970 => Ok(date),
        _ => Err(TlsError::invalid("lifetime", "expected times between the years 1970 and 9999")),
    }
}

/// Returns the subject alternative name for a host name or an IP address.
fn alternative_name(host: &str) -> Result<SanType, TlsError> {
    if let Ok(ip) = host.parse() {
        return Ok(SanType::IpAddress(ip));
    }
    let is_dns_name = rustls::pki_types::DnsName::try_from(host).is_ok();
    if is_dns_name && let Ok(name) = host.try_into() {
        return Ok(SanType::DnsName(name));
    }
    Err(TlsError::invalid("host", format!("{host:?} is neither a host name nor an IP address")))
}

pub(super) fn generate_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|error| TlsError::invalid("key", error))
}

fn key_id(key: &KeyPair) -> KeyId {
    KeyId::of(&key.subject_public_key_info())
}
