//! Secrets, the SCRAM credentials that verify them, and the header that carries them.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;

use super::{ParseError, ScramCredentials, sha256};
use crate::environment::Random;
use crate::{ApiError, UserName, v1};

const SECRET_BYTES: RangeInclusive<usize> = 16..=256;
const SALT_BYTES: RangeInclusive<usize> = 16..=64;
/// Allowed numbers of PBKDF2 iterations, the same as in Apache Kafka. New credentials use the lowest: a generated
/// secret cannot be guessed anyway, and each login costs a node this many hashes.
const ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;
/// Maximum length of an `authorization` header, in bytes.
const MAX_HEADER_BYTES: usize = 4_096;

/// Secret of a user or of a join token: 16 to 256 printable ASCII characters, without spaces.
/// `Debug` does not show it.
#[derive(Clone, derive_more::Debug)]
#[debug("Secret(..)")]
pub struct Secret(String);

impl Secret {
    /// Beginning of every generated secret, by which scanners can find leaked ones.
    pub const PREFIX: &str = "quipu_secret_";

    /// Generates a secret of 256 random bits.
    pub fn generate(random: &dyn Random) -> Self {
        Self(format!("{}{}", Self::PREFIX, URL_SAFE_NO_PAD.encode(random_bytes(random))))
    }

    /// Returns the secret as text.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns its SHA-256 hash, under which a join token is stored.
    pub fn hash(&self) -> Bytes {
        Bytes::copy_from_slice(&sha256(self.0.as_bytes()))
    }
}

impl FromStr for Secret {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if SECRET_BYTES.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(Self(text.to_owned()));
        }
        let (least, most) = SECRET_BYTES.into_inner();
        Err(ParseError(format!("invalid secret: expected {least} to {most} printable ASCII characters without spaces")))
    }
}

impl fmt::Debug for ScramCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredentials").finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::RedeemJoinTokenRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedeemJoinTokenRequest").finish_non_exhaustive()
    }
}

impl ScramCredentials {
    /// Derives the credentials for `secret`, with a new salt.
    pub fn derive(secret: &Secret, random: &dyn Random) -> Self {
        Self::with_salt(secret, random_bytes(random).into())
    }

    /// Derives the credentials for `secret`, with the `salt` of the user's former secret.
    pub fn with_salt(secret: &Secret, salt: Bytes) -> Self {
        let iterations = *ITERATIONS.start();
        let (sha256_stored_key, sha256_server_key) = SHA_256.keys(secret, &salt, iterations);
        let (sha512_stored_key, sha512_server_key) = SHA_512.keys(secret, &salt, iterations);
        Self { salt, iterations, sha256_stored_key, sha256_server_key, sha512_stored_key, sha512_server_key }
    }

    /// Returns credentials that no secret matches. Verifying takes as long as with real ones.
    pub fn of_nobody() -> Self {
        Self { iterations: *ITERATIONS.start(), ..Self::default() }
    }

    /// Returns true if they were derived from `secret`. Takes about a millisecond.
    pub fn verify(&self, secret: &Secret) -> bool {
        let (stored_key, _) = SHA_256.keys(secret, &self.salt, self.iterations);
        stored_key[..].ct_eq(&self.sha256_stored_key).into()
    }

    /// Verifies a client's `proof` of the AuthMessage `message`, and returns the ServerSignature: RFC 5802,
    /// section 3.
    pub fn verify_proof(&self, hash: ScramHash, message: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
        let (algorithm, stored_key, server_key) = match hash {
            ScramHash::Sha256 => (*SHA_256.1, &self.sha256_stored_key, &self.sha256_server_key),
            ScramHash::Sha512 => (*SHA_512.1, &self.sha512_stored_key, &self.sha512_server_key),
        };
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(algorithm, key), message).as_ref().to_vec();
        let client_key: Vec<u8> = sign(stored_key).iter().zip(proof).map(|(signed, sent)| signed ^ sent).collect();
        let is_equal = digest::digest(algorithm.digest_algorithm(), &client_key).as_ref().ct_eq(stored_key);
        (bool::from(is_equal) && proof.len() == stored_key.len()).then(|| sign(server_key))
    }

    /// Checks the number of iterations, and the lengths of the salt and the keys.
    pub fn check(&self) -> Result<(), ApiError> {
        let keys = [&self.sha256_stored_key, &self.sha256_server_key, &self.sha512_stored_key, &self.sha512_server_key];
        let reason = if !ITERATIONS.contains(&self.iterations) {
            format!("{} iterations: expected {ITERATIONS:?}", self.iterations)
        } else if !SALT_BYTES.contains(&self.salt.len()) {
            format!("a salt of {} bytes: expected {SALT_BYTES:?}", self.salt.len())
        } else if keys.map(Bytes::len) != [32, 32, 64, 64] {
            format!("keys of {:?} bytes: expected [32, 32, 64, 64]", keys.map(Bytes::len))
        } else {
            return Ok(());
        };
        Err(ApiError::invalid_argument("credentials", reason))
    }
}

