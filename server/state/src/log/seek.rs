//! The first record at or after a time.
//!
//! ```text
//!   block (newest ≥ time) ─▶ row (newest ≥ time) ─▶ entry ─▶ record
//! ```
//!
//! The result is exact to the record, and usually costs one read of an entry. The search continues
//! with later entries if a block's newest record is trimmed already, or if the timestamps of a
//! batch were not checked and it claims a newer time than its records have.

use quipu_protocol::batch::{self, BatchHeader, BatchKind};
use quipu_protocol::{Offset, OffsetRange, Timestamp};
use quipu_raft::machine::Shared;
use quipu_storage::Kv;
use quipu_storage::journal::Journal;

use super::errors::ReadError;
use super::offsets::OffsetRow;
use super::placing::AppendedBatch;
use super::{LogMachine, read};

/// Result of a search by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeekResult {
    /// First record at or after the time, with its timestamp; `None` if there is none yet.
    pub record: Option<(Offset, Timestamp)>,
    /// Readable range at the time of the search.
    pub range: OffsetRange,
}

/// Finds the first record of the journal from `from` on that is at
/// or after the time `at`. A batch's records are decompressed
/// to at most `max_decompressed_bytes`. Of a batch that cannot be decompressed, the first record
/// is returned.
pub(super) async fn seek(
    state: &Shared<LogMachine>,
    journal: &Journal,
    kv: &dyn Kv,
    mut from: Offset,
    at: Timestamp,
    max_decompressed_bytes: usize,
) -> Result<SeekResult, ReadError> {
    loop {
        let (range, block) = state.view(|log| (log.range(), log.block_with(from.max(log.range().start()), at)));
        let Some(block) = block else { return Ok(SeekResult { record: None, range }) };
        from = block.start;
        while from < block.end {
            let rows = match read::rows_from(state, kv, from) {
                Ok((_, rows)) => rows,
                // The log was trimmed meanwhile. The search continues at its new start.
                Err(ReadError::OutOfRange { .. }) => break,
                Err(error) => return Err(error),
            };
            let rows_end = rows.last().map_or(block.end, OffsetRow::end);
            for row in rows.iter().filter(|row| row.newest >= at && row.base < block.end) {
                let batches = match read::batches_of(journal, state.key(), row).await {
                    Ok(batches) => batches,
                    // The row was trimmed meanwhile.
                    Err(_) if row.end() <= state.view(LogMachine::range).start() => continue,
                    Err(error) => return Err(error),
                };
                for AppendedBatch { base, count, batch, .. } in batches {
                    if let Some(record) = first_in(&batch, base, count, from, at, max_decompressed_bytes) {
                        return Ok(SeekResult { record: Some(record), range });
                    }
                }
            }
            from = rows_end;
        }
    }
}

/// Returns the first record of a batch that is neither before the offset `from` nor before the time `at`. The batch has
/// `count` offsets from `base` on.
///
/// If its records cannot be decoded, the search must not skip them. The result is then the batch's first offset from
/// `from` on, with the batch's newest timestamp.
pub(super) fn first_in(
    batch: &bytes::Bytes,
    base: Offset,
    count: u64,
    from: Offset,
    at: Timestamp,
    max_decompressed_bytes: usize,
) -> Option<(Offset, Timestamp)> {
    let header = BatchHeader::parse_sparse(batch).ok()?;
    if header.kind == BatchKind::Control || header.max_timestamp < at || base.advance(count) <= from {
        return None;
    }
    let fallback = Some((base.max(from), header.max_timestamp));
    let Ok(records) = batch::records(batch, max_decompressed_bytes) else { return fallback };
    for record in records {
        let Ok((stored_offset, record)) = record else { return fallback };
        let offset = base.advance(stored_offset.since(header.base_offset));
        if offset >= from && record.timestamp >= at {
            return Some((offset, record.timestamp));
        }
    }
    None
}
