//! The records inside a batch, one after the other.
//!
//! Format of a record, with [zigzag](super::varint) numbers:
//!
//! ```text
//!   length │ attributes 0 │ timestamp Δ │ offset Δ │ key │ value │ headers
//!           (one byte)                              └────┬────┘   └ count, then per header key and value
//!                                                   length (−1: none), bytes
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::varint::Cursor;
use super::{BatchError, BatchHeader, Compression, HEADER_BYTES, Header, Record, RecordFault, compression};
use crate::{Offset, Timestamp};

/// Returns the records of `batch` with their offsets. Compressed ones are decompressed first, to at
/// most `max_decompressed_bytes`. Does not check the CRC: see [`validate`](super::validate).
pub fn records(batch: &Bytes, max_decompressed_bytes: usize) -> Result<Records, BatchError> {
    let header = BatchHeader::parse_sparse(batch)?;
    let body = match header.compression {
        Compression::None => batch.slice(HEADER_BYTES..),
        codec => Bytes::from(compression::plain(codec, &batch[HEADER_BYTES..], max_decompressed_bytes)?),
    };
    Ok(Records { header, body, at: Place::default(), next: 0 })
}

/// Iterator that [`records`] returns. Ends after the first error. Keys and values are slices of the
/// batch, or of its decompressed form.
#[derive(Debug)]
pub struct Records {
    header: BatchHeader,
    body: Bytes,
    at: Place,
    /// Position in the batch of the record at `at`. After an error, the number of records.
    next: u32,
}

impl Records {
    /// The batch's header.
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    fn read(&mut self) -> Result<(Offset, Record), BatchError> {
        let position = self.next;
        let raw = RawRecord::read(&self.header, &self.body, &mut self.at, position)?;
        self.next += 1;
        if self.next == self.header.count {
            nothing_follows(&self.body, self.at.byte, self.header.count)?;
        }
        let piece = |piece: &[u8]| self.body.slice_ref(piece);
        let record = Record {
            timestamp: raw.timestamp(&self.header),
            key: raw.key.map(piece),
            value: raw.value.map(piece),
            headers: raw.headers(&self.body, piece),
        };
        Ok((self.header.base_offset.advance(raw.offset_delta.into()), record))
    }
}

impl Iterator for Records {
    type Item = Result<(Offset, Record), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next == self.header.count {
            return None;
        }
        let item = self.read();
        if item.is_err() {
            self.next = self.header.count;
        }
        Some(item)
    }
}

/// Result of [`inspect`](super::inspect).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// Header of the batch.
    pub header: BatchHeader,
    /// Oldest timestamp of the records. If they are not checked, that of the first one.
    pub oldest: Timestamp,
    /// True if the records are checked, and one has no key.
    pub lacks_key: bool,
}

/// Compares the decompressed records `body` with `header`.
pub(super) fn check(header: &BatchHeader, body: &[u8]) -> Result<Inspected, BatchError> {
    let inspected = scan(header, body, None)?;
    let newest = inspected.header.max_timestamp;
    if newest != header.max_timestamp {
        return Err(BatchError::MaxTimestamp { claimed: header.max_timestamp.get(), actual: newest.get() });
    }
    Ok(inspected)
}

/// Receives the position of a record, and the key and the value of one of its headers.
pub(super) type HeaderVisitor<'a> = &'a mut dyn FnMut(u32, &str, Option<&[u8]>) -> Result<(), RecordFault>;

/// Checks the decompressed records `body`. The header in the result has their newest timestamp.
pub(super) fn scan(
    batch: &BatchHeader,
    body: &[u8],
    mut visit: Option<HeaderVisitor<'_>>,
) -> Result<Inspected, BatchError> {
    let mut at = Place::default();
    let mut lacks_key = false;
    let mut oldest = Timestamp::new(i64::MAX);
    let mut newest = Timestamp::new(i64::MIN);
    for position in 0..batch.count {
        let raw = RawRecord::read(batch, body, &mut at, position)?;
        let timestamp = raw.timestamp(batch);
        oldest = oldest.min(timestamp);
        newest = newest.max(timestamp);
        lacks_key |= raw.key.is_none();
        let Some(visit) = &mut visit else { continue };
        let mut cursor = Cursor::new(body, raw.headers.start);
        for _ in 0..raw.header_count {
            let visited = header(&mut cursor).and_then(|(key, value)| visit(position, key, value));
            visited.map_err(|fault| BatchError::Record { record: position, fault })?;
        }
    }
    nothing_follows(body, at.byte, batch.count)?;
    Ok(Inspected { header: BatchHeader { max_timestamp: newest, ..*batch }, oldest, lacks_key })
}

