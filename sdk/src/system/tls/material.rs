//! Certificates and keys as text, and their contents.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::iter;
use std::path::Path;

use bytes::Bytes;
use quipu_protocol::Timestamp;
use quipu_protocol::access::{Certificate, KeyId, Subject};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry as oid;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::{AUTHORITIES_FILE, CERTIFICATE_FILE, KEY_FILE, TlsError};

/// Maximum size of a file with certificates or a key, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The keys that are supported, and the hashes in signatures.
pub(super) const KEYS: &str = "P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits";
pub(super) const HASHES: &str = "SHA-256, SHA-384 or SHA-512";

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
    let path = directory.join(file);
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
    /// Its holder; `None` unless it names exactly one, such as for a CA.
    pub subject: Option<Subject>,
    /// Its distinguished name.
    pub name: String,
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
    // An error of the decoder may quote a line, which may be part of a key.
    let found = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    found.filter(|found| !found.is_empty()).ok_or_else(|| TlsError::invalid(what, "expected certificates in PEM"))
}

/// Decodes the key in `pem`.
pub(super) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    // The label of PKCS #8, or the header of the older formats.
    if pem.contains("BEGIN ENCRYPTED") || pem.contains(",ENCRYPTED") {
        return Err(TlsError::invalid(KEY_FILE, "it is encrypted: store it without a passphrase (`openssl pkey`)"));
    }
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| TlsError::invalid(KEY_FILE, "expected a key in PEM"))
}

/// Checks the keys and signatures of an own chain. The errors of rustls would blame something else.
pub(super) fn check_algorithms(chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    let weak = [
        (oid::OID_PKCS1_SHA1WITHRSA, "SHA-1"),
        (x509_parser::der_parser::oid!(1.2.840.10045.4.1), "SHA-1"),
        (oid::OID_PKCS1_MD5WITHRSAENC, "MD5"),
    ];
    for (_, certificate) in chain.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok()) {
        check_key(CERTIFICATE_FILE, &certificate.subject().to_string(), certificate.public_key(), certificate.is_ca())?;
        // Nobody verifies the signature of a root.
        let hash = weak.iter().find(|(id, _)| {
            *id == certificate.signature_algorithm.algorithm && certificate.issuer() != certificate.subject()
        });
        if let Some((_, hash)) = hash {
            let reason = format!("{} is signed with {hash}: issue it again with {HASHES}", certificate.subject());
            return Err(TlsError::invalid(CERTIFICATE_FILE, reason));
        }
    }
    Ok(())
}

/// Checks that the issuer of the last certificate of `chain` is `trusted`, and has a supported key.
pub(super) fn check_issuer(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    let Some(Ok((_, last))) = chain.last().map(|der| x509_parser::parse_x509_certificate(der)) else { return Ok(()) };
    let mut roots = trusted.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
    let issuer = last.issuer().to_string();
    let Some((_, root)) = roots.find(|(_, root)| root.subject() == last.issuer()) else {
        let reason = format!(
            "no CA in {AUTHORITIES_FILE} has signed it: its issuer is {issuer}. If that is an intermediate CA, add its \
             certificate to the end of {CERTIFICATE_FILE}"
        );
        return Err(TlsError::invalid(CERTIFICATE_FILE, reason));
    };
    check_key(AUTHORITIES_FILE, &issuer, root.public_key(), true)
}

fn check_key(file: &'static str, name: &str, key: &SubjectPublicKeyInfo<'_>, is_ca: bool) -> Result<(), TlsError> {
    // ring verifies with larger keys than it signs with.
    let rsa_bits = 2_048..=if is_ca { 8_192 } else { 4_096 };
    let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let found = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            (!rsa_bits.contains(&bits)).then(|| format!("RSA with {bits} bits"))
        }
        Ok(PublicKey::EC(_)) if curve == Some(oid::OID_NIST_EC_P521) => Some("P-521".to_owned()),
        Ok(PublicKey::EC(_)) if curve == Some(oid::OID_EC_P256) || curve == Some(oid::OID_NIST_EC_P384) => None,
        _ if key.algorithm.algorithm == oid::OID_SIG_ED25519 => None,
        _ => Some(format!("the kind {}", curve.as_ref().unwrap_or(&key.algorithm.algorithm))),
    };
    found.map_or(Ok(()), |found| {
        Err(TlsError::invalid(file, format!("{name} has a key of {found}, which is not supported: use {KEYS}")))
    })
}

/// Returns the contents of a chain that rustls has verified.
pub(super) fn certificate(chain: &[CertificateDer<'_>]) -> Result<Certificate, TlsError> {
    let (first, rest) = chain.split_first().ok_or_else(|| TlsError::invalid(CERTIFICATE_FILE, "it is empty"))?;
    let CertificateInfo { subject, key, expires_at, der, .. } = CertificateInfo::of(CERTIFICATE_FILE, first)?;
    let reason = "expected one URI quipu://node/NUMBER or quipu://user/NAME among the subject alternative names";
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
                    let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
                    hosts.extend(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(Into::into)).map(|ip| ip.to_string()));
                }
                _ => {}
            }
        }
        let time = |time: x509_parser::time::ASN1Time| Timestamp::new(time.timestamp().saturating_mul(1_000));
        Ok(Self {
            subject: subjects.pop().flatten().filter(|_| subjects.is_empty()),
            name: parsed.subject().to_string(),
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
