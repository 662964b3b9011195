//! Producer: appends to one log.
//!
//! ```text
//!   send ──► OpenBatch ─┐
//!                       ├─► SendQueue ──► RequestStream ══ Append stream ══► leader
//!   append ─────────────┘       ▲                                              │
//!                               └── Driver ◄═══════════════════════════════════┘
//! ```

mod batch;
mod driver;
mod open_batch;
mod request_stream;
mod send_queue;
pub(crate) mod settling;
mod shared;
mod topic;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::batch::{BatchBuilder, Record};
use quipu_protocol::{LogName, Offset, OffsetRange, v1};
use tokio::sync::{Semaphore, oneshot};

use crate::cluster::Cluster;
use crate::{AppendError, CursorCommit, FailedAttempt, LogRef, ProducerConfig, SendError};
use driver::Driver;
use send_queue::{EncodedAppend, SendQueue};
use shared::Shared;
pub use topic::TopicProducer;

/// Appends to one log. Batches are appended in the order of the calls. Cheap to clone.
///
/// After the last clone is dropped, accepted records are still sent while the runtime exists.
/// [`close`](Self::close) waits for them.
#[derive(Clone, derive_more::Debug)]
#[debug("Producer {{ .. }}")]
pub struct Producer {
    handle: Arc<Handle>,
}

struct Handle {
    cluster: Arc<Cluster>,
    log: LogName,
    shared: Arc<Shared>,
    config: ProducerConfig,
    /// An idle encoder, with its buffers.
    encoder: Mutex<Option<BatchBuilder>>,
}

impl Producer {
    pub(crate) fn start(cluster: Arc<Cluster>, log: LogRef<'_>, config: ProducerConfig) -> Self {
        let buffer = Arc::new(Semaphore::new(config.buffer_bytes));
        Self::with_buffer(cluster, log, config, buffer)
    }

    fn with_buffer(cluster: Arc<Cluster>, log: LogRef<'_>, config: ProducerConfig, buffer: Arc<Semaphore>) -> Self {
        let name = log.name().clone();
        let mut queue = SendQueue::new(name.clone(), config.clone());
        if let Some(id) = log.id() {
            queue.set_log_id(id);
        }
        let shared = Arc::new(Shared::new(queue, buffer));
        let driver = Driver::new(Arc::clone(&cluster), Arc::clone(&shared), name.clone(), &config);
        cluster.environment.tasks.spawn("sdk-producer", Box::pin(driver.run())).detach();
        Self { handle: Arc::new(Handle { cluster, log: name, shared, config, encoder: Mutex::new(None) }) }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.handle.cluster
    }

    pub(crate) fn log(&self) -> &LogName {
        &self.handle.log
    }

    /// Returns the last failed attempt since the last acknowledgement, if there is one. It shows why
    /// appends wait, long before their `delivery_timeout`.
    pub fn last_failure(&self) -> Option<FailedAttempt> {
        self.handle.shared.change(|queue| queue.last_failure().cloned())
    }

    /// Creates a record with this value and the current time, for `send` or `append`.
    pub fn record(&self, value: impl Into<Bytes>) -> Record {
        Record::new(self.handle.cluster.environment.clock.wall(), value.into())
    }

    /// Sends a record, in a batch with others. Waits only for buffer space. The returned
    /// [`Delivery`] completes with the record's offset once the record is acknowledged.
    pub async fn send(&self, record: Record) -> Result<Delivery, SendError> {
        let buffer_bytes = self.buffer_bytes_with(0, &record)?;
        self.reserve_buffer(buffer_bytes).await?;
        let (waiter, outcome) = oneshot::channel();
        let now = self.handle.cluster.now();
        let accepted = self.handle.shared.push(|queue| queue.push_record(&record, buffer_bytes, waiter, now));
        self.release_unless_accepted(buffer_bytes, accepted)?;
        Ok(Delivery { outcome })
    }