/// Hash function of a SCRAM exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

/// SCRAM with one hash function.
struct Mechanism(&'static pbkdf2::Algorithm, &'static hmac::Algorithm);

static SHA_256: Mechanism = Mechanism(&pbkdf2::PBKDF2_HMAC_SHA256, &hmac::HMAC_SHA256);
static SHA_512: Mechanism = Mechanism(&pbkdf2::PBKDF2_HMAC_SHA512, &hmac::HMAC_SHA512);

impl Mechanism {
    /// Returns StoredKey and ServerKey: RFC 5802, section 3. SASLprep does not change a secret.
    fn keys(&self, secret: &Secret, salt: &[u8], iterations: u32) -> (Bytes, Bytes) {
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let hash = self.1.digest_algorithm();
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(*self.0, iterations, salt, secret.0.as_bytes(), &mut salted);
        let key = hmac::Key::new(*self.1, &salted);
        let stored_key = digest::digest(hash, hmac::sign(&key, b"Client Key").as_ref());
        (Bytes::copy_from_slice(stored_key.as_ref()), Bytes::copy_from_slice(hmac::sign(&key, b"Server Key").as_ref()))
    }
}

fn random_bytes(random: &dyn Random) -> Vec<u8> {
    (0..4).flat_map(|_| random.next().to_be_bytes()).collect()
}

/// Returns the value of the `authorization` header for a login: RFC 7617.
///
/// A colon ends the name in that header. So a colon inside the name is written as `%3A`, and a percent sign as `%25`.
pub fn basic_header(user: &UserName, secret: &Secret) -> String {
    format!("Basic {}", STANDARD.encode(format!("{}:{}", name_in_header(user), secret.0)))
}

fn name_in_header(user: &UserName) -> String {
    user.as_str().replace('%', "%25").replace(':', "%3A")
}

/// Parses the value of an `authorization` header. `None` if it is not a valid name and secret.
pub fn parse_basic_header(header: &[u8]) -> Option<(UserName, Secret)> {
    if header.len() > MAX_HEADER_BYTES {
        return None;
    }
    let (scheme, encoded) = str::from_utf8(header).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let (name, secret) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    let user: UserName = name.replace("%3A", ":").replace("%25", "%").parse().ok()?;
    if name_in_header(&user) != name {
        return None;
    }
    Some((user, secret.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicU64);

    impl Random for Counter {
        fn next(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed)
        }
    }

    #[test]
    fn keys_verify_the_example_of_rfc_7677() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let (stored_key, server_key) = SHA_256.keys(&Secret("pencil".to_owned()), &salt, 4_096);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let message =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}");
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes());
        assert_eq!(STANDARD.encode(sign(&server_key)), "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        let proof = STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").expect("base64");
        let client_key: Vec<u8> = proof.iter().zip(sign(&stored_key).as_ref()).map(|(a, b)| a ^ b).collect();
        assert_eq!(sha256(&client_key), stored_key[..]);
    }

    #[test]
    fn credentials_verify_only_their_own_secret() {
        let random = Counter::default();
        let (secret, other) = (Secret::generate(&random), Secret::generate(&random));
        let credentials = ScramCredentials::derive(&secret, &random);
        assert_eq!(credentials.check(), Ok(()));
        assert!(credentials.verify(&secret) && !credentials.verify(&other));
        assert!(!ScramCredentials::of_nobody().verify(&secret));
        ScramCredentials { iterations: u32::MAX, ..credentials }.check().expect_err("a login would take hours");
    }

    #[test]
    fn longest_header_round_trips_and_nothing_prints_the_secret() {
        let user: UserName = ":%25%3A".repeat(UserName::MAX_BYTES / 7).parse().expect("a name");
        let secret: Secret = ":".repeat(256).parse().expect("a secret");
        let (name, parsed) = parse_basic_header(basic_header(&user, &secret).as_bytes()).expect("a login");
        assert_eq!((name, parsed.expose()), (user, secret.expose()));
        assert_eq!(format!("{secret:?}"), "Secret(..)");
        assert!(!"too-short".parse::<Secret>().expect_err("9 bytes").to_string().contains("too-short"));
    }
}
