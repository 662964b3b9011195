//! The state of the cache: the last value of each key.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use quipu_sdk::ReadRecord;

use super::Result;

/// The last value of each key.
#[derive(Default)]
pub(crate) struct Index(BTreeMap<Vec<u8>, Vec<u8>>);

impl Index {
    /// A record without a value removes its key.
    pub(crate) fn apply(&mut self, record: &ReadRecord) {
        // Copies, since the record shares the memory of its whole response.
        let key = record.key.as_deref().unwrap_or_default().to_vec();
        match &record.value {
            Some(value) => self.0.insert(key, value.to_vec()),
            None => self.0.remove(&key),
        };
    }

    /// Keys and values, each after its length. They are sorted, so that two checkpoints share all parts
    /// in which no key has changed.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        for field in self.0.iter().flat_map(<[&Vec<u8>; 2]>::from) {
            encoded.put_u64_le(field.len() as u64);
            encoded.put_slice(field);
        }
        encoded
    }

    pub(crate) fn decode(mut encoded: Bytes) -> Result<Self> {
        let mut index = BTreeMap::new();
        while !encoded.is_empty() {
            index.insert(field(&mut encoded)?, field(&mut encoded)?);
        }
        Ok(Self(index))
    }
}

fn field(encoded: &mut Bytes) -> Result<Vec<u8>> {
    let length = usize::try_from(encoded.try_get_u64_le()?)?;
    let field = encoded.get(..length).ok_or("the index is cut short")?.to_vec();
    encoded.advance(length);
    Ok(field)
}
