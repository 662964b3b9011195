//! Batches that are not acknowledged yet, and the callers that wait for them.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::batch::{BatchBuilder, Compression, records};
use quipu_protocol::{Offset, OffsetRange};
use tokio::sync::oneshot;

use crate::{AppendError, ProducerConfig};

/// A batch that was accepted and is not acknowledged yet.
pub(super) struct Batch {
    /// The batch's place in the order of acceptance. The producer numbers each `send` and each `append` with a ticket,
    /// and a batch of several sends has the ticket of the first.
    pub(super) ticket: u64,
    /// Record batch (RecordBatch v2). Has a producer id once it was sent.
    pub(super) bytes: Bytes,
    pub(super) count: u32,
    /// The batch is appended only if the log ends at this offset. `None` sets no condition.
    pub(super) expected_end: Option<Offset>,
    /// Commits of cursors that are part of the append:
    /// [`CarriedCommits`](quipu_protocol::v1::CarriedCommits).
    pub(super) cursors: Bytes,
    /// Bytes that it holds of the producer's `buffer_bytes`.
    pub(super) buffer_bytes: usize,
    pub(super) accepted_at: Duration,
    pub(super) waiter: Waiter,
}

impl Batch {
    /// True if its records may be appended in several batches. Records of `send` may be; those of
    /// `append` are appended together or not at all.
    pub(super) fn can_split(&self) -> bool {
        self.count > 1 && matches!(self.waiter, Waiter::Sends(_))
    }

    /// Splits the batch in two or more, in order. Parts have at most `limit` bytes, unless a single
    /// record is larger. A batch that is rejected again and again gets smaller each time.
    pub(super) fn split(mut self, limit: usize, compression: Compression) -> Vec<Self> {
        let parts = if self.can_split() { repack(&self.bytes, limit, compression) } else { None };
        let Some(parts) = parts else { return vec![self] };
        let waiters = match std::mem::replace(&mut self.waiter, Waiter::Notified) {
            Waiter::Sends(waiters) => waiters,
            Waiter::Append(_) | Waiter::Notified => unreachable!("only a batch of `send` is split"),
        };
        let mut waiters = waiters.into_iter();
        let mut ticket = self.ticket;
        let part = |(bytes, count): (Bytes, u32)| {
            let part = Self {
                ticket,
                bytes,
                count,
                expected_end: None,
                cursors: Bytes::new(),
                buffer_bytes: 0,
                accepted_at: self.accepted_at,
                waiter: Waiter::Sends(waiters.by_ref().take(count as usize).collect()),
            };
            // Each record of `send` has its own ticket.
            ticket += u64::from(count);
            part
        };
        let mut parts: Vec<Self> = parts.into_iter().map(part).collect();
        if let Some(last) = parts.last_mut() {
            // The buffer space is released with the last part, since parts are acknowledged in order.
            last.buffer_bytes = self.buffer_bytes;
        }
        parts
    }
}

/// Encodes the records of `batch` as several batches, each with its number of records. `None` if
/// they cannot be decoded, which is impossible: the producer has encoded them.
fn repack(batch: &Bytes, limit: usize, compression: Compression) -> Option<Vec<(Bytes, u32)>> {
    let records = records(batch, ProducerConfig::MAX_BATCH_BYTES).ok()?;
    let max_records_per_part = records.header().count.div_ceil(2);
    let mut builder = BatchBuilder::new(compression);
    let mut parts = Vec::new();
    for record in records {
        let (_, record) = record.ok()?;
        if builder.count() >= max_records_per_part || (!builder.is_empty() && builder.bytes_with(&record) > limit) {
            let count = builder.count();
            parts.push((builder.finish(None).ok()?, count));
        }
        builder.push(&record).ok()?;
    }
    let count = builder.count();
    parts.push((builder.finish(None).ok()?, count));
    Some(parts)
}

/// Callers that wait for a batch's outcome.
pub(super) enum Waiter {
    /// One `append` of the whole batch.
    Append(oneshot::Sender<Result<OffsetRange, AppendError>>),
    /// One `send` for each record, in the batch's order.
    Sends(Vec<oneshot::Sender<Result<Offset, AppendError>>>),
    /// None: the outcome was reported.
    Notified,
}

impl Waiter {
    /// Reports the outcome, once. Callers may have dropped their futures, which is no error.
    pub(super) fn notify(&mut self, outcome: Result<OffsetRange, AppendError>) {
        match std::mem::replace(self, Self::Notified) {
            Self::Append(waiter) => {
                let _ = waiter.send(outcome);
            }
            Self::Sends(waiters) => {
                for (position, waiter) in (0..).zip(waiters) {
                    let _ = waiter.send(outcome.clone().map(|range| range.start().advance(position)));
                }
            }
            Self::Notified => unreachable!("an outcome is reported once"),
        }
    }
}
