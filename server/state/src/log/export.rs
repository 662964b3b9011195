//! The reads of a backup: a log's state, its newest records as of a [cut], and the times of its appends.

use std::collections::BTreeMap;
use std::ops::Range;

use quipu_formats::stored;
use quipu_protocol::batch::{BatchHeader, BatchKind, PlacedBatch, placeholder};
use quipu_protocol::v1::{self, AppendTimes, TransactionCut, TransactionKey};
use quipu_protocol::{Offset, point};

use super::offsets::OffsetRow;
use super::{Isolation, LogView, ReadError, ReadResult, read};
use crate::cut::{self, AtCut};

/// Size of the batches in one answer.
const PAGE_BYTES: u64 = 1 << 20;

impl LogView {
    /// The state that a backup keeps beside the records. `earlier` is the decoded
    /// [`earlier_state`](v1::ExportLogRequest::earlier_state).
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn export(&self, earlier: Option<&stored::LogState>) -> Result<v1::ExportLogResponse, ReadError> {
        self.view_rows(|log| {
            let bytes = log.bytes_from(log.local_range().start(), &*self.kv, self.key())?;
            Ok(log.export(bytes, earlier))
        })
    }

    /// The checkpoints and the offsets of this replica, as of one moment.
    pub fn list_checkpoints(&self) -> v1::ListCheckpointsResponse {
        self.state.view(|log| v1::ListCheckpointsResponse {
            checkpoints: log.checkpoints().kept().iter().copied().map(v1::Checkpoint::of).collect(),
            log_id: self.key().group.get(),
            start: log.range().start().get(),
            end: log.range().end().get(),
            tombstones_from: log.archive().compaction().tombstones_from,
        })
    }

    /// Returns true if the log has ever taken part in a transaction.
    pub fn has_transactions(&self) -> bool {
        self.state.view(|log| log.transactions().is_used())
    }

    /// Reads the first batches of `offsets`. Each batch of a transaction that was not committed at `cut` is replaced by
    /// a placeholder that covers the same offsets.
    ///
    /// # Errors
    /// If this replica has not applied these offsets yet, or cannot read them.
    pub async fn export_records(
        &self,
        offsets: Range<Offset>,
        cut: &TransactionCut,
    ) -> Result<v1::ExportRecordsResponse, ReadError> {
        self.check_has_reached(offsets.end)?;
        let mut read = self.read_as(Isolation::Uncommitted, offsets.start, PAGE_BYTES).await?;
        read.batches.retain(|batch| batch.base_offset().is_ok_and(|base| base < offsets.end));
        let mut response = v1::ExportRecordsResponse { compaction: read.compaction, ..Default::default() };
        if read.batches.iter().any(is_transactional) {
            // Only the journal's entries say which transaction a batch belongs to. If a rewrite has archived these
            // batches, their state at the cut cannot be determined any more.
            if offsets.start < self.archive().end() {
                point!("cut-overtaken-by-a-rewrite");
                response.is_overtaken = true;
                return Ok(response);
            }
            response.hides_transactions = self.hide_uncommitted(offsets.start, &mut read, cut).await?;
        }
        let batches: Vec<_> = read.batches.into_iter().map(PlacedBatch::into_bytes).collect();
        response.batches = batches.concat().into();
        Ok(response)
    }

    /// Replaces each batch of `read` that was not committed at `cut` with a placeholder. Returns true if it has hidden
    /// any batch whose transaction is not known here as aborted.
    async fn hide_uncommitted(
        &self,
        from: Offset,
        read: &mut ReadResult,
        cut: &TransactionCut,
    ) -> Result<bool, ReadError> {
        // The open transactions are read before the aborted ones. In this order, a transaction that is in neither set
        // must be committed, even if it ends between the two reads.
        let open = self.state.view(|log| log.transactions().open().clone());
        read::hide_aborted(&self.state, &*self.kv, from, read)?;
        let transactions = self.transactions_in(from..read.next).await?;
        let mut hides_any = false;
        for batch in read.batches.iter_mut().filter(|batch| is_transactional(batch)) {
            let base_offset = batch.base_offset().map_err(ReadError::storage)?;
            let key = transactions.get(&base_offset).ok_or_else(|| ReadError::unavailable("the log has changed"))?;
            let is_committed = match cut::state_at(cut, key) {
                AtCut::Committing { .. } => true,
                // The transaction had ended at the cut, and was not aborted. But if the batch belongs to a transaction
                // that is still open here, it has arrived after its marker, and is not committed.
                AtCut::Ended => open.get(&key.producer_id()).is_none_or(|open| open.first_offset > base_offset.get()),
                AtCut::Uncommitted => false,
            };
            if !is_committed {
                point!("batch-hidden-by-a-cut");
                let header = BatchHeader::parse(batch.shared()).map_err(ReadError::storage)?;
                *batch = placeholder::in_place_of(&BatchHeader { base_offset, ..header }).into();
                hides_any = true;
            }
        }
        Ok(hides_any)
    }

