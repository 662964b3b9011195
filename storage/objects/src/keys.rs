//! Encryption of objects.
//!
//! ```text
//!   plain       "QPO1"   data
//!   encrypted   "QPE1"   id of the key (8)   salt (32)   AES-256-GCM of the data   tag (16)
//! ```
//!
//! HKDF-SHA-256 derives a key for each object from its random salt, as in Tink's AES-GCM-HKDF. No derived key is
//! used twice, so the nonce can be 0. The object's name is authenticated too.
//!
//! The digit is the version. A flipped bit may turn it into another one, so an object of a later version begins with its
//! four bytes twice, as in `QPE2QPE2`. Any other beginning is damage.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{hkdf, hmac};

use crate::error::{KeyFileError, StoreError};

const PLAIN: &[u8] = b"QPO1";
const ENCRYPTED: &[u8] = b"QPE1";
/// Offset of the salt in an encrypted object.
const SALT_AT: usize = 12;
/// Offset of the ciphertext in an encrypted object.
const DATA_AT: usize = SALT_AT + 32;
const TAG_BYTES: usize = 16;

/// Keys of a store. The first one encrypts, and each one decrypts. Without any, nothing is encrypted.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Keys({})", _0.len())]
pub struct Keys(Vec<Key>);

#[derive(Clone)]
struct Key([u8; 32]);

/// Identifies a key, and reveals nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u64);

impl KeyId {
    /// Stands for objects that are not encrypted.
    pub const PLAIN: Self = Self(0);
}

/// Parses a key file: one key a line, as 32 bytes in Base64. `#` begins a comment line.
impl FromStr for Keys {
    type Err = KeyFileError;

    fn from_str(text: &str) -> Result<Self, KeyFileError> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let bytes = STANDARD.decode(line).ok().and_then(|bytes| bytes.try_into().ok());
            keys.push(Key(bytes.ok_or(KeyFileError::InvalidLine { number })?));
        }
        if keys.is_empty() {
            return Err(KeyFileError::NoKey);
        }
        Ok(Self(keys))
    }
}

impl Keys {
    /// The key that encrypts; [`KeyId::PLAIN`] if there are no keys.
    pub(crate) fn first(&self) -> KeyId {
        self.0.first().map_or(KeyId::PLAIN, Key::id)
    }

    pub(crate) fn ids(&self) -> Vec<KeyId> {
        self.0.iter().map(Key::id).collect()
    }

    pub(crate) fn has(&self, id: KeyId) -> bool {
        id == KeyId::PLAIN || self.0.iter().any(|key| key.id() == id)
    }

    /// Returns these keys, with `id` as the first one if it is among them.
    pub(crate) fn with_first(&self, id: KeyId) -> Self {
        let mut keys = self.0.clone();
        keys.sort_by_key(|key| key.id() != id);
        Self(keys)
    }

    /// Encodes `data` as the object `name`, encrypted with the first key if there is one.
    pub(crate) fn seal(&self, name: &str, data: &[u8]) -> Result<Bytes, StoreError> {
        let Some(key) = self.0.first() else { return Ok([PLAIN, data].concat().into()) };
        let failed = |_| StoreError::Unavailable(format!("encrypt {name}"));
        let mut salt = [0; DATA_AT - SALT_AT];
        SystemRandom::new().fill(&mut salt).map_err(failed)?;
        let mut object = [&key.header()[..], &salt, data, &[0; TAG_BYTES]].concat();
        let (content, end) = object[DATA_AT..].split_at_mut(data.len());
        let tag = key.derive(&salt).seal_in_place_separate_tag(nonce(), Aad::from(name), content).map_err(failed)?;
        end.copy_from_slice(tag.as_ref());
        Ok(object.into())
    }

