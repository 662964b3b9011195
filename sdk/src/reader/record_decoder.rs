//! Decodes received batches into records, and selects the next ones.
//!
//! ```text
//!   answer   [40 … 49] [50 … 59] [60 … 69]
//!   position      ▲44                ▲ bound (20 records)
//!   yielded        44 …………………………… 63
//! ```
//!
//! The first batch of a stream may begin before the position, and the last one may exceed the
//! bound. Both are cut. Other batches that do not start at the position are an error, unless the node has
//! named the gap. Does no I/O.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_protocol::batch::{self, BatchError, BatchHeader, BatchKind, Records, placeholder};
use quipu_protocol::{Offset, OffsetRange};

use super::ReadRecord;
use crate::ProducerConfig;

/// Maximum size of a batch after decompression: 16 times the maximum size of a batch.
const MAX_DECOMPRESSED_BYTES: usize = 16 * ProducerConfig::MAX_BATCH_BYTES;

/// Decodes received batches into records with ascending offsets.
pub(super) struct RecordDecoder {
    position: Offset,
    remaining: Option<u64>,
    batches: VecDeque<Bytes>,
    records: Option<CurrentBatch>,
    /// True once a batch of the present stream was started.
    begun: bool,
    /// Size of the batches that were started, in bytes.
    bytes: u64,
    /// Offsets before this one may have no record, because key compaction has removed it.
    gaps_end: Offset,
    /// True if records that were lost and given up are an error.
    stops_at_losses: bool,
}

struct CurrentBatch {
    records: Records,
    end: Offset,
}

/// One step through a log.
pub(crate) enum Step {
    Record(ReadRecord),
    /// The position has passed a marker, or aborted records.
    Skipped,
}

/// Reason why a received batch cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    Corrupt(BatchError),
    NotContiguous { found: Offset },
    Lost { offsets: OffsetRange },
}

impl RecordDecoder {
    pub(super) fn new(position: Offset, max_records: Option<u64>) -> Self {
        Self {
            position,
            remaining: max_records,
            batches: VecDeque::new(),
            records: None,
            begun: false,
            bytes: 0,
            gaps_end: Offset::ZERO,
            stops_at_losses: false,
        }
    }

    /// Returns the offset of the next record.
    pub(super) fn position(&self) -> Offset {
        self.position
    }

    /// Returns the number of records still to be returned; `None` for no bound.
    pub(super) fn remaining(&self) -> Option<u64> {
        self.remaining
    }

    /// Size of the batches that were started, in bytes. A new stream may start one again.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// True if the maximum number of records was returned.
    pub(super) fn is_full(&self) -> bool {
        self.remaining == Some(0)
    }

    /// Prepares for a new stream, which begins at the position.
    pub(super) fn begin_stream(&mut self) {
        self.batches.clear();
        self.records = None;
        self.begun = false;
    }

    pub(super) fn add(&mut self, batches: impl IntoIterator<Item = Bytes>) {
        self.batches.extend(batches);
    }

    pub(super) fn gaps_end(&self) -> Offset {
        self.gaps_end
    }

    /// Accepts gaps before `end`.
    pub(super) fn allow_gaps(&mut self, end: Offset) {
        self.gaps_end = self.gaps_end.max(end);
    }

    pub(super) fn stop_at_losses(&mut self) {
        self.stops_at_losses = true;
    }

    pub(super) fn remove_bound(&mut self) {
        self.remaining = None;
    }

    /// Returns the next batch as it has arrived. Not to be mixed with [`next`](Self::next).
    pub(super) fn next_batch(&mut self) -> Result<Option<(BatchHeader, Bytes)>, DecodeError> {
        let Some(batch) = self.batches.pop_front() else { return Ok(None) };
        let header = self.begin(&batch)?;
        self.position = header.end();
        Ok(Some((header, batch)))
    }

