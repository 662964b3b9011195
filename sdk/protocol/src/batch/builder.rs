//! Encoder of record batches.
//!
//! ```text
//!   push ─► │ space for a header │ record │ record │ …   one buffer, written once
//!   finish ─► the header is filled in, and the buffer is the batch;
//!             or the records go through the codec into a batch of exact size
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::compression::Compressor;
use super::{BatchError, BatchHeader, BatchKind, Compression, HEADER_BYTES, Producer, Record, varint};
use crate::{Offset, Timestamp};

/// Maximum length of a batch, bytes: the largest number that the length field can hold. That field
/// does not count the first 12 bytes, so the format would allow 12 more.
const MAX_BYTES: usize = i32::MAX as usize;

/// Encodes records into batches. A builder can be reused for many batches, and keeps its buffers
/// and its compressor.
#[derive(derive_more::Debug)]
#[debug("BatchBuilder {{ .. }}")]
pub struct BatchBuilder {
    compressor: Compressor,
    /// Space for a header, then the encoded records; empty before the first one.
    buffer: BytesMut,
    count: u32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
}

impl BatchBuilder {
    /// Creates a builder. Batches are compressed with `compression`, except those that would get
    /// larger.
    pub fn new(compression: Compression) -> Self {
        Self {
            compressor: Compressor::new(compression),
            buffer: BytesMut::new(),
            count: 0,
            base_timestamp: Timestamp::default(),
            max_timestamp: Timestamp::default(),
        }
    }

    /// Adds a record. Fails and changes nothing if the batch would exceed 2 GiB, the maximum of the
    /// format. For smaller limits, callers check [`Self::bytes_with`] first.
    pub fn push(&mut self, record: &Record) -> Result<(), BatchError> {
        let length = self.record_length(record);
        let bytes = self.bytes() + framed(length);
        if bytes > MAX_BYTES {
            return Err(BatchError::TooLarge {
                bound: "the batch format",
                limit: MAX_BYTES as u64,
                actual: bytes as u64,
            });
        }
        self.buffer.reserve(bytes - self.buffer.len());
        if self.is_empty() {
            self.buffer.put_bytes(0, HEADER_BYTES);
            self.base_timestamp = record.timestamp;
            self.max_timestamp = record.timestamp;
        }
        self.max_timestamp = self.max_timestamp.max(record.timestamp);

        let timestamp_delta = self.timestamp_delta(record);
        let buffer = &mut self.buffer;
        put_length(buffer, length);
        buffer.put_u8(0);
        varint::put(buffer, timestamp_delta);
        varint::put(buffer, i64::from(self.count));
        put_piece(buffer, record.key.as_deref());
        put_piece(buffer, record.value.as_deref());
        put_length(buffer, record.headers.len());
        for header in &record.headers {
            put_piece(buffer, Some(header.key.as_bytes()));
            put_piece(buffer, header.value.as_deref());
        }
        assert_eq!(buffer.len(), bytes, "a record takes as many bytes as were counted");
        self.count += 1;
        Ok(())
    }

    /// Number of records.
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns true if there are no records.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Present size of the batch before compression, bytes.
    pub fn bytes(&self) -> usize {
        self.buffer.len().max(HEADER_BYTES)
    }

    /// [`Self::bytes`] after adding `record`.
    pub fn bytes_with(&self, record: &Record) -> usize {
        self.bytes() + framed(self.record_length(record))
    }

    /// Returns the batch, with base offset 0, and empties the builder. Fails only if there are no
    /// records.
    pub fn finish(&mut self, producer: Option<Producer>) -> Result<Bytes, BatchError> {
        if self.is_empty() {
            return Err(BatchError::Empty);
        }
        let mut header = BatchHeader {
            base_offset: Offset::ZERO,
            leader_epoch: 0,
            crc: 0,
            compression: Compression::None,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            has_append_time: false,
            producer,
            count: self.count,
            span: self.count,
            kind: BatchKind::Plain,
        };
        let mut batch = match self.compressor.compress(&self.buffer[HEADER_BYTES..]) {
            Some((compression, frame)) => {
                header.compression = compression;
                let mut batch = BytesMut::with_capacity(HEADER_BYTES + frame.len());
                batch.put_bytes(0, HEADER_BYTES);
                batch.put_slice(frame);
                self.buffer.clear();
                batch
            }
            None => self.buffer.split(),
        };
        self.count = 0;
        header.write(&mut batch);
        Ok(batch.freeze())
    }

    /// Length of a record without its length field, bytes.
    fn record_length(&self, record: &Record) -> usize {
        let headers: usize = record
            .headers
            .iter()
            .map(|header| piece_bytes(Some(header.key.as_bytes())) + piece_bytes(header.value.as_deref()))
            .sum();
        1 + varint::length(self.timestamp_delta(record))
            + varint::length(i64::from(self.count))
            + piece_bytes(record.key.as_deref())
            + piece_bytes(record.value.as_deref())
            + length_bytes(record.headers.len())
            + headers
    }

    /// Returns the record's timestamp relative to the first record's. It wraps on overflow, like the decoder, so that
    /// any two timestamps have a difference.
    fn timestamp_delta(&self, record: &Record) -> i64 {
        let base = if self.is_empty() { record.timestamp } else { self.base_timestamp };
        record.timestamp.get().wrapping_sub(base.get())
    }
}

/// Length of a record of `length` bytes with its length field.
const fn framed(length: usize) -> usize {
    length_bytes(length) + length
}

/// Size of the varint that encodes `length`, in bytes. The cast cannot overflow: no length in memory exceeds
/// `i64::MAX`.
const fn length_bytes(length: usize) -> usize {
    varint::length(length as i64)
}

fn put_length(buffer: &mut BytesMut, length: usize) {
    varint::put(buffer, length as i64);
}

fn piece_bytes(piece: Option<&[u8]>) -> usize {
    piece.map_or(varint::length(-1), |piece| framed(piece.len()))
}

/// Writes a key or a value: its length and its bytes, or the length -1 if it is absent.
fn put_piece(buffer: &mut BytesMut, piece: Option<&[u8]>) {
    match piece {
        None => varint::put(buffer, -1),
        Some(piece) => {
            put_length(buffer, piece.len());
            buffer.extend_from_slice(piece);
        }
    }
}