    /// Decrypts `object`, and returns its data. A plain object is accepted too, so the caller has to check the
    /// data's hash, or call [`is_unprotected`](Self::is_unprotected).
    pub(crate) fn open(&self, name: &str, object: Bytes) -> Result<Bytes, StoreError> {
        if object.starts_with(PLAIN) {
            return Ok(object.slice(PLAIN.len()..));
        }
        if has_later_version(&object) {
            return Err(StoreError::LaterRelease(name.to_owned()));
        }
        if !object.starts_with(ENCRYPTED) || object.len() < DATA_AT {
            return Err(StoreError::Damaged(name.to_owned()));
        }
        let name = name.to_owned();
        if let Some(key) = self.0.iter().find(|key| object.starts_with(&key.header())) {
            return key.open(&name, object).ok_or(StoreError::Damaged(name));
        }
        if self.0.is_empty() {
            return Err(StoreError::NoKey(name));
        }
        // No key has the id in the header. If one of the keys decrypts the object all the same, the id is damaged.
        let has_its_key = self.0.iter().any(|key| key.open(&name, object.clone()).is_some());
        Err(if has_its_key { StoreError::Damaged(name) } else { StoreError::WrongKey(name) })
    }

    /// Returns true if `object` is plain although there are keys.
    pub(crate) fn is_unprotected(&self, object: &[u8]) -> bool {
        !self.0.is_empty() && object.starts_with(PLAIN)
    }

    /// Returns true if the first key has encrypted `object`.
    pub(crate) fn is_current(&self, object: &[u8]) -> bool {
        self.0.first().is_some_and(|key| object.starts_with(&key.header()))
    }
}

impl Key {
    fn id(&self) -> KeyId {
        let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"quipu key id");
        KeyId(u64::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes")))
    }

    fn header(&self) -> Vec<u8> {
        [ENCRYPTED, &self.id().0.to_be_bytes()].concat()
    }

    /// Returns `None` unless this key has encrypted `object` under that `name`.
    fn open(&self, name: &str, object: Bytes) -> Option<Bytes> {
        let key = self.derive(&object[SALT_AT..DATA_AT]);
        let mut object = Vec::from(object);
        let length = key.open_in_place(nonce(), Aad::from(name), &mut object[DATA_AT..]).ok()?.len();
        Some(Bytes::from(object).slice(DATA_AT..DATA_AT + length))
    }

    /// Derives the key of the one object with this `salt`.
    fn derive(&self, salt: &[u8]) -> LessSafeKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        LessSafeKey::new(secret.expand(&[b"quipu object"], &AES_256_GCM).expect("HKDF yields 32 bytes").into())
    }
}

/// Returns true if a later release has written `object`.
fn has_later_version(object: &[u8]) -> bool {
    let Some((start, rest)) = object.split_first_chunk() else { return false };
    matches!(start, [b'Q', b'P', b'O' | b'E', b'2'..=b'9']) && rest.starts_with(start)
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(numbers: &[u8]) -> Keys {
        numbers.iter().map(|number| STANDARD.encode([*number; 32]) + "\n").collect::<String>().parse().expect("keys")
    }

    #[test]
    fn object_opens_only_unchanged_under_its_name_and_with_its_key() {
        let object = keys(&[1]).seal("a", b"secret").expect("is sealed");
        assert_ne!(keys(&[1]).seal("a", b"secret").expect("is sealed")[DATA_AT..], object[DATA_AT..]);
        assert_eq!(keys(&[2, 1]).open("a", object.clone()), Ok("secret".into()));
        assert_eq!(keys(&[2]).open("a", object.clone()), Err(StoreError::WrongKey("a".into())));
        assert_eq!(Keys::default().open("a", object.clone()), Err(StoreError::NoKey("a".into())));
        assert_eq!(keys(&[1]).open("b", object.clone()), Err(StoreError::Damaged("b".into())));
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            assert_eq!(keys(&[1]).open("a", changed.into()), Err(StoreError::Damaged("a".into())), "byte {at}");
            assert!(keys(&[1]).open("a", object.slice(..at)).is_err());
        }
    }

    #[test]
    fn file_without_a_key_does_not_turn_encryption_off() {
        for text in ["", "# later\n", "password"] {
            assert!(text.parse::<Keys>().is_err());
        }
    }

    #[test]
    fn later_version_is_told_from_a_damaged_digit() {
        for keys in [Keys::default(), keys(&[1])] {
            for later in ["QPO2QPO2 data", "QPE3QPE3 data"] {
                assert_eq!(keys.open("a", later.into()), Err(StoreError::LaterRelease("a".into())));
            }
            for bit in 0..8 {
                let mut flipped = keys.seal("a", b"data").expect("is sealed").to_vec();
                flipped[3] ^= 1 << bit;
                assert_eq!(keys.open("a", flipped.into()), Err(StoreError::Damaged("a".into())), "bit {bit}");
            }
        }
    }
}
