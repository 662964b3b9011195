//! TLS towards a server, with the verification that libpq's `sslmode` asks for.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quipu_sdk::environment::Connection;
use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, PeerIncompatible, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::conninfo::{Conninfo, SslMode};
use super::error::ConnectionError;

/// Performs the handshake. Returns the encrypted stream, and the data for channel binding if the
/// server's certificate defines any.
pub(super) async fn handshake(
    stream: Box<dyn Connection>,
    info: &Conninfo,
) -> Result<(Box<dyn Connection>, Option<Vec<u8>>), ConnectionError> {
    let invalid = |error| ConnectionError::Tls(io::Error::new(io::ErrorKind::InvalidData, error));
    let name = ServerName::try_from(info.host.clone()).map_err(invalid)?;
    let connector = TlsConnector::from(Arc::new(configuration(info)?));
    let stream = connector.connect(name, stream).await.map_err(ConnectionError::Tls)?;
    let (_, session) = stream.get_ref();
    let binding = session.peer_certificates().and_then(<[_]>::first).and_then(end_point_hash);
    Ok((Box::new(stream), binding))
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds in seconds")]
fn configuration(info: &Conninfo) -> Result<ClientConfig, ConnectionError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let trusted = match &info.sslrootcert {
        Some(path) => Some(Trusted::read(path)?),
        None if info.sslmode >= SslMode::VerifyCa => {
            return Err(ConnectionError::Login("sslmode verifies the server: set sslrootcert to its CA's file".into()));
        }
        None => None,
    };
    let verifier = Verifier { trusted, mode: info.sslmode, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| ConnectionError::Tls(io::Error::other(error)))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some(certificate) = &info.sslcert else { return Ok(builder.with_no_client_auth()) };
    let key_file = info.sslkey.as_ref().unwrap_or(certificate);
    let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| unusable(key_file, error))?;
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(|error| unusable(certificate, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ConnectionError> {
    let all = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let all = all.map_err(|error| unusable(path, error))?;
    if all.is_empty() { Err(unusable(path, "expected a certificate in PEM format")) } else { Ok(all) }
}

fn unusable(path: &Path, error: impl Into<Box<dyn Error + Send + Sync>>) -> ConnectionError {
    ConnectionError::File { path: path.to_owned(), source: error.into() }
}

/// Returns the data for channel binding, `tls-server-end-point` of RFC 5929: the certificate hashed with the hash
/// function of its own signature. Returns `None` for other signatures than RSA and ECDSA, and if the certificate cannot
/// be parsed.
pub(crate) fn end_point_hash(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    // These are the object ids of signatures with RSA and ECDSA. SHA-256 takes the place of SHA-1.
    let function = match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" | "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => {
            &digest::SHA256
        }
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(function, certificate).as_ref().to_vec())
}

/// Content of `sslrootcert`.
#[derive(Debug)]
struct Trusted {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl Trusted {
    fn read(path: &Path) -> Result<Self, ConnectionError> {
        let certificates = certificates(path)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        Ok(Self { certificates, roots })
    }
}

#[derive(Debug)]
struct Verifier {
    /// The trusted certificates. With `None`, every certificate is accepted. Never `None` for [`SslMode::VerifyCa`] and
    /// [`SslMode::VerifyFull`].
    trusted: Option<Trusted>,
    mode: SslMode,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(certificate)?;
        // A self-signed certificate, as in PostgreSQL's manual, is its own root. rustls rejects such a chain.
        if trusted.certificates.contains(certificate) {
            let validity = decoded(certificate)?.tbs_certificate.validity;
            let valid_seconds = validity.not_before.timestamp()..=validity.not_after.timestamp();
            if !valid_seconds.contains(&now.as_secs().cast_signed()) {
                return Err(CertificateError::Expired.into());
            }
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &trusted.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if self.mode == SslMode::VerifyFull {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // The bare key also works for certificates of X.509 version 1, which rustls does not parse.
        let key = decoded(certificate)?.tbs_certificate.subject_pki.raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn decoded(certificate: &[u8]) -> Result<x509_parser::certificate::X509Certificate<'_>, CertificateError> {
    x509_parser::parse_x509_certificate(certificate)
        .map(|(_, parsed)| parsed)
        .map_err(|_| CertificateError::BadEncoding)
}
