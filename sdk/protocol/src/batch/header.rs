//! The 61 bytes at the front of a batch.
//!
//! ```text
//!   0  base offset (8) ─┐             43  producer id (8)
//!   8  length − 12 (4)  │ outside     51  producer epoch (2)
//!  12  leader epoch (4) │ of the CRC  53  first sequence (4)
//!  16  format 2 (1)     │             57  record count (4)
//!  17  CRC-32C (4) ─────┘             61  records
//!  21  attributes (2)
//!  23  last offset delta (4)          numbers are big-endian
//!  27  first timestamp (8)
//!  35  newest timestamp (8)
//! ```

use bytes::{Bytes, BytesMut};

use super::{BatchError, Compression, HEADER_BYTES};
use crate::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// A valid header. [`validate`](super::validate) checks the bytes after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record. Has no meaning before the log has assigned offsets to the batch.
    pub base_offset: Offset,
    /// Epoch of the leader from which the batch was read; informative.
    pub leader_epoch: u32,
    /// CRC-32C of the bytes from 21 on.
    pub crc: u32,
    /// Codec of the records.
    pub compression: Compression,
    /// Timestamp of the first record.
    pub base_timestamp: Timestamp,
    /// Newest timestamp of all records.
    pub max_timestamp: Timestamp,
    /// True if `max_timestamp` is the time of the append. It then replaces the timestamp of each record.
    pub has_append_time: bool,
    /// Producer of the batch, for appends that may be retried.
    pub producer: Option<Producer>,
    /// Number of records, at least 1.
    pub count: u32,
    /// Number of offsets up to its last record. Above `count` only after key compaction, or in a marker.
    pub span: u32,
    /// Its part in a transaction.
    pub kind: BatchKind,
}

/// The part of a batch in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum BatchKind {
    /// The batch belongs to no transaction.
    Plain = 0,
    /// Its records count only if its producer's transaction commits.
    Transactional = TRANSACTIONAL,
    /// A [`Marker`](super::Marker) or a [placeholder](super::placeholder). Readers skip its offsets.
    Control = TRANSACTIONAL | CONTROL,
}

impl BatchKind {
    /// Returns the kind of a valid batch. Reads only its attributes.
    pub fn of(batch: &[u8]) -> Self {
        match batch.get(ATTRIBUTES + 1).map_or(0, |low| u16::from(*low)) {
            attributes if attributes & CONTROL != 0 => Self::Control,
            attributes if attributes & TRANSACTIONAL != 0 => Self::Transactional,
            _ => Self::Plain,
        }
    }
}

/// Identity of an append: a batch and its retries are appended once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// Id of the producer.
    pub id: ProducerId,
    /// Epoch of the producer id.
    pub epoch: ProducerEpoch,
    /// Position of the first record in the producer's stream.
    pub sequence: Sequence,
}

impl BatchHeader {
    /// Decodes the header of `batch`, which must be exactly one batch. Checks the fields of the
    /// header, but neither the CRC nor the records.
    pub fn parse(batch: &[u8]) -> Result<Self, BatchError> {
        Self::parse_sparse(batch)?.without_gaps()
    }

    /// Like [`parse`](Self::parse), for a batch from which key compaction may have removed records.
    pub fn parse_sparse(batch: &[u8]) -> Result<Self, BatchError> {
        Self::fields(Self::frame(batch)?)
    }

    /// Like [`parse_sparse`](Self::parse_sparse), and checks the CRC first.
    pub fn parse_intact(batch: &[u8]) -> Result<Self, BatchError> {
        let header = Self::frame(batch)?;
        match (u32::from_be_bytes(field(header, CRC)), checksum(batch)) {
            (claimed, actual) if claimed != actual => Err(BatchError::Crc { claimed, actual }),
            _ => Self::fields(header),
        }
    }

    /// Offset after the last record.
    pub const fn end(&self) -> Offset {
        self.base_offset.advance(self.span as u64)
    }

    pub(super) fn attributes(&self) -> u16 {
        let append_time = if self.has_append_time { APPEND_TIME } else { 0 };
        self.compression.code() | append_time | self.kind as u16
    }

    pub(super) fn without_gaps(self) -> Result<Self, BatchError> {
        if self.count == self.span {
            Ok(self)
        } else {
            Err(BatchError::Count { count: self.count.cast_signed(), last_offset_delta: self.span.cast_signed() - 1 })
        }
    }

    /// Checks the length and the format of `batch`, without which its CRC has no meaning.
    fn frame(batch: &[u8]) -> Result<&[u8; HEADER_BYTES], BatchError> {
        let Some(header) = batch.first_chunk() else {
            return Err(BatchError::Truncated { bytes: batch.len() });
        };
        let claimed = i32::from_be_bytes(field(header, LENGTH));
        let actual = batch.len() - LENGTH_COUNTS_FROM;
        if usize::try_from(claimed) != Ok(actual) {
            return Err(BatchError::Length { claimed, actual });
        }
        let [magic] = field(header, FORMAT_VERSION);
        if magic != FORMAT {
            return Err(BatchError::Magic { magic: magic.cast_signed() });
        }
        Ok(header)
    }

