//! Reads a log in large portions ahead of its answers, for background reads and for Kafka's consumers.
//!
//! The journal reads whole frames, which may be much larger than an answer. While one portion is sent, the disk reads
//! the next one. So a reader needs memory for two portions, and the number of such readers is limited. A reader that
//! gets no slot reads each answer directly from the log.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{MaybeDone, maybe_done};
use quipu_node::LogReader;
use quipu_protocol::Offset;
use quipu_protocol::batch::PlacedBatch;
use quipu_protocol::environment::BoxFuture;
use quipu_raft::Gauge;
use quipu_state::{ReadError, ReadResult};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Size of a portion in bytes, unless one entry is larger.
const FULL_PORTION_BYTES: u64 = 4 << 20;
/// Size of a portion for a background read on a busy node. It is smaller, because appends wait for the disk meanwhile.
const BUSY_PORTION_BYTES: u64 = 1 << 20;

/// Maximum number of readers of a node that read ahead.
const MAX_READERS: usize = 8;

/// The readers of a node that read ahead.
#[derive(Clone)]
pub(crate) struct ReadAheadSlots(Arc<Semaphore>);

impl Default for ReadAheadSlots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_READERS)))
    }
}

impl ReadAheadSlots {
    pub(crate) fn footprint(&self, name: &'static str) -> Gauge {
        let value = (MAX_READERS - self.0.available_permits()) as u64;
        Gauge { name, value, bound: MAX_READERS as u64 }
    }
}

/// The batches after the last answer of one reader.
pub(super) struct ReadAhead {
    /// Selects the smaller [`BUSY_PORTION_BYTES`].
    pub(super) is_node_busy: bool,
    slots: ReadAheadSlots,
    /// Held while `rest` or `next` is set.
    slot: Option<OwnedSemaphorePermit>,
    /// The rest of the present portion.
    rest: Option<ReadResult>,
    /// The running read of the next portion. It yields `None` if it fails.
    next: Option<MaybeDone<BoxFuture<'static, Option<ReadResult>>>>,
}

impl ReadAhead {
    pub(super) fn new(slots: ReadAheadSlots) -> Self {
        Self { is_node_busy: false, slots, slot: None, rest: None, next: None }
    }

    /// Reads like [`LogReader::read`], but from the buffered portion. `from` must be the `next` offset of the previous
    /// result.
    pub(super) async fn read(
        &mut self,
        log: &mut LogReader,
        from: Offset,
        max_bytes: u64,
    ) -> Result<ReadResult, ReadError> {
        let Some(slot) = self.slot.take().or_else(|| Arc::clone(&self.slots.0).try_acquire_owned().ok()) else {
            return log.read(from, max_bytes).await;
        };
        let mut answer = match self.rest.take() {
            Some(rest) => rest,
            None => self.next_portion(log, from).await?,
        };
        let count = count_fitting(&answer.batches, max_bytes);
        if let Some(Ok(next)) = answer.batches.get(count).map(PlacedBatch::base_offset) {
            self.rest = Some(ReadResult { batches: answer.batches.split_off(count), ..answer });
            answer.next = next;
        }
        if self.rest.is_some() || self.next.is_some() {
            self.slot = Some(slot);
        }
        Ok(answer)
    }

    /// Takes back the last result, so that the next read returns the same batches. A reader without a slot drops them,
    /// and reads them from the log again.
    pub(super) fn put_back(&mut self, mut read: ReadResult) {
        if let Some(rest) = self.rest.take() {
            read.batches.extend(rest.batches);
            read.next = rest.next;
        }
        self.rest = self.slot.is_some().then_some(read);
    }

    /// Returns the portion that begins at `from`, and starts the read of the one after it.
    async fn next_portion(&mut self, log: &mut LogReader, from: Offset) -> Result<ReadResult, ReadError> {
        let bytes = if self.is_node_busy { BUSY_PORTION_BYTES } else { FULL_PORTION_BYTES };
        let read_ahead = match self.next.take() {
            Some(MaybeDone::Future(read)) => read.await,
            Some(MaybeDone::Done(portion)) => portion,
            Some(MaybeDone::Gone) | None => None,
        };
        let portion = match read_ahead {
            Some(portion) => portion,
            // Nothing was read ahead, or that read has failed. Reading through `log` succeeds if the replica has merely
            // fallen asleep or woken up, and reports any other error.
            None => log.read(from, bytes).await?,
        };
        if portion.next < portion.range.end_for(log.isolation) {
            let view = log.view().clone();
            let next = portion.next;
            let isolation = log.isolation;
            let mut read = maybe_done(async move { view.read_as(isolation, next, bytes).await.ok() }.boxed());
            // The first poll submits it to the disk.
            (&mut read).now_or_never();
            self.next = Some(read);
        }
        Ok(portion)
    }
}

/// Returns the number of leading `batches` that fit into `max_bytes`. The first one always counts.
fn count_fitting(batches: &[PlacedBatch], max_bytes: u64) -> usize {
    let mut bytes = 0;
    for (count, batch) in batches.iter().enumerate() {
        bytes += batch.len() as u64;
        if bytes > max_bytes {
            return count.max(1);
        }
    }
    batches.len()
}
