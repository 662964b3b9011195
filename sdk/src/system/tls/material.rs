//! Certificates and keys as text, and their contents.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::iter;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quipu_protocol::Timestamp;
use quipu_protocol::access::{Certificate, KeyId, Subject};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::GeneralName;

use super::distinguished_name::rfc2253;
use super::{AUTHORITIES_FILE, CERTIFICATE_FILE, KEY_FILE, TlsError};

/// Maximum size of a file with certificates or a key, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The contents of a directory of certificates, in PEM.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Pem {{ .. }}")]
pub struct Pem {
    /// Certificates of the trusted CAs.
    pub authorities: String,
    /// The own certificate and its key.
    pub own: Option<(String, String)>,
}

impl Pem {
    /// Reads the files in `directory`.
    pub fn read(directory: &Path) -> Result<Self, TlsError> {
        let own = match read(directory, CERTIFICATE_FILE) {
            Err(TlsError::Unreadable { source, .. }) if source.kind() == io::ErrorKind::NotFound => None,
            certificate => Some((certificate?, read(directory, KEY_FILE)?)),
        };
        Ok(Self { authorities: read(directory, AUTHORITIES_FILE)?, own })
    }

    /// Reads the trusted CAs, and no certificate: a user with a secret does not present one.
    pub fn authorities_only(directory: &Path) -> Result<Self, TlsError> {
        let path = directory.join(AUTHORITIES_FILE);
        let authorities = fs::read_to_string(&path).map_err(|source| TlsError::Unreadable { path, source })?;
        Ok(Self { authorities, own: None })
    }
}

pub(super) fn read(directory: &Path, file: &str) -> Result<String, TlsError> {
    read_file(directory.join(file))
}

pub(super) fn read_file(path: PathBuf) -> Result<String, TlsError> {
    let mut text = String::new();
    match File::open(&path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text)) {
        Ok(bytes) if bytes as u64 <= MAX_FILE_BYTES => Ok(text),
        Ok(_) => Err(TlsError::Unreadable {
            path,
            source: io::Error::other(format!("it has more than {MAX_FILE_BYTES} bytes")),
        }),
        Err(source) => Err(TlsError::Unreadable { path, source }),
    }
}

/// The contents of a certificate, which was not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The node or user that it belongs to. `None` unless it names exactly one: a CA's certificate names none.
    pub subject: Option<Subject>,
    /// Its distinguished name.
    pub name: String,
    /// Its distinguished name in the form of RFC 2253, such as `CN=billing,O=Shop`.
    pub rfc2253_name: String,
    /// Distinguished name of the CA that has signed it.
    pub issuer: String,
    /// True if it belongs to a CA.
    pub is_authority: bool,
    /// Its public key.
    pub key: KeyId,
    /// Its host names and IP addresses.
    pub hosts: Vec<String>,
    /// First moment at which it is valid.
    pub valid_from: Timestamp,
    /// Last moment at which it is valid.
    pub expires_at: Timestamp,
    /// The certificate in DER.
    pub der: Bytes,
}

/// Returns the contents of the certificates in `pem`, of which there is at least one.
pub fn inspect(pem: &str) -> Result<Vec<CertificateInfo>, TlsError> {
    const WHAT: &str = "certificate";
    certificates(WHAT, pem)?.iter().map(|der| CertificateInfo::of(WHAT, der)).collect()
}

/// Decodes the certificates in `pem`, of which there is at least one.
pub(super) fn certificates(what: &'static str, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    // The decoder's error is dropped, since it may quote a line of the file, which may be part of a key.
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(TlsError::invalid(what, "expected certificates in PEM")),
    }
}

/// Decodes the key in `pem`.
pub(super) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    // PKCS #8 marks an encrypted key in its label. The older formats mark it in a header.
    if pem.contains("BEGIN ENCRYPTED") || pem.contains(",ENCRYPTED") {
        return Err(TlsError::invalid(KEY_FILE, "it is encrypted: store it without a passphrase (`openssl pkey`)"));
    }
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| TlsError::invalid(KEY_FILE, "expected a key in PEM"))
}

/// Returns the contents of a chain that rustls has verified.
pub(super) fn certificate(chain: &[CertificateDer<'_>]) -> Result<Certificate, TlsError> {
    let (first, rest) = chain.split_first().ok_or_else(|| TlsError::invalid(CERTIFICATE_FILE, "it is empty"))?;
    let CertificateInfo { subject, key, expires_at, der, .. } = CertificateInfo::of(CERTIFICATE_FILE, first)?;
    let reason = "expected one URI quipu://node/NUMBER or quipu://user/NAME among the subject alternative names. A \
                  certificate that all nodes share has the DNS name node.quipu.internal, and no such URI";
    let subject = subject.ok_or_else(|| TlsError::invalid(CERTIFICATE_FILE, reason))?;
    let chain = iter::once(der).chain(rest.iter().map(|der| Bytes::copy_from_slice(der))).collect();
    Ok(Certificate { subject, key, expires_at, chain })
}

impl CertificateInfo {
    pub(super) fn of(what: &'static str, der: &[u8]) -> Result<Self, TlsError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|error| TlsError::invalid(what, error))?;
        let names = parsed.subject_alternative_name().map_err(|error| TlsError::invalid(what, error))?;
        let mut subjects = Vec::new();
        let mut hosts = Vec::new();
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::URI(uri) if uri.starts_with(Subject::SCHEME) => subjects.push(Subject::from_uri(uri).ok()),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    if let Some(address) = ip_address(bytes) {
                        hosts.push(address.to_string());
                    }
                }
                _ => {}
            }
        }
        let subject = match subjects.len() {
            0 => subject_of_hosts(&hosts),
            1 => subjects.remove(0),
            _ => None,
        };
        let time = |time: x509_parser::time::ASN1Time| Timestamp::new(time.timestamp().saturating_mul(1_000));
        Ok(Self {
            subject,
            name: parsed.subject().to_string(),
            rfc2253_name: rfc2253(parsed.subject()),
            issuer: parsed.issuer().to_string(),
            is_authority: parsed.is_ca(),
            key: KeyId::of(parsed.public_key().raw),
            hosts,
            valid_from: time(parsed.validity().not_before),
            expires_at: time(parsed.validity().not_after),
            der: Bytes::copy_from_slice(der),
        })
    }

    /// Returns the certificate in PEM.
    pub fn pem(&self) -> String {
        use base64::Engine as _;
        let lines = self.der.chunks(48).map(|line| base64::engine::general_purpose::STANDARD.encode(line) + "\n");
        format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", lines.collect::<String>())
    }
}

/// Returns the subject of a certificate without a URI, if exactly one of its `hosts` stands for one.
fn subject_of_hosts(hosts: &[String]) -> Option<Subject> {
    let has = |name: &str| hosts.iter().any(|host| host == name);
    match (has(super::NODE_NAME), has(super::ADMIN_NAME)) {
        (true, false) => Some(Subject::AnyNode),
        (false, true) => Some(Subject::User(quipu_protocol::UserName::admin())),
        _ => None,
    }
}

/// Decodes an IPv4 or IPv6 address; `None` for any other length.
fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(v4));
    }
    let v6 = <[u8; 16]>::try_from(bytes).ok()?;
    Some(IpAddr::from(v6))
}
