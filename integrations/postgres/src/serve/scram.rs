//! The server's side of SCRAM-SHA-256 (RFC 5802, RFC 7677), with `tls-server-end-point`. Has no I/O.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};

pub(super) const UNBOUND: &str = "SCRAM-SHA-256";
pub(super) const BOUND: &str = "SCRAM-SHA-256-PLUS";
/// PostgreSQL's default.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("the count is positive");
const KEY_BYTES: usize = digest::SHA256_OUTPUT_LEN;
const MAX_PASSWORD_BYTES: usize = 1_024;

/// A password that cannot be used. Clients normalize characters beyond ASCII, and this server does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid password: expected one line of 1 to {MAX_PASSWORD_BYTES} printable ASCII characters")]
pub struct InvalidPassword;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ScramError {
    #[error("a SCRAM message has an invalid {0}")]
    Malformed(&'static str),
    #[error("SCRAM channel binding failed: check for a proxy that terminates TLS")]
    Binding,
    #[error("password authentication failed")]
    Password,
}

/// Keys that check a password, but do not suffice to log in.
#[derive(Clone)]
pub struct Verifier {
    salt: [u8; 16],
    stored_key: digest::Digest,
    server_key: hmac::Tag,
}

/// An exchange that waits for the client's proof.
pub(super) struct Exchange<'a> {
    verifier: &'a Verifier,
    /// The client's first message without its header.
    client_first: String,
    challenge: String,
    /// The attribute `c=` that the client's last message must have.
    binding: String,
    /// The attribute `r=` that the client's last message must have.
    nonce: String,
}

impl Verifier {
    /// Derives the keys of `password`. The salt should be random.
    pub fn new(password: &str, salt: [u8; 16]) -> Result<Self, InvalidPassword> {
        if !(1..=MAX_PASSWORD_BYTES).contains(&password.len())
            || !password.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        {
            return Err(InvalidPassword);
        }
        let mut salted = [0; KEY_BYTES];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password.as_bytes(), &mut salted);
        let stored_key = digest::digest(&digest::SHA256, sign(&salted, b"Client Key").as_ref());
        Ok(Self { salt, stored_key, server_key: sign(&salted, b"Server Key") })
    }

    /// Processes the client's first message. `offered` is the data for channel binding, if that was offered.
    pub(super) fn begin(
        &self,
        mechanism: &str,
        message: &[u8],
        offered: Option<&[u8]>,
        own_nonce: &str,
    ) -> Result<Exchange<'_>, ScramError> {
        let message = str::from_utf8(message).map_err(|_| ScramError::Malformed("encoding"))?;
        let (flag, first) = message.split_once(",,").ok_or(ScramError::Malformed("header"))?;
        let bound = match (mechanism, flag, offered) {
            (BOUND, "p=tls-server-end-point", Some(data)) => data,
            (UNBOUND, "n", _) | (UNBOUND, "y", None) => &[],
            // "y" says that the client supports channel binding, but saw no offer. The server did offer it, so someone
            // in between has removed the offer.
            (UNBOUND, "y", Some(_)) => return Err(ScramError::Binding),
            _ => return Err(ScramError::Malformed("mechanism or header")),
        };
        let mut attributes = first.split(',');
        attributes.next().filter(|name| name.starts_with("n=")).ok_or(ScramError::Malformed("user name"))?;
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r="));
        let nonce = nonce.filter(|nonce| !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic()));
        let nonce = format!("r={}{own_nonce}", nonce.ok_or(ScramError::Malformed("nonce"))?);
        Ok(Exchange {
            verifier: self,
            client_first: first.to_owned(),
            challenge: format!("{nonce},s={},i={ITERATIONS}", BASE64.encode(self.salt)),
            binding: format!("c={}", BASE64.encode([flag.as_bytes(), b",,", bound].concat())),
            nonce,
        })
    }
}

