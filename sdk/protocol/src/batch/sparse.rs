//! Sparse batches, as archives and backups store them. They contain their own offsets, and key compaction may have
//! removed some of their records.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::compression::{Compressor, with_plain};
use super::header::LENGTH_FIELD;
use super::records::{Place, RawRecord};
use super::varint::{self, Cursor};
use super::{BatchError, BatchHeader, BatchKind, Compression, HEADER_BYTES, Producer, RecordFault};
use crate::{Offset, Timestamp};

/// Largest size of decompressed records that any node accepts.
const MAX_PLAIN_BYTES: usize = 1 << 30;

/// Largest batch that any node or client accepts.
const MAX_BATCH_BYTES: usize = 64 << 20;

/// A record without its value and its headers.
#[derive(Clone, Copy, Debug)]
pub struct RecordSummary<'a> {
    /// Its offset.
    pub offset: Offset,
    /// Its timestamp.
    pub timestamp: Timestamp,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// True if it has no value.
    pub is_tombstone: bool,
}

/// Calls `look` with each record of `batch`. A control batch has none.
pub fn visit(batch: &Bytes, mut look: impl FnMut(RecordSummary<'_>)) -> Result<(), BatchError> {
    let header = BatchHeader::parse_sparse(batch)?;
    for_each_record(&header, batch, |record, _| look(record))
}

/// Returns batches with the records of `batch` that `keep` accepts, in its codec. A control batch stays as it is.
///
/// Usually the result is one batch, or none. But the producer may have compressed better than this function can, so
/// that fewer records take more bytes. A result that is larger than both `max_bytes` and `batch` is split. A part
/// exceeds that size only if it consists of a single record.
///
/// # Errors
/// If `batch` is not well-formed, or if a single record would exceed the size that any client accepts.
pub fn retain(
    batch: &Bytes,
    max_bytes: usize,
    mut keep: impl FnMut(RecordSummary<'_>) -> bool,
) -> Result<Vec<Bytes>, BatchError> {
    let header = BatchHeader::parse_sparse(batch)?;
    let mut kept = KeptRecords::default();
    for_each_record(&header, batch, |record, encoded| {
        if keep(record) {
            kept.push(record, encoded);
        }
    })?;
    if header.kind == BatchKind::Control || kept.records.len() == header.count as usize {
        return Ok(vec![batch.clone()]);
    }
    if kept.records.is_empty() {
        return Ok(Vec::new());
    }
    let max_bytes = max_bytes.max(batch.len());
    let whole = encode(header, &kept.records, &kept.encoded);
    if whole.len() <= max_bytes { Ok(vec![whole]) } else { kept.split(&header, max_bytes) }
}

/// Calls `look` with each record of a batch that is no control batch, and with the bytes of that record.
fn for_each_record(
    header: &BatchHeader,
    batch: &[u8],
    mut look: impl FnMut(RecordSummary<'_>, &[u8]),
) -> Result<(), BatchError> {
    if header.kind == BatchKind::Control {
        return Ok(());
    }
    with_plain(header.compression, &batch[HEADER_BYTES..], MAX_PLAIN_BYTES, |body| {
        let mut at = Place::default();
        for position in 0..header.count {
            let from = at.byte;
            let raw = RawRecord::read(header, body, &mut at, position)?;
            let record = RecordSummary {
                offset: header.base_offset.advance(raw.offset_delta.into()),
                timestamp: raw.timestamp(header),
                key: raw.key,
                is_tombstone: raw.value.is_none(),
            };
            look(record, &body[from..at.byte]);
        }
        Ok(())
    })
}

/// The records of one batch that stay.
#[derive(Default)]
struct KeptRecords {
    records: Vec<Survivor>,
    /// The bytes of the records, one after the other.
    encoded: Vec<u8>,
}

struct Survivor {
    offset: Offset,
    timestamp: Timestamp,
    /// Its place in [`KeptRecords::encoded`].
    bytes: Range<usize>,
}

impl KeptRecords {
    fn push(&mut self, record: RecordSummary<'_>, encoded: &[u8]) {
        let bytes = self.encoded.len()..self.encoded.len() + encoded.len();
        self.records.push(Survivor { offset: record.offset, timestamp: record.timestamp, bytes });
        self.encoded.extend_from_slice(encoded);
    }

    /// Encodes the records as batches that have at most `max_bytes` even without compression, or a single record.
    fn split(&self, original: &BatchHeader, max_bytes: usize) -> Result<Vec<Bytes>, BatchError> {
        let mut batches = Vec::new();
        let mut rest = &self.records[..];
        while let Some(first) = rest.first() {
            let fitting = rest.partition_point(|last| HEADER_BYTES + last.bytes.end - first.bytes.start <= max_bytes);
            let (records, later) = rest.split_at(fitting.max(1));
            let mut body = BytesMut::new();
            for record in records {
                put_with_offset_delta(
                    &mut body,
                    &self.encoded[record.bytes.clone()],
                    record.offset.since(first.offset),
                )
                .map_err(|fault| BatchError::Record { record: 0, fault })?;
            }
            let batch = encode(beginning_at(original, first.offset), records, &body);
            if batch.len() > MAX_BATCH_BYTES {
                let limit = MAX_BATCH_BYTES as u64;
                let actual = batch.len() as u64;
                return Err(BatchError::TooLarge { bound: "the maximum batch size", limit, actual });
            }
            batches.push(batch);
            rest = later;
        }
        Ok(batches)
    }
}

/// Encodes one batch with the base offset of `header`. `body` has the bytes of `records`, which are not empty.
fn encode(mut header: BatchHeader, records: &[Survivor], body: &[u8]) -> Bytes {
    let last = records.last().expect("a batch has records");
    header.count = u32::try_from(records.len()).expect("they are records of one batch");
    header.span = u32::try_from(last.offset.next().since(header.base_offset)).expect("they are records of one batch");
    header.max_timestamp = records.iter().map(|record| record.timestamp).fold(last.timestamp, Timestamp::max);
    let mut compressor = Compressor::new(header.compression);
    let (compression, body) = compressor.compress(body).unwrap_or((Compression::None, body));
    header.compression = compression;
    let mut batch = [&[0; HEADER_BYTES], body].concat();
    header.write(&mut batch);
    batch.into()
}

/// The header of the part of a batch that begins at `base`.
fn beginning_at(original: &BatchHeader, base: Offset) -> BatchHeader {
    let skipped = u32::try_from(base.since(original.base_offset)).expect("it is an offset of that batch");
    let advance = |producer: Producer| Producer { sequence: producer.sequence.advance(skipped), ..producer };
    BatchHeader { base_offset: base, producer: original.producer.map(advance), ..*original }
}

/// Appends an encoded `record` to `body`, with another offset delta.
fn put_with_offset_delta(body: &mut BytesMut, record: &[u8], delta: u64) -> Result<(), RecordFault> {
    let mut cursor = Cursor::new(record, 0);
    cursor.length()?;
    let attributes_at = cursor.at();
    cursor.byte()?;
    cursor.long()?;
    let before_delta = &record[attributes_at..cursor.at()];
    cursor.int()?;
    let after_delta = &record[cursor.at()..];

    let delta = delta.cast_signed();
    let length = before_delta.len() + varint::length(delta) + after_delta.len();
    varint::put(body, (length as u64).cast_signed());
    body.extend_from_slice(before_delta);
    varint::put(body, delta);
    body.extend_from_slice(after_delta);
    Ok(())
}

/// Splits batches that follow each other. Checks their headers, and ends after the first error.
pub fn split(mut batches: Bytes) -> impl Iterator<Item = Result<(BatchHeader, Bytes), BatchError>> {
    std::iter::from_fn(move || {
        if batches.is_empty() {
            return None;
        }
        let length = batches.get(LENGTH_FIELD).and_then(|field| field.try_into().ok()).map_or(0, u32::from_be_bytes);
        let batch = batches.split_to(batches.len().min(LENGTH_FIELD.end.saturating_add(length as usize)));
        let parsed = BatchHeader::parse_sparse(&batch).map(|header| (header, batch));
        if parsed.is_err() {
            batches.clear();
        }
        Some(parsed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Record, records, with_append_time, with_position};

    fn batch(codec: Compression) -> Bytes {
        let mut builder = BatchBuilder::new(codec);
        for time in [5, 9, 1, 7, 3] {
            builder.push(&Record::new(Timestamp::new(time), time.to_string().repeat(200).into())).expect("fits");
        }
        with_position(&builder.finish(None).expect("has records"), Offset::new(10), 1)
    }

    fn read(batch: &Bytes) -> Vec<(Offset, Record)> {
        records(batch, 1 << 20).expect("a batch").collect::<Result<_, _>>().expect("records")
    }

    #[test]
    fn every_subset_keeps_its_records_in_every_codec() {
        for (codec, subset) in
            Compression::ALL.into_iter().flat_map(|codec| (1..32_u32).map(move |subset| (codec, subset)))
        {
            let is_kept = |offset: Offset| subset >> (offset.get() - 10) & 1 == 1;
            let rest = retain(&batch(codec), 1 << 20, |record| is_kept(record.offset)).expect("is valid").remove(0);
            let mut expected = read(&batch(codec));
            expected.retain(|(offset, _)| is_kept(*offset));
            assert_eq!(read(&rest), expected);
            let header = BatchHeader::parse_intact(&rest).expect("is intact");
            assert_eq!((header.compression, header.end()), (codec, expected[expected.len() - 1].0.next()));
            assert_eq!(Some(header.max_timestamp), expected.iter().map(|(_, record)| record.timestamp).max());
            assert_eq!(BatchHeader::parse(&rest).is_ok(), (subset + 1).is_power_of_two(), "an append has no gaps");
        }
    }

    #[test]
    fn survivors_keep_their_append_time() {
        let time = Timestamp::new(4);
        for codec in Compression::ALL {
            let stamped = with_append_time(batch(codec), time);
            let rest = retain(&stamped, 1 << 20, |record| record.offset.get() % 2 == 1).expect("is valid").remove(0);
            let header = BatchHeader::parse_intact(&rest).expect("is intact");
            assert_eq!((header.has_append_time, header.max_timestamp), (true, time));
            let times: Vec<_> = read(&rest).iter().map(|(_, record)| record.timestamp).collect();
            assert_eq!(times, [time; 2]);
        }
    }

    #[test]
    fn batch_that_its_producer_has_compressed_better_is_split() {
        // Equal documents, further apart than the window of this crate's compressor.
        let hashes = (0..100_000_u32).map(|number| crate::Digest::of(&number.to_le_bytes()));
        let document: Bytes = hashes.flat_map(|hash| *hash.as_bytes()).collect();
        let mut builder = BatchBuilder::new(Compression::None);
        for time in 0..4 {
            builder.push(&Record::new(Timestamp::new(time), document.clone())).expect("fits");
        }
        let plain = with_position(&builder.finish(None).expect("has records"), Offset::new(10), 1);
        let mut compressor = zstd::bulk::Compressor::new(1).expect("a compressor");
        compressor.set_parameter(zstd::zstd_safe::CParameter::WindowLog(23)).expect("is valid");
        compressor.set_parameter(zstd::zstd_safe::CParameter::EnableLongDistanceMatching(true)).expect("is valid");
        let frame = compressor.compress(&plain[HEADER_BYTES..]).expect("is compressed");
        let mut dense = [&plain[..HEADER_BYTES], &frame].concat();
        let header = BatchHeader::parse(&plain).expect("a batch");
        BatchHeader { compression: Compression::Zstd, ..header }.write(&mut dense);
        let max_bytes = 4 << 20;
        assert!(dense.len() < max_bytes);

        let pieces = retain(&dense.into(), max_bytes, |record| record.offset.get() != 11).expect("is valid");

        let mut kept = Vec::new();
        for piece in &pieces {
            assert!(piece.len() <= max_bytes);
            BatchHeader::parse_intact(piece).expect("is intact");
            for record in records(piece, max_bytes).expect("a batch") {
                let (offset, record) = record.expect("a record");
                assert!(record.value.as_ref() == Some(&document));
                kept.push((offset.get(), record.timestamp.get()));
            }
        }
        assert_eq!(kept, [(10, 0), (12, 2), (13, 3)]);
    }

    #[test]
    fn batch_that_is_cut_off_is_an_error() {
        let one = batch(Compression::None);
        let two = Bytes::from(one.repeat(2));
        for length in 0..=two.len() {
            assert_eq!(split(two.slice(..length)).all(|outcome| outcome.is_ok()), length % one.len() == 0);
        }
    }
}