fn nothing_follows(body: &[u8], at: usize, count: u32) -> Result<(), BatchError> {
    match body.len() - at {
        0 => Ok(()),
        bytes => Err(BatchError::TrailingBytes { bytes, count }),
    }
}

/// Place of the next record in a body.
#[derive(Debug, Default)]
pub(super) struct Place {
    pub(super) byte: usize,
    /// The lowest offset delta that the next record may have, since deltas ascend.
    least_delta: u32,
}

/// A record as slices of the body, checked completely.
pub(super) struct RawRecord<'a> {
    pub(super) offset_delta: u32,
    timestamp_delta: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    header_count: usize,
    /// Position of the headers in the body.
    headers: Range<usize>,
}

impl<'a> RawRecord<'a> {
    /// Reads the record at `at`, and moves `at` behind it. Checks that offset deltas ascend, and that the last record
    /// has the header's last offset delta.
    pub(super) fn read(
        header: &BatchHeader,
        body: &'a [u8],
        at: &mut Place,
        position: u32,
    ) -> Result<Self, BatchError> {
        if at.byte == body.len() {
            return Err(BatchError::MissingRecords { count: header.count, found: position });
        }
        // The delta has to leave one offset for each record that follows.
        let max_delta = header.span - (header.count - position);
        let is_last = position + 1 == header.count;
        let min_delta = if is_last { max_delta } else { at.least_delta };
        let raw = Self::framed(body, &mut at.byte, min_delta..max_delta + 1)
            .map_err(|fault| BatchError::Record { record: position, fault })?;
        at.least_delta = raw.offset_delta + 1;
        Ok(raw)
    }

    /// Reads a record's length, and then its fields, which have to fill exactly that length.
    fn framed(body: &'a [u8], at: &mut usize, deltas: Range<u32>) -> Result<Self, RecordFault> {
        let mut outer = Cursor::new(body, *at);
        let length = outer.length()?;
        let start = outer.at();
        outer.take(length)?;
        let end = outer.at();

        let mut cursor = Cursor::new(&body[..end], start);
        // If a record ends too early because of its own length, and not because of the end of the
        // body, its length is wrong.
        let raw = Self::fields(&mut cursor, deltas).map_err(|fault| match fault {
            RecordFault::CutOff => RecordFault::Length,
            fault => fault,
        })?;
        if cursor.left() != 0 {
            return Err(RecordFault::Length);
        }
        *at = end;
        Ok(raw)
    }

    /// Reads the fields of a record. Its offset delta has to lie in `deltas`.
    fn fields(cursor: &mut Cursor<'a>, deltas: Range<u32>) -> Result<Self, RecordFault> {
        if cursor.byte()? != 0 {
            return Err(RecordFault::Attributes);
        }
        let timestamp_delta = cursor.long()?;
        let found = cursor.int()?;
        let offset_delta = u32::try_from(found)
            .ok()
            .filter(|delta| deltas.contains(delta))
            .ok_or(RecordFault::OffsetDelta { found })?;
        let key = cursor.piece()?;
        let value = cursor.piece()?;
        let header_count = cursor.length()?;
        let headers_start = cursor.at();
        for _ in 0..header_count {
            header(cursor)?;
        }
        Ok(Self { offset_delta, timestamp_delta, key, value, header_count, headers: headers_start..cursor.at() })
    }

    /// Returns the record's timestamp. The sum wraps on overflow, as the difference does in the encoder.
    pub(super) fn timestamp(&self, header: &BatchHeader) -> Timestamp {
        if header.has_append_time {
            return header.max_timestamp;
        }
        Timestamp::new(header.base_timestamp.get().wrapping_add(self.timestamp_delta))
    }

    fn headers(&self, body: &[u8], piece: impl Fn(&[u8]) -> Bytes) -> Vec<Header> {
        let mut cursor = Cursor::new(&body[..self.headers.end], self.headers.start);
        let read = |_| {
            let (key, value) = header(&mut cursor).expect("the headers were walked through");
            Header { key: key.to_owned(), value: value.map(&piece) }
        };
        // The count is plausible: each header takes two bytes or more, and all were read before.
        (0..self.header_count).map(read).collect()
    }
}

fn header<'a>(cursor: &mut Cursor<'a>) -> Result<(&'a str, Option<&'a [u8]>), RecordFault> {
    let length = cursor.length()?;
    let key = std::str::from_utf8(cursor.take(length)?).map_err(|_| RecordFault::HeaderKey)?;
    Ok((key, cursor.piece()?))
}