    fn fields(header: &[u8; HEADER_BYTES]) -> Result<Self, BatchError> {
        let base_offset = i64::from_be_bytes(field(header, BASE_OFFSET));
        let base_offset = Offset::new(u64::try_from(base_offset).map_err(|_| BatchError::BaseOffset { base_offset })?);

        let attributes = u16::from_be_bytes(field(header, ATTRIBUTES));
        let kind = BatchKind::of(header);
        let producer = i64::from_be_bytes(field(header, PRODUCER_ID));
        let lacks_producer = kind == BatchKind::Transactional && producer == NO_PRODUCER;
        if attributes & !(CODEC | APPEND_TIME) != kind as u16 || lacks_producer {
            return Err(BatchError::Attributes { attributes });
        }
        let codec = (attributes & CODEC) as u8;
        let compression = Compression::from_code(codec).ok_or(BatchError::Codec { codec })?;

        let count = i32::from_be_bytes(field(header, COUNT));
        let last_offset_delta = i32::from_be_bytes(field(header, LAST_OFFSET_DELTA));
        if count == 0 {
            return Err(BatchError::Empty);
        }
        if last_offset_delta.checked_add(1).is_none_or(|span| span < count) {
            return Err(BatchError::Count { count, last_offset_delta });
        }
        let count = u32::try_from(count).map_err(|_| BatchError::Count { count, last_offset_delta })?;

        Ok(Self {
            base_offset,
            leader_epoch: u32::from_be_bytes(field(header, LEADER_EPOCH)),
            crc: u32::from_be_bytes(field(header, CRC)),
            compression,
            base_timestamp: Timestamp::new(i64::from_be_bytes(field(header, BASE_TIMESTAMP))),
            max_timestamp: Timestamp::new(i64::from_be_bytes(field(header, MAX_TIMESTAMP))),
            has_append_time: attributes & APPEND_TIME != 0,
            producer: Producer::from_fields(
                // A marker has no sequence.
                if kind == BatchKind::Control { NO_PRODUCER } else { producer },
                i16::from_be_bytes(field(header, PRODUCER_EPOCH)),
                i32::from_be_bytes(field(header, BASE_SEQUENCE)),
            )?,
            count,
            span: (last_offset_delta + 1).cast_unsigned(),
            kind,
        })
    }

    /// Writes the header and a new CRC over the front of `batch`, which has space for it before the
    /// records. Ignores [`Self::crc`].
    pub(super) fn write(&self, batch: &mut [u8]) {
        assert!(batch.len() > HEADER_BYTES, "a batch has a header and records");
        let following = i32::try_from(batch.len() - LENGTH_COUNTS_FROM).expect("the builder bounds a batch's length");
        let last_offset_delta = i32::try_from(self.span - 1).expect("a record takes more than a byte");
        let mut put = |at: usize, bytes: &[u8]| batch[at..at + bytes.len()].copy_from_slice(bytes);
        put(BASE_OFFSET, &self.base_offset.get().to_be_bytes());
        put(LENGTH, &following.to_be_bytes());
        put(LEADER_EPOCH, &self.leader_epoch.to_be_bytes());
        put(FORMAT_VERSION, &[FORMAT]);
        put(ATTRIBUTES, &self.attributes().to_be_bytes());
        put(LAST_OFFSET_DELTA, &last_offset_delta.to_be_bytes());
        put(BASE_TIMESTAMP, &self.base_timestamp.get().to_be_bytes());
        put(MAX_TIMESTAMP, &self.max_timestamp.get().to_be_bytes());
        put(COUNT, &self.count.to_be_bytes());
        put_producer(batch, self.producer);
        put_checksum(batch);
    }
}

impl Producer {
    fn from_fields(id: i64, epoch: i16, sequence: i32) -> Result<Option<Self>, BatchError> {
        if id == NO_PRODUCER {
            return Ok(None);
        }
        if id < 0 || epoch < 0 || sequence < 0 {
            return Err(BatchError::Sequence { id, epoch, sequence });
        }
        Ok(Some(Self { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch), sequence: Sequence::new(sequence) }))
    }

    const fn fields(self) -> (i64, i16, i32) {
        (self.id.get(), self.epoch.get(), self.sequence.get())
    }
}

/// CRC-32C of the bytes in `batch` that the CRC covers.
pub(super) fn checksum(batch: &[u8]) -> u32 {
    crc32c::crc32c(&batch[ATTRIBUTES..])
}

/// Copies `batch` with another base offset and leader epoch. Does not check the records.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn with_position(batch: &Bytes, base: Offset, leader_epoch: u32) -> Bytes {
    let mut placed = BytesMut::from(&batch[..]);
    patch_position(&mut placed, base, leader_epoch);
    placed.freeze()
}

