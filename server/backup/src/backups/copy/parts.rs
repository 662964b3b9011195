//! Collects batches, and stores them as a part.

use prost::Message as _;
use quipu_protocol::batch::{BatchHeader, BatchKind, placeholder};
use quipu_protocol::v1::AppendTimes;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{LogSummary, ReadError};

use super::{Copier, log_ref};
use crate::backups::Progress;
use crate::error::BackupError;
use crate::manifest::{Loss, Part};
use crate::records::Records;

/// The batches of the next part.
pub(super) struct OpenPart {
    /// First offset that the part covers.
    start: u64,
    /// Offset after its last batch.
    pub(super) end: u64,
    /// The encoded batches, one after the other.
    batches: Vec<u8>,
    has_transactions: bool,
    /// The ranges of offsets that placeholders declare as lost.
    losses: Vec<Loss>,
}

impl OpenPart {
    pub(super) fn new(start: u64) -> Self {
        Self { start, end: start, batches: Vec::new(), has_transactions: false, losses: Vec::new() }
    }

    pub(super) fn push(&mut self, header: &BatchHeader, batch: &[u8]) {
        self.batches.extend_from_slice(batch);
        self.end = header.end().get();
        if placeholder::is_loss(batch) {
            self.losses.push(Loss { start: header.base_offset.get(), end: self.end });
        } else if header.kind != BatchKind::Plain {
            self.has_transactions = true;
        }
    }
}

impl Copier<'_> {
    /// Returns true if adding `batch` would make `part` larger than the configured size of a part.
    pub(super) fn is_full(&self, part: &OpenPart, batch: &[u8]) -> bool {
        part.batches.len() + batch.len() > self.backups.part_bytes
    }

    /// Stores the batches of `open` as a part, and resets `open` to an empty part that starts after them. Returns
    /// `None` if `open` has no batches.
    pub(super) async fn store_part(&self, log: &LogSummary, open: &mut OpenPart) -> Result<Option<Part>, BackupError> {
        let next = OpenPart::new(open.end);
        let OpenPart { start, end, batches, has_transactions, losses } = std::mem::replace(open, next);
        if batches.is_empty() {
            return Ok(None);
        }
        let spans = self.append_times(log, start, end).await?;
        let appended_until = spans.iter().map(|span| span.latest).max().unwrap_or_default();
        (self.backups.report)(Progress::Bytes(batches.len() as u64));
        let records = Records::new(batches.into(), &spans);
        let stored = self.put_part(records.encode_to_vec().into()).await?;
        Ok(Some(Part { start, end, appended_until, has_transactions, losses, ..stored }))
    }

    /// Returns the times at which the records from `start` to `end` were appended.
    async fn append_times(&self, log: &LogSummary, start: u64, end: u64) -> Result<Vec<AppendTimes>, BackupError> {
        let mut spans = Vec::new();
        let mut next = start;
        while next < end {
            let page = match BackupCalls::new(self.client).export_times(log_ref(log), next..end).await {
                Err(ReadError::UnknownLog { .. }) => {
                    return Err(BackupError::Overtaken(format!("{} was deleted", log.name)));
                }
                Err(error) => return Err(error.into()),
                Ok(page) => page,
            };
            let page_end = page.last().map_or(next, |last| last.end);
            if page_end <= next {
                return Err(BackupError::Invalid(format!("{} has no times for offset {next}", log.name)));
            }
            next = page_end;
            spans.extend(page);
        }
        Ok(spans)
    }
}