    /// Appends `records` as one batch: they get consecutive offsets, or none of them is appended.
    ///
    /// After `delivery_timeout` the outcome may be unknown. [`append_settled`](Self::append_settled)
    /// resolves it.
    pub async fn append(&self, records: Vec<Record>) -> Result<OffsetRange, AppendError> {
        self.enqueue(records).await?.await
    }

    /// Same as [`append`](Self::append), but only if the log ends at `expected` when it processes
    /// the batch, so that no other record comes in between. Otherwise fails with
    /// [`AppendError::OffsetMismatch`], which contains the log's end.
    pub async fn append_at(&self, expected: Offset, records: Vec<Record>) -> Result<OffsetRange, AppendError> {
        self.enqueue_at(expected, records).await?.await
    }

    /// Same as [`append`](Self::append), and commits cursors of the log in the same step: either
    /// all of it takes effect, or nothing. At most 16 commits, each of another cursor, created by
    /// [`Cursor::at`](crate::Cursor::at).
    ///
    /// A retry commits nothing twice. If a cursor rejects its commit, the append fails with
    /// [`AppendError::CursorRefused`].
    pub async fn append_with(
        &self,
        records: Vec<Record>,
        cursors: impl IntoIterator<Item = CursorCommit>,
    ) -> Result<OffsetRange, AppendError> {
        self.enqueue_with(records, cursors).await?.await
    }

    /// Same as [`append_with`](Self::append_with), but waits only for buffer space.
    pub async fn enqueue_with(
        &self,
        records: Vec<Record>,
        cursors: impl IntoIterator<Item = CursorCommit>,
    ) -> Result<Append, SendError> {
        let cursors = cursors.into_iter().map(|commit| commit.on_wire()).collect();
        self.enqueue_batch(None, v1::CarriedCommits::encoded(cursors), records).await
    }

    /// Same as [`append`](Self::append), but waits only for buffer space. The returned [`Append`]
    /// completes once the batch is acknowledged. This way, one task can keep many appends in
    /// flight.
    pub async fn enqueue(&self, records: Vec<Record>) -> Result<Append, SendError> {
        self.enqueue_batch(None, Bytes::new(), records).await
    }

    /// Same as [`append_at`](Self::append_at), but waits only for buffer space.
    pub async fn enqueue_at(&self, expected: Offset, records: Vec<Record>) -> Result<Append, SendError> {
        self.enqueue_batch(Some(expected), Bytes::new(), records).await
    }

    async fn enqueue_batch(
        &self,
        expected_end: Option<Offset>,
        cursors: Bytes,
        records: Vec<Record>,
    ) -> Result<Append, SendError> {
        let count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        if count == 0 {
            return Err(SendError::Empty);
        }
        let buffer_bytes =
            records.iter().try_fold(cursors.len(), |bytes, record| self.buffer_bytes_with(bytes, record))?;
        self.reserve_buffer(buffer_bytes).await?;
        let (waiter, outcome) = oneshot::channel();
        let accepted = self.encode(&records).and_then(|batch| {
            let now = self.handle.cluster.now();
            self.handle.shared.push(|queue| {
                let append = EncodedAppend { bytes: batch, count, expected_end, cursors };
                queue.push_batch(append, buffer_bytes, waiter, now);
                Ok(())
            })
        });
        self.release_unless_accepted(buffer_bytes, accepted)?;
        Ok(Append { outcome })
    }

