//! SCRAM credentials, which verify a secret without containing it: RFC 5802, section 3.
//!
//! ```text
//!   secret, salt, iterations ─▶ SaltedPassword ─┬─▶ StoredKey   verifies the client
//!                                               └─▶ ServerKey   signs the node's answer
//! ```
//!
//! A user has up to one credential for each mechanism. Those that come from Kafka have salts of their own, and may even
//! belong to two different passwords. Like Kafka, this module applies no SASLprep to a password.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use bytes::Bytes;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;

use super::secret::{Secret, random_bytes};
use crate::ApiError;
use crate::environment::Random;
use crate::names::ParseError;
use crate::v1::{CredentialsChange, ScramCredentials, ScramKeys};

/// Allowed lengths of a salt. New ones have 32 bytes, but Kafka accepts any that a client sends.
const SALT_BYTES: RangeInclusive<usize> = 1..=256;
/// Allowed numbers of PBKDF2 iterations, the same as in Apache Kafka. A password gets the highest, which slows down
/// guesses. A generated secret gets the lowest: it cannot be guessed anyway, and each login costs this many hashes.
const ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;

/// A mechanism of SCRAM, named by its hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl ScramHash {
    /// Both mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Name of the mechanism in SASL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Number of the mechanism in Kafka's requests and metadata.
    pub const fn kafka_code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// Reverses [`kafka_code`](Self::kafka_code).
    pub fn from_kafka_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.kafka_code() == code)
    }

    fn algorithms(self) -> (pbkdf2::Algorithm, hmac::Algorithm) {
        match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        }
    }

    fn function(self) -> &'static digest::Algorithm {
        let (_, signing) = self.algorithms();
        signing.digest_algorithm()
    }

    fn digest(self, bytes: &[u8]) -> Bytes {
        Bytes::copy_from_slice(digest::digest(self.function(), bytes).as_ref())
    }

    fn sign(self, key: &[u8], message: &[u8]) -> Bytes {
        let (_, signing) = self.algorithms();
        Bytes::copy_from_slice(hmac::sign(&hmac::Key::new(signing, key), message).as_ref())
    }
}

/// A valid credential of one mechanism, as another system has stored it. `Debug` does not show its keys.
#[derive(Clone, Debug, PartialEq)]
pub struct ScramCredential {
    hash: ScramHash,
    keys: ScramKeys,
}

impl ScramCredential {
    /// Creates a credential from the values of RFC 5802.
    ///
    /// # Errors
    /// Unless it has 4,096 to 16,384 iterations, a salt of 1 to 256 bytes, and keys as long as a hash.
    pub fn new(
        hash: ScramHash,
        salt: Bytes,
        iterations: u32,
        stored_key: Bytes,
        server_key: Bytes,
    ) -> Result<Self, ParseError> {
        let keys = ScramKeys { salt, iterations, stored_key, server_key };
        keys.check(hash)?;
        Ok(Self { hash, keys })
    }

    /// Creates a credential from SaltedPassword, which Kafka's clients send instead of a password.
    pub fn of_salted_password(
        hash: ScramHash,
        salt: Bytes,
        iterations: u32,
        salted: &[u8],
    ) -> Result<Self, ParseError> {
        let expected = hash.function().output_len();
        if salted.len() != expected {
            return Err(ParseError(format!("a salted password of {} bytes: expected {expected}", salted.len())));
        }
        let keys = ScramKeys::of_salted_password(hash, salt, iterations, salted);
        keys.check(hash)?;
        Ok(Self { hash, keys })
    }

    /// Its mechanism.
    pub const fn hash(&self) -> ScramHash {
        self.hash
    }
}

impl fmt::Debug for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramKeys").finish_non_exhaustive()
    }
}

impl ScramKeys {
    /// Returns keys that no secret matches. Verifying takes as long as with those of a generated secret.
    pub fn of_nobody() -> Self {
        Self { iterations: *ITERATIONS.start(), ..Self::default() }
    }

