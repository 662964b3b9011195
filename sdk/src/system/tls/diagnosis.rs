//! Finds the reason why a certificate is refused, and words it with the operator's next step.
//!
//! rustls decides which certificates are valid, but its errors mislead if a key or a hash is unsupported. An "own" key
//! or chain belongs to this process, not to a peer.

use std::ops::RangeInclusive;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry as oid;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::{AUTHORITIES_FILE, CERTIFICATE_FILE, NODE_NAME, TlsError};

/// The keys that are supported, and the hashes in signatures.
const KEYS: &str = "P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits";
const HASHES: &str = "SHA-256, SHA-384 or SHA-512";

/// Sizes of an own RSA key, in bits.
const OWN_RSA_BITS: RangeInclusive<usize> = 2_048..=4_096;
/// Sizes of a CA's RSA key, in bits. ring verifies with larger keys than it signs with.
const AUTHORITY_RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;

/// Checks that the keys and signatures of an own chain are supported.
pub(super) fn check_algorithms(chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    for certificate in chain.iter().filter_map(parse) {
        let name = certificate.subject().to_string();
        let rsa_bits = if certificate.is_ca() { AUTHORITY_RSA_BITS } else { OWN_RSA_BITS };
        check_key(CERTIFICATE_FILE, &name, certificate.public_key(), rsa_bits)?;
        // The signature of a root is never verified.
        let is_root = certificate.issuer() == certificate.subject();
        if !is_root && let Some(hash) = weak_hash(&certificate) {
            let reason = format!("{name} is signed with {hash}: issue it again with {HASHES}");
            return Err(TlsError::invalid(CERTIFICATE_FILE, reason));
        }
    }
    Ok(())
}

/// Returns the most precise reason why rustls has refused the own `chain` with `error`.
pub(super) fn of_own_chain(
    error: &rustls::Error,
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> TlsError {
    if matches!(error, rustls::Error::InvalidCertificate(_))
        && let Err(defect) = check_issuer(chain, trusted)
    {
        return defect;
    }
    TlsError::invalid(CERTIFICATE_FILE, explanation(error))
}

/// Returns the text of `error`, with the next step if it is a common one.
pub(super) fn explanation(error: &rustls::Error) -> String {
    use rustls::CertificateError as Defect;
    let rustls::Error::InvalidCertificate(defect) = error else { return error.to_string() };
    match defect {
        Defect::UnknownIssuer | Defect::BadSignature => format!(
            "no CA in {AUTHORITIES_FILE} has signed it; the certificates of intermediate CAs must follow it in {CERTIFICATE_FILE}"
        ),
        Defect::UnsupportedSignatureAlgorithmContext { .. }
        | Defect::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("its signature is not supported: expected {HASHES}, by a key of {KEYS}")
        }
        Defect::Expired | Defect::ExpiredContext { .. } => {
            "it has expired: issue a new one with `quipu certs`".to_owned()
        }
        Defect::NotValidYet | Defect::NotValidYetContext { .. } => "it is not valid yet: check the clocks".to_owned(),
        Defect::NotValidForName | Defect::NotValidForNameContext { .. } => {
            format!("a node's certificate needs the DNS name {NODE_NAME}")
        }
        // rustls has no variant of its own for this error of its verifier.
        Defect::Other(cause) if cause.to_string().contains("UnsupportedCertVersion") => {
            "it has X.509 version 1: issue it again with an extension, such as basicConstraints=CA:FALSE".to_owned()
        }
        other => other.to_string(),
    }
}

/// Checks that the issuer of the last certificate of `chain` is `trusted`, and has a supported key.
fn check_issuer(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    let Some(last) = chain.last().and_then(parse) else { return Ok(()) };
    let issuer = last.issuer().to_string();
    let Some(root) = trusted.iter().filter_map(parse).find(|root| root.subject() == last.issuer()) else {
        let reason = format!(
            "no CA in {AUTHORITIES_FILE} has signed it: its issuer is {issuer}. If that is an intermediate CA, add its \
             certificate to the end of {CERTIFICATE_FILE}"
        );
        return Err(TlsError::invalid(CERTIFICATE_FILE, reason));
    };
    check_key(AUTHORITIES_FILE, &issuer, root.public_key(), AUTHORITY_RSA_BITS)
}

/// Checks that the `key` of the certificate `name` in `file` is supported.
fn check_key(
    file: &'static str,
    name: &str,
    key: &SubjectPublicKeyInfo<'_>,
    rsa_bits: RangeInclusive<usize>,
) -> Result<(), TlsError> {
    let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let found = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            if rsa_bits.contains(&bits) {
                return Ok(());
            }
            format!("RSA with {bits} bits")
        }
        Ok(PublicKey::EC(_)) if curve == Some(oid::OID_NIST_EC_P521) => "P-521".to_owned(),
        Ok(PublicKey::EC(_)) if curve == Some(oid::OID_EC_P256) || curve == Some(oid::OID_NIST_EC_P384) => {
            return Ok(());
        }
        _ if key.algorithm.algorithm == oid::OID_SIG_ED25519 => return Ok(()),
        _ => format!("the kind {}", curve.as_ref().unwrap_or(&key.algorithm.algorithm)),
    };
    Err(TlsError::invalid(file, format!("{name} has a key of {found}, which is not supported: use {KEYS}")))
}

/// Returns the name of the hash in the signature of `certificate`, if that hash is too weak.
fn weak_hash(certificate: &X509Certificate<'_>) -> Option<&'static str> {
    let algorithm = &certificate.signature_algorithm.algorithm;
    let ecdsa_with_sha1 = x509_parser::der_parser::oid!(1.2.840.10045.4.1);
    if *algorithm == oid::OID_PKCS1_SHA1WITHRSA || *algorithm == ecdsa_with_sha1 {
        Some("SHA-1")
    } else if *algorithm == oid::OID_PKCS1_MD5WITHRSAENC {
        Some("MD5")
    } else {
        None
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some(certificate)
}
