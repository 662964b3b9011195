//! The batch that `send` adds records to.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::Offset;
use quipu_protocol::batch::{BatchBuilder, BatchError, Record};
use tokio::sync::oneshot;

use super::batch::{Batch, Waiter};
use crate::{AppendError, ProducerConfig};

/// Records that will be sent together. A producer has at most one such batch.
pub(super) struct OpenBatch {
    builder: BatchBuilder,
    linger: Duration,
    batch_bytes: usize,
    batch_records: u32,
    /// The ticket of the first record: its place in the order of acceptance. Meaningless while the batch is empty.
    ticket: u64,
    /// Time at which the first record was added. Meaningless while the batch is empty.
    since: Duration,
    buffer_bytes: usize,
    waiters: Vec<oneshot::Sender<Result<Offset, AppendError>>>,
}

impl OpenBatch {
    pub(super) fn new(config: &ProducerConfig) -> Self {
        Self {
            builder: BatchBuilder::new(config.compression),
            linger: config.linger,
            batch_bytes: config.batch_bytes,
            batch_records: config.batch_records,
            ticket: 0,
            since: Duration::ZERO,
            buffer_bytes: 0,
            waiters: Vec::new(),
        }
    }

    /// Limits batches to `bytes` from now on, unless the limit is lower already.
    pub(super) fn limit_bytes(&mut self, bytes: usize) {
        self.batch_bytes = self.batch_bytes.min(bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.builder.is_empty()
    }

    pub(super) const fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// True if `record` has to go into the next batch.
    pub(super) fn has_no_room_for(&self, record: &Record) -> bool {
        !self.is_empty()
            && (self.builder.count() >= self.batch_records || self.builder.bytes_with(record) > self.batch_bytes)
    }

    /// Adds `record`. `ticket` and `now` are used if it is the first one.
    pub(super) fn add(
        &mut self,
        record: &Record,
        buffer_bytes: usize,
        waiter: oneshot::Sender<Result<Offset, AppendError>>,
        ticket: u64,
        now: Duration,
    ) -> Result<(), BatchError> {
        let first = self.is_empty();
        self.builder.push(record)?;
        if first {
            self.ticket = ticket;
            self.since = now;
        }
        self.buffer_bytes += buffer_bytes;
        self.waiters.push(waiter);
        Ok(())
    }

    /// Time of the first record; `None` if the batch is empty.
    pub(super) fn since(&self) -> Option<Duration> {
        (!self.is_empty()).then_some(self.since)
    }

    pub(super) fn ticket(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.ticket)
    }

    /// Time at which the batch is sent even if it is not full; `None` if it is empty.
    pub(super) fn linger_ends_at(&self) -> Option<Duration> {
        self.since().map(|since| since + self.linger)
    }

    /// Returns the batch, and starts a new one.
    pub(super) fn close(&mut self) -> Option<Batch> {
        let count = self.builder.count();
        // Only an empty batch cannot be finished.
        let bytes = self.builder.finish(None).ok()?;
        Some(Batch {
            expected_end: None,
            cursors: Bytes::new(),
            ticket: self.ticket,
            bytes,
            count,
            buffer_bytes: std::mem::take(&mut self.buffer_bytes),
            accepted_at: self.since,
            waiter: Waiter::Sends(std::mem::take(&mut self.waiters)),
        })
    }
}
