//! Builds a frame as a list of buffers for a vectored write. Large record batches are shared, not copied.

use bytes::Bytes;

use crate::{ApiKey, MAX_STRING_BYTES, MIN_SHARED_BYTES};

/// Size of the length that precedes a frame.
const PREFIX_BYTES: usize = size_of::<i32>();

/// A frame under construction.
pub struct Writer {
    pub(crate) version: i16,
    flexible: bool,
    /// The frame without its shared pieces.
    copied: Vec<u8>,
    /// Shared pieces, each with its position in `copied`.
    shared: Vec<(usize, Bytes)>,
}

impl Writer {
    pub(crate) fn new(key: ApiKey, version: i16) -> Self {
        let mut copied = Vec::with_capacity(128);
        copied.resize(PREFIX_BYTES, 0);
        Self { version, flexible: key.is_flexible(version), copied, shared: Vec::new() }
    }

    /// Fills in the length prefix and returns the buffers. None of them is empty.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        let shared_bytes: usize = self.shared.iter().map(|(_, piece)| piece.len()).sum();
        let length = saturate(self.copied.len() - PREFIX_BYTES + shared_bytes);
        self.copied[..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());

        let mut copied = Bytes::from(self.copied);
        let mut buffers = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut start = 0;
        for (position, piece) in self.shared {
            buffers.extend([copied.split_to(position - start), piece]);
            start = position;
        }
        buffers.push(copied);
        buffers.retain(|buffer| !buffer.is_empty());
        buffers
    }

    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
    }

    pub(crate) fn share_or_copy(&mut self, piece: &Bytes) {
        if piece.len() >= MIN_SHARED_BYTES {
            self.shared.push((self.copied.len(), piece.clone()));
        } else {
            self.copy(piece);
        }
    }

    pub(crate) fn string(&mut self, text: Option<&str>) {
        if self.flexible {
            let bytes = text.map(cut);
            self.length(bytes.map(<[u8]>::len));
            self.copy(bytes.unwrap_or_default());
        } else {
            self.unversioned_string(text);
        }
    }

    /// Writes a string with a 16-bit length, even in a flexible version.
    pub(crate) fn unversioned_string(&mut self, text: Option<&str>) {
        let bytes = text.map(cut);
        self.copy(&bytes.map_or(-1, |bytes| i16::try_from(bytes.len()).unwrap_or(i16::MAX)).to_be_bytes());
        self.copy(bytes.unwrap_or_default());
    }

    /// Writes the length of an array or of bytes; `None` is null.
    pub(crate) fn length(&mut self, length: Option<usize>) {
        if self.flexible {
            self.varint(length.map_or(0, |length| length + 1));
        } else {
            self.copy(&length.map_or(-1, saturate).to_be_bytes());
        }
    }

    /// Ends a struct with an empty list of tagged fields in flexible versions.
    pub(crate) fn tagged_fields(&mut self) {
        if self.flexible {
            self.varint(0);
        }
    }

    /// Replaces the empty list of tagged fields that was written last with `fields`. Each function writes the
    /// content of one field, and its position is its tag.
    pub(crate) fn fill_tagged_fields(&mut self, fields: &[&dyn Fn(&mut Self)]) {
        if !self.flexible {
            return;
        }
        // The empty list is one byte: its count of 0.
        self.copied.pop();
        self.varint(fields.len());
        for (tag, write) in fields.iter().enumerate() {
            let mut field = Self { copied: Vec::new(), shared: Vec::new(), ..*self };
            write(&mut field);
            self.varint(tag);
            self.varint(field.copied.len());
            self.copy(&field.copied);
        }
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.copied.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.copied.push(value.to_le_bytes()[0]);
    }
}

/// Returns the longest prefix of whole characters that fits into a string field.
fn cut(text: &str) -> &[u8] {
    (0..=text.len().min(MAX_STRING_BYTES)).rev().find_map(|end| text.get(..end)).unwrap_or_default().as_bytes()
}

fn saturate(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}