impl Exchange<'_> {
    /// The server's first message.
    pub(super) fn challenge(&self) -> &str {
        &self.challenge
    }

    /// Checks the client's last message, and returns the server's.
    pub(super) fn finish(self, message: &[u8]) -> Result<String, ScramError> {
        let message = str::from_utf8(message).map_err(|_| ScramError::Malformed("encoding"))?;
        let (last, proof) = message.rsplit_once(",p=").ok_or(ScramError::Malformed("proof"))?;
        let proof = BASE64
            .decode(proof)
            .ok()
            .filter(|decoded| decoded.len() == KEY_BYTES)
            .ok_or(ScramError::Malformed("proof"))?;
        let mut attributes = last.split(',');
        if attributes.next() != Some(&self.binding) {
            return Err(ScramError::Binding);
        }
        if attributes.next() != Some(&self.nonce) {
            return Err(ScramError::Malformed("nonce"));
        }
        let Verifier { stored_key, server_key, .. } = self.verifier;
        let transcript = format!("{},{},{last}", self.client_first, self.challenge);
        let signature = sign(stored_key.as_ref(), transcript.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(left, right)| left ^ right).collect();
        // The proof is valid if the hash of `client_key` equals `stored_key`. Only then do both give the same
        // signature, which `verify` compares in constant time.
        let claimed = hmac::Key::new(hmac::HMAC_SHA256, digest::digest(&digest::SHA256, &client_key).as_ref());
        hmac::verify(&claimed, transcript.as_bytes(), signature.as_ref()).map_err(|_| ScramError::Password)?;
        Ok(format!("v={}", BASE64.encode(sign(server_key.as_ref(), transcript.as_bytes()))))
    }
}

fn sign(key: &[u8], data: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data)
}

#[cfg(test)]
mod tests {
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    use super::*;

    fn log_in(password: &str, mechanism: &str, client: ChannelBinding, offer: Option<&[u8]>) -> Result<(), ScramError> {
        let verifier = Verifier::new("pencil", [7; 16]).unwrap();
        let mut client = ScramSha256::new(password.as_bytes(), client);
        let exchange = verifier.begin(mechanism, client.message(), offer, "nonce")?;
        client.update(exchange.challenge().as_bytes()).unwrap();
        let last = exchange.finish(client.message())?;
        client.finish(last.as_bytes()).unwrap();
        Ok(())
    }

    #[test]
    fn exchange_matches_rfc_7677_and_cannot_be_replayed() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap().try_into().unwrap();
        let verifier = Verifier::new("pencil", salt).unwrap();
        let begin = |nonce| verifier.begin(UNBOUND, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO", None, nonce).unwrap();
        let last = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                     p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let signature = begin("%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0").finish(last).unwrap();
        assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(begin("other").finish(last), Err(ScramError::Malformed("nonce")));
    }

    #[test]
    fn login_needs_the_password() {
        assert_eq!(log_in("pencil", UNBOUND, ChannelBinding::unsupported(), None), Ok(()));
        assert_eq!(log_in("pen", UNBOUND, ChannelBinding::unsupported(), None), Err(ScramError::Password));
    }

    #[test]
    fn binding_detects_another_certificate_and_a_removed_offer() {
        let bound = || ChannelBinding::tls_server_end_point(b"own".to_vec());
        assert_eq!(log_in("pencil", BOUND, bound(), Some(b"own")), Ok(()));
        assert_eq!(log_in("pencil", BOUND, bound(), Some(b"other")), Err(ScramError::Binding));
        assert_eq!(log_in("pencil", UNBOUND, ChannelBinding::unrequested(), Some(b"own")), Err(ScramError::Binding));
        assert_eq!(log_in("pencil", UNBOUND, ChannelBinding::unrequested(), None), Ok(()));
    }

    #[test]
    fn malformed_messages_and_passwords_are_rejected() {
        let verifier = Verifier::new("pencil", [7; 16]).unwrap();
        for first in ["", "n,,", "n,a=admin,n=,r=x", "n,,m=x,n=,r=x", "n,,n=,r=", "p=tls-unique,,n=,r=x"] {
            assert!(verifier.begin(UNBOUND, first.as_bytes(), None, "y").is_err(), "{first}");
        }
        let exchange = verifier.begin(UNBOUND, b"n,,n=,r=x", None, "y").unwrap();
        assert_eq!(exchange.finish(b"c=biws,r=xy,p="), Err(ScramError::Malformed("proof")));
        assert!(["", "two\nlines", "é"].iter().all(|password| Verifier::new(password, [7; 16]).is_err()));
    }
}
