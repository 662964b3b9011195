//! Handshakes between certificates of the built-in CA.

use std::io::ErrorKind;
use std::time::Duration;

use quipu_protocol::NodeId;
use quipu_protocol::access::{Secret, Subject};
use quipu_protocol::environment::{HttpVersion, PeerIdentity, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::system::environment;

const NODE: Subject = Subject::Node(NodeId::new(2));

fn valid() -> Validity {
    Validity::starting(environment().clock.wall(), Duration::from_secs(600))
}

fn authority() -> Authority {
    Authority::generate(valid()).expect("a CA")
}

fn user() -> Subject {
    Subject::User("ann".parse().expect("a name"))
}

fn pem(trusted: &[&Authority], own: Option<(&Authority, Subject)>) -> Pem {
    let issued = own.map(|(authority, subject)| authority.issue(&subject, &[], valid()).expect("a certificate"));
    let authorities = trusted.iter().map(|authority| authority.certificate().pem()).collect();
    Pem { authorities, own: issued.map(|issued| (issued.certificate, issued.key)) }
}

fn tls(pem: Pem) -> SystemTls {
    SystemTls::from_pem(pem, environment().clock).expect("valid certificates")
}

/// Returns the peers that the client and the server see.
async fn handshake(client: &SystemTls, server: &SystemTls) -> [Result<PeerIdentity, ErrorKind>; 2] {
    let (near, far) = tokio::io::duplex(1 << 16);
    let both = tokio::join!(
        client.connect(Box::new(near), ""),
        server.accept(Box::new(far), ([127, 0, 0, 1], 1).into(), HttpVersion::Http2)
    );
    [both.0, both.1].map(|side| side.map(|handshake| handshake.peer).map_err(|error| error.kind()))
}

fn subject(peer: Result<PeerIdentity, ErrorKind>) -> Subject {
    let Ok(PeerIdentity::Certified(certificate)) = peer else { panic!("{peer:?}") };
    certificate.subject
}

#[tokio::test]
async fn both_sides_learn_the_subjects_of_a_trusted_ca_only() {
    let (ours, other) = (authority(), authority());
    let server = tls(pem(&[&ours], Some((&ours, NODE))));
    assert_eq!(handshake(&tls(pem(&[&ours], Some((&ours, user())))), &server).await.map(subject), [NODE, user()]);
    assert_eq!(handshake(&tls(pem(&[&ours], None)), &server).await[1], Ok(PeerIdentity::Anonymous));
    let foreign = tls(pem(&[&ours, &other], Some((&other, user()))));
    assert_eq!(handshake(&foreign, &server).await[1], Err(ErrorKind::PermissionDenied));
    assert_eq!(handshake(&tls(pem(&[&other], None)), &server).await[0], Err(ErrorKind::PermissionDenied));
    let impostor = tls(pem(&[&ours], Some((&ours, user()))));
    assert_eq!(handshake(&tls(pem(&[&ours], None)), &impostor).await[0], Err(ErrorKind::PermissionDenied));
}

/// The libraries' default is P-384 for keys and for their exchange, with which a handshake takes several times as long.
#[tokio::test]
async fn keys_are_on_p256_and_are_exchanged_with_x25519() {
    let key = authority::generate_key().expect("a key");
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);

    let client = tls(pem(&[&authority()], None));
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let mut hello = Vec::with_capacity(1 << 16);
    tokio::select! {
        _ = client.connect(Box::new(near), "") => panic!("no server has answered"),
        read = far.read_buf(&mut hello) => read.expect("the client speaks first"),
    };
    // RFC 8446, 4.2.8: the extension `key_share`, two lengths, and a single share of the group X25519.
    let key_share = [0, 51, 0, 38, 0, 36, 0, 29];
    assert!(hello.windows(key_share.len()).any(|bytes| bytes == key_share), "{hello:?}");
}

