//! A cursor over an untrusted frame. It checks each length against the remaining bytes before any use.

use bytes::{Buf, Bytes};

use crate::{ApiKey, MAX_STRING_BYTES};

/// Reason for rejecting a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the message documents each variant")]
pub enum DecodeError {
    #[error("unsupported version {version} of {key:?}: expected {:?}", key.versions())]
    UnsupportedVersion { key: ApiKey, version: i16 },
    #[error("truncated message: a field needs {needed} bytes, but {remaining} remain")]
    Truncated { needed: usize, remaining: usize },
    #[error("message has at least {count} array elements: the limit is {max}")]
    TooManyElements { count: usize, max: usize },
    #[error("string has {length} bytes: the limit is {max}")]
    StringTooLong { length: usize, max: usize },
    #[error("string is not UTF-8 at byte {position}")]
    InvalidUtf8 { position: usize },
    #[error("null in a field that is not nullable in this version")]
    UnexpectedNull,
    #[error("varint exceeds 32 bits")]
    VarintOverflow,
}

/// The unread part of one message.
pub struct Reader {
    pub(crate) version: i16,
    /// True if the version has varint lengths and tagged fields.
    flexible: bool,
    rest: Bytes,
    /// Number of array elements that the message has claimed so far.
    elements: usize,
    max_elements: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes, key: ApiKey, version: i16, max_elements: usize) -> Result<Self, DecodeError> {
        if !key.versions().contains(&version) {
            return Err(DecodeError::UnsupportedVersion { key, version });
        }
        Ok(Self { version, flexible: key.is_flexible(version), ..Self::unversioned(bytes, max_elements) })
    }

    /// Reads data that has fixed-width lengths in every version.
    pub(crate) fn unversioned(bytes: Bytes, max_elements: usize) -> Self {
        Self { version: 0, flexible: false, rest: bytes, elements: 0, max_elements }
    }

    pub(crate) fn into_rest(self) -> Bytes {
        self.rest
    }

    pub(crate) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.peek(N)?);
        self.rest.advance(N);
        Ok(bytes)
    }

    pub(crate) fn string(&mut self) -> Result<Option<String>, DecodeError> {
        let length =
            if self.flexible { self.length()? } else { usize::try_from(i16::from_be_bytes(self.fixed()?)).ok() };
        let Some(length) = length else { return Ok(None) };
        if length > MAX_STRING_BYTES {
            return Err(DecodeError::StringTooLong { length, max: MAX_STRING_BYTES });
        }
        let text = str::from_utf8(self.peek(length)?)
            .map_err(|error| DecodeError::InvalidUtf8 { position: error.valid_up_to() })?
            .to_owned();
        self.rest.advance(length);
        Ok(Some(text))
    }

    /// Returns a slice that shares the memory of the frame.
    pub(crate) fn bytes(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let Some(length) = self.length()? else { return Ok(None) };
        self.peek(length)?;
        Ok(Some(self.rest.split_to(length)))
    }

    /// Reads the length of an array and charges it to the budget.
    pub(crate) fn array_length(&mut self) -> Result<Option<usize>, DecodeError> {
        let Some(length) = self.length()? else { return Ok(None) };
        // Each element occupies at least one byte.
        self.peek(length)?;
        self.elements = self.elements.saturating_add(length);
        if self.elements > self.max_elements {
            return Err(DecodeError::TooManyElements { count: self.elements, max: self.max_elements });
        }
        Ok(Some(length))
    }

    /// Skips the tagged fields that end a struct in flexible versions.
    pub(crate) fn tagged_fields(&mut self) -> Result<(), DecodeError> {
        if self.flexible {
            for _ in 0..self.varint()? {
                let _tag = self.varint()?;
                let length = self.varint()?;
                self.peek(length)?;
                self.rest.advance(length);
            }
        }
        Ok(())
    }

    /// Reads the length of an array, of bytes or of a flexible string. Returns `None` for null. Like Kafka, it
    /// treats every negative length as null.
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        Ok(if self.flexible {
            self.varint()?.checked_sub(1)
        } else {
            usize::try_from(i32::from_be_bytes(self.fixed()?)).ok()
        })
    }

    fn varint(&mut self) -> Result<usize, DecodeError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map(|value| value as usize).map_err(|_| DecodeError::VarintOverflow);
            }
        }
        Err(DecodeError::VarintOverflow)
    }

    fn peek(&self, needed: usize) -> Result<&[u8], DecodeError> {
        self.rest.get(..needed).ok_or(DecodeError::Truncated { needed, remaining: self.rest.len() })
    }
}
