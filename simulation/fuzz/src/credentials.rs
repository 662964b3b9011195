//! Credentials as bytes and as text: the parsers that run before anybody is known.
//!
//! Input: a byte that selects the kind of the rest: an `authorization` header, the URI of a subject,
//! a certificate in DER, certificates in PEM, a join token. Accepted ones can be written and read
//! again, and no certificate is trusted.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quipu_protocol::access::{Certificate, Secret, Subject, basic_header, parse_basic_header};
use quipu_protocol::environment::Tls;
use quipu_protocol::{NodeId, UserName};
use quipu_sdk::system::tls::{CertificateInfo, JoinToken, inspect};

use crate::{authority, choice};

/// The certificate of a CA that has signed no input, and a TLS that trusts only this CA.
static TRUSTED: LazyLock<(CertificateInfo, Arc<dyn Tls>)> = LazyLock::new(|| {
    let authority = authority::generate();
    (authority.certificate().clone(), authority::tls(&authority, None))
});

/// Parses the input.
pub fn run(input: &[u8]) {
    let (how, bytes) = choice(input);
    match (how % 5, str::from_utf8(bytes)) {
        (0, _) => header(bytes),
        (1, Ok(uri)) => {
            assert!(Subject::from_uri(uri).ok().is_none_or(|subject| subject.uri() == uri), "a subject has one URI");
        }
        (2, _) => certificate(Bytes::copy_from_slice(bytes)),
        (3, Ok(pem)) => certificates(pem),
        (4, Ok(text)) => token(text),
        _ => {}
    }
}

fn header(bytes: &[u8]) {
    let Some((user, secret)) = parse_basic_header(bytes) else { return };
    let scheme = "Basic".len();
    let written = basic_header(&user, &secret);
    assert_eq!(written.as_bytes()[scheme..], bytes[scheme..], "a name and a secret have one encoding");
}

fn certificate(der: Bytes) {
    let (template, tls) = &*TRUSTED;
    let mut altered = template.clone();
    altered.der = der.clone();
    certificates(&altered.pem());
    let subject = Subject::User(UserName::admin());
    let chain = Arc::from([der]);
    let presented = Certificate { subject, key: template.key, expires_at: template.expires_at, chain };
    assert!(!tls.trusts(&presented), "a certificate is trusted that the CA has not signed");
}

fn certificates(pem: &str) {
    let Ok(all) = inspect(pem) else { return };
    let written: String = all.iter().map(CertificateInfo::pem).collect();
    assert_eq!(inspect(&written).expect("written certificates can be read"), all);
}

fn token(text: &str) {
    let Ok(token) = text.parse::<JoinToken>() else { return };
    let again: JoinToken = token.expose().parse().expect("a written token can be read");
    assert_eq!((again.secret.expose(), &again.authorities), (token.secret.expose(), &token.authorities));
}

/// A header, and the subjects, certificates and join token of a cluster.
pub fn seeds() -> Vec<Vec<u8>> {
    let authority = authority::generate();
    let secret = Secret::generate(&*quipu_sdk::system::environment().random);
    let user: UserName = "ann@example.org".parse().expect("a name");
    let own = authority.certificate().clone();
    let mut seeds: Vec<(u8, Vec<u8>)> = vec![(0, basic_header(&user, &secret).into_bytes()), (2, own.der.to_vec())];
    for subject in [Subject::Node(NodeId::new(2)), Subject::User(user)] {
        let pem = authority::issue(&authority, &subject).certificate;
        let der = inspect(&pem).expect("a certificate")[0].der.to_vec();
        seeds.extend([(1, subject.uri().into_bytes()), (2, der), (3, format!("{pem}{}", own.pem()).into_bytes())]);
    }
    seeds.push((4, JoinToken { secret, authorities: vec![own.clone(), own] }.expose().into_bytes()));
    seeds.into_iter().map(|(how, bytes)| [&[how], &bytes[..]].concat()).collect()
}
