//! A batch with its offset, without a copy of its bytes.
//!
//! ```text
//!   on the wire   base (8) │ length (4) │ leader epoch (4) │ the rest
//!                  written │  as it was │ written          │ as it was
//! ```
//!
//! The bytes are those that were appended. A node's cache and a thousand followers can share them.
//! Only base offset and leader epoch belong to the position of the batch, and are inserted when it
//! is written.

use bytes::{Buf as _, BufMut, Bytes};

use super::header::{LENGTH_FIELD, PLACE_BYTES, with_position};
use super::{BatchError, BatchHeader, HEADER_BYTES};
use crate::Offset;

/// A batch as it was appended, and its position in the log.
#[derive(Clone, Debug)]
pub struct PlacedBatch {
    /// The position to write in place of the one in `bytes`; `None` if `bytes` already contain the right position.
    place: Option<Place>,
    bytes: Bytes,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    base: Offset,
    leader_epoch: u32,
}

impl PlacedBatch {
    /// Size of the header fields that contain the position: base offset, length and leader epoch.
    pub const FRONT_BYTES: usize = PLACE_BYTES;

    /// Places `bytes` at `base`, whatever position they contain.
    ///
    /// # Panics
    /// If `bytes` are shorter than a header.
    pub fn new(bytes: Bytes, base: Offset, leader_epoch: u32) -> Self {
        assert!(bytes.len() >= HEADER_BYTES, "only a validated batch has a place, {} bytes are none", bytes.len());
        Self { place: Some(Place { base, leader_epoch }), bytes }
    }

    /// Number of bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true if there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Bytes as they were appended or received. The position in them may be wrong.
    pub fn shared(&self) -> &Bytes {
        &self.bytes
    }

    /// Offset of the first record.
    ///
    /// # Errors
    /// Fails if the position has to be read from the header, and the header is invalid.
    pub fn base_offset(&self) -> Result<Offset, BatchError> {
        match self.place {
            Some(place) => Ok(place.base),
            None => BatchHeader::parse_sparse(&self.bytes).map(|header| header.base_offset),
        }
    }

    /// Returns the batch as one piece that contains its position. Copies the bytes, unless they
    /// contain it.
    pub fn into_bytes(self) -> Bytes {
        match self.place {
            Some(Place { base, leader_epoch }) => with_position(&self.bytes, base, leader_epoch),
            None => self.bytes,
        }
    }

    /// Returns the first [`FRONT_BYTES`](Self::FRONT_BYTES) of the batch, with its base offset and another leader epoch.
    ///
    /// # Panics
    /// If it is shorter than a header.
    pub fn front_with_epoch(&self, leader_epoch: i32) -> [u8; PLACE_BYTES] {
        let mut front = [0; PLACE_BYTES];
        front[..LENGTH_FIELD.end].copy_from_slice(&self.bytes[..LENGTH_FIELD.end]);
        front[LENGTH_FIELD.end..].copy_from_slice(&leader_epoch.to_be_bytes());
        if let Some(place) = self.place {
            front[..LENGTH_FIELD.start].copy_from_slice(&place.base.get().to_be_bytes());
        }
        front
    }

    /// Writes the batch with its position.
    pub(crate) fn write(&self, buffer: &mut impl BufMut) {
        let Some(Place { base, leader_epoch }) = self.place else {
            return buffer.put(self.bytes.clone());
        };
        buffer.put_u64(base.get());
        buffer.put_slice(&self.bytes[LENGTH_FIELD]);
        buffer.put_u32(leader_epoch);
        let mut rest = self.bytes.clone();
        rest.advance(PLACE_BYTES);
        buffer.put(rest);
    }
}

/// The bytes contain the position of the batch.
impl From<Bytes> for PlacedBatch {
    fn from(bytes: Bytes) -> Self {
        Self { place: None, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;
    use crate::batch::{BatchBuilder, Compression, Record};

    fn batch() -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new(Timestamp::new(0), Bytes::from_static(b"value"))).expect("fits");
        builder.finish(None).expect("not empty")
    }

    #[test]
    fn placed_batch_is_written_with_its_position() {
        let (batch, base) = (batch(), Offset::new(1 << 40));
        let placed = PlacedBatch::new(batch.clone(), base, 7);
        let mut written = Vec::new();
        placed.write(&mut written);
        assert_eq!(written, with_position(&batch, base, 7));
        assert_eq!(placed.base_offset(), Ok(base));
        assert_eq!(placed.into_bytes(), written);
    }

    #[test]
    fn batch_without_a_new_position_is_written_unchanged() {
        for bytes in [batch(), Bytes::new(), Bytes::from_static(b"short")] {
            let placed = PlacedBatch::from(bytes.clone());
            let mut written = Vec::new();
            placed.write(&mut written);
            assert_eq!((written.as_slice(), placed.len()), (&bytes[..], bytes.len()));
            assert_eq!(placed.into_bytes(), bytes);
        }
    }

    #[test]
    fn clones_share_the_appended_bytes() {
        let batch = batch();
        let placed: Vec<_> = (0..1000).map(|n| PlacedBatch::new(batch.clone(), Offset::new(n), 1)).collect();
        assert!(placed.iter().all(|placed| placed.shared().as_ptr() == batch.as_ptr()));
    }
}