    fn derive(hash: ScramHash, secret: &Secret, salt: Bytes, iterations: u32) -> Self {
        let (derivation, _) = hash.algorithms();
        let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; hash.function().output_len()];
        pbkdf2::derive(derivation, rounds, &salt, secret.expose().as_bytes(), &mut salted);
        Self::of_salted_password(hash, salt, iterations, &salted)
    }

    fn of_salted_password(hash: ScramHash, salt: Bytes, iterations: u32, salted: &[u8]) -> Self {
        let stored_key = hash.digest(&hash.sign(salted, b"Client Key"));
        Self { salt, iterations, stored_key, server_key: hash.sign(salted, b"Server Key") }
    }

    /// Returns true if they were derived from `secret`. Takes one to ten milliseconds.
    pub fn verify(&self, hash: ScramHash, secret: &Secret) -> bool {
        let derived = Self::derive(hash, secret, self.salt.clone(), self.iterations);
        derived.stored_key[..].ct_eq(&self.stored_key).into()
    }

    /// Verifies a client's `proof` of the AuthMessage `message`, and returns the ServerSignature.
    pub fn verify_proof(&self, hash: ScramHash, message: &[u8], proof: &[u8]) -> Option<Bytes> {
        let signature = hash.sign(&self.stored_key, message);
        let client_key: Vec<u8> = signature.iter().zip(proof).map(|(signed, sent)| signed ^ sent).collect();
        let is_equal = bool::from(hash.digest(&client_key)[..].ct_eq(&self.stored_key));
        (is_equal && proof.len() == self.stored_key.len()).then(|| hash.sign(&self.server_key, message))
    }

    /// Checks the number of iterations, and the lengths of the salt and the keys.
    fn check(&self, hash: ScramHash) -> Result<(), ParseError> {
        let expected = hash.function().output_len();
        let lengths = [self.stored_key.len(), self.server_key.len()];
        let reason = if !ITERATIONS.contains(&self.iterations) {
            format!("{} iterations: expected {} to {}", self.iterations, ITERATIONS.start(), ITERATIONS.end())
        } else if !SALT_BYTES.contains(&self.salt.len()) {
            format!("a salt of {} bytes: expected {} to {}", self.salt.len(), SALT_BYTES.start(), SALT_BYTES.end())
        } else if lengths != [expected; 2] {
            format!("keys of {lengths:?} bytes: expected {expected} each")
        } else {
            return Ok(());
        };
        Err(ParseError(format!("{} with {reason}", hash.name())))
    }
}

impl ScramCredentials {
    /// Derives the credentials of both mechanisms for `secret`, with a new salt.
    pub fn derive(secret: &Secret, random: &dyn Random) -> Self {
        Self::default().successor(secret, random)
    }

    /// Derives the credentials for a `secret` that is valid beside the one of `self`. They have the same salts and
    /// iterations, because a SCRAM exchange offers only one of each.
    #[must_use]
    pub fn successor(&self, secret: &Secret, random: &dyn Random) -> Self {
        let is_generated = secret.is_generated();
        let new_salt = Bytes::from(random_bytes(random));
        let new_iterations = if is_generated { *ITERATIONS.start() } else { *ITERATIONS.end() };
        let derive = |hash| match self.get(hash) {
            Some(former) => ScramKeys::derive(hash, secret, former.salt.clone(), former.iterations),
            None => ScramKeys::derive(hash, secret, new_salt.clone(), new_iterations),
        };
        Self { sha256: Some(derive(ScramHash::Sha256)), sha512: Some(derive(ScramHash::Sha512)), is_generated }
    }

    /// The credential of a mechanism.
    pub const fn get(&self, hash: ScramHash) -> Option<&ScramKeys> {
        match hash {
            ScramHash::Sha256 => self.sha256.as_ref(),
            ScramHash::Sha512 => self.sha512.as_ref(),
        }
    }

    /// The mechanisms that have a credential, each with it.
    pub fn iter(&self) -> impl Iterator<Item = (ScramHash, &ScramKeys)> {
        ScramHash::ALL.into_iter().filter_map(|hash| Some((hash, self.get(hash)?)))
    }

    /// Returns the credentials against which a secret has to be verified. Two with one salt were derived together, so
    /// that the first one is enough.
    pub fn to_verify(&self) -> impl Iterator<Item = (ScramHash, &ScramKeys)> {
        let share_salt =
            self.sha256.as_ref().zip(self.sha512.as_ref()).is_some_and(|(one, other)| one.salt == other.salt);
        self.iter().take(if share_salt { 1 } else { 2 })
    }

    /// Returns the salts and the iterations, with which nobody can test a guess.
    #[must_use]
    pub fn without_keys(&self) -> Self {
        self.map(|keys| ScramKeys { salt: keys.salt.clone(), iterations: keys.iterations, ..ScramKeys::default() })
    }

    /// Returns a copy that shares no buffer with `self`.
    #[must_use]
    pub fn copied(&self) -> Self {
        self.map(|keys| ScramKeys {
            salt: Bytes::copy_from_slice(&keys.salt),
            iterations: keys.iterations,
            stored_key: Bytes::copy_from_slice(&keys.stored_key),
            server_key: Bytes::copy_from_slice(&keys.server_key),
        })
    }

    fn map(&self, convert: fn(&ScramKeys) -> ScramKeys) -> Self {
        let sha256 = self.sha256.as_ref().map(convert);
        let sha512 = self.sha512.as_ref().map(convert);
        Self { sha256, sha512, is_generated: self.is_generated }
    }

    /// Checks that there is a credential, and that each is valid.
    pub fn check(&self) -> Result<(), ApiError> {
        if self.iter().next().is_none() {
            return Err(ApiError::invalid_argument("credentials", "expected those of at least one mechanism"));
        }
        let checked = self.iter().try_for_each(|(hash, keys)| keys.check(hash));
        checked.map_err(|error| ApiError::invalid_argument("credentials", error))
    }
}