#[tokio::test]
async fn plaintext_connection_keeps_its_first_byte() {
    let (ours, (mut near, far)) = (authority(), tokio::io::duplex(16));
    near.write_all(b"GET ").await.expect("is written");
    let server = tls(pem(&[&ours], Some((&ours, NODE))));
    let mut accepted =
        server.accept(Box::new(far), ([127, 0, 0, 1], 1).into(), HttpVersion::Http2).await.expect("is accepted");
    assert_eq!(accepted.peer, PeerIdentity::Plaintext);
    assert_eq!(accepted.connection.read_u32().await.expect("four bytes").to_be_bytes(), *b"GET ");
}

#[test]
fn reload_takes_valid_files_and_keeps_the_former_ones_otherwise() {
    let (old, new, directory) = (authority(), authority(), tempfile::tempdir().expect("a directory"));
    let write = |pem: Pem| {
        let (certificate, key) = pem.own.expect("a certificate");
        for (file, text) in [(AUTHORITIES_FILE, pem.authorities), (CERTIFICATE_FILE, certificate), (KEY_FILE, key)] {
            std::fs::write(directory.path().join(file), text).expect("is written");
        }
    };
    write(pem(&[&old], Some((&old, NODE))));
    let tls = SystemTls::open(directory.path(), environment().clock).expect("valid certificates");
    let first = tls.own().expect("a certificate");
    assert_eq!(first.authority_expires_at, old.certificate().expires_at);

    let mut half_written = pem(&[&old], Some((&old, NODE)));
    half_written.own.as_mut().expect("a certificate").1 = new.key_pem();
    for invalid in [half_written, pem(&[&old], Some((&new, NODE))), pem(&[&old], Some((&old, user())))] {
        write(invalid);
        tls.reload().expect_err("is invalid");
        assert_eq!(tls.own().as_ref(), Some(&first));
    }
    assert!(tls.trusts(&first.certificate));
    write(pem(&[&new], Some((&new, NODE))));
    tls.reload().expect("is valid");
    assert_eq!((tls.trust_version(), tls.trusts(&first.certificate)), (1, false));
}

#[test]
fn authority_and_join_token_round_trip_as_text() {
    let (first, second) = (authority(), authority());
    let read = Authority::from_pem(&pem(&[&first, &second], None).authorities, &second.key_pem()).expect("a CA");
    tls(pem(&[&second], Some((&read, NODE))));
    let authorities = vec![first.certificate().clone(), second.certificate().clone()];
    let token = JoinToken { secret: Secret::generate(&*environment().random), authorities };
    let parsed: JoinToken = token.expose().parse().expect("a token");
    assert_eq!((parsed.secret.expose(), &parsed.authorities), (token.secret.expose(), &token.authorities));
}

#[test]
fn public_key_with_other_bytes_than_in_its_certificate_is_not_signed() {
    use rcgen::PublicKeyData as _;
    let (ours, key) = (authority(), authority::generate_key().expect("a key").subject_public_key_info());
    ours.sign(&NODE, &[], &key, valid()).expect("is signed");
    // Bytes after the key, and a length in its long form.
    for padded in [[&key[..], &[0]].concat(), [&[key[0], 0x81], &key[1..]].concat()] {
        ours.sign(&NODE, &[], &padded, valid()).expect_err("would have another id");
    }
}

#[test]
fn certificate_without_a_uri_is_identified_by_a_reserved_dns_name() {
    let subject_of = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::new(names).expect("names").self_signed(&key).expect("is signed");
        inspect(&certificate.pem()).expect("a certificate").remove(0).subject
    };
    assert_eq!(subject_of(&["*.quipu.prod.svc", NODE_NAME]), Some(Subject::AnyNode));
    assert_eq!(subject_of(&[ADMIN_NAME]), Some(Subject::User(quipu_protocol::UserName::admin())));
    for names in [&["*.quipu.prod.svc"][..], &["*.quipu.internal"], &[NODE_NAME, ADMIN_NAME]] {
        assert_eq!(subject_of(names), None, "{names:?}");
    }

    // A node that chooses the hosts of its own certificate cannot become the administrator.
    let issued = authority().issue(&NODE, &[ADMIN_NAME.to_owned()], valid()).expect("a certificate");
    assert_eq!(inspect(&issued.certificate).expect("a certificate")[0].subject, Some(NODE));
}