    /// Returns the transaction of each transactional batch that the journal has for `offsets`, by the batch's base
    /// offset.
    async fn transactions_in(&self, mut offsets: Range<Offset>) -> Result<BTreeMap<Offset, TransactionKey>, ReadError> {
        let mut transactions = BTreeMap::new();
        while !offsets.is_empty() {
            let (_, mut rows) = read::rows_from(&self.state, &*self.kv, offsets.start)?;
            rows.retain(|row| row.base < offsets.end);
            let commands = read::commands_of(&self.journal, self.key(), &rows, PAGE_BYTES).await?;
            rows.truncate(commands.len());
            for (row, command) in rows.iter().zip(commands) {
                transactions.extend(read::transactions_of(row, command)?);
            }
            offsets.start = rows.last().map_or(offsets.end, OffsetRow::end);
        }
        Ok(transactions)
    }

    /// Returns the times at which records were appended, as spans that begin at the start of `offsets`. The result is
    /// one page of about `page_rows` rows, so it may end before `offsets` does. It has at least one span unless `offsets`
    /// is empty or `page_rows` is 0.
    ///
    /// # Errors
    /// If this replica has not applied these offsets yet, or cannot read their rows.
    pub fn export_times(&self, mut offsets: Range<Offset>, page_rows: usize) -> Result<Vec<AppendTimes>, ReadError> {
        self.check_has_reached(offsets.end)?;
        let mut spans = self.times_before_journal();
        spans.retain(|span| span.end > offsets.start.get());
        offsets.start = spans.last().map_or(offsets.start, |last| Offset::new(last.end));
        let mut examined = 0;
        while !offsets.is_empty() && examined < page_rows {
            let rows = match read::rows_from(&self.state, &*self.kv, offsets.start) {
                Ok((_, rows)) => rows,
                Err(ReadError::OutOfRange { .. }) => return Err(ReadError::unavailable("the log is being trimmed")),
                Err(error) => return Err(error),
            };
            examined += rows.len();
            for row in rows {
                let time = row.clock.get();
                offsets.start = row.end();
                match spans.last_mut() {
                    Some(last) if last.earliest == time && last.latest == time => last.end = row.end().get(),
                    _ => spans.push(AppendTimes { end: row.end().get(), earliest: time, latest: time }),
                }
            }
        }
        // Spans beyond the requested offsets are dropped, and the last one is cut to their end.
        let before_end = spans.partition_point(|span| span.end < offsets.end.get());
        spans.truncate(before_end + 1);
        if let Some(last) = spans.last_mut() {
            last.end = last.end.min(offsets.end.get());
        }
        Ok(spans)
    }

    /// Returns spans for the trimmed and the archived records, from offset 0 on. Their exact times are gone with their
    /// offset rows, so each span has only a lower and an upper bound.
    fn times_before_journal(&self) -> Vec<AppendTimes> {
        let (start, archive, trimmed_at) =
            self.state.view(|log| (log.range().start().get(), log.archive().clone(), log.trimmed_at()));
        let mut spans = vec![AppendTimes { end: start, earliest: 0, latest: trimmed_at.get() }];
        for span in archive.outline.iter().filter(|span| span.end > start) {
            let earliest = span.clock.saturating_sub(span.time.saturating_sub(span.first_time));
            spans.push(AppendTimes { end: span.end, earliest, latest: span.clock });
        }
        if let Some(last) = spans.last_mut() {
            last.end = last.end.max(archive.end);
        }
        spans
    }

    fn check_has_reached(&self, end: Offset) -> Result<(), ReadError> {
        if self.range().end() < end {
            return Err(ReadError::unavailable(format!("this replica has not reached offset {end}")));
        }
        Ok(())
    }
}

fn is_transactional(batch: &PlacedBatch) -> bool {
    BatchKind::of(batch.shared()) == BatchKind::Transactional
}
