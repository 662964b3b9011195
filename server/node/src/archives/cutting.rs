//! Cuts the batches of a new archive into extents, and an extent into chunks. Does no I/O.

use bytes::Bytes;
use quipu_formats::stored::Span;
use quipu_protocol::Digest;
use quipu_protocol::batch::{BatchError, BatchHeader};

use super::index;

/// Retention deletes whole extents. One covers at most this fraction of the retention time.
const EXTENTS_PER_RETENTION: u64 = 8;

/// The batches of one extent, one after the other.
pub(super) struct ExtentData {
    pub(super) span: Span,
    pub(super) data: Vec<u8>,
}

/// Collects batches until they fill an extent. A batch is never cut.
pub(super) struct ExtentCutter {
    max_bytes: u64,
    /// Longest log time between the appends of an extent's first and last batch, in ms.
    max_duration_ms: u64,
    open: Option<ExtentData>,
}

impl ExtentCutter {
    pub(super) fn new(max_bytes: u64, retention_ms: Option<u64>) -> Self {
        let max_duration_ms = retention_ms.map_or(u64::MAX, |ms| ms / EXTENTS_PER_RETENTION);
        Self { max_bytes, max_duration_ms, open: None }
    }

    /// Size of an extent, unless one batch is larger.
    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Adds a batch. Only the append times are taken from `times`. If the batch begins a new extent, returns the
    /// previous one.
    pub(super) fn push(&mut self, batch: &[u8], times: Span) -> Result<Option<ExtentData>, BatchError> {
        let header = BatchHeader::parse_sparse(batch)?;
        let span = Span {
            start: header.base_offset.get(),
            end: header.end().get(),
            bytes: batch.len() as u64,
            newest: header.max_timestamp.get(),
            ..times
        };
        let full = if self.has_room_for(span) { None } else { self.close() };
        match &mut self.open {
            Some(open) => {
                open.span = index::joined(open.span, span);
                open.data.extend_from_slice(batch);
            }
            None => self.open = Some(ExtentData { span, data: batch.to_vec() }),
        }
        Ok(full)
    }

    /// Ends the open extent, and returns it.
    pub(super) fn close(&mut self) -> Option<ExtentData> {
        let extent = self.open.take()?;
        assert_eq!(extent.span.bytes, extent.data.len() as u64, "the span of an extent has the size of its batches");
        Some(extent)
    }

    fn has_room_for(&self, next: Span) -> bool {
        let Some(ExtentData { span, .. }) = &self.open else { return true };
        let is_too_large = span.bytes + next.bytes > self.max_bytes;
        // Batches with the same time stay together: a cut between them would let none expire earlier.
        let is_too_long = next.time > span.time && next.time.abs_diff(span.first_time) > self.max_duration_ms;
        !is_too_large && !is_too_long
    }
}

/// Cuts `data` into the fewest chunks of at most `max_bytes`, and hashes them. All but the last one have the average size,
/// rounded up, so that the index need not store their sizes.
pub(super) fn cut_into_chunks(data: &Bytes, max_bytes: usize) -> Vec<(Digest, Bytes)> {
    let count = data.len().div_ceil(max_bytes);
    let size = data.len().div_ceil(count);
    let chunks: Vec<_> = data.chunks(size).map(|chunk| (Digest::of(chunk), data.slice_ref(chunk))).collect();
    assert_eq!(chunks.len(), count, "{} bytes are cut into chunks of their average size {size}", data.len());
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archives::samples::batch_at;

    /// Cuts batches of one record that were appended at these log `times`. Returns the extents.
    fn cut(mut cutter: ExtentCutter, times: &[i64]) -> Vec<ExtentData> {
        let mut extents = Vec::new();
        for (offset, &time) in (0..).zip(times) {
            let times = Span { first_time: time, time, ..Span::default() };
            if let Some(full) = cutter.push(&batch_at(offset, "a"), times).unwrap() {
                extents.push(full);
            }
        }
        extents.extend(cutter.close());
        extents
    }

    fn offsets(extents: &[ExtentData]) -> Vec<(u64, u64)> {
        extents.iter().map(|extent| (extent.span.start, extent.span.end)).collect()
    }

    #[test]
    fn extent_has_as_many_whole_batches_as_fit_and_at_least_one() {
        let batch_bytes = batch_at(0, "a").len() as u64;
        let with_limit = |bytes| cut(ExtentCutter::new(bytes, None), &[0; 3]);
        assert_eq!(offsets(&with_limit(3 * batch_bytes)), [(0, 3)]);
        assert_eq!(offsets(&with_limit(3 * batch_bytes - 1)), [(0, 2), (2, 3)]);
        assert_eq!(offsets(&with_limit(1)), [(0, 1), (1, 2), (2, 3)]);
        assert_eq!(with_limit(2 * batch_bytes)[0].data, [batch_at(0, "a"), batch_at(1, "a")].concat());
    }

    #[test]
    fn extent_covers_at_most_an_eighth_of_the_retention_time() {
        let extents = cut(ExtentCutter::new(u64::MAX, Some(800)), &[0, 100, 101, 150, 202]);
        assert_eq!(offsets(&extents), [(0, 2), (2, 4), (4, 5)]);
        assert_eq!((extents[1].span.first_time, extents[1].span.time), (101, 150));
    }

    #[test]
    fn batches_of_one_long_span_are_not_cut_apart() {
        let mut cutter = ExtentCutter::new(u64::MAX, Some(800));
        let times = Span { first_time: 0, time: 5_000, ..Span::default() };
        for offset in 0..3 {
            assert!(cutter.push(&batch_at(offset, "a"), times).unwrap().is_none());
        }
    }

    #[test]
    fn chunks_have_the_average_size_and_all_bytes() {
        for length in 1..=60_u8 {
            let data = Bytes::from_iter(0..length);
            let chunks: Vec<Bytes> = cut_into_chunks(&data, 7).into_iter().map(|(_, chunk)| chunk).collect();
            let average = data.len().div_ceil(chunks.len());
            assert!(average <= 7 && chunks[..chunks.len() - 1].iter().all(|chunk| chunk.len() == average));
            assert_eq!(chunks.concat(), data);
        }
    }
}
