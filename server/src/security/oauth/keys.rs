//! The provider's public keys (RFC 7517), and the signature of a token (RFC 7515).
//!
//! The crate jsonwebtoken parses keys and headers, and ring verifies. The crate's own verification would need a
//! provider of cryptography for the whole process, which a library must not choose for the program that embeds it.
//!
//! A token's header only selects among the algorithms that fit a key. So `none` and HMAC are never accepted, and a
//! public key cannot be used as the secret of an HMAC.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, decode_header};
use quipu_protocol::access::Token;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::error::TokenError;

/// Maximum number of keys. A token without a key id is tried with each.
pub(super) const MAX_KEYS: usize = 100;

/// The keys that may sign tokens.
#[derive(Default)]
pub(super) struct Keys(Vec<Key>);

struct Key {
    id: Option<String>,
    /// The only algorithm of the key, if the provider names one.
    algorithm: Option<KeyAlgorithm>,
    public: DecodingKey,
    /// The numbers of `public`, by which a key is recognized in a later load.
    numbers: AlgorithmParameters,
    /// Cancelled when the key is no longer trusted. All keys with the same numbers share it.
    withdrawn: CancellationToken,
}

/// A JWK Set, whose keys are parsed one by one.
#[derive(Deserialize)]
pub(super) struct KeySet {
    pub(super) keys: Vec<Value>,
}

/// The way to verify a signature.
enum Scheme {
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

impl Keys {
    /// Returns the public keys for signatures. Providers also publish other keys, which are skipped.
    pub(super) fn of(set: KeySet) -> Self {
        Self(set.keys.into_iter().filter_map(Key::parse).collect())
    }

    /// Prepares these keys to replace the `former` ones. The logins by a key that remains continue, and those by any
    /// other key end. Returns true if a key was withdrawn.
    pub(super) fn take_over_from(&mut self, former: &Self) -> bool {
        for mut key in std::mem::take(&mut self.0) {
            if let Some(same) = former.with_numbers_of(&key).or_else(|| self.with_numbers_of(&key)) {
                key.withdrawn = same.withdrawn.clone();
            }
            self.0.push(key);
        }
        let missing: Vec<&Key> = former.0.iter().filter(|key| self.with_numbers_of(key).is_none()).collect();
        for key in &missing {
            key.withdrawn.cancel();
        }
        !missing.is_empty()
    }

    fn with_numbers_of(&self, other: &Key) -> Option<&Key> {
        self.0.iter().find(|key| key.numbers == other.numbers)
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.0.iter().map(|key| key.id.clone().unwrap_or_default()).collect()
    }

    /// Checks that one of the keys has signed `token`. Returns the signal of that key's withdrawal.
    pub(super) fn verify(&self, token: &Token) -> Result<CancellationToken, TokenError> {
        let header = decode_header(token.expose()).map_err(|_| TokenError::UnsupportedHeader)?;
        let scheme = scheme_of(header.alg).filter(|_| header.crit.is_none()).ok_or(TokenError::UnsupportedHeader)?;
        let (message, signature) = token.expose().rsplit_once('.').ok_or(TokenError::Malformed)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenError::Malformed)?;

        let named: Vec<&Key> = self.0.iter().filter(|key| header.kid.is_none() || key.id == header.kid).collect();
        for key in &named {
            if key.fits(header.alg) && key.verifies(&scheme, message.as_bytes(), &signature) {
                return Ok(key.withdrawn.clone());
            }
        }
        // Without an id, a wrong signature cannot be told from that of a new key.
        let is_known = header.kid.is_some() && !named.is_empty();
        Err(if is_known { TokenError::WrongSignature } else { TokenError::UnknownKey })
    }
}

impl Key {
    fn parse(json: Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        let public = DecodingKey::from_jwk(&jwk).ok()?;
        let Jwk { common, algorithm: numbers } = jwk;
        let is_for_signatures = common.public_key_use.is_none_or(|purpose| purpose == PublicKeyUse::Signature)
            && common.key_operations.is_none_or(|operations| operations.contains(&KeyOperations::Verify));
        let is_usable = is_for_signatures && public.family() != AlgorithmFamily::Hmac;
        let withdrawn = CancellationToken::new();
        is_usable.then_some(Self { id: common.key_id, algorithm: common.key_algorithm, public, numbers, withdrawn })
    }

    fn fits(&self, algorithm: Algorithm) -> bool {
        self.public.family() == algorithm.family() && self.algorithm.is_none_or(|own| own == algorithm.into())
    }

    fn verifies(&self, scheme: &Scheme, message: &[u8], signature: &[u8]) -> bool {
        match (scheme, self.public.kind()) {
            (Scheme::Rsa(parameters), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                // Some providers write the modulus as a signed number, with a zero in front.
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                RsaPublicKeyComponents { n, e: &e[..] }.verify(parameters, message, signature).is_ok()
            }
            (Scheme::Curve(algorithm), DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(*algorithm, point).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

/// Returns `None` for the algorithms with a shared secret.
fn scheme_of(algorithm: Algorithm) -> Option<Scheme> {
    Some(match algorithm {
        Algorithm::RS256 => Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => Scheme::Curve(&signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => Scheme::Curve(&signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => Scheme::Curve(&signature::ED25519),
        _ => return None,
    })
}