impl CredentialsChange {
    /// Returns the change that sets the credentials in `set`, and removes those of the mechanisms in `remove`.
    pub fn of(set: &[ScramCredential], remove: &[ScramHash]) -> Self {
        let keys = |hash| set.iter().rfind(|credential| credential.hash == hash).map(|found| found.keys.clone());
        Self {
            set_sha256: keys(ScramHash::Sha256),
            set_sha512: keys(ScramHash::Sha512),
            removes_sha256: remove.contains(&ScramHash::Sha256),
            removes_sha512: remove.contains(&ScramHash::Sha512),
        }
    }

    /// Returns the credentials that follow from `present`; `None` if no mechanism remains. They are not checked. A
    /// credential that is both set and removed is set.
    pub fn applied_to(self, present: ScramCredentials) -> Option<ScramCredentials> {
        let is_generated = present.is_generated && self.set_sha256.is_none() && self.set_sha512.is_none();
        let sha256 = self.set_sha256.or(present.sha256.filter(|_| !self.removes_sha256));
        let sha512 = self.set_sha512.or(present.sha512.filter(|_| !self.removes_sha512));
        (sha256.is_some() || sha512.is_some()).then_some(ScramCredentials { sha256, sha512, is_generated })
    }
}

/// Names the mechanisms and the iterations, for the audit log.
impl fmt::Display for CredentialsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mechanisms = [
            (ScramHash::Sha256, &self.set_sha256, self.removes_sha256),
            (ScramHash::Sha512, &self.set_sha512, self.removes_sha512),
        ];
        let mut parts = Vec::new();
        for (hash, set, removes) in mechanisms {
            if let Some(keys) = set {
                parts.push(format!("set {} with {} iterations", hash.name(), keys.iterations));
            } else if removes {
                parts.push(format!("remove {}", hash.name()));
            }
        }
        f.write_str(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicU64);

    impl Random for Counter {
        fn next(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed)
        }
    }

    fn password(text: &str) -> Secret {
        text.parse().expect("a password")
    }

    fn accepts(credentials: &ScramCredentials, secret: &Secret) -> bool {
        credentials.to_verify().any(|(hash, keys)| keys.verify(hash, secret))
    }

    #[test]
    fn keys_verify_the_example_of_rfc_7677() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let keys = ScramKeys::derive(ScramHash::Sha256, &password("pencil"), salt.into(), 4_096);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let message =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}");
        let proof = STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").expect("base64");
        let signature = keys.verify_proof(ScramHash::Sha256, message.as_bytes(), &proof).expect("is valid");
        assert_eq!(STANDARD.encode(signature), "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(keys.verify_proof(ScramHash::Sha256, b"another message", &proof), None);
    }

    #[test]
    fn credentials_verify_only_their_own_secret() {
        let random = Counter::default();
        let (secret, other) = (Secret::generate(&random), Secret::generate(&random));
        let credentials = ScramCredentials::derive(&secret, &random);
        assert_eq!(credentials.check(), Ok(()));
        assert!(accepts(&credentials, &secret) && !accepts(&credentials, &other));
        assert!(!accepts(&credentials.without_keys(), &secret));
        assert!(!ScramKeys::of_nobody().verify(ScramHash::Sha256, &secret));
        let slow = credentials.map(|keys| ScramKeys { iterations: u32::MAX, ..keys.clone() });
        slow.check().expect_err("a login would take hours");
    }

    #[test]
    fn password_gets_the_most_iterations_unless_it_shares_an_exchange() {
        let random = Counter::default();
        let iterations =
            |credentials: &ScramCredentials| Vec::from_iter(credentials.iter().map(|(_, keys)| keys.iterations));
        let chosen = ScramCredentials::derive(&password("pencil"), &random);
        assert_eq!((iterations(&chosen), chosen.is_generated), (vec![16_384; 2], false));
        let generated = ScramCredentials::derive(&Secret::generate(&random), &random);
        assert_eq!((iterations(&generated), generated.is_generated), (vec![4_096; 2], true));
        let successor = generated.successor(&password("pencil"), &random);
        assert_eq!(successor.without_keys(), ScramCredentials { is_generated: false, ..generated.without_keys() });
    }

    #[test]
    fn change_of_one_mechanism_keeps_the_other_and_each_secret_is_accepted() {
        let random = Counter::default();
        let secret = Secret::generate(&random);
        let keys = ScramKeys::derive(ScramHash::Sha512, &password("pencil"), "salt".into(), 4_096);
        let change = CredentialsChange::of(&[ScramCredential { hash: ScramHash::Sha512, keys }], &[]);
        let mixed = change.applied_to(ScramCredentials::derive(&secret, &random)).expect("two remain");
        assert!(accepts(&mixed, &secret) && accepts(&mixed, &password("pencil")) && !mixed.is_generated);
        assert_eq!(CredentialsChange::of(&[], &ScramHash::ALL).applied_to(mixed), None);
    }
}