    /// Returns the next record, if it has arrived.
    pub(super) fn next(&mut self) -> Result<Option<ReadRecord>, DecodeError> {
        while let Some(step) = self.step()? {
            if let Step::Record(record) = step {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    pub(super) fn step(&mut self) -> Result<Option<Step>, DecodeError> {
        if self.is_full() {
            return Ok(None);
        }
        loop {
            while let Some(current) = &mut self.records {
                match current.records.next() {
                    Some(Ok((offset, _))) if offset < self.position => {}
                    Some(Ok((offset, record))) => {
                        if offset > self.position.max(self.gaps_end) {
                            return Err(DecodeError::NotContiguous { found: offset });
                        }
                        self.position = offset.next();
                        self.remaining = self.remaining.map(|remaining| remaining - 1);
                        return Ok(Some(Step::Record(ReadRecord::new(offset, record))));
                    }
                    Some(Err(error)) => return Err(DecodeError::Corrupt(error)),
                    None if self.position < current.end => {
                        return Err(DecodeError::NotContiguous { found: current.end });
                    }
                    None => self.records = None,
                }
            }
            let Some(batch) = self.batches.pop_front() else { return Ok(None) };
            let header = self.begin(&batch)?;
            let end = header.end();
            if self.stops_at_losses && placeholder::is_loss(&batch) {
                return Err(DecodeError::Lost { offsets: OffsetRange::new(header.base_offset, end) });
            }
            if header.kind == BatchKind::Control {
                self.position = end;
                return Ok(Some(Step::Skipped));
            }
            let records = batch::records(&batch, MAX_DECOMPRESSED_BYTES).map_err(DecodeError::Corrupt)?;
            self.records = Some(CurrentBatch { records, end });
        }
    }

    /// Checks that `batch` is intact and the next one.
    fn begin(&mut self, batch: &Bytes) -> Result<BatchHeader, DecodeError> {
        let header = BatchHeader::parse_intact(batch).map_err(DecodeError::Corrupt)?;
        let base = header.base_offset;
        let skips_records = base > self.position.max(self.gaps_end);
        let has_nothing_new = header.end() <= self.position;
        // Only the first batch of a stream may begin before the position.
        let overlaps = self.begun && base < self.position;
        if skips_records || has_nothing_new || overlaps {
            return Err(DecodeError::NotContiguous { found: base });
        }
        self.begun = true;
        self.bytes += batch.len() as u64;
        Ok(header)
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::Timestamp;
    use quipu_protocol::batch::{BatchBuilder, Compression, Record, with_position};

    use super::{Bytes, DecodeError, Offset, RecordDecoder};

    fn batch(base: u64, count: u64) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for offset in base..base + count {
            let value = Bytes::from(format!("value {offset}"));
            builder.push(&Record::new(Timestamp::new(0), value)).expect("fits");
        }
        with_position(&builder.finish(None).expect("not empty"), Offset::new(base), 1)
    }

    fn drain(decoder: &mut RecordDecoder) -> Result<Vec<u64>, DecodeError> {
        let mut offsets = Vec::new();
        while let Some(record) = decoder.next()? {
            assert_eq!(record.value, Some(Bytes::from(format!("value {}", record.offset))));
            offsets.push(record.offset.get());
        }
        Ok(offsets)
    }

    #[test]
    fn records_outside_of_the_requested_range_are_dropped() {
        let mut decoder = RecordDecoder::new(Offset::new(44), Some(20));
        decoder.begin_stream();
        decoder.add(vec![batch(40, 10), batch(50, 10)]);
        decoder.add(vec![batch(60, 10)]);
        assert_eq!(drain(&mut decoder), Ok((44..64).collect()));
        assert!(decoder.is_full());
    }

    #[test]
    fn new_stream_continues_within_a_batch() {
        let mut decoder = RecordDecoder::new(Offset::new(0), None);
        decoder.begin_stream();
        decoder.add(vec![batch(0, 10)]);
        for _ in 0..4 {
            decoder.next().expect("sound").expect("a record");
        }
        decoder.begin_stream();
        decoder.add(vec![batch(0, 10), batch(10, 1)]);
        assert_eq!(drain(&mut decoder), Ok((4..11).collect()));
    }

    #[test]
    fn gaps_and_repeated_records_are_refused() {
        let refused = |batches: Vec<Bytes>, found| {
            let mut decoder = RecordDecoder::new(Offset::new(5), None);
            decoder.begin_stream();
            decoder.add(batches);
            assert_eq!(drain(&mut decoder), Err(DecodeError::NotContiguous { found: Offset::new(found) }));
        };
        refused(vec![batch(6, 1)], 6);
        refused(vec![batch(0, 5)], 0);
        refused(vec![batch(0, 10), batch(11, 1)], 11);
        refused(vec![batch(0, 10), batch(9, 2)], 9);
        refused(vec![batch(5, 1), batch(5, 1)], 5);
    }

    #[test]
    fn a_flipped_bit_is_refused() {
        let mut bytes = batch(0, 3).to_vec();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        let mut decoder = RecordDecoder::new(Offset::new(0), None);
        decoder.begin_stream();
        decoder.add(vec![bytes.into()]);
        assert!(matches!(drain(&mut decoder), Err(DecodeError::Corrupt(_))));
    }
}
