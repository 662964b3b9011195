//! Reads the records of one log in batches without gaps.
//!
//! ```text
//!   reader    28 29 │ trimmed │ 50 51
//!   batches   28 29 │         │ 50 51, with 20 skipped
//! ```

use std::pin::pin;
use std::task::{Context, Poll};

use quipu_protocol::Offset;

use crate::{ReadError, ReadRecord, Reader};

/// Reads a log with `follow`.
pub(super) struct LogReader {
    reader: Reader,
    /// The first record after a gap, while the records before the gap are delivered.
    held: Option<ReadRecord>,
    /// Total number of skipped records that earlier batches have reported.
    reported: u64,
}

/// Records without a gap between them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecordBatch {
    pub(super) records: Vec<ReadRecord>,
    /// Trimmed records that were skipped before these.
    pub(super) skipped: u64,
    /// Offset after the last of them.
    pub(super) next: Offset,
}

impl LogReader {
    pub(super) fn new(reader: Reader) -> Self {
        Self { reader, held: None, reported: 0 }
    }

    /// Returns up to `max_records` records that have arrived, without a gap between them. Each poll starts a new read
    /// and drops it if it is pending, which is safe because a dropped read loses nothing.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, max_records: usize) -> Poll<Result<RecordBatch, ReadError>> {
        let mut records = Vec::from_iter(self.held.take());
        let mut skipped = self.reader.skipped();
        while records.len() < max_records {
            let next = pin!(self.reader.next()).poll(cx);
            match next {
                Poll::Ready(Ok(Some(record))) => {
                    if records.is_empty() {
                        skipped = self.reader.skipped();
                    } else if self.reader.skipped() != skipped {
                        self.held = Some(record);
                        break;
                    }
                    records.push(record);
                }
                // Records before an error are delivered first.
                Poll::Ready(Err(_) | Ok(None)) | Poll::Pending if !records.is_empty() => break,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                // A reader that follows does not end.
                Poll::Ready(Ok(None)) | Poll::Pending => {
                    skipped = self.reader.skipped();
                    break;
                }
            }
        }
        let next = match records.last() {
            // The reader's offset also lies past any transaction markers that follow the last record.
            Some(_) if self.reader.skipped() == skipped => self.reader.next_offset(),
            Some(last) => Some(last.offset.next()),
            None if skipped > self.reported => self.reader.next_offset(),
            None => None,
        };
        let Some(next) = next else { return Poll::Pending };
        let reported_before = std::mem::replace(&mut self.reported, skipped);
        Poll::Ready(Ok(RecordBatch { records, skipped: skipped - reported_before, next }))
    }
}