    /// Waits until all records that were accepted before are acknowledged or have failed. Sends
    /// lingering records at once.
    ///
    /// # Errors
    /// The failure of the first of these records, in the order of their acceptance, that has failed
    /// and that no earlier flush has covered. A flush covers the records accepted before it once it returns, so that
    /// the next flush reports none of their failures. A flush whose future is dropped covers nothing. All clones share
    /// this state, so that a flush of one clone also covers the records of the others.
    ///
    /// The error concerns one batch. Later ones may have been appended, have failed, or have an unknown
    /// outcome. A failure counts even if `append` or a [`Delivery`] has returned it, and an unknown
    /// outcome even if it was resolved since.
    pub async fn flush(&self) -> Result<(), AppendError> {
        let shared = &self.handle.shared;
        let (bound, answered) = shared.change(|queue| (queue.flush_bound(), queue.flush()));
        if let Some(answered) = answered {
            // An error means that the driver has ended and has failed all batches.
            let _ = answered.await;
        }
        match shared.change(|queue| queue.take_failure(&bound)) {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Accepts no more records, from any clone. Waits until all accepted ones are acknowledged or
    /// have failed.
    ///
    /// # Errors
    /// Same as [`flush`](Self::flush).
    pub async fn close(self) -> Result<(), AppendError> {
        self.handle.shared.close(SendError::Closed);
        self.flush().await
    }

    /// Returns the bytes of `buffer_bytes` that a batch takes with `record`, if it takes `bytes_before`
    /// bytes without it. Counts records before compression. Fails if no batch may be so large.
    /// Callers that collect records for one batch can stop there.
    pub fn buffer_bytes_with(&self, bytes_before: usize, record: &Record) -> Result<usize, SendError> {
        let bytes = bytes_before.saturating_add(buffer_bytes_of(record));
        let bounds = [
            ("buffer_bytes", self.handle.config.buffer_bytes),
            ("the maximum batch size", ProducerConfig::MAX_BATCH_BYTES),
        ];
        match bounds.into_iter().find(|(_, limit)| bytes > *limit) {
            Some((bound, limit)) => Err(SendError::TooLarge { bound, limit, actual: bytes }),
            None => Ok(bytes),
        }
    }

    /// Reserves `bytes` of `buffer_bytes` until the batch is acknowledged. Requires `bytes <=
    /// buffer_bytes`.
    async fn reserve_buffer(&self, bytes: usize) -> Result<(), SendError> {
        // The largest batch is far below `u32::MAX`.
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        match self.handle.shared.buffer.acquire_many(permits).await {
            Ok(permits) => permits.forget(),
            Err(_closed) => return Err(self.handle.shared.closed()),
        }
        Ok(())
    }

    fn release_unless_accepted(&self, buffer_bytes: usize, accepted: Result<(), SendError>) -> Result<(), SendError> {
        if accepted.is_err() {
            self.handle.shared.buffer.add_permits(buffer_bytes);
        }
        accepted
    }

    fn encode(&self, records: &[Record]) -> Result<Bytes, SendError> {
        let spare = self.handle.encoder.lock().take();
        let mut encoder = spare.unwrap_or_else(|| BatchBuilder::new(self.handle.config.compression));
        let unencodable = |reason| SendError::Unencodable { reason };
        for record in records {
            encoder.push(record).map_err(unencodable)?;
        }
        let batch = encoder.finish(None).map_err(unencodable)?;
        *self.handle.encoder.lock() = Some(encoder);
        Ok(batch)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.end(SendError::Closed);
    }
}

/// Upper bound for the size of a record in a batch, and of its overhead in memory.
fn buffer_bytes_of(record: &Record) -> usize {
    const FIXED: usize = 128;
    const PER_HEADER: usize = 16;
    let value = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|header| PER_HEADER + header.key.len() + value(&header.value));
    FIXED + value(&record.key) + value(&record.value) + headers.sum::<usize>()
}

/// Outcome of a `send`: the record's offset. Dropping it does not cancel the append.
#[derive(derive_more::Debug)]
#[must_use = "the record is acknowledged only when this says so"]
#[debug("Delivery {{ .. }}")]
pub struct Delivery {
    outcome: oneshot::Receiver<Result<Offset, AppendError>>,
}

/// Outcome of an `enqueue`: the batch's offsets. Dropping it does not cancel the append.
#[derive(derive_more::Debug)]
#[must_use = "the batch is acknowledged only when this says so"]
#[debug("Append {{ .. }}")]
pub struct Append {
    outcome: oneshot::Receiver<Result<OffsetRange, AppendError>>,
}

impl Future for Delivery {
    type Output = Result<Offset, AppendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map(|outcome| outcome.unwrap_or(Err(SendError::Closed.into())))
    }
}

impl Future for Append {
    type Output = Result<OffsetRange, AppendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map(|outcome| outcome.unwrap_or(Err(SendError::Closed.into())))
    }
}