/// Overwrites the base offset and the leader epoch in `batch`.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn patch_position(batch: &mut [u8], base: Offset, leader_epoch: u32) {
    assert!(batch.len() >= HEADER_BYTES, "only a validated batch has a place, {} bytes are none", batch.len());
    assert!(base.get() <= i64::MAX.cast_unsigned(), "offset {base} is beyond what the format can say");
    batch[BASE_OFFSET..LENGTH].copy_from_slice(&base.get().to_be_bytes());
    batch[LEADER_EPOCH..FORMAT_VERSION].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Replaces the producer of `batch`, for batches that are encoded before their position in the
/// producer's stream is known, or that get another one. Does not check the records. Copies the
/// bytes only if they are shared.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn with_producer(batch: Bytes, producer: Option<Producer>) -> Bytes {
    assert!(batch.len() >= HEADER_BYTES, "only a batch has a producer, {} bytes are none", batch.len());
    let mut stamped = batch.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
    put_producer(&mut stamped, producer);
    put_checksum(&mut stamped);
    stamped.freeze()
}

/// Like [`with_producer`], for a batch in a transaction.
pub fn in_transaction(batch: Bytes, producer: Producer) -> Bytes {
    let mut marked = BytesMut::from(batch);
    marked[ATTRIBUTES + 1] |= TRANSACTIONAL.to_be_bytes()[1];
    with_producer(marked.freeze(), Some(producer))
}

/// Gives all records of `batch` the timestamp `time`, which is that of their append. Only the header changes, so that
/// the records need no decompression. Copies the bytes only if they are shared.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn with_append_time(batch: Bytes, time: Timestamp) -> Bytes {
    assert!(batch.len() >= HEADER_BYTES, "only a batch has an append time, {} bytes are none", batch.len());
    let mut stamped = BytesMut::from(batch);
    stamped[ATTRIBUTES + 1] |= APPEND_TIME.to_be_bytes()[1];
    stamped[MAX_TIMESTAMP..PRODUCER_ID].copy_from_slice(&time.get().to_be_bytes());
    put_checksum(&mut stamped);
    stamped.freeze()
}

fn put_producer(batch: &mut [u8], producer: Option<Producer>) {
    put_producer_fields(batch, producer.map_or((NO_PRODUCER, -1, -1), Producer::fields));
}

/// The producer id in a batch, also in a marker. Returns -1 if there is none, or if `batch` is too short.
pub fn producer_id_of(batch: &[u8]) -> i64 {
    let field = batch.get(PRODUCER_ID..PRODUCER_EPOCH).and_then(|field| field.try_into().ok());
    field.map_or(NO_PRODUCER, i64::from_be_bytes)
}

pub(super) fn put_producer_fields(batch: &mut [u8], (id, epoch, sequence): (i64, i16, i32)) {
    batch[PRODUCER_ID..PRODUCER_EPOCH].copy_from_slice(&id.to_be_bytes());
    batch[PRODUCER_EPOCH..BASE_SEQUENCE].copy_from_slice(&epoch.to_be_bytes());
    batch[BASE_SEQUENCE..COUNT].copy_from_slice(&sequence.to_be_bytes());
}

pub(super) fn put_checksum(batch: &mut [u8]) {
    let crc = checksum(batch);
    batch[CRC..ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
}

// Positions of the fields.
const BASE_OFFSET: usize = 0;
const LENGTH: usize = 8;
const LEADER_EPOCH: usize = 12;
const FORMAT_VERSION: usize = 16;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
const LAST_OFFSET_DELTA: usize = 23;
const BASE_TIMESTAMP: usize = 27;
const MAX_TIMESTAMP: usize = 35;
const PRODUCER_ID: usize = 43;
const PRODUCER_EPOCH: usize = 51;
const BASE_SEQUENCE: usize = 53;
const COUNT: usize = 57;

/// Size of the part of a header that [`PlacedBatch`](super::PlacedBatch) writes: base offset,
/// length and leader epoch.
pub(super) const PLACE_BYTES: usize = FORMAT_VERSION;
/// Position of the length field, between the base offset and the leader epoch.
pub(super) const LENGTH_FIELD: std::ops::Range<usize> = LENGTH..LEADER_EPOCH;

/// The length field counts the bytes after it.
const LENGTH_COUNTS_FROM: usize = LENGTH + 4;
const FORMAT: u8 = 2;
pub(super) const NO_PRODUCER: i64 = -1;

// Attributes. Bit 6 (delete horizon) and those that are not assigned are refused.
const CODEC: u16 = 0b111;
const APPEND_TIME: u16 = 1 << 3;
const TRANSACTIONAL: u16 = 1 << 4;
const CONTROL: u16 = 1 << 5;

/// The `N` bytes at `at`.
fn field<const N: usize>(header: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    *header[at..].first_chunk().expect("fields lie inside of the header")
}
