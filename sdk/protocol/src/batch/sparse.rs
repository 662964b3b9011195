//! Batches in archives and backups: they contain their offsets, and may lack records.

use bytes::Bytes;

use super::compression::{Compressor, with_plain};
use super::header::LENGTH_FIELD;
use super::records::{Place, RawRecord};
use super::{BatchError, BatchHeader, BatchKind, Compression, HEADER_BYTES};
use crate::{Offset, Timestamp};

/// Largest size of decompressed records that any node accepts.
const MAX_PLAIN_BYTES: usize = 1 << 30;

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

/// Returns `batch` with the records that `keep` accepts, in its codec; `None` if there are none. Records keep their bytes.
/// A control batch stays as it is.
pub fn retain(batch: &Bytes, mut keep: impl FnMut(RecordSummary<'_>) -> bool) -> Result<Option<Bytes>, BatchError> {
    let header = BatchHeader::parse_sparse(batch)?;
    if header.kind == BatchKind::Control {
        return Ok(Some(batch.clone()));
    }
    let mut rest =
        BatchHeader { count: 0, max_timestamp: Timestamp::new(i64::MIN), compression: Compression::None, ..header };
    let mut kept = vec![0; HEADER_BYTES];
    with_plain(header.compression, &batch[HEADER_BYTES..], MAX_PLAIN_BYTES, |body| {
        let mut at = Place::default();
        for position in 0..header.count {
            let from = at.byte;
            let raw = RawRecord::read(&header, body, &mut at, position)?;
            let (offset, timestamp) = (header.base_offset.advance(raw.offset_delta.into()), raw.timestamp(&header));
            if keep(RecordSummary { offset, timestamp, key: raw.key, is_tombstone: raw.value.is_none() }) {
                kept.extend_from_slice(&body[from..at.byte]);
                (rest.count, rest.span) = (rest.count + 1, raw.offset_delta + 1);
                rest.max_timestamp = rest.max_timestamp.max(timestamp);
            }
        }
        Ok(())
    })?;
    if rest.count == 0 || rest.count == header.count {
        return Ok((rest.count > 0).then(|| batch.clone()));
    }
    if let Some((compression, frame)) = Compressor::new(header.compression).compress(&kept[HEADER_BYTES..]) {
        rest.compression = compression;
        kept = [&kept[..HEADER_BYTES], frame].concat();
    }
    rest.write(&mut kept);
    Ok(Some(kept.into()))
}

/// Splits batches that follow each other. Checks their headers, and ends after the first error.
pub fn split(mut batches: Bytes) -> impl Iterator<Item = Result<(BatchHeader, Bytes), BatchError>> {
    std::iter::from_fn(move || {
        batches.first()?;
        let length = batches.get(LENGTH_FIELD).and_then(|field| field.try_into().ok()).map_or(0, u32::from_be_bytes);
        let batch = batches.split_to(batches.len().min(LENGTH_FIELD.end.saturating_add(length as usize)));
        Some(BatchHeader::parse_sparse(&batch).map(|header| (header, batch)).inspect_err(|_| batches.clear()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Record, records, with_position};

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
        for (codec, subset) in Compression::ALL.into_iter().flat_map(|codec| (1..32_u32).map(move |it| (codec, it))) {
            let is_kept = |offset: Offset| subset >> (offset.get() - 10) & 1 == 1;
            let rest = retain(&batch(codec), |record| is_kept(record.offset)).expect("is valid").expect("has records");
            let mut expected = read(&batch(codec));
            expected.retain(|(offset, _)| is_kept(*offset));
            assert_eq!(read(&rest), expected);
            let header = BatchHeader::parse_intact(&rest).expect("is intact");
            assert_eq!((header.compression, header.end()), (codec, expected[expected.len() - 1].0.next()));
            assert_eq!(Some(header.max_timestamp), expected.iter().map(|(_, it)| it.timestamp).max());
            assert_eq!(BatchHeader::parse(&rest).is_ok(), (subset + 1).is_power_of_two(), "an append has no gaps");
        }
    }

    #[test]
    fn batch_that_is_cut_off_is_an_error() {
        let one = batch(Compression::None);
        let two = Bytes::from(one.repeat(2));
        for length in 0..=two.len() {
            assert_eq!(split(two.slice(..length)).all(|it| it.is_ok()), length % one.len() == 0);
        }
    }
}
